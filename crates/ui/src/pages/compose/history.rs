//! The last two days of a stack: graphs of its sites and services, and a list of what happened.

use std::{cmp::Reverse, collections::BTreeMap, ops::Range, time::Duration};

use capstan_types::{
    cluster::{ComposeProject, ComposeRelease, ReleaseResult},
    spin_cycle::UtcTime,
    words,
};
use maud::{Markup, html};

use super::graph::{Backdrop, Graph};
use crate::{
    pages::{amounts::size, usage::percent},
    parts::{StatusStyle, Tab, at, badge, tabs},
};

/// Minutes since 1970.
pub type Minute = u32;

/// The choices of the parameter `last`, with their names and minutes.
pub const SPANS: [(&str, &str, u32); 3] =
    [("1h", "1 hour", 60), ("12h", "12 hours", 720), ("2d", "2 days", 2_880)];
/// A minute is slow from this latency on, if that is also [`SLOW_FACTOR`] times the site's usual one.
const SLOW_MS_MIN: u32 = 250;
const SLOW_FACTOR: u32 = 3;
/// A minute has errors from this share on.
const ERRORS_PERCENT_MIN: u64 = 2;
/// Periods that are at most this many minutes apart count as one.
const PAUSE_MAX: u32 = 2;
const ROWS_MAX: usize = 30;

#[derive(Debug, Clone, Default)]
pub struct StackHistory {
    /// The minutes that the graphs show.
    pub minutes: Range<Minute>,
    pub now: Minute,
    /// The minute that the reader has chosen.
    pub focus: Option<Minute>,
    /// All two days, by site.
    pub sites: BTreeMap<String, BTreeMap<Minute, Traffic>>,
    /// The peaks of CPU in millicores and of memory in MiB, by service.
    pub services: BTreeMap<String, BTreeMap<Minute, (u32, u32)>>,
    pub incidents: Vec<Incident>,
    /// Whether the stack has sites whose proxies count nothing.
    pub is_unmeasured: bool,
    /// The sites and services beyond those of the page.
    pub omitted: usize,
}

/// The HTTP requests of a site in one minute.
#[derive(Debug, Clone, Copy, Default)]
pub struct Traffic {
    pub requests: u32,
    pub errors: u32,
    pub median_ms: u32,
    pub p95_ms: u32,
}

impl Traffic {
    fn has_errors(&self) -> bool {
        self.errors > 0 && u64::from(self.errors) * 100 >= u64::from(self.requests) * ERRORS_PERCENT_MIN
    }
}

/// A time in which a service lacked instances, or crashed.
#[derive(Debug, Clone)]
pub struct Incident {
    pub service: String,
    pub minutes: Range<Minute>,
    pub is_outage: bool,
    pub reason: String,
}

/// A row of the timeline.
struct Happening {
    begin: UtcTime,
    minutes: u32,
    style: StatusStyle,
    word: &'static str,
    text: String,
}

pub(super) fn time_of(minute: Minute) -> UtcTime {
    UtcTime::from_unix_nanos(u64::from(minute) * 60_000_000_000)
}

fn minute_of(time: UtcTime) -> Minute {
    u32::try_from(time.unix_nanos() / 60_000_000_000).unwrap_or(0)
}

fn latency(ms: u64) -> String {
    if ms < 1_000 { format!("{ms} ms") } else { format!("{:.1} s", ms as f64 / 1_000.0) }
}

