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

    /// Compares the `silent` flag of each cell with the last accepted report about it in this entry.
    fn observe(&mut self, committed: &Committed) -> Result<(), String> {
        let mut reports = BTreeMap::<Incarnation, bool>::new();
        for (command, reply) in &committed.commands {
            match command {
                Command::Lrp(LrpCommand::CellSilent { incarnation, .. }) if reply.is_ok() => {
                    reports.insert(*incarnation, true);
                }
                Command::Lrp(LrpCommand::CellHeard { incarnation }) if reply.is_ok() => {
                    reports.insert(*incarnation, false);
                }
                _ => {}
            }
        }
        for (incarnation, reported) in reports {
            // An incarnation that has ended has no cell.
            let Some(cell) = committed.after.lrps.cell_of(incarnation) else { continue };
            judged();
            if cell.silent != reported {
                return Err(format!("at {}, silent was reported as {reported}: {cell:?}", committed.index));
            }
        }
        Ok(())
    }
}
