//! Turns the model's requests, chains and logs into Spin Cycle's wire types.

use capstan_model::{
    cluster::nodes::Nodes,
    ids::Incarnation,
    requests::{
        FinishedJob,
        archive::JobLog,
        build::chain::{JobPlace, JobSpec, ValidChain},
        command::RequestArg,
        job::{JobState, Mark, is_noop},
        json::JsonMap,
        request::RequestState,
        spec::ArgKind,
        view::{RequestDetail, RequestSummary},
    },
};
use capstan_types::spin_cycle as wire;
use serde_json::{Map, Value};

use crate::http::times::{unix_nanos, utc};

/// A request in a list.
pub(crate) fn summary(summary: &RequestSummary, nodes: &Nodes) -> wire::Request {
    wire::Request {
        id: summary.id.to_string(),
        kind: summary.request_type.to_string(),
        title: summary.title.as_deref().map(str::to_owned),
        state: request_state(summary.state),
        user: summary.user.to_string(),
        args: Vec::new(),
        created_at: utc(summary.created_at),
        started_at: summary.started_at.map(utc),
        finished_at: summary.finished_at.map(utc),
        job_chain: None,
        total_jobs: summary.total_jobs.into(),
        finished_jobs: finished_jobs(summary),
        jr_url: summary.owner.map(|owner| runner_url(owner, nodes)).unwrap_or_default(),
    }
}

/// Counts the finished jobs. For a failed or stopped request the count stays below the total, so that `spinc` does not
/// show 100%. It could reach the total otherwise, because a step that fails counts as complete in order to let
/// `finally` run.
fn finished_jobs(summary: &RequestSummary) -> u64 {
    let is_incomplete = matches!(summary.state, RequestState::Failed | RequestState::Stopped);
    let finished_max = if is_incomplete { summary.total_jobs.saturating_sub(1) } else { summary.total_jobs };
    summary.finished_jobs.min(finished_max).into()
}

/// A new request: with args, without chain and runner.
pub(crate) fn created(detail: &RequestDetail, nodes: &Nodes) -> wire::Request {
    let args = detail.created.args.iter().map(arg).collect();
    wire::Request { args, jr_url: String::new(), ..summary(&detail.summary, nodes) }
}

/// A request with args and chain.
pub(crate) fn detail(detail: &RequestDetail, nodes: &Nodes) -> wire::Request {
    let args = detail.created.args.iter().map(arg).collect();
    wire::Request { args, job_chain: Some(Box::new(chain(detail))), ..summary(&detail.summary, nodes) }
}

pub(crate) fn chain(detail: &RequestDetail) -> wire::JobChain {
    let chain = &detail.created.chain;
    let jobs = chain.places().zip(&detail.jobs).map(|(place, current)| {
        let job = job(chain, place, *current);
        (job.id.clone(), job)
    });
    let successors =
        |spec: &JobSpec| spec.successors.iter().map(|place| chain.job(*place).id.to_string()).collect();
    let with_successors = chain.jobs().iter().filter(|spec| !spec.successors.is_empty());
    wire::JobChain {
        request_id: detail.summary.id.to_string(),
        jobs: jobs.collect(),
        adjacency_list: with_successors.map(|spec| (spec.id.to_string(), successors(spec))).collect(),
        state: request_state(detail.summary.state),
        finished_jobs: finished_jobs(&detail.summary),
    }
}

pub(crate) fn log(log: &JobLog) -> wire::JobLogEntry {
    wire::JobLogEntry {
        request_id: log.request.to_string(),
        job_id: log.job.to_string(),
        try_no: log.try_no.0.into(),
        name: log.name.to_string(),
        kind: log.job_type.to_string(),
        started_at: unix_nanos(log.started_at),
        finished_at: unix_nanos(log.finished_at),
        state: job_state(log.state),
        exit: log.exit,
        error: log.error.to_string(),
        stdout: log.stdout.text(),
        stderr: log.stderr.text(),
        truncated: log.stdout.kept().dropped > 0 || log.stderr.kept().dropped > 0,
        cause: log.cause,
    }
}

pub(crate) fn arg_kind(kind: ArgKind) -> wire::ArgKind {
    match kind {
        ArgKind::Required => wire::ArgKind::Required,
        ArgKind::Optional => wire::ArgKind::Optional,
        ArgKind::Static => wire::ArgKind::Static,
    }
}

/// Converts a job to Spin Cycle's format, in which only the first job of a sequence carries the sequence's retry
/// settings.
fn job(chain: &ValidChain, place: JobPlace, progress: FinishedJob) -> wire::Job {
    let spec = chain.job(place);
    let sequence = chain.sequence(spec.sequence);
    let begins_sequence = sequence.begin == place;
    let sequence_wait = if begins_sequence { sequence.retry_wait.as_ref() } else { None };
    // Only Capstan uses the bytes of a `noop`.
    let bytes = if is_noop(&spec.job_type) { Vec::new() } else { spec.bytes.to_vec() };
    let state = match progress.mark {
        Some(Mark::Failed) => JobState::Failed,
        Some(Mark::Stopped) => JobState::Stopped,
        Some(Mark::Skipped) | None => progress.state,
    };
    wire::Job {
        id: spec.id.to_string(),
        name: spec.name.to_string(),
        kind: spec.job_type.to_string(),
        bytes,
        state: job_state(state),
        args: values(&spec.args),
        data: Map::new(),
        retry: spec.retry.into(),
        retry_wait: spec.retry_wait.as_ref().map(|wait| wait.text().to_string()).unwrap_or_default(),
        sequence_id: chain.sequence_id(spec).to_string(),
        sequence_retry: if begins_sequence { sequence.retry.into() } else { 0 },
        sequence_retry_wait: sequence_wait.map(|wait| wait.text().to_string()).unwrap_or_default(),
    }
}

pub(crate) fn arg(arg: &RequestArg) -> wire::RequestArg {
    let default = if arg.kind == ArgKind::Optional { arg.default.as_ref() } else { None };
    wire::RequestArg {
        pos: arg.pos.into(),
        name: arg.name.to_string(),
        desc: arg.desc.to_string(),
        kind: arg_kind(arg.kind),
        given: arg.given,
        default: default.map_or(Value::Null, |text| Value::String(text.to_string())),
        value: arg.value.to_value(),
    }
}

pub(crate) fn values(map: &JsonMap) -> Map<String, Value> {
    map.iter().map(|(name, value)| (name.to_string(), value.to_value())).collect()
}

/// Both enums use Spin Cycle's numbers.
fn request_state(state: RequestState) -> wire::State {
    wire::State::try_from(state.number()).expect("every state of a request has a number on the wire")
}

pub(crate) fn job_state(state: JobState) -> wire::State {
    wire::State::try_from(state.number()).expect("every state of a job has a number on the wire")
}

/// The address of the owner's HTTP API; empty for an incarnation that has ended.
fn runner_url(owner: Incarnation, nodes: &Nodes) -> String {
    match nodes.get(&owner.node) {
        Some(node) if node.incarnation == owner => format!("http://{}", node.http_address),
        _ => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_state_keeps_its_number_and_name_on_the_wire() {
        for state in RequestState::ALL {
            assert_eq!(request_state(state).name(), state.name());
        }
        let jobs = [
            JobState::Unknown,
            JobState::Pending,
            JobState::Running,
            JobState::Complete,
            JobState::Failed,
            JobState::Stopped,
        ];
        for state in jobs {
            assert_eq!(job_state(state).name(), state.name());
        }
    }
}
