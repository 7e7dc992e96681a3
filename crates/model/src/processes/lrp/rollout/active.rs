//! Decides the next step of an active update, and its time.

use std::time::Duration;

use super::{
    Rollout, RolloutStage, Rules, duration,
    obstacle::{self, Severity},
    progress::{Availability, ReplacementState, RolloutCounts},
    records,
    steps::{RolloutStep, RolloutTransition},
    version_to_prepare,
};
use crate::{
    machine::{state::State, versions},
    processes::{
        compose,
        lrp::{Lrps, actual::ActualKey, convergence::STEPS_MAX, desired::DesiredRecord, guid::ProcessGuid},
    },
    time::Timestamp,
};

/// A view of an update in progress, from which its next step is decided.
#[derive(Clone, Copy)]
pub(super) struct ActiveRollout<'a> {
    pub(super) desired: &'a DesiredRecord,
    pub(super) rollout: &'a Rollout,
    pub(super) state: &'a State,
    progress: &'a RolloutCounts,
    at: Timestamp,
}

impl<'a> ActiveRollout<'a> {
    /// The updates that may continue. In a restored cluster, none may before its release.
    pub(super) fn all(state: &'a State, at: Timestamp) -> impl Iterator<Item = Self> {
        let updates = state.lrps.indexes.updates.iter().filter(move |_| !state.is_held());
        updates.filter_map(move |(guid, progress)| Self::new(state, guid, progress, at))
    }

    /// `None` if the LRP is not being updated.
    pub(super) fn find(state: &'a State, guid: &ProcessGuid, at: Timestamp) -> Option<Self> {
        Self::new(state, guid, state.lrps.indexes.updates.get(guid)?, at)
    }

    fn new(state: &'a State, guid: &ProcessGuid, progress: &'a RolloutCounts, at: Timestamp) -> Option<Self> {
        let desired = state.lrps.desired(guid.as_str())?;
        let rollout = state.lrps.rollout(guid.as_str())?;
        Some(Self { desired, rollout, state, progress, at })
    }

