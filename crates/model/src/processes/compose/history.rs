//! The releases of a stack: what each has run, and which of them are kept.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use capstan_types::cluster::{
    ComposeRecord, ComposeRelease, ReleaseLine, ReleaseResult, ReleaseStatus, ReleaseUndo, ReleasedService,
};
use serde::{Deserialize, Serialize};

use super::{Stack, services::Service};
use crate::machine::{encoding::added, event::Event, state::State};

/// So many good releases stay, however many others follow. Rollbacks do not count.
pub const GOOD_RELEASES_KEPT: usize = 3;
/// Beyond this size, old releases give way. The newest one and the target of a rollback always stay.
pub const HISTORY_BYTES_MAX: u64 = 32 * 1024 * 1024;
/// A longer log loses its first lines.
pub const LOG_BYTES_MAX: usize = 32 * 1024;
/// So many stacks keep their releases when nothing else is left of them.
pub const REMOVED_STACKS_MAX: usize = 256;

/// A release whose manifests are stored.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Release {
    /// Without the hosts of its services, which their manifests have.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub(super) entry: ComposeRelease,
    /// That of the lock under which it was submitted. Its undo has the same. Empty if the cluster has not executed it.
    pub(super) ticket: Arc<str>,
    pub(super) is_atomic: bool,
    pub(super) lines: Vec<ReleaseLine>,
    /// The number of lines that the log has lost.
    pub(super) first_line: u64,
    pub(super) status: ReleaseStatus,
    pub(super) undo: Option<ReleaseUndo>,
}

impl Release {
    pub fn entry(&self) -> &ComposeRelease {
        &self.entry
    }

    pub fn lines(&self) -> &[ReleaseLine] {
        &self.lines
    }

    /// Appends lines to the log, and drops the oldest beyond [`LOG_BYTES_MAX`].
    pub(super) fn log(&mut self, lines: &[ReleaseLine]) {
        self.lines.extend_from_slice(lines);
        let mut bytes = 0;
        let newest_that_fit = self.lines.iter().rev().take_while(|line| {
            bytes += line.text.len() + size_of::<u64>();
            bytes <= LOG_BYTES_MAX
        });
        let dropped_count = self.lines.len() - newest_that_fit.count();
        self.lines.drain(..dropped_count);
        self.first_line += dropped_count as u64;
    }
}

impl Stack {
    pub fn release(&self, number: u32) -> Option<&Release> {
        self.releases.get(&number).map(|release| &**release)
    }

    /// Returns the release that was submitted under the lock with this ticket. An empty ticket matches nothing,
    /// because it marks the releases that the cluster has not executed.
    pub fn release_of(&self, ticket: &str) -> Option<&Release> {
        if ticket.is_empty() {
            return None;
        }
        self.releases.values().map(|release| &**release).find(|release| *release.ticket == *ticket)
    }

    pub(super) fn release_mut(&mut self, number: u32) -> Option<&mut Release> {
        self.releases.get_mut(&number).map(Arc::make_mut)
    }

    /// Returns all releases, oldest first. Where a service has a stored manifest, its entry lacks the hosts, which
    /// `with_hosts` fills in.
    pub fn entries(&self) -> Vec<&ComposeRelease> {
        let executed_by_clients = self.record().into_iter().flat_map(|record| &record.releases);
        let mut all =
            Vec::from_iter(executed_by_clients.chain(self.releases.values().map(|release| &release.entry)));
        all.sort_by_key(|entry| entry.number);
        all
    }

    /// Returns a release as clients see it, with the hosts of each service filled in from its stored manifest.
    pub(super) fn with_hosts(&self, entry: &ComposeRelease) -> ComposeRelease {
        let mut entry = entry.clone();
        for service in entry.services.values_mut() {
            if let Some(manifest) = self.manifest(&service.manifest) {
                service.hosts = manifest.hosts().map(str::to_owned);
            }
        }
        entry
    }

    /// Whether `compose down` has removed the stack, so that only its release history is left.
    pub fn is_removed(&self) -> bool {
        let is_empty_record = |record: &ComposeRecord| {
            record.services.is_empty() && record.volumes.is_empty() && record.builds.is_empty()
        };
        !self.releases.is_empty() && self.run().is_none() && self.record().is_none_or(is_empty_record)
    }

    /// Stores the current manifest of each service of the stack `name`, and returns the services as a release lists
    /// them. They refer to their manifests by id, and omit the hosts, which the manifests hold.
    pub(super) fn snapshot_services(
        &mut self,
        state: &State,
        name: &str,
    ) -> BTreeMap<String, ReleasedService> {
        let mut services = BTreeMap::new();
        for (name, service) in Service::all(state, name) {
            let mut released = service.to_released();
            released.hosts = None;
            released.manifest = self.store_manifest(service.manifest());
            services.insert(name, released);
        }
        services
    }

