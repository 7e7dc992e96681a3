//! The requests that ended in the last day: one line, and a bar for each hour.

use capstan_types::spin_cycle::UtcTime;
use maud::{Markup, html};

use crate::{
    pages::requests,
    parts::{StatusStyle, at, icon},
};

/// The width of an hour with the gap behind its bar.
const STEP: usize = 10;
const GAP: usize = 2;
const HEIGHT: u64 = 40;
/// The height of the smallest part that is not empty.
const PART_HEIGHT_MIN: u64 = 2;

/// The hourly counts of the requests that ended in the last day, for the overview page.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Day {
    /// The start of the first hour.
    pub from: UtcTime,
    /// The last one is the present hour.
    pub hours: Vec<Hour>,
    /// Whether there were so many failures or stops that not all of them are counted.
    pub has_more: bool,
}

/// The number of requests that ended in an hour.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Hour {
    /// In any state.
    pub ended: u64,
    pub failed: u64,
    pub stopped: u64,
}

impl Hour {
    fn complete(&self) -> u64 {
        self.ended.saturating_sub(self.failed + self.stopped)
    }

    /// Returns the segments of this hour's stacked bar, each with its style, its top and its height. `highest` is the
    /// count that fills the full height. Failures are at the bottom, so that they are easy to compare between hours.
    fn parts(&self, highest: u64) -> Vec<(StatusStyle, u64, u64)> {
        let parts = [
            (StatusStyle::Bad, self.failed),
            (StatusStyle::Stopped, self.stopped),
            (StatusStyle::Good, self.complete()),
        ];
        let mut top = HEIGHT;
        let mut placed = Vec::new();
        for (style, count) in parts.into_iter().filter(|(_, count)| *count > 0) {
            let height = (count.saturating_mul(HEIGHT) / highest.max(1)).max(PART_HEIGHT_MIN);
            let bottom = top;
            top = top.saturating_sub(height);
            placed.push((style, top, bottom - top));
        }
        placed
    }
}

impl Day {
    fn sum(&self, count_of: impl Fn(&Hour) -> u64) -> u64 {
        self.hours.iter().map(count_of).sum()
    }
}

/// Renders the numbers of requests that ended in the last day, by state, and their chart.
pub(super) fn day(day: &Day) -> Markup {
    let ended = day.sum(|hour| hour.ended);
    let failed = day.sum(|hour| hour.failed);
    let stopped = day.sum(|hour| hour.stopped);
    let search_address = |state: &str| requests::address(&format!("state:{state} since:{}", day.from));
    let at_least = if day.has_more { "at least " } else { "" };
    html! {
        h2 { "Finished in the last " (day.hours.len()) " h" }
        @if ended == 0 {
            p.dim { "No request has ended." }
        } @else {
            p.ended {
                // Without all failures and stops, the number of complete requests is unknown.
                @if day.has_more {
                    span { (ended) " ended" }
                } @else {
                    span {
                        (icon(StatusStyle::Good, "complete")) " "
                        a href=(search_address("COMPLETE")) { (day.sum(Hour::complete)) " complete" }
                    }
                }
                @if failed > 0 {
                    span {
                        (icon(StatusStyle::Bad, "failed")) " "
                        a href=(search_address("FAIL")) { (at_least) (failed) " failed" }
                    }
                }
                @if stopped > 0 {
                    span {
                        (icon(StatusStyle::Stopped, "stopped")) " "
                        a href=(search_address("STOPPED")) { (at_least) (stopped) " stopped" }
                    }
                }
            }
            (chart(day))
        }
    }
}

/// Draws a stacked bar for each hour, scaled to the hour in which most requests ended.
fn chart(day: &Day) -> Markup {
    let highest = day.hours.iter().map(|hour| hour.ended).max().unwrap_or(0);
    html! {
        figure.hours {
            svg viewBox={ "0 0 " (STEP * day.hours.len()) " " (HEIGHT) } preserveAspectRatio="none" role="img"
                aria-label="Requests that ended in each hour" {
                @for (position, hour) in day.hours.iter().enumerate() {
                    g {
                        title {
                            (ago(day.hours.len() - 1 - position)) ": "
                            (hour.ended) " ended, " (hour.failed) " failed, " (hour.stopped) " stopped"
                        }
                        @for (style, y, height) in hour.parts(highest) {
                            rect class=(style.class()) x=(position * STEP) y=(y) width=(STEP - GAP)
                                height=(height) {}
                        }
                    }
                }
            }
            figcaption {
                span { (at(day.from)) }
                span { "up to " (highest) " an hour" }
                span { "now" }
            }
        }
    }
}

fn ago(hours: usize) -> String {
    if hours == 0 { "this hour".to_owned() } else { format!("{hours} h ago") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_among_many_requests_is_visible() {
        let hour = Hour { ended: 100, failed: 1, stopped: 2 };
        let parts = [(StatusStyle::Bad, 38, 2), (StatusStyle::Stopped, 36, 2), (StatusStyle::Good, 0, 36)];
        assert_eq!(hour.parts(100), parts);
        assert_eq!(Hour { ended: 1, ..Hour::default() }.parts(4), [(StatusStyle::Good, 30, 10)]);
        assert!(Hour::default().parts(100).is_empty());
    }
}
