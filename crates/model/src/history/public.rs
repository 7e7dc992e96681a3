//! Public events: short even for large objects, and without the values of variables.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{
    ids::{Incarnation, JobId, NodeId, RequestId, TryNo, VariableName},
    machine::{encoding::added, event::Event, state::State, versions},
    processes::{
        lrp::{event::LrpEvent, guid::Guid},
        task::{Task, TaskEvent, TaskPhase},
        volumes::{VolumeName, instance},
    },
    requests::{
        build::chain::JobPlace,
        event::WorkflowEvent,
        job::JobState,
        request::RequestState,
        shortened,
        triggers::{MissedRuns, TriggerEvent},
    },
    secrets::{SecretName, SecretsEvent},
};

/// An event of the cluster's history, as API clients can read it.
#[derive(Debug, Clone, PartialEq)]
pub enum PublicEvent {
    /// A desired LRP or a record of an index was created, changed or removed, or an update took a step.
    Lrp(LrpEvent),
    Task(TaskNews),
    Request(RequestNews),
    Job(JobNews),
    Node(NodeNews),
    Variable(VariableNews),
    Trigger(TriggerNews),
    Secret(SecretNews),
    VolumeLeft(VolumeLeft),
}

/// The only instance of an LRP has moved, and starts without the data in its own volume. Since version 6.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeLeft {
    pub guid: Guid,
    pub volume: VolumeName,
    pub node: NodeId,
}

/// An event of a task. A released variant must never change; new ones go at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TaskNews {
    Created(TaskHead),
    Changed {
        task: TaskHead,
        state: TaskState,
        /// The cell that runs or ran it; `None` if there is none.
        cell: Option<NodeId>,
        failed: bool,
    },
    Removed(TaskHead),
}

/// The fields that identify a task in an event.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskHead {
    pub guid: Guid,
    pub domain: Arc<str>,
}

/// The state of a one-off task, as public events show it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TaskState {
    /// It waits to be placed.
    Pending,
    Running,
    /// It has ended, with or without success.
    Completed,
    /// It has ended, and its callback is being called.
    Resolving,
}

/// An event of a request. A released variant must never change; new ones go at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RequestNews {
    Created {
        request: RequestId,
        /// The name of its spec.
        request_type: Arc<str>,
        /// The caller that created it; empty without authentication.
        user: Arc<str>,
        /// Since version 5.
        #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
        title: Option<Arc<str>>,
    },
    /// It got this owner, its first or another one.
    Owned { request: RequestId, owner: NodeId },
    /// It waits for a node that can continue it.
    Suspended { request: RequestId },
    Ended {
        request: RequestId,
        state: RequestState,
        /// Why it has failed. Since version 5.
        #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
        error: Option<Arc<str>>,
    },
    /// None of its jobs starts until it is resumed.
    Paused {
        request: RequestId,
        /// The caller; empty without authentication.
        by: Arc<str>,
    },
    Resumed {
        request: RequestId,
        /// The caller; empty without authentication.
        by: Arc<str>,
    },
    /// It reached its timeout, and is being stopped.
    TimedOut { request: RequestId },
}

/// An event of a job. A released variant must never change; new ones go at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobNews {
    Started(JobTry),
    /// A try has ended. For a `noop` this is the only event.
    Ended {
        job: JobTry,
        /// The state of the try, as in its log. Later events show the further course of the job.
        state: JobState,
        /// Why it has failed. Since version 5.
        #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
        error: Option<Arc<str>>,
    },
    /// An approval was decided. The event of its end follows.
    Decided {
        job: JobTry,
        /// Whether the jobs after it may run.
        approved: bool,
        /// The caller; empty without authentication.
        by: Arc<str>,
        /// May be empty.
        comment: Arc<str>,
    },
}

/// Identifies one try of a job in a public event.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobTry {
    pub request: RequestId,
    pub job: JobId,
    /// The job's name in its spec.
    pub name: Arc<str>,
    pub try_no: TryNo,
}

/// An event of a node. A released variant must never change; new ones go at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeNews {
    pub incarnation: Incarnation,
    pub step: NodeStep,
}

/// What happened to a node. A released variant must never change; new ones go at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeStep {
    /// It began this incarnation.
    Joined,
    /// This incarnation was declared lost.
    Lost,
    /// It takes no new work, and hands over its requests and instances.
    Drained,
    /// It takes work again.
    Undrained,
    /// This incarnation is shutting down.
    Leaving,
    /// This incarnation has shut down.
    Left,
}

/// An event of a variable, without its value. A released variant must never change; new ones go at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum VariableNews {
    Set { name: VariableName, revision: u64 },
    Deleted { name: VariableName },
}

/// An event of a trigger. A released variant must never change; new ones go at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TriggerNews {
    Fired { trigger: Arc<str>, request: RequestId },
    Missed { trigger: Arc<str>, missed: MissedRuns },
}