/// Renders the graphs of each site and each service, below the tabs that select the time span.
pub(super) fn graphs(project: &ComposeProject, history: &StackHistory) -> Markup {
    if history.minutes.is_empty() || project.running.is_empty() {
        return html! {};
    }
    let backdrop = backdrop(project, history);
    let spans = SPANS.map(|(value, name, minutes)| Tab {
        name,
        address: format!("?last={value}#history"),
        key: None,
        is_open: history.focus.is_none() && history.minutes.len() == minutes as usize,
    });
    html! {
        h2 { "History" @if let Some(minute) = history.focus { " around " (at(time_of(minute))) } }
        (tabs(&spans))
        p.dim { "Numbered lines are releases. Red marks an outage of a service, and amber a slow site, a crash or a missing instance." }
        @if history.is_unmeasured {
            p.dim { "The proxies do not measure the sites yet. " code { "capstan ingress set" } " starts that." }
        }
        @for (site, minutes) in &history.sites {
            h3 { (site) }
            div.usage.trends { @for graph in of_site(minutes) { (graph.draw(&backdrop)) } }
        }
        @if !history.services.is_empty() {
            h3 { "Services" }
            div.usage.trends {
                @for (service, minutes) in &history.services {
                    @let titles = [format!("{service}: CPU"), format!("{service}: memory")];
                    @for graph in of_service(&titles, minutes) { (graph.draw(&backdrop)) }
                }
            }
        }
        @if history.omitted > 0 { p.dim { (history.omitted) " more sites and services are in " code { "/metrics" } "." } }
    }
}

/// Collects the releases, the incidents and the slow periods that lie in the minutes shown.
fn backdrop(project: &ComposeProject, history: &StackHistory) -> Backdrop {
    let minutes = history.minutes.clone();
    let releases =
        project.record.releases.iter().filter_map(|release| Some((minute_of(release.at?), release.number)));
    let is_in_view = |period: &Range<Minute>| period.start < minutes.end && minutes.start < period.end;
    let incidents = history.incidents.iter().filter(|incident| is_in_view(&incident.minutes));
    let mut bands: Vec<_> =
        incidents.map(|incident| (incident.minutes.clone(), incident.is_outage)).collect();
    for slow in history.sites.iter().flat_map(|(site, traffic)| slow_periods(site, traffic)) {
        let first = minute_of(slow.begin);
        let period = first..first + slow.minutes;
        if is_in_view(&period) {
            let is_outage = false;
            bands.push((period, is_outage));
        }
    }
    Backdrop {
        releases: releases.filter(|(minute, _)| minutes.contains(minute)).collect(),
        incidents: bands,
        minutes,
    }
}

/// Returns the graphs of a site: its requests, errors and latency.
fn of_site(minutes: &BTreeMap<Minute, Traffic>) -> [Graph<'static>; 3] {
    let values = |value: fn(&Traffic) -> u32| {
        minutes.iter().map(|(minute, traffic)| (*minute, value(traffic).into())).collect()
    };
    let count = |count: u64| count.to_string();
    [
        Graph {
            title: "Requests a minute",
            values: values(|traffic| traffic.requests),
            format: count,
            scale_min: 10,
            class: "requests",
        },
        Graph {
            title: "Errors a minute",
            values: values(|traffic| traffic.errors),
            format: count,
            scale_min: 5,
            class: "errors",
        },
        Graph {
            title: "Latency, 95th percentile",
            values: values(|traffic| traffic.p95_ms),
            format: latency,
            scale_min: 100,
            class: "latency",
        },
    ]
}

/// Returns the CPU graph and the memory graph of a service, with the given titles. `minutes` has the millicores and the
/// MiB that it used in each minute.
fn of_service<'a>([cpu, memory]: &'a [String; 2], minutes: &BTreeMap<Minute, (u32, u32)>) -> [Graph<'a>; 2] {
    let millicores =
        minutes.iter().map(|(minute, (millicores, _))| (*minute, u64::from(*millicores))).collect();
    let mib = minutes.iter().map(|(minute, (_, mib))| (*minute, u64::from(*mib))).collect();
    [
        Graph { title: cpu, values: millicores, format: percent, scale_min: 100, class: "cpu" },
        Graph { title: memory, values: mib, format: |mib| size(mib), scale_min: 4, class: "memory" },
    ]
}

