//! Capstan's own calls, and the calls of supervisors, load balancers and monitoring.

use capstan_model::{
    auth::{
        Operation::{
            Administer, Metrics, Read, ReadRequests, Start, Stop, WriteCluster, WriteSpecs, WriteVariables,
        },
        projects::ObjectKind,
    },
    requests::spec_store::VERSION_BYTES_MAX,
    variables::VALUE_BYTES_MAX,
};
use capstan_types::{
    cluster::{
        ApprovalList, AuditPage, AuthChange, AuthStatus, CellDetail, CellStatus, ClusterRelease,
        ClusterStatus, Decide, DiskUsage, ErrorBody, EventPage, ExportedRequest, InvitationCreate,
        InvitationCreated, JobEvent, JobOutputLine, JobTry, LabelsChange, LrpExplanation, LrpOutputRecord,
        LrpSummary, LrpUpdateEvent, Machine, MachineList, NodeBundle, NodeDrain, NodeEvent, NodeLead,
        NodeRemoval, NodeView, OpenUpdateList, RequestDetail, RequestEvent, RequestOutline, RequestPlan,
        RetryRequest, SecretEvent, SessionCode, SessionCreate, SessionCreated, SettingEntry, SettingList,
        SpecsContent, SpecsList, SpecsPush, SpecsPushed, SpecsRefused, StoppingWork, TaskEvent, TokenCreate,
        TokenCreated, TokenList, TriggerEvent, UsageHistory, VariableEvent, VariableList, VariablePut,
        VersionChange, VersionChanged,
    },
    spin_cycle::CreateRequest,
};
use schemars::{Schema, SchemaGenerator, json_schema};

use super::{
    BodyFormat,
    Content::{self, Bytes, Empty, EventsOrJson, Json, Lines, Text},
    ProjectAccess, Route, delete, get, json,
    parameters::{
        AFTER, AFTER_RECORD, CALLER, DRY_RUN, ETAG, FILTERED, HOLD_ALERTS, IF_ABSENT, IF_MEMBERS,
        IF_REVISION, IF_SPECS, IN_PROJECT, LIMIT, LOCATION, LOSE_VOLUMES, LOST, NEXT, NOW, OF_CELLS,
        OF_EVENTS, OF_EXPLANATIONS, OF_EXPORTS, OF_JOB_OUTPUT, OF_LRP_OUTPUT, OF_MACHINES, OF_SUMMARIES,
        OF_USAGE, OPERATION, PREFIX, STALE, WITHOUT_KEYS,
    },
    patch, post, put, receptor,
};
use crate::{
    cluster::{
        approvals, audit, auth, backup, bundle, cells, events, explain, export, health, lrps, machines,
        members::{authority, invitations, labels, removal, version},
        nodes, release, requests, sessions, settings, specs, status, stopping, tokens, usage, variables,
    },
    context::auth::permission::Permission::{BySpec, Granted, Known, Open},
    http::limits::REQUEST_BYTES_MAX,
    openapi,
    ops::{
        self,
        requests::{outline, tries},
    },
};

/// The largest body of a decision, in bytes: a comment with every character escaped.
const DECISION_BYTES_MAX: usize = 64 * 1024;
/// The largest body of a new token or a change of the policy, in bytes.
const AUTH_BYTES_MAX: usize = 64 * 1024;
/// The largest body of an HTTP request about members or the cluster version, in bytes.
const MEMBERS_BYTES_MAX: usize = 4 * 1024;
/// The largest body with labels, in bytes: it may replace all labels of a machine.
const LABELS_BYTES_MAX: usize = 16 * 1024;
/// The largest push of specs, in bytes. JSON writes some characters of a file with two bytes.
pub(super) const SPECS_BYTES_MAX: usize = 2 * VERSION_BYTES_MAX;

