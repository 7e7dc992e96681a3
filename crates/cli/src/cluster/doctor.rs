//! `capstan cluster doctor`: names the problems of a cluster, the facts that show them, and the commands that
//! fix them.

use std::collections::BTreeSet;

use capstan_client::{
    CallError,
    cluster::ClusterWait,
    cluster::Outage,
    doctor::{self, Finding},
    spin_cycle::UtcTime,
    words,
};
use serde_json::json;
use tokio::time::sleep;

use super::answers::{self, NodeResponse, statuses_of};
use crate::{
    console::{Console, Shade},
    failure::{Exit, Failure},
    ingress::handshakes::Handshakes,
    options::{CallOptions, Output},
    text::escape,
};

/// The responses of all servers, and the lasting problems that they show.
pub(crate) struct DoctorReport {
    responses: Vec<NodeResponse>,
    pub(crate) findings: Vec<Finding>,
}

impl DoctorReport {
    /// The number of servers that responded.
    pub(crate) fn responding(&self) -> usize {
        let ids: BTreeSet<u64> = statuses_of(&self.responses).iter().map(|status| status.node_id).collect();
        ids.len()
    }

    /// The numbers of servers and of workers.
    pub(crate) fn machines(&self) -> (usize, u64) {
        doctor::best(&statuses_of(&self.responses)).map_or((0, 0), |best| (best.nodes.len(), best.workers))
    }

    /// The operations that continue by themselves. The others are findings.
    pub(crate) fn waits(&self) -> Vec<ClusterWait> {
        waits(&self.responses)
    }

    /// Whether the caller has only scoped roles, and so gets too few facts for a diagnosis.
    fn is_redacted(responses: &[NodeResponse]) -> bool {
        statuses_of(responses)
            .iter()
            .filter_map(|status| status.diagnosis.as_ref())
            .any(|facts| facts.redacted)
    }

    /// Fails unless at least one server sent its status. It prefers an error with an HTTP status, which is more
    /// informative than a failed connection.
    pub(crate) fn require_a_response(self) -> Result<Self, CallError> {
        if self.responding() > 0 {
            return Ok(self);
        }
        let errors = self.responses.into_iter().filter_map(|response| response.result.err());
        Err(errors.max_by_key(CallError::status).unwrap_or(CallError::Unreachable { tried: Vec::new() }))
    }
}

fn waits(responses: &[NodeResponse]) -> Vec<ClusterWait> {
    let facts = doctor::best(&statuses_of(responses)).and_then(|best| best.diagnosis.as_ref());
    facts.iter().flat_map(|facts| &facts.waits).filter(|wait| !wait.needs_operator).cloned().collect()
}

/// Gets the status of all servers, and returns the problems that last. If a problem may be transient, waits and checks
/// again. A caller with only scoped roles gets just the outages and the problems of backups.
pub(crate) async fn examine(options: &CallOptions, now: UtcTime) -> Result<DoctorReport, Failure> {
    let mut responses = answers::statuses(options).await?;
    if DoctorReport::is_redacted(&responses) {
        let facts = doctor::best(&statuses_of(&responses)).and_then(|best| best.diagnosis.as_ref());
        let outages = facts.iter().flat_map(|facts| &facts.outages).map(Outage::finding);
        let backups = facts.iter().flat_map(|facts| &facts.repository).flat_map(doctor::backup_findings);
        let findings = outages.chain(backups).collect();
        return Ok(DoctorReport { responses, findings });
    }

    let first_findings = doctor::findings(&statuses_of(&responses), now);
    if first_findings.iter().any(|finding| finding.code.may_pass()) {
        sleep(doctor::LASTS_MIN).await;
        responses = answers::statuses(options).await?;
    }
    let findings = doctor::lasting(&first_findings, doctor::findings(&statuses_of(&responses), now));
    Ok(DoctorReport { responses, findings })
}

