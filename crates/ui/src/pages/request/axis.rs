//! The axis of time of a request. It folds long stretches in which nothing ran, so that an hour's wait does
//! not squeeze everything else.
//!
//! While a request runs, its axis is a little longer than the time that has passed, and grows in steps. So
//! most rows stay equal from one version of the page to the next.

use std::collections::HashSet;

use capstan_types::{cluster::JobTry, spin_cycle::UtcTime};
use maud::{Markup, html};

use crate::parts::{clock, duration, ms_between};

/// The width of the axis in its own units.
pub(super) const WIDTH: u64 = 1_000;
/// The width of a folded stretch.
const FOLD_WIDTH: u64 = 150;
const FOLDS_MAX: usize = 3;
/// The shortest stretch that is folded.
const FOLDED_MS_MIN: u64 = 10_000;
/// A folded stretch is also longer than this part of the time in which jobs ran.
const FOLDED_SHARE: u64 = 4;
/// The width of the text of a mark on a phone.
const MARK_WIDTH: u64 = 150;
/// A stretch of this width gets a second mark, in its middle.
const HALVED_WIDTH: u64 = 450;

/// The time axis of a request's timeline.
#[derive(Debug)]
pub(super) struct Axis {
    start: UtcTime,
    /// The end of the bars of running jobs, in milliseconds after the start.
    now: u64,
    is_live: bool,
    pieces: Vec<Piece>,
}

/// A stretch of time with one scale. Times are in milliseconds after the start of the axis.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Piece {
    from: u64,
    to: u64,
    x: u64,
    width: u64,
    is_folded: bool,
}

type TimeRange = (u64, u64);

impl Axis {
    /// The axis of some tries, which are ordered by start; `None` without any. `waiting` has the jobs that
    /// only wait, such as approvals. `finished_at` is the end of the request.
    pub(super) fn new(
        tries: &[JobTry],
        waiting: &HashSet<&str>,
        finished_at: Option<UtcTime>,
        now: UtcTime,
    ) -> Option<Self> {
        let start = tries.first()?.started_at;
        let last_start = tries.last()?.started_at;
        let offset_ms = |moment| ms_between(start, moment);
        let last_end = tries.iter().filter_map(|tried| tried.finished_at).max().map_or(0, offset_ms);
        // The clocks of the nodes differ a little, so a try may seem to start or end after the end of the axis.
        let elapsed_ms = offset_ms(finished_at.unwrap_or(now)).max(last_end).max(offset_ms(last_start) + 1);

        let working = tries.iter().filter(|tried| !waiting.contains(&*tried.job));
        let busy = merge_overlapping(working.map(|tried| {
            let from = offset_ms(tried.started_at);
            (from, tried.finished_at.map_or(elapsed_ms, offset_ms).max(from + 1))
        }));
        let mut folds = folds(&busy, elapsed_ms);
        let folded_ms: u64 = folds.iter().map(|(from, to)| to - from).sum();
        let (now_ms, end) = match finished_at {
            Some(_) => (elapsed_ms, elapsed_ms),
            None => rounded_now_and_end(elapsed_ms, elapsed_ms.saturating_sub(folded_ms)),
        };
        let end = match folds.last_mut() {
            // The last fold reaches the present, because nothing runs now. The axis ends with that fold.
            Some((from, to)) if *to == elapsed_ms => {
                *to = now_ms.max(*from + 1);
                *to
            }
            _ => end,
        };
        Some(Self { start, now: now_ms, is_live: finished_at.is_none(), pieces: pieces(&folds, end) })
    }

    /// The place of a moment on the axis.
    pub(super) fn x(&self, moment: UtcTime) -> u64 {
        self.x_of(ms_between(self.start, moment))
    }

    /// The place up to which running jobs are drawn.
    pub(super) fn x_now(&self) -> u64 {
        self.x_of(self.now)
    }

    /// Returns the x coordinate of `moment`, which is in milliseconds after the start of the axis. Each piece of the
    /// axis has its own linear scale.
    fn x_of(&self, moment: u64) -> u64 {
        let piece = self.pieces.iter().rev().find(|piece| piece.from <= moment);
        piece.map_or(0, |piece| {
            let passed = moment.min(piece.to) - piece.from;
            piece.x + piece.width * passed / (piece.to - piece.from).max(1)
        })
    }

