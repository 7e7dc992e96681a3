//! An update replaces only instances of other versions, few at a time, and gives up an old copy only when the
//! new one has been healthy for long enough. So a revert touches no instance of the good version.

use capstan_invariants::{may_run, verdicts::judged};
use capstan_model::{
    ids::Incarnation,
    machine::{command::Command, event::Event, state::State},
    processes::lrp::{
        actual::{ActualKey, ActualRecord, Group, Presence, StopCause},
        command::LrpCommand,
        event::LrpEvent,
        guid::ProcessGuid,
        rollout::{ReplacementOrder, Rollout, RolloutStage},
    },
};

use super::Invariant;
use crate::{ledger::Committed, oracle::Observation};

#[derive(Default)]
pub(crate) struct UpdatesKeepCopies;

impl Invariant for UpdatesKeepCopies {
    fn name(&self) -> &'static str {
        "an update ends no copy of the wanted version, and others only after a new one has proved itself"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        let Observation::Committed(committed) = observation else { return Ok(()) };
        for event in &committed.events {
            let found = match event {
                Event::Lrp(LrpEvent::ActualCreated { key, presence: Presence::Evacuating, actual }) => {
                    check_renewal(committed, key, actual)
                }
                Event::Lrp(LrpEvent::ActualChanged { key, presence: Presence::Ordinary, before, after })
                    if before.version != after.version =>
                {
                    check_version_change(committed, key, after)
                }
                Event::Lrp(LrpEvent::StopAsked { key, presence, cause: StopCause::Renewed }) => {
                    let group = committed.after.lrps.group(key);
                    let stopped = group.and_then(|group| group.get(*presence));
                    // If the instance has also ended in this entry, the record now belongs to its successor.
                    let stopped = stopped.filter(|actual| actual.stopping().is_some());
                    stopped.and_then(|actual| wrongly_replaced(committed, key, actual))
                }
                Event::Lrp(LrpEvent::ActualRemoved { key, presence: Presence::Evacuating, actual }) => {
                    check_retirement(committed, key, actual)
                }
                _ => None,
            };
            if let Some(found) = found {
                return Err(format!("at {} {found}: {event:?}", committed.index));
            }
        }
        Ok(())
    }
}

/// Returns the rollout of an LRP, if its wanted version stays the same throughout the entry. Other entries are not
/// checked, because the result would depend on the order of their commands.
fn steady_rollout<'a>(committed: &'a Committed, guid: &ProcessGuid) -> Option<&'a Rollout> {
    let wanted = committed.before.lrps.rollout(guid.as_str())?.wanted;
    let mut changes = committed.events.iter().filter_map(|event| match event {
        Event::Lrp(LrpEvent::RolloutChanged { guid: changed, new_value }) if changed == guid => {
            Some(new_value)
        }
        _ => None,
    });
    let is_steady =
        changes.all(|new_value| new_value.as_ref().is_some_and(|new_value| new_value.wanted == wanted));
    if !is_steady {
        return None;
    }
    committed.after.lrps.rollout(guid.as_str()).map(|rollout| &**rollout)
}

/// Checks a running instance that gets a successor without a drain, which only an update does. Returns the violation if
/// too many indexes are replaced at once, or if the instance has the wanted version.
fn check_renewal(committed: &Committed, key: &ActualKey, actual: &ActualRecord) -> Option<String> {
    let rollout = steady_rollout(committed, &key.guid)?;
    // An old copy that a revert takes back must leave a node whose labels have changed meanwhile.
    let has_labels = may_run(&committed.after, key, actual, actual.instance()?.cell.node);
    if !has_labels || !is_undisturbed(committed, actual) {
        return None;
    }
    let lrps = &committed.after.lrps;
    let groups = lrps.groups_of(&key.guid).filter(|(key, _)| lrps.is_desired(key));
    let in_progress = groups.filter(|(_, group)| is_in_progress(&committed.after, rollout, group)).count();
    let before = committed.before.lrps.rollout(key.guid.as_str());
    let at_once = before.map_or(0, |before| before.rules.at_once).max(rollout.rules.at_once);
    judged();
    if in_progress > at_once as usize {
        return Some(format!("{in_progress} indexes are replaced at once, and not {at_once}"));
    }
    wrongly_replaced(committed, key, actual)
}

/// Whether an index has a new copy of the wanted version beside an old one, and not because of a drain.
fn is_in_progress(state: &State, rollout: &Rollout, group: &Group) -> bool {
    let (Some(new), Some(old)) = (&group.instance, &group.evacuating) else { return false };
    let is_drained = old.instance().is_some_and(|instance| is_drained(state, instance.cell));
    let is_replaced = new.version == rollout.wanted && old.version != rollout.wanted;
    is_replaced && old.stopping().is_none() && !is_drained
}

/// Checks an instance that an update replaces. Returns a violation if it already has the wanted version.
fn wrongly_replaced(committed: &Committed, key: &ActualKey, actual: &ActualRecord) -> Option<String> {
    let rollout = steady_rollout(committed, &key.guid)?;
    if actual.version != rollout.wanted {
        return None;
    }
    Some(format!("an instance of the wanted version {} is replaced", rollout.wanted))
}

