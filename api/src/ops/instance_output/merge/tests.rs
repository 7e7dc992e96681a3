use std::sync::Mutex;

use super::*;
use crate::context::ports::{OutputLine, OutputPage, OutputPlace};

/// The files of all cells, read in pages of three lines.
#[derive(Default)]
struct Cells {
    written: Mutex<BTreeMap<SourceId, Vec<OutputLine>>>,
    down: Mutex<Option<NodeId>>,
}

fn second(second: u64) -> Timestamp {
    Timestamp(second * 1_000_000_000)
}

impl Cells {
    /// Each line is named by its letter and its number in the file.
    fn write(&self, letter: char, index: u32, node: u64, seconds: &[u64]) {
        let mut written = self.written.lock().unwrap();
        let lines = written.entry((index, NodeId(node))).or_default();
        for at in seconds {
            let at = second(*at);
            let text = format!("{letter}{}", lines.len());
            lines.push(OutputLine {
                at,
                stream: OutputStream::Stdout,
                source: "APP".to_owned(),
                text,
                version: None,
                event: None,
            });
        }
    }
}

impl InstanceOutput for Cells {
    fn read(&self, node: NodeId, query: ReadOutput) -> BoxFuture<'static, Result<OutputPage, OutputError>> {
        if *self.down.lock().unwrap() == Some(node) {
            return std::future::ready(Err(OutputError::Unreachable { node, reason: "down".into() })).boxed();
        }
        let lines = self.written.lock().unwrap().get(&(query.key.index, node)).cloned().unwrap_or_default();
        let start = match query.from {
            OutputFrom::Place(place) => place.offset as usize,
            OutputFrom::Lines { since, tail } => {
                let recent = lines.iter().rev().take_while(|line| Some(line.at) >= since);
                lines.len() - recent.take(tail.map_or(usize::MAX, |tail| tail as usize)).count()
            }
        };
        let end = lines.len().min(start + 3);
        let next = OutputPlace { file: 1, offset: end as u64 };
        let is_last = end == lines.len();
        std::future::ready(Ok(OutputPage {
            lines: lines[start..end].to_vec(),
            next,
            is_last,
            is_known: true,
        }))
        .boxed()
    }
}

fn query(tail: Option<u64>, follow: bool) -> MergeQuery {
    let guid = "web".parse().unwrap();
    MergeQuery { guid, indices: 0..9, since: None, tail, stream: None, grep: None, follow }
}

/// A merge at second 100 of all sources with lines, whose instances write until second 200.
async fn open(cells: &Arc<Cells>, query: MergeQuery) -> Merge {
    let from = OutputFrom::Lines { since: None, tail: query.tail };
    let mut merge = Merge::new(cells.clone(), query, second(100));
    let placement = Placement { from: second(0), until: second(200) };
    let found = cells.written.lock().unwrap().keys().map(|id| (*id, placement)).collect();
    merge.add(found, |_| from);
    merge.share_tails().await;
    merge
}

fn words(records: Vec<LrpOutputRecord>) -> Vec<String> {
    let word = |record| match record {
        LrpOutputRecord::Line(line) => line.line.text,
        LrpOutputRecord::Unreadable { index, node, .. } => format!("-{index}@{node}"),
        LrpOutputRecord::Readable { index, node } => format!("+{index}@{node}"),
        other => panic!("{other:?}"),
    };
    records.into_iter().map(word).collect()
}

async fn rest(merge: &mut Merge) -> Vec<String> {
    let mut all = Vec::new();
    while !merge.is_caught_up() {
        all.extend(words(merge.next().await));
    }
    all
}

/// Polls at a time, at which instances are placed at `placed`.
async fn poll(merge: &mut Merge, at: u64, placed: &[(u32, u64)]) -> String {
    merge.now = second(at);
    let placement = Placement { from: second(at), until: second(at + 60) };
    merge.advance(placed.iter().map(|(index, node)| ((*index, NodeId(*node)), placement)).collect());
    rest(merge).await.join(" ")
}

/// Equal times across the end of a page, and an index that has moved.
fn busy_cells() -> Arc<Cells> {
    let cells = Arc::new(Cells::default());
    cells.write('a', 0, 1, &[1, 4, 4, 4, 4, 9, 12]);
    cells.write('b', 1, 2, &[2, 3, 5, 6]);
    cells.write('c', 1, 3, &[7, 10, 11]);
    cells
}

const MERGED: &str = "a0 b0 b1 a1 a2 a3 a4 b2 b3 c0 a5 c1 c2 a6";

