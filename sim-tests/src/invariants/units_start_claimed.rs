//! An instance or a task starts at most once, on its cell, after that node has applied the placement. A node
//! that has restarted continues it without starting any step again. No two share a port. Only the incarnation that has
//! ended an instance may restart it in place, and only until it has reported that end.

use std::collections::{BTreeMap, BTreeSet};

use capstan_invariants::verdicts::judged;
use capstan_model::{
    ids::Incarnation,
    machine::{command::Command, event::Event},
    processes::{
        lrp::{command::LrpCommand, event::LrpEvent},
        task::{self, TaskEvent},
    },
};

use super::Invariant;
use crate::{
    instances::{Unit, UnitId, UnitProcess},
    ledger::Committed,
    oracle::Observation,
};

#[derive(Default)]
pub(crate) struct UnitsStartClaimed {
    /// The incarnations to which the cluster gave each instance and task, with the indexes of these entries.
    /// All incarnations of one instance or task belong to one node.
    given: BTreeMap<UnitId, Vec<(Incarnation, u64)>>,
    applied: BTreeMap<u64, u64>,
    /// The progress of nodes that are down. Their guardians still act on earlier messages.
    last_applied: BTreeMap<u64, u64>,
    started: BTreeSet<(UnitId, String)>,
    /// The instances that their cells have ended.
    closed: BTreeSet<Unit>,
    reported: BTreeSet<UnitId>,
    /// The owner of each port, by machine and port, and the number of its processes.
    ports: BTreeMap<(u64, u16), (UnitId, u32)>,
}

impl Invariant for UnitsStartClaimed {
    fn name(&self) -> &'static str {
        "an instance or a task is started once, where it was given, on ports of its own"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::Committed(committed) => {
                self.record_placements(committed);
                self.record_kept_units(committed);
                for (command, _) in &committed.commands {
                    if let Command::Lrp(
                        LrpCommand::Crashed { instance, .. } | LrpCommand::Stopped { instance, .. },
                    ) = command
                    {
                        self.reported.insert(UnitId::Instance(instance.instance_guid));
                    }
                }
            }
            Observation::Applied { node, index, .. } => {
                self.applied.insert(*node, *index);
            }
            Observation::Published { node, state, .. } => {
                let applied = self.applied.entry(*node).or_default();
                *applied = state.index().max(*applied);
            }
            Observation::Crashed { node, .. } => {
                if let Some(index) = self.applied.remove(node) {
                    self.last_applied.insert(*node, index);
                }
            }
            Observation::UnitStarted { process } => return self.check_start(process),
            Observation::UnitClosed { unit: unit @ Unit::Instance { .. } } => {
                self.closed.insert((*unit).clone());
            }
            Observation::UnitContinued { process } => return self.check_assigned(process),
            Observation::UnitEnded { process, .. } => self.give_ports_back(process),
            _ => {}
        }
        Ok(())
    }
}

impl UnitsStartClaimed {
    /// Notes the cell and the log index of the first placement of each instance and task.
    fn record_placements(&mut self, committed: &Committed) {
        for event in &committed.events {
            let placement = match event {
                Event::Lrp(LrpEvent::ActualChanged { after, .. }) => {
                    after.instance().map(|instance| (UnitId::Instance(instance.instance_guid), instance.cell))
                }
                Event::Task(TaskEvent::Changed { after, .. }) => match after.phase {
                    task::TaskPhase::Running { cell } => {
                        Some((UnitId::Task(after.guid.clone(), after.created_at), cell))
                    }
                    _ => None,
                },
                _ => None,
            };
            if let Some((unit, cell)) = placement {
                self.given.entry(unit).or_insert_with(|| vec![(cell, committed.index)]);
            }
        }
    }

    /// Notes the instances and tasks that a node gets again, because its guardian has kept them.
    fn record_kept_units(&mut self, committed: &Committed) {
        for (command, _) in committed.commands.iter().filter(|(_, reply)| reply.is_ok()) {
            let Command::Lrp(LrpCommand::AnnounceKept { announcement, .. }) = command else { continue };
            let cell = announcement.incarnation;
            let state = &committed.after;
            let instances = state.lrps.on_cell(cell).filter_map(|record| record.actual.instance());
            let instances = instances.map(|instance| UnitId::Instance(instance.instance_guid));
            let tasks =
                state.tasks.on_cell(cell).map(|task| UnitId::Task(task.guid.clone(), task.created_at));
            for unit in instances.chain(tasks) {
                let given = self.given.entry(unit).or_default();
                let is_of_node = given.iter().all(|(before, _)| before.node == cell.node);
                if is_of_node && given.iter().all(|(before, _)| *before != cell) {
                    given.push((cell, committed.index));
                }
            }
        }
    }

