//! The jobs of a request as the author of its specs wrote them, and their tries.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::spin_cycle::UtcTime;

/// The tree of a request's steps. The body of `GET /cluster/v1/requests/{id}/outline`. It leaves out the jobs that
/// Capstan adds around sequences and lists.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct RequestOutline {
    /// The number of jobs by state.
    pub counts: BTreeMap<String, u32>,
    /// The steps of the request, in the order of its spec.
    pub items: Vec<OutlineItem>,
}

/// A step of a request: a job, or a group of steps.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct OutlineItem {
    /// The job's id. A group has the id of its first job.
    pub id: String,
    /// Whether the step is a job or a group.
    pub kind: OutlineKind,
    /// The name of the node in the spec.
    pub name: String,
    /// The job type, or the sequence that a group runs.
    pub called: String,
    /// The args in which an element of an `each` differs from the others; empty for other steps.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    pub element: Map<String, Value>,
    /// The steps of the same group that this one directly depends on.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub after: Vec<String>,
    /// The job's state by its name in Spin Cycle. A group is `FAIL` if a job of it has failed, else `STOPPED`
    /// if one was stopped, else `COMPLETE` if all are complete, else `RUNNING` if one has begun, else
    /// `PENDING`.
    pub state: String,
    /// The newest try of a job; 0 before the first, and for groups.
    #[serde(rename = "try", default)]
    pub try_no: u32,
    /// Why a job does not run yet; null if it runs or has ended, and for groups.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waits: Option<JobWait>,
    /// The number of jobs in a group, by state; empty for a job.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub counts: BTreeMap<String, u32>,
    /// The most elements of an `each` that run at a time; null without a limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parallel: Option<u32>,
    /// The steps of a group. Those of a `repeat` are its elements, in the order of the list. A group inside
    /// 31 others has only counts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub items: Vec<OutlineItem>,
    /// Whether the `if` of the step was false. Its state is `COMPLETE`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub skipped: bool,
    /// Whether the request continued although the step failed or was stopped.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub continued: bool,
    /// The name of the machine on which a placed job ran last, runs, or will run, once that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_name: Option<String>,
}

/// The kind of a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum OutlineKind {
    /// One job.
    Job,
    /// The steps of a sequence.
    Sequence,
    /// The elements of an `each`.
    Repeat,
    /// A kind that this version of the client does not know.
    #[serde(other)]
    Unknown,
}

/// Why a job does not run yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct JobWait {
    /// The reason.
    pub reason: WaitReason,
    /// The names of the steps before it that are not complete, at most three; only for `jobs`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub jobs: Vec<String>,
    /// When the next try or the request starts; only for `retry` and `start`. Null while other jobs of a failed sequence still run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<UtcTime>,
    /// The name of the lock or the limit, with the values of its `by`; only for `lock` and `limit`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lock: Option<String>,
    /// The ids of the requests that hold it, at most ten.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub holders: Vec<String>,
    /// Why no machine can run the job; only for `machine`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
}

/// The reason for which a job waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum WaitReason {
    /// Jobs before it are not complete.
    Jobs,
    /// Its node, or every machine that matches, runs as many jobs as it may.
    Slot,
    /// As many elements of its `each` run as may run at a time.
    Parallel,
    /// Its next try starts later.
    Retry,
    /// A user has to approve it.
    Approval,
    /// No node runs the request now.
    Node,
    /// The request is paused.
    Pause,
    /// Other tries hold its lock.
    Lock,
    /// As many requests run as the limit of its request allows.
    Limit,
    /// Its request starts later.
    Start,
    /// No available machine matches its `where` and has its job type, so it fails after ten minutes. Or the
    /// machine with its running try or its workspace is restarting or unreachable.
    Machine,
    /// A reason that this version of the client does not know.
    #[serde(other)]
    Unknown,
}

