//! What a stack does and did: its problems, its history and its output. The parameter `last`, or `at` with `minutes`, selects the time,
//! and `service` the output.

use std::{collections::BTreeSet, ops::Range, time::Duration};

use capstan_model::{
    auth::projects::ObjectKind,
    ingress::{PROXY, is_proxy, metrics, routes},
    processes::lrp::desired::DesiredRecord,
    time::Timestamp,
};
use capstan_types::cluster::{ComposeProject, InstanceLine};
use capstan_ui::pages::{
    compose::{
        StackHealth, StackOutput,
        history::{Incident, SPANS, StackHistory, Traffic},
    },
    process::indices_around,
};
use futures::future::join_all;

use crate::{
    context::ports::{Minute, SiteMinute, TREND_MINUTES, TrendQuery, Trends, minute_of},
    http::{
        error::InputError,
        query,
        times::{timestamp, utc},
    },
    ops::{lrps::summary, problems},
    ui::{PageInput, process::output},
};

/// The most sites with graphs, and the most services with graphs or merged output.
const SHOWN_MAX: usize = 12;
const LINES_MAX: usize = 200;
/// The least minutes that the graphs show before and after a chosen period.
const AROUND_MINUTES_MIN: u32 = 5;
const DEFAULT_MINUTES: u32 = 30;

/// Reads the period that the reader has selected: it starts at the parameter `at`, and lasts for `minutes`. Returns
/// `None` without `at`.
pub(super) fn focus(query: &str) -> Result<Option<Range<Timestamp>>, InputError> {
    let Some(at) = query::non_empty(query, "at") else { return Ok(None) };
    let begin = query::time("at", &at)?;
    let minutes: Option<u32> = query::parsed(query, "minutes", "is not a number of minutes")?;
    let minutes = minutes.unwrap_or(DEFAULT_MINUTES).clamp(1, TREND_MINUTES);
    Ok(Some(begin..begin.after(Duration::from_secs(60) * minutes)))
}

/// The services of a stack that the reader may see, each with its name and its LRP.
fn services<'a>(
    input: &'a PageInput,
    project: &'a ComposeProject,
) -> impl Iterator<Item = (&'a String, &'a DesiredRecord)> {
    let visible = project
        .running
        .iter()
        .filter(|(_, service)| input.objects.has(ObjectKind::Lrp, &service.process_guid));
    visible.filter_map(|(name, service)| {
        Some((name, &**input.view.state().lrps.desired(&service.process_guid)?))
    })
}

/// The outages and the summaries of the services, as the page Now words them. A stack with sites also depends on
/// the proxy.
pub(super) fn health(input: &PageInput, project: &ComposeProject, has_sites: bool) -> StackHealth {
    let state = input.view.state();
    let now = timestamp(input.now);
    let stack_guids: BTreeSet<&str> =
        project.running.values().map(|service| &*service.process_guid).collect();
    let proxy = if has_sites { state.lrps.desired(PROXY) } else { None };
    let proxy = proxy.filter(|proxy| is_proxy(state, &proxy.guid)).map(|proxy| &**proxy);
    let needed_lrps = proxy.into_iter().chain(services(input, project).map(|(_, lrp)| lrp));
    let outages =
        needed_lrps.filter_map(|lrp| problems::outage(state, lrp, |guid| stack_guids.contains(guid), now));
    let summarise = |lrp| summary::to_wire(state, lrp, &state.lrps.summary(lrp, state.log_time().max(now)));
    StackHealth {
        outages: outages.map(|outage| outage.finding()).collect(),
        services: services(input, project).map(|(name, lrp)| (name.clone(), summarise(lrp))).collect(),
    }
}

/// Builds the graphs of a stack: the usage and incidents of each service, and the traffic of each site. They cover
/// `focus` with a margin, or else the most recent minutes.
pub(super) async fn history(
    input: &PageInput,
    project: &ComposeProject,
    focus: Option<Range<Timestamp>>,
) -> Result<StackHistory, InputError> {
    let state = input.view.state();
    let routes = services(input, project).flat_map(|(_, lrp)| routes::of(&state.lrps, lrp).flatten());
    let routes = routes.filter(|route| route.redirect.is_none() && state.certificates.config().is_some());
    let sites: BTreeSet<String> = routes.map(|route| route.site.to_string()).collect();
    let shown_services: Vec<_> = services(input, project).take(SHOWN_MAX).collect();
    let query = TrendQuery {
        sites: sites.iter().take(SHOWN_MAX).cloned().collect(),
        services: shown_services.iter().map(|(_, lrp)| lrp.guid.to_string()).collect(),
    };
    let omitted = sites.len() + project.running.len() - query.sites.len() - shown_services.len();
    let mut trends = input.api.parts.instance_usage.trends(query).await;

    let end = minute_of(timestamp(input.now)) + 1;
    let minutes = match &focus {
        Some(period) => {
            let first = minute_of(period.start);
            let last = minute_of(period.end);
            let margin = ((last - first) / 2).max(AROUND_MINUTES_MIN);
            // The graphs end now at the latest, but include the first minute of the period.
            let latest_end = end.max(first + 1);
            first.saturating_sub(margin)..last.saturating_add(margin).min(latest_end)
        }
        None => end.saturating_sub(graph_minutes(&input.query, &trends, end)?)..end,
    };
    let is_unmeasured = !sites.is_empty() && !metrics::are_measured(state);
    let mut history = StackHistory {
        minutes,
        now: end - 1,
        focus: focus.map(|period| minute_of(period.start)),
        is_unmeasured,
        omitted,
        ..StackHistory::default()
    };

    for (name, lrp) in shown_services {
        let usage = trends.services.remove(lrp.guid.as_str()).unwrap_or_default();
        let usage =
            usage.into_iter().map(|(minute, sample)| (minute, (sample.cpu_millicores, sample.memory_mib)));
        history.services.insert(name.clone(), usage.collect());
        for trouble in trends.troubles.remove(lrp.guid.as_str()).unwrap_or_default() {
            let minutes = trouble.first..trouble.last.saturating_add(1);
            history.incidents.push(Incident {
                service: name.clone(),
                minutes,
                is_outage: trouble.is_outage,
                reason: trouble.reason,
            });
        }
    }
    for (site, minutes) in trends.sites {
        let traffic = |(minute, SiteMinute { requests, errors, median_ms, p95_ms })| {
            (minute, Traffic { requests, errors, median_ms, p95_ms })
        };
        history.sites.insert(site, minutes.into_iter().map(traffic).collect());
    }
    Ok(history)
}