/// A secret was set or deleted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretNews {
    pub name: SecretName,
    /// `None` if it was deleted.
    pub revision: Option<u64>,
}

impl PublicEvent {
    /// The public form of an event; `None` if it is not public. `state` already includes the event.
    pub(super) fn of(event: &Event, state: &State) -> Option<Self> {
        Some(match event {
            Event::Lrp(event) if is_public(event) => Self::Lrp(event.clone()),
            Event::Task(event) => return TaskNews::of(event).map(Self::Task),
            Event::Workflow(event) => return of_workflow(event, state),
            Event::NodeJoined(joined) => Self::node(joined.incarnation, NodeStep::Joined),
            Event::NodeLost { incarnation } => {
                let is_leaving = state.record(incarnation.node).is_some_and(|record| record.leaving);
                Self::node(*incarnation, if is_leaving { NodeStep::Left } else { NodeStep::Lost })
            }
            Event::NodeLeaving { incarnation } => Self::node(*incarnation, NodeStep::Leaving),
            Event::NodeDrained { node, draining } => {
                let step = if *draining { NodeStep::Drained } else { NodeStep::Undrained };
                let record = state.record(*node).expect("only a known node is drained");
                Self::node(record.incarnation, step)
            }
            Event::VariablePut { name, revision, value: _ } => {
                Self::Variable(VariableNews::Set { name: name.clone(), revision: *revision })
            }
            Event::VariableDeleted { name } => Self::Variable(VariableNews::Deleted { name: name.clone() }),
            Event::Trigger(TriggerEvent::Fired { name, request }) => {
                Self::Trigger(TriggerNews::Fired { trigger: name.clone(), request: *request })
            }
            Event::Trigger(TriggerEvent::Missed { name, missed, .. }) => {
                Self::Trigger(TriggerNews::Missed { trigger: name.clone(), missed: missed.clone() })
            }
            Event::Secrets(SecretsEvent::Put { name, secret }) => {
                Self::Secret(SecretNews { name: name.clone(), revision: Some(secret.revision) })
            }
            Event::Secrets(SecretsEvent::Deleted { name }) => Self::Secret(SecretNews { name: name.clone(), revision: None }),
            Event::Volume(event) => {
                let guid = instance::index_that_left(state, event)?.guid;
                Self::VolumeLeft(VolumeLeft { guid, volume: event.name.clone(), node: event.new_value?.node })
            }
            Event::Lrp(_)
            | Event::Trigger(_)
            | Event::Certificate(_)
            | Event::Compose(_)
            | Event::Backups(_)
            | Event::Secrets(_)
            | Event::Blob(_)
            | Event::ClusterFounded(_)
            | Event::BudgetReported { .. } | Event::NodeImpaired { .. }
            | Event::GuardianChanged { .. }
            | Event::SessionEnded { .. }
            | Event::SettingChanged(_)
            | Event::AuditForwarded { .. }
            | Event::HistoryTrimmed { .. }
            | Event::RequestsTrimmed(_)
            | Event::SpecsPushed { .. }
            | Event::SpecsDropped { .. }
            | Event::VersionRaised { .. }
            | Event::NewCluster { .. }
            | Event::Released { .. }
            // Tokens, permissions and members concern administrators only.
            | Event::Auth(_)
            | Event::WorkerChanged { .. }
            | Event::LabelsChanged { .. }
            | Event::Members(_) => return None,
        })
    }

    fn node(incarnation: Incarnation, step: NodeStep) -> Self {
        Self::Node(NodeNews { incarnation, step })
    }
}

fn is_public(event: &LrpEvent) -> bool {
    match event {
        LrpEvent::DesiredCreated(_)
        | LrpEvent::DesiredChanged { .. }
        | LrpEvent::DesiredRemoved(_)
        | LrpEvent::ActualCreated { .. }
        | LrpEvent::ActualChanged { .. }
        | LrpEvent::ActualRemoved { .. }
        | LrpEvent::Updated(_) => true,
        LrpEvent::StopAsked { .. }
        | LrpEvent::DomainFresh { .. }
        | LrpEvent::DomainExpired { .. }
        | LrpEvent::CellChanged(_)
        | LrpEvent::CellEnded { .. }
        | LrpEvent::VersionChanged { .. }
        | LrpEvent::RolloutChanged { .. }
        | LrpEvent::Adopted { .. }
        | LrpEvent::Attached { .. }
        | LrpEvent::CrashedAgain { .. }
        | LrpEvent::Stranded { .. }
        | LrpEvent::Prepared { .. }
        | LrpEvent::Restarted { .. } => false,
    }
}

