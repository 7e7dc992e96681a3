//! Plans an update: runs it on a copy of State, in which every instance starts at once and is healthy.
//!
//! The rules are those of the real update. This module adds only the commands of cells and of the leader.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use capstan_types::cluster::PlacementError;

use super::{
    active::ActiveRollout,
    steps::{self, RolloutStep, RolloutTransition},
};
use crate::{
    ids::Incarnation,
    machine::{command::Command, rejection::Rejection, state::State},
    placement::auction::{self, Auction, AuctionWork},
    processes::lrp::{
        actual::{ActualKey, ActualRecord, InstanceKey, InstancePhase, NetInfo, Presence},
        command::{Apply, LrpCommand},
        convergence::STEPS_MAX,
        draft::LrpDraft,
        event::LrpEvent,
        guid::ProcessGuid,
        handle, report, version,
    },
    time::Timestamp,
};

/// An index takes at most five rounds: its old copy stops, it is placed, it starts, it is healthy for long
/// enough, and its old copy ends.
const INDEX_ROUNDS: u32 = 5;
/// The rounds for the update as a whole, and for indexes that it retires or finds between two versions.
const OTHER_ROUNDS: u32 = 25_000;

/// The effect that a manifest would have now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RolloutPlan {
    /// The present version; `None` for a new LRP.
    pub replaces: Option<u32>,
    /// The version that the LRP would get.
    pub version: u32,
    /// The indexes that would get a new instance, in order, up to the first that finds no cell, or until the
    /// update waits for a promotion.
    pub replaced: Vec<u32>,
    /// The most memory that the LRP needs in addition to its present memory, in MiB.
    pub more_memory_mb: u64,
    /// The cells that new instances would get, in order.
    pub cells: Vec<Incarnation>,
    /// The first index that finds no cell, and the reason.
    pub unplaced: Option<(u32, Arc<str>, PlacementError)>,
    pub waits_for_promotion: bool,
    /// The shortest duration, without the starts of instances.
    pub lasts: Duration,
}

/// Predicts the update that `apply` would cause at the log time `at`, by simulating it on a copy of State. The
/// simulation runs one auction for each group of instances that are replaced together.
///
/// # Errors
/// The manifest would be refused.
pub fn plan(state: &State, at: Timestamp, apply: &Apply) -> Result<RolloutPlan, Rejection> {
    let guid = &apply.guid;
    let is_known = state.lrps.desired(guid.as_str()).is_some();
    let present = state.lrps.rollout(guid.as_str()).map_or(version::FIRST, |rollout| rollout.wanted);
    let mut trial = Trial::new(state, at, guid);
    let events = handle(state, at, &LrpCommand::Apply(Arc::new(apply.clone())))?;
    trial.apply_events(events);
    trial.run();
    let rollout = trial.state.lrps.rollout(guid.as_str());
    Ok(RolloutPlan {
        replaces: is_known.then_some(present),
        version: rollout.map_or(present, |rollout| rollout.wanted),
        waits_for_promotion: rollout.is_some_and(|rollout| rollout.waits_since.is_some()),
        replaced: trial.replaced,
        more_memory_mb: u64::try_from(trial.memory_max_mb).unwrap_or(0),
        cells: trial.cells.into_iter().collect(),
        unplaced: trial.unplaced.into_iter().next().map(|(key, message, cause)| (key.index, message, cause)),
        lasts: trial.changed_at.since(at),
    })
}

/// An update on a copy of State, with cells that do everything at once.
struct Trial<'a> {
    guid: &'a ProcessGuid,
    state: State,
    auction: Auction,
    at: Timestamp,
    /// The time of the last change.
    changed_at: Timestamp,
    /// The last number that was generated.
    drawn: u128,
    /// Indexes that waited for a cell when they were noted. Some may wait no longer.
    waiting: Vec<ActualKey>,
    /// Indexes that had found no cell before. The update may give them another version first.
    postponed: Vec<ActualKey>,
    /// Instances that are not healthy yet.
    starting: Vec<(ActualKey, InstanceKey)>,
    /// Instances that have to stop.
    stopping: Vec<(ActualKey, Presence)>,
    replaced: Vec<u32>,
    cells: BTreeSet<Incarnation>,
    /// Indexes that found no cell, with the reasons.
    unplaced: Vec<(ActualKey, Arc<str>, PlacementError)>,
    /// The memory of the LRP's instances, minus their memory at the beginning.
    memory_mb: i64,
    memory_max_mb: i64,
}

