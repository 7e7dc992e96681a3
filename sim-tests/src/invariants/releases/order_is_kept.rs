//! A release, a rollback and an undo all start a service only after its dependencies. They succeed only when all that
//! they have started has been healthy.

use std::collections::BTreeSet;

use capstan_client::cluster::{ReleaseAction, ReleaseResult, ReleaseStage, ReleaseStep, StartCondition};
use capstan_invariants::{Committed, verdicts::judged};
use capstan_model::{
    machine::{command::Command, state::State},
    processes::{
        compose::{
            Stack,
            run::{Run, TaskRun},
        },
        lrp::command::LrpCommand,
        task::command::TaskCommand,
    },
};

use super::ended;
use crate::{invariants::Invariant, oracle::Observation, stack_load::STACK};

#[derive(Default)]
pub(super) struct OrderIsKept {
    /// The LRPs and their versions that have had a healthy instance since the running release began.
    healthy: BTreeSet<(String, u32)>,
}

impl Invariant for OrderIsKept {
    fn name(&self) -> &'static str {
        "a release starts each service after its dependencies, and succeeds only with healthy ones"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        let Observation::Committed(committed) = observation else { return Ok(()) };
        let Some(run) = committed.before.compose.get(STACK).and_then(Stack::run) else {
            self.healthy.clear();
            return Ok(());
        };
        self.note_healthy(&committed.before);
        if run.stage != ReleaseStage::Deploying {
            return Ok(());
        }
        self.check_starts(committed, run)?;

        let releases = ended(&committed.before, &committed.after);
        let has_succeeded = releases
            .iter()
            .any(|release| release.number == run.number && release.result == ReleaseResult::Succeeded);
        if !has_succeeded {
            return Ok(());
        }
        match run.plan.steps.iter().find(|step| !self.is_done(step, run)) {
            Some(step) => {
                Err(format!("at {} release {} succeeds without {}", committed.index, run.number, step.guid))
            }
            None => Ok(()),
        }
    }
}

impl OrderIsKept {
    fn note_healthy(&mut self, state: &State) {
        for lrp in state.lrps.all_desired().filter(|lrp| *lrp.definition.domain == *STACK) {
            let records = state.lrps.groups_of(&lrp.guid).flat_map(|(_, group)| group.records());
            let running = records.filter(|(_, actual)| actual.is_running());
            self.healthy.extend(running.map(|(_, actual)| (lrp.guid.to_string(), actual.version)));
        }
    }

    /// Fails if an entry starts a service or a task of the release before a dependency that must first be healthy or
    /// complete.
    fn check_starts(&self, committed: &Committed, run: &Run) -> Result<(), String> {
        for (command, _) in committed.commands.iter().filter(|(_, reply)| reply.is_ok()) {
            let guid = match command {
                Command::Lrp(LrpCommand::Apply(apply)) => apply.guid.as_str(),
                Command::Task(TaskCommand::Desire(task)) => task.guid.as_str(),
                _ => continue,
            };
            let Some(step) = run.plan.steps.iter().find(|step| step.guid == guid) else { continue };
            let is_dependency =
                |other: &&ReleaseStep| step.after.get(&other.service) >= Some(&StartCondition::Healthy);
            judged();
            if let Some(other) =
                run.plan.steps.iter().filter(is_dependency).find(|other| !self.is_done(other, run))
            {
                return Err(format!(
                    "at {} release {} starts {guid} before {}",
                    committed.index, run.number, other.guid
                ));
            }
        }
        Ok(())
    }

    /// Whether a step of the release has reached its goal: its task has succeeded, or the version that it starts has
    /// had a healthy instance. Other steps have nothing to wait for.
    fn is_done(&self, step: &ReleaseStep, run: &Run) -> bool {
        let change = run.progress.changes.get(&step.service).copied().unwrap_or_default();
        match step.action {
            ReleaseAction::Run => run.progress.tasks.get(&step.service) == Some(&TaskRun::Succeeded),
            ReleaseAction::Start | ReleaseAction::Restart if change.instances != Some(0) => {
                change.version.is_some_and(|version| self.healthy.contains(&(step.guid.clone(), version)))
            }
            _ => true,
        }
    }
}
