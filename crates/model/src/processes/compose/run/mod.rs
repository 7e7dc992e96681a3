//! A running release. The leader executes it in attempts, and each attempt continues the last one.
//!
//! An attempt changes LRPs and tasks through the API, with the rights of the release's caller. Apply records each such
//! change in the same entry (`progress`), and refuses those of earlier attempts. So no task starts twice.

mod progress;

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::Arc,
};

use capstan_types::{
    cluster::{
        BackupSubject, ComposeRelease, ReleaseAction, ReleaseFailure, ReleaseFailureKind, ReleasePlan,
        ReleaseResult, ReleaseStage, ReleaseStatus, ReleaseUndo, ReleasedService,
    },
    spin_cycle::UtcTime,
};
use serde::{Deserialize, Serialize};

pub use self::progress::{Progress, ServiceChange, TaskRun};
pub(crate) use self::progress::{admit, follow_task, note};
use super::{
    ComposeRefusal, Release, Stack,
    command::{Begin, Report},
    guid_of,
};
use crate::{auth::Caller, machine::state::State, time::Timestamp};

/// More than any stack has services.
pub const STEPS_MAX: usize = 256;

/// The stored state of a running release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    pub number: u32,
    pub stage: ReleaseStage,
    /// Empty while the leader plans.
    pub plan: Arc<ReleasePlan>,
    /// What the services ran at its beginning.
    pub before: Arc<BTreeMap<String, ReleasedService>>,
    /// The attempt that may execute the present stage.
    pub attempt: Option<u128>,
    /// That of the present stage.
    pub progress: Progress,
    /// During the undo, the progress of the failed deployment.
    pub deployed: Progress,
    /// The warnings that the caller has accepted, for a rollback that the leader plans.
    pub accepted: Vec<String>,
    pub is_abandoned: bool,
    began_at: Timestamp,
    caller: Arc<str>,
    roles: Vec<Arc<str>>,
}

impl Run {
    /// The caller, with the roles that it had when it submitted the release.
    pub fn caller(&self) -> Caller {
        Caller { name: Arc::clone(&self.caller), roles: self.roles.clone().into() }
    }

    /// Whether it comes from a backup of the cluster. Then the release may have gone further than its progress says.
    pub fn is_restored(&self, state: &State) -> bool {
        state.earliest_wait_start().is_none_or(|from| self.began_at < from)
    }
}

/// Begins a release, or gives a plan to one that waits for it. Other repeats change nothing.
pub(super) fn begin(state: &State, name: &Arc<str>, begin: &Begin) -> Result<Stack, ComposeRefusal> {
    let mut stack = state.compose.clone_or_default(name);
    let awaits_plan = stack.run().is_some_and(|run| run.stage == ReleaseStage::Planning);
    let is_repeat = stack.release_of(&begin.ticket).is_some();
    if is_repeat && !awaits_plan {
        return Ok(stack);
    }
    // Check that the caller holds the lock.
    stack.holder_with_ticket(name, &begin.ticket)?;
    if !is_repeat {
        let run = stack.add_run(state, name, begin);
        stack.holder_with_ticket(name, &begin.ticket)?.run = Some(run);
    }
    if let Some(plan) = &begin.plan {
        stack.set_plan(state, name, plan)?;
    }
    Ok(stack)
}

pub(super) fn cancel(
    state: &State,
    name: &str,
    number: u32,
    failure: &ReleaseFailure,
) -> Result<Stack, ComposeRefusal> {
    let mut stack = clone_with_release(state, name, number)?;
    if stack.run().is_some_and(|run| run.number == number && run.stage != ReleaseStage::Undoing) {
        sometimes!("a running release is cancelled");
        stack.fail(state, name, failure);
    }
    Ok(stack)
}

pub(super) fn abandon(state: &State, name: &str, number: u32) -> Result<Stack, ComposeRefusal> {
    let mut stack = clone_with_release(state, name, number)?;
    if let Some(run) = stack.run_mut().filter(|run| run.number == number) {
        run.is_abandoned = true;
    }
    Ok(stack)
}

fn clone_with_release(state: &State, name: &str, number: u32) -> Result<Stack, ComposeRefusal> {
    let stack = state.compose.get(name).filter(|stack| stack.release(number).is_some());
    stack.cloned().ok_or(ComposeRefusal::NoSuchRelease(number))
}

/// Makes `attempt` the only one that may execute the running release. Refuses the claim of a leader of another term.
pub(super) fn claim(state: &State, name: &str, attempt: u128, term: u64) -> Result<Stack, ComposeRefusal> {
    let mut stack = state.compose.clone_or_default(name);
    if term != state.term() {
        return Err(ComposeRefusal::StaleAttempt);
    }
    let run = stack.run_mut().ok_or(ComposeRefusal::StaleAttempt)?;
    sometimes!("an attempt continues a release that another one has begun", run.progress.has_begun);
    run.attempt = Some(attempt);
    Ok(stack)
}