impl<'a> Trial<'a> {
    /// Copies `state`, and queues each instance of the LRP for what it needs next: a cell, a start or a stop.
    fn new(state: &State, at: Timestamp, guid: &'a ProcessGuid) -> Self {
        let mut trial = Self {
            guid,
            state: state.clone(),
            auction: Auction::default(),
            at,
            changed_at: at,
            drawn: 0,
            waiting: vec![],
            postponed: vec![],
            starting: vec![],
            stopping: vec![],
            replaced: vec![],
            cells: BTreeSet::new(),
            unplaced: vec![],
            memory_mb: 0,
            memory_max_mb: 0,
        };
        for (key, group) in state.lrps.groups_of(guid) {
            for (presence, actual) in group.records() {
                match (&actual.phase, actual.stopping()) {
                    (_, Some(_)) => trial.stopping.push((key.clone(), presence)),
                    (InstancePhase::Unclaimed { placement_error }, _) if placement_error.is_empty() => {
                        trial.waiting.push(key.clone());
                    }
                    (InstancePhase::Unclaimed { .. }, _) => trial.postponed.push(key.clone()),
                    (InstancePhase::Claimed { instance, .. }, _) => {
                        trial.starting.push((key.clone(), *instance));
                    }
                    (InstancePhase::Running { .. } | InstancePhase::Crashed, _) => {}
                }
            }
        }
        trial
    }

    /// Runs the update until it is over, waits for a promotion, or finds no cell for an index.
    fn run(&mut self) {
        for _ in 0..INDEX_ROUNDS * self.state.lrps.instances(self.guid) + OTHER_ROUNDS {
            // The leader places instances and takes the next steps long before cells have ended others.
            self.place();
            if !self.unplaced.is_empty() && self.stopping.is_empty() {
                return;
            }

            let active = ActiveRollout::find(&self.state, self.guid, self.at);
            let active = active.filter(|active| active.rollout.waits_since.is_none());
            let due_steps = active.as_ref().map(ActiveRollout::steps_if_prepared).unwrap_or_default();
            // An instance that crashed earlier causes this failure, not the update.
            let has_failed = due_steps
                .iter()
                .any(|step| matches!(step, RolloutStep::Turn { turn: RolloutTransition::Failed { .. }, .. }));

            if !due_steps.is_empty() && !has_failed {
                self.execute(&due_steps);
            } else if !self.stopping.is_empty() {
                self.stop();
                // The ended instances may have freed enough room.
                self.waiting.extend(self.unplaced.drain(..).map(|(key, ..)| key));
            } else if !self.starting.is_empty() {
                self.start();
            } else if has_failed {
                return;
            } else if !self.postponed.is_empty() && active.is_some() {
                self.requeue_postponed();
            } else if let Some(next) = active.and_then(|active| active.next_due()) {
                self.at = next;
            } else {
                return;
            }
        }
    }

    fn execute(&mut self, due: &[RolloutStep]) {
        let mut draft = LrpDraft::new(&self.state, self.at);
        let draw = self.draw();
        for step in due.iter().take(STEPS_MAX) {
            steps::execute(&self.state, &mut draft, step, draw);
        }
        self.apply_events(draft.into_events());
    }

    /// Queues the postponed indexes that have the wanted version for the next auction. The other postponed indexes
    /// are dropped, because the update does not need them.
    fn requeue_postponed(&mut self) {
        let lrps = &self.state.lrps;
        let wanted = lrps.rollout(self.guid.as_str()).map(|rollout| rollout.wanted);
        let version_of = |key: &ActualKey| Some(lrps.group(key)?.instance.as_ref()?.version);
        let postponed = std::mem::take(&mut self.postponed).into_iter();
        self.waiting.extend(postponed.filter(|key| version_of(key) == wanted));
    }

