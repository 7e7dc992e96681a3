//! The name and the JSON of each public event.

use capstan_model::{
    history::{
        JobNews, JobTry, NodeNews, NodeStep, PublicEvent, RecordedEvent, RequestNews, SecretNews, TaskHead,
        TaskNews, TaskState, TriggerNews, VariableNews,
    },
    ids::RequestId,
    processes::lrp::{
        event::LrpEvent,
        rollout::{UpdateNews, UpdateStep},
    },
    requests::{job::JobState, request::RequestState},
};
use capstan_types::{
    cluster::{
        JobDecision, JobEvent, LrpUpdateEvent, LrpUpdateStep, NodeEvent, RequestEvent, SecretEvent,
        TaskEvent, TriggerEvent, VariableEvent, VolumeLeftEvent,
    },
    spin_cycle::UtcTime,
};
use serde::Serialize;

use super::lrps;
use crate::{
    http::times::utc,
    ops::{
        events::EventFrame,
        lrps::{shapes::cell_id, versions},
    },
};

/// An event as streams and lists show it.
pub(crate) fn to_wire(recorded: &RecordedEvent) -> Option<EventFrame> {
    let at = utc(recorded.at);
    Some(match &recorded.event {
        PublicEvent::Lrp(LrpEvent::Updated(news)) => of_update(at, news),
        PublicEvent::Lrp(event) => return lrps::to_wire(event, Some(at)),
        PublicEvent::Request(news) => of_request(at, news),
        PublicEvent::Job(news) => of_job(at, news),
        PublicEvent::Node(news) => of_node(at, *news),
        PublicEvent::Variable(news) => of_variable(at, news),
        PublicEvent::Task(news) => of_task(at, news),
        PublicEvent::Trigger(news) => of_trigger(at, news),
        PublicEvent::VolumeLeft(news) => {
            let mut event = VolumeLeftEvent::default();
            event.at = Some(at);
            event.process_guid = news.guid.to_string();
            event.volume = news.volume.to_string();
            event.cell_id = cell_id(news.node);
            frame("lrp_volume_left", &event)
        }
        PublicEvent::Secret(SecretNews { name, revision }) => {
            frame("secret_changed", &SecretEvent { at, name: name.to_string(), revision: *revision })
        }
    })
}

/// Encodes a change of a request as a server-sent event.
fn of_request(at: UtcTime, news: &RequestNews) -> EventFrame {
    let base_event = |id: &RequestId| RequestEvent {
        at,
        id: id.to_string(),
        request_type: None,
        title: None,
        user: None,
        state: None,
        by: None,
        node: None,
        reason: None,
    };
    let with_state = |id: &RequestId, state: RequestState| RequestEvent {
        state: Some(state.name().to_owned()),
        ..base_event(id)
    };
    let with_actor = |id: &RequestId, by: &str| RequestEvent { by: Some(by.to_owned()), ..base_event(id) };
    match news {
        RequestNews::Created { request, request_type, user, title } => {
            let request_type = Some(request_type.to_string());
            let user = Some(user.to_string());
            let created = with_state(request, RequestState::Pending);
            let title = title.as_deref().map(str::to_owned);
            frame("request_created", &RequestEvent { request_type, title, user, ..created })
        }
        RequestNews::Owned { request, owner } => {
            let owned = with_state(request, RequestState::Running);
            frame("request_changed", &RequestEvent { node: Some(owner.0), ..owned })
        }
        RequestNews::Suspended { request } => {
            frame("request_changed", &with_state(request, RequestState::Suspended))
        }
        RequestNews::Ended { request, state, error } => {
            let reason = error.as_deref().map(str::to_owned);
            frame("request_ended", &RequestEvent { reason, ..with_state(request, *state) })
        }
        RequestNews::Paused { request, by } => frame("request_paused", &with_actor(request, by)),
        RequestNews::Resumed { request, by } => frame("request_resumed", &with_actor(request, by)),
        RequestNews::TimedOut { request } => frame("request_timed_out", &base_event(request)),
    }
}

fn of_job(at: UtcTime, news: &JobNews) -> EventFrame {
    let event = |job: &JobTry, state: JobState| JobEvent {
        at,
        request_id: job.request.to_string(),
        id: job.job.to_string(),
        name: job.name.to_string(),
        try_no: job.try_no.0,
        state: state.name().to_owned(),
        decision: None,
        reason: None,
    };
    match news {
        JobNews::Started(job) => frame("job_started", &event(job, JobState::Running)),
        JobNews::Ended { job, state, error } => {
            let reason = error.as_deref().map(str::to_owned);
            frame("job_ended", &JobEvent { reason, ..event(job, *state) })
        }
        JobNews::Decided { job, approved, by, comment } => {
            let by = by.to_string();
            let comment = comment.to_string();
            let decision = Some(JobDecision { approved: *approved, by, comment });
            frame("job_decided", &JobEvent { decision, ..event(job, JobState::Running) })
        }
    }
}

