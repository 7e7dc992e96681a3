//! The output of one version of an LRP at an index: that of the last instance that ran it, which may be gone.
//!
//! A cell keeps the output of all instances of an index in one place. So the events of the cluster show on
//! which cell and at what time the version ran. The cell leaves out the lines of other versions. Lines from
//! before cluster version 5 have no version, so only their time selects them.

use std::time::Duration;

use capstan_model::{
    history::{self, EventPlace, PublicEvent},
    ids::NodeId,
    machine::{rows::LoadError, state::State},
    processes::lrp::{actual::ActualKey, event::LrpEvent, version},
    time::Timestamp,
};
use capstan_raft_store::handle::View;
use capstan_types::receptor::OutputEvent;

use super::{SEARCHES_MAX, to_wire};
use crate::{
    context::ports::{InstanceOutput, OutputFrom, OutputLine, ReadOutput},
    http::error::OutputError,
};

/// The most events of one search.
const EVENTS_MAX: usize = 1_000;
/// The clock of a cell may differ from log time by this much.
const CLOCK_SKEW: Duration = Duration::from_secs(1);

/// The last node on which a version of an LRP ran at an index, and the period. Several instances may have run there one
/// after the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Run {
    pub(crate) node: NodeId,
    /// `None` if the events about its start were deleted.
    from: Option<Timestamp>,
    /// `None` while an instance runs.
    pub(crate) end: Option<RunEnd>,
}

/// The times between which the last instance of a run wrote its last line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RunEnd {
    earliest: Timestamp,
    latest: Timestamp,
}

/// The node that runs or starts an instance of this version.
pub(crate) fn holder(state: &State, key: &ActualKey, version: u32) -> Option<NodeId> {
    let mut records = state.lrps.group(key)?.records().filter(|(_, actual)| actual.version == version);
    records.find_map(|(_, actual)| Some(actual.instance()?.cell.node))
}

/// Finds the last run of a version at an index, from the newest event backwards. `None` if the version never
/// ran there, or so long ago that its events were deleted.
pub(crate) fn find(view: &View, key: &ActualKey, version: u32) -> Result<Option<Run>, LoadError> {
    let state = view.state();
    let mut range = state.history.range();
    let created = state.lrps.versions_of(&key.guid).find(|(number, _)| *number == version);
    // Search only since the creation of the version. The first version may have run before its row was stored.
    if version > version::FIRST
        && let Some((_, created)) = created
    {
        range.start = history::first_since(view, &range, created.at)?;
    }

    // The newest sign of the version gives the node. Older events move the start back, until one names another node.
    let mut run = holder(state, key, version).map(|node| Run { node, from: None, end: None });
    let mut place = EventPlace::Newest;
    for _ in 0..SEARCHES_MAX {
        let is_wanted = |event: &PublicEvent| host(event, key, version).is_some();
        let page = history::find_events(view, range.clone(), place, EVENTS_MAX, is_wanted)?;
        for recorded in &page.events {
            let Some(node) = host(&recorded.event, key, version) else { continue };
            let end = RunEnd {
                earliest: recorded.at.before(CLOCK_SKEW),
                latest: recorded.at.after(write_grace_period(state, key, &recorded.event)),
            };
            let last_run = run.get_or_insert(Run { node, from: None, end: Some(end) });
            if last_run.node != node {
                return Ok(run);
            }
            last_run.from = Some(recorded.at);
        }
        let Some(older) = page.older else { break };
        place = EventPlace::Before(older);
    }
    Ok(run)
}

/// The node of the instance that an event is about, if that instance has this version.
fn host(event: &PublicEvent, wanted_key: &ActualKey, version: u32) -> Option<NodeId> {
    let PublicEvent::Lrp(event) = event else { return None };
    let (key, records) = match event {
        LrpEvent::ActualCreated { key, actual, .. } | LrpEvent::ActualRemoved { key, actual, .. } => {
            (key, [actual, actual])
        }
        LrpEvent::ActualChanged { key, before, after, .. } => (key, [after, before]),
        _ => return None,
    };
    let mut records = records.into_iter().filter(|actual| key == wanted_key && actual.version == version);
    records.find_map(|actual| Some(actual.instance()?.cell.node))
}

