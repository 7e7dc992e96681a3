//! A cell reports the end of an instance or a task only when none of its processes is left.

use std::collections::BTreeMap;

use capstan_invariants::verdicts::judged;
use capstan_model::{
    machine::command::Command,
    processes::{lrp::command::LrpCommand, task::command::TaskCommand},
};

use super::Invariant;
use crate::{
    instances::{UnitId, UnitProcess},
    oracle::Observation,
};

/// An end is committed only when no process of it runs, and health only after a process has started.
#[derive(Default)]
pub(crate) struct CellsReportTruly {
    running: BTreeMap<UnitId, Vec<UnitProcess>>,
}

impl Invariant for CellsReportTruly {
    fn name(&self) -> &'static str {
        "an end is committed of an instance or a task when nothing of it runs"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::UnitStarted { process } => {
                self.running.entry(process.unit.id()).or_default().push((*process).clone());
            }
            Observation::UnitEnded { process, .. } => {
                if let Some(running) = self.running.get_mut(&process.unit.id()) {
                    // Compare only the numbers: a restarted node may have become its owner meanwhile.
                    running.retain(|it| it.number != process.number);
                }
            }
            Observation::Committed(committed) => {
                for (command, reply) in &committed.commands {
                    let ended = match command {
                        Command::Lrp(
                            LrpCommand::Crashed { instance, .. } | LrpCommand::Stopped { instance, .. },
                        ) => UnitId::Instance(instance.instance_guid),
                        Command::Task(TaskCommand::Ended { guid, .. }) => {
                            let Some(task) = committed.before.tasks.get(guid.as_str()) else { continue };
                            UnitId::Task(guid.clone(), task.created_at)
                        }
                        _ => continue,
                    };
                    judged();
                    let survivor = self.running.get(&ended).and_then(|running| running.first());
                    if let Some(survivor) = survivor
                        && reply.is_ok()
                    {
                        return Err(format!("at {}: {command:?}, and {survivor:?} runs", committed.index));
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }
}