/// Renders a table of the stack's incidents in the last two days, newest first. It includes the periods in which a site
/// was slow or returned errors.
pub(super) fn timeline(project: &ComposeProject, history: &StackHistory) -> Markup {
    let mut all: Vec<Happening> = history.incidents.iter().map(of_incident).collect();
    for (site, minutes) in &history.sites {
        all.extend(slow_periods(site, minutes));
        all.extend(error_periods(site, minutes));
    }
    all.sort_by_key(|happening| Reverse(happening.begin));
    let older = all.len().saturating_sub(ROWS_MAX);
    all.truncate(ROWS_MAX);
    html! {
        @if !all.is_empty() {
            h2 { "Incidents of the last two days" }
            table.named {
                thead { tr { th { "From" } th { "What" } th { "Release" } th { "Output" } } }
                tbody { @for happening in &all { (row(project, happening, history.now)) } }
            }
            @if older > 0 { p.dim { "The graphs show " (older) " older ones." } }
        }
    }
}

fn row(project: &ComposeProject, happening: &Happening, now: Minute) -> Markup {
    let Happening { begin, minutes, style, word, text } = happening;
    let is_ongoing = minute_of(*begin) + minutes > now;
    html! {
        tr {
            td { (at(*begin)) div.dim { "for " (words::duration(Duration::from_secs(60) * *minutes)) @if is_ongoing { ", up to this minute" } } }
            td { (badge(*style, word)) " " (text) }
            td { (releases_during(project, *begin, *minutes)) }
            td { a.go href={ "?at=" (begin) "&minutes=" (minutes) "#history" } { "Show" } }
        }
    }
}

/// The release that ran in the first minute of a period, and those that began later in it.
fn releases_during(project: &ComposeProject, begin: UtcTime, minutes: u32) -> Markup {
    let first = minute_of(begin);
    let began_before =
        |release: &ComposeRelease, end: Minute| release.at.is_some_and(|at| minute_of(at) < end);
    let releases = &project.record.releases;
    let had_succeeded = |release: &&ComposeRelease| release.result == ReleaseResult::Succeeded;
    let running = releases.iter().filter(|release| began_before(release, first)).rfind(had_succeeded);
    let end = first + minutes;
    let begun = releases.iter().filter(|release| began_before(release, end) && !began_before(release, first));
    html! {
        @if let Some(release) = running { "release " (release.number) " " span.dim { "was running" } }
        @for release in begun {
            div { "release " (release.number) " " span.dim { "began " @if let Some(time) = release.at { (at(time)) } } }
        }
    }
}

fn of_incident(Incident { service, minutes, is_outage, reason }: &Incident) -> Happening {
    let (style, word) =
        if *is_outage { (StatusStyle::Bad, "down") } else { (StatusStyle::Again, "degraded") };
    let text = if reason.is_empty() {
        format!("{service} had no healthy instance")
    } else {
        format!("{service}: {reason}")
    };
    Happening { begin: time_of(minutes.start), minutes: minutes.end - minutes.start, style, word, text }
}

/// Finds the periods in which the 95th percentile of the latency of a site was far above its usual value.
fn slow_periods(site: &str, minutes: &BTreeMap<Minute, Traffic>) -> Vec<Happening> {
    let healthy = minutes.values().filter(|traffic| !traffic.has_errors() && traffic.p95_ms > 0);
    let mut latencies: Vec<u32> = healthy.map(|traffic| traffic.p95_ms).collect();
    latencies.sort_unstable();
    // The lowest decile, so that a site that was slow for most of the time still has a usual latency.
    let usual_ms = latencies.get(latencies.len() / 10).copied().unwrap_or(0);
    let slow_threshold_ms = SLOW_MS_MIN.max(usual_ms.saturating_mul(SLOW_FACTOR));

    let describe = |period: Range<Minute>| {
        let peak = |value: fn(&Traffic) -> u32| {
            minutes.range(period.clone()).map(|(_, traffic)| value(traffic)).max().unwrap_or(0)
        };
        let text = format!(
            "{site}: 95th percentile up to {}, usually {}; median up to {}; up to {} requests a minute",
            latency(peak(|traffic| traffic.p95_ms).into()),
            latency(usual_ms.into()),
            latency(peak(|traffic| traffic.median_ms).into()),
            peak(|traffic| traffic.requests),
        );
        Happening {
            begin: time_of(period.start),
            minutes: period.end - period.start,
            style: StatusStyle::Again,
            word: "slow",
            text,
        }
    };
    periods(minutes, |traffic| traffic.p95_ms >= slow_threshold_ms).into_iter().map(describe).collect()
}

