//! The routes of steps, triggers and secrets.

use capstan_model::{
    auth::{
        Operation::{Read, ReadRequests, Start, Stop, WriteLrps, WriteSecrets},
        projects::ObjectKind,
    },
    secrets::SECRET_BYTES_MAX,
};
use capstan_types::cluster::{
    ArtifactEntry, HookAccepted, RequestDetail, RunFile, ScheduleRequest, SecretList, SecretPut,
    SecretsRotated, TriggerEntry, TriggerList,
};

use super::{
    BodyFormat,
    Content::{Bytes, Empty, Json},
    ProjectAccess, Route,
    cluster::{SPECS_BYTES_MAX, refused_specs, steer},
    delete, get, json,
    parameters::{IF_CHANGED, IN_PROJECT, LOCATION},
    post, put,
};
use crate::{
    cluster::{
        hooks::{self, HOOK_BYTES_MAX},
        requests::{self, artifact, pause, run, scheduled},
        secrets, triggers,
    },
    context::auth::permission::Permission::{BySpec, Granted, Open},
    http::limits::REQUEST_BYTES_MAX,
    ops::requests::artifacts::artifacts,
};

pub(super) const ROUTES: &[Route] = &[
    start(post(
        "run_file",
        "/cluster/v1/runs",
        Granted(WriteLrps),
        "Run a file in the steps format without a push",
    ))
    .takes(json::<RunFile>(), SPECS_BYTES_MAX)
    .parsed_as(BodyFormat::Specs)
    .with(&[IN_PROJECT])
    .responses(&[(201, json::<RequestDetail>()), (400, Json(refused_specs))])
    .scoped(ProjectAccess::Checked)
    .by(serve!(|api, call| run::run(api, call.head, call.body).await)),
    start(post(
        "schedule_request",
        "/cluster/v1/requests/scheduled",
        BySpec(Start),
        "Start a request at a later time",
    ))
    .takes(json::<ScheduleRequest>(), REQUEST_BYTES_MAX)
    .scoped(ProjectAccess::Checked)
    .by(serve!(|api, call| scheduled::create(api, call.head, &call.body).await)),
    get(
        "list_artifacts",
        "/cluster/v1/requests/{request_id}/artifacts",
        Granted(ReadRequests),
        "List the artifacts of a request",
    )
    .counted_as("read_request")
    .reads()
    .responses(&[(200, json::<Vec<ArtifactEntry>>())])
    .scoped(ProjectAccess::Path(ObjectKind::Request))
    .by(serve!(|api, call| requests::get(api, call.head, call.params[0], artifacts).await)),
    get(
        "get_artifact",
        "/cluster/v1/requests/{request_id}/artifacts/{artifact}",
        Granted(ReadRequests),
        "Download an artifact as a tar archive with gzip",
    )
    .counted_as("follow")
    .reads()
    .responses(&[(200, Bytes)])
    .refuses(&[410])
    .scoped(ProjectAccess::Path(ObjectKind::Request))
    .by(serve!(|api, call| artifact::download(api, call.head, call.params).await)),
    steer(put(
        "force_stop_request",
        "/cluster/v1/requests/{request_id}/force-stop",
        BySpec(Stop),
        "Stop a request, also the steps of its `finally`",
    ))
    .scoped(ProjectAccess::Checked)
    .by(serve!(|api, call| pause::force_stop(api, call.head, call.params[0]).await)),
    // Triggers.
    get("list_triggers", "/cluster/v1/triggers", Granted(ReadRequests), "List the triggers")
        .counted_as("triggers")
        .reads()
        .responses(&[(200, json::<TriggerList>())])
        .scoped(ProjectAccess::Filtered)
        .by(serve!(|api, call| triggers::list(api, call.head).await)),
    get(
        "show_trigger",
        "/cluster/v1/triggers/{request_type}/{trigger}",
        Granted(ReadRequests),
        "Show a trigger with its next five times",
    )
    .counted_as("triggers")
    .reads()
    .responses(&[(200, json::<TriggerEntry>())])
    .scoped(ProjectAccess::Path(ObjectKind::Trigger))
    .by(serve!(|api, call| triggers::get(api, call.head, call.params).await)),
    start(post(
        "run_trigger",
        "/cluster/v1/triggers/{request_type}/{trigger}/run",
        BySpec(Start),
        "Start the request of a trigger now",
    ))
    .scoped(ProjectAccess::Checked)
    .by(serve!(|api, call| triggers::run(api, call.head, call.params).await)),
    change_trigger(post(
        "pause_trigger",
        "/cluster/v1/triggers/{request_type}/{trigger}/pause",
        BySpec(Start),
        "Pause a trigger",
    ))
    .scoped(ProjectAccess::Checked)
    .by(serve!(|api, call| triggers::pause(api, call.head, call.params, true).await)),
    change_trigger(post(
        "resume_trigger",
        "/cluster/v1/triggers/{request_type}/{trigger}/resume",
        BySpec(Start),
        "Resume a paused trigger",
    ))
    .scoped(ProjectAccess::Checked)
    .by(serve!(|api, call| triggers::pause(api, call.head, call.params, false).await)),
    // Open, because the caller proves that it knows the secret of the webhook instead.
    post(
        "call_webhook",
        "/cluster/v1/hooks/{request_type}/{trigger}",
        Open,
        "Start the request of a webhook, with a proof of its secret",
    )
    .counted_as("create_request")
    .writes()
    .may_take(Bytes, HOOK_BYTES_MAX)
    .parsed_as(BodyFormat::Raw)
    .responses(&[(200, json::<HookAccepted>()), (201, json::<HookAccepted>())])
    .refuses(&[401, 409])
    .by(serve!(|api, call| hooks::call(api, call.head, call.params, call.body).await)),
    // Secrets.
    get("list_secrets", "/cluster/v1/secrets", Granted(Read), "List secrets and their users, without values")
        .counted_as("secrets")
        .reads()
        .responses(&[(200, json::<SecretList>())])
        .scoped(ProjectAccess::Filtered)
        .by(serve!(|api, call| secrets::list(api, call.head).await)),
    put_secret(put("put_secret", "/cluster/v1/secrets/{secret}", Granted(WriteSecrets), "Set a secret")),
    put_secret(put(
        "put_secret_in_folder",
        "/cluster/v1/secrets/{folder}/{secret}",
        Granted(WriteSecrets),
        "Set a secret with a / in its name",
    )),
    delete_secret(delete(
        "delete_secret",
        "/cluster/v1/secrets/{secret}",
        Granted(WriteSecrets),
        "Delete a secret that nothing uses",
    )),
    delete_secret(delete(
        "delete_secret_in_folder",
        "/cluster/v1/secrets/{folder}/{secret}",
        Granted(WriteSecrets),
        "Delete a secret with a / in its name",
    )),
    post(
        "rotate_secrets",
        "/cluster/v1/secrets/rotate",
        Granted(WriteSecrets),
        "Encrypt all secrets with a new key, or finish an interrupted rotation",
    )
    .counted_as("secrets")
    .responses(&[(200, json::<SecretsRotated>())])
    .refuses(&[409, 503, 504])
    .by(serve!(|api, call| secrets::rotate(api, call.head).await)),
];