    /// Simulates that the cells report the end of all instances that were asked to stop.
    fn stop(&mut self) {
        for (key, presence) in std::mem::take(&mut self.stopping) {
            let actual = self.state.lrps.group(&key).and_then(|group| group.get(presence));
            let Some(instance) = actual.and_then(|actual| actual.instance()) else { continue };
            let end = report::EndedInstance { key: &key, instance, draw: self.draw() };
            self.apply_events(report::stopped(&self.state, self.at, end).unwrap_or_default());
        }
    }

    /// Runs an auction for the waiting indexes that are still unclaimed, and applies its results.
    fn place(&mut self) {
        let keys = std::mem::take(&mut self.waiting);
        let is_unclaimed = |key: &&ActualKey| {
            let actual = self.state.lrps.group(key).and_then(|group| group.instance.as_ref());
            actual.is_some_and(|actual| matches!(actual.phase, InstancePhase::Unclaimed { .. }))
        };
        let waiting = keys.iter().filter(is_unclaimed);
        let work: Vec<AuctionWork> =
            waiting.filter_map(|key| AuctionWork::of_index(&self.state, key)).collect();
        if work.is_empty() {
            return;
        }
        let is_braked = false;
        self.auction.follow(&self.state, is_braked);
        let outcomes = auction::plan(&mut self.auction, work);
        for command in auction::commands(outcomes, || self.draw()) {
            if let Command::Lrp(command) = command {
                self.apply_events(handle(&self.state, self.at, &command).unwrap_or_default());
            }
        }
    }

    /// Simulates that the cells report all starting instances as healthy.
    fn start(&mut self) {
        let net = Arc::new(NetInfo::default());
        for (key, instance) in std::mem::take(&mut self.starting) {
            let events = report::running(&self.state, self.at, &key, instance, &net);
            self.apply_events(events.unwrap_or_default());
        }
    }

    fn draw(&mut self) -> u128 {
        self.drawn += 1;
        self.drawn
    }

    /// Applies events to the simulated State. Tracks the peak of the additional memory, and queues the instances that
    /// have to be placed, started or stopped next.
    fn apply_events(&mut self, events: Vec<LrpEvent>) {
        if !events.is_empty() {
            self.changed_at = self.at;
        }
        for event in events {
            self.state.lrps.apply_to_copy(&event);
            match event {
                LrpEvent::ActualCreated { key, presence, actual } => {
                    self.memory_mb += memory(&actual);
                    if presence == Presence::Ordinary {
                        let is_new = true;
                        self.enqueue(key, &actual, is_new);
                    }
                }
                LrpEvent::ActualChanged { key, before, after, .. } => {
                    self.memory_mb += memory(&after) - memory(&before);
                    self.enqueue(key, &after, before.version != after.version);
                }
                LrpEvent::ActualRemoved { actual, .. } => self.memory_mb -= memory(&actual),
                LrpEvent::StopAsked { key, presence, .. } => self.stopping.push((key, presence)),
                _ => {}
            }
        }
        self.memory_max_mb = self.memory_max_mb.max(self.memory_mb);
    }

    /// Queues an ordinary record for what it needs next: a cell or a start. `is_new` tells whether the update
    /// gives the index another instance.
    fn enqueue(&mut self, key: ActualKey, actual: &ActualRecord, is_new: bool) {
        match &actual.phase {
            InstancePhase::Unclaimed { placement_error } if placement_error.is_empty() => {
                if is_new {
                    self.replaced.push(key.index);
                }
                self.waiting.push(key);
            }
            InstancePhase::Unclaimed { placement_error } => {
                if let Some(cause) = actual.placement_error() {
                    self.unplaced.push((key, placement_error.clone(), cause));
                }
            }
            InstancePhase::Claimed { instance, stopping: None } => {
                self.cells.insert(instance.cell);
                self.starting.push((key, *instance));
            }
            InstancePhase::Claimed { .. } | InstancePhase::Running { .. } | InstancePhase::Crashed => {}
        }
    }
}

/// The memory that an instance takes of its cell.
fn memory(actual: &ActualRecord) -> i64 {
    if actual.instance().is_some() { i64::from(actual.needs.memory_mb) } else { 0 }
}
