//! A release starts its migration once, whichever leaders execute it. Its undo changes nothing while that runs: each
//! migration of the load ends long before its deadline.

use std::collections::BTreeSet;

use capstan_client::cluster::ReleaseStage;
use capstan_invariants::{Committed, verdicts::judged};
use capstan_model::{
    auth::Author,
    machine::{command::Command, event::Event},
    processes::{
        compose::{Stack, guid_of, run::Run},
        lrp::command::LrpCommand,
        task::TaskEvent,
    },
};

use crate::{invariants::Invariant, oracle::Observation, stack_load::STACK};

#[derive(Default)]
pub(super) struct TasksRunOnce {
    /// The releases that have started the migration.
    started: BTreeSet<u32>,
}

impl Invariant for TasksRunOnce {
    fn name(&self) -> &'static str {
        "a release runs its migration once, and its undo waits for it"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        let Observation::Committed(committed) = observation else { return Ok(()) };
        let Some(run) = committed.before.compose.get(STACK).and_then(Stack::run) else { return Ok(()) };
        let migration = guid_of(STACK, "migrate");
        for event in &committed.events {
            if matches!(event, Event::Task(TaskEvent::Created(task)) if task.guid.as_str() == migration) {
                judged();
                if !self.started.insert(run.number) {
                    return Err(format!(
                        "at {} release {} starts {migration} again",
                        committed.index, run.number
                    ));
                }
            }
        }
        let is_migrating =
            committed.after.tasks.get(&migration).is_some_and(|task| task.completed().is_none());
        if is_migrating && self.started.contains(&run.number) && undoes(committed, run) {
            return Err(format!(
                "at {} release {} is undone while {migration} runs",
                committed.index, run.number
            ));
        }
        Ok(())
    }
}

/// Whether the undo of a release changes a service in this entry.
fn undoes(committed: &Committed, run: &Run) -> bool {
    if run.stage != ReleaseStage::Undoing {
        return false;
    }
    committed.sent.iter().zip(&committed.commands).any(|(sent, (command, reply))| {
        let attempt = sent.author.as_ref().and_then(Author::release_attempt);
        let is_of_run = attempt.is_some() && attempt == run.attempt;
        let changes_service = matches!(command, Command::Lrp(LrpCommand::Apply(_) | LrpCommand::Update(_)));
        is_of_run && changes_service && reply.is_ok()
    })
}
