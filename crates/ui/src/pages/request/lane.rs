//! The lane of a step. That of a job has a bar for each try, with lines for the waits between them. That of a
//! group has the number of jobs that ran at a time, with a mark for each failed try.

use std::{collections::BTreeMap, fmt::Write as _};

use capstan_types::{cluster::JobTry, words::count};
use maud::{Markup, html};

use super::{
    axis::{Axis, WIDTH},
    steps::is_failure,
};
use crate::parts::{StatusStyle, clock};

/// The height of a lane in its own units.
const HEIGHT: u64 = 20;
/// The shortest bar.
const BAR_WIDTH_MIN: u64 = 3;
/// The most tries of one job with a bar: the newest. A line stands for those before them.
const BARS_MAX: usize = 12;
/// The least distance between two marks of failed tries.
const MARK_DISTANCE: u64 = 12;
/// The parts of a lane that have a height of their own, in groups.
const COLUMNS: usize = 50;
const COLUMN_WIDTH: u64 = WIDTH / COLUMNS as u64;

/// The lane of a job. `tries` are its tries in their order, and `style` is that of the running one.
/// `is_waiting` says whether the job waits for its next try.
pub(super) fn of_job(axis: &Axis, tries: &[&JobTry], style: StatusStyle, is_waiting: bool) -> Markup {
    let Some(first) = tries.first() else { return html! {} };
    let mut bars = BTreeMap::<StatusStyle, String>::new();
    let mut waits = String::new();
    let mut previous_end = axis.x(first.started_at);
    for tried in &tries[tries.len().saturating_sub(BARS_MAX)..] {
        let (from, to) = x_range(axis, tried);
        let style = if tried.finished_at.is_none() { style } else { StatusStyle::of_state(&tried.state) };
        push_line(&mut waits, previous_end, from);
        push_line(bars.entry(style).or_default(), from, to.max(from + BAR_WIDTH_MIN));
        previous_end = to;
    }
    if is_waiting {
        push_line(&mut waits, previous_end, axis.x_now());
    }
    let drawn = html! {
        @if !waits.is_empty() { path.wait d=(waits) {} }
        @for (style, bars) in &bars { path class=(style.class()) d=(bars) {} }
    };
    lane(tries, drawn)
}

/// Draws the lane of a group: how many jobs ran at a time, or a plain line if none overlapped, and a mark at the end of
/// each failed try. `tries` are those of all its jobs, in any order.
pub(super) fn of_group(axis: &Axis, tries: &[&JobTry]) -> Markup {
    let spans: Vec<(u64, u64)> = tries.iter().map(|tried| x_range(axis, tried)).collect();
    let Some(from) = spans.iter().map(|(from, _)| *from).min() else { return html! {} };
    let to = spans.iter().map(|(_, to)| *to).max().unwrap_or(from);
    let failed_spans = tries.iter().zip(&spans).filter(|(tried, _)| is_failure(tried));
    let mut failure_xs: Vec<u64> = failed_spans.map(|(_, (_, end))| *end).collect();
    failure_xs.sort_unstable();
    failure_xs.dedup_by(|next, kept| *next < *kept + MARK_DISTANCE);
    let marks: String = failure_xs.iter().map(|x| format!("M{x} 0v{HEIGHT}")).collect();
    let drawn = html! {
        @if let Some(load) = concurrency_area(axis, tries) {
            path.load d=(load) {}
        } @else {
            path.span d={ "M" (from) " 10h" (to.max(from + BAR_WIDTH_MIN) - from) } {}
        }
        @if !marks.is_empty() { path.mark d=(marks) {} }
    };
    lane(tries, drawn)
}

/// Wraps `drawn` in the SVG of a lane, whose tooltip says when the tries began and how many failed.
fn lane(tries: &[&JobTry], drawn: Markup) -> Markup {
    let begun = tries.iter().map(|tried| tried.started_at).min();
    let begun = begun.map_or_else(String::new, |begun| format!("from {} UTC, ", clock(begun)));
    let failed = tries.iter().filter(|tried| is_failure(tried)).count();
    let failed = if failed > 0 { format!(", {failed} failed") } else { String::new() };
    let label = format!("{begun}{}{failed}", count(tries.len() as u64, "try"));
    html! {
        svg.lane viewBox={ "0 0 " (WIDTH) " " (HEIGHT) } preserveAspectRatio="none" role="img" {
            title { (label) }
            (drawn)
        }
    }
}

/// Where a try begins and ends on the axis.
fn x_range(axis: &Axis, tried: &JobTry) -> (u64, u64) {
    // Leave room for the shortest bar, so that a try at the very end of the axis is visible.
    let from = axis.x(tried.started_at).min(WIDTH - BAR_WIDTH_MIN);
    let to = tried.finished_at.map_or_else(|| axis.x_now(), |moment| axis.x(moment));
    (from, to.max(from))
}

