//! One graph of a stack's history, with its releases and incidents.

use std::{collections::BTreeMap, ops::Range};

use maud::{Markup, html};

use super::history::{Minute, time_of};
use crate::{pages::usage::paths, parts::clock};

/// A graph has at most this many columns. Each shows the peak of its minutes, so that no short problem disappears.
const COLUMNS_MAX: u32 = 288;
/// The least distance between the numbers of two releases, in percent of the width.
const LABEL_GAP: f64 = 7.0;

pub(super) struct Graph<'a> {
    pub(super) title: &'a str,
    pub(super) values: BTreeMap<Minute, u64>,
    pub(super) format: fn(u64) -> String,
    /// The lowest top of the scale, so that noise does not look like a problem.
    pub(super) scale_min: u64,
    pub(super) class: &'static str,
}

/// What all graphs of a page have in common.
pub(super) struct Backdrop {
    pub(super) minutes: Range<Minute>,
    /// With their numbers, the oldest first.
    pub(super) releases: Vec<(Minute, u32)>,
    /// With whether each is an outage.
    pub(super) incidents: Vec<(Range<Minute>, bool)>,
}

impl Backdrop {
    /// The horizontal position of a minute, in percent of the width.
    fn x(&self, minute: Minute) -> f64 {
        let within = minute.clamp(self.minutes.start, self.minutes.end) - self.minutes.start;
        f64::from(within) * 100.0 / f64::from(self.minutes.end - self.minutes.start)
    }

    /// Draws a line for each release. Of releases that are close together, only the newest has its number.
    fn release_marks(&self) -> Markup {
        let mut marks = Vec::new();
        let mut labelled_at = f64::INFINITY;
        for (minute, number) in self.releases.iter().rev() {
            let x = self.x(*minute);
            let has_room = labelled_at - x >= LABEL_GAP;
            if has_room {
                labelled_at = x;
            }
            marks.push((format!("{x:.1}%"), has_room.then_some(number)));
        }
        html! {
            @for (x, number) in marks {
                line.release x1=(x) x2=(x) y1="0" y2="100%" {}
                @if let Some(number) = number { text x=(x) y="-3" text-anchor="middle" { (number) } }
            }
        }
    }
}

impl Graph<'_> {
    /// Draws the graph as SVG, in front of the incidents and releases of `backdrop`. Each column shows the peak of its
    /// minutes.
    pub(super) fn draw(&self, backdrop: &Backdrop) -> Markup {
        let Range { start, end } = backdrop.minutes;
        let minutes_per_column = (end - start).div_ceil(COLUMNS_MAX);
        let peak_from = |first: Minute| {
            self.values.range(first..end.min(first + minutes_per_column)).map(|(_, value)| *value).max()
        };
        let columns: Vec<Option<u64>> =
            (start..end).step_by(minutes_per_column as usize).map(peak_from).collect();
        let peak = columns.iter().flatten().copied().max();
        // The scale ends a quarter above the peak.
        let scale_max = peak.unwrap_or(0).saturating_mul(5).div_ceil(4).max(self.scale_min);
        let (line, area) = paths(&columns, columns.len(), scale_max);
        let summary =
            peak.map_or_else(|| "no data".to_owned(), |peak| format!("peak {}", (self.format)(peak)));
        html! {
            figure class=(self.class) {
                figcaption { (self.title) " " b { (summary) } }
                svg role="img" aria-label={ (self.title) ": " (summary) } {
                    @for (minutes, is_outage) in &backdrop.incidents {
                        @let left = backdrop.x(minutes.start);
                        // The minimum width keeps a short incident visible.
                        @let width = (backdrop.x(minutes.end) - left).max(0.6);
                        rect class=(if *is_outage { "outage" } else { "degraded" })
                            x=(format!("{left:.1}%")) width=(format!("{width:.1}%")) height="100%" {}
                    }
                    svg viewBox={ "0 0 " (columns.len()) " 100" } preserveAspectRatio="none" {
                        path.area d=(area) {}
                        path.curve d=(line) {}
                    }
                    (backdrop.release_marks())
                }
                small.dim aria-hidden="true" {
                    @for minute in [start, end] { time datetime=(time_of(minute)) { (clock(time_of(minute))) } }
                }
            }
        }
    }
}