/// One element of the body of `GET /cluster/v1/requests/{id}/tries`, which is ordered by start. A running try
/// is included. A `noop` takes no time, and has a try here only if it failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct JobTry {
    /// The job's id.
    pub job: String,
    /// The try, counted from 1.
    #[serde(rename = "try")]
    pub try_no: u32,
    /// `RUNNING`, or the result: `COMPLETE`, `FAIL`, `STOPPED` or `UNKNOWN`.
    pub state: String,
    /// The exit status; 0 while it runs.
    pub exit: i64,
    /// The first 300 characters of the error; empty if the try has not failed.
    pub error: String,
    /// The node that ran it; null for an approval, and if that was not recorded.
    pub node: Option<u64>,
    /// The name of that machine; absent if it has none, or was removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_name: Option<String>,
    /// When it started.
    pub started_at: UtcTime,
    /// When it ended; null while it runs.
    pub finished_at: Option<UtcTime>,
    /// The outputs of a step that later steps read. Values beyond 300 characters are cut.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    pub outputs: Map<String, Value>,
}

/// One line of `GET /cluster/v1/requests/{id}/jobs/{job}/output`: a JSON object on a line of its own.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct JobOutputLine {
    /// When the line was written, by the clock of the job's node; null once a try with little output has ended,
    /// because only its text is kept.
    pub at: Option<UtcTime>,
    /// The stream that the job wrote to.
    pub stream: crate::receptor::OutputStream,
    /// The line without its end.
    pub text: String,
    /// Whether the next line of this stream continues it, because it is too long; absent if not.
    #[serde(default, rename = "partial", skip_serializing_if = "std::ops::Not::not")]
    pub is_partial: bool,
    /// Whether Capstan wrote it, to say that output is missing here; absent if the job did.
    #[serde(default, rename = "note", skip_serializing_if = "std::ops::Not::not")]
    pub is_note: bool,
    /// Why a search with `context` has this line although it does not match; absent for all other lines.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub context: Option<SearchContext>,
}

/// A line of a search that is not a match.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum SearchContext {
    /// The job wrote it near a match.
    Near,
    /// The line `--`, which stands for the lines between two groups.
    Separator,
}

impl RequestOutline {
    /// The jobs of all groups, in the order of the spec.
    pub fn jobs(&self) -> impl Iterator<Item = &OutlineItem> {
        let mut stack: Vec<&OutlineItem> = self.items.iter().rev().collect();
        let items = std::iter::from_fn(move || {
            let item = stack.pop()?;
            stack.extend(item.items.iter().rev());
            Some(item)
        });
        items.filter(|item| item.kind == OutlineKind::Job)
    }
}

impl JobOutputLine {
    /// A whole line of a job, without a time.
    pub fn new(stream: crate::receptor::OutputStream, text: String) -> Self {
        Self { at: None, stream, text, is_partial: false, is_note: false, context: None }
    }

    /// A line about missing output.
    pub fn note(stream: crate::receptor::OutputStream, text: String) -> Self {
        Self { is_note: true, ..Self::new(stream, text) }
    }

    /// What follows the text in a file.
    pub fn ending(&self) -> &'static str {
        if self.is_partial { "" } else { "\n" }
    }
}

impl JobWait {
    /// A reason without details.
    pub fn new(reason: WaitReason) -> Self {
        Self { reason, jobs: Vec::new(), until: None, lock: None, holders: Vec::new(), detail: None }
    }

    /// Describes a wait for a lock, a limit, a time or a machine; `None` for other reasons.
    pub fn turn(&self, now: UtcTime) -> Option<String> {
        let holders_suffix = if self.holders.is_empty() {
            String::new()
        } else {
            format!(", held by {}", self.holders.join(", "))
        };
        match self.reason {
            WaitReason::Lock => Some(format!("waits for lock {}{holders_suffix}", self.lock.as_ref()?)),
            WaitReason::Limit => {
                Some(format!("waits for the limit of {}{holders_suffix}", self.lock.as_ref()?))
            }
            WaitReason::Start => Some(format!("starts {}", crate::words::when(self.until?, now))),
            WaitReason::Machine => Some(format!("waits: {}", self.detail.as_ref()?)),
            _ => None,
        }
    }
}
