//! Each new owner of a request gets a later epoch, and commands under an earlier one change nothing.

use capstan_model::{
    machine::{command::Command, state::State},
    requests::command::TryId,
};

use crate::{Committed, Invariant, verdicts::judged};

#[derive(Default)]
pub(crate) struct EpochsFence;

impl Invariant for EpochsFence {
    fn name(&self) -> &'static str {
        "a new owner has a later epoch, and commands under earlier ones change nothing"
    }

    /// Fails if a request's epoch decreases or stays the same under a new owner, or if the entry accepts a command
    /// about a try under an outdated epoch.
    fn observe(&mut self, committed: &Committed) -> Result<(), String> {
        let index = committed.index;
        for request in committed.workflow_events().map(capstan_model::requests::event::WorkflowEvent::request)
        {
            let progress = |state: &State| state.requests.get(&request).map(|live| live.progress.clone());
            let (Some(before), Some(after)) = (progress(&committed.before), progress(&committed.after))
            else {
                continue;
            };
            let is_taken_over = after.owner.is_some() && before.owner != after.owner;
            let new_owner_has_old_epoch = is_taken_over && before.epoch == after.epoch;
            if before.epoch > after.epoch || new_owner_has_old_epoch {
                return Err(format!("at index {index} request {request} went from {before:?} to {after:?}"));
            }
        }

        for (command, reply) in &committed.commands {
            let id = match command {
                Command::FinishTry(finish) => finish.id,
                Command::StartRetry(start) => start.id,
                Command::StartChild(start) => start.id,
                _ => continue,
            };
            let TryId { request, job, epoch, .. } = id;
            let current = committed.before.requests.get(&request).and_then(|live| {
                let job = live.chain().place(job)?;
                let is_sent_by_host = live.is_placed(job) && matches!(command, Command::FinishTry(_));
                if is_sent_by_host {
                    live.host(job).map(|host| host.epoch)
                } else {
                    Some(live.progress.epoch)
                }
            });
            judged();
            if reply.is_ok() && current.is_some_and(|current| epoch < current) {
                return Err(format!("index {index} accepts {id:?} although the epoch is {current:?}"));
            }
        }
        Ok(())
    }
}
