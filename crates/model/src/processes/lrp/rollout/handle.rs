//! Decides on the commands of owners about versions and updates.

use std::sync::Arc;

use super::{Rollout, RolloutStage, Rules, UpdateStep, change::Change};
use crate::{
    ingress::{declared::HOSTS, routes},
    machine::{rejection::Rejection, reply::CommandOutput, state::State, versions},
    processes::lrp::{
        Lrps,
        command::{Apply, Desire, LrpCommand, OfVersion},
        definition::{MutableFields, Update},
        desired::DesiredRecord,
        draft::LrpDraft,
        event::LrpEvent,
        guid::ProcessGuid,
        handle::{self, LrpDecision},
        version::{self, LrpVersion, Program},
    },
    time::Timestamp,
};

/// Creates an LRP from a manifest, or updates it. A manifest that equals the wanted or the good version
/// creates no new one. So an update that is taken back touches no instance that still has the good version.
pub(in crate::processes::lrp) fn apply(state: &State, at: Timestamp, apply: &Apply) -> LrpDecision {
    let Apply { guid, definition, health, changeable, rules, if_version, by, draw, label, request } = apply;
    if state.certificates.config().is_some() {
        routes::check(state, apply)?;
    }
    let Some(desired) = state.lrps.desired(guid.as_str()) else { return create(state, at, apply) };
    check_version(state, guid, *if_version)?;
    if mutant!("older-apply-wins") && state.lrps.indexes.updates.contains_key(guid) {
        return Ok(vec![]);
    }

    let old_count = desired.instances();
    let new_count = changeable.instances.unwrap_or(old_count);
    if desired.is_system() != definition.everywhere.is_some() {
        return Err(Rejection::LrpKindChanged { guid: guid.clone() });
    }
    handle::check_instances(state, guid, definition, old_count, new_count)?;
    handle::check_definition(state, guid, definition, new_count)?;

    let mut draft = LrpDraft::new(state, at);
    let mut change = open_change(state, &mut draft, desired, *draw);
    change.rollout.rules = *rules;
    change.rollout.request = *request;

    let program = Program { definition: definition.clone(), health: health.clone() };
    let mut reusable_versions = [Some(change.rollout.wanted), change.rollout.good].into_iter().flatten();
    let comparable =
        |program: Program| if state.allows(versions::V5) { program.with_sorted_env() } else { program };
    let requested_program = Some(comparable(program.clone()));
    let equal_version =
        reusable_versions.find(|version| change.program(*version).map(comparable) == requested_program);
    let target = equal_version.unwrap_or_else(|| change.add_version(program, by, label.clone()));
    change.relabel(target, label);

    let is_halted = change.rollout.stage == RolloutStage::Halted;
    let begins_update =
        is_halted || target != change.rollout.wanted || state.lrps.rollout(guid.as_str()).is_none();
    sometimes!("a newer manifest replaces an unfinished update", begins_update && change.rollout.is_active());
    if begins_update {
        // Save the hosts of the good version, so that a revert can restore them.
        if state.certificates.config().is_some() && change.rollout.good == Some(change.rollout.wanted) {
            change.rollout.good_hosts = desired.changeable.routes.get(HOSTS).cloned();
            change.rollout.good_hosts_have_options = desired.changeable.has_route_options;
        }
        change.begin(target, changeable, None);
    } else {
        change.redefine(target, changeable);
        change.save();
        if state.allows(versions::V4) {
            change.retry_crashed();
        }
    }

    handle::scale(change.draft, guid, old_count, new_count, *draw);
    if begins_update {
        change.report(target, UpdateStep::Begun { by: by.clone() });
    }
    Ok(draft.into_events())
}