    /// Renders the times along the axis, for the head of a table. Each piece gets a mark at its start and a wide one
    /// also in its middle, as far as the labels fit.
    pub(super) fn marks(&self) -> Markup {
        let mut free_from = 0;
        let mut marks = Vec::new();
        for piece in &self.pieces {
            let mut moments = vec![piece.from];
            if !piece.is_folded && piece.width >= HALVED_WIDTH {
                let middle_second = piece.from.midpoint(piece.to) / 1_000 * 1_000;
                moments.push(middle_second.max(piece.from));
            }
            for moment in moments {
                let x = self.x_of(moment);
                let fits = x >= free_from && x + MARK_WIDTH <= WIDTH;
                if fits {
                    marks.push((x, piece, moment));
                    free_from = x + MARK_WIDTH;
                }
            }
        }
        html! {
            svg.axis aria-hidden="true" {
                @for (x, piece, moment) in marks {
                    line x1=(percent(x)) x2=(percent(x)) y1="0" y2="100%" {}
                    @if piece.is_folded {
                        text.fold x=(percent(x)) dx="4" y="14" {
                            // Omit the length of a fold that still grows: it would change with every update.
                            @if !self.is_live || piece.to < self.now { (duration(piece.to - piece.from)) " " }
                            "idle"
                        }
                    } @else {
                        @let moment = self.moment(moment);
                        text x=(percent(x)) dx="4" y="14" data-at=(moment) { (clock(moment)) }
                    }
                }
            }
        }
    }

    fn moment(&self, ms: u64) -> UtcTime {
        let nanos = self.start.unix_nanos() + i128::from(ms) * 1_000_000;
        UtcTime::from_unix_nanos(u64::try_from(nanos).unwrap_or(0))
    }
}

/// Formats a place on the axis as a percentage of [`WIDTH`].
fn percent(x: u64) -> String {
    format!("{}.{}%", x / 10, x % 10)
}

/// Rounds the elapsed milliseconds `passed` in two ways: down for the bars of running jobs, and up for the end of the
/// axis. The rounding gets coarser with `unfolded`, the time outside of folded stretches, so that both results rarely
/// change.
fn rounded_now_and_end(passed: u64, unfolded: u64) -> (u64, u64) {
    let step = (unfolded.next_power_of_two() / 16).max(2_000);
    let tick = step / 4;
    (passed / tick * tick, passed.div_ceil(step) * step)
}

/// Joins stretches that touch. They are ordered by start.
fn merge_overlapping(stretches: impl Iterator<Item = TimeRange>) -> Vec<TimeRange> {
    let mut joined: Vec<TimeRange> = Vec::new();
    for (from, to) in stretches {
        match joined.last_mut() {
            Some((_, last_to)) if from <= *last_to => *last_to = to.max(*last_to),
            _ => joined.push((from, to)),
        }
    }
    joined
}

/// Returns the stretches to fold: the longest idle ones around the `busy` ones, ordered by time.
fn folds(busy: &[TimeRange], end: u64) -> Vec<TimeRange> {
    let busy_ms: u64 = busy.iter().map(|(from, to)| to - from).sum();
    if busy_ms == 0 {
        return Vec::new();
    }
    let idle_starts = [0].into_iter().chain(busy.iter().map(|(_, to)| *to));
    let idle_ends = busy.iter().map(|(from, _)| *from).chain([end]);
    let is_long =
        |(from, to): &TimeRange| to.saturating_sub(*from) > FOLDED_MS_MIN.max(busy_ms / FOLDED_SHARE);
    let mut folds: Vec<TimeRange> = idle_starts.zip(idle_ends).filter(is_long).collect();
    folds.sort_by_key(|(from, to)| std::cmp::Reverse(to - from));
    folds.truncate(FOLDS_MAX);
    folds.sort_unstable();
    folds
}

