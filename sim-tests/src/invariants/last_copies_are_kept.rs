//! P3: the cluster starts another copy of an instance before an evacuating cell or an update gives up the
//! last healthy one.

use std::collections::{BTreeMap, BTreeSet};

use capstan_invariants::verdicts::{excused, judged};
use capstan_model::{
    ids::Incarnation,
    machine::{command::Command, event::Event, state::State},
    processes::lrp::{
        actual::{ActualKey, ActualRecord, InstanceKey, InstancePhase},
        command::LrpCommand,
        event::LrpEvent,
    },
};

use super::Invariant;
use crate::{
    instances::{EndedBy, Unit},
    ledger::Committed,
    net::Place,
    oracle::Observation,
};

/// The records drop a healthy instance only if it is gone, its cell is gone, or another copy runs. No cell
/// ends an instance that the records want.
#[derive(Default)]
pub(crate) struct LastCopiesAreKept {
    /// Recorded instances that no command has stopped.
    wanted: BTreeSet<u128>,
    /// Instances that could not start a process.
    incomplete: BTreeSet<u128>,
    /// The successful health checks in a row of each instance that has checks, by machine. A node may miss one success,
    /// because a timeout or a pause comes first.
    successes: BTreeMap<Place, BTreeMap<u128, u32>>,
}

impl Invariant for LastCopiesAreKept {
    fn name(&self) -> &'static str {
        "a healthy instance is given up only when it is gone, or another one runs"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::Committed(committed) => self.check_entry(committed),
            Observation::UnitStarted { process } => {
                let has_health_checks = process.is_check || process.listens;
                if has_health_checks && let Unit::Instance { instance, .. } = &process.unit {
                    // Starts the count at zero, which marks the instance as one with health checks.
                    self.successes_of(instance);
                }
                Ok(())
            }
            Observation::Checked { unit: Unit::Instance { instance, .. }, is_healthy } => {
                let count = self.successes_of(instance);
                *count = if *is_healthy { *count + 1 } else { 0 };
                Ok(())
            }
            Observation::Paused { node } | Observation::Crashed { node, .. } => {
                for count in self.successes.entry(*node).or_default().values_mut() {
                    *count = 0;
                }
                Ok(())
            }
            Observation::UnitRefused { unit: Unit::Instance { instance, .. } } => {
                self.incomplete.insert(instance.instance_guid);
                Ok(())
            }
            Observation::UnitEnded { process, by: EndedBy::Cell } => match &process.unit {
                Unit::Instance { instance, .. }
                    if self.wanted.contains(&instance.instance_guid) && !excused(self.may_fail(instance)) =>
                {
                    Err(format!("{process} was ended by its cell, and is wanted"))
                }
                _ => Ok(()),
            },
            _ => Ok(()),
        }
    }
}

impl LastCopiesAreKept {
    /// Returns the count of successful health checks in a row. The first call starts it at zero.
    fn successes_of(&mut self, instance: &InstanceKey) -> &mut u32 {
        self.successes.entry(instance.cell.node.0).or_default().entry(instance.instance_guid).or_default()
    }

    /// Whether its cell may regard an instance as incomplete or unhealthy. It takes two successful checks in a row to
    /// rule that out, because a node may miss one.
    fn may_fail(&self, InstanceKey { instance_guid, cell }: &InstanceKey) -> bool {
        let successes = self.successes.get(&cell.node.0).and_then(|all| all.get(instance_guid));
        self.incomplete.contains(instance_guid) || successes.is_some_and(|count| *count < 2)
    }

    fn forget(&mut self, actual: &ActualRecord) {
        if let Some(instance) = actual.instance() {
            self.wanted.remove(&instance.instance_guid);
        }
    }

    /// Updates the set of wanted instances from an entry. Fails if the entry drops the record of a healthy instance
    /// without one of the reasons of [`may_be_given_up`].
    fn check_entry(&mut self, committed: &Committed) -> Result<(), String> {
        // The healthy instances that leave their records, each with the position of that event.
        let mut given_up = Vec::new();
        for (at, event) in committed.events.iter().enumerate() {
            let Event::Lrp(event) = event else { continue };
            match event {
                LrpEvent::ActualCreated { actual, .. } => self.wanted.extend(wanted_guid(actual)),
                LrpEvent::ActualChanged { key, before, after, .. } => {
                    self.wanted.extend(wanted_guid(after));
                    if before.instance() != after.instance() {
                        self.forget(before);
                        given_up.extend(healthy_instance(before).map(|instance| (at, key, instance)));
                    }
                }
                LrpEvent::ActualRemoved { key, actual, .. } => {
                    self.forget(actual);
                    given_up.extend(healthy_instance(actual).map(|instance| (at, key, instance)));
                }
                LrpEvent::StopAsked { key, presence, .. } => {
                    let group = committed.after.lrps.group(key);
                    if let Some(actual) = group.and_then(|group| group.get(*presence)) {
                        self.forget(actual);
                    }
                }
                _ => {}
            }
        }

        // When the incarnation of a cell ends, its pinned instances and those with their own volumes are no longer
        // wanted. If the cell was unreachable, that holds for all its instances. Forget them now, because the node
        // may return before convergence has removed their records.
        let lrps = &committed.after.lrps;
        let records = lrps.groups().flat_map(|(_, group)| group.records()).map(|(_, actual)| actual);
        for actual in records {
            let Some(InstanceKey { cell, .. }) = actual.instance() else { continue };
            let is_pinned = actual.bindings.as_ref().is_some_and(|it| it.outlasts_silence());
            if lrps.host_of(cell).is_none() && (is_pinned || was_unreachable(committed, cell)) {
                self.forget(actual);
            }
        }

        for (at, key, instance) in given_up {
            judged();
            if let Some(actual) = record_of(&committed.after, key, instance) {
                // The instance was not given up: it has only moved to another record of its index.
                self.wanted.extend(wanted_guid(actual));
            } else if !may_be_given_up(committed, key, instance)
                && !ends_other_healthy_copy(&committed.events[at..], key, instance)
            {
                return Err(format!(
                    "at {} {instance:?} of {key} is given up: {:?}",
                    committed.index, committed.events
                ));
            }
        }
        Ok(())
    }
}

