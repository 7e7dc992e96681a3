//! When a volume changes hands, the old process has ended before the new one starts. No file of the load gives one
//! volume to two services.

use std::collections::BTreeMap;

use capstan_invariants::verdicts::judged;
use capstan_model::{processes::compose::guid_of, sometimes};

use crate::{
    instances::{Unit, UnitProcess},
    invariants::Invariant,
    oracle::Observation,
    stack_load::STACK,
};

#[derive(Default)]
pub(super) struct HandoversAreOrdered {
    /// The last process that has started with each volume, and whether it still runs.
    writers: BTreeMap<String, (UnitProcess, bool)>,
}

impl Invariant for HandoversAreOrdered {
    fn name(&self) -> &'static str {
        "a volume that changes hands has one writer at a time"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::UnitStarted { process } if is_service(process) => return self.started(process),
            Observation::UnitEnded { process, .. } => {
                for (writer, runs) in self.writers.values_mut() {
                    if writer.number == process.number {
                        *runs = false;
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }
}

impl HandoversAreOrdered {
    /// Makes a process the writer of its volumes. Fails if the previous writer belongs to another service and still
    /// runs.
    fn started(&mut self, process: &UnitProcess) -> Result<(), String> {
        for volume in process.bindings.iter().flat_map(|bindings| &bindings.volumes) {
            let last = self.writers.insert(volume.to_string(), (process.clone(), true));
            if let Some((other, runs)) = last.filter(|(other, _)| other.unit.guid() != process.unit.guid()) {
                sometimes!("a volume of a stack changes hands");
                judged();
                if runs {
                    return Err(format!("{process} starts with {volume}, beside {other}"));
                }
            }
        }
        Ok(())
    }
}

/// The tasks that compare volumes write nothing.
fn is_service(process: &UnitProcess) -> bool {
    let is_instance = matches!(process.unit, Unit::Instance { .. });
    is_instance && !process.is_check && process.unit.guid().as_str().starts_with(&guid_of(STACK, ""))
}
