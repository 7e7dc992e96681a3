//! The observations of tailers, as the invariants receive them.

use capstan_model::history::EventId;
use serde_json::Value;

use crate::net;

#[derive(Debug)]
pub struct Seen<'a> {
    pub tailer: u64,
    pub node: net::Place,
    /// The kinds of events that it follows; empty for all.
    pub kinds: &'a [&'static str],
    pub step: Step<'a>,
}

#[derive(Debug)]
pub enum Step<'a> {
    Begun(Beginning),
    /// The node refused a stream, because the next events are deleted in the state at this index.
    Gone {
        /// The event after which the stream was to resume.
        behind: EventId,
        index: u64,
    },
    Told {
        id: EventId,
        name: &'a str,
        data: &'a Value,
    },
}

/// The start of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Beginning {
    /// The event after which it resumes; `None` if it starts now.
    pub behind: Option<EventId>,
    /// The index of the state in which the node checked.
    pub index: u64,
    /// The newest index in any response to a client before the tailer opened the stream.
    pub acknowledged: u64,
}

/// The progress of a tailer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Place {
    pub tailer: u64,
    /// The kinds of events that it follows; empty for all.
    pub kinds: Vec<&'static str>,
    /// It has received everything before the event with this number.
    pub told: usize,
    /// Whether it has followed a stream since it last had to start again.
    pub follows: bool,
}
