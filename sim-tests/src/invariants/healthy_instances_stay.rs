//! Capstan stops a healthy instance only when somebody asked for that, or when its replacement runs.
//!
//! `last_copies_are_kept.rs` guards the instances that have a record. This guards those that lost it with their cell,
//! and those that an update stops before their successors can start. `docs/operations/staying-up.md` has each exception.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use capstan_invariants::verdicts::{excused, judged};
use capstan_model::{
    machine::{command::Command, event::Event, versions::V6},
    processes::lrp::{
        actual::{ActualKey, ActualRecord, StopCause},
        command::LrpCommand,
        event::LrpEvent,
    },
};

use super::Invariant;
use crate::{
    guardian::MISSING_IMAGE,
    instances::{EndedBy, UnitId},
    ledger::Committed,
    oracle::Observation,
};

#[derive(Default)]
pub(crate) struct HealthyInstancesStay {
    /// The last records of instances that the cluster cannot reach, and has no reason to stop.
    unreachable: BTreeMap<UnitId, (ActualKey, Arc<ActualRecord>)>,
    /// Instances that their cells may regard as crashed.
    unwell: BTreeSet<UnitId>,
    /// Instances with the next versions that their cells have pulled.
    prepared: BTreeSet<(u128, u32)>,
}

impl Invariant for HealthyInstancesStay {
    fn name(&self) -> &'static str {
        "a healthy instance stops only on request, or for a replacement"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::Committed(committed) if committed.before.allows(V6) => {
                return self.check_entry(committed);
            }
            Observation::Checked { unit, is_healthy: false } | Observation::UnitRefused { unit } => {
                self.unwell.insert(unit.id());
            }
            Observation::UnitEnded { process, by } if !process.is_check => {
                let id = process.unit.id();
                if *by != EndedBy::Cell {
                    self.unwell.insert(id);
                } else if self.unreachable.contains_key(&id) && !excused(self.unwell.contains(&id)) {
                    return Err(format!("{process} was ended by its cell, and nothing has replaced it"));
                }
            }
            _ => {}
        }
        Ok(())
    }
}

impl HealthyInstancesStay {
    /// Notes pulled images and the healthy instances that lose their record with their cell, and forgets those that
    /// have a reason to stop. Fails if an update stops an instance before its cell has pulled the next image.
    fn check_entry(&mut self, committed: &Committed) -> Result<(), String> {
        for (command, _) in &committed.commands {
            if let Command::Lrp(LrpCommand::Prepared { instance, version, error: None, .. }) = command {
                self.prepared.insert((instance.instance_guid, *version));
            }
        }
        for event in &committed.events {
            match event {
                Event::Lrp(LrpEvent::ActualRemoved { key, actual, .. }) if actual.is_serving() => {
                    let lost = actual.instance().filter(|it| !committed.after.lrps.is_present(it.cell));
                    if let Some(instance) = lost {
                        let id = UnitId::Instance(instance.instance_guid);
                        self.unreachable.insert(id, (key.clone(), actual.clone()));
                    }
                }
                Event::Lrp(LrpEvent::StopAsked { key, cause: StopCause::Renewed, .. })
                    if self.has_pulled(committed, key) == Some(false) =>
                {
                    return Err(format!(
                        "at {} {key} has to stop before its cell has the next image",
                        committed.index
                    ));
                }
                _ => {}
            }
        }
        self.unreachable.retain(|_, (key, actual)| {
            !was_asked_to_stop(committed, key, actual) && !is_replaced(committed, key, actual)
        });
        Ok(())
    }

    /// Returns whether the cell of an instance has pulled the image of the wanted version. Returns `None` if it need
    /// not pull before it stops the instance. It must do so only if the instance is serving and has volumes, and the
    /// wanted version is untried, uses an image, and has the same volumes.
    fn has_pulled(&self, Committed { before, after, .. }: &Committed, key: &ActualKey) -> Option<bool> {
        let old = before
            .lrps
            .group(key)?
            .instance
            .as_ref()
            .filter(|old| old.is_serving() && !old.volumes().is_empty())?;
        let instance = old.instance()?;
        let rollout = before.lrps.rollout(key.guid.as_str())?;
        let next = before.lrps.program(&key.guid, rollout.wanted)?.definition;
        let is_untried = rollout.good? != rollout.wanted
            && after.lrps.rollout(key.guid.as_str())?.wanted == rollout.wanted;
        let needs_pull = next.rootfs.starts_with("docker:") && next.bindings()?.volumes == old.volumes();
        let can_pull = before.lrps.cell_of(instance.cell)?.rootfs.runs_images()
            && before.allows_on(instance.cell.node, V6);
        // A cell may wrongly report a pull as successful.
        let is_reported = self.prepared.contains(&(instance.instance_guid, rollout.wanted));
        let must_pull_first = is_untried && needs_pull && can_pull;
        if must_pull_first { Some(is_reported && *next.rootfs != *MISSING_IMAGE) } else { None }
    }
}

/// Whether an instance has a reason to stop: a kill, a removal, a smaller number of instances, an update, a label, a
/// drain, or the removal of its node.
fn was_asked_to_stop(committed: &Committed, key: &ActualKey, actual: &ActualRecord) -> bool {
    judged();
    let state = &committed.after;
    let Some(instance) = actual.instance() else { return true };
    let Some(desired) = state.lrps.desired(key.guid.as_str()) else { return true };
    let node = instance.cell.node;
    let is_killed = committed.commands.iter().any(
        |(command, _)| matches!(command, Command::Lrp(LrpCommand::Kill { key: killed, .. }) if killed == key),
    );
    let is_retired = committed.events.iter().any(|event| match event {
        Event::Lrp(LrpEvent::DesiredRemoved(removed)) => removed.guid == key.guid,
        Event::Lrp(LrpEvent::DesiredChanged { after, .. }) => {
            after.guid == key.guid && !after.is_system() && key.index >= after.instances()
        }
        _ => false,
    });
    let next = state.lrps.group(key).and_then(|group| group.instance.as_ref());
    let is_updated = next.is_some_and(|next| next.version != actual.version || next.stopping().is_some());
    let takes_no_work = state.record(node).is_none_or(|record| record.draining || record.leaving)
        || !state.matches(node, desired.definition.selector());
    let must_leave_node = state.is_gone(node) || (desired.is_system() && takes_no_work);
    is_killed || is_retired || is_updated || must_leave_node
}

/// Whether the instance `actual` is replaced. That is so if its index has a running instance again, if a successor was
/// placed beside its local data, or if another index got its address.
fn is_replaced(committed: &Committed, key: &ActualKey, actual: &ActualRecord) -> bool {
    let has_data = actual.bindings.as_ref().is_some_and(|bindings| bindings.has_local_data());
    let replaces = |next: &ActualRecord| {
        let is_placed_beside_data = has_data && next.instance().is_some();
        next.is_running() || is_placed_beside_data
    };
    let is_other = |next: &ActualRecord| next.instance() != actual.instance();
    let is_address_reassigned = committed.events.iter().any(|event| match event {
        Event::Lrp(LrpEvent::Attached { key: event_key, attachment }) if event_key != key => {
            actual.attachment.as_ref().is_some_and(|own| own.address == attachment.address)
        }
        Event::Lrp(
            LrpEvent::ActualChanged { key: event_key, after: next, .. }
            | LrpEvent::ActualRemoved { key: event_key, actual: next, .. },
        ) => event_key == key && is_other(next) && replaces(next),
        _ => false,
    });
    is_address_reassigned
        || committed
            .after
            .lrps
            .group(key)
            .is_some_and(|group| group.records().any(|(_, next)| replaces(next)))
}
