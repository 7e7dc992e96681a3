//! A cell is silent exactly if the leader's last report says so.

use std::collections::BTreeMap;

use capstan_model::{ids::Incarnation, machine::command::Command, processes::lrp::command::LrpCommand};

use crate::{Committed, Invariant, verdicts::judged};

#[derive(Default)]
pub(crate) struct SilentCells;

impl Invariant for SilentCells {
    fn name(&self) -> &'static str {
        "a cell is silent exactly if the leader's last report says so"
    }

    fn observe(&mut self, committed: &Committed) -> Result<(), String> {
        let mut reported = BTreeMap::<Incarnation, bool>::new();
        for (command, reply) in &committed.commands {
            match command {
                Command::Lrp(LrpCommand::CellSilent { incarnation, .. }) if reply.is_ok() => {
                    reported.insert(*incarnation, true);
                }
                Command::Lrp(LrpCommand::CellHeard { incarnation }) if reply.is_ok() => {
                    reported.insert(*incarnation, false);
                }
                _ => {}
            }
        }
        // An incarnation that has ended has no cell.
        let cells = reported
            .into_iter()
            .filter_map(|(incarnation, silent)| Some((committed.after.lrps.cell_of(incarnation)?, silent)));
        let wrong = cells.inspect(|_| judged()).find(|(cell, silent)| cell.silent != *silent);
        wrong.map_or(Ok(()), |(cell, reported)| {
            Err(format!("at {}, silent was reported as {reported}: {cell:?}", committed.index))
        })
    }
}