pub(super) const ROUTES: &[Route] = &[
    get("health", "/health", Open, "Check that the process responds")
        .local()
        .responses(&[(200, json::<health::LivenessBody>())])
        .by(serve!(|_, _| Ok(health::alive()))),
    get("ready", "/ready", Open, "Check whether this node is ready for calls")
        .local()
        .responses(&[(200, json::<health::ReadinessBody>()), (503, json::<health::ReadinessBody>())])
        .by(serve!(|api, _| Ok(health::ready(api)))),
    get("metrics", "/metrics", Granted(Metrics), "Show the metrics of this node for Prometheus")
        .local()
        .responses(&[(200, Text)])
        .by(serve!(|api, _| Ok(health::metrics(api)))),
    // Open, because generators of clients have no token, and the document has no data of the cluster.
    get("openapi", "/cluster/v1/openapi.json", Open, "Describe all API calls as OpenAPI 3.1")
        .local()
        .responses(&[(200, Json(openapi::any_document))])
        .by(serve!(|_, _| Ok(openapi::response()))),
    get("cluster_status", "/cluster/v1/status", Granted(Read), "Show the cluster as this node sees it")
        .local()
        .responses(&[(200, json::<ClusterStatus>())])
        .scoped(ProjectAccess::Shared)
        .by(serve!(|api, call| Ok(status::status(api, call.head)))),
    // Variables.
    get("list_variables", "/cluster/v1/variables", Granted(Read), "List variables by name, without values")
        .reads()
        .with(&[PREFIX, AFTER, LIMIT])
        .responses(&[(200, json::<VariableList>())])
        .scoped(ProjectAccess::Filtered)
        .by(serve!(|api, call| variables::list(api, call.head).await)),
    put("put_variable", "/cluster/v1/variables/{name}", Granted(WriteVariables), "Write a variable")
        .writes()
        .takes(Bytes, VALUE_BYTES_MAX)
        .with(&[IF_REVISION, IF_ABSENT])
        .with_headers(&[ETAG])
        .responses(&[(200, json::<VariablePut>()), (201, json::<VariablePut>())])
        .refuses(&[412])
        .scoped(ProjectAccess::Path(ObjectKind::Variable))
        .by(serve!(|api, call| variables::put(api, call.head, call.params[0], call.body).await)),
    get("get_variable", "/cluster/v1/variables/{name}", Granted(Read), "Read a variable")
        .reads()
        .with_headers(&[ETAG])
        .responses(&[(200, Bytes)])
        .scoped(ProjectAccess::Path(ObjectKind::Variable))
        .by(serve!(|api, call| variables::get(api, call.head, call.params[0]).await)),
    delete("delete_variable", "/cluster/v1/variables/{name}", Granted(WriteVariables), "Remove a variable")
        .writes()
        .with(&[IF_REVISION])
        .responses(&[(204, Empty)])
        .refuses(&[412])
        .scoped(ProjectAccess::Path(ObjectKind::Variable))
        .by(serve!(|api, call| variables::delete(api, call.head, call.params[0]).await)),
    // Settings of the cluster.
    get("list_settings", "/cluster/v1/settings", Granted(Read), "List the cluster's settings")
        .reads()
        .responses(&[(200, json::<SettingList>())])
        .by(serve!(|api, call| settings::list(api, call.head).await)),
    put(
        "put_setting",
        "/cluster/v1/settings/{setting}",
        Granted(WriteCluster),
        "Change a setting of the cluster",
    )
    .writes()
    .takes(Text, settings::VALUE_BYTES_MAX)
    .responses(&[(200, json::<SettingEntry>())])
    .refuses(&[409])
    .by(serve!(|api, call| settings::put(api, call.head, call.params[0], call.body).await)),
    // Requests, with features that Spin Cycle does not have.
    post("plan_request", "/cluster/v1/requests", BySpec(Start), "Preview a request without starting it")
        .counted_as("create_request")
        .takes(json::<CreateRequest>(), REQUEST_BYTES_MAX)
        .with(&[DRY_RUN])
        .responses(&[(200, json::<RequestPlan>())])
        .scoped(ProjectAccess::Checked)
        .by(serve!(|api, call| requests::dry_run::dry_run(api, call.head, &call.body).await)),
    get(
        "export_requests",
        "/cluster/v1/requests/export",
        Granted(ReadRequests),
        "Export requests as lines of JSON",
    )
    .reads()
    .with(OF_EXPORTS)
    .responses(&[(200, Lines(SchemaGenerator::subschema_for::<ExportedRequest>))])
    .scoped(ProjectAccess::Filtered)
    .by(serve!(|api, call| export::export(api, call.head).await)),
    get("show_request", "/cluster/v1/requests/{request_id}", Granted(ReadRequests), "Show a request in full")
        .counted_as("read_request")
        .reads()
        .responses(&[(200, json::<RequestDetail>())])
        .scoped(ProjectAccess::Path(ObjectKind::Request))
        .by(serve!(|api, call| requests::get(api, call.head, call.params[0], ops::requests::detail).await)),
    get(
        "outline_request",
        "/cluster/v1/requests/{request_id}/outline",
        Granted(ReadRequests),
        "Show the steps of a request as the author of its specs wrote them",
    )
    .counted_as("read_request")
    .reads()
    .responses(&[(200, json::<RequestOutline>())])
    .scoped(ProjectAccess::Path(ObjectKind::Request))
    .by(serve!(|api, call| requests::get(api, call.head, call.params[0], outline::outline).await)),
    get(
        "list_tries",
        "/cluster/v1/requests/{request_id}/tries",
        Granted(ReadRequests),
        "List the tries of the jobs of a request, without their output",
    )
    .counted_as("read_request")
    .reads()
    .responses(&[(200, json::<Vec<JobTry>>())])
    .scoped(ProjectAccess::Path(ObjectKind::Request))
    .by(serve!(|api, call| requests::get(api, call.head, call.params[0], tries::tries).await)),
    post(
        "retry_request",
        "/cluster/v1/requests/{request_id}/retry",
        BySpec(Start),
        "Retry a finished request as a new one, or preview the retry",
    )
    .counted_as("create_request")
    .writes()
    .may_take(json::<RetryRequest>(), REQUEST_BYTES_MAX)
    .with_headers(&[LOCATION])
    .responses(&[(200, json::<RequestPlan>()), (201, json::<RequestDetail>())])
    .refuses(&[409])
    .scoped(ProjectAccess::Checked)
    .by(serve!(|api, call| requests::retry::retry(api, call.head, call.params[0], &call.body).await)),
    steer(put(
        "pause_request",
        "/cluster/v1/requests/{request_id}/pause",
        BySpec(Stop),
        "Pause a request: start no more of its jobs",
    ))
    .scoped(ProjectAccess::Checked)
    .by(serve!(|api, call| requests::pause::pause(api, call.head, call.params[0], true).await)),
    steer(put(
        "resume_request",
        "/cluster/v1/requests/{request_id}/resume",
        BySpec(Stop),
        "Resume a paused request",
    ))
    .scoped(ProjectAccess::Checked)
    .by(serve!(|api, call| requests::pause::pause(api, call.head, call.params[0], false).await)),
    steer(post(
        "approve_job",
        "/cluster/v1/requests/{request_id}/jobs/{job_id}/approve",
        BySpec(Start),
        "Approve a job that waits for a decision",
    ))
    .may_take(json::<Decide>(), DECISION_BYTES_MAX)
    .scoped(ProjectAccess::Checked)
    .by(serve!(|api, call| requests::approval::decide(api, call.head, call.params, true, &call.body).await)),
    steer(post(
        "reject_job",
        "/cluster/v1/requests/{request_id}/jobs/{job_id}/reject",
        BySpec(Start),
        "Reject a job that waits for a decision",
    ))
    .may_take(json::<Decide>(), DECISION_BYTES_MAX)
    .scoped(ProjectAccess::Checked)
    .by(serve!(|api, call| requests::approval::decide(api, call.head, call.params, false, &call.body).await)),
    get(
        "get_job_output",
        "/cluster/v1/requests/{request_id}/jobs/{job_id}/output",
        Granted(ReadRequests),
        "Read the output of a job, by id or by name, as lines of JSON, also while it runs",
    )
    .counted_as("follow")
    .reads()
    .with(OF_JOB_OUTPUT)
    .with_headers(&[FILTERED])
    .responses(&[(200, Lines(SchemaGenerator::subschema_for::<JobOutputLine>))])
    .scoped(ProjectAccess::Path(ObjectKind::Request))
    .by(serve!(|api, call| requests::output::get(api, call.head, call.params).await)),
    get(
        "list_approvals",
        "/cluster/v1/approvals",
        Granted(ReadRequests),
        "List the jobs of all requests that wait for an approval, the oldest first",
    )
    .counted_as("read_request")
    .reads()
    .with(&[AFTER, LIMIT])
    .responses(&[(200, json::<ApprovalList>())])
    .scoped(ProjectAccess::Filtered)
    .by(serve!(|api, call| approvals::list(api, call.head).await)),
    // Request specs.
    put("push_specs", "/cluster/v1/specs", Granted(WriteSpecs), "Replace the request specs")
        .counted_as("write_specs")
        .writes()
        .takes(json::<SpecsPush>(), SPECS_BYTES_MAX)
        .parsed_as(BodyFormat::Specs)
        .with(&[IF_SPECS, IF_ABSENT, IN_PROJECT, super::parameters::ALLOW_EMPTY])
        .with_headers(&[ETAG])
        .responses(&[(200, json::<SpecsPushed>()), (400, Json(refused_specs))])
        .refuses(&[412])
        .scoped(ProjectAccess::Checked)
        .by(serve!(|api, call| specs::push(api, call.head, call.body).await)),
    get("list_specs", "/cluster/v1/specs", Granted(Read), "List the versions of the request specs")
        .counted_as("read_specs")
        .reads()
        .with(&[IN_PROJECT])
        .responses(&[(200, json::<SpecsList>())])
        .scoped(ProjectAccess::Checked)
        .by(serve!(|api, call| specs::list(api, call.head).await)),
    get("get_specs", "/cluster/v1/specs/{version}", Granted(Read), "Read a version of the request specs")
        .counted_as("read_specs")
        .reads()
        .with(&[IN_PROJECT])
        .with_headers(&[ETAG])
        .responses(&[(200, json::<SpecsContent>())])
        .scoped(ProjectAccess::Checked)
        .by(serve!(|api, call| specs::get(api, call.head, call.params[0]).await)),
    post(
        "revert_specs",
        "/cluster/v1/specs/{version}/revert",
        Granted(WriteSpecs),
        "Make older specs current again",
    )
    .counted_as("write_specs")
    .writes()
    .with(&[IF_SPECS, IF_ABSENT, IN_PROJECT])
    .with_headers(&[ETAG])
    .responses(&[(200, json::<SpecsPushed>())])
    .refuses(&[412])
    .scoped(ProjectAccess::Checked)
    .by(serve!(|api, call| specs::revert(api, call.head, call.params[0]).await)),
    // Events, nodes, cells and LRPs.
    get("follow_events", "/cluster/v1/events", Granted(Read), "Follow events, or list past ones as JSON")
        .counted_as("follow")
        .reads()
        .with(OF_EVENTS)
        .responses(&[(200, EventsOrJson(event, SchemaGenerator::subschema_for::<EventPage>))])
        .refuses(&[410])
        .scoped(ProjectAccess::Filtered)
        .by(serve!(|api, call| events::get(api, call.head).await)),
    get("list_nodes", "/cluster/v1/nodes", Granted(Read), "Show the cluster as each of its servers sees it")
        .responses(&[(200, json::<Vec<NodeView>>())])
        .by(serve!(|api, _| Ok(nodes::list(api).await))),
    drain(post(
        "drain_node",
        "/cluster/v1/nodes/{node_id}/drain",
        Granted(WriteCluster),
        "Move all work from a node to others",
    ))
    .with(&[HOLD_ALERTS])
    .by(serve!(|api, call| nodes::drain(api, call.head, call.params[0], true).await)),
    drain(post(
        "undrain_node",
        "/cluster/v1/nodes/{node_id}/undrain",
        Granted(WriteCluster),
        "Let a drained node take work again",
    ))
    .by(serve!(|api, call| nodes::drain(api, call.head, call.params[0], false).await)),
    post(
        "lead_node",
        "/cluster/v1/nodes/{node_id}/lead",
        Granted(WriteCluster),
        "Hand the leadership of the cluster to a node",
    )
    .counted_as("manage_node")
    .responses(&[(202, json::<NodeLead>())])
    .refuses(&[409])
    .by(serve!(|api, call| nodes::lead(api, call.params[0]).await)),
    delete("remove_node", "/cluster/v1/nodes/{node_id}", Granted(Administer), "Remove a node for ever")
        .counted_as("manage_node")
        .writes()
        .with(&[LOST, NOW, LOSE_VOLUMES, IF_MEMBERS])
        .responses(&[(202, json::<NodeRemoval>())])
        .refuses(&[409, 410, 412])
        .by(serve!(|api, call| removal::remove(api, call.head, call.params[0]).await)),
    patch(
        "label_node",
        "/cluster/v1/nodes/{node_id}/labels",
        Granted(Administer),
        "Change the name and the labels of a node",
    )
    .counted_as("manage_node")
    .writes()
    .takes(json::<LabelsChange>(), LABELS_BYTES_MAX)
    .responses(&[(200, json::<Machine>())])
    .refuses(&[409])
    .by(serve!(|api, call| labels::change(api, call.head, call.params[0], &call.body).await)),
    post(
        "create_invitation",
        "/cluster/v1/invitations",
        Granted(Administer),
        "Create a token with which new machines join",
    )
    .counted_as("manage_node")
    .writes()
    .may_take(json::<InvitationCreate>(), LABELS_BYTES_MAX)
    .responses(&[(201, json::<InvitationCreated>())])
    .refuses(&[404, 409, 410])
    .by(serve!(|api, call| invitations::create(api, call.head, &call.body).await)),
    delete(
        "withdraw_invitation",
        "/cluster/v1/invitations/{invitation_id}",
        Granted(Administer),
        "Withdraw a token with which new machines join",
    )
    .counted_as("manage_node")
    .writes()
    .responses(&[(204, Empty)])
    .refuses(&[409])
    .by(serve!(|api, call| invitations::withdraw(api, call.head, call.params[0]).await)),
    // Open, because clients need the certificate before they can send a token safely.
    get("get_ca", "/cluster/v1/ca.pem", Open, "Read the certificates that clients of this cluster trust")
        .local()
        .responses(&[(200, Text)])
        .refuses(&[404])
        .by(serve!(|api, _| authority::get(api))),
    post("rotate_ca", "/cluster/v1/ca/rotate", Granted(Administer), "Replace the certificate authority")
        .counted_as("manage_node")
        .writes()
        .responses(&[(200, Text)])
        .refuses(&[409])
        .by(serve!(|api, call| authority::rotate(api, call.head).await)),
    put("change_version", "/cluster/v1/version", Granted(Administer), "Finalize or hold the next version")
        .counted_as("manage_node")
        .takes(json::<VersionChange>(), MEMBERS_BYTES_MAX)
        .responses(&[(202, json::<VersionChanged>())])
        .refuses(&[404, 409])
        .by(serve!(|api, call| version::change(api, &call.body).await)),
    get("list_machines", "/cluster/v1/machines", Granted(Read), "List servers and workers with their labels")
        .reads()
        .with(OF_MACHINES)
        .responses(&[(200, json::<MachineList>())])
        .scoped(ProjectAccess::Shared)
        .by(serve!(|api, call| machines::list(api, call.head).await)),
    get("get_machine", "/cluster/v1/machines/{machine}", Granted(Read), "Show a server or a worker")
        .counted_as("list_machines")
        .reads()
        .responses(&[(200, json::<Machine>())])
        .scoped(ProjectAccess::Shared)
        .by(serve!(|api, call| machines::get(api, call.head, call.params[0]).await)),
    get(
        "get_machine_disks",
        "/cluster/v1/machines/{machine}/disks",
        Granted(Read),
        "Measure what fills the disks of a machine",
    )
    .counted_as("list_machines")
    .reads()
    .responses(&[(200, json::<Vec<DiskUsage>>())])
    .by(serve!(|api, call| machines::disks(api, call.head, call.params[0]).await)),
    get(
        "get_machine_usage",
        "/cluster/v1/machines/{machine}/usage",
        Granted(Read),
        "Show the CPU and memory usage of a machine in the last hour",
    )
    .counted_as("list_machines")
    .reads()
    .responses(&[(200, json::<UsageHistory>())])
    .by(serve!(|api, call| usage::of_machine(api, call.head, call.params[0]).await)),
    get(
        "get_stopping_of_machine",
        "/cluster/v1/machines/{machine}/stopping",
        Granted(Read),
        "List the replaced instances and cancelled tasks that a machine still stops",
    )
    .counted_as("list_machines")
    .reads()
    .responses(&[(200, json::<Vec<StoppingWork>>())])
    .by(serve!(|api, call| stopping::of_machine(api, call.head, call.params[0]).await)),
    get(
        "get_stopping_of_lrp",
        "/cluster/v1/lrps/{process_guid}/stopping",
        Granted(Read),
        "List the replaced instances of an LRP that are still stopping",
    )
    .counted_as("read_lrp")
    .reads()
    .responses(&[(200, json::<Vec<StoppingWork>>())])
    .scoped(ProjectAccess::Path(ObjectKind::Lrp))
    .by(serve!(|api, call| stopping::of_lrp(api, call.head, call.params[0]).await)),
    get(
        "get_stopping_of_task",
        "/cluster/v1/tasks/{task_guid}/stopping",
        Granted(Read),
        "Show whether a cancelled task is still stopping",
    )
    .counted_as("read_task")
    .reads()
    .responses(&[(200, json::<Vec<StoppingWork>>())])
    .scoped(ProjectAccess::Path(ObjectKind::Task))
    .by(serve!(|api, call| stopping::of_task(api, call.head, call.params[0]).await)),
    get("list_cell_status", "/cluster/v1/cells", Granted(Read), "List nodes with their capacity and use")
        .counted_as("list_lrps")
        .reads()
        .with(OF_CELLS)
        .with_headers(&[NEXT])
        .responses(&[(200, json::<Vec<CellStatus>>())])
        .scoped(ProjectAccess::Shared)
        .by(serve!(|api, call| cells::list(api, call.head).await)),
    get(
        "get_cell_status",
        "/cluster/v1/cells/{cell_id}",
        Granted(Read),
        "Show a node with its instances and tasks",
    )
    .counted_as("list_lrps")
    .reads()
    .responses(&[(200, json::<CellDetail>())])
    .by(serve!(|api, call| cells::get(api, call.head, call.params[0]).await)),
    get("list_lrps", "/cluster/v1/lrps", Granted(Read), "Count the instances of all LRPs, or find problems")
        .reads()
        .with(OF_SUMMARIES)
        .with_headers(&[NEXT])
        .responses(&[(200, json::<Vec<LrpSummary>>())])
        .scoped(ProjectAccess::Filtered)
        .by(serve!(|api, call| lrps::list(api, call.head).await)),
    get("list_updates", "/cluster/v1/updates", Granted(Read), "List the updates of LRPs that need a person")
        .counted_as("read_lrp")
        .reads()
        .responses(&[(200, json::<OpenUpdateList>())])
        .scoped(ProjectAccess::Filtered)
        .by(serve!(|api, call| lrps::updates::list(api, call.head).await)),
    get(
        "explain_lrp",
        "/cluster/v1/lrps/{process_guid}/explain",
        Granted(Read),
        "Explain the placement of an LRP's instances",
    )
    .counted_as("read_lrp")
    .reads()
    .with(OF_EXPLANATIONS)
    .responses(&[(200, json::<LrpExplanation>())])
    .scoped(ProjectAccess::Path(ObjectKind::Lrp))
    .by(serve!(|api, call| explain::explain(api, call.head, call.params[0]).await)),
    get(
        "get_instance_usage",
        "/cluster/v1/lrps/{process_guid}/usage",
        Granted(Read),
        "Show the CPU and memory usage of an instance in the last hour",
    )
    .counted_as("read_lrp")
    .reads()
    .with(OF_USAGE)
    .responses(&[(200, json::<UsageHistory>())])
    .scoped(ProjectAccess::Path(ObjectKind::Lrp))
    .by(serve!(|api, call| usage::of_instance(api, call.head, call.params[0]).await)),
    get(
        "get_lrp_output",
        "/cluster/v1/lrps/{process_guid}/output",
        Granted(Read),
        "Read the output of all instances of an LRP as lines of JSON, merged by time",
    )
    .counted_as("follow")
    .reads()
    .with(OF_LRP_OUTPUT)
    .responses(&[(200, Lines(SchemaGenerator::subschema_for::<LrpOutputRecord>))])
    .scoped(ProjectAccess::Path(ObjectKind::Lrp))
    .by(serve!(|api, call| lrps::output::get(api, call.head, call.params[0]).await)),
    // Backups and support.
    get("get_backup", "/cluster/v1/backup", Granted(Administer), "Take a backup of the cluster")
        .counted_as("backup")
        .with(&[STALE, WITHOUT_KEYS])
        .responses(&[(200, Bytes)])
        .by(serve!(|api, call| backup::save(api, call.head).await)),
    post(
        "release_cluster",
        "/cluster/v1/release",
        Granted(Administer),
        "Let a cluster that was restored from a backup run work",
    )
    .counted_as("manage_node")
    .writes()
    .responses(&[(202, json::<ClusterRelease>())])
    .refuses(&[409])
    .by(serve!(|api, call| release::release(api, call.head).await)),
    get(
        "get_bundle",
        "/cluster/v1/bundle",
        Granted(Administer),
        "Read the status, metrics and log of this node for a support bundle",
    )
    .local()
    .responses(&[(200, json::<NodeBundle>())])
    .by(serve!(|api, _| Ok(bundle::bundle(api)))),
    // Authentication and the audit log.
    get("get_auth", "/cluster/v1/auth", Known, "Show the caller's identity, and whether calls need a token")
        .counted_as("local")
        .reads()
        .responses(&[(200, json::<AuthStatus>())])
        .scoped(ProjectAccess::Shared)
        .by(serve!(|api, call| auth::get(api, call.head).await)),
    patch(
        "change_auth",
        "/cluster/v1/auth",
        Granted(Administer),
        "Change whether calls need a token, and the admin roles",
    )
    .counted_as("manage_auth")
    .writes()
    .takes(json::<AuthChange>(), AUTH_BYTES_MAX)
    .responses(&[(200, json::<AuthStatus>())])
    .refuses(&[409])
    .by(serve!(|api, call| auth::change(api, call.head, &call.body).await)),
    get("list_tokens", "/cluster/v1/auth/tokens", Granted(Administer), "List tokens, without their secrets")
        .counted_as("manage_auth")
        .reads()
        .with(&[AFTER, LIMIT])
        .responses(&[(200, json::<TokenList>())])
        .by(serve!(|api, call| tokens::list(api, call.head).await)),
    post("create_token", "/cluster/v1/auth/tokens", Granted(Administer), "Create a token")
        .counted_as("manage_auth")
        .writes()
        .with(&[super::parameters::FORCE_ROLES])
        .takes(json::<TokenCreate>(), AUTH_BYTES_MAX)
        .responses(&[(201, json::<TokenCreated>())])
        .refuses(&[409])
        .by(serve!(|api, call| tokens::create(api, call.head, &call.body).await)),
    delete("revoke_token", "/cluster/v1/auth/tokens/{token_id}", Granted(Administer), "Revoke a token")
        .counted_as("manage_auth")
        .writes()
        .responses(&[(204, Empty)])
        .refuses(&[409])
        .by(serve!(|api, call| tokens::revoke(api, call.head, call.params[0]).await)),
    post(
        "create_session_code",
        "/cluster/v1/auth/sessions/codes",
        Known,
        "Create a code with which a browser signs in, once, within a minute",
    )
    .counted_as("sign_in")
    .responses(&[(201, json::<SessionCode>())])
    .refuses(&[409, 504, 507])
    .scoped(ProjectAccess::Shared)
    .by(serve!(|api, call| sessions::create_code(api, call.head).await)),
    post("create_session", "/cluster/v1/auth/sessions", Open, "Exchange a code for the session of a browser")
        .counted_as("sign_in")
        .takes(json::<SessionCreate>(), AUTH_BYTES_MAX)
        .responses(&[(201, json::<SessionCreated>())])
        .refuses(&[404, 409, 504, 507])
        .by(serve!(|api, call| sessions::open(api, &call.body).await)),
    delete("end_session", "/cluster/v1/auth/sessions", Known, "End the session that makes this call")
        .counted_as("sign_in")
        .responses(&[(204, Empty)])
        .refuses(&[404, 409, 504, 507])
        .scoped(ProjectAccess::Shared)
        .by(serve!(|api, call| sessions::end(api, call.head).await)),
    get("list_audit", "/cluster/v1/audit", Granted(Administer), "List the audit log, newest record first")
        .counted_as("manage_auth")
        .reads()
        .with(&[CALLER, OPERATION, AFTER_RECORD, LIMIT])
        .responses(&[(200, json::<AuditPage>())])
        .by(serve!(|api, call| audit::list(api, call.head).await)),
];

