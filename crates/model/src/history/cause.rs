//! The callers who caused public events.

use std::sync::Arc;

use bytes::Bytes;

use super::{
    JobNews, NodeNews, NodeStep, PublicEvent, RecordedEvent, RequestNews, SecretNews, TaskNews, TaskState,
    VariableNews,
};
use crate::{
    auth::audit,
    machine::{
        command::{Command, WriteCondition},
        rows::{LoadError, RowReader},
        state::State,
    },
    processes::{
        lrp::{
            command::{Apply, Desire, LrpCommand, UpdateDesired},
            definition::Update,
            desired::DesiredRecord,
            event::LrpEvent,
            rollout::{Rules, UpdateNews, UpdateStep},
        },
        task::command::{DesireTask, TaskCommand},
    },
    requests::{command::StopRequest, request::RequestState},
    secrets::{KeyId, SecretsCommand},
};

/// Names the callers who caused events. Consecutive events of one log entry share the reads of the audit log.
pub struct Causes<'a>(audit::Callers<'a>);

impl<'a> Causes<'a> {
    pub fn new(state: &State, rows: &'a dyn RowReader) -> Self {
        Self(audit::Callers::new(state.auth.trail(), rows))
    }

    /// The caller who caused an event. `None` if the cluster caused it by itself, if the caller had no name,
    /// or if the audit does not name exactly one caller.
    pub fn caller_of(&mut self, recorded: &RecordedEvent) -> Result<Option<Arc<str>>, LoadError> {
        let commands = match &recorded.event {
            PublicEvent::Request(
                RequestNews::Created { user: by, .. }
                | RequestNews::Paused { by, .. }
                | RequestNews::Resumed { by, .. },
            )
            | PublicEvent::Job(JobNews::Decided { by, .. })
            | PublicEvent::Lrp(LrpEvent::Updated(UpdateNews {
                step: UpdateStep::Begun { by } | UpdateStep::Promoted { by },
                ..
            })) => {
                return Ok(Some(by).filter(|by| !by.is_empty()).cloned());
            }
            // Other events do not name their caller, so search the audit log for a command that could cause them.
            event => [command_for(event), apply_command_for(event)],
        };
        for command in commands.into_iter().flatten() {
            if let Some(caller) = self.0.find(recorded.id.index, &command)? {
                return Ok(Some(caller));
            }
        }
        Ok(None)
    }
}

/// Builds the command with which a caller causes such an event, as a pattern for a search of the audit log. Fields that
/// the audit log omits get placeholders. Returns `None` if there is no such command.
fn command_for(event: &PublicEvent) -> Option<Command> {
    Some(match event {
        PublicEvent::Variable(VariableNews::Set { name, .. }) => {
            Command::PutVariable { name: name.clone(), value: Bytes::new(), condition: WriteCondition::Any }
        }
        PublicEvent::Variable(VariableNews::Deleted { name }) => {
            Command::DeleteVariable { name: name.clone(), condition: WriteCondition::Any }
        }
        PublicEvent::Node(NodeNews { incarnation, step }) => match step {
            NodeStep::Drained => Command::DrainNode { node: incarnation.node, hold_alerts_secs: None },
            NodeStep::Undrained => Command::UndrainNode { node: incarnation.node },
            NodeStep::Joined | NodeStep::Lost | NodeStep::Leaving | NodeStep::Left => return None,
        },
        // If jobs were running, the request ended in a later entry, for which the audit names no caller.
        PublicEvent::Request(RequestNews::Ended { request, state: RequestState::Stopped, .. }) => {
            Command::StopRequest(StopRequest { request: *request, force: false })
        }
        PublicEvent::Lrp(event) => Command::Lrp(lrp_command_for(event)?),
        PublicEvent::Task(news) => Command::Task(task_command_for(news)?),
        PublicEvent::Secret(SecretNews { name, revision }) => Command::Secrets(match *revision {
            Some(revision) => {
                SecretsCommand::Put { name: name.clone(), revision, key: KeyId(0), sealed: Bytes::new() }
            }
            None => SecretsCommand::Delete { name: name.clone() },
        }),
        PublicEvent::Request(_)
        | PublicEvent::Job(_)
        | PublicEvent::Trigger(_)
        | PublicEvent::VolumeLeft(_) => return None,
    })
}

/// Builds an `Apply` command that could have caused this creation or change of an LRP, as a search key for the audit
/// log. The log describes the command only by its LRP, so the other fields are placeholders.
fn apply_command_for(event: &PublicEvent) -> Option<Command> {
    let desired = match event {
        PublicEvent::Lrp(LrpEvent::DesiredCreated(desired)) => desired,
        PublicEvent::Lrp(LrpEvent::DesiredChanged { after, .. }) => after,
        _ => return None,
    };
    let apply = Apply {
        guid: desired.guid.clone(),
        definition: desired.definition.clone(),
        health: None,
        changeable: Update::default(),
        rules: Rules::default(),
        if_version: None,
        by: "".into(),
        draw: 0,
        label: "".into(),
        request: None,
    };
    Some(Command::Lrp(LrpCommand::Apply(Arc::new(apply))))
}

/// Builds the command that causes an event of a desired LRP, for a search of the audit log. Fields that the audit log
/// omits get placeholders.
fn lrp_command_for(event: &LrpEvent) -> Option<LrpCommand> {
    Some(match event {
        LrpEvent::DesiredCreated(desired) => {
            let DesiredRecord { guid, definition, changeable, .. } = (**desired).clone();
            LrpCommand::Desire(Arc::new(Desire { guid, definition, changeable, draw: 0 }))
        }
        LrpEvent::DesiredChanged { after, .. } => {
            let guid = after.guid.clone();
            let update = Update::default();
            LrpCommand::Update(Box::new(UpdateDesired { guid, update, draw: 0, if_tag: None }))
        }
        LrpEvent::DesiredRemoved(desired) => LrpCommand::Remove { guid: desired.guid.clone(), if_tag: None },
        _ => return None,
    })
}

/// Builds the command with which a caller may have caused an event of a task, for a search of the audit log. A caller
/// completes a task only by cancelling it.
fn task_command_for(news: &TaskNews) -> Option<TaskCommand> {
    Some(match news {
        TaskNews::Created(task) => {
            let guid = task.guid.clone();
            let definition = Arc::default();
            TaskCommand::Desire(Arc::new(DesireTask { guid, definition }))
        }
        TaskNews::Changed { task, state: TaskState::Completed, .. } => {
            TaskCommand::Cancel { guid: task.guid.clone() }
        }
        TaskNews::Removed(task) => TaskCommand::Delete { guid: task.guid.clone() },
        TaskNews::Changed { .. } => return None,
    })
}
