//! The calls about compose stacks.

use capstan_model::{
    auth::{
        Operation::{Read, WriteLrps},
        projects::ObjectKind,
    },
    processes::compose::COMPOSE_RECORD_BYTES_MAX,
};
use capstan_types::cluster::{ComposeList, ComposeProject, ComposeRecord, ComposeRollback};

use super::{Content::Empty, ProjectAccess, Route, get, json, parameters::FOR_REQUEST, post, put};
use crate::{cluster::compose, context::auth::permission::Permission::Granted};

const ONE: &str = "/cluster/v1/compose/{project}";
/// The largest body of a rollback.
const ROLLBACK_BYTES: usize = 1024;

pub(super) const ROUTES: &[Route] = &[
    get("list_compose_projects", "/cluster/v1/compose", Granted(Read), "List compose stacks")
        .counted_as("list_lrps")
        .reads()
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
    .scoped(ProjectAccess::Path(ObjectKind::Domain))
    .by(serve!(|api, call| compose::get(api, call.head, call.params[0]).await)),
    put(
        "put_compose_record",
        ONE,
        Granted(WriteLrps),
        "Replace the record of a compose stack, if it has that revision",
    )
    .counted_as("write_lrp")
    .writes()
    .takes(json::<ComposeRecord>(), COMPOSE_RECORD_BYTES_MAX)
    .with(&[FOR_REQUEST])
    .responses(&[(204, Empty)])
    .refuses(&[409, 412])
    .scoped(ProjectAccess::Path(ObjectKind::Domain))
    .by(serve!(|api, call| compose::put(api, call.head, call.params[0], &call.body).await)),
    post(
        "roll_back_compose_project",
        "/cluster/v1/compose/{project}/rollback",
        Granted(WriteLrps),
        "Return all services to an earlier release; after any failure, read the project and repeat this",
    )
    .counted_as("write_lrp")
    .writes()
    .takes(json::<ComposeRollback>(), ROLLBACK_BYTES)
    .with(&[FOR_REQUEST])
    .responses(&[(202, Empty)])
    .refuses(&[409, 412])
    .scoped(ProjectAccess::Path(ObjectKind::Domain))
    .by(serve!(|api, call| compose::rollback(api, call.head, call.params[0], &call.body).await)),
];