/// Divides the axis into pieces. Each fold has a fixed width, and the other pieces share the rest by their durations.
fn pieces(folds: &[TimeRange], end: u64) -> Vec<Piece> {
    let folded_ms: u64 = folds.iter().map(|(from, to)| to - from).sum();
    let unfolded_width = WIDTH - FOLD_WIDTH * folds.len() as u64;
    let unfolded_ms = end.saturating_sub(folded_ms).max(1);
    let mut pieces = Vec::new();
    let mut piece_start = 0;
    let mut x = 0;
    let mut unfolded_so_far = 0;
    let mut add = |to: u64, is_folded: bool| {
        let width = if is_folded {
            FOLD_WIDTH
        } else {
            // Subtract two running totals, so that rounding errors do not add up.
            let width_so_far = unfolded_width * unfolded_so_far / unfolded_ms;
            unfolded_so_far += to - piece_start;
            unfolded_width * unfolded_so_far / unfolded_ms - width_so_far
        };
        if to > piece_start {
            pieces.push(Piece { from: piece_start, to, x, width, is_folded });
        }
        piece_start = to;
        x += width;
    };
    for (from, to) in folds {
        add(*from, false);
        add(*to, true);
    }
    add(end, false);
    pieces
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pages::request::samples::{at, tried};

    fn axis(tries: &[JobTry], finished_ms: Option<u64>, now_ms: u64) -> Axis {
        Axis::new(tries, &HashSet::from(["approval"]), finished_ms.map(at), at(now_ms)).unwrap()
    }

    #[test]
    fn a_long_wait_is_folded() {
        let tries = [
            tried("a", 1, "COMPLETE", 0, Some(30_000)),
            tried("approval", 1, "COMPLETE", 30_000, Some(2_868_000)),
            tried("b", 1, "COMPLETE", 2_868_000, Some(2_898_000)),
        ];
        let axis = axis(&tries, Some(2_898_000), 9_000_000);
        let places = [0, 15_000, 30_000, 1_449_000, 2_868_000, 2_898_000].map(|ms| axis.x(at(ms)));
        assert_eq!(places, [0, 212, 425, 500, 575, 1_000]);
        let marks = axis.marks().0;
        assert!(marks.contains(">47m 18s idle</text>"), "{marks}");
        assert!(marks.contains("data-at=\"2026-11-21T03:01:55Z\">03:01:55</text>"), "{marks}");
    }

    #[test]
    fn short_waits_keep_their_length() {
        let tries = [tried("a", 1, "COMPLETE", 0, Some(10_000)), tried("a", 2, "FAIL", 20_000, Some(40_000))];
        let axis = axis(&tries, Some(40_000), 40_000);
        assert_eq!([10_000, 20_000, 40_000].map(|ms| axis.x(at(ms))), [250, 500, 1_000]);
    }

    #[test]
    fn a_running_request_moves_in_steps() {
        let tries = [tried("a", 1, "RUNNING", 0, None)];
        let shown = |now_ms| {
            let axis = axis(&tries, None, now_ms);
            (axis.x(at(30_000)), axis.x_now())
        };
        assert_eq!(shown(62_000), shown(62_400));
        assert_ne!(shown(62_000).1, shown(65_000).1, "the running job grows");
        assert_eq!(shown(62_000).0, shown(65_000).0, "the rest stays");
        assert!(shown(62_000).1 < WIDTH);
    }

    #[test]
    fn an_open_question_takes_no_room() {
        let tries =
            [tried("a", 1, "COMPLETE", 0, Some(30_000)), tried("approval", 1, "RUNNING", 30_000, None)];
        for now_ms in [60_000, 3_600_000] {
            let axis = axis(&tries, None, now_ms);
            assert_eq!((axis.x(at(30_000)), axis.x_now()), (WIDTH - FOLD_WIDTH, WIDTH));
        }
    }

    #[test]
    fn moments_out_of_order_stay_on_the_axis() {
        let tries = [tried("a", 1, "COMPLETE", 5_000, Some(4_000))];
        let axis = axis(&tries, Some(4_500), 4_500);
        for ms in [0, 4_000, 5_000, 60_000] {
            assert!(axis.x(at(ms)) <= WIDTH);
        }
    }
}
