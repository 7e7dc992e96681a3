//! The newest output of the instances on a page.
//!
//! An open page is rendered again every second. So the node keeps its merge, and each version of the page reads
//! and searches only the new lines.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
    sync::{Arc, Mutex},
    time::Duration,
};

use capstan_model::{
    processes::lrp::{actual::ActualKey, guid::ProcessGuid},
    time::Timestamp,
};
use capstan_types::cluster::{InstanceLine, LrpOutputRecord};
use capstan_ui::pages::process::{Output, indices_around};

use super::PageInput;
use crate::{
    context::output_query,
    http::{
        error::{ArchiveError, InputError},
        query,
    },
    ops::instance_output::{
        last_matches,
        merge::{Merge, MergeQuery},
    },
};

/// The most lines of output on the page.
const LINES_MAX: usize = 200;
/// The most merges that a node keeps.
const TAILS_MAX: usize = 32;
/// The most rounds of a merge for one version of a page.
const ROUNDS_MAX: usize = 200;
/// A merge that no page has used for this time starts again, instead of reading all lines since.
const STALE_AFTER: Duration = Duration::from_secs(10);

/// Caches the newest instance output for the pages of a node, least recently used first.
#[derive(Default)]
pub(crate) struct Tails(Mutex<VecDeque<(MergeQuery, SharedTail)>>);

type SharedTail = Arc<tokio::sync::Mutex<Option<Tail>>>;

/// A merge, and its last lines.
struct Tail {
    merge: Merge,
    used_at: Timestamp,
    lines: Vec<InstanceLine>,
    /// By index and node.
    problems: BTreeMap<(u32, u64), String>,
}

/// Reads the output that the query selects: that of the instance `key` or, without `index` or with `all`, that of all
/// instances on the page. A failed read becomes an entry of `problems`.
pub(super) async fn selected(input: &PageInput, key: &ActualKey) -> Result<Output, InputError> {
    let version = output_query::version(&input.query)?;
    let is_all = !query::has(&input.query, "index") || query::bare_flag(&input.query, "all")?;
    let pattern = query::first(&input.query, "grep").unwrap_or_default().into_owned();
    let mut output =
        Output { is_merged: is_all && version.is_none(), version, grep: pattern, ..Output::default() };
    let indices =
        if output.is_merged { indices_around(key.index) } else { key.index..key.index.saturating_add(1) };

    // An invalid pattern does not fail the page, so that the reader can correct it in the search field.
    let lines_and_problems = match (output_query::grep(&input.query), version) {
        (Err(error), _) => Err(error.to_string()),
        (Ok(grep), None) => {
            newest(input, &key.guid, indices, grep, LINES_MAX).await.map_err(|error| error.to_string())
        }
        (Ok(grep), Some(_)) => {
            let matches = last_matches(&input.api, &input.view, key, version, LINES_MAX, grep).await;
            matches.map_err(|error| error.message(&input.api.names())).map(|(node, lines)| {
                let lines =
                    lines.into_iter().map(|line| InstanceLine { index: key.index, node: node.0, line });
                (lines.collect(), Vec::new())
            })
        }
    };
    match lines_and_problems {
        Ok((lines, problems)) => {
            output.lines = lines;
            output.problems = problems;
        }
        Err(problem) => output.problems = vec![problem],
    }
    Ok(output)
}

