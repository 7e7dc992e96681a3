//! Requests for tests: simple job types, and reports.

use std::{collections::VecDeque, sync::Arc};

use bytes::Bytes;
use capstan_model::{
    ids::JobId,
    requests::{
        build::graph::{
            BuildProgress, Builder, BuiltRequest, CreateCall, CreateError, CreateOutput, CreateResponse,
        },
        command::{TryEnd, TryReport},
        json::{JsonMap, JsonText},
        output::Output,
        spec::Specs,
    },
    time::Timestamp,
};

/// Builds a request. Its jobs get the ids 0000, 0001, … in the order of their creation. `pick` takes at least
/// one of the open calls, which are answered next.
///
/// Jobs of type `set/K=V` set an arg when they are created. Those of `idempotent/…` may run again after a
/// loss. Creating a job of `refuse/WHY` or `missing` fails.
pub(crate) fn build(
    specs: &Arc<Specs>,
    request_type: &str,
    args: &JsonMap,
    pick: impl FnMut(&mut VecDeque<CreateCall>) -> Vec<CreateCall>,
) -> Result<BuiltRequest, String> {
    finish(Builder::new(specs.clone(), request_type, args, ids()), pick)
}

/// Generates the ids 0000, 0001, …
pub(crate) fn ids() -> impl FnMut() -> JobId {
    let mut next = 0_u32;
    move || {
        next += 1;
        format!("{:04}", next - 1).parse().expect("four digits")
    }
}

/// Builds the rest of a request, as [`build`] does.
pub(crate) fn finish<D: FnMut() -> JobId>(
    mut builder: Builder<D>,
    mut pick: impl FnMut(&mut VecDeque<CreateCall>) -> Vec<CreateCall>,
) -> Result<BuiltRequest, String> {
    let mut out = VecDeque::new();
    let mut responses = Vec::new();
    loop {
        match builder.step(std::mem::take(&mut responses)) {
            BuildProgress::Done(built) => return Ok(*built),
            BuildProgress::Refused(error) => return Err(error.to_string()),
            BuildProgress::Need(calls) => out.extend(calls),
        }
        responses.extend(pick(&mut out).into_iter().map(play_create));
    }
}

fn play_create(call: CreateCall) -> CreateResponse {
    let result = match call.job_type.split_once('/') {
        Some(("set", pair)) => {
            let (name, value) = pair.split_once('=').expect("set/K=V");
            let args = JsonMap::from([(Arc::from(name), JsonText::string(value))]);
            Ok(CreateOutput { args, ..made() })
        }
        Some(("refuse", why)) => Err(CreateError::Failed(why.to_owned())),
        _ if &*call.job_type == "missing" => Err(CreateError::UnknownType),
        Some(("idempotent", _)) => Ok(CreateOutput { idempotent: true, ..made() }),
        _ => Ok(made()),
    };
    CreateResponse { job: call.job, result }
}

fn made() -> CreateOutput {
    CreateOutput { bytes: Bytes::from_static(b"made"), ..CreateOutput::default() }
}

/// A report of a try that ran for a second.
pub(crate) fn report(end: TryEnd, finished_at: Timestamp) -> TryReport {
    TryReport {
        end,
        exit: 0,
        error: "".into(),
        stdout: Output::default(),
        stderr: Output::default(),
        started_at: Timestamp(finished_at.0.saturating_sub(1_000_000_000)),
        finished_at,
        job_data: JsonMap::new(),
        skipped: false,
        artifact: None,
    }
}