    /// Notes a started process and its ports. Fails if its node was not given the work, if the same program has started
    /// before without a restart in place, or if other work holds one of its ports.
    fn check_start(&mut self, process: &UnitProcess) -> Result<(), String> {
        self.check_assigned(process)?;
        let unit = process.unit.id();
        let was_closed = self.closed.remove(&process.unit);
        let restarts_in_place = was_closed && !self.reported.contains(&unit);
        if restarts_in_place {
            self.started.retain(|(started_unit, _)| *started_unit != unit);
        }
        if !process.is_check && !self.started.insert((unit.clone(), process.program.to_string())) {
            return Err(format!("{process} was started before"));
        }
        for port in &process.ports {
            let (holder, processes) = self.ports.entry((process.node, *port)).or_insert((unit.clone(), 0));
            if *holder != unit {
                return Err(format!("{process} starts on a port of {holder:?}"));
            }
            *processes += 1;
        }
        Ok(())
    }

    /// Fails unless the cluster has given the instance or task of a process to its owner, and the node has
    /// applied that entry.
    fn check_assigned(&self, process: &UnitProcess) -> Result<(), String> {
        let applied = self.applied.get(&process.node).or(self.last_applied.get(&process.node));
        let applied = applied.copied().unwrap_or(0);
        let given = self.given.get(&process.unit.id()).map_or(&[][..], Vec::as_slice);
        let is_applied_placement =
            |(cell, index): &(Incarnation, u64)| *cell == process.owner.incarnation && *index <= applied;
        judged();
        if given.iter().any(is_applied_placement) {
            return Ok(());
        }
        Err(format!("{process} belongs to a node at index {applied}, and was given out as {given:?}"))
    }

    /// Counts an ended process off each of its host ports, and frees a port when its last process has ended.
    fn give_ports_back(&mut self, process: &UnitProcess) {
        for port in &process.ports {
            let key = (process.node, *port);
            if let Some((_, process_count)) = self.ports.get_mut(&key) {
                *process_count -= 1;
                if *process_count == 0 {
                    self.ports.remove(&key);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use capstan_model::{
        ids::NodeId,
        processes::lrp::actual::{ActualKey, InstanceKey},
    };

    use super::*;
    use crate::instances::{Owner, Unit};

    /// A process of instance 7, started or continued by this incarnation of node 1.
    fn process(boot: u64, program: &str) -> UnitProcess {
        let incarnation = Incarnation { node: NodeId(1), boot, nonce: 1 };
        let key = ActualKey { guid: "web".parse().expect("a legal guid"), index: 0 };
        UnitProcess {
            number: boot,
            unit: Unit::Instance { key, instance: InstanceKey { instance_guid: 7, cell: incarnation } },
            node: 1,
            owner: Owner { incarnation_no: boot, incarnation },
            program: Arc::from(program),
            options: Arc::default(),
            is_check: false,
            listens: false,
            may_stay: true,
            ports: vec![61_000],
            bindings: None,
            started_us: 0,
        }
    }

    #[test]
    fn a_restarted_node_continues_an_instance_and_starts_no_step_again() {
        let mut property = UnitsStartClaimed::default();
        let given = |boot| (process(boot, "").owner.incarnation, 5);
        property.given.insert(UnitId::Instance(7), vec![given(1), given(2)]);
        property.applied.insert(1, 5);
        let mut observe = |observation: Observation<'_>| property.observe(&observation).is_ok();
        assert!(observe(Observation::UnitStarted { process: &process(1, "serve") }));
        assert!(observe(Observation::UnitContinued { process: &process(2, "serve") }));
        assert!(
            !observe(Observation::UnitContinued { process: &process(3, "serve") }),
            "it belongs to others"
        );
        assert!(
            observe(Observation::UnitStarted { process: &process(2, "next") }),
            "the next step may use the port"
        );
        assert!(!observe(Observation::UnitStarted { process: &process(2, "serve") }), "no step starts twice");
    }
}