/// Creates an LRP from a manifest, and begins the update to its first version.
fn create(state: &State, at: Timestamp, apply: &Apply) -> LrpDecision {
    let Apply { guid, definition, health, changeable, rules, if_version, by, draw, label, request } = apply;
    if if_version.is_some() {
        return Err(Rejection::NoSuchLrp { guid: guid.clone() });
    }
    let changeable = MutableFields::of_new(definition).updated(changeable);
    let desire = Desire { guid: guid.clone(), definition: definition.clone(), changeable, draw: *draw };
    let mut draft = handle::add(state, at, &desire)?;

    // `add_version` takes the next number, which is that of the first version.
    let rollout = Rollout { newest: version::FIRST - 1, request: *request, ..Rollout::new(*rules) };
    let mut change =
        Change { draft: &mut draft, guid: &desire.guid, rollout, term: state.term(), draw: *draw };
    let program = Program { definition: desire.definition.clone(), health: health.clone() };
    let to = change.add_version(program, by, label.clone());
    change.begin(to, &Update::default(), None);
    change.draft.create_missing(&desire.guid, 0..desire.changeable.instances, *draw);
    change.report(to, UpdateStep::Begun { by: by.clone() });
    Ok(draft.into_events())
}

/// Begins a rolling restart: an update to a new version that is a copy of the wanted one.
pub(in crate::processes::lrp) fn restart_all(
    state: &State,
    at: Timestamp,
    command: &OfVersion,
) -> LrpDecision {
    let desired = find(state, command)?;
    let mut draft = LrpDraft::new(state, at);
    let mut change = open_change(state, &mut draft, desired, command.draw);
    let program = change.program(change.rollout.wanted);
    let program = program.unwrap_or_else(|| Program { definition: desired.definition.clone(), health: None });
    let to = change.add_version(program, &command.by, state.lrps.label(&command.guid, change.rollout.wanted));
    change.begin(to, &Update::default(), None);
    change.report(to, UpdateStep::Begun { by: command.by.clone() });
    Ok(draft.into_events())
}

pub(in crate::processes::lrp) fn promote(state: &State, at: Timestamp, command: &OfVersion) -> LrpDecision {
    let desired = find(state, command)?;
    let waits =
        state.lrps.rollout(command.guid.as_str()).is_some_and(|rollout| rollout.waits_since.is_some());
    if !waits {
        return Err(Rejection::NothingToPromote { guid: command.guid.clone() });
    }
    let mut draft = LrpDraft::new(state, at);
    open_change(state, &mut draft, desired, command.draw).promote(&command.by);
    Ok(draft.into_events())
}

/// Begins an update to the stored version `to`, by default to the [`earlier`] one. Does nothing if that version
/// is wanted already, unless its update has halted.
pub(in crate::processes::lrp) fn revert(
    state: &State,
    at: Timestamp,
    command: &OfVersion,
    to: Option<u32>,
) -> LrpDecision {
    let desired = find(state, command)?;
    let mut draft = LrpDraft::new(state, at);
    let mut change = open_change(state, &mut draft, desired, command.draw);
    let to = match to {
        Some(version) if change.program(version).is_some() => version,
        Some(version) => return Err(Rejection::NoSuchLrpVersion { guid: command.guid.clone(), version }),
        None => earlier(&change.draft.lrps, &command.guid, &change.rollout)
            .ok_or_else(|| Rejection::NoEarlierLrpVersion { guid: command.guid.clone() })?,
    };

    if to == change.rollout.wanted && change.rollout.stage != RolloutStage::Halted {
        return Ok(vec![]);
    }
    if let Some(program) = change.program(to) {
        handle::check_definition(state, &command.guid, &program.definition, desired.instances())?;
    }
    change.begin(to, &Update::default(), None);
    change.report(to, UpdateStep::Begun { by: command.by.clone() });
    Ok(draft.into_events())
}

