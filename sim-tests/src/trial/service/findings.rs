//! Explains the outages and the failed updates of services, and names the keys that would help.

use std::{collections::BTreeSet, time::Duration};

use capstan_model::{
    machine::state::State,
    processes::lrp::{actual::InstancePhase, desired::DesiredRecord, rollout::ReplacementOrder},
};

use super::records;
use crate::trial::{
    finding::{Advice, Finding, FindingKind},
    input::{Service, Stack},
    seed::RunOutcome,
};

/// An outage that is at most this much longer than in the run without faults is not the effect of a fault.
const OUTAGE_TOLERANCE: Duration = Duration::from_secs(1);

/// The advice for a manifest, and that for a compose file.
struct ServiceAdvice(Advice, Advice);

const MORE_INSTANCES: ServiceAdvice = ServiceAdvice(
    Advice::key("instances", "raise `instances`, so that another one serves meanwhile"),
    Advice::key("deploy.replicas", "raise `deploy.replicas`, so that another instance serves meanwhile"),
);
const ADD_HEALTH_CHECK: ServiceAdvice = ServiceAdvice(
    Advice::key("health", "add `health`, so that an old instance stops only when the new one serves"),
    Advice::key(
        "healthcheck",
        "add a `healthcheck`, so that an old instance stops only when the new one serves",
    ),
);
const START_FIRST: ServiceAdvice = ServiceAdvice(
    Advice::key("update.order", "set `update.order` to `start-first`"),
    Advice::key("deploy.update_config.order", "set `deploy.update_config.order` to `start-first`"),
);
const MORE_TIME: ServiceAdvice = ServiceAdvice(
    Advice::key("update.within", "if the new version only needed more time, raise `update.within`"),
    Advice::key(
        "x-capstan.healthy_within",
        "if the new version only needed more time, raise `x-capstan.healthy_within`",
    ),
);
const PINNED: Advice =
    Advice::note("a volume or `cell` ties the service to one machine, so it is down while that is");
const PINNED_BY_PORT: Advice = Advice::key(
    "deploy.replicas",
    "a single instance with a fixed port stays on one machine: raise `deploy.replicas`, or use the ingress instead of `ports`",
);
const CRASHES: Advice = Advice::other(
    "its program fails as often as the stand-in file says; three crashes in a row start a backoff, and fail an update",
);
const EXCLUSIVE: Advice = Advice::note(
    "with a volume or a fixed port the old instance stops first; docs/guides/updates.md explains `overlap`",
);

impl ServiceAdvice {
    fn of(&self, service: &Service) -> Advice {
        let Self(for_manifest, for_compose) = *self;
        if service.is_of_compose { for_compose } else { for_manifest }
    }
}

/// Derives the outcome of a run from its last state. `unsettled` is a service on which the trial has given up.
/// `crashed` names those whose stand-ins have failed.
pub(super) fn outcome(
    state: &State,
    services: &[Service],
    unsettled: Option<&Service>,
    crashed: &BTreeSet<&str>,
) -> RunOutcome {
    let mut findings = Vec::from_iter(unsettled.map(|service| of_unsettled(state, service)));
    findings.extend(services.iter().filter_map(|service| of_update(state, service)));
    let is_complete = findings.is_empty();
    let error = findings.first().map(|first| format!("{}: {}", first.message, first.detail));

    for finding in findings.iter_mut().filter(|finding| crashed.contains(finding.subject.as_str())) {
        finding.advice = CRASHES;
    }
    for service in services.iter().filter(|service| crashed.contains(service.name.as_str())) {
        let advice = Advice::note("the stand-in file asks for that");
        findings.push(finding(FindingKind::Crashed, service, "crashed at a start", String::new(), advice));
    }
    RunOutcome { is_complete, error, findings, ..RunOutcome::default() }
}