fn error_periods(site: &str, minutes: &BTreeMap<Minute, Traffic>) -> Vec<Happening> {
    let describe = |period: Range<Minute>| {
        let sum = |value: fn(&Traffic) -> u32| {
            minutes.range(period.clone()).map(|(_, traffic)| u64::from(value(traffic))).sum::<u64>()
        };
        let text = format!(
            "{site}: {} of {} requests failed",
            sum(|traffic| traffic.errors),
            sum(|traffic| traffic.requests)
        );
        Happening {
            begin: time_of(period.start),
            minutes: period.end - period.start,
            style: StatusStyle::Bad,
            word: "errors",
            text,
        }
    };
    periods(minutes, Traffic::has_errors).into_iter().map(describe).collect()
}

/// Joins the bad minutes into periods, across gaps of up to [`PAUSE_MAX`] minutes.
fn periods(minutes: &BTreeMap<Minute, Traffic>, is_bad: impl Fn(&Traffic) -> bool) -> Vec<Range<Minute>> {
    let mut periods: Vec<Range<Minute>> = Vec::new();
    for (minute, _) in minutes.iter().filter(|(_, traffic)| is_bad(traffic)) {
        match periods.last_mut() {
            Some(last) if *minute <= last.end + PAUSE_MAX => last.end = minute + 1,
            _ => periods.push(*minute..minute + 1),
        }
    }
    periods
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    const NOW: Minute = 30_000_000;

    #[test]
    fn later_trouble_does_not_make_a_slow_period_usual() {
        let traffic = |errors, p95_ms| Traffic { requests: 100, errors, median_ms: 1, p95_ms };
        let young_site = [(2, traffic(0, 45)), (4, traffic(0, 1_200)), (30, traffic(100, 1_000))];
        let minutes = (0..)
            .zip(young_site.into_iter().flat_map(|(count, it)| std::iter::repeat_n(it, count)))
            .collect();
        assert_eq!(slow_periods("shop", &minutes)[0].begin, time_of(2));
    }

    #[test]
    fn the_timeline_says_when_a_site_was_slow_and_which_release_was_running() {
        let release = |number: u32, age: u32, result: &str| json!({ "number": number, "at": time_of(NOW - age), "result": result });
        let releases =
            [release(1, 2_000, "succeeded"), release(2, 900, "failed"), release(3, 590, "succeeded")];
        let project = from_value(json!({ "name": "shop", "record": { "releases": releases } })).unwrap();
        let traffic = |minute| {
            let is_slow = (NOW - 600..NOW - 580).contains(&minute) && minute != NOW - 595;
            (
                minute,
                Traffic { requests: 100, errors: 1, median_ms: 10, p95_ms: if is_slow { 2_400 } else { 40 } },
            )
        };
        let sites = [("<shop>".to_owned(), (NOW - 2_880..NOW).map(traffic).collect())].into();

        let html = timeline(&project, &StackHistory { sites, ..StackHistory::default() }).into_string();
        assert_eq!(html.matches("<tr>").count(), 2, "one period, and too few errors: {html}");
        for wanted in [
            "&lt;shop&gt;: 95th percentile up to 2.4 s, usually 40 ms",
            "for 20 min",
            "1 <span class=\"dim\">was running",
            "3 <span class=\"dim\">began",
            &format!("?at={}", time_of(NOW - 600)),
        ] {
            assert!(html.contains(wanted), "{wanted} is not in {html}");
        }
    }
}