    pub(super) fn lrps(&self) -> &'a Lrps {
        &self.state.lrps
    }

    /// The service of a compose stack that the LRP runs. Messages name it from cluster version 7 on.
    pub(super) fn service(&self) -> Option<String> {
        if self.state.allows(versions::V7) { compose::service_of(self.desired) } else { None }
    }

    /// The steps that are due now. If a transition of the whole update is due, it is the only step.
    pub(super) fn steps(&self) -> Vec<RolloutStep> {
        let mut steps = self.steps_if_prepared();
        steps.retain(|step| !matches!(step, RolloutStep::Renew { key, .. } if self.is_preparing(key)));
        steps
    }

    /// The steps that would be due now if all cells had the next image.
    pub(super) fn steps_if_prepared(&self) -> Vec<RolloutStep> {
        if let Some(turn) = self.due_transition() {
            return vec![RolloutStep::Turn { guid: self.desired.guid.clone(), turn }];
        }
        let mut steps: Vec<RolloutStep> = self
            .with_two_versions()
            .filter_map(|(replacement, index)| self.step_for_two_copies(replacement, index))
            .take(STEPS_MAX)
            .collect();

        // Start on further indexes, so that at most `at_once` are in progress. The limit does not apply to indexes that
        // are unavailable anyway.
        let at_once = if self.awaits_good_copy() { 0 } else { self.rollout.rules.at_once as usize };
        let in_progress = self.moving().take(at_once).count() + self.unsettled_since().take(at_once).count();
        let free_slots = at_once.saturating_sub(in_progress);
        let renewals_max = free_slots.min(STEPS_MAX).max(self.unavailable_outdated_count());
        self.add_renewals(renewals_max, &mut steps);

        // With nothing else to do, return the indexes of an abandoned version to the good one.
        if steps.is_empty() && self.abandoned().next().is_some() {
            // With `stop-first`, an index that has got the good version is down until that has started.
            let unavailable = self
                .progress
                .outdated
                .iter()
                .take_while(|(availability, _)| *availability != Availability::Up);
            let down_count =
                unavailable.filter(|(availability, _)| *availability == Availability::Down).count();
            let abandoned = self.abandoned().take(free_slots.saturating_sub(down_count).min(STEPS_MAX));
            steps.extend(abandoned.map(|key| RolloutStep::Renew { key, version: self.non_canary_version() }));
        }
        steps
    }

    fn is_preparing(&self, key: &ActualKey) -> bool {
        let actual = self.lrps().group(key).and_then(|group| group.instance.as_ref());
        actual.is_some_and(|actual| version_to_prepare(self.state, key, actual).is_some())
    }

    /// Returns a message if the update waits only for the cell of the next outdated index to get the new image.
    fn awaited_preparation(&self) -> Option<String> {
        if self.moving().next().is_some() || self.rollout.waits_since.is_some() {
            return None;
        }
        let (_, key) = self.outdated().next()?;
        self.is_preparing(&key).then(|| format!("the cell of {key} does not have the new image yet"))
    }

    /// The longest time without progress. `update.within` is for new instances, not for pulls or the stops of old ones.
    fn progress_timeout(&self) -> Duration {
        let rules = &self.rollout.rules;
        match self.moving().next() {
            // An old instance has to stop first, so its time to stop is added.
            Some((ReplacementState::Renewing, _)) if self.state.allows(versions::V6) => {
                rules.within() + Duration::from_millis(rules.stop_after_ms + rules.stop_within_ms)
            }
            // No index is in progress although some are outdated, as during a pull. That gets at least the default.
            None if self.state.allows(versions::V6)
                && self.outdated().next().is_some()
                && !self.awaits_good_copy()
                && !self.is_restoring() =>
            {
                rules.within().max(Rules::default().within())
            }
            _ => rules.within(),
        }
    }

    /// Whether the update has lost an old copy with its cell, and an instance of the good version is still starting
    /// or waiting for a cell. See [`records::restore_lost_copy`].
    fn awaits_good_copy(&self) -> bool {
        let mut unhealthy = self.outdated().take_while(|(availability, _)| *availability != Availability::Up);
        self.rollout.has_lost_copy
            && unhealthy.any(|(availability, key)| {
                availability == Availability::Down && self.version_of(&key) == self.rollout.good
            })
    }

    /// Whether the indexes beside the canaries have to return to the good version.
    fn restores_others(&self) -> bool {
        self.rollout.stage == RolloutStage::Canaries && self.state.allows(versions::V4)
    }

    /// The indexes that still have the version of an earlier update, which a newer one has replaced.
    fn abandoned(&self) -> impl Iterator<Item = ActualKey> {
        let good = if self.restores_others() { self.rollout.good } else { None };
        good.into_iter().flat_map(|good| self.progress.outdated_except(good)).map(|index| self.key(index))
    }

    /// Counts the outdated indexes that may be replaced regardless of `at_once`, up to [`STEPS_MAX`]. An index that
    /// is stuck always counts. An index that is merely down, for example after losing its cell, does not count if
    /// there is a good version other than the wanted one, because the wanted one may be worse.
    fn unavailable_outdated_count(&self) -> usize {
        let Rollout { wanted, good, .. } = self.rollout;
        let is_target_safe = good.is_none_or(|good| good == *wanted);
        let has_nothing_to_lose = |availability: Availability| {
            availability == Availability::Stuck || (is_target_safe && availability == Availability::Down)
        };
        let outdated = self.progress.outdated.iter().take(STEPS_MAX);
        outdated.take_while(|(availability, _)| has_nothing_to_lose(*availability)).count()
    }

    /// The next time at which a step is due, if nothing else happens.
    pub(super) fn next_due(&self) -> Option<Timestamp> {
        let Rollout { rules, stage, waits_since, progress_at, .. } = self.rollout;
        // The times at which instances will have been healthy for long enough.
        let healthy_since = self.with_two_versions().filter_map(|(replacement, _)| match replacement {
            ReplacementState::Paired { since } | ReplacementState::Retargeted { since } => Some(since),
            ReplacementState::Crashed
            | ReplacementState::Starting
            | ReplacementState::Renewing
            | ReplacementState::Stopping => None,
        });
        let settle_times =
            healthy_since.chain(self.unsettled_since().next()).map(|since| since.after(rules.healthy_for()));

        // The start and the length of the wait for a promotion, or for progress.
        let timer = match (stage, waits_since) {
            (RolloutStage::Canaries, Some(since)) => rules.promote_after().map(|wait| (*since, wait)),
            _ if self.rollout.good.is_some() => Some((*progress_at, self.progress_timeout())),
            _ => None,
        };
        // No wait runs while the cluster is held, and the time before its release does not count.
        let deadline = match (timer, self.state.earliest_wait_start()) {
            (Some((since, wait)), Some(from)) => Some(since.max(from).after(wait)),
            _ => None,
        };
        settle_times.chain(deadline).filter(|due| *due > self.at).min()
    }

    /// The number of indexes with a healthy copy of the wanted version.
    pub(super) fn updated(&self) -> usize {
        self.progress.updated()
    }

    /// The desired indexes that are neither done nor outdated, the crashed ones first.
    pub(super) fn moving(&self) -> impl Iterator<Item = (ReplacementState, u32)> {
        self.progress.moving.iter().copied().filter(move |(_, index)| self.is_desired(*index))
    }

    /// The desired indexes with copies of two versions.
    fn with_two_versions(&self) -> impl Iterator<Item = (ReplacementState, u32)> {
        self.progress.with_two_versions().filter(move |(_, index)| self.is_desired(*index))
    }

    fn is_desired(&self, index: u32) -> bool {
        if self.desired.is_system() {
            self.lrps().is_desired(&self.key(index))
        } else {
            index < self.desired.instances()
        }
    }

    /// Returns the time at which each index became healthy, oldest first, for the indexes that have not yet been
    /// healthy for `healthy_for`.
    fn unsettled_since(&self) -> impl Iterator<Item = Timestamp> {
        let from = self.at.before(self.rollout.rules.healthy_for());
        let since = self.progress.healthy.range((from, 0)..).map(|(since, _)| *since);
        since.skip_while(move |since| self.is_settled(*since))
    }

    fn is_settled(&self, since: Timestamp) -> bool {
        since.after(self.rollout.rules.healthy_for()) <= self.at
    }

    /// Returns the transition of the whole update that is due now, if any.
    fn due_transition(&self) -> Option<RolloutTransition> {
        let Rollout { rules, stage, waits_since, term, .. } = self.rollout;
        // Without a good version to return to, the update keeps trying.
        let may_fail = self.rollout.good.is_some();
        if may_fail
            && self.moving().next().is_some_and(|(replacement, _)| replacement == ReplacementState::Crashed)
        {
            return Some(self.failure_transition());
        }
        // The rules ask for no canaries, so there is nothing to wait for.
        if *stage == RolloutStage::Canaries && rules.canaries == 0 {
            return Some(RolloutTransition::Promoted);
        }

        let is_done = self.is_done();
        // The update waits for the promotion of its canaries. If too few are left, it goes back to starting them.
        if let Some(since) = waits_since {
            let wait = rules.promote_after();
            let is_due = wait.is_some_and(|wait| self.state.has_waited(*since, wait, self.at));
            if self.canary_count() < self.canaries_max() {
                return Some(RolloutTransition::Canaries);
            }
            return if is_due && is_done { Some(RolloutTransition::Promoted) } else { None };
        }
        if is_done {
            return Some(if *stage == RolloutStage::Canaries {
                RolloutTransition::Waiting
            } else {
                RolloutTransition::Complete
            });
        }

        // A new leader resets the progress deadline.
        if *term != self.state.term() {
            return Some(RolloutTransition::Granted);
        }
        if may_fail && self.is_past_deadline() { Some(self.failure_transition()) } else { None }
    }

    /// Whether no further index became healthy within the limit.
    pub(super) fn is_past_deadline(&self) -> bool {
        self.state.has_waited(self.rollout.progress_at, self.progress_timeout(), self.at)
    }

    /// Builds the failure of the update, with its worst obstacle as the reason.
    fn failure_transition(&self) -> RolloutTransition {
        let with_deadline = |(severity, mut reason, cause): (Severity, String, _)| {
            if severity == Severity::Slow && self.state.allows(versions::V6) {
                let within = duration(self.rollout.rules.within_ms);
                let setting = if self.service().is_some() {
                    "healthy_within"
                } else {
                    "update.within, or healthy_within in compose"
                };
                reason += &format!(" within {within} ({setting})");
            }
            (reason, cause)
        };
        let (reason, cause) = obstacle::worst(self).map(with_deadline).unzip();
        let reason = reason.or_else(|| self.awaited_preparation());
        let reason = reason.as_deref().unwrap_or("no further instance became healthy").into();
        let cause = if self.state.allows(versions::V5) { cause } else { None };
        RolloutTransition::Failed { reason, cause }
    }

    /// Whether all indexes, or all canaries, have the wanted version and have been healthy for long enough.
    fn is_done(&self) -> bool {
        let is_settled = self.unsettled_since().next().is_none();
        match self.rollout.stage {
            RolloutStage::Canaries => {
                let is_moving = self.moving().any(|(replacement, _)| replacement.is_wanted());
                let are_healthy = is_settled && !is_moving && self.canary_count() >= self.canaries_max();
                // Healthy canaries do not fail because the good version is slow to return.
                are_healthy && (!self.is_restoring() || self.is_past_deadline())
            }
            _ => {
                // A rollback to the good version does not wait for `healthy_for`.
                let is_rollback = self.rollout.good == Some(self.rollout.wanted);
                let is_proven = is_settled || (is_rollback && self.state.allows(versions::V4));
                is_proven && self.moving().next().is_none() && self.progress.outdated.is_empty()
            }
        }
    }

    /// Whether the indexes other than the canaries are still returning to the good version from the version of an
    /// abandoned update.
    fn is_restoring(&self) -> bool {
        let is_leaving = |replacement| {
            matches!(replacement, ReplacementState::Retargeted { .. } | ReplacementState::Renewing)
        };
        self.restores_others()
            && (self.moving().any(|(replacement, _)| is_leaving(replacement))
                || self.abandoned().next().is_some())
    }

    fn canaries_max(&self) -> usize {
        self.rollout.rules.canaries.min(self.desired.instances()) as usize
    }

    /// The indexes that have the wanted version.
    fn canary_count(&self) -> usize {
        self.progress.healthy.len() + self.moving().filter(|(replacement, _)| replacement.is_wanted()).count()
    }

    /// Whether an index may keep this version for now. The wanted version is always fine. While canaries are tested,
    /// so is the good version, or any version if there is no good one.
    fn may_keep_version(&self, version: u32) -> bool {
        let Rollout { stage, wanted, good, .. } = self.rollout;
        let suits_non_canary = *stage == RolloutStage::Canaries && good.is_none_or(|good| good == version);
        version == *wanted || suits_non_canary
    }

    /// The version of an index that is not a canary.
    fn non_canary_version(&self) -> u32 {
        let Rollout { stage, wanted, good, .. } = self.rollout;
        if *stage == RolloutStage::Canaries { good.unwrap_or(*wanted) } else { *wanted }
    }

    fn step_for_two_copies(&self, replacement: ReplacementState, index: u32) -> Option<RolloutStep> {
        match replacement {
            ReplacementState::Paired { since } => self.retire_step(self.key(index), since),
            ReplacementState::Retargeted { since } => self.step_after_target_change(self.key(index), since),
            ReplacementState::Crashed
            | ReplacementState::Starting
            | ReplacementState::Renewing
            | ReplacementState::Stopping => None,
        }
    }

    /// The step that ends the old copy of an index, if the new one has been healthy for long enough.
    fn retire_step(&self, key: ActualKey, since: Timestamp) -> Option<RolloutStep> {
        let can_retire = self.is_settled(since) && records::is_replaced(self.lrps(), &key);
        can_retire.then_some(RolloutStep::Retire { key })
    }

    /// Returns the step for an index with copies of two versions, after the wanted version has changed again. If only
    /// the old copy has an acceptable version, it becomes the ordinary one again. Otherwise the old copy ends once the
    /// new one is healthy, and a new one with a wrong version is replaced if it does not run yet.
    fn step_after_target_change(&self, key: ActualKey, since: Timestamp) -> Option<RolloutStep> {
        let group = self.lrps().group(&key)?;
        let new_copy = group.instance.as_ref()?;
        let old_copy = group.evacuating.as_ref()?;
        if self.may_keep_version(old_copy.version) && !self.may_keep_version(new_copy.version) {
            Some(RolloutStep::TakeBack { key })
        } else if new_copy.is_running() {
            self.retire_step(key, since)
        } else if self.may_keep_version(new_copy.version) {
            None
        } else {
            Some(RolloutStep::Renew { key, version: self.non_canary_version() })
        }
    }

    /// Adds the renewals of at most `free_slots` indexes that the update has not reached yet.
    fn add_renewals(&self, free_slots: usize, steps: &mut Vec<RolloutStep>) {
        if self.rollout.stage != RolloutStage::Canaries {
            let version = self.rollout.wanted;
            steps
                .extend(self.outdated().take(free_slots).map(|(_, key)| RolloutStep::Renew { key, version }));
            return;
        }
        let renewing =
            self.moving().filter(|(replacement, _)| *replacement == ReplacementState::Renewing).count();
        let missing_canaries = self.canaries_max().saturating_sub(self.canary_count() + renewing);
        let canaries = free_slots.min(missing_canaries);
        let version = self.rollout.wanted;
        steps.extend(self.outdated().take(canaries).map(|(_, key)| RolloutStep::Renew { key, version }));
        // The other indexes keep their versions, unless they do not run and their version was given up.
        let down =
            self.outdated().skip(canaries).take_while(|(availability, _)| *availability != Availability::Up);
        let down = down.map(|(_, key)| key);
        let given_up =
            down.filter(|key| self.version_of(key).is_some_and(|version| !self.may_keep_version(version)));
        let version = self.non_canary_version();
        steps.extend(given_up.take(free_slots - canaries).map(|key| RolloutStep::Renew { key, version }));
    }

    /// The indexes of other versions in the order of the update.
    fn outdated(&self) -> impl Iterator<Item = (Availability, ActualKey)> {
        self.progress.outdated.iter().map(move |(availability, index)| (*availability, self.key(index.0)))
    }

    fn version_of(&self, key: &ActualKey) -> Option<u32> {
        self.lrps().group(key)?.instance.as_ref().map(|actual| actual.version)
    }

    fn key(&self, index: u32) -> ActualKey {
        ActualKey::new(&self.desired.guid, index)
    }
}
