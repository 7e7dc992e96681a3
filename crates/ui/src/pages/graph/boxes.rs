//! The markup of boxes, and of the heads of groups.
//!
//! Each is an element `svg` of its own, so it can be replaced alone. Without the picture around it, a browser
//! would take any other element for HTML.

use std::collections::HashMap;

use capstan_types::{
    cluster::{JobTry, OutlineItem, WaitReason},
    spin_cycle::UtcTime,
};
use maud::{Markup, html};

use super::{
    nodes::Node,
    places::{NAME_WIDTH_MAX, PADDING, Rectangle, TEXT_LEFT},
    tally::{StateCounts, linked_job_id, style_of, word},
    text::{self, NAME, SMALL},
};
use crate::{
    page::Row,
    pages::request::steps::{is_group, style},
    parts::{StatusStyle, since, took, until},
};

/// The shortest part of a bar. A single failure among thousands of jobs must be visible.
const PART_WIDTH_MIN: i64 = 3;

/// Renders the boxes of a request's graph.
pub(super) struct Boxes<'a> {
    /// The newest try of each job.
    pub(super) tries: HashMap<&'a str, &'a JobTry>,
    pub(super) now: UtcTime,
    pub(super) link: &'a dyn Fn(&str) -> String,
}

impl Boxes<'_> {
    /// Draws a box that has no other boxes inside. Its second line describes its only job, or counts its jobs.
    pub(super) fn step(&self, node: &Node<'_>, id: String, frame: Rectangle) -> Row {
        let room = frame.width - TEXT_LEFT - PADDING;
        let content = html! {
            rect x=".5" y=".5" width=(frame.width - 1) height=(frame.height - 1) {}
            text x=(TEXT_LEFT) y="17" { (name(node)) }
            @match node.steps[..] {
                [job] if !is_group(job) => (self.of_job(job, room)),
                _ => (of_many(&node.tally, room)),
            }
        };
        self.row(node, id, frame, content)
    }

    /// Renders the head of a group: its name, and how many of its elements are complete or have failed.
    pub(super) fn head(&self, node: &Node<'_>, id: String, frame: Rectangle) -> Row {
        let styles: Vec<StatusStyle> = node.elements.iter().map(|element| style_of(&[*element])).collect();
        let count = |wanted: StatusStyle| styles.iter().filter(|style| **style == wanted).count();
        let content = html! {
            rect.target width=(frame.width) height=(frame.height) {}
            text x=(TEXT_LEFT) y="25" {
                (name(node))
                tspan.small {
                    @if has_subtitle(node) { " · " (text::cut(node.called, SMALL, NAME_WIDTH_MAX)) }
                    @if !styles.is_empty() { " · " (count(StatusStyle::Good)) " complete" }
                    @if count(StatusStyle::Bad) > 0 { " · " tspan.bad { (count(StatusStyle::Bad)) " failed" } }
                }
            }
        };
        self.row(node, id, frame, content)
    }

    /// Wraps the content of a box in an `svg` element at `frame`, with its link, its tooltip and the icon of its state.
    fn row(&self, node: &Node<'_>, id: String, frame: Rectangle, content: Markup) -> Row {
        let style = style_of(&node.steps);
        let class = style.class();
        let markup = html! {
            svg id=(id) x=(frame.x) y=(frame.y) width=(frame.width) height=(frame.height) {
                a class=(class) href=((self.link)(linked_job_id(&node.steps, style))) {
                    title {
                        (node.name) @if has_subtitle(node) { " (" (node.called) ")" } ": "
                        @if node.tally.total() > 1 { (node.tally.words()) } @else { (word(style)) }
                        @if let Some(max) = node.steps[0].parallel { ", at most " (max) " at a time" }
                    }
                    (content)
                    use class={ "icon " (class) } href={ "#i-" (class) } x="8" y="12" width="16"
                        height="16" {}
                }
            }
        };
        Row::new(id, markup)
    }

    /// Renders the second line in the box of a job: its type and duration, or what has happened to it. `width_max` is
    /// in pixels.
    fn of_job(&self, job: &OutlineItem, width_max: i64) -> Markup {
        let plain = |text: Markup| html! { text.small x=(TEXT_LEFT) y="32" { (text) } };
        // The script updates running times only in HTML, so these need a `foreignObject`.
        let ticking = |text: Markup| {
            html! { foreignObject x=(TEXT_LEFT) y="20" width=(width_max) height="16" { small { (text) } } }
        };
        // Leave room for a duration behind the job type.
        let called = text::cut(&job.called, SMALL, width_max - text::width(" · 59m 59s", SMALL));
        let last_try = self.tries.get(job.id.as_str());
        let times = last_try.map(|last_try| (last_try.started_at, last_try.finished_at));
        match (style(job).0, times) {
            _ if job.skipped => plain(html! { "skipped" }),
            (StatusStyle::Bad, _) if job.continued => plain(html! { "failed, continued" }),
            (StatusStyle::Good, Some((from, to @ Some(_)))) => {
                plain(html! { (called) " · " (took(from, to, self.now)) })
            }
            (StatusStyle::Runs, Some((from, _))) => ticking(html! { (called) " · " (since(from, self.now)) }),
            (StatusStyle::Again, _) => match job.waits.as_ref().and_then(|wait| wait.until) {
                Some(moment) => ticking(html! { "next try in " (until(moment, self.now)) }),
                None => plain(html! { "will be tried again" }),
            },
            (StatusStyle::Asks, _) => plain(html! { "needs approval" }),
            (StatusStyle::Bad, _) => match last_try.map_or(0, |last_try| last_try.exit) {
                0 => plain(html! { "failed" }),
                exit => plain(html! { "failed: exit " (exit) }),
            },
            (StatusStyle::Stopped, _) => plain(html! { "stopped" }),
            _ => plain(html! { (reason(job).unwrap_or(&called)) }),
        }
    }
}

