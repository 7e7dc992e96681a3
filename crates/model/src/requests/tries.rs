//! The rows of ended tries without their output. The log of a try may have 128 KiB, so a list of all tries
//! must not read it.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{
    archive_rows::try_key,
    command::TryEnd,
    event::EndedTry,
    job::{JobState, is_approval, is_child, is_noop},
    json::{JsonMap, JsonText},
    request::LiveRequest,
    steps::{ARTIFACT, STATE},
};
use crate::{
    blobs::BlobId,
    ids::{Incarnation, NodeId},
    machine::{
        encoding::added,
        rows::{RowSink, Table},
    },
    time::Timestamp,
};

/// The longest error in such a row, in characters.
const ERROR_CHARS_MAX: usize = 300;

/// The result and the times of a try.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TryRow {
    pub(crate) state: JobState,
    pub(crate) exit: i64,
    /// Its first [`ERROR_CHARS_MAX`] characters.
    pub(crate) error: Arc<str>,
    /// `None` for an approval, which runs nowhere.
    pub(crate) node: Option<NodeId>,
    pub(crate) started_at: Timestamp,
    pub(crate) finished_at: Timestamp,
    /// The outputs of a step, each cut like the error.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub(crate) outputs: JsonMap,
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub(crate) artifact: Option<BlobId>,
}

/// Writes the row of a try that ended. `since` is the time at which `runner` got it. Only labelled chains
/// have such rows, so a request has all of them or none.
///
/// A `noop` takes no time. It has a row only if it failed.
pub(super) fn write(
    live: &LiveRequest,
    ended: &EndedTry,
    (since, runner): (Option<Timestamp>, Option<Incarnation>),
    sink: &mut RowSink,
) {
    let spec = live.chain().job(ended.job);
    let report = &ended.report;
    let is_successful_noop = is_noop(&spec.job_type) && report.end == TryEnd::Complete;
    if is_successful_noop || !live.chain().is_labelled() {
        return;
    }
    // A try that could not start has no times of its own.
    let or_since = |at: Timestamp| if at == Timestamp::ZERO { since.unwrap_or_default() } else { at };
    let ran_on_node = !is_approval(&spec.job_type) && !is_child(&spec.job_type);
    let has_outputs = live.step(ended.job).is_some() && !is_child(&spec.job_type);
    let row = TryRow {
        state: report.end.state(),
        exit: report.exit,
        error: shortened(&report.error),
        node: if ran_on_node { runner.map(|runner| runner.node) } else { None },
        started_at: or_since(report.started_at),
        finished_at: or_since(report.finished_at),
        outputs: if has_outputs { outputs(&report.job_data) } else { Default::default() },
        artifact: report.artifact.as_deref().copied(),
    };
    sink.archive(&try_key(Table::Try, live.id(), spec.id, ended.try_no), &row);
}

/// Returns the outputs of a step by their names without `STEP.`, with long values cut. Leaves out the built-in ones.
fn outputs(data: &JsonMap) -> JsonMap {
    let mut outputs = JsonMap::new();
    for (key, value) in data {
        let Some((_, name)) = key.split_once('.') else { continue };
        if [STATE, ARTIFACT].contains(&name) {
            continue;
        }
        let is_too_long = value.as_str().chars().nth(ERROR_CHARS_MAX).is_some();
        let value = if is_too_long {
            JsonText::string(&format!("{}…", shortened(&value.to_plain().into())))
        } else {
            value.clone()
        };
        outputs.insert(name.into(), value);
    }
    outputs
}

/// The beginning of an error.
pub(crate) fn shortened(error: &Arc<str>) -> Arc<str> {
    match error.char_indices().nth(ERROR_CHARS_MAX) {
        Some((end, _)) => error[..end].into(),
        None => error.clone(),
    }
}
