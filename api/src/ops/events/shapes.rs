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

fn of_request(at: UtcTime, news: &RequestNews) -> EventFrame {
    let bare = |id: &RequestId| RequestEvent {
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
    let event = |id: &RequestId, state: RequestState| RequestEvent {
        state: Some(state.name().to_owned()),
        ..bare(id)
    };
    let by = |id: &RequestId, by: &str| RequestEvent { by: Some(by.to_owned()), ..bare(id) };
    match news {
        RequestNews::Created { request, request_type, user, title } => {
            let request_type = Some(request_type.to_string());
            let user = Some(user.to_string());
            let created = event(request, RequestState::Pending);
            let title = title.as_deref().map(str::to_owned);
            frame("request_created", &RequestEvent { request_type, title, user, ..created })
        }
        RequestNews::Owned { request, owner } => {
            let owned = event(request, RequestState::Running);
            frame("request_changed", &RequestEvent { node: Some(owner.0), ..owned })
        }
        RequestNews::Suspended { request } => {
            frame("request_changed", &event(request, RequestState::Suspended))
        }
        RequestNews::Ended { request, state, error } => {
            let reason = error.as_deref().map(str::to_owned);
            frame("request_ended", &RequestEvent { reason, ..event(request, *state) })
        }
        RequestNews::Paused { request, by: who } => frame("request_paused", &by(request, who)),
        RequestNews::Resumed { request, by: who } => frame("request_resumed", &by(request, who)),
        RequestNews::TimedOut { request } => frame("request_timed_out", &bare(request)),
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

fn of_update(at: UtcTime, news: &UpdateNews) -> EventFrame {
    let (step, by, reason, back_to) = match &news.step {
        UpdateStep::Begun { by } => (LrpUpdateStep::Begun, Some(by), None, None),
        UpdateStep::Waiting => (LrpUpdateStep::Waiting, None, None, None),
        UpdateStep::Promoted { by } => (LrpUpdateStep::Promoted, Some(by), None, None),
        UpdateStep::Complete => (LrpUpdateStep::Complete, None, None, None),
        UpdateStep::Failed { reason, back_to } => (LrpUpdateStep::Failed, None, Some(reason), *back_to),
    };
    let event = LrpUpdateEvent {
        at,
        process_guid: news.guid.to_string(),
        domain: news.domain.to_string(),
        version: news.version,
        label: versions::label(&news.label),
        step,
        by: by.map(ToString::to_string),
        reason: reason.map(ToString::to_string),
        back_to,
    };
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