    /// Appends a release under the next number, and returns that number. In a stack without releases it is `after +
    /// 1`.
    pub(super) fn append_release(&mut self, mut release: Release, after: u32) -> u32 {
        let number = self.entries().last().map_or(after, |last| last.number).saturating_add(1);
        release.entry.number = number;
        self.releases.insert(number, Arc::new(release));
        number
    }

    /// Stores the manifests of a release that a client has executed, if it still runs. So it no longer depends on the
    /// versions of LRPs, which restarts and removals take away.
    pub(super) fn store_running_manifests(&mut self, state: &State, name: &str) {
        let Some(record) = self.record.clone().filter(|record| !record.releases.is_empty()) else { return };
        let running = Service::all(state, name);
        let versions = running.iter().map(|(name, service)| (name.clone(), service.to_released())).collect();
        let is_running = |entry: &&ComposeRelease| {
            entry.result == ReleaseResult::Succeeded && entry.has_versions(&versions)
        };
        let Some(mut entry) = record.releases.iter().rfind(is_running).cloned() else { return };

        for (released, service) in entry.services.values_mut().zip(running.values()) {
            // Any member of the project may have written the record, so only the LRP is trusted with hosts.
            if released.hosts != service.to_released().hosts {
                return;
            }
            let mut manifest = service.manifest();
            manifest.changeable.instances = manifest.changeable.instances.and(released.instances);
            released.hosts = None;
            released.manifest = self.store_manifest(manifest);
        }

        // Move the release from the record that clients write to the releases with stored manifests.
        self.edit_record(state.index(), |record| {
            record.releases.retain(|other| other.number != entry.number);
        });
        self.releases.insert(entry.number, Arc::new(Release { entry, ..Release::default() }));
        self.drop_old_releases(state.index());
    }

    /// Drops the releases that are no longer kept, and their manifests. Call it when no release is running.
    pub(super) fn drop_old_releases(&mut self, index: u64) {
        let kept = self.kept_releases();
        self.releases =
            self.releases.clone().into_iter().filter(|(number, _)| kept.contains(number)).collect();
        self.edit_record(index, |record| record.releases.retain(|release| kept.contains(&release.number)));
        self.drop_unused_manifests();
    }

    /// The numbers of the releases that stay: the newest, the default target of a rollback, and as many good and recent
    /// ones as fit into [`HISTORY_BYTES_MAX`].
    fn kept_releases(&self) -> BTreeSet<u32> {
        let mut all = ComposeRecord::default();
        all.releases = self.entries().into_iter().cloned().collect();
        let newest = || all.releases.iter().rev();
        let good = newest()
            .filter(|release| release.result == ReleaseResult::Succeeded && release.rollback_to.is_none());
        let needed = newest().take(1).chain(all.previous());
        let wanted = good.take(GOOD_RELEASES_KEPT).chain(newest().take(ComposeRecord::RELEASES_MAX));

        let mut kept = BTreeSet::new();
        let mut counted_manifests = BTreeSet::new();
        let mut bytes = 0;
        for (release, is_needed) in
            needed.map(|release| (release, true)).chain(wanted.map(|release| (release, false)))
        {
            if kept.contains(&release.number) {
                continue;
            }
            for id in release.services.values().map(|service| &*service.manifest) {
                // A shared manifest counts once. Its hosts count for each release, because responses repeat them.
                let hosts_bytes = self.manifest(id).and_then(|manifest| manifest.hosts()).map_or(0, str::len);
                bytes += hosts_bytes as u64;
                if let Some(manifest) = self.manifests.get(id) {
                    let is_first_use = counted_manifests.insert(id);
                    if is_first_use {
                        bytes += manifest.bytes;
                    }
                }
            }
            if is_needed || bytes <= HISTORY_BYTES_MAX {
                kept.insert(release.number);
            }
        }
        mutant!("good-releases-displaced", return newest().take(2).map(|release| release.number).collect());
        kept
    }
}

/// Makes room for one more removed stack, by forgetting the oldest.
pub(super) fn forget_removed_stacks(state: &State) -> Vec<Event> {
    let removed = state.compose.iter().filter(|(_, stack)| stack.is_removed() && stack.holder.is_none());
    let mut removed =
        Vec::from_iter(removed.map(|(name, stack)| (stack.record().map(|record| record.revision), name)));
    removed.sort();
    let surplus = (removed.len() + 1).saturating_sub(REMOVED_STACKS_MAX);
    removed[..surplus].iter().map(|(_, name)| Stack::default().into_event(name)).collect()
}