/// Stores the log lines and the status that the current attempt reports. An outcome ends the present stage.
pub(super) fn report(state: &State, name: &str, report: &Report) -> Result<Stack, ComposeRefusal> {
    let mut stack = state.compose.clone_or_default(name);
    let run = stack.run().filter(|run| run.attempt == Some(report.attempt));
    let number = run.ok_or(ComposeRefusal::StaleAttempt)?.number;
    if let Some(release) = stack.release_mut(number) {
        release.log(&report.lines);
        release.status.clone_from(&report.status);
    }
    match &report.outcome {
        Some(Ok(())) => {
            let failure = None;
            stack.end(state, name, failure);
        }
        Some(Err(failure)) => stack.fail(state, name, failure),
        None => {}
    }
    Ok(stack)
}

impl Stack {
    /// Adds a new release to the history, and returns its run, which has no plan yet.
    fn add_run(&mut self, state: &State, name: &str, begin: &Begin) -> Run {
        let before = self.snapshot_services(state, name);
        let mut entry = begin.entry.clone();
        entry.at = Some(UtcTime::from_unix_nanos(state.log_time().0));
        entry.services.clone_from(&before);
        // The backups of a stack that was removed name its releases, so those numbers stay taken.
        let backups = state.backups.catalog_of(&BackupSubject::Stack(name.to_owned()));
        let highest_backed_up_release = backups.filter_map(|backup| backup.release).max().unwrap_or(0);

        // The services that are already running may get a release of their own first.
        if begin.records_present {
            let mut found_running = entry.clone();
            found_running.describe(ComposeRelease::FOUND_RUNNING, "");
            found_running.request = None;
            found_running.result = ReleaseResult::Succeeded;
            self.append_release(
                Release { entry: found_running, ..Release::default() },
                highest_backed_up_release,
            );
        }

        let ticket = Arc::clone(&begin.ticket);
        let number = self.append_release(
            Release { entry, ticket, is_atomic: begin.is_atomic, ..Release::default() },
            highest_backed_up_release,
        );
        self.bump_revision(state.index());
        Run {
            number,
            stage: ReleaseStage::Planning,
            plan: Arc::default(),
            before: Arc::new(before),
            attempt: None,
            progress: Progress::default(),
            deployed: Progress::default(),
            accepted: begin.accepted.clone(),
            is_abandoned: false,
            began_at: state.log_time(),
            caller: Arc::clone(&begin.caller),
            roles: begin.roles.clone(),
        }
    }

    /// Gives the record a new revision, so that a client which has read the earlier releases cannot write it.
    fn bump_revision(&mut self, index: u64) {
        self.edit_record(index, |_| ());
    }

    /// Validates the plan of the running release, stores it, and begins the deployment.
    fn set_plan(&mut self, state: &State, name: &str, plan: &Arc<ReleasePlan>) -> Result<(), ComposeRefusal> {
        self.check_steps(plan)?;
        let mut progress = Progress::default();
        for step in &plan.steps {
            let manifest = self.manifest(&step.manifest);
            let has_valid_manifest = match manifest {
                Some(manifest) => manifest.guid.as_str() == step.guid,
                None if step.manifest.is_empty() => step.action != ReleaseAction::Run,
                None => return Err(ComposeRefusal::NoSuchManifest((*step.manifest).into())),
            };
            let deployed = self.run().and_then(|run| run.before.get(&step.service));
            let expected_guid =
                deployed.map_or_else(|| guid_of(name, &step.service), |service| service.process_guid.clone());
            if !has_valid_manifest || step.guid != expected_guid {
                return Err(ComposeRefusal::InvalidStep((*step.service).into()));
            }

            // The same task of an earlier release may still run. Its annotation has the hash of its manifest.
            let annotation = manifest.and_then(|manifest| manifest.changeable.annotation.as_ref());
            let running = state.tasks.get(&step.guid).filter(|task| task.completed().is_none());
            if step.action == ReleaseAction::Run
                && running.is_some_and(|task| Some(&task.definition.annotation) == annotation)
            {
                progress.tasks.insert(step.service.clone(), TaskRun::Started);
            }
        }
        if let Some(run) = self.run_mut() {
            run.enter(ReleaseStage::Deploying);
            run.plan = Arc::clone(plan);
            run.progress = progress;
        }
        Ok(())
    }

    /// Checks that each service has one step. A rollback may name only the services of its target, because it may fill a
    /// full State further.
    fn check_steps(&self, plan: &ReleasePlan) -> Result<(), ComposeRefusal> {
        let services = BTreeSet::from_iter(plan.steps.iter().map(|step| &step.service));
        if services.len() < plan.steps.len() || services.len() > STEPS_MAX {
            return Err(ComposeRefusal::InvalidPlan);
        }
        let running = self.run().and_then(|run| self.release(run.number));
        let Some(to) = running.and_then(|release| release.entry.rollback_to) else { return Ok(()) };
        let is_target =
            |entry: &&ComposeRelease| entry.number == to && entry.result == ReleaseResult::Succeeded;
        let target = self.entries().into_iter().find(is_target).ok_or(ComposeRefusal::NoSuchRelease(to))?;
        match services.into_iter().find(|service| !target.services.contains_key(*service)) {
            Some(service) => {
                Err(ComposeRefusal::Rollback { to, reason: format!("it has no service {service:.256}") })
            }
            None => Ok(()),
        }
    }