/// Returns how many minutes the graphs cover: the span in `?last=`, or else the shortest span that includes the oldest
/// measurement.
fn graph_minutes(query: &str, trends: &Trends, end: Minute) -> Result<u32, InputError> {
    if let Some(last) = query::non_empty(query, "last") {
        let chosen = SPANS.into_iter().find(|(value, ..)| *value == last).map(|(.., minutes)| minutes);
        let values = SPANS.map(|(value, ..)| value).join(", ");
        return chosen.ok_or_else(|| query::refused("last", &last, &format!("is none of {values}")));
    }
    let first_site_minutes = trends.sites.values().filter_map(|minutes| minutes.keys().next());
    let first_service_minutes = trends.services.values().filter_map(|minutes| minutes.keys().next());
    let age =
        first_site_minutes.chain(first_service_minutes).min().map_or(0, |oldest| end.saturating_sub(*oldest));
    let lengths = SPANS.map(|(_value, _label, minutes)| minutes);
    Ok(lengths.into_iter().find(|minutes| age <= *minutes).unwrap_or(TREND_MINUTES))
}

/// Merges the output of a stack's services by time, or reads only that of `?service=`. Keeps the first [`LINES_MAX`]
/// lines of the period `focus`, or else the newest ones.
pub(super) async fn output(
    input: &PageInput,
    project: &ComposeProject,
    focus: Option<Range<Timestamp>>,
) -> Result<StackOutput, InputError> {
    let from = focus.as_ref().map(|period| period.start);
    let service = query::non_empty(&input.query, "service").map(String::from);
    if let Some(unknown) = service.as_ref().filter(|name| !project.running.contains_key(*name)) {
        return Err(query::refused("service", unknown, "is not a service of this stack"));
    }
    let selected_services =
        services(input, project).filter(|(name, _)| service.as_ref().is_none_or(|service| service == *name));
    let selected_services: Vec<_> = selected_services.collect();
    let mut reads = Vec::new();
    for (_, lrp) in selected_services.iter().take(SHOWN_MAX) {
        reads.push(lines_of(input, lrp, from));
    }

    let mut merged = StackOutput {
        service,
        period: focus.clone().map(|period| utc(period.start)..utc(period.end)),
        ..StackOutput::default()
    };
    for ((name, lrp), (lines, problems)) in selected_services.iter().zip(join_all(reads).await) {
        let label = |index| {
            if lrp.instances() == 1 && index == 0 { (*name).clone() } else { format!("{name}/{index}") }
        };
        merged.lines.extend(lines.into_iter().map(|output| (label(output.index), output.line)));
        merged.problems.extend(problems);
    }
    if selected_services.len() > SHOWN_MAX {
        merged.problems.push(format!(
            "These are the lines of the first {SHOWN_MAX} services. The others have their own tabs."
        ));
    }

    merged.lines.sort_by_key(|(_, line)| line.at);
    if let Some(period) = focus {
        merged.lines.retain(|(_, line)| line.at < utc(period.end));
        merged.lines.truncate(LINES_MAX);
    } else {
        merged.lines.drain(..merged.lines.len().saturating_sub(LINES_MAX));
    }
    Ok(merged)
}

/// Reads the first lines of a service since `from`, or else its newest ones. Also returns the reasons why some are
/// missing.
async fn lines_of(
    input: &PageInput,
    lrp: &DesiredRecord,
    from: Option<Timestamp>,
) -> (Vec<InstanceLine>, Vec<String>) {
    // The indices of a global service are the ids of its nodes.
    let first = input.view.state().lrps.groups_of(&lrp.guid).next().map_or(0, |(key, _)| key.index);
    let indices = indices_around(first);
    let read = match from {
        Some(since) => output::first_since(input, &lrp.guid, indices, since, LINES_MAX).await,
        None => output::newest(input, &lrp.guid, indices, None, LINES_MAX).await,
    };
    read.unwrap_or_else(|error| (Vec::new(), vec![error.to_string()]))
}
