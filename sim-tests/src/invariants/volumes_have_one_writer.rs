//! Two instances of an LRP never use a volume at the same time, and two instances on a machine never have the
//! same fixed port. An instance with a volume starts only on the machine that the cluster names for it.

use std::collections::BTreeMap;

use capstan_invariants::verdicts::judged;
use capstan_model::processes::volumes::Volumes;

use super::Invariant;
use crate::{
    instances::{Unit, UnitProcess},
    oracle::Observation,
};

#[derive(Default)]
pub(crate) struct VolumesHaveOneWriter {
    volumes: Volumes,
    /// The processes with volumes or fixed ports, by number.
    running: BTreeMap<u64, UnitProcess>,
}

impl Invariant for VolumesHaveOneWriter {
    fn name(&self) -> &'static str {
        "one instance at a time has a fixed port, or the volume of its LRP"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::Committed(committed) => self.volumes = committed.after.volumes.clone(),
            Observation::UnitStarted { process } if !process.is_check => return self.started(process),
            Observation::UnitEnded { process, .. } => drop(self.running.remove(&process.number)),
            _ => {}
        }
        Ok(())
    }
}

impl VolumesHaveOneWriter {
    fn started(&mut self, process: &UnitProcess) -> Result<(), String> {
        let (Unit::Instance { key, .. }, Some(uses)) = (&process.unit, &process.bindings) else {
            return Ok(());
        };
        for name in &uses.volumes {
            let volume = self.volumes.get(name.as_str());
            if volume.is_none_or(|volume| volume.node.0 != process.node) {
                return Err(format!("{process:?} starts, and its volume is {volume:?}"));
            }
        }
        let collides = |other: &&UnitProcess| {
            let (Unit::Instance { key: of, .. }, Some(has)) = (&other.unit, &other.bindings) else {
                return false;
            };
            let shares_volume =
                of.guid == key.guid && has.volumes.iter().any(|name| uses.volumes.contains(name));
            let shares_port =
                has.ports.iter().any(|port| uses.ports.iter().any(|own| own.collides_with(port)));
            other.node == process.node
                && other.unit.id() != process.unit.id()
                && (shares_volume || shares_port || of == key && has.writes_to_host && uses.writes_to_host)
        };
        judged();
        if let Some(other) = self.running.values().find(collides) {
            return Err(format!("{process:?} starts beside {other:?}"));
        }
        self.running.insert(process.number, process.clone());
        Ok(())
    }
}
