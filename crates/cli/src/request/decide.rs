//! `capstan request approve ID [JOB]` and `reject ID [JOB]`.

use capstan_client::{
    ReadOptions,
    cluster::{AwaitedApproval, Decide, RequestDetail},
};

use super::request_failure;
use crate::{
    confirm::{self, Consent},
    console::Console,
    failure::{Exit, Failure},
    options::CallOptions,
    text::{escape, quoted},
};

#[derive(Debug, clap::Args)]
pub struct Decision {
    /// Id of the request
    id: String,
    /// Name or id of the job; not needed if only one waits
    job: Option<String>,
    /// Reason to record in the log of the job
    #[arg(short, long, default_value = "")]
    comment: String,
    #[command(flatten)]
    consent: Consent,
}

/// Approves or rejects a waiting job. Warns before an approval that a later run has already passed.
pub(super) async fn run(
    Decision { id, job, comment, consent }: Decision,
    approved: bool,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let client = options.client()?;
    let request = client.request_detail(&id, ReadOptions::default()).await.map_err(request_failure(&id))?;
    let awaited = choose(&request, job.as_deref())?;
    if approved && let Some(later) = &request.superseded_by {
        console.note(&format!(
            "warning: the later run {later} has passed this approval; {id} may undo its work"
        ))?;
        // Scripts of earlier releases do not expect a question.
        if console.terminal.input && console.terminal.err {
            confirm::ask("Approve it anyway?", consent, console)?;
        }
    }
    let decide = Decide { comment, try_no: Some(awaited.try_no) };
    let decided = client.decide_approval(&id, &awaited.job_id, approved, &decide).await;
    let request = decided.map_err(request_failure(&id))?;
    let verb = if approved { "approved" } else { "rejected" };
    options.output.print(&request, format!("{verb} {} of {id}", escape::line(&awaited.name)), console)
}

/// Finds the job to approve or reject: the waiting job whose name or id is `named`, or else the only waiting job. Fails
/// unless exactly one job matches.
fn choose<'a>(request: &'a RequestDetail, named: Option<&str>) -> Result<&'a AwaitedApproval, Failure> {
    let matches = |awaited: &&AwaitedApproval| {
        named.is_none_or(|named| awaited.job_id == named || awaited.name == named)
    };
    let matching: Vec<&AwaitedApproval> = request.awaiting.iter().filter(matches).collect();
    if let [awaited] = matching[..] {
        return Ok(awaited);
    }
    let id = &request.id;
    let problem = match (named, matching.len()) {
        (None, 0) => format!("no job of {id} waits for approval: it is {}", request.state),
        (Some(named), 0) => format!("job {named} of {id} does not wait for approval"),
        (None, _) => format!("several jobs of {id} wait for approval"),
        (Some(named), _) => format!("several jobs of {id} with the name {named} wait for approval"),
    };
    let waiting: Vec<String> = request
        .awaiting
        .iter()
        .map(|awaited| format!("{} ({})", awaited.job_id, quoted(&awaited.name)))
        .collect();
    let next = if waiting.is_empty() {
        format!("capstan request show {id} shows its jobs")
    } else {
        format!("name one of: {}", waiting.join(", "))
    };
    Err(Failure::new(Exit::Refused, problem, next))
}
