//! A try ends once, by a report of the node that claimed it.

use capstan_model::machine::command::Command;

use crate::{Committed, Invariant, claims::Claims, verdicts::judged};

#[derive(Default)]
pub(crate) struct EndsAreRecordedOnce {
    claims: Claims,
}

impl Invariant for EndsAreRecordedOnce {
    fn name(&self) -> &'static str {
        "a try ends once, by a report of the node that claimed it"
    }

    /// Fails if the entry starts or ends a try a second time, or accepts a report that does not match the try's claim.
    fn observe(&mut self, committed: &Committed) -> Result<(), String> {
        let mut recorded = Ok(());
        for event in committed.workflow_events() {
            recorded = recorded.and(self.claims.record(committed.index, event));
        }
        recorded?;

        for (command, reply) in &committed.commands {
            let (Command::FinishTry(finish), Ok(_)) = (command, reply) else { continue };
            let id = finish.id;
            let claim = self.claims.of(&(id.request, id.job, id.try_no));
            let matches_claim = claim.is_some_and(|claim| {
                claim.owner == id.incarnation
                    && claim.epoch == id.epoch
                    && claim.ended == Some(committed.index)
            });
            judged();
            if !matches_claim {
                return Err(format!("index {} accepts a report of {id:?} on {claim:?}", committed.index));
            }
        }
        Ok(())
    }
}