/// The name of a node, and how often it runs.
fn name(node: &Node<'_>) -> Markup {
    html! {
        (text::cut(&node.name, NAME, NAME_WIDTH_MAX))
        @if let Some(times) = node.times { " × " (times) }
    }
}

/// Whether the job type or the sequence says more than the name.
fn has_subtitle(node: &Node<'_>) -> bool {
    !node.called.is_empty() && node.called != node.name
}

/// Returns why a job has not started yet. Returns `None` for other reasons, such as a wait for earlier jobs, which the
/// graph's edges already show.
fn reason(job: &OutlineItem) -> Option<&'static str> {
    match job.waits.as_ref()?.reason {
        WaitReason::Slot => Some("waits for a free slot"),
        WaitReason::Parallel => Some("waits for its turn"),
        WaitReason::Node => Some("waits for a node"),
        WaitReason::Machine => Some("waits for a machine"),
        WaitReason::Pause => Some("paused"),
        WaitReason::Lock => Some("waits for a lock"),
        _ => None,
    }
}

/// Draws the second line of a box that stands for several jobs: their counts, and a progress bar that is `room` wide.
fn of_many(tally: &StateCounts, room: i64) -> Markup {
    let total = tally.total();
    let failed = tally.count(StatusStyle::Bad);
    html! {
        @if total == 0 {
            text.small x=(TEXT_LEFT) y="32" { "no jobs" }
        } @else {
            text.small x=(TEXT_LEFT) y="29" {
                (tally.count(StatusStyle::Good)) "/" (total)
                @if failed > 0 { " · " tspan.bad { (failed) " failed" } }
            }
            path.idle d={ "M" (TEXT_LEFT) " 35h" (room) } {}
            @for (style, from, length) in bar(tally, room) {
                path class=(style.class()) d={ "M" (TEXT_LEFT + from) " 35h" (length) } {}
            }
        }
    }
}

/// The parts of a bar from left to right: the status style of each, where it begins, and its length.
fn bar(tally: &StateCounts, width: i64) -> Vec<(StatusStyle, i64, i64)> {
    const OTHERS: [StatusStyle; 5] =
        [StatusStyle::Runs, StatusStyle::Again, StatusStyle::Asks, StatusStyle::Bad, StatusStyle::Stopped];
    let share = |style: StatusStyle| match tally.count(style) as i64 {
        0 => 0,
        count => (count * width / tally.total() as i64).max(PART_WIDTH_MIN),
    };
    let others_width: i64 = OTHERS.into_iter().map(share).sum();
    // Small parts are widened to `PART_WIDTH_MIN`, at the expense of the complete jobs.
    let complete_width = share(StatusStyle::Good).min(width - others_width).max(0);
    let lengths =
        [(StatusStyle::Good, complete_width)].into_iter().chain(OTHERS.map(|style| (style, share(style))));
    let mut from = 0;
    let mut parts = Vec::new();
    for (style, length) in lengths.filter(|(_, length)| *length > 0) {
        parts.push((style, from, length));
        from += length;
    }
    parts
}
