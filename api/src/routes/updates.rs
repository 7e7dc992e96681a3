//! The calls that update long-running processes to new versions, or move their instances.

use capstan_model::auth::{
    Operation::{Read, WriteLrps},
    projects::ObjectKind,
};
use capstan_types::{
    Extended,
    cluster::{LrpApplied, LrpManifest, LrpPlan, LrpRevert, LrpVersions, Rebalance, Rebalanced},
};

use super::{
    Content, ProjectAccess, Route, get, json,
    parameters::{ETAG, FOR_JOB, FOR_REQUEST, IF_VERSION, LIMIT, PLAN, Parameter},
    post, put,
};
use crate::{
    cluster::lrps::{changes, rebalance, versions},
    context::auth::permission::Permission::Granted,
};

/// The largest manifest, in bytes. The cluster keeps ten versions of it.
const MANIFEST_BYTES_MAX: usize = 256 * 1024;
/// The largest body of a revert or a rebalance, in bytes.
const REVERT_BYTES_MAX: usize = 1024;

pub(super) const ROUTES: &[Route] = &[
    put(
        "apply_lrp",
        "/cluster/v1/lrps/{process_guid}",
        Granted(WriteLrps),
        "Create an LRP or update it to a new version, or preview that",
    )
    .counted_as("write_lrp")
    .writes()
    .takes(json::<Extended<LrpManifest>>(), MANIFEST_BYTES_MAX)
    .with(&[PLAN, FOR_REQUEST, FOR_JOB, IF_VERSION])
    .with_headers(&[ETAG])
    .responses(&[(200, json::<LrpPlan>()), (202, json::<LrpApplied>())])
    .refuses(&[409, 412, 422])
    .scoped(ProjectAccess::Path(ObjectKind::Lrp))
    .by(serve!(|api, call| changes::apply(api, call.head, call.params[0], &call.body).await)),
    get(
        "list_lrp_versions",
        "/cluster/v1/lrps/{process_guid}/versions",
        Granted(Read),
        "Show the last update of an LRP, and its versions",
    )
    .counted_as("read_lrp")
    .reads()
    .with(&[LIMIT])
    .with_headers(&[ETAG])
    .responses(&[(200, json::<LrpVersions>())])
    .scoped(ProjectAccess::Path(ObjectKind::Lrp))
    .by(serve!(|api, call| versions::list(api, call.head, call.params[0]).await)),
    update(post(
        "promote_lrp",
        "/cluster/v1/lrps/{process_guid}/promote",
        Granted(WriteLrps),
        "Continue the update of an LRP after its canaries",
    ))
    .scoped(ProjectAccess::Path(ObjectKind::Lrp))
    .by(serve!(|api, call| changes::promote(api, call.head, call.params[0]).await)),
    update(post(
        "revert_lrp",
        "/cluster/v1/lrps/{process_guid}/revert",
        Granted(WriteLrps),
        "Return an LRP to an earlier version",
    ))
    .may_take(json::<LrpRevert>(), REVERT_BYTES_MAX)
    .scoped(ProjectAccess::Path(ObjectKind::Lrp))
    .by(serve!(|api, call| changes::revert(api, call.head, call.params[0], &call.body).await)),
    update(post(
        "restart_lrp",
        "/cluster/v1/lrps/{process_guid}/restart",
        Granted(WriteLrps),
        "Do a rolling restart of an LRP",
    ))
    .scoped(ProjectAccess::Path(ObjectKind::Lrp))
    .by(serve!(|api, call| changes::restart(api, call.head, call.params[0]).await)),
    post(
        "rebalance",
        "/cluster/v1/rebalance",
        Granted(WriteLrps),
        "Spread running instances over the nodes again",
    )
    .counted_as("write_lrp")
    .writes()
    .may_take(json::<Rebalance>(), REVERT_BYTES_MAX)
    .responses(&[(202, json::<Rebalanced>())])
    .refuses(&[404, 409])
    .by(serve!(|api, call| rebalance::rebalance(api, call.head, &call.body).await)),
];

/// Adds to a route what all routes that change the update of an LRP share: the `If-Match` condition, the `ETag` header
/// and the statuses.
const fn update(route: Route) -> Route {
    const APPLIED: &[(u16, Content)] = &[(202, json::<LrpApplied>())];
    const CONDITION: &[Parameter] = &[IF_VERSION];
    const HEADERS: &[(&str, &str)] = &[ETAG];
    let route = route.counted_as("write_lrp").writes().with(CONDITION).with_headers(HEADERS);
    route.responses(APPLIED).refuses(&[409, 412])
}
