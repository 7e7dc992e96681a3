//! A record changes its phase only as allowed, under the next tag, and a new record has an epoch of its own.

use std::{collections::BTreeSet, sync::Arc};

use capstan_model::{
    ids::NodeId,
    machine::{event::Event, versions::V6},
    processes::lrp::{
        actual::{ActualKey, ActualRecord, InstancePhase, Presence},
        crash::Restarts,
        event::LrpEvent,
    },
};

use crate::{Committed, Invariant, verdicts::judged};

/// The allowed changes, written down independently of the model.
#[derive(Default)]
pub(crate) struct RecordsChangeLegally {
    epochs: BTreeSet<(ActualKey, u128)>,
    /// The healthy instances whose records were removed, with their nodes and versions.
    removed: BTreeSet<(u128, NodeId, u32)>,
}

impl Invariant for RecordsChangeLegally {
    fn name(&self) -> &'static str {
        "a record changes its phase only as allowed, under the next tag"
    }

    /// Checks each record that the entry creates or changes. From version 6, also remembers the serving instances that
    /// it removes, because they may return with their node.
    fn observe(&mut self, committed: &Committed) -> Result<(), String> {
        for event in &committed.events {
            let violation = match event {
                Event::Lrp(LrpEvent::ActualCreated { key, presence, actual }) => {
                    let continues_instance = *presence == Presence::Ordinary
                        && (was_evacuating(committed, key, actual) || self.has_returned(actual));
                    // Such a record starts as running, so the rules for a new evacuating record apply.
                    let judged_as = if continues_instance { Presence::Evacuating } else { *presence };
                    self.creation_violation(key, judged_as, actual)
                }
                Event::Lrp(LrpEvent::ActualChanged { before, after, .. }) => change_violation(before, after),
                Event::Lrp(LrpEvent::ActualRemoved { actual, .. })
                    if actual.is_serving() && committed.before.allows(V6) =>
                {
                    self.removed.extend(identity(actual));
                    None
                }
                _ => None,
            };
            if let Some(violation) = violation {
                return Err(format!("at {}: {violation}: {event:?}", committed.index));
            }
        }
        Ok(())
    }
}

/// The guid, node and version of the record's instance.
fn identity(actual: &ActualRecord) -> Option<(u128, NodeId, u32)> {
    actual.instance().map(|instance| (instance.instance_guid, instance.cell.node, actual.version))
}

impl RecordsChangeLegally {
    /// Whether a new record continues an instance whose node was unreachable. Takes that instance out of `removed`.
    fn has_returned(&mut self, actual: &ActualRecord) -> bool {
        identity(actual).is_some_and(|identity| self.removed.remove(&identity))
    }

    /// Records the epoch of a new record. Returns what is wrong with the record, if anything.
    fn creation_violation(
        &mut self,
        key: &ActualKey,
        presence: Presence,
        actual: &Arc<ActualRecord>,
    ) -> Option<&'static str> {
        let is_new = self.epochs.insert((key.clone(), actual.tag.epoch));
        let is_legal_start = match presence {
            Presence::Ordinary => {
                matches!(&actual.phase, InstancePhase::Unclaimed { placement_error } if placement_error.is_empty())
                    && (actual.crash_count, actual.tag.index) == (0, 0)
            }
            Presence::Evacuating => {
                matches!(actual.phase, InstancePhase::Running { stopping: None, .. }) && actual.tag.index == 1
            }
        };
        match (is_new, is_legal_start) {
            (false, _) => Some("its epoch is not new"),
            (true, false) => Some("a new record has another phase, count or tag"),
            (true, true) => None,
        }
    }
}

/// Whether a new record continues the old copy of its index, because an update was taken back.
fn was_evacuating(committed: &Committed, key: &ActualKey, actual: &ActualRecord) -> bool {
    committed.events.iter().any(|event| match event {
        Event::Lrp(LrpEvent::ActualRemoved {
            key: removed_key,
            presence: Presence::Evacuating,
            actual: copy,
        }) => removed_key == key && copy.instance().is_some() && copy.instance() == actual.instance(),
        _ => false,
    })
}

/// Returns what is wrong with a change of a record, if anything.
fn change_violation(before: &ActualRecord, after: &ActualRecord) -> Option<&'static str> {
    // An update gives an index another definition. The index then waits for a cell again.
    let is_renewed = before.version != after.version;
    let keeps_domain_and_needs = is_renewed || (&before.domain, before.needs) == (&after.domain, after.needs);
    let has_next_tag = after.tag.epoch == before.tag.epoch && after.tag.index == before.tag.index + 1;
    let may_follow = match (&before.phase, &after.phase) {
        (_, InstancePhase::Unclaimed { placement_error }) if is_renewed => {
            placement_error.is_empty() && after.crash_count == 0 && before.stopping().is_none()
        }
        _ if is_renewed => false,
        // Restarted in place.
        (InstancePhase::Claimed { stopping: None, .. }, same) if before.phase == *same => {
            after.crash_count > before.crash_count
        }
        (InstancePhase::Unclaimed { .. }, InstancePhase::Claimed { stopping: None, .. }) => true,
        (InstancePhase::Unclaimed { .. }, InstancePhase::Unclaimed { placement_error }) => {
            let notes_first_run = Restarts::of(after).has_run && !Restarts::of(before).has_run;
            !placement_error.is_empty() || notes_first_run
        }
        (
            InstancePhase::Claimed { instance: old_instance, stopping: None }
            | InstancePhase::Running { instance: old_instance, stopping: None, .. },
            InstancePhase::Running { instance: new_instance, stopping: None, .. },
        )
        | (
            InstancePhase::Running { instance: old_instance, stopping: Some(_), .. },
            InstancePhase::Claimed { instance: new_instance, stopping: Some(_) },
        ) => old_instance == new_instance,
        (
            InstancePhase::Claimed { stopping: None, .. }
            | InstancePhase::Running { stopping: None, .. }
            | InstancePhase::Crashed,
            InstancePhase::Unclaimed { placement_error },
        ) => placement_error.is_empty(),
        (
            InstancePhase::Claimed { stopping: None, .. } | InstancePhase::Running { stopping: None, .. },
            InstancePhase::Crashed,
        ) => true,
        _ => false,
    };
    judged();
    if !keeps_domain_and_needs || !has_next_tag {
        return Some("the domain or needs changed, or the tag is not the next");
    }
    if !may_follow {
        return Some("the new phase cannot follow the old one");
    }
    None
}