/// The public form of an event of a request, if it has one. A child request has no events of its own, and those of its
/// jobs name its root.
fn of_workflow(event: &WorkflowEvent, state: &State) -> Option<PublicEvent> {
    let is_hidden_child_event = match event {
        WorkflowEvent::TryStarted { .. }
        | WorkflowEvent::TryEnded(_)
        | WorkflowEvent::ApprovalDecided { .. } => false,
        WorkflowEvent::RequestEnded { is_child, .. } => *is_child,
        _ => state.requests.get(&event.request()).is_some_and(|live| live.policy.parent.is_some()),
    };
    if is_hidden_child_event {
        return None;
    }
    Some(match event {
        WorkflowEvent::RequestCreated { request, policy, .. } => PublicEvent::Request(RequestNews::Created {
            request: request.id,
            request_type: request.request_type.clone(),
            user: request.user.clone(),
            title: policy.title.clone(),
        }),
        WorkflowEvent::RequestOwned { request, owner, .. } => {
            PublicEvent::Request(RequestNews::Owned { request: *request, owner: owner.node })
        }
        WorkflowEvent::RequestSuspended { request, .. } => {
            PublicEvent::Request(RequestNews::Suspended { request: *request })
        }
        WorkflowEvent::RequestEnded { request, state, error, .. } => {
            PublicEvent::Request(RequestNews::Ended {
                request: *request,
                state: *state,
                error: error.clone(),
            })
        }
        WorkflowEvent::TryStarted { request, job, try_no, .. } => {
            PublicEvent::Job(JobNews::Started(JobTry::of(state, *request, *job, *try_no)))
        }
        WorkflowEvent::TryEnded(ended) => {
            let has_error = ended.report.end.state() == JobState::Failed && state.allows(versions::V5);
            PublicEvent::Job(JobNews::Ended {
                job: JobTry::of(state, ended.request, ended.job, ended.try_no),
                state: ended.report.end.state(),
                error: has_error.then(|| shortened(&ended.report.reason())),
            })
        }
        WorkflowEvent::RequestPaused { request, by, .. } => {
            PublicEvent::Request(RequestNews::Paused { request: *request, by: by.clone() })
        }
        WorkflowEvent::RequestResumed { request, by } => {
            PublicEvent::Request(RequestNews::Resumed { request: *request, by: by.clone() })
        }
        WorkflowEvent::RequestTimedOut { request, .. } => {
            PublicEvent::Request(RequestNews::TimedOut { request: *request })
        }
        WorkflowEvent::ApprovalDecided { request, job, try_no, decision } => {
            PublicEvent::Job(JobNews::Decided {
                job: JobTry::of(state, *request, *job, *try_no),
                approved: decision.approved,
                by: decision.by.clone(),
                comment: decision.comment.clone(),
            })
        }
        WorkflowEvent::JobReady { .. }
        | WorkflowEvent::RequestDue { .. }
        | WorkflowEvent::RequestAdmitted { .. }
        | WorkflowEvent::RequestClosing { .. }
        | WorkflowEvent::RequestSuperseded { .. }
        | WorkflowEvent::TryDelegated { .. }
        | WorkflowEvent::FamilyGrew { .. }
        | WorkflowEvent::ChildRejected { .. }
        | WorkflowEvent::HostChanged { .. }
        | WorkflowEvent::PauseLimited { .. }
        | WorkflowEvent::FailureNoted { .. }
        | WorkflowEvent::TryOverdue { .. }
        | WorkflowEvent::ExpansionsAdmitted { .. }
        | WorkflowEvent::ParallelClosed { .. }
        | WorkflowEvent::SequenceFailed { .. }
        | WorkflowEvent::SequenceReset { .. }
        | WorkflowEvent::JobWithdrawn { .. }
        | WorkflowEvent::RequestStopped { .. } => return None,
    })
}

impl JobTry {
    fn of(state: &State, request: RequestId, place: JobPlace, try_no: TryNo) -> Self {
        let live =
            state.requests.get(&request).expect("a request is live as long as a job of it starts or ends");
        let spec = live.chain().job(place);
        Self { request: live.root(), job: spec.id, name: spec.name.clone(), try_no }
    }
}

impl TaskNews {
    /// `None` if the event is not public.
    fn of(event: &TaskEvent) -> Option<Self> {
        Some(match event {
            TaskEvent::Created(task) => Self::Created(TaskHead::of(task)),
            TaskEvent::Changed { after, .. } => Self::Changed {
                task: TaskHead::of(after),
                state: TaskState::of(&after.phase),
                cell: after.cell().map(|cell| cell.node),
                failed: after.completed().is_some_and(|completed| completed.outcome.failed),
            },
            TaskEvent::Removed(task) => Self::Removed(TaskHead::of(task)),
            TaskEvent::Adopted { .. } => return None,
        })
    }
}

impl TaskHead {
    fn of(task: &Task) -> Self {
        Self { guid: task.guid.clone(), domain: task.definition.domain.clone() }
    }
}

impl TaskState {
    fn of(phase: &TaskPhase) -> Self {
        match phase {
            TaskPhase::Pending => Self::Pending,
            TaskPhase::Running { .. } => Self::Running,
            TaskPhase::Completed(_) => Self::Completed,
            TaskPhase::Resolving(_) => Self::Resolving,
        }
    }
}