/// Examines the cluster, and prints its warnings, pending operations and problems. Fails if there is a problem.
pub(super) async fn run(options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let DoctorReport { responses, mut findings } = examine(options, (console.now)()).await?;
    let node_count = statuses_of(&responses).len();
    if node_count == 0 {
        return Err(answers::no_status_failure(responses));
    }
    if DoctorReport::is_redacted(&responses) {
        let message = "the doctor examines the whole cluster, so it takes the unscoped role read";
        return Err(Failure::new(Exit::Refused, message, "capstan status"));
    }

    // Without a leader, the list of certificates would only time out.
    let has_leader =
        statuses_of(&responses).iter().filter_map(|status| status.diagnosis.as_ref()).any(|facts| facts.led);
    if has_leader {
        findings.extend(check_certificates(options, console).await?);
    }

    let warnings = doctor::warnings(&statuses_of(&responses), (console.now)());
    match options.output {
        Output::Json if warnings.is_empty() => console.json(&json!({ "findings": findings }))?,
        Output::Json => console.json(&json!({ "findings": findings, "warnings": warnings }))?,
        Output::Table => {
            for Finding { problem, evidence, next, .. } in &warnings {
                let [problem, evidence, next] = [problem, evidence, next].map(|text| escape::line(text));
                console.note(&format!("warning: {problem}\n  {evidence}\n  next: {next}"))?;
            }
            for wait in waits(&responses) {
                console.note(&format!(
                    "{}\n  next: {}",
                    escape::line(&wait.sentence()),
                    escape::line(&wait.next)
                ))?;
            }
            render(&doctor::fold(findings.clone()), node_count, console)?;
        }
    }
    for response in &responses {
        note_unreachable(response, &responses, console)?;
    }
    // The findings are already printed, so the failure needs no message.
    if findings.is_empty() { Ok(()) } else { Err(Failure::Shown(Exit::Refused)) }
}

/// Tests the certificates of the ingress with TLS handshakes, and returns the problem, if any. Prints a note if some
/// could not be checked.
async fn check_certificates(
    options: &CallOptions,
    console: &mut Console,
) -> Result<Option<Finding>, Failure> {
    let (finding, why_unchecked) = match Handshakes::run(&options.client()?).await {
        Ok(handshakes) if handshakes.unreachable.is_empty() => return Ok(handshakes.finding()),
        Ok(handshakes) => (
            handshakes.finding(),
            format!("this machine does not reach {}", handshakes.unreachable.join(", ")),
        ),
        Err(error) => (None, answers::reason(&error)),
    };
    console
        .note(&escape::line(&format!("not all certificates of the ingress were checked: {why_unchecked}")))?;
    Ok(finding)
}

fn render(findings: &[Finding], nodes: usize, console: &mut Console) -> Result<(), Failure> {
    for Finding { problem, evidence, next, consequences, .. } in findings {
        let mark = console.painted(Shade::Bad, "!");
        console.line(format!("{mark} {}", escape::line(problem)))?;
        console.line(format!("  {}", escape::line(evidence)))?;
        for consequence in consequences {
            console.line(format!("  so {}", escape::line(&consequence.problem)))?;
        }
        let label = console.painted(Shade::Strong, "next:");
        console.line(format!("  {label} {}", escape::line(next)))?;
    }
    let nodes = words::count(nodes as u64, "node");
    match findings.len() {
        0 => console.line(format!("no problem found at {nodes}"))?,
        count => console.line(format!("{} found at {nodes}", words::count(count as u64, "problem")))?,
    }
    Ok(())
}

/// Prints a note if `response` is the error of a known node. It stays silent for an address without a known node,
/// because nothing needs to listen at the default addresses.
fn note_unreachable(
    response: &NodeResponse,
    all: &[NodeResponse],
    console: &mut Console,
) -> Result<(), Failure> {
    let NodeResponse { node_id: Some(node), result: Err(error), .. } = response else { return Ok(()) };
    let node = statuses_of(all).first().map_or_else(|| node.to_string(), |status| status.name_of(*node));
    let reason = answers::reason(error);
    let text = format!("node {node} was not checked, because it did not respond: {reason}");
    Ok(console.note(&escape::line(&text))?)
}
