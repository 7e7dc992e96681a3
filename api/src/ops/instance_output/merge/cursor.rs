//! The position of a merge, with which any server continues it.

use std::{collections::BTreeMap, fmt};

use capstan_model::{ids::NodeId, time::Timestamp};

use super::{SOURCES_MAX, SourceId};
use crate::context::ports::{OutputFrom, OutputPlace};

/// A pagination cursor in the merged output of several instances. Written as `EVENT_SOURCE_SOURCE…`. A source is
/// `INDEX.NODE.FILE.OFFSET`, or `INDEX.NODE.NANOSECONDS`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MergeCursor {
    pub(super) next_event: u64,
    pub(super) sources: BTreeMap<SourceId, OutputFrom>,
}

impl MergeCursor {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split('_');
        let next_event = parts.next()?.parse().ok()?;
        let sources: BTreeMap<_, _> = parts.map(source).collect::<Option<_>>()?;
        (sources.len() <= SOURCES_MAX).then_some(Self { next_event, sources })
    }
}

/// Parses one source of a cursor: `INDEX.NODE.FILE.OFFSET` or `INDEX.NODE.NANOSECONDS`.
fn source(text: &str) -> Option<(SourceId, OutputFrom)> {
    let numbers: Vec<u64> = text.split('.').map(|number| number.parse().ok()).collect::<Option<_>>()?;
    let (index, node, from) = match numbers[..] {
        [index, node, file, offset] => (index, node, OutputFrom::Place(OutputPlace { file, offset })),
        [index, node, at] => (index, node, OutputFrom::Lines { since: Some(Timestamp(at)), tail: None }),
        _ => return None,
    };
    Some(((index.try_into().ok()?, NodeId(node)), from))
}

impl fmt::Display for MergeCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.next_event)?;
        for ((index, node), from) in &self.sources {
            write!(f, "_{index}.{}.", node.0)?;
            match from {
                OutputFrom::Place(place) => write!(f, "{}.{}", place.file, place.offset)?,
                OutputFrom::Lines { since, .. } => write!(f, "{}", since.unwrap_or_default().0)?,
            }
        }
        Ok(())
    }
}