/// Checks an index whose record changes to another version. Returns a violation if an old copy of the wanted version
/// still runs there, because the update must keep that copy instead of starting a new one.
fn check_version_change(committed: &Committed, key: &ActualKey, new: &ActualRecord) -> Option<String> {
    let rollout = steady_rollout(committed, &key.guid)?;
    let copy = committed.after.lrps.group(key)?.evacuating.as_ref()?;
    let both_have_wanted_version = copy.version == rollout.wanted && new.version == rollout.wanted;
    let continues = both_have_wanted_version && copy.stopping().is_none() && is_undisturbed(committed, copy);
    continues.then(|| format!("a copy of the wanted version {} runs, and another one starts", rollout.wanted))
}

/// Checks the removal of an old copy during an update. Returns the violation if it has the wanted version and no
/// replacement, or if the new copy has not been healthy for long enough.
fn check_retirement(committed: &Committed, key: &ActualKey, old: &ActualRecord) -> Option<String> {
    let before = &committed.before.lrps;
    let after = &committed.after.lrps;
    let rollout_before = before.rollout(key.guid.as_str()).filter(|rollout| rollout.is_active())?;
    let current = steady_rollout(committed, &key.guid)?;
    let gone = old.instance()?;
    if !after.is_desired(key) || old.stopping().is_some() {
        return None;
    }

    // The update is not to blame if the copy has ended, continues in the other record, is moved, or makes way.
    let is_reported = committed.commands.iter().any(|(command, reply)| match command {
        Command::Lrp(LrpCommand::Crashed { instance, .. } | LrpCommand::Stopped { instance, .. }) => {
            *instance == gone && reply.is_ok()
        }
        _ => false,
    });
    let former = before.group(key)?.instance.as_ref()?;
    let new = after.group(key)?.instance.as_ref()?;
    // After a revert, the copy may become the instance again, and then leave a node whose labels have changed.
    let mut remaining = after.group(key)?.records().filter_map(|(_, actual)| actual.instance());
    let is_same = remaining.any(|instance| instance.instance_guid == gone.instance_guid);
    let is_moved = [old, &**former, &**new].iter().any(|actual| !is_undisturbed(committed, actual));
    // A new copy on the same cell needs the data of the old one.
    let makes_way = new.instance().is_some_and(|instance| instance.cell.node == gone.cell.node)
        && old.bindings.as_ref().is_some_and(|bindings| bindings.has_local_data());
    if is_reported || is_same || is_moved || makes_way {
        return None;
    }

    judged();
    let has_run = new.is_running() || becomes_healthy(committed, key);
    let is_replaced = has_run && new.version == current.wanted;
    // Beside the canaries, instances may get the good version back. After a failure, the newer copy stays.
    let is_final = matches!(current.stage, RolloutStage::Rolling | RolloutStage::Complete);
    if old.version == current.wanted && !is_replaced && is_final {
        return Some(format!("a copy of the wanted version {} is given up", current.wanted));
    }

    let starts_first =
        [rollout_before.rules, current.rules].iter().all(|rules| rules.order == ReplacementOrder::StartFirst);
    let healthy_for = rollout_before.rules.healthy_for().min(current.rules.healthy_for());
    let was_healthy_for = committed.after.log_time().since(new.since);
    let must_wait_for_health = starts_first && current.stage != RolloutStage::Halted;
    let runs_other_version = new.is_running() && new.version != old.version;
    if must_wait_for_health && runs_other_version && was_healthy_for < healthy_for {
        return Some(format!(
            "the new copy was healthy for {was_healthy_for:?}, and not for {healthy_for:?}"
        ));
    }
    None
}

/// Whether the instance of an index becomes healthy in this entry. A later command of the entry may kill it.
fn becomes_healthy(committed: &Committed, key: &ActualKey) -> bool {
    committed.events.iter().any(|event| match event {
        Event::Lrp(LrpEvent::ActualChanged { key: changed, presence: Presence::Ordinary, before, after }) => {
            changed == key && !before.is_running() && after.is_running()
        }
        _ => false,
    })
}

/// Whether the instance has no reason to move in this entry: its cell is present and undrained both before and after
/// it, and the entry neither relabels the node nor rebalances instances.
fn is_undisturbed(committed: &Committed, actual: &ActualRecord) -> bool {
    let Some(instance) = actual.instance() else { return true };
    let states = [&committed.before, &committed.after];
    let is_relabelled =
        |event: &Event| matches!(event, Event::LabelsChanged { node, .. } if *node == instance.cell.node);
    let is_rebalance =
        |(command, _): &(Command, _)| matches!(command, Command::Lrp(LrpCommand::Rebalance { .. }));
    !committed.events.iter().any(is_relabelled)
        && !committed.commands.iter().any(is_rebalance)
        && states
            .iter()
            .all(|state| state.lrps.is_present(instance.cell) && !is_drained(state, instance.cell))
}

/// Whether a cell is drained. That of a restarting node is not, because its instances continue.
fn is_drained(state: &State, cell: Incarnation) -> bool {
    state.lrps.cell_of(cell).is_some_and(|cell| cell.evacuating)
}