fn of_node(at: UtcTime, NodeNews { incarnation, step }: NodeNews) -> EventFrame {
    let name = match step {
        NodeStep::Joined => "node_joined",
        NodeStep::Lost => "node_lost",
        NodeStep::Drained => "node_drained",
        NodeStep::Undrained => "node_undrained",
        NodeStep::Leaving => "node_leaving",
        NodeStep::Left => "node_left",
    };
    frame(name, &NodeEvent { at, id: incarnation.node.0, incarnation: incarnation.boot })
}

fn of_variable(at: UtcTime, news: &VariableNews) -> EventFrame {
    match news {
        VariableNews::Set { name, revision } => {
            let name = name.as_str().to_owned();
            frame("variable_set", &VariableEvent { at, name, revision: Some(*revision) })
        }
        VariableNews::Deleted { name } => {
            let name = name.as_str().to_owned();
            frame("variable_deleted", &VariableEvent { at, name, revision: None })
        }
    }
}

fn of_trigger(at: UtcTime, news: &TriggerNews) -> EventFrame {
    let bare = |trigger: &str| TriggerEvent {
        at,
        trigger: trigger.to_owned(),
        request_id: None,
        count: None,
        reason: None,
    };
    match news {
        TriggerNews::Fired { trigger, request } => {
            frame("trigger_fired", &TriggerEvent { request_id: Some(request.to_string()), ..bare(trigger) })
        }
        TriggerNews::Missed { trigger, missed } => {
            let count = Some(missed.count);
            let reason = Some(missed.reason.to_string());
            frame("trigger_missed", &TriggerEvent { count, reason, ..bare(trigger) })
        }
    }
}

fn of_task(at: UtcTime, news: &TaskNews) -> EventFrame {
    let event = |task: &TaskHead, state: Option<TaskState>| TaskEvent {
        at,
        task_guid: task.guid.to_string(),
        domain: task.domain.to_string(),
        state: state.map(|state| name(state).to_owned()),
        cell_id: None,
        failed: false,
    };
    match news {
        TaskNews::Created(task) => frame("task_created", &event(task, Some(TaskState::Pending))),
        TaskNews::Changed { task, state, cell, failed } => {
            let cell_id = cell.map(cell_id);
            let changed = TaskEvent { cell_id, failed: *failed, ..event(task, Some(*state)) };
            frame("task_changed", &changed)
        }
        TaskNews::Removed(task) => frame("task_removed", &event(task, None)),
    }
}

/// Encodes a step of an LRP's update as a server-sent event.
fn of_update(at: UtcTime, news: &UpdateNews) -> EventFrame {
    let step = match &news.step {
        UpdateStep::Begun { .. } => LrpUpdateStep::Begun,
        UpdateStep::Waiting => LrpUpdateStep::Waiting,
        UpdateStep::Promoted { .. } => LrpUpdateStep::Promoted,
        UpdateStep::Complete => LrpUpdateStep::Complete,
        UpdateStep::Failed { .. } => LrpUpdateStep::Failed,
    };
    let mut event = LrpUpdateEvent {
        at,
        process_guid: news.guid.to_string(),
        domain: news.domain.to_string(),
        version: news.version,
        label: versions::label(&news.label),
        step,
        by: None,
        reason: None,
        back_to: None,
    };
    match &news.step {
        UpdateStep::Begun { by } | UpdateStep::Promoted { by } => event.by = Some(by.to_string()),
        UpdateStep::Failed { reason, back_to } => {
            event.reason = Some(reason.to_string());
            event.back_to = *back_to;
        }
        UpdateStep::Waiting | UpdateStep::Complete => {}
    }
    frame("lrp_update", &event)
}

pub(crate) fn name(state: TaskState) -> &'static str {
    match state {
        TaskState::Pending => "PENDING",
        TaskState::Running => "RUNNING",
        TaskState::Completed => "COMPLETED",
        TaskState::Resolving => "RESOLVING",
    }
}

fn frame(name: &'static str, data: &impl Serialize) -> EventFrame {
    EventFrame { name, data: serde_json::to_vec(data).expect("wire types are plain data with text keys") }
}
