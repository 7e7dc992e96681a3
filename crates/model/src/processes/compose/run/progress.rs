//! What a release has done so far. Apply records it in the entry that does it.

use std::{collections::BTreeMap, sync::Arc};

use capstan_types::cluster::ReleaseAction;
use serde::{Deserialize, Serialize};

use super::Run;
use crate::{
    machine::{command::Command, event::Event, state::State},
    processes::{
        compose::ComposeRefusal,
        lrp::command::LrpCommand,
        task::{TaskEvent, command::TaskCommand},
    },
};

/// So much of the reason of a failed task is kept.
const REASON_BYTES_MAX: usize = 500;

/// The progress of the deployment of a release, or of its undo.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// Whether a step has begun, so that the preparations are over.
    pub has_begun: bool,
    /// By service.
    pub changes: BTreeMap<String, ServiceChange>,
    /// By service.
    pub tasks: BTreeMap<String, TaskRun>,
}

/// What a release has done to the LRP of a service.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceChange {
    /// The target version that its step has set.
    pub version: Option<u32>,
    /// The number of instances that it has set last.
    pub instances: Option<u32>,
    pub is_removed: bool,
}

/// The one run of a task in a release. The cluster forgets the task itself soon after its end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TaskRun {
    Started,
    Succeeded,
    /// With the reason. The loss of its cell is a failure too.
    Failed(Arc<str>),
}

impl Progress {
    pub fn change(&mut self, service: &str) -> &mut ServiceChange {
        self.changes.entry(service.to_owned()).or_default()
    }

    /// The target version that the step of a service has set.
    pub fn version(&self, service: &str) -> Option<u32> {
        self.changes.get(service)?.version
    }
}

impl Run {
    /// Returns the name of the service with this LRP, among the planned services and those that ran before the
    /// release.
    fn service_of_lrp(&self, guid: &str) -> Option<String> {
        let deployed = self.before.iter().map(|(name, service)| (name, &service.process_guid));
        let mut all = self.plan.steps.iter().map(|step| (&step.service, &step.guid)).chain(deployed);
        all.find(|(_, other)| *other == guid).map(|(name, _)| name.clone())
    }

    fn service_of_task(&self, guid: &str) -> Option<&String> {
        let step = self.plan.steps.iter().find(|step| step.action == ReleaseAction::Run && step.guid == guid);
        step.map(|step| &step.service)
    }
}

/// Refuses any command of a stale attempt, and the second start of a task within one release.
pub(crate) fn admit(state: &State, attempt: u128, command: &Command) -> Result<(), ComposeRefusal> {
    let (_, run) = state.compose.run_of(attempt).ok_or(ComposeRefusal::StaleAttempt)?;
    let Command::Task(TaskCommand::Desire(task)) = command else { return Ok(()) };
    match run.service_of_task(task.guid.as_str()) {
        Some(service) if run.progress.tasks.contains_key(service) => {
            Err(ComposeRefusal::TaskStarted(service.as_str().into()))
        }
        _ => Ok(()),
    }
}

/// Returns the event that records a command of an attempt in the progress of its release; `None` if the command is no
/// progress. `state` already includes the effects of the command.
pub(crate) fn note(state: &State, attempt: u128, command: &Command) -> Option<Event> {
    let (name, run) = state.compose.run_of(attempt)?;
    let mut progress = run.progress.clone();
    let mut note_step = |guid: &str| {
        let change = progress.change(&run.service_of_lrp(guid)?);
        change.version = Some(state.lrps.rollout(guid)?.wanted);
        change.instances = Some(state.lrps.desired(guid)?.instances());
        progress.has_begun = true;
        Some(())
    };
    match command {
        Command::Lrp(LrpCommand::Apply(apply)) => note_step(apply.guid.as_str())?,
        Command::Lrp(LrpCommand::RestartAll(of)) => note_step(of.guid.as_str())?,
        Command::Lrp(LrpCommand::Update(change)) => {
            let instances = change.update.instances?;
            progress.change(&run.service_of_lrp(change.guid.as_str())?).instances = Some(instances);
        }
        Command::Lrp(LrpCommand::Remove { guid, .. }) => {
            progress.change(&run.service_of_lrp(guid.as_str())?).is_removed = true;
        }
        Command::Task(TaskCommand::Desire(task)) => {
            mutant!("task-start-not-recorded", return None);
            progress.tasks.insert(run.service_of_task(task.guid.as_str())?.clone(), TaskRun::Started);
            progress.has_begun = true;
        }
        _ => return None,
    }
    with_progress(state, name, progress)
}

/// Records the end of a task that a release has started.
pub(crate) fn follow_task(state: &State, event: &TaskEvent) -> Option<Event> {
    let TaskEvent::Changed { after: task, .. } = event else { return None };
    let name = &task.definition.domain;
    let run = state.compose.get(name)?.run()?;
    let service = run.service_of_task(task.guid.as_str())?;
    let outcome = &task.completed()?.outcome;
    if run.progress.tasks.get(service) != Some(&TaskRun::Started) {
        return None;
    }
    let reason = &outcome.failure_reason[..outcome.failure_reason.floor_char_boundary(REASON_BYTES_MAX)];
    let end = if outcome.failed { TaskRun::Failed(reason.into()) } else { TaskRun::Succeeded };
    let mut progress = run.progress.clone();
    progress.tasks.insert(service.clone(), end);
    with_progress(state, name, progress)
}

fn with_progress(state: &State, name: &Arc<str>, progress: Progress) -> Option<Event> {
    let mut stack = state.compose.clone_or_default(name);
    stack.run_mut()?.progress = progress;
    Some(stack.into_event(name))
}
