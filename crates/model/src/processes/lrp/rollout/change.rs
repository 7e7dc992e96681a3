//! The changes of an update as a whole: its versions, its stages and its end.

use std::sync::Arc;

use capstan_types::cluster::UpdateFailure;

use super::{
    OnFailure, Rollout, RolloutFailure, RolloutStage, UpdateNews, UpdateStep, progress::ReplacementState,
    records, steps::take_back,
};
use crate::{
    ingress::declared::{self, HOSTS},
    machine::versions,
    processes::lrp::{
        actual::{ActualKey, Group, InstancePhase, Presence},
        definition::Update,
        desired::DesiredRecord,
        draft::LrpDraft,
        event::LrpEvent,
        guid::ProcessGuid,
        version::{LrpVersion, Program},
    },
};

/// The working state of a command that changes the rolling update of an LRP.
pub(super) struct Change<'a> {
    pub(super) draft: &'a mut LrpDraft,
    pub(super) guid: &'a ProcessGuid,
    /// The next form of the update.
    pub(super) rollout: Rollout,
    /// The present term.
    pub(super) term: u64,
    /// The random number of the command.
    pub(super) draw: u128,
}

impl Change<'_> {
    /// Stores a new version, and returns its number.
    pub(super) fn add_version(&mut self, program: Program, by: &Arc<str>, label: Arc<str>) -> u32 {
        let Program { definition, health } = program;
        let version =
            LrpVersion { definition, health, at: self.draft.at, by: by.clone(), was_complete: false, label };
        self.rollout.newest += 1;
        self.store(self.rollout.newest, version);
        self.rollout.newest
    }

    /// Gives a stored version another label. No instance changes.
    pub(super) fn relabel(&mut self, version: u32, label: &Arc<str>) {
        if let Some(stored) = self.stored(version).filter(|stored| stored.label != *label) {
            self.store(version, LrpVersion { label: label.clone(), ..(**stored).clone() });
        }
    }

    /// Begins an update to a stored version. `update` changes the rest of the LRP. `failure` is set only
    /// for an automatic rollback. A user's update has none, even if the same version has failed before.
    pub(super) fn begin(&mut self, to: u32, update: &Update, failure: Option<RolloutFailure>) {
        let has_canaries = self.rollout.rules.canaries > 0 && self.needs_canaries(to);
        // A return to the good version restores its hosts too, unless the caller makes changes of its own.
        match self.take_good_hosts(to) {
            Some(restored) if *update == Update::default() => self.redefine(to, &restored),
            _ => self.redefine(to, update),
        }
        self.rollout.failed = failure;
        self.rollout.wanted = to;
        self.rollout.stage = if has_canaries { RolloutStage::Canaries } else { RolloutStage::Rolling };
        self.rollout.waits_since = None;
        self.rollout.healthy_max = 0;
        self.rollout.has_lost_copy = false;
        self.reset_deadline();
        // Crashed instances of this version start again, and their earlier crashes no longer count.
        for key in self.moving(|replacement| replacement == ReplacementState::Crashed) {
            self.draft.replace(&key, Presence::Ordinary, self.draw);
        }
        records::prune_versions(self.draft, self.guid);
    }

    /// If `to` is the good version, takes the saved `routes.hosts` out of the rollout, and returns the update that
    /// restores them.
    fn take_good_hosts(&mut self, to: u32) -> Option<Update> {
        mutant!("revert-keeps-new-hosts", return None);
        if self.rollout.good != Some(to) {
            return None;
        }
        let hosts = self.rollout.good_hosts.take()?;
        let mut routes = self.draft.lrps.desired(self.guid.as_str())?.changeable.routes.clone();
        routes.insert(HOSTS.into(), hosts);
        // Do not restore hosts whose options were never in effect: that would enable them without a permission check.
        let is_unchecked = declared::has_options(&routes) && !self.rollout.good_hosts_have_options;
        if is_unchecked && self.draft.allows(versions::V6) {
            return None;
        }
        Some(Update { routes: Some(routes), ..Update::default() })
    }

    /// Starts the instances of the wanted version that wait after crashes, with a new crash count.
    pub(super) fn retry_crashed(&mut self) {
        let has_crashed = |group: &Group| {
            let of_wanted = group.instance.as_ref().filter(|actual| actual.version == self.rollout.wanted);
            of_wanted.is_some_and(|actual| actual.phase == InstancePhase::Crashed)
        };
        let crashed = self.draft.lrps.groups_of(self.guid).filter(|(_, group)| has_crashed(group));
        for key in crashed.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            self.draft.replace(&key, Presence::Ordinary, self.draw);
        }
    }

    /// Whether canaries have to test a version: no update to it has ever completed, and its program differs from the
    /// present one. A restart has the same program, so it needs no promotion.
    fn needs_canaries(&self, version: u32) -> bool {
        let present = self.rollout.good.unwrap_or(self.rollout.wanted);
        let differs = self.program(present) != self.program(version);
        differs && self.stored(version).is_some_and(|stored| !stored.was_complete)
    }

    /// Gives the LRP the definition of the stored version `to`, and applies `update` to its other fields. Records an
    /// event only if something changes.
    pub(super) fn redefine(&mut self, to: u32, update: &Update) {
        let Some(before) = self.draft.lrps.desired(self.guid.as_str()).cloned() else { return };
        let definition = self.stored(to).map_or(&before.definition, |stored| &stored.definition).clone();
        let after = DesiredRecord { definition, ..before.updated(update) };
        if after.definition != before.definition || after.changeable != before.changeable {
            self.draft.record(LrpEvent::DesiredChanged { before, after: Arc::new(after) });
        }
    }

    /// Resets the progress deadline.
    pub(super) fn reset_deadline(&mut self) {
        self.rollout.progress_at = self.draft.at;
        self.rollout.term = self.term;
        self.save();
    }

    pub(super) fn wait_for_promotion(&mut self) {
        self.rollout.waits_since = Some(self.draft.at);
        self.save();
        self.report(self.rollout.wanted, UpdateStep::Waiting);
    }

    pub(super) fn return_to_canaries(&mut self) {
        self.rollout.waits_since = None;
        self.reset_deadline();
    }

    /// Continues after the canaries. `by` is empty if the update does that by itself.
    pub(super) fn promote(&mut self, by: &Arc<str>) {
        self.rollout.stage = RolloutStage::Rolling;
        self.rollout.waits_since = None;
        self.reset_deadline();
        self.report(self.rollout.wanted, UpdateStep::Promoted { by: by.clone() });
    }

    /// Ends the update successfully. The wanted version becomes the good one if it runs, or was complete before.
    pub(super) fn complete(&mut self) {
        let wanted = self.rollout.wanted;
        self.rollout.stage = RolloutStage::Complete;

        let never_completed = self.stored(wanted).filter(|stored| !stored.was_complete).cloned();
        // With zero instances the version has not run, so it does not become the good one. See `records::scaled`.
        let has_run = self.draft.lrps.instances(self.guid) > 0 || !self.draft.allows(versions::V4);
        if has_run || never_completed.is_none() {
            self.rollout.good = Some(wanted);
            self.rollout.good_hosts = None;
        }
        self.save();
        if has_run && let Some(stored) = never_completed {
            self.store(wanted, LrpVersion { was_complete: true, ..(*stored).clone() });
        }
        records::prune_versions(self.draft, self.guid);
        self.report(wanted, UpdateStep::Complete);
    }

    /// Fails the update. Rolls back to the good version if the rules say so and it is not the wanted one. Otherwise
    /// halts the update, and leaves all instances as they are.
    pub(super) fn fail(&mut self, reason: &Arc<str>, cause: Option<UpdateFailure>) {
        let wanted = self.rollout.wanted;
        let reverts = self.rollout.rules.on_failure == OnFailure::Revert;
        let back_to = self.rollout.good.filter(|good| reverts && *good != wanted);
        sometimes!("an update returns to the good version", back_to.is_some());
        sometimes!("an update fails and stays as it is", back_to.is_none());
        let failure = RolloutFailure { version: wanted, reason: reason.clone(), at: self.draft.at, cause };
        match back_to {
            Some(good) => self.begin(good, &Update::default(), Some(failure)),
            None => self.halt(failure),
        }
        self.report(wanted, UpdateStep::Failed { reason: reason.clone(), back_to });
    }

    /// Stops the update after a failure, and leaves one copy of each index that it was replacing.
    fn halt(&mut self, failure: RolloutFailure) {
        // Each index keeps its healthy copy. Of two healthy copies, the newer one continues, as in a drain.
        for key in self.moving(|_| true) {
            let copy = self.draft.actual(&key, Presence::Evacuating);
            if copy.is_none_or(|copy| copy.stopping().is_some()) {
                continue;
            }
            let lrps = &self.draft.lrps;
            if records::is_replaced(lrps, &key) && !records::wants_old_copy(lrps, &key) {
                self.draft.remove(&key, Presence::Evacuating);
            } else {
                take_back(self.draft, &key, self.draw);
            }
        }
        self.rollout.failed = Some(failure);
        self.rollout.stage = RolloutStage::Halted;
        self.rollout.waits_since = None;
        self.save();
    }

    /// Returns the indexes that are being replaced, and for whose state `accepts` returns true.
    fn moving(&self, accepts: impl Fn(ReplacementState) -> bool) -> Vec<ActualKey> {
        let Some(progress) = self.draft.lrps.indexes.updates.get(self.guid) else { return Vec::new() };
        let accepted = progress.moving.iter().filter(|(replacement, _)| accepts(*replacement));
        accepted.map(|(_, index)| ActualKey::new(self.guid, *index)).collect()
    }

    /// Records `self.rollout`, if it differs from the stored one.
    pub(super) fn save(&mut self) {
        let known = self.draft.lrps.rollout(self.guid.as_str());
        if known.is_none_or(|known| **known != self.rollout) {
            let new_value = Some(Arc::new(self.rollout.clone()));
            self.draft.record(LrpEvent::RolloutChanged { guid: self.guid.clone(), new_value });
        }
    }

    fn stored(&self, version: u32) -> Option<&Arc<LrpVersion>> {
        self.draft.lrps.versions.get(&(self.guid.clone(), version))
    }

    /// The program of a stored version.
    pub(super) fn program(&self, version: u32) -> Option<Program> {
        self.draft.lrps.program(self.guid, version)
    }

    pub(super) fn store(&mut self, number: u32, version: LrpVersion) {
        let new_value = Some(Arc::new(version));
        self.draft.record(LrpEvent::VersionChanged { guid: self.guid.clone(), number, new_value });
    }

    /// Reports a step to readers.
    pub(super) fn report(&mut self, version: u32, step: UpdateStep) {
        let Some(desired) = self.draft.lrps.desired(self.guid.as_str()) else { return };
        let domain = desired.definition.domain.clone();
        let label = self.draft.lrps.label(self.guid, version);
        let news = UpdateNews { guid: self.guid.clone(), domain, version, step, label };
        self.draft.record(LrpEvent::Updated(news));
    }
}