    /// Fails the running release, if there is one. An atomic release that fails while deploying begins its undo,
    /// unless another command has overtaken it. Any other release ends.
    pub(super) fn fail(&mut self, state: &State, name: &str, failure: &ReleaseFailure) {
        let Some(run) = self.run().cloned() else { return };
        let is_atomic = self.release(run.number).is_some_and(|release| release.is_atomic);
        let needs_undo = is_atomic
            && run.stage == ReleaseStage::Deploying
            && failure.kind != ReleaseFailureKind::Overtaken;
        if !needs_undo {
            return self.end(state, name, Some(failure));
        }
        sometimes!("a failed release is undone");
        self.record_result(state, name, &run, Some(failure));
        let undo = self.add_undo(state, &run);
        if let Some(release) = self.release_mut(run.number) {
            release.undo = Some(undo);
        }
        if let Some(run) = self.run_mut() {
            run.enter(ReleaseStage::Undoing);
            run.deployed = mem::take(&mut run.progress);
        }
        self.bump_revision(state.index());
    }

    /// Adds an undo to the history, as a rollback to the release that ran before. Without such a release it adds nothing.
    fn add_undo(&mut self, state: &State, run: &Run) -> ReleaseUndo {
        let mut undo = ReleaseUndo::default();
        if run.before.is_empty() {
            return undo;
        }
        let ran_before = |entry: &&ComposeRelease| {
            entry.result == ReleaseResult::Succeeded && entry.has_versions(&run.before)
        };
        let origin = self.entries().into_iter().rfind(ran_before);
        let Some((origin, failed)) = origin.zip(self.release(run.number)) else { return undo };
        let mut entry = ComposeRelease::default();
        entry.at = Some(UtcTime::from_unix_nanos(state.log_time().0));
        entry.by.clone_from(&failed.entry.by);
        entry.request.clone_from(&failed.entry.request);
        entry.commit.clone_from(&origin.commit);
        entry.rollback_to = Some(origin.number);
        entry.services.clone_from(&run.before);
        undo.to = entry.rollback_to;
        let release = Release { entry, ticket: Arc::clone(&failed.ticket), ..Release::default() };
        undo.number = Some(self.append_release(release, run.number));
        undo
    }

    fn end(&mut self, state: &State, name: &str, failure: Option<&ReleaseFailure>) {
        let Some(run) = self.run().cloned() else { return };
        self.record_result(state, name, &run, failure);
        self.holder = None;
        self.drop_old_releases(state.index());
    }

    /// Records the result of the present stage, and what runs now.
    fn record_result(&mut self, state: &State, name: &str, run: &Run, failure: Option<&ReleaseFailure>) {
        let services = self.snapshot_services(state, name);
        let Some(release) = self.release_mut(run.number) else { return };
        release.status = ReleaseStatus::default();
        // The result of an undo goes to its own entry, if it has one, and is compared with what the failure left.
        let (entry_number, services_before) = match &mut release.undo {
            Some(undo) => {
                undo.failure = failure.cloned();
                (undo.number, release.entry.services.clone())
            }
            None => (Some(run.number), (*run.before).clone()),
        };
        if let Some(Release { entry, .. }) = entry_number.and_then(|number| self.release_mut(number)) {
            entry.result = if failure.is_some() { ReleaseResult::Failed } else { ReleaseResult::Succeeded };
            entry.failure = failure.cloned();
            entry.services = services;
            entry.tasks = run.progress.tasks.keys().cloned().collect();
            entry.changed = Some(changed_services(entry, &services_before));
        }
    }
}

/// Returns the services that a release has changed compared with `before`. A service with only a new version number
/// counts too, as after a restart for a new secret. After a failed release the numbers are ignored, because an update
/// that was rolled back changes them too.
fn changed_services(entry: &ComposeRelease, before: &BTreeMap<String, ReleasedService>) -> BTreeSet<String> {
    let mut changed = entry.differences(before);
    if entry.failure.is_some() {
        return changed;
    }
    for (name, after) in &entry.services {
        if before.get(name).is_some_and(|old| old.version != after.version) {
            changed.insert(name.clone());
        }
    }
    changed
}

impl Run {
    /// Moves the release to another stage. The current attempt loses its claim, so that it cannot continue the old
    /// stage.
    fn enter(&mut self, stage: ReleaseStage) {
        self.stage = stage;
        mutant!("cancelled-attempt-continues", return);
        self.attempt = None;
    }
}