/// Returns the last output lines of the instances at `indices`, oldest first, and the reasons why some are missing.
/// Caches the merge of their output, so that the next call reads only the new lines.
pub(in crate::ui) async fn newest(
    input: &PageInput,
    guid: &ProcessGuid,
    indices: Range<u32>,
    grep: Option<String>,
    lines_max: usize,
) -> Result<(Vec<InstanceLine>, Vec<String>), ArchiveError> {
    let guid = guid.clone();
    let tail = Some(lines_max as u64);
    let query =
        MergeQuery { guid: guid.clone(), indices, since: None, tail, stream: None, grep, follow: true };
    let shared = input.ui.tails.get_or_insert(&query);
    let mut cached = shared.lock().await;
    let now = input.api.parts.clock.wall();
    let fresh_tail = cached.take().filter(|tail| now.since(tail.used_at) < STALE_AFTER);
    let mut tail = match fresh_tail {
        Some(mut tail) => {
            tail.merge.poll(&input.view, now).await?;
            tail
        }
        None => {
            let merge =
                Merge::open(Arc::clone(&input.api.parts.output), &input.view, query, None, now).await?;
            Tail { merge, used_at: now, lines: Vec::new(), problems: BTreeMap::new() }
        }
    };

    tail.catch_up(lines_max).await;
    tail.used_at = input.api.parts.clock.wall();
    let newest = (tail.lines.clone(), tail.described_problems(&guid));
    // If the instances write faster than the page reads, the next version skips to their last lines.
    *cached = if tail.merge.is_caught_up() { Some(tail) } else { None };
    Ok(newest)
}

/// Returns the first output lines that the instances at `indices` wrote from `since` on, and the reasons why some
/// are missing. Unlike [`newest`], it uses no cache.
pub(in crate::ui) async fn first_since(
    input: &PageInput,
    guid: &ProcessGuid,
    indices: Range<u32>,
    since: Timestamp,
    lines_max: usize,
) -> Result<(Vec<InstanceLine>, Vec<String>), ArchiveError> {
    let query = MergeQuery {
        guid: guid.clone(),
        indices,
        since: Some(since),
        tail: None,
        stream: None,
        grep: None,
        follow: true,
    };
    let now = input.api.parts.clock.wall();
    let merge = Merge::open(Arc::clone(&input.api.parts.output), &input.view, query, None, now).await?;
    let mut tail = Tail { merge, used_at: now, lines: Vec::new(), problems: BTreeMap::new() };
    for _ in 0..ROUNDS_MAX {
        if tail.merge.is_caught_up() || tail.lines.len() >= lines_max {
            break;
        }
        tail.read_round().await;
    }
    tail.lines.truncate(lines_max);
    let problems = tail.described_problems(guid);
    Ok((tail.lines, problems))
}

impl Tail {
    fn described_problems(&self, guid: &ProcessGuid) -> Vec<String> {
        self.problems.iter().map(|((index, _), problem)| format!("{guid}/{index}: {problem}")).collect()
    }

    /// Appends the next batch of merged lines, and tracks which instances are unreadable.
    async fn read_round(&mut self) {
        for record in self.merge.next().await {
            match record {
                LrpOutputRecord::Line(line) => self.lines.push(line),
                LrpOutputRecord::Unreadable { index, node, message } => {
                    self.problems.insert((index, node), message);
                }
                LrpOutputRecord::Readable { index, node } => {
                    self.problems.remove(&(index, node));
                }
                // `Truncated` does not occur, because a page has fewer instances than the limit of a merge.
                LrpOutputRecord::Truncated { .. }
                | LrpOutputRecord::Cursor { .. }
                | LrpOutputRecord::Unknown => {}
            }
        }
    }

    /// Reads until the merge has no more lines, for at most [`ROUNDS_MAX`] rounds, and keeps the last `lines_max`
    /// lines.
    async fn catch_up(&mut self, lines_max: usize) {
        for _ in 0..ROUNDS_MAX {
            if self.merge.is_caught_up() {
                break;
            }
            self.read_round().await;
            self.lines.drain(..self.lines.len().saturating_sub(lines_max));
        }
    }
}

impl Tails {
    /// Returns the cache entry of a query, or a new one, and marks it as the most recently used.
    fn get_or_insert(&self, query: &MergeQuery) -> SharedTail {
        let mut tails = self.0.lock().expect("no holder of this lock panics");
        let position = tails.iter().position(|(cached_query, _)| cached_query == query);
        let cached = position.and_then(|position| tails.remove(position));
        let (query, shared) = cached.unwrap_or_else(|| (query.clone(), Arc::default()));
        tails.push_back((query, Arc::clone(&shared)));
        if tails.len() > TAILS_MAX {
            tails.pop_front();
        }
        shared
    }
}
