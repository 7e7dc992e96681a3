//! `/cluster/v1/events`: all events in one order, as server-sent events. `past_events` lists past ones.

use capstan_model::{
    history::{
        JobNews, JobTry, NodeNews, NodeStep, PublicEvent, Recorded, RequestNews, TaskHead, TaskNews,
        TaskState, VariableNews,
    },
    ids::RequestId,
    lrp::{
        event::LrpEvent,
        rollout::{UpdateNews, UpdateStep},
    },
    workflow::{job::JobState, request::RequestState},
};
use capstan_types::{
    cluster::{
        JobDecision, JobEvent, LrpUpdateEvent, LrpUpdateStep, NodeEvent, RequestEvent, TaskEvent,
        VariableEvent,
    },
    spin_cycle::UtcTime,
};
use http::{HeaderMap, header::ACCEPT};
use serde::Serialize;

use super::past_events;
use crate::{
    http::{
        answer::Answer,
        call::Head,
        error::{ApiError, InputError},
        query,
        times::utc,
    },
    ops::{
        events::{self, Frame, filter::EventFilter},
        lrps::shapes::cell_id,
    },
    receptor,
    service::Inner,
};

/// Streams events, or lists past ones.
pub(crate) async fn get(api: &Inner, head: &Head<'_>) -> Result<Answer, ApiError> {
    if wants_page(head.headers, head.query)? {
        past_events::list(api, head).await
    } else {
        stream(api, head).await
    }
}

/// The header `Accept` decides. If it names neither form, as with `*/*`, the parameters of a page do.
fn wants_page(headers: &HeaderMap, query: &str) -> Result<bool, InputError> {
    let accepted = headers.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
    let types = accepted.flat_map(|value| value.split(',')).map(|range| {
        let (media_type, _) = range.split_once(';').unwrap_or((range, ""));
        media_type.trim().to_ascii_lowercase()
    });
    let types: Vec<String> = types.collect();
    let has = |name: &str| types.iter().any(|media_type| media_type == name);
    let is_given = |name: &&str| query::first(query, name).is_some_and(|value| !value.is_empty());
    let of_page = ["limit", "before", "at", "after", "since"].into_iter().find(is_given);
    match (has("application/json"), has("text/event-stream"), of_page) {
        (false, true, Some(name @ ("limit" | "before" | "at"))) => Err(InputError::Query {
            reason: format!("parameter {name} is only for past events: send Accept: application/json"),
        }),
        (false, true, _) | (true, true, None) | (false, false, None) => Ok(false),
        _ => Ok(true),
    }
}

async fn stream(api: &Inner, head: &Head<'_>) -> Result<Answer, ApiError> {
    let filter = EventFilter::of(head.query)?;
    events::stream(api, head, move |recorded| filter.matches(&recorded.event).then(|| shown(recorded))?).await
}

/// An event as streams and lists show it.
pub(super) fn shown(recorded: &Recorded) -> Option<Frame> {
    let at = utc(recorded.at);
    Some(match &recorded.event {
        PublicEvent::Lrp(LrpEvent::Updated(news)) => of_update(at, news),
        PublicEvent::Lrp(event) => return receptor::events::shown(event, Some(at)),
        PublicEvent::Request(news) => of_request(at, news),
        PublicEvent::Job(news) => of_job(at, news),
        PublicEvent::Node(news) => of_node(at, *news),
        PublicEvent::Variable(news) => of_variable(at, news),
        PublicEvent::Task(news) => of_task(at, news),
    })
}