/// Whether a cell that this entry removes was unreachable at the time. The entry's last change of the cell decides, or
/// else the state before the entry.
fn was_unreachable(committed: &Committed, cell: Incarnation) -> bool {
    let last = committed.events.iter().rev().find_map(|event| match event {
        Event::Lrp(LrpEvent::CellChanged(current)) if current.incarnation == cell => Some(&**current),
        _ => None,
    });
    last.or_else(|| committed.before.lrps.cell_of(cell)).is_some_and(|cell| cell.silent)
}

fn wanted_guid(actual: &ActualRecord) -> Option<u128> {
    let instance = actual.instance()?;
    if actual.stopping().is_none() { Some(instance.instance_guid) } else { None }
}

fn healthy_instance(actual: &ActualRecord) -> Option<InstanceKey> {
    if actual.is_running() { actual.instance() } else { None }
}

/// The record of an instance, also if another incarnation of its node has continued it.
fn record_of<'a>(state: &'a State, key: &ActualKey, instance: InstanceKey) -> Option<&'a ActualRecord> {
    let has_same_guid = |actual: &&ActualRecord| {
        actual.instance().is_some_and(|other| other.instance_guid == instance.instance_guid)
    };
    state.lrps.group(key)?.records().map(|(_, actual)| &**actual).find(has_same_guid)
}

/// Whether one of `events` changes or removes a healthy copy of the index `key`, other than the instance `gone`.
fn ends_other_healthy_copy(events: &[Event], key: &ActualKey, gone: InstanceKey) -> bool {
    events.iter().any(|event| match event {
        Event::Lrp(
            LrpEvent::ActualChanged { key: event_key, before, .. }
            | LrpEvent::ActualRemoved { key: event_key, actual: before, .. },
        ) => {
            event_key == key
                && healthy_instance(before).is_some_and(|other| other.instance_guid != gone.instance_guid)
        }
        _ => false,
    })
}

/// Whether a healthy instance may lose its record: it is reported gone, its cell is gone, it makes way for a successor
/// that needs its data, or another instance of its index has become healthy, in this entry or before.
fn may_be_given_up(committed: &Committed, key: &ActualKey, gone: InstanceKey) -> bool {
    let is_reported_ended = committed.commands.iter().any(|(command, reply)| match command {
        Command::Lrp(LrpCommand::Crashed { instance, .. } | LrpCommand::Stopped { instance, .. }) => {
            *instance == gone && reply.is_ok()
        }
        _ => false,
    });

    let is_replaced = committed.events.iter().any(|event| match event {
        Event::Lrp(LrpEvent::ActualChanged { key: event_key, after, .. }) => {
            event_key == key
                && matches!(after.phase, InstancePhase::Running { instance, .. } if instance != gone)
        }
        _ => false,
    });

    let is_other = |instance: InstanceKey| instance.instance_guid != gone.instance_guid;
    let runs_other = |state: &State| {
        let Some(group) = state.lrps.group(key) else { return false };
        group.records().filter_map(|(_, actual)| healthy_instance(actual)).any(is_other)
    };
    // A later command of the entry may have stopped the other copy, or removed its LRP.
    let is_stopped = committed.events.iter().any(
        |event| matches!(event, Event::Lrp(LrpEvent::StopAsked { key: event_key, .. }) if event_key == key),
    );
    let is_other_dismissed = is_stopped || !committed.after.lrps.is_desired(key);
    let has_other = runs_other(&committed.after) || (runs_other(&committed.before) && is_other_dismissed);

    // Its node may have announced a restart later in the same entry, which makes the cell present again.
    let fell_silent = committed.events.iter().any(|event| {
        matches!(event, Event::Lrp(LrpEvent::CellChanged(cell)) if cell.incarnation == gone.cell && cell.silent)
    });
    let is_cell_gone = fell_silent
        || [&committed.before, &committed.after].iter().any(|state| !state.lrps.is_present(gone.cell));

    // The next instance on the same cell needs its data.
    let has_data = |actual: &ActualRecord| {
        actual.bindings.as_ref().is_some_and(|it| it.has_local_data() || !it.volumes.is_empty())
    };
    let next = committed.after.lrps.group(key).and_then(|group| group.instance.as_deref());
    let successor = next.filter(|next| !next.overlaps()).and_then(ActualRecord::instance);
    let is_succeeded_on_node =
        successor.is_some_and(|successor| is_other(successor) && successor.cell.node == gone.cell.node);
    let old = record_of(&committed.before, key, gone);
    let makes_way = is_succeeded_on_node && (next.is_some_and(has_data) || old.is_some_and(has_data));

    is_reported_ended || makes_way || is_replaced || has_other || is_cell_gone
}
