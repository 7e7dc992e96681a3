//! `/v1/tasks`: processes that run once.

use std::sync::Arc;

use capstan_model::{
    auth::projects::ObjectKind,
    machine::{budget::StatePart, command::Command},
    processes::{
        lrp::guid::Guid,
        task::{
            command::{DesireTask, TaskCommand},
            validate,
        },
    },
};
use capstan_types::TaskCreate;
use http::StatusCode;

use super::{at_index, error, extras, go_json, later_fields::LaterFields, placement_tags, propose};
use crate::{
    context::{Context, VisibleObjects, read},
    http::{
        error::{ApiError, CreateError, lrps::LrpRefusal},
        query,
        request::{RequestHead, decode_segment},
        response::{Response, empty},
    },
    ops::{
        self,
        lrps::{enforcement, shapes},
    },
    receptor::response,
};

/// Validates the body and creates the task. A header of the response lists the fields that Capstan accepts but does not
/// enforce.
pub(crate) async fn create(api: &Context, head: &RequestHead<'_>, body: &[u8]) -> Result<Response, ApiError> {
    let mut task: TaskCreate = go_json::from_body(body)?;
    ops::nodes::resolve_cell(api, &mut task.cell).await?;
    placement_tags::add_to(&mut task.selector, body)?;

    let view = api.parts.cluster.view();
    let mut later_fields = LaterFields::read(body, view.state(), &task.task_guid);
    let is_lrp = false;
    let extras = extras::read(body, &task.rootfs, is_lrp, &mut later_fields)?;
    let (guid, mut definition) = validate::extended_task(&task, &extras).map_err(LrpRefusal::Task)?;
    later_fields.apply_to("action", Some(&mut definition.action))?;
    let unenforced =
        enforcement::unenforced(view.state(), guid.as_str(), &definition, &later_fields.dropped());
    drop(view);

    let location = format!("/v1/tasks/{guid}");
    let success_response = enforcement::add_unenforced_header(empty(StatusCode::CREATED), &unenforced);
    let desire = DesireTask { guid, definition: Arc::new(definition) };
    let command = Command::Task(TaskCommand::Desire(Arc::new(desire)));
    let proposed = propose(api, head, body, command, success_response).await;
    proposed.map_err(|error| CreateError::locate(error, location))
}

pub(crate) async fn list(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let domain = query::non_empty(head.query, "domain").map(String::from);
    let view = read::view(&api.parts.cluster, head).await?;
    let visible = VisibleObjects::objects(&view, head);
    let listed = api.build_list(head, view, StatePart::Tasks, move |view| {
        let tasks =
            view.state().tasks.iter().filter(|task| visible.has(ObjectKind::Task, task.guid.as_str()));
        let wanted =
            tasks.filter(|task| domain.as_deref().is_none_or(|domain| *task.definition.domain == *domain));
        at_index(response::json_list(wanted.map(|task| shapes::task(task))), view.index())
    });
    listed.await
}

pub(crate) async fn get(api: &Context, head: &RequestHead<'_>, guid: &str) -> Result<Response, ApiError> {
    let guid = decode_segment(guid)?;
    let view = read::view(&api.parts.cluster, head).await?;
    let response = match view.state().tasks.get(&guid) {
        Some(task) => response::json(StatusCode::OK, &shapes::task(task)),
        None => error::response(&no_such_task(&guid).into(), &api.names()),
    };
    Ok(at_index(response, view.index()))
}

pub(crate) async fn cancel(
    api: &Context,
    head: &RequestHead<'_>,
    guid: &str,
    body: &[u8],
) -> Result<Response, ApiError> {
    let command = Command::Task(TaskCommand::Cancel { guid: task_guid(guid)? });
    propose(api, head, body, command, empty(StatusCode::OK)).await
}

/// Removes a finished task.
pub(crate) async fn delete(
    api: &Context,
    head: &RequestHead<'_>,
    guid: &str,
    body: &[u8],
) -> Result<Response, ApiError> {
    let command = Command::Task(TaskCommand::Delete { guid: task_guid(guid)? });
    propose(api, head, body, command, empty(StatusCode::OK)).await
}

/// The task in a path. A malformed guid is an unknown one.
pub(super) fn task_guid(segment: &str) -> Result<Guid, ApiError> {
    let text = decode_segment(segment)?;
    Ok(text.parse().map_err(|_| no_such_task(&text))?)
}

fn no_such_task(guid: &str) -> LrpRefusal {
    LrpRefusal::NoSuchTask { guid: guid.to_owned() }
}