fn of_request(at: UtcTime, news: &RequestNews) -> Frame {
    let bare = |id: &RequestId| {
        let (request_type, user, state, by, node) = (None, None, None, None, None);
        RequestEvent { at, id: id.to_string(), request_type, user, state, by, node }
    };
    let event = |id: &RequestId, state: RequestState| RequestEvent {
        state: Some(state.name().to_owned()),
        ..bare(id)
    };
    let by = |id: &RequestId, by: &str| RequestEvent { by: Some(by.to_owned()), ..bare(id) };
    match news {
        RequestNews::Created { request, request_type, user } => {
            let (request_type, user) = (Some(request_type.to_string()), Some(user.to_string()));
            let created = event(request, RequestState::Pending);
            frame("request_created", &RequestEvent { request_type, user, ..created })
        }
        RequestNews::Owned { request, owner } => {
            let owned = event(request, RequestState::Running);
            frame("request_changed", &RequestEvent { node: Some(owner.0), ..owned })
        }
        RequestNews::Suspended { request } => {
            frame("request_changed", &event(request, RequestState::Suspended))
        }
        RequestNews::Ended { request, state } => frame("request_ended", &event(request, *state)),
        RequestNews::Paused { request, by: who } => frame("request_paused", &by(request, who)),
        RequestNews::Resumed { request, by: who } => frame("request_resumed", &by(request, who)),
        RequestNews::TimedOut { request } => frame("request_timed_out", &bare(request)),
    }
}

fn of_job(at: UtcTime, news: &JobNews) -> Frame {
    let event = |job: &JobTry, state: JobState| JobEvent {
        at,
        request_id: job.request.to_string(),
        id: job.job.to_string(),
        name: job.name.to_string(),
        try_no: job.try_no.0,
        state: state.name().to_owned(),
        decision: None,
    };
    match news {
        JobNews::Started(job) => frame("job_started", &event(job, JobState::Running)),
        JobNews::Ended { job, state } => frame("job_ended", &event(job, *state)),
        JobNews::Decided { job, approved, by, comment } => {
            let (by, comment) = (by.to_string(), comment.to_string());
            let decision = Some(JobDecision { approved: *approved, by, comment });
            frame("job_decided", &JobEvent { decision, ..event(job, JobState::Running) })
        }
    }
}

fn of_node(at: UtcTime, NodeNews { incarnation, step }: NodeNews) -> Frame {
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

fn of_variable(at: UtcTime, news: &VariableNews) -> Frame {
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

fn of_task(at: UtcTime, news: &TaskNews) -> Frame {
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

fn of_update(at: UtcTime, news: &UpdateNews) -> Frame {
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
        step,
        by: by.map(ToString::to_string),
        reason: reason.map(ToString::to_string),
        back_to,
    };
    frame("lrp_update", &event)
}

fn name(state: TaskState) -> &'static str {
    match state {
        TaskState::Pending => "PENDING",
        TaskState::Running => "RUNNING",
        TaskState::Completed => "COMPLETED",
        TaskState::Resolving => "RESOLVING",
    }
}

fn frame(name: &'static str, data: &impl Serialize) -> Frame {
    Frame { name, data: serde_json::to_vec(data).expect("wire types are plain data with text keys") }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn only_callers_that_name_json_get_a_page() {
        let cases: [(&[&str], bool); 7] = [
            (&[], false),
            (&["*/*"], false),
            (&["text/event-stream"], false),
            (&["text/event-stream, application/json"], false),
            (&["application/json"], true),
            (&["text/html", "Application/JSON; q=0.9, */*"], true),
            (&["application/jsonp"], false),
        ];
        for (accepted, expected) in cases {
            let accept = |value: &&str| (ACCEPT, HeaderValue::from_str(value).unwrap());
            let headers = HeaderMap::from_iter(accepted.iter().map(accept));
            assert_eq!(wants_page(&headers, "").unwrap(), expected, "{accepted:?}");
        }
    }

    #[test]
    fn a_call_with_a_limit_never_gets_a_stream() {
        let cases = [
            ("*/*", "limit=5", Some(true)),
            ("*/*", "since=2026-11-20T14:00:00Z", Some(true)),
            ("*/*", "kind=node&limit=", Some(false)),
            ("text/event-stream, application/json", "before=7-1", Some(true)),
            ("text/event-stream", "limit=5", None),
        ];
        for (accepted, query, expected) in cases {
            let headers = HeaderMap::from_iter([(ACCEPT, HeaderValue::from_static(accepted))]);
            assert_eq!(wants_page(&headers, query).ok(), expected, "{accepted} {query}");
        }
    }
}
