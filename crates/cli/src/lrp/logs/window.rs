//! `--until` for output. A server counts `tail` from the newest line, so with both options the client counts instead.

use std::collections::{BTreeMap, VecDeque};

use capstan_client::spin_cycle::UtcTime;

/// Selects the lines before a time, or the last of them for each instance.
pub(crate) struct LineWindow<T> {
    until: Option<UtcTime>,
    /// `None` unless the client counts.
    tail: Option<u64>,
    /// By index, each with its place among all lines.
    kept: BTreeMap<u32, VecDeque<(u64, T)>>,
    lines: u64,
}

impl<T> LineWindow<T> {
    pub(crate) fn new(until: Option<UtcTime>, tail: Option<u64>) -> Self {
        let tail = if until.is_some() { tail } else { None };
        Self { until, tail, kept: BTreeMap::new(), lines: 0 }
    }

    /// Drops a line of the instance `index` that was not written before `until`. Returns any other line to be shown at
    /// once, unless there is a `tail`: then it keeps the last lines of each instance for [`Self::finish`].
    pub(crate) fn push_line(&mut self, index: u32, at: Option<UtcTime>, line: T) -> Option<T> {
        if let (Some(until), Some(at)) = (self.until, at)
            && at >= until
        {
            return None;
        }
        let Some(tail) = self.tail else { return Some(line) };
        self.lines += 1;
        let kept = self.kept.entry(index).or_default();
        kept.push_back((self.lines, line));
        if kept.len() as u64 > tail {
            kept.pop_front();
        }
        None
    }

    /// Removes and returns the lines that were held back for the tail, in the order in which they arrived.
    pub(crate) fn finish(&mut self) -> Vec<T> {
        let mut held_back = Vec::from_iter(std::mem::take(&mut self.kept).into_values().flatten());
        held_back.sort_by_key(|(line_number, _)| *line_number);
        held_back.into_iter().map(|(_, line)| line).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tail_counts_back_from_the_end_of_the_window() {
        let shown = |until: Option<u64>, tail| {
            let mut window = LineWindow::new(until.map(UtcTime::from_unix_nanos), tail);
            let offer = |at: u64| window.push_line(u32::from(at > 2), Some(UtcTime::from_unix_nanos(at)), at);
            let at_once: Vec<u64> = (1..=8).filter_map(offer).collect();
            [at_once, window.finish()].concat()
        };
        assert_eq!(shown(None, Some(1)), [1, 2, 3, 4, 5, 6, 7, 8], "the server has counted");
        assert_eq!(shown(Some(4), None), [1, 2, 3]);
        assert_eq!(shown(Some(7), Some(2)), [1, 2, 5, 6]);
    }
}
