//! The calls about compose stacks.

use capstan_model::{
    auth::{
        Operation::{Read, WriteLrps},
        projects::ObjectKind,
    },
    processes::{compose::COMPOSE_RECORD_BYTES_MAX, lrp::validate::MANIFEST_BYTES_MAX},
};
use capstan_types::{
    Extended, LrpManifest,
    cluster::{
        ComposeList, ComposeProject, ComposeRecord, ComposeRollback, ManifestReceipt, ReleaseCancellation,
        ReleaseProgress, ReleaseSubmission, StackLock,
    },
};

use super::{
    Content::Empty,
    ProjectAccess, Route, delete, get, json,
    parameters::{FOR_REQUEST, FROM_LINE, REMOVED_STACKS},
    post, put,
};
use crate::{
    cluster::compose::{self, releases},
    context::auth::permission::Permission::Granted,
};

const ONE: &str = "/cluster/v1/compose/{project}";
const LOCK: &str = "/cluster/v1/compose/{project}/locks/{ticket}";
const OWN_STACK: ProjectAccess = ProjectAccess::Path(ObjectKind::Domain);
/// The largest body of a rollback, a lock or a cancellation.
const SMALL_BYTES: usize = 4 * 1024;
/// A client sends the releases back that it has read, although only its own count towards the record.
const RECORD_BYTES: usize = 8 * COMPOSE_RECORD_BYTES_MAX;
/// A stored manifest also has the defaults of its image, and an annotation.
const STORED_MANIFEST_BYTES: usize = 2 * MANIFEST_BYTES_MAX;
const SUBMISSION_BYTES: usize = 4 * 1024 * 1024;

pub(super) const ROUTES: &[Route] = &[
    get("list_compose_projects", "/cluster/v1/compose", Granted(Read), "List compose stacks")
        .counted_as("list_lrps")
        .reads()
        .with(&[REMOVED_STACKS])
        .responses(&[(200, json::<ComposeList>())])
        .scoped(ProjectAccess::Filtered)
        .by(serve!(|api, call| compose::list(api, call.head).await)),
    get(
        "get_compose_project",
        ONE,
        Granted(Read),
        "Show a compose stack, its releases, and the effect of each rollback",
    )
    .counted_as("read_lrp")
    .reads()
    .responses(&[(200, json::<ComposeProject>())])
    .scoped(OWN_STACK)
    .by(serve!(|api, call| compose::get(api, call.head, call.params[0]).await)),
    put(
        "put_compose_record",
        ONE,
        Granted(WriteLrps),
        "Replace the record of a compose stack, if it has that revision",
    )
    .counted_as("write_lrp")
    .writes()
    .takes(json::<ComposeRecord>(), RECORD_BYTES)
    .with(&[FOR_REQUEST])
    .responses(&[(204, Empty)])
    .refuses(&[409, 412])
    .scoped(OWN_STACK)
    .by(serve!(|api, call| compose::put(api, call.head, call.params[0], &call.body).await)),
    post(
        "roll_back_compose_project",
        "/cluster/v1/compose/{project}/rollback",
        Granted(WriteLrps),
        "Return all services to an earlier release at once, as the CLI of 0.5.0 does",
    )
    .counted_as("write_lrp")
    .writes()
    .takes(json::<ComposeRollback>(), SMALL_BYTES)
    .with(&[FOR_REQUEST])
    .responses(&[(202, Empty)])
    .refuses(&[409, 412])
    .scoped(OWN_STACK)
    .by(serve!(|api, call| compose::rollback(api, call.head, call.params[0], &call.body).await)),
    post(
        "begin_rollback",
        "/cluster/v1/compose/{project}/rollbacks",
        Granted(WriteLrps),
        "Begin a rollback, which the cluster plans and executes",
    )
    .counted_as("write_lrp")
    .takes(json::<ComposeRollback>(), SMALL_BYTES)
    .with(&[FOR_REQUEST])
    .responses(&[(202, json::<ReleaseProgress>())])
    .refuses(&[409, 412])
    .scoped(OWN_STACK)
    .by(serve!(|api, call| releases::roll_back(api, call).await)),
    put("lock_stack", LOCK, Granted(WriteLrps), "Take or renew the lock of a stack, for 15 seconds")
        .counted_as("write_lrp")
        .takes(json::<StackLock>(), SMALL_BYTES)
        .with(&[FOR_REQUEST])
        .responses(&[(204, Empty)])
        .refuses(&[409])
        .scoped(OWN_STACK)
        .by(serve!(|api, call| releases::lock(api, call).await)),
    delete("unlock_stack", LOCK, Granted(WriteLrps), "Free the lock of a stack")
        .counted_as("write_lrp")
        .responses(&[(204, Empty)])
        .scoped(OWN_STACK)
        .by(serve!(|api, call| releases::unlock(api, call).await)),
    post(
        "upload_manifest",
        "/cluster/v1/compose/{project}/locks/{ticket}/manifests",
        Granted(WriteLrps),
        "Store a manifest for the next release",
    )
    .counted_as("write_lrp")
    .takes(json::<Extended<LrpManifest>>(), STORED_MANIFEST_BYTES)
    .responses(&[(200, json::<ManifestReceipt>())])
    .refuses(&[409])
    .scoped(OWN_STACK)
    .by(serve!(|api, call| releases::upload(api, call).await)),
    post(
        "submit_release",
        "/cluster/v1/compose/{project}/locks/{ticket}/release",
        Granted(WriteLrps),
        "Pass the lock on to a release, which the cluster executes",
    )
    .counted_as("write_lrp")
    .takes(json::<ReleaseSubmission>(), SUBMISSION_BYTES)
    .with(&[FOR_REQUEST])
    .responses(&[(202, json::<ReleaseProgress>())])
    .refuses(&[409])
    .scoped(OWN_STACK)
    .by(serve!(|api, call| releases::submit(api, call).await)),
    get(
        "get_stack_manifest",
        "/cluster/v1/compose/{project}/manifests/{manifest}",
        Granted(Read),
        "Show a manifest of a release",
    )
    .counted_as("read_lrp")
    .reads()
    .responses(&[(200, json::<Extended<LrpManifest>>())])
    .scoped(OWN_STACK)
    .by(serve!(|api, call| releases::manifest(api, call).await)),
    get(
        "get_release",
        "/cluster/v1/compose/{project}/releases/{release}",
        Granted(Read),
        "Show the progress and the log of a release",
    )
    .counted_as("read_lrp")
    .reads()
    .with(&[FROM_LINE])
    .responses(&[(200, json::<ReleaseProgress>())])
    .scoped(OWN_STACK)
    .by(serve!(|api, call| releases::progress(api, call).await)),
    post(
        "cancel_release",
        "/cluster/v1/compose/{project}/releases/{release}/cancel",
        Granted(WriteLrps),
        "Let a release start nothing further, and undo an atomic one",
    )
    .counted_as("write_lrp")
    .may_take(json::<ReleaseCancellation>(), SMALL_BYTES)
    .responses(&[(204, Empty)])
    .scoped(OWN_STACK)
    .by(serve!(|api, call| releases::cancel(api, call).await)),
    post(
        "abandon_release",
        "/cluster/v1/compose/{project}/releases/{release}/abandon",
        Granted(WriteLrps),
        "Let the next up supersede a release, which continues until then",
    )
    .counted_as("write_lrp")
    .responses(&[(204, Empty)])
    .scoped(OWN_STACK)
    .by(serve!(|api, call| releases::abandon(api, call).await)),
];
