//! Without `overlap`, two instances of an LRP never use a volume at the same time, and two instances on a machine never have the
//! same fixed port. An instance with a volume starts only on the machine that the cluster names for it. A volume
//! leaves no machine on which a process uses it, or may use it unnoticed.

use std::collections::BTreeMap;

use capstan_invariants::verdicts::{excused, judged};
use capstan_model::processes::volumes::Volumes;

use super::Invariant;
use crate::{
    instances::{Unit, UnitProcess},
    ledger::Committed,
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
            Observation::Committed(committed) => {
                self.volumes = committed.after.volumes.clone();
                return self.check_moves(committed);
            }
            Observation::UnitStarted { process } if !process.is_check => return self.check_start(process),
            Observation::UnitEnded { process, .. } => drop(self.running.remove(&process.number)),
            _ => {}
        }
        Ok(())
    }
}

impl VolumesHaveOneWriter {
    /// Fails if a volume moves away from a node on which a process uses it, or from an unreachable node, where one
    /// might.
    fn check_moves(&self, Committed { before, after, index, .. }: &Committed) -> Result<(), String> {
        for (name, old) in before.volumes.iter() {
            let has_moved = after.volumes.get(name.as_str()).is_some_and(|new| new.node != old.node);
            // An operator who removes a node accepts the loss of its data.
            if !has_moved || excused(after.is_gone(old.node)) {
                continue;
            }
            let uses = |process: &&UnitProcess| process.bindings.iter().any(|it| it.volumes.contains(name));
            let user = self.running.values().filter(uses).find(|process| process.node == old.node.0);
            let is_unreachable = [before, after]
                .iter()
                .all(|state| state.lrps.cell_on(old.node).is_none_or(|cell| cell.silent));
            // A transfer has held the volume since its cell was last reachable.
            let may_be_used_unseen = is_unreachable && old.transfer.is_none();
            if user.is_some() || may_be_used_unseen {
                return Err(format!(
                    "at {index} {name} leaves node {}; unreachable: {is_unreachable}, user: {user:?}",
                    old.node
                ));
            }
        }
        Ok(())
    }

    /// Notes a started instance with volumes or fixed ports. Fails if a volume is on another node, or if the instance
    /// shares a port or writable data with another one on its machine.
    fn check_start(&mut self, process: &UnitProcess) -> Result<(), String> {
        let (Unit::Instance { key, .. }, Some(uses)) = (&process.unit, &process.bindings) else {
            return Ok(());
        };
        for name in &uses.volumes {
            let volume = self.volumes.get(name.as_str());
            if volume.is_none_or(|volume| volume.node.0 != process.node) {
                return Err(format!("{process} starts, and its volume is {volume:?}"));
            }
        }
        let collides = |other: &&UnitProcess| {
            let (Unit::Instance { key: other_key, .. }, Some(other_uses)) = (&other.unit, &other.bindings)
            else {
                return false;
            };
            let shares_volume = other_key.guid == key.guid
                && other_uses.volumes.iter().any(|name| uses.volumes.contains(name));
            let shares_port =
                other_uses.ports.iter().any(|port| uses.ports.iter().any(|own| own.collides_with(port)));
            let shares_host_files = other_key == key && other_uses.writes_to_host && uses.writes_to_host;
            let is_second_writer = !uses.overlaps && (shares_volume || shares_host_files);
            let is_neighbour = other.node == process.node && other.unit.id() != process.unit.id();
            is_neighbour && (shares_port || is_second_writer)
        };
        judged();
        if let Some(other) = self.running.values().find(collides) {
            return Err(format!("{process} starts beside {other}"));
        }
        self.running.insert(process.number, process.clone());
        Ok(())
    }
}
