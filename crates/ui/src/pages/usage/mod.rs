//! The CPU and memory usage of a machine or an instance, as two graphs.
//!
//! The markup does not depend on the time of the page. So an open page changes only with a new sample.

#[cfg(test)]
pub(super) mod tests;

use capstan_types::cluster::{UsageHistory, UsageSample};
use maud::{Markup, html};

use super::amounts::{memory_mib, size};

/// The height of a graph in its own units. A sample is one unit wide.
const HEIGHT: u64 = 100;
/// The minutes that a graph may span. It takes the first that fits, so that the first samples are visible.
const SPANS: [u64; 3] = [5, 20, 60];
/// A limit is in the graph once the peak reaches this fraction of it. Otherwise the curve would be flat.
const LIMIT_SHOWN_FROM: u64 = 4;

struct Resource {
    name: &'static str,
    value: fn(UsageSample) -> u64,
    format: fn(u64) -> String,
    /// The lowest top of the scale, so that noise does not look like load.
    scale_min: u64,
}

const CPU: Resource =
    Resource { name: "CPU", value: |sample| sample.cpu_millicores, format: percent, scale_min: 100 };
const MEMORY: Resource = Resource {
    name: "Memory",
    value: |sample| sample.memory_bytes,
    format: |bytes| size(memory_mib(bytes)),
    scale_min: 4 << 20,
};

/// Formats CPU usage as a percentage. 100% is one CPU, as in `top`.
pub(super) fn percent(millicores: u64) -> String {
    match millicores {
        0..100 => format!("{}.{}%", millicores / 10, millicores % 10),
        _ => format!("{}%", millicores / 10),
    }
}

pub(super) fn graphs(history: &UsageHistory) -> Markup {
    html! {
        @if let Some(reason) = &history.unavailable {
            p.dim { "No data: " (reason) "." }
        } @else if history.samples.iter().all(Option::is_none) {
            p.dim { "No data yet. The first sample comes a few seconds after the start." }
        } @else {
            div.usage {
                (graph(&CPU, history, history.cpu_limit_millicores))
                (graph(&MEMORY, history, history.memory_limit_bytes))
            }
        }
    }
}

/// Renders the history of one resource as an SVG graph, with its current value, peak and limit as the caption.
fn graph(resource: &Resource, history: &UsageHistory, limit: Option<u64>) -> Markup {
    let Resource { name, value, format, scale_min } = *resource;
    let samples_in =
        |minutes: u64| (minutes * 60 / u64::from(history.interval_seconds.max(1))).max(1) as usize;
    let minutes =
        SPANS.into_iter().find(|minutes| samples_in(*minutes) >= history.samples.len()).unwrap_or(60);
    let width = samples_in(minutes);
    let shown = &history.samples[history.samples.len().saturating_sub(width)..];
    let values: Vec<Option<u64>> = shown.iter().map(|sample| sample.map(value)).collect();

    let current = values.last().copied().flatten().map_or("no data".to_owned(), format);
    let peak = values.iter().flatten().copied().max().unwrap_or(0);
    let near_limit = limit.filter(|limit| peak >= limit / LIMIT_SHOWN_FROM);
    let scale_max = match near_limit {
        Some(limit) => limit.max(peak),
        // Leave a quarter of headroom above the peak.
        None => peak.saturating_add(peak / 4).max(scale_min),
    };
    let limit_suffix = limit.map(|limit| format!(", limit {}", format(limit))).unwrap_or_default();
    let peak_and_limit = format!("peak {}{limit_suffix}", format(peak));
    let label = format!("{name} in the last {minutes} minutes: now {current}, {peak_and_limit}");
    let (line, area) = paths(&values, width, scale_max);
    html! {
        figure {
            figcaption { (name) " " b { (current) } " " span.dim { (peak_and_limit) } }
            small.dim aria-hidden="true" { (format(scale_max)) }
            svg viewBox={ "0 0 " (width) " " (HEIGHT) } preserveAspectRatio="none" role="img" aria-label=(label) {
                path.area d=(area) {}
                @if let Some(limit) = near_limit { path.limit d={ "M0 " (y(limit, scale_max)) "h" (width) } {} }
                path.curve d=(line) {}
            }
            small.dim aria-hidden="true" { span { (minutes) " min ago" } span { "now" } }
        }
    }
}

/// Returns the SVG coordinate of a value on a scale from 0 to `top`. The coordinate grows downwards.
fn y(value: u64, top: u64) -> u64 {
    HEIGHT - (u128::from(value.min(top)) * u128::from(HEIGHT) / u128::from(top.max(1))) as u64
}

/// The SVG paths of a step curve that ends at the right edge, and of the area below it. Both leave gaps for
/// missing values.
pub(super) fn paths(values: &[Option<u64>], width: usize, top: u64) -> (String, String) {
    let heights: Vec<Option<u64>> = values.iter().map(|value| value.map(|value| y(value, top))).collect();
    let mut line = String::new();
    let mut area = String::new();
    // Each value is one unit wide.
    let mut x = width - values.len();
    for segment in heights.chunk_by(|one, next| one.is_some() == next.is_some()) {
        if let Some(first) = segment[0] {
            // `V` moves vertically to a height, and `h` moves right for as long as the height stays the same.
            let step_command = |equal_heights: &[Option<u64>]| {
                equal_heights[0].map(|y| format!("V{y}h{}", equal_heights.len()))
            };
            let steps: String = segment.chunk_by(PartialEq::eq).filter_map(step_command).collect();
            line += &format!("M{x} {first}{steps}");
            area += &format!("M{x} {HEIGHT}{steps}V{HEIGHT}z");
        }
        x += segment.len();
    }
    (line, area)
}