/// Returns the version to which a revert goes by default.
///
/// During an update and after a failure, this is the good version, even if that is already the wanted one. So a user
/// need not know whether the LRP has rolled back by itself. Otherwise it is the latest earlier version that was
/// complete and has another program than the present one.
pub(crate) fn earlier(lrps: &Lrps, guid: &ProcessGuid, rollout: &Rollout) -> Option<u32> {
    let is_active_or_failed = rollout.is_active() || rollout.failed.is_some();
    if let Some(good) = rollout.good.filter(|good| *good != rollout.wanted || is_active_or_failed) {
        return Some(good);
    }
    let present = lrps.program(guid, rollout.wanted);
    let complete = lrps.versions_of(guid).filter(|(_, stored)| stored.was_complete);
    let before = complete.map(|(number, _)| number).filter(|number| *number < rollout.wanted);
    before.filter(|number| lrps.program(guid, *number) != present).max()
}

/// The response to a command that was accepted. `state` does not include its events yet.
pub(crate) fn answer(state: &State, command: &LrpCommand, events: &[LrpEvent]) -> CommandOutput {
    let guid = match command {
        LrpCommand::Apply(apply) => &apply.guid,
        LrpCommand::RestartAll(of) | LrpCommand::Promote(of) | LrpCommand::Revert { of, .. } => &of.guid,
        _ => return CommandOutput::Done,
    };
    let before = state.lrps.rollout(guid.as_str());
    let after = events.iter().rev().find_map(|event| match event {
        LrpEvent::RolloutChanged { new_value, .. } => new_value.as_ref(),
        _ => None,
    });
    let Some(version) = after.or(before).map(|rollout| rollout.wanted) else { return CommandOutput::Done };
    // The present definition of an LRP without versions counts as the first one.
    let newest = match before {
        Some(before) => before.newest,
        None if state.lrps.desired(guid.as_str()).is_some() => version::FIRST,
        None => 0,
    };
    CommandOutput::LrpVersion { version, created: version > newest }
}

fn find<'a>(state: &'a State, of: &OfVersion) -> Result<&'a Arc<DesiredRecord>, Rejection> {
    let found = state.lrps.desired(of.guid.as_str());
    let desired = found.ok_or_else(|| Rejection::NoSuchLrp { guid: of.guid.clone() })?;
    check_version(state, &of.guid, of.if_version)?;
    Ok(desired)
}

/// Rejects a conditional command if `if_version` is not the LRP's target version.
fn check_version(state: &State, guid: &ProcessGuid, if_version: Option<u32>) -> Result<(), Rejection> {
    let current = state.lrps.rollout(guid.as_str()).map_or(version::FIRST, |rollout| rollout.wanted);
    if if_version.is_none_or(|version| version == current) {
        return Ok(());
    }
    sometimes!("an LRP leads to another version than its owner asks for");
    let stored = state.lrps.versions.get(&(guid.clone(), current));
    let by = stored.map_or_else(String::new, |stored| stored.by.to_string());
    Err(Rejection::LrpVersionChanged { guid: guid.clone(), current, by })
}

/// Opens a [`Change`] of an LRP's last update. If the LRP has no versions, stores its definition as the first
/// one, which is good if any instance is healthy.
fn open_change<'a>(
    state: &State,
    draft: &'a mut LrpDraft,
    desired: &'a DesiredRecord,
    draw: u128,
) -> Change<'a> {
    let guid = &desired.guid;
    let term = state.term();
    if let Some(known) = state.lrps.rollout(guid.as_str()) {
        return Change { draft, guid, rollout: (**known).clone(), term, draw };
    }
    let mut records = state.lrps.groups_of(guid).flat_map(|(_, group)| group.records());
    let is_good = records.any(|(_, actual)| actual.is_running());
    let first = LrpVersion {
        definition: desired.definition.clone(),
        health: None,
        at: draft.at,
        by: "".into(),
        was_complete: is_good,
        label: "".into(),
    };
    let rollout = Rollout { good: is_good.then_some(version::FIRST), ..Rollout::new(Rules::default()) };
    let mut change = Change { draft, guid, rollout, term, draw };
    change.store(version::FIRST, first);
    change
}
