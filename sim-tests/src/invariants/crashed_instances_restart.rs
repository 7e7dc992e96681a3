//! A crashed instance on a live cell runs again after its backoff, with or without a majority.
//!
//! Once the servers have heard of a crash, the restart is theirs, and `crashes_back_off.rs` guards it.

use std::{collections::BTreeMap, time::Duration};

use capstan_invariants::verdicts::judged;
use capstan_model::{
    machine::{command::Command, event::Event, state::State, versions::V6},
    processes::lrp::{
        action::ActionKind,
        actual::{ActualKey, ActualRecord, Group},
        command::LrpCommand,
        crash::{FORGOTTEN_AFTER, Restarts},
        definition::RestartPolicy,
        event::LrpEvent,
    },
};
use tokio::time::Instant;

use super::Invariant;
use crate::{
    instances::{EndedBy, UnitId},
    ledger::Committed,
    oracle::Observation,
};

/// The wait of a cell for the servers, and a second for the start.
const DELAY_MAX: Duration = Duration::from_secs(4);

#[derive(Default)]
pub(crate) struct CrashedInstancesRestart {
    /// The instances that crash when their only process ends.
    watched: BTreeMap<UnitId, Watched>,
    /// Those that are down, with the time of the crash.
    crashed: BTreeMap<UnitId, Instant>,
}

struct Watched {
    key: ActualKey,
    node: u64,
    restarts: Restarts,
    crash_count: u32,
    started_at: Option<Instant>,
}

impl Invariant for CrashedInstancesRestart {
    fn name(&self) -> &'static str {
        "a crashed instance on a live cell runs again after its backoff, with or without a majority"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::Committed(committed) => self.update_watched(committed),
            Observation::Paused { node } | Observation::Crashed { node, .. } => {
                self.watched.retain(|_, it| it.node != *node);
            }
            Observation::UnitRefused { unit } => drop(self.watched.remove(&unit.id())),
            Observation::UnitEnded { process, by: EndedBy::Itself } => {
                if let Some(it) = self.watched.get_mut(&process.unit.id()) {
                    let has_run_long_enough_to_reset =
                        it.started_at.is_some_and(|at| at.elapsed() > FORGOTTEN_AFTER);
                    it.crash_count = if has_run_long_enough_to_reset { 1 } else { it.crash_count + 1 };
                    self.crashed.insert(process.unit.id(), Instant::now());
                }
            }
            Observation::UnitStarted { process } => self.started(&process.unit.id())?,
            _ => {}
        }

        // No crashed instance may stay down for much longer than its backoff.
        self.crashed.retain(|id, _| self.watched.contains_key(id));
        for (id, crashed_at) in &self.crashed {
            let Watched { key, restarts, crash_count, .. } = &self.watched[id];
            judged();
            if restarts.wait(*crash_count).is_some_and(|wait| crashed_at.elapsed() > wait + DELAY_MAX) {
                return Err(format!(
                    "{key} is still down {:?} after crash {crash_count}",
                    crashed_at.elapsed()
                ));
            }
        }
        Ok(())
    }
}

impl CrashedInstancesRestart {
    /// Notes a start. Fails if a crashed instance starts before its backoff is over, or has no restarts left.
    fn started(&mut self, id: &UnitId) -> Result<(), String> {
        let Some(Watched { key, restarts, crash_count, started_at, .. }) = self.watched.get_mut(id) else {
            return Ok(());
        };
        *started_at = Some(Instant::now());
        match self.crashed.remove(id).map(|at| at.elapsed()) {
            Some(waited) if restarts.wait(*crash_count).is_none_or(|wait| waited < wait) => {
                Err(format!("{key} starts again {waited:?} after crash {crash_count}"))
            }
            _ => Ok(()),
        }
    }

    /// Begins to watch newly placed instances that have one process. Forgets an instance when its cell reports it as
    /// healed with a crash count of 0, when it has to stop, or when its record is gone.
    fn update_watched(&mut self, committed: &Committed) {
        for event in &committed.events {
            if let Event::Lrp(LrpEvent::ActualChanged { key, before, after, .. }) = event
                && let (None, Some(instance)) = (before.instance(), after.instance())
                && committed.before.allows_on(instance.cell.node, V6)
                && has_one_process(&committed.after, key, after)
            {
                let key = key.clone();
                let node = instance.cell.node.0;
                let restarts = Restarts::of(after);
                let watched =
                    Watched { key, node, restarts, crash_count: after.crash_count, started_at: None };
                self.watched.insert(UnitId::Instance(instance.instance_guid), watched);
            }
        }

        for (command, _) in &committed.commands {
            if let Command::Lrp(LrpCommand::Healed { instance, crash_count: 0, .. }) = command {
                self.watched.remove(&UnitId::Instance(instance.instance_guid));
            }
        }

        let lrps = &committed.after.lrps;
        if !lrps.is_unchanged(&committed.before.lrps) {
            self.watched.retain(|id, Watched { key, .. }| {
                let records = lrps.group(key).into_iter().flat_map(Group::records).map(|(_, actual)| actual);
                let wanted = records.chain(lrps.stranded(key)).filter(|actual| actual.stopping().is_none());
                let mut instances = wanted.filter_map(|actual| actual.instance());
                instances.any(|instance| UnitId::Instance(instance.instance_guid) == *id)
            });
        }
    }
}

/// Whether an instance is healthy exactly as long as its only process runs.
pub(super) fn has_one_process(state: &State, key: &ActualKey, actual: &ActualRecord) -> bool {
    state.lrps.program(&key.guid, actual.version).is_some_and(|program| {
        let definition = &program.definition;
        let is_plain = program.health.is_none() && definition.monitor.is_none() && definition.setup.is_none();
        is_plain
            && matches!(definition.action.kinds[..], [ActionKind::Run(_)])
            && definition.restart == RestartPolicy::Always
    })
}
