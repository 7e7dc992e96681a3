//! The calls of Spin Cycle 2.1.1. The methods of a path keep its order, because the header `Allow` lists
//! them.

use capstan_model::auth::{
    Operation::{ReadRequests, Start, Stop},
    projects::ObjectKind,
};
use capstan_types::spin_cycle::{
    CreateRequest, JobChain, JobLogEntry, Request, RequestListEntry, RunningStatus,
};

use super::{
    Content::{Empty, Text},
    ProjectAccess, Route, get, json,
    parameters::{LOCATION, NEXT, OF_REQUESTS, OF_RUNNING, PRETTY, SPECS},
    post, put,
};
use crate::{
    context::auth::permission::Permission::{BySpec, Granted, Known},
    http::limits::REQUEST_BYTES_MAX,
    spin_cycle::{self, create, list, log, request_list, requests, running, stop},
};

pub(super) const ROUTES: &[Route] = &[
    get("spin_cycle_version", "/version", Known, "Show the compatible version of Spin Cycle")
        .local()
        .responses(&[(200, Text)])
        .scoped(ProjectAccess::Shared)
        .by(serve!(|_, _| Ok(spin_cycle::version()))),
    post("create_request", "/api/v1/requests", BySpec(Start), "Start a request")
        .writes()
        .takes(json::<CreateRequest>(), REQUEST_BYTES_MAX)
        .with(PRETTY)
        .with_headers(&[LOCATION, SPECS])
        .responses(&[(201, json::<Request>())])
        .refuses(&[409])
        .scoped(ProjectAccess::Checked)
        .by(serve!(|api, call| create::create(api, call.head, &call.body).await)),
    get("list_requests", "/api/v1/requests", Granted(ReadRequests), "List requests, newest first")
        .reads()
        .with(OF_REQUESTS)
        .with_headers(&[NEXT])
        .responses(&[(200, json::<Vec<Request>>())])
        .scoped(ProjectAccess::Filtered)
        .by(serve!(|api, call| list::list(api, call.head).await)),
    get(
        "get_request",
        "/api/v1/requests/{request_id}",
        Granted(ReadRequests),
        "Show a request with its jobs",
    )
    .counted_as("read_request")
    .reads()
    .with(PRETTY)
    .with_headers(&[SPECS])
    .responses(&[(200, json::<Request>())])
    .scoped(ProjectAccess::Path(ObjectKind::Request))
    .by(serve!(|api, call| requests::get(api, call.head, call.params[0]).await)),
    get(
        "get_job_chain",
        "/api/v1/requests/{request_id}/job-chain",
        Granted(ReadRequests),
        "Show a request's jobs",
    )
    .counted_as("read_request")
    .reads()
    .with(PRETTY)
    .responses(&[(200, json::<JobChain>())])
    .scoped(ProjectAccess::Path(ObjectKind::Request))
    .by(serve!(|api, call| requests::job_chain(api, call.head, call.params[0]).await)),
    get(
        "get_log",
        "/api/v1/requests/{request_id}/log",
        Granted(ReadRequests),
        "Show the output of a request's jobs",
    )
    .counted_as("read_request")
    .reads()
    .with(PRETTY)
    .responses(&[(200, json::<Vec<JobLogEntry>>())])
    .scoped(ProjectAccess::Path(ObjectKind::Request))
    .by(serve!(|api, call| log::of_request(api, call.head, call.params[0]).await)),
    get(
        "get_job_log",
        "/api/v1/requests/{request_id}/log/{job_id}",
        Granted(ReadRequests),
        "Show the output of a job's last finished try",
    )
    .counted_as("read_request")
    .reads()
    .with(PRETTY)
    .responses(&[(200, json::<JobLogEntry>())])
    .scoped(ProjectAccess::Path(ObjectKind::Request))
    .by(serve!(|api, call| log::of_job(api, call.head, call.params[0], call.params[1]).await)),
    put("stop_request", "/api/v1/requests/{request_id}/stop", BySpec(Stop), "Stop a request")
        .writes()
        .responses(&[(200, Empty)])
        .refuses(&[409])
        .scoped(ProjectAccess::Checked)
        .by(serve!(|api, call| stop::stop(api, call.head, call.params[0]).await)),
    put(
        "start_request",
        "/api/v1/requests/{request_id}/start",
        Granted(ReadRequests),
        "Always refused: requests start by themselves",
    )
    .counted_as("stop_request")
    .reads()
    .refuses(&[409])
    .by(serve!(|api, call| requests::start(api, call.head, call.params[0]).await)),
    get(
        "list_request_types",
        "/api/v1/request-list",
        Granted(ReadRequests),
        "List the types of requests with their args",
    )
    .counted_as("local")
    .with(PRETTY)
    .responses(&[(200, json::<Vec<RequestListEntry>>())])
    .scoped(ProjectAccess::Filtered)
    .by(serve!(|api, call| request_list::list(api, call.head).await)),
    get("list_running", "/api/v1/status/running", Granted(ReadRequests), "List the running jobs")
        .counted_as("read_request")
        .reads()
        .with(OF_RUNNING)
        .responses(&[(200, json::<RunningStatus>())])
        .scoped(ProjectAccess::Filtered)
        .by(serve!(|api, call| running::running(api, call.head).await)),
    // Only Spin Cycle's separate Job Runner used the other calls.
    gone(put("finish_request", "/api/v1/requests/{request_id}/finish", Granted(ReadRequests), GONE)),
    gone(put("suspend_request", "/api/v1/requests/{request_id}/suspend", Granted(ReadRequests), GONE)),
    gone(put("report_progress", "/api/v1/requests/{request_id}/progress", Granted(ReadRequests), GONE)),
    gone(post("add_log", "/api/v1/requests/{request_id}/log", Granted(ReadRequests), GONE)),
    gone(post("start_job_chain", "/api/v1/job-chains", Granted(ReadRequests), GONE)),
    gone(post("resume_job_chain", "/api/v1/job-chains/resume", Granted(ReadRequests), GONE)),
    gone(put("stop_job_chain", "/api/v1/job-chains/{request_id}/stop", Granted(ReadRequests), GONE)),
];

const GONE: &str = "Gone: Capstan's nodes run the jobs themselves";

const fn gone(route: Route) -> Route {
    route.counted_as("local").refuses(&[410])
}