/// An HTTP request that changes the course of a request, and responds with the request.
pub(super) const fn steer(route: Route) -> Route {
    const REQUEST: &[(u16, Content)] = &[(200, json::<RequestDetail>())];
    route.counted_as("steer_request").writes().responses(REQUEST).refuses(&[409])
}

/// An HTTP request that starts or ends the draining of a node.
const fn drain(route: Route) -> Route {
    const NODE: &[(u16, Content)] = &[(202, json::<NodeDrain>())];
    route.counted_as("manage_node").writes().responses(NODE)
}

pub(super) fn refused_specs(schemas: &mut SchemaGenerator) -> Schema {
    let refused = [schemas.subschema_for::<SpecsRefused>(), schemas.subschema_for::<ErrorBody>()];
    json_schema!({ "anyOf": refused })
}

/// The data of an event of the cluster.
fn event(schemas: &mut SchemaGenerator) -> Schema {
    let mut data = vec![
        schemas.subschema_for::<RequestEvent>(),
        schemas.subschema_for::<JobEvent>(),
        schemas.subschema_for::<NodeEvent>(),
        schemas.subschema_for::<VariableEvent>(),
        schemas.subschema_for::<TriggerEvent>(),
        schemas.subschema_for::<SecretEvent>(),
        schemas.subschema_for::<TaskEvent>(),
        schemas.subschema_for::<LrpUpdateEvent>(),
    ];
    data.extend(receptor::lrp_events(schemas));
    json_schema!({ "anyOf": data })
}
