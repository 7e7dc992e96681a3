//! Folds repeated events into the newest one. A crash loop repeats several events in turn, and those of other
//! objects come between them, so repeats need not be neighbours.

use capstan_types::{
    cluster::PastEvent,
    spin_cycle::UtcTime,
    words::events::{Part, Sentence},
};

use crate::parts::ms_between;

/// The longest pause between two events of one line. It is above the longest backoff of a crashed instance.
const PAUSE_MS_MAX: u64 = 30 * 60 * 1_000;

/// An event, and the older ones that it repeats.
pub(in crate::pages) struct FoldedEvent<'a> {
    pub(super) event: &'a PastEvent,
    pub(super) sentence: Sentence,
    /// The number of events, with this one.
    pub(super) count: usize,
    /// The time of the oldest.
    pub(super) first_at: Option<UtcTime>,
    /// What its repeats have in common; empty once no older event may join.
    gist: Vec<Part>,
}

/// Folds repeated events into one line each. The events are newest first, and so are the lines.
pub(in crate::pages) fn fold<'a>(
    events: impl IntoIterator<Item = (&'a PastEvent, Sentence)>,
) -> Vec<FoldedEvent<'a>> {
    let mut lines: Vec<FoldedEvent<'a>> = Vec::new();
    for (event, sentence) in events {
        let gist = sentence.gist(event);
        if let Some(Part::Process { guid, index: None }) = gist.first() {
            // This event changes a whole process. Older events belong to another update, so they must not join the
            // other lines of that process.
            for line in lines.iter_mut().filter(|line| line.gist != gist) {
                if line.sentence.process() == Some(guid.as_str()) {
                    line.gist.clear();
                }
            }
        }
        let same_line = lines.iter().rposition(|line| {
            let is_near = sentence
                .at
                .zip(line.first_at)
                .is_some_and(|(at, line_start)| ms_between(at, line_start) <= PAUSE_MS_MAX);
            is_near && line.gist == gist && line.event.by == event.by
        });
        match same_line {
            Some(index) => {
                lines[index].count += 1;
                lines[index].first_at = sentence.at;
            }
            None => lines.push(FoldedEvent { event, first_at: sentence.at, sentence, count: 1, gist }),
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::pages::{events::tests::event, requests::samples::at};

    fn instance(number: u64, index: u32, state: &str, reason: &str) -> PastEvent {
        let ports =
            (state == "RUNNING").then(|| json!([{ "container_port": 80, "host_port": 61_000 + number }]));
        let instance = json!({
            "process_guid": "web", "instance_guid": "", "cell_id": "", "domain": "d", "index": index,
            "address": "a", "ports": ports, "state": state, "crash_count": number, "crash_reason": reason,
            "since": 0, "evacuating": false, "modification_tag": { "epoch": "e", "index": 0 },
        });
        event(number, "actual_lrp_created", json!({ "actual_lrp": instance }), None)
    }

    /// The id of the newest event of each line, and the number of its events.
    fn folded(events: &[PastEvent]) -> Vec<String> {
        let lines = fold(events.iter().map(|event| (event, Sentence::of_past(event))));
        lines.iter().map(|line| format!("{} x{}", line.event.id, line.count)).collect()
    }

    #[test]
    fn a_crash_loop_has_a_line_for_each_step() {
        let events = [
            instance(7, 0, "CRASHED", "exit 1"),
            instance(6, 0, "RUNNING", ""),
            instance(5, 1, "CRASHED", "exit 1"),
            instance(4, 0, "CRASHED", "exit 1"),
            instance(3, 0, "RUNNING", ""),
            instance(2, 0, "CRASHED", "exit 137"),
            instance(1, 0, "CRASHED", "exit 1"),
        ];
        assert_eq!(folded(&events), ["7-0 x3", "6-0 x2", "5-0 x1", "2-0 x1"]);
        let lines = fold(events.iter().map(|event| (event, Sentence::of_past(event))));
        assert_eq!(lines[0].first_at, Some(at(10)));
    }

    #[test]
    fn tries_of_a_job_fold() {
        let failed = |try_no: u64, job: &str| {
            let data = json!({ "request_id": "r", "id": job, "name": "n", "try": try_no, "state": "FAIL" });
            event(try_no, "job_ended", data, None)
        };
        assert_eq!(folded(&[failed(3, "a"), failed(2, "b"), failed(1, "a")]), ["3-0 x2", "2-0 x1"]);
    }

    #[test]
    fn an_update_a_long_pause_and_another_user_begin_a_new_line() {
        let begun = |number, version: u32| {
            let data = json!({ "process_guid": "web", "domain": "d", "version": version, "step": "begun" });
            event(number, "lrp_update", data, None)
        };
        let runs = |number| instance(number, 0, "RUNNING", "");
        let drained =
            |number, by| event(number, "node_drained", json!({ "id": 3, "incarnation": 1 }), Some(by));
        let cases = [
            vec![runs(3), begun(2, 2), runs(1)],
            vec![begun(3, 1), begun(2, 2), begun(1, 1)],
            vec![runs(200), runs(1)],
            vec![drained(2, "ann"), drained(1, "bob")],
        ];
        for events in cases {
            assert_eq!(folded(&events).len(), events.len(), "{events:?}");
        }
    }
}