#[tokio::test]
async fn a_source_beyond_the_bound_is_reported() {
    let cells = Arc::new(Cells::default());
    for node in 0..=SOURCES_MAX as u64 {
        cells.write('a', 0, node, &[1]);
    }
    let records = rest(&mut open(&cells, query(None, false)).await).await;
    assert_eq!((&*records[0], records.len()), ("-0@0", 1 + SOURCES_MAX));
}

#[tokio::test]
async fn lines_are_merged_by_time_and_the_tail_is_that_of_each_index() {
    let cells = busy_cells();
    for (tail, expected) in
        [(None, MERGED), (Some(4), "a3 a4 b3 c0 a5 c1 c2 a6"), (Some(1), "c2 a6"), (Some(0), "")]
    {
        assert_eq!(rest(&mut open(&cells, query(tail, false)).await).await.join(" "), expected, "{tail:?}");
    }
}

#[tokio::test]
async fn a_clock_that_is_set_back_does_not_reorder_an_instance() {
    let cells = Arc::new(Cells::default());
    cells.write('a', 0, 1, &[8, 9, 2, 3]);
    cells.write('b', 1, 2, &[5]);
    let mut lines = rest(&mut open(&cells, query(None, false)).await).await;
    assert_eq!(lines.len(), 5);
    lines.retain(|line| line.starts_with('a'));
    assert_eq!(lines, ["a0", "a1", "a2", "a3"]);
}

#[tokio::test]
async fn a_cursor_resumes_after_any_round_without_a_lost_or_repeated_line() {
    let cells = busy_cells();
    for rounds in 1..8 {
        let mut first = open(&cells, query(None, true)).await;
        let mut lines = Vec::new();
        for _ in 0..rounds {
            lines.extend(words(first.next().await));
        }
        let mut resumed = Merge::new(cells.clone(), query(Some(1), true), second(100));
        resumed.resume(MergeCursor::parse(&first.cursor().to_string()).unwrap(), second(200));
        lines.extend(rest(&mut resumed).await);
        assert_eq!(lines.join(" "), MERGED, "after {rounds} rounds");
    }
    let too_long: String = (0..=SOURCES_MAX).map(|index| format!("_{index}.1.5")).collect();
    for text in ["", "x", "1_", "1_0.1", "1_0.1.2.3.4", "1_4294967296.1.2", &format!("1{too_long}")] {
        assert_eq!(MergeCursor::parse(text), None, "{text}");
    }
}

#[tokio::test]
async fn a_follower_reads_the_old_cell_until_it_is_quiet_and_no_earlier_run_on_the_new_one() {
    let cells = Arc::new(Cells::default());
    cells.write('a', 0, 1, &[99]);
    let mut merge = open(&cells, query(None, true)).await;
    assert_eq!(rest(&mut merge).await, ["a0"]);
    cells.write('b', 0, 2, &[5, 151]);
    cells.write('a', 0, 1, &[152]);
    assert_eq!(poll(&mut merge, 150, &[(0, 2)]).await, "b1 a1");
    cells.write('a', 0, 1, &[170]);
    assert_eq!(poll(&mut merge, 201, &[(0, 2)]).await, "a2");
    assert_eq!(poll(&mut merge, 202, &[(0, 2)]).await, "");
    assert_eq!(merge.sources.len(), 1, "the old cell is no longer polled");
    cells.write('a', 0, 1, &[204]);
    assert_eq!(poll(&mut merge, 203, &[(0, 1)]).await, "a3", "the index has moved back");
}

#[tokio::test]
async fn an_unreachable_cell_is_reported_once_and_its_lines_follow_when_it_returns() {
    // With a tail, the lines from before the failure stay missing.
    for (tail, afterwards) in [(None, "+1@2 b0 b1 b2"), (Some(1), "-1@2 b1 b2")] {
        let cells = Arc::new(Cells::default());
        cells.write('a', 0, 1, &[1]);
        cells.write('b', 1, 2, &[2]);
        *cells.down.lock().unwrap() = Some(NodeId(2));
        let mut merge = open(&cells, query(tail, true)).await;
        assert_eq!(rest(&mut merge).await, ["-1@2", "a0"]);
        cells.write('b', 1, 2, &[101, 102]);
        assert_eq!(poll(&mut merge, 300, &[]).await, "");
        *cells.down.lock().unwrap() = None;
        assert_eq!(poll(&mut merge, 310, &[]).await, afterwards);
    }
}
