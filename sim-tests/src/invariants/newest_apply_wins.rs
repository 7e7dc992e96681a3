//! An LRP leads to the version that its newest `apply` has named, until a caller or a failure changes that.

use std::collections::BTreeSet;

use capstan_invariants::verdicts::judged;
use capstan_model::{
    ids::CommandId,
    machine::{
        command::{Command, IdempotencyScope},
        event::Event,
    },
    processes::lrp::{
        command::LrpCommand, definition::Definition, event::LrpEvent, guid::ProcessGuid, rollout::UpdateStep,
    },
};

use super::Invariant;
use crate::{
    ledger::{Committed, Sent},
    oracle::Observation,
};

#[derive(Default)]
pub(crate) struct NewestApplyWins {
    /// The successful commands and calls. Their repeats have the same responses and no effect.
    done: BTreeSet<CommandId>,
    keys: BTreeSet<IdempotencyScope>,
}

impl Invariant for NewestApplyWins {
    fn name(&self) -> &'static str {
        "an LRP leads to the version that its owner has named last"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        let Observation::Committed(committed) = observation else { return Ok(()) };
        let mut newest_commands: Vec<(&ProcessGuid, &LrpCommand)> = Vec::new();
        // The LRPs that any accepted command names, including repeats: after a jump of log time, one may count as new.
        let mut named = BTreeSet::new();
        for (sent, (command, reply)) in committed.sent.iter().zip(&committed.commands) {
            if let Command::Lrp(command) = command
                && let Some(guid) = retargeted_lrp(command)
                && reply.is_ok()
            {
                named.insert(guid);
                if self.record_if_new(sent) {
                    newest_commands.retain(|(other, _)| *other != guid);
                    newest_commands.push((guid, command));
                }
            }
        }
        let target_check = newest_commands
            .iter()
            .try_for_each(|(guid, command)| check_target_version(committed, guid, command));
        let change_check = changes_are_explained(committed, &named);
        target_check.and(change_check).map_err(|found| format!("at {} {found}", committed.index))
    }
}

impl NewestApplyWins {
    /// Notes a command, and returns whether both its id and its idempotency key are new.
    fn record_if_new(&mut self, sent: &Sent) -> bool {
        let is_known_key =
            sent.idempotency.as_ref().is_some_and(|call| !self.keys.insert(call.scope.clone()));
        let is_new_id = self.done.insert(sent.id);
        is_new_id && !is_known_key
    }
}

/// Returns the LRP whose target version this command changes, if any.
fn retargeted_lrp(command: &LrpCommand) -> Option<&ProcessGuid> {
    match command {
        LrpCommand::Apply(apply) => Some(&apply.guid),
        LrpCommand::RestartAll(lrp) | LrpCommand::Revert { of: lrp, .. } => Some(&lrp.guid),
        _ => None,
    }
}

/// Fails unless the LRP's target version is the one that this command asks for. Passes if a later command of the entry
/// has removed the LRP, or if the version has failed at once.
fn check_target_version(
    committed: &Committed,
    guid: &ProcessGuid,
    command: &LrpCommand,
) -> Result<(), String> {
    let Some(rollout) = committed.after.lrps.rollout(guid.as_str()) else { return Ok(()) };
    if revert_targets(committed, guid).next().is_some() {
        return Ok(());
    }
    let mut versions = committed.after.lrps.versions_of(guid);
    let version = versions.find(|(number, _)| *number == rollout.wanted).map(|(_, version)| version);
    // An LRP that is created again counts its versions from the first one.
    let is_new = committed.events.iter().any(|event| match event {
        Event::Lrp(LrpEvent::DesiredCreated(desired)) => desired.guid == *guid,
        _ => false,
    });
    let before = if is_new { None } else { committed.before.lrps.rollout(guid.as_str()) };
    let is_right = match command {
        LrpCommand::Apply(apply) => version.is_some_and(|version| {
            (with_sorted_env(&version.definition), &version.health)
                == (with_sorted_env(&apply.definition), &apply.health)
        }),
        LrpCommand::Revert { to: Some(to), .. } => rollout.wanted == *to,
        // A revert without a target returns to an existing version, and creates none.
        LrpCommand::Revert { to: None, .. } => before.is_none_or(|before| rollout.wanted <= before.newest),
        // A restart of all instances creates a new version.
        _ => before.is_none_or(|before| rollout.wanted > before.newest),
    };
    judged();
    if is_right { Ok(()) } else { Err(format!("{rollout:?} follows {command:?}")) }
}

fn with_sorted_env(definition: &Definition) -> Definition {
    let mut sorted = definition.clone();
    sorted.env.sort_by(|one, other| one.name.cmp(&other.name));
    sorted
}

/// Fails if the target version of an LRP changes, although no command has `named` it and no failed update has returned
/// to that version.
fn changes_are_explained(committed: &Committed, named: &BTreeSet<&ProcessGuid>) -> Result<(), String> {
    for event in &committed.events {
        let Event::Lrp(LrpEvent::RolloutChanged { guid, new_value: Some(after) }) = event else { continue };
        let before = committed.before.lrps.rollout(guid.as_str()).map(|before| before.wanted);
        let has_failed = revert_targets(committed, guid).any(|back_to| back_to == Some(after.wanted));
        if before.is_some_and(|before| before != after.wanted) && !named.contains(guid) && !has_failed {
            return Err(format!("{guid} leads to version {} instead of {before:?}", after.wanted));
        }
    }
    Ok(())
}

/// Yields one item for each update of the LRP that fails in this entry: the version that it rolls back to, if any.
fn revert_targets<'a>(
    committed: &'a Committed,
    guid: &'a ProcessGuid,
) -> impl Iterator<Item = Option<u32>> + 'a {
    committed.events.iter().filter_map(move |event| match event {
        Event::Lrp(LrpEvent::Updated(news)) if news.guid == *guid => match &news.step {
            UpdateStep::Failed { back_to, .. } => Some(*back_to),
            _ => None,
        },
        _ => None,
    })
}
