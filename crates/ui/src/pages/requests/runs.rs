//! The runs of one type as bars: the height is the duration, and the colour is the result.

use capstan_types::spin_cycle::{Request, State};
use maud::{Markup, html};

use super::ListedRequest;
use crate::parts::{StatusStyle, duration, icon, ms_between};

/// The width of a bar with the gap behind it.
const STEP: usize = 12;
const GAP: usize = 3;
const HEIGHT: u64 = 48;
/// The height of the shortest run.
const BAR_HEIGHT_MIN: u64 = 3;

/// Renders a bar chart of the durations of requests, with their counts by result as its caption. `listed` has the
/// newest request first; the chart has it on the right.
pub(super) fn runs(listed: &[ListedRequest]) -> Markup {
    let durations_ms = || listed.iter().filter_map(|listed| took_ms(&listed.request));
    let shortest = durations_ms().min().unwrap_or(0);
    let longest = durations_ms().max().unwrap_or(0);
    let count = |state: State| listed.iter().filter(|listed| listed.request.state == state).count();
    let complete = count(State::Complete);
    let failed = count(State::Fail);
    let stopped = count(State::Stopped);
    let counts = [
        (StatusStyle::Good, "complete", complete),
        (StatusStyle::Bad, "failed", failed),
        (StatusStyle::Stopped, "stopped", stopped),
        (StatusStyle::Runs, "not finished", listed.len() - complete - failed - stopped),
    ];
    let width = STEP * listed.len();
    html! {
        figure.last-runs {
            // The bars of a short list are as wide as those of a long one.
            svg width=(width * 3 / 2) viewBox={ "0 0 " (width) " " (HEIGHT) } aria-hidden="true" {
                @for (index, listed) in listed.iter().rev().enumerate() {
                    (bar(listed, STEP * index, longest))
                }
            }
            figcaption.ended {
                @for (style, word, count) in counts {
                    @if count > 0 { span { (icon(style, word)) " " (count) " " (word) } }
                }
                @if longest > 0 { span { "took " (duration(shortest)) " to " (duration(longest)) } }
            }
        }
    }
}

/// Renders one request as a bar that links to it. `longest` is the duration, in milliseconds, of a bar of full
/// height. An unfinished request has the full height, because its duration is not known. The keyboard skips the bars,
/// because the rows below have the same links.
fn bar(listed: &ListedRequest, x: usize, longest: u64) -> Markup {
    let (style, word) = listed.style();
    let took = took_ms(&listed.request);
    let scaled = |took: u64| took.saturating_mul(HEIGHT) / longest.max(1);
    let height = took.map_or(HEIGHT, |took| scaled(took).max(BAR_HEIGHT_MIN));
    html! {
        a href=(listed.address()) tabindex="-1" {
            title {
                (word) @if let Some(took) = took { ", " (duration(took)) }
                @if !listed.args.is_empty() { " · " (listed.args) }
            }
            rect.around x=(x) width=(STEP) height=(HEIGHT) {}
            rect class=(style.class()) x=(x) y=(HEIGHT - height) width=(STEP - GAP) height=(height) {}
        }
    }
}

/// The duration of a request that has ended. One that never started took no time.
fn took_ms(request: &Request) -> Option<u64> {
    let finished = request.finished_at?;
    Some(ms_between(request.started_at.unwrap_or(finished), finished))
}
