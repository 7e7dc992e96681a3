//! The calls of Diego's Receptor. The methods of a path keep its order, because the header `Allow` lists
//! them.

use capstan_model::auth::{
    Operation::{Read, WriteLrps},
    projects::ObjectKind,
};
use capstan_types::{
    Extended,
    receptor::{
        ActualLrp, ActualLrpChange, ActualLrpEvent, Cell, DesiredLrp, DesiredLrpChange, DesiredLrpCreate,
        DesiredLrpEvent, DesiredLrpUpdate, OutputLine, Task, TaskCreate, Version,
    },
};
use schemars::{Schema, SchemaGenerator, json_schema};

use super::{
    Content::{Empty, Events, Lines},
    ProjectAccess, Route, delete, get, json,
    parameters::{
        ETAG, FILTERED, IF_TAG, LAST_EVENT_ID, NEXT, OF_DOMAIN, OF_FRESHNESS, OF_LRPS, OF_OUTPUT,
        OF_TASK_OUTPUT,
    },
    post, put,
};
use crate::{
    context::{
        access,
        auth::permission::Permission::{Granted, Known},
    },
    http::limits::REQUEST_BYTES_MAX,
    receptor::{actual_lrps, cells, desired_lrps, domains, events, logs, tasks, version},
};

pub(super) const ROUTES: &[Route] = &[
    post(
        "create_desired_lrp",
        "/v1/desired_lrps",
        Granted(WriteLrps),
        "Create an LRP: a process to keep running",
    )
    .counted_as("write_lrp")
    .writes()
    .takes(json::<Extended<DesiredLrpCreate>>(), REQUEST_BYTES_MAX)
    .responses(&[(201, Empty)])
    .refuses(&[404, 409])
    .scoped(ProjectAccess::Checked)
    .by(serve!(|api, call| desired_lrps::create(api, call.head, &call.body).await)),
    get("list_desired_lrps", "/v1/desired_lrps", Granted(Read), "List the desired LRPs")
        .counted_as("list_lrps")
        .reads()
        .with(OF_LRPS)
        .with_headers(&[NEXT])
        .responses(&[(200, json::<Vec<DesiredLrp>>())])
        .scoped(ProjectAccess::Filtered)
        .by(serve!(|api, call| desired_lrps::list(api, call.head).await)),
    get("get_desired_lrp", "/v1/desired_lrps/{process_guid}", Granted(Read), "Show a desired LRP")
        .counted_as("read_lrp")
        .reads()
        .with_headers(&[ETAG])
        .responses(&[(200, json::<DesiredLrp>())])
        .scoped(ProjectAccess::Path(ObjectKind::Lrp))
        .by(serve!(|api, call| desired_lrps::get(api, call.head, call.params[0]).await)),
    put(
        "update_desired_lrp",
        "/v1/desired_lrps/{process_guid}",
        Granted(WriteLrps),
        "Change the instances, routes or annotation of an LRP",
    )
    .counted_as("write_lrp")
    .writes()
    .takes(json::<DesiredLrpUpdate>(), REQUEST_BYTES_MAX)
    .with(&[IF_TAG])
    .responses(&[(204, Empty)])
    .refuses(&[412])
    .scoped(ProjectAccess::Path(ObjectKind::Lrp))
    .by(serve!(|api, call| desired_lrps::update(api, call.head, call.params[0], &call.body).await)),
    delete(
        "remove_desired_lrp",
        "/v1/desired_lrps/{process_guid}",
        Granted(WriteLrps),
        "Remove an LRP and stop its instances",
    )
    .counted_as("write_lrp")
    .writes()
    .with(&[IF_TAG])
    .responses(&[(204, Empty)])
    .refuses(&[412])
    .scoped(ProjectAccess::Path(ObjectKind::Lrp))
    .by(serve!(|api, call| desired_lrps::remove(api, call.head, call.params[0], &call.body).await)),
    get("list_actual_lrps", "/v1/actual_lrps", Granted(Read), "List the instances of all LRPs")
        .counted_as("list_lrps")
        .reads()
        .with(OF_LRPS)
        .with_headers(&[NEXT])
        .responses(&[(200, json::<Vec<ActualLrp>>())])
        .scoped(ProjectAccess::Filtered)
        .by(serve!(|api, call| actual_lrps::list(api, call.head).await)),
    get("list_instances", "/v1/actual_lrps/{process_guid}", Granted(Read), "List the instances of an LRP")
        .counted_as("read_lrp")
        .reads()
        .responses(&[(200, json::<Vec<ActualLrp>>())])
        .scoped(ProjectAccess::Path(ObjectKind::Lrp))
        .by(serve!(|api, call| actual_lrps::of_lrp(api, call.head, call.params[0]).await)),
    get("get_actual_lrp", "/v1/actual_lrps/{process_guid}/index/{index}", Granted(Read), "Show an instance")
        .counted_as("read_lrp")
        .reads()
        .responses(&[(200, json::<ActualLrp>())])
        .scoped(ProjectAccess::Path(ObjectKind::Lrp))
        .by(serve!(|api, call| actual_lrps::get(api, call.head, call.params[0], call.params[1]).await)),
    delete(
        "kill_actual_lrp",
        "/v1/actual_lrps/{process_guid}/index/{index}",
        Granted(WriteLrps),
        "Stop an instance; a new one replaces it",
    )
    .counted_as("write_lrp")
    .writes()
    .responses(&[(204, Empty)])
    .scoped(ProjectAccess::Path(ObjectKind::Lrp))
    .by(serve!(|api, call| {
        let [guid, index] = call.params;
        actual_lrps::kill(api, call.head, guid, index, &call.body).await
    })),
    get(
        "get_output",
        "/v1/actual_lrps/{process_guid}/index/{index}/logs",
        Granted(Read),
        "Read the output of an instance as lines of JSON",
    )
    .counted_as("follow")
    .reads()
    .with(OF_OUTPUT)
    .with_headers(&[FILTERED])
    .responses(&[(200, Lines(SchemaGenerator::subschema_for::<OutputLine>))])
    .refuses(&[409])
    .scoped(ProjectAccess::Path(ObjectKind::Lrp))
    .by(serve!(|api, call| logs::get(api, call.head, call.params[0], call.params[1]).await)),
    get("follow_lrp_events", "/v1/events", Granted(Read), "Follow the events of LRPs")
        .counted_as("follow")
        .reads()
        .with(&[LAST_EVENT_ID])
        .responses(&[(200, Events(event))])
        .refuses(&[410])
        .scoped(ProjectAccess::Filtered)
        .by(serve!(|api, call| events::stream(api, call.head).await)),
    get("list_cells", "/v1/cells", Granted(Read), "List the cells with their capacity")
        .counted_as("list_lrps")
        .reads()
        .responses(&[(200, json::<Vec<Cell>>())])
        .scoped(ProjectAccess::Shared)
        .by(serve!(|api, call| cells::list(api, call.head).await)),
    get("list_domains", "/v1/domains", Granted(Read), "List the fresh domains")
        .counted_as("list_lrps")
        .reads()
        .responses(&[(200, json::<Vec<String>>())])
        .scoped(ProjectAccess::Filtered)
        .by(serve!(|api, call| domains::list(api, call.head).await)),
    put("upsert_domain", "/v1/domains/{domain}", Granted(WriteLrps), "Declare a domain fresh")
        .counted_as("write_lrp")
        .writes()
        .with(OF_FRESHNESS)
        .responses(&[(204, Empty)])
        .scoped(ProjectAccess::Path(ObjectKind::Domain))
        .by(serve!(|api, call| domains::upsert(api, call.head, call.params[0], &call.body).await)),
    post("create_task", "/v1/tasks", Granted(WriteLrps), "Run a task once")
        .counted_as("write_task")
        .writes()
        .takes(json::<Extended<TaskCreate>>(), REQUEST_BYTES_MAX)
        .responses(&[(201, Empty)])
        .refuses(&[404, 409])
        .scoped(ProjectAccess::Checked)
        .by(serve!(|api, call| tasks::create(api, call.head, &call.body).await)),
    get("list_tasks", "/v1/tasks", Granted(Read), "List tasks")
        .reads()
        .with(OF_DOMAIN)
        .responses(&[(200, json::<Vec<Task>>())])
        .scoped(ProjectAccess::Filtered)
        .by(serve!(|api, call| tasks::list(api, call.head).await)),
    get("get_task", "/v1/tasks/{task_guid}", Granted(Read), "Show a task")
        .counted_as("read_task")
        .reads()
        .responses(&[(200, json::<Task>())])
        .scoped(ProjectAccess::Path(ObjectKind::Task))
        .by(serve!(|api, call| tasks::get(api, call.head, call.params[0]).await)),
    get(
        "get_task_output",
        "/v1/tasks/{task_guid}/logs",
        Granted(Read),
        "Read the output of a task as lines of JSON",
    )
    .counted_as("follow")
    .reads()
    .with(OF_TASK_OUTPUT)
    .responses(&[(200, Lines(SchemaGenerator::subschema_for::<OutputLine>))])
    .scoped(ProjectAccess::Path(ObjectKind::Task))
    .by(serve!(|api, call| logs::of_task(api, call.head, call.params[0]).await)),
    delete("delete_task", "/v1/tasks/{task_guid}", Granted(WriteLrps), "Remove a completed task")
        .counted_as("write_task")
        .writes()
        .responses(&[(200, Empty)])
        .refuses(&[409])
        .scoped(ProjectAccess::Path(ObjectKind::Task))
        .by(serve!(|api, call| tasks::delete(api, call.head, call.params[0], &call.body).await)),
    post("cancel_task", "/v1/tasks/{task_guid}/cancel", Granted(WriteLrps), "Cancel a task")
        .counted_as("write_task")
        .writes()
        .responses(&[(200, Empty)])
        .refuses(&[409])
        .scoped(ProjectAccess::Path(ObjectKind::Task))
        .by(serve!(|api, call| tasks::cancel(api, call.head, call.params[0], &call.body).await)),
    post("create_auth_cookie", "/v1/auth_cookie", Known, "Turn the credentials of this call into a cookie")
        .counted_as("local")
        .responses(&[(204, Empty)])
        .scoped(ProjectAccess::Shared)
        .by(serve!(|_, call| Ok(access::cookie(call.head)))),
    get("receptor_version", "/v1/version", Known, "Show the version of Capstan")
        .counted_as("local")
        .responses(&[(200, json::<Version>())])
        .scoped(ProjectAccess::Shared)
        .by(serve!(|_, _| Ok(version::version()))),
];

/// The data of an event of LRPs.
fn event(schemas: &mut SchemaGenerator) -> Schema {
    json_schema!({ "anyOf": lrp_events(schemas) })
}

/// Returns the schemas that the data of an LRP event can have.
pub(super) fn lrp_events(schemas: &mut SchemaGenerator) -> [Schema; 4] {
    [
        schemas.subschema_for::<DesiredLrpEvent>(),
        schemas.subschema_for::<DesiredLrpChange>(),
        schemas.subschema_for::<ActualLrpEvent>(),
        schemas.subschema_for::<ActualLrpChange>(),
    ]
}
