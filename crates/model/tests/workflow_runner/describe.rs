//! Chains, events and replies as scripts show them.

use std::fmt::Write;

use capstan_model::{
    ids::RequestId,
    machine::reply::Reply,
    requests::{
        build::chain::{JobPlace, SequencePlace, ValidChain},
        command::RequestArg,
        event::{AfterTry, WorkflowEvent},
        spec::Level,
    },
};

use super::Runner;

impl Runner {
    pub(crate) fn describe_event(&self, event: &WorkflowEvent) -> String {
        let request = name_of(event.request());
        let job = |place| {
            let spec = self.created[&event.request()].chain.job(place);
            format!("{request} {}", spec.name)
        };
        match event {
            WorkflowEvent::RequestCreated { .. } => format!("{request} created"),
            WorkflowEvent::RequestOwned { owner, .. } => {
                format!("{request} owned by {}.{}", owner.node, owner.boot)
            }
            WorkflowEvent::RequestDue { .. } => format!("{request} due"),
            WorkflowEvent::RequestAdmitted { .. } => format!("{request} admitted"),
            WorkflowEvent::RequestClosing { .. } => format!("{request} closing"),
            WorkflowEvent::RequestSuperseded { .. } => format!("{request} superseded"),
            WorkflowEvent::TryDelegated { job: place, .. } => format!("{} delegated", job(*place)),
            WorkflowEvent::FamilyGrew { jobs, .. } => format!("{request} grew by {jobs} jobs"),
            WorkflowEvent::ChildRejected { job: place, .. } => {
                format!("{} rejected in its child", job(*place))
            }
            WorkflowEvent::HostChanged { of, host, .. } => format!("{request} has {host:?} for {of:?}"),
            WorkflowEvent::PauseLimited { until, .. } => {
                format!("{request} paused until {} s", until.as_secs())
            }
            WorkflowEvent::FailureNoted { error, .. } => format!("{request} fails with {error}"),
            WorkflowEvent::RequestSuspended { .. } => format!("{request} suspended"),
            WorkflowEvent::JobReady { job: place, .. } => format!("{} waits for a slot", job(*place)),
            WorkflowEvent::TryStarted { job: place, try_no, .. } => {
                format!("{} try {try_no} started", job(*place))
            }
            WorkflowEvent::TryEnded(ended) => {
                let then = match ended.then {
                    AfterTry::Complete | AfterTry::Failed | AfterTry::Stopped => String::new(),
                    AfterTry::RetryAt(at) => format!(", next at {} s", at.as_secs()),
                    AfterTry::RetryNow => ", next at once".to_owned(),
                    AfterTry::Resumed => ", to be resumed".to_owned(),
                    AfterTry::RunAgain => ", to be run again".to_owned(),
                };
                let state = ended.report.end.state().name();
                format!("{} try {} {state}{then}", job(ended.job), ended.try_no)
            }
            WorkflowEvent::ExpansionsAdmitted { parallel, admitted, .. } => {
                let chain = &self.created[&event.request()].chain;
                let begin = chain.job(chain.parallel(*parallel).begin);
                format!("{request} {} lets {admitted} expansions start", begin.name)
            }
            WorkflowEvent::ParallelClosed { parallel, .. } => {
                let chain = &self.created[&event.request()].chain;
                let begin = chain.job(chain.parallel(*parallel).begin);
                format!("{request} {} lets no further expansion start", begin.name)
            }
            WorkflowEvent::SequenceFailed { sequence, .. } => {
                format!("{} fails", sequence_of(&request, &self.created[&event.request()].chain, *sequence))
            }
            WorkflowEvent::SequenceReset { sequence, retry_at, .. } => {
                let when = retry_at.map_or("at once".to_owned(), |at| format!("at {} s", at.as_secs()));
                format!(
                    "{} reset, next {when}",
                    sequence_of(&request, &self.created[&event.request()].chain, *sequence)
                )
            }
            WorkflowEvent::JobWithdrawn { job: place, .. } => format!("{} withdrawn", job(*place)),
            WorkflowEvent::RequestStopped { .. } => format!("{request} stopped"),
            WorkflowEvent::RequestPaused { by, .. } => format!("{request} paused by {by:?}"),
            WorkflowEvent::RequestResumed { by, .. } => format!("{request} resumed by {by:?}"),
            WorkflowEvent::RequestTimedOut { .. } => format!("{request} timed out"),
            WorkflowEvent::TryOverdue { job: place, .. } => format!("{} is out of time", job(*place)),
            WorkflowEvent::ApprovalDecided { job: place, try_no, decision, .. } => {
                format!("{} try {try_no} {}", job(*place), decision.text())
            }
            WorkflowEvent::RequestEnded { state, .. } => format!("{request} ended {}", state.name()),
        }
    }
}

/// `r1 sequence 0004`, by the id of its first job.
fn sequence_of(request: &str, chain: &ValidChain, sequence: SequencePlace) -> String {
    format!("{request} sequence {}", chain.job(chain.sequence(sequence).begin).id)
}

pub(crate) fn name_of(request: RequestId) -> String {
    format!("r{}", request.0[11])
}

pub(crate) fn describe_reply(reply: &Reply) -> String {
    match reply {
        Ok(response) => format!("{response:?}"),
        Err(rejection) => format!("refused: {rejection}"),
    }
}

pub(crate) fn describe_level(level: Level) -> &'static str {
    match level {
        Level::Warning => "warning",
        Level::Error => "error",
    }
}

pub(crate) fn describe_arg(arg: &RequestArg) -> String {
    let RequestArg { pos, name, desc, kind, given, default, value } = arg;
    format!("{pos} {name} {desc:?} {kind:?}, given {given}, default {default:?}, value {value}\n")
}

/// One line for each job, in the order of ids, which here is the order of their creation.
pub(crate) fn describe_chain(chain: &ValidChain) -> String {
    let mut text = format!("{} jobs\n", chain.len());
    for spec in chain.jobs() {
        let after: Vec<String> = spec.successors.iter().map(|place| describe_job(chain, *place)).collect();
        write!(text, "{} {} ({})", spec.id, spec.name, spec.job_type).unwrap();
        for (name, value) in &spec.args {
            write!(text, " {name}={value}").unwrap();
        }
        if let Some(wait) = &spec.retry_wait {
            write!(text, " retry={} wait={wait}", spec.retry).unwrap();
        }
        let after = if after.is_empty() { "the end".to_owned() } else { after.join(", ") };
        writeln!(text, " seq={} -> {after}", chain.sequence_id(spec)).unwrap();
    }
    text
}

fn describe_job(chain: &ValidChain, place: JobPlace) -> String {
    chain.job(place).id.to_string()
}