const fn start(route: Route) -> Route {
    const RESPONSES: &[(u16, super::Content)] = &[(201, json::<RequestDetail>())];
    route.counted_as("create_request").writes().with_headers(&[LOCATION]).responses(RESPONSES).refuses(&[409])
}

const fn change_trigger(route: Route) -> Route {
    const RESPONSES: &[(u16, super::Content)] = &[(200, json::<TriggerEntry>())];
    route.counted_as("triggers").writes().responses(RESPONSES).refuses(&[409])
}

const fn put_secret(route: Route) -> Route {
    const RESPONSES: &[(u16, super::Content)] = &[(200, json::<SecretPut>())];
    let route = route
        .counted_as("secrets")
        .writes()
        .takes(Bytes, SECRET_BYTES_MAX)
        .with(&[IF_CHANGED])
        .responses(RESPONSES)
        .refuses(&[409]);
    route.scoped(ProjectAccess::Path(ObjectKind::Secret)).by(serve!(|api, call| secrets::put(
        api,
        call.head,
        call.params,
        &call.body
    )
    .await))
}

const fn delete_secret(route: Route) -> Route {
    let route = route.counted_as("secrets").writes().responses(&[(204, Empty)]).refuses(&[409]);
    route.scoped(ProjectAccess::Path(ObjectKind::Secret)).by(serve!(|api, call| secrets::delete(
        api,
        call.head,
        call.params
    )
    .await))
}