/// A finding for each service that was down for longer than in `baseline`, the run without faults. In that run itself
/// `baseline` is `None`, and every outage counts.
pub(super) fn of_outages(
    state: &State,
    stack: &Stack,
    outcome: &RunOutcome,
    baseline: Option<&RunOutcome>,
) -> Vec<Finding> {
    let explain = |service: &Service| {
        let outage = *outcome.outages.get(&service.name)?;
        let baseline_outage = baseline
            .and_then(|baseline| baseline.outages.get(&service.name))
            .filter(|baseline_outage| !baseline_outage.is_zero());
        let tolerated =
            baseline_outage.map_or(Duration::ZERO, |baseline_outage| *baseline_outage + OUTAGE_TOLERANCE);
        if outage <= tolerated {
            return None;
        }

        let desired = state.lrps.desired(service.guid())?;
        let is_crash =
            |earlier: &Finding| earlier.kind == FindingKind::Crashed && earlier.subject == service.name;
        let (what_happened, advice) = match baseline {
            Some(_) if outcome.findings.iter().any(is_crash) => ("had no healthy instance", CRASHES),
            Some(_) => ("had no healthy instance", advice_for_fault(state, service, desired)),
            None => ("had no healthy instance during its update", advice_for_update(state, service, desired)),
        };
        Some(finding(
            FindingKind::Outage,
            service,
            what_happened,
            format!("down for {:.1} s", outage.as_secs_f64()),
            advice,
        ))
    };
    stack.newest().iter().filter_map(explain).collect()
}

/// Returns the advice for a service to which a fault has caused an outage.
fn advice_for_fault(state: &State, service: &Service, desired: &DesiredRecord) -> Advice {
    let bindings = desired.definition.bindings();
    let is_pinned = bindings.is_some_and(|bindings| bindings.is_pinned() || !bindings.volumes.is_empty());
    let was_updated = state.lrps.rollout(service.guid()).is_some_and(|rollout| rollout.newest > 1);
    if service.is_pinned_by_port {
        PINNED_BY_PORT
    } else if is_pinned {
        PINNED
    } else if desired.is_system() {
        Advice::key("everywhere", "let `everywhere` match more machines")
    } else if was_updated && desired.instances() > 1 && !has_health_check(service) {
        ADD_HEALTH_CHECK.of(service)
    } else {
        MORE_INSTANCES.of(service)
    }
}

/// Returns the advice for a service that is down during its update even without a fault.
fn advice_for_update(state: &State, service: &Service, desired: &DesiredRecord) -> Advice {
    let is_exclusive = desired.definition.bindings().is_some_and(|bindings| bindings.is_exclusive());
    let order = state.lrps.rollout(service.guid()).map(|rollout| rollout.rules.order);
    match order {
        Some(ReplacementOrder::StopFirst) if is_exclusive => EXCLUSIVE,
        Some(ReplacementOrder::StopFirst) => START_FIRST.of(service),
        _ if !has_health_check(service) => ADD_HEALTH_CHECK.of(service),
        _ => Advice::READ_TIMELINE,
    }
}

fn has_health_check(service: &Service) -> bool {
    service.manifest.own.health.is_some() || service.manifest.lrp.monitor.is_some()
}

/// Builds the finding for a service that is down or still updating when the trial gives up. The detail is the first
/// placement error or crash reason of its instances.
fn of_unsettled(state: &State, service: &Service) -> Finding {
    let reason = records(state, service).find_map(|record| match &record.phase {
        InstancePhase::Unclaimed { placement_error } if !placement_error.is_empty() => {
            Some(format!("an instance finds no machine: {placement_error}"))
        }
        _ if record.crash_reason.is_empty() => None,
        _ => Some(format!("an instance crashes: {}", record.crash_reason)),
    });
    let detail = reason.unwrap_or_else(|| "its update does not end".to_owned());
    finding(FindingKind::Stuck, service, "did not become healthy", detail, Advice::READ_TIMELINE)
}

/// Returns a finding if the update of the service has failed.
fn of_update(state: &State, service: &Service) -> Option<Finding> {
    let failure = state.lrps.rollout(service.guid())?.failed.as_ref()?;
    let detail = failure.reason.to_string();
    Some(finding(
        FindingKind::UpdateFailed,
        service,
        "did not get its new version",
        detail,
        MORE_TIME.of(service),
    ))
}

fn finding(
    kind: FindingKind,
    service: &Service,
    what_happened: &str,
    detail: String,
    advice: Advice,
) -> Finding {
    let subject = service.name.clone();
    Finding { kind, message: format!("service {subject} {what_happened}"), subject, detail, advice }
}