/// The time for which an instance may still write after its last event. A replaced instance stops only after
/// that event.
fn write_grace_period(state: &State, key: &ActualKey, event: &PublicEvent) -> Duration {
    let is_replaced = matches!(event, PublicEvent::Lrp(LrpEvent::ActualRemoved { .. }));
    if !is_replaced {
        return CLOCK_SKEW;
    }
    let rules = state.lrps.rollout(key.guid.as_str()).map(|rollout| rollout.rules);
    let stop_ms = rules.map_or(0, |rules| rules.stop_after_ms + rules.stop_within_ms);
    Duration::from_millis(stop_ms) + CLOCK_SKEW
}

impl Run {
    /// The first wanted line that is not older than the run.
    pub(crate) fn limit(&self, from: OutputFrom) -> OutputFrom {
        not_before(self.from, from)
    }
}

/// Restricts `from` to the lines written since the log time `start`, with a margin for clock skew. An exact position in
/// the output stays unchanged.
pub(crate) fn not_before(start: Option<Timestamp>, from: OutputFrom) -> OutputFrom {
    let start = start.map(|start| start.before(CLOCK_SKEW));
    match from {
        OutputFrom::Lines { since, tail } => OutputFrom::Lines { since: since.max(start), tail },
        OutputFrom::Place(place) => OutputFrom::Place(place),
    }
}