/// Adds a horizontal line to a path, if it has a length.
fn push_line(path: &mut String, from: u64, to: u64) {
    if to > from {
        // Writing to a String cannot fail.
        let _ = write!(path, "M{from} 10h{}", to - from);
    }
}

/// The outline of an area as high as the number of tries that ran at a time; `None` if they ran one after the
/// other.
fn concurrency_area(axis: &Axis, tries: &[&JobTry]) -> Option<String> {
    // Each change has its time, 1 for a start or -1 for an end, and its place on the axis. So ends sort before
    // starts of the same moment.
    let mut changes: Vec<(i128, i64, u64)> = Vec::with_capacity(2 * tries.len());
    for tried in tries {
        let (from, to) = x_range(axis, tried);
        let begun = tried.started_at.unix_nanos();
        let ended = tried.finished_at.map_or(i128::MAX, |moment| moment.unix_nanos().max(begun + 1));
        changes.extend([(begun, 1, from), (ended, -1, to)]);
    }
    changes.sort_unstable();

    // Sweep over the changes, and keep the most tries that ran at a time in each column.
    let mut peaks = [0; COLUMNS];
    let mut running = 0;
    let mut column = 0;
    for (_, change, x) in changes {
        let next = usize::try_from(x / COLUMN_WIDTH).map_or(COLUMNS - 1, |next| next.min(COLUMNS - 1));
        let next = next.max(column);
        for height in &mut peaks[column..=next] {
            *height = running.max(*height);
        }
        running += change;
        peaks[next] = running.max(peaks[next]);
        column = next;
    }

    // Trace the peaks as steps. The highest one leaves 2 of the 20 units of the lane free.
    let overall_peak = peaks.into_iter().max().filter(|peak| *peak > 1)?;
    let mut area = format!("M0 {HEIGHT}");
    let mut previous_height = 0;
    for (index, height) in peaks.into_iter().enumerate() {
        if height != previous_height {
            let top = HEIGHT - u64::try_from(height * 18 / overall_peak).unwrap_or(0);
            let _ = write!(area, "H{}V{top}", index as u64 * COLUMN_WIDTH);
            previous_height = height;
        }
    }
    let _ = write!(area, "H{WIDTH}V{HEIGHT}z");
    Some(area)
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;
    use crate::pages::request::samples::{at, tried};

    fn axis(tries: &[JobTry]) -> Axis {
        Axis::new(tries, &HashSet::new(), Some(at(100_000)), at(100_000)).unwrap()
    }

    #[test]
    fn every_try_has_a_bar_and_every_wait_a_line() {
        let tries = [
            tried("a", 1, "FAIL", 0, Some(10_000)),
            tried("a", 2, "FAIL", 20_000, Some(20_001)),
            tried("a", 3, "COMPLETE", 30_000, Some(100_000)),
        ];
        let drawn = of_job(&axis(&tries), &tries.iter().collect::<Vec<_>>(), StatusStyle::Runs, false).0;
        assert!(drawn.contains("class=\"wait\" d=\"M100 10h100M200 10h100\""), "{drawn}");
        assert!(drawn.contains("class=\"bad\" d=\"M0 10h100M200 10h3\""), "{drawn}");
        assert!(drawn.contains("class=\"good\" d=\"M300 10h700\""), "{drawn}");
        assert!(drawn.contains("<title>from 02:14:07 UTC, 3 tries, 2 failed</title>"), "{drawn}");
    }

    #[test]
    fn a_group_shows_how_many_jobs_ran_at_a_time() {
        let tries = [
            tried("a", 1, "COMPLETE", 0, Some(50_000)),
            tried("b", 1, "FAIL", 20_000, Some(40_000)),
            tried("c", 1, "COMPLETE", 50_000, Some(100_000)),
        ];
        let all: Vec<&JobTry> = tries.iter().collect();
        let drawn = of_group(&axis(&tries), &all).0;
        assert!(drawn.contains("d=\"M0 20H0V11H200V2H420V11H1000V20z\""), "{drawn}");
        assert!(drawn.contains("class=\"mark\" d=\"M400 0v20\""), "{drawn}");
        let one_by_one = of_group(&axis(&tries), &[&tries[0], &tries[2]]).0;
        assert!(one_by_one.contains("class=\"span\" d=\"M0 10h1000\""), "{one_by_one}");
    }

    #[test]
    fn many_tries_need_little_markup() {
        let tries: Vec<JobTry> =
            (0..5_000).map(|at| tried("a", 1, "FAIL", at * 20, Some(at * 20 + 9_000))).collect();
        let all: Vec<&JobTry> = tries.iter().collect();
        for drawn in [of_job(&axis(&tries), &all, StatusStyle::Runs, false), of_group(&axis(&tries), &all)] {
            assert!(drawn.0.len() < 2_000, "{} bytes", drawn.0.len());
        }
    }
}
