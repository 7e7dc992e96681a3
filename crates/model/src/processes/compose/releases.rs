//! Shows the releases of a compose stack, and compares them with its LRPs. Only readers use this.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use capstan_types::cluster::{ComposeProject, ComposeRelease, ReleaseProgress, ReleaseResult};

use super::{ComposeRefusal, Stack, services::Service};
use crate::machine::state::State;

/// A compose stack in one state.
pub struct Project<'a> {
    pub(super) state: &'a State,
    pub(super) name: &'a Arc<str>,
    pub(super) stack: Stack,
    pub(super) services: BTreeMap<String, Service<'a>>,
}

/// The wanted projects that have a record or a service, ordered by name.
pub fn projects(state: &State, is_wanted: impl Fn(&str) -> bool) -> Vec<Project<'_>> {
    let recorded = state.compose.iter().filter(|(name, stack)| stack.record.is_some() && is_wanted(name));
    let mut services_by_stack: BTreeMap<_, _> = recorded.map(|(name, _)| (name, BTreeMap::new())).collect();
    for lrp in state.lrps.all_desired().filter(|lrp| is_wanted(&lrp.definition.domain)) {
        if let Some((name, service)) = Service::of(state, lrp) {
            services_by_stack.entry(&lrp.definition.domain).or_default().insert(name, service);
        }
    }
    let project =
        |(name, services)| Project { state, name, stack: state.compose.clone_or_default(name), services };
    services_by_stack.into_iter().map(project).collect()
}

pub fn project<'a>(state: &'a State, name: &str) -> Result<Project<'a>, ComposeRefusal> {
    projects(state, |other| other == name).pop().ok_or_else(|| ComposeRefusal::NoSuchProject(name.into()))
}

/// The progress of a release, with its log from a line on.
pub fn progress(
    state: &State,
    name: &str,
    number: u32,
    from_line: u64,
) -> Result<ReleaseProgress, ComposeRefusal> {
    let stack = state.compose.get(name).ok_or_else(|| ComposeRefusal::NoSuchProject(name.into()))?;
    // For the number of an undo, show the release that it undoes. That is the first one with the same ticket.
    let stored = stack.release(number).map(|release| stack.release_of(&release.ticket).unwrap_or(release));
    let number = stored.map_or(number, |release| release.entry.number);
    let entries = stack.entries();
    let entry =
        entries.iter().find(|entry| entry.number == number).ok_or(ComposeRefusal::NoSuchRelease(number))?;
    let previous =
        entries.iter().rfind(|entry| entry.number < number && entry.result == ReleaseResult::Succeeded);

    let mut progress = ReleaseProgress::default();
    progress.number = number;
    progress.result = entry.result;
    progress.rollback_to = entry.rollback_to;
    progress.failure.clone_from(&entry.failure);
    progress.previous = previous.map(|entry| entry.number);
    if stored.is_none() && entry.result == ReleaseResult::Unfinished {
        // The result of a direct rollback is not stored yet, but the summary derives it from the services.
        let summary = project(state, name)?.summary();
        progress.result = summary.record.release(number).map_or(entry.result, |derived| derived.result);
    }
    if let Some(run) = stack.run().filter(|run| run.number == number) {
        progress.stage = Some(run.stage);
        progress.abandoned = run.is_abandoned;
    }
    if let Some(release) = stored {
        let skipped = usize::try_from(from_line.saturating_sub(release.first_line)).unwrap_or(usize::MAX);
        progress.lines = release.lines.iter().skip(skipped).cloned().collect();
        progress.next_line = release.first_line + release.lines.len() as u64;
        progress.atomic = release.is_atomic;
        progress.status.clone_from(&release.status);
        progress.undo.clone_from(&release.undo);
        // For a failed release, show what has become of each service.
        if entry.failure.is_some() {
            for (name, service) in &entry.services {
                let group = match &entry.changed {
                    _ if service.instances == Some(0) => &mut progress.stopped,
                    Some(changed) if changed.contains(name) => &mut progress.changed,
                    _ => &mut progress.unchanged,
                };
                group.insert(name.clone());
            }
        }
    }
    Ok(progress)
}

impl Project<'_> {
    /// Whether `down` has left only its releases.
    pub fn is_removed(&self) -> bool {
        self.services.is_empty() && self.stack.is_removed()
    }

    /// The stack as clients see it, with only the newest release, and without the plans of rollbacks.
    pub fn summary(&self) -> ComposeProject {
        self.with_releases(1)
    }

    pub fn detail(&self) -> ComposeProject {
        let mut shown = self.with_releases(usize::MAX);
        shown.rollbacks = self.rollback_plans(&shown);
        shown
    }

    /// The stack as clients see it, with the newest `count` releases.
    pub fn with_releases(&self, count: usize) -> ComposeProject {
        let names_where = |predicate: fn(&Service<'_>) -> bool| {
            let matching = self.services.iter().filter(|(_, service)| predicate(service));
            matching.map(|(name, _)| name.clone()).collect()
        };
        let entries = self.stack.entries();
        let newest = &entries[entries.len().saturating_sub(count)..];

        let mut shown = ComposeProject::default();
        shown.name = self.name.to_string();
        shown.record = self.stack.record().cloned().unwrap_or_default();
        shown.record.releases = newest.iter().map(|entry| self.stack.with_hosts(entry)).collect();
        shown.running =
            self.services.iter().map(|(name, service)| (name.clone(), service.to_released())).collect();
        shown.unready = names_where(|service| !service.is_ready());
        shown.stopped = names_where(|service| service.lrp.instances() == 0);
        shown.running_release = self.stack.run().map(|run| run.number);
        if let Some(last) = shown.record.releases.last_mut() {
            shown.differences = last.differences(&shown.running);
            let pending = &shown.differences | &shown.unready;
            last.result = self.result_of(last, &pending);

            // The stack is mixed if the newest release has not succeeded, and a service differs from the last good one.
            let last_good = entries.iter().rfind(|entry| entry.result == ReleaseResult::Succeeded);
            let differs = |good: &&ComposeRelease| {
                let mut running = shown.running.iter().filter(|(name, _)| !shown.stopped.contains(*name));
                running.any(|(name, new)| {
                    good.services.get(name).is_none_or(|old| old.fingerprint != new.fingerprint)
                })
            };
            shown.mixed = last.result != ReleaseResult::Succeeded && last_good.is_some_and(differs);
        }
        // A site with an exited instance is shown as unready too. That does not affect the result above.
        shown.unready.extend(names_where(|service| service.state.lrps.exited_of_site(service.lrp) > 0));
        shown
    }

    /// Returns the result of the last release. A direct rollback (cluster version 6) may have no client waiting to
    /// record its result. So the result is derived from `pending`, the services that differ from the release or are
    /// not ready. The next write of the record stores it.
    fn result_of(&self, last: &ComposeRelease, pending: &BTreeSet<String>) -> ReleaseResult {
        let is_direct_rollback = last.rollback_to.is_some() && self.stack.release(last.number).is_none();
        let has_failed = |name: &String| self.services.get(name).is_some_and(Service::has_failed);
        match last.result {
            ReleaseResult::Unfinished if is_direct_rollback && pending.is_empty() => ReleaseResult::Succeeded,
            ReleaseResult::Unfinished if is_direct_rollback && pending.iter().any(has_failed) => {
                ReleaseResult::Failed
            }
            result => result,
        }
    }
}