/// Reads the lines of a run that is over. A cell keeps at most some 10 MiB of them.
pub(crate) async fn read(
    output: &dyn InstanceOutput,
    node: NodeId,
    end: RunEnd,
    mut selection: ReadOutput,
) -> Result<Vec<OutputLine>, OutputError> {
    let mut lines_max = usize::MAX;
    if let OutputFrom::Lines { since, tail: Some(tail) } = selection.from {
        // The last lines of the cell may belong to later instances.
        selection.from = OutputFrom::Lines { since, tail: None };
        lines_max = usize::try_from(tail).unwrap_or(usize::MAX);
    }
    let mut lines = Vec::new();
    loop {
        let page = output.read(node, selection.clone()).await?;
        let is_over = page.is_last || page.lines.last().is_some_and(|line| line.at > end.latest);
        lines.extend(page.lines.into_iter().filter(|line| line.at <= end.latest));
        if is_over {
            break;
        }
        selection.from = OutputFrom::Place(page.next);
    }
    // After a revert, the next version starts within the clock skew, so its lines may be among these. After the last
    // exit, keep only lines that have a version: the cell has already filtered those.
    let is_exit = |line: &OutputLine| {
        line.at >= end.earliest
            && matches!(to_wire(line).event_or_inferred(), Some(OutputEvent::Exited { .. }))
    };
    if let Some(exit) = lines.iter().rposition(is_exit) {
        let later = lines.split_off(exit + 1);
        lines.extend(later.into_iter().filter(|line| line.version.is_some()));
    }
    Ok(lines.split_off(lines.len().saturating_sub(lines_max)))
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use capstan_model::{
        ids::Incarnation,
        processes::lrp::{
            actual::{ActualRecord, InstanceKey, InstancePhase, Presence, ResourceNeeds},
            tag::ModificationTag,
        },
    };
    use futures::future::{BoxFuture, FutureExt, ready};

    use super::*;
    use crate::context::ports::{OutputPage, OutputPlace, OutputStream};

    fn key() -> ActualKey {
        ActualKey::new(&"web".parse().unwrap(), 4)
    }

    fn record(version: u32, node: Option<u64>) -> Arc<ActualRecord> {
        let phase = match node {
            Some(node) => {
                let cell = Incarnation { node: NodeId(node), boot: 1, nonce: 0 };
                InstancePhase::Claimed { instance: InstanceKey { instance_guid: 1, cell }, stopping: None }
            }
            None => InstancePhase::Crashed,
        };
        Arc::new(ActualRecord {
            domain: "d".into(),
            needs: ResourceNeeds::default(),
            phase,
            crash_count: 0,
            crash_reason: "".into(),
            crash_cause: None,
            placement_cause: None,
            prepared: None,
            since: Timestamp(1),
            tag: ModificationTag { epoch: 1, index: 0 },
            version,
            bindings: None,
            attachment: None,
        })
    }

    #[test]
    fn an_event_names_the_cell_of_the_version_that_it_is_about() {
        let changed = |before, after| {
            let presence = Presence::Ordinary;
            PublicEvent::Lrp(LrpEvent::ActualChanged { key: key(), presence, before, after })
        };
        let cases = [
            (changed(record(8, None), record(8, Some(2))), Some(2)),
            (changed(record(8, Some(2)), record(8, None)), Some(2)),
            // An update replaces version 7, which ran on node 3.
            (changed(record(7, Some(3)), record(8, None)), None),
            (changed(record(7, None), record(7, Some(3))), None),
        ];
        for (event, node) in cases {
            assert_eq!(host(&event, &key(), 8), node.map(NodeId), "{event:?}");
            assert_eq!(host(&event, &ActualKey { index: 5, ..key() }, 8), None);
        }
    }

    /// Has a line each second, two on a page.
    #[derive(Default)]
    struct Cell {
        reads: Mutex<Vec<OutputFrom>>,
        /// The second at which an instance exits.
        exit: Option<u64>,
    }

    impl InstanceOutput for Cell {
        fn read(&self, _: NodeId, query: ReadOutput) -> BoxFuture<'static, Result<OutputPage, OutputError>> {
            self.reads.lock().unwrap().push(query.from);
            let first = match query.from {
                OutputFrom::Lines { since, .. } => since.map_or(0, Timestamp::as_secs),
                OutputFrom::Place(place) => place.offset,
            };
            let line = |second: u64| OutputLine {
                at: Timestamp(second * 1_000_000_000),
                stream: OutputStream::Stdout,
                source: "APP".to_owned(),
                text: if self.exit == Some(second) { "Exit status 1".to_owned() } else { second.to_string() },
                version: None,
                event: None,
            };
            let next = OutputPlace { file: 1, offset: first + 2 };
            let lines = vec![line(first), line(first + 1)];
            ready(Ok(OutputPage { lines, next, is_last: first >= 20, is_known: true })).boxed()
        }
    }

    fn second(second: u64) -> Timestamp {
        Timestamp(second * 1_000_000_000)
    }

    /// The lines of a run whose events are at the seconds 6 and 9.
    fn texts(cell: &Cell, since: Option<u64>, tail: Option<u64>) -> Vec<String> {
        let end = RunEnd { earliest: second(8), latest: second(10) };
        let run = Run { node: NodeId(2), from: Some(second(6)), end: Some(end) };
        let from = run.limit(OutputFrom::Lines { since: since.map(second), tail });
        let selection = ReadOutput { key: key(), from, stream: None, grep: None, version: None };
        let read = read(cell, run.node, end, selection).now_or_never().unwrap().unwrap();
        read.into_iter().map(|line| line.text).collect()
    }

    #[test]
    fn lines_of_a_former_instance_end_with_it() {
        let cases: [(Option<u64>, Option<u64>, &[&str]); 4] = [
            (None, None, &["5", "6", "7", "8", "9", "10"]),
            (None, Some(2), &["9", "10"]),
            (Some(1), Some(0), &[]),
            (Some(9), None, &["9", "10"]),
        ];
        for (since, tail, expected) in cases {
            let cell = Cell::default();
            assert_eq!(texts(&cell, since, tail), expected, "{since:?} {tail:?}");
            assert!(cell.reads.lock().unwrap().len() < 6, "it reads no further than needed");
        }
    }

    #[test]
    fn lines_after_the_last_exit_belong_to_the_next_version() {
        let last_two = |exit| texts(&Cell { exit: Some(exit), ..Cell::default() }, None, Some(2));
        assert_eq!(last_two(8), ["7", "Exit status 1"]);
        assert_eq!(last_two(7), ["9", "10"], "an instance of the same version ran after that exit");
    }
}
