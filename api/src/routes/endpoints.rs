//! The calls about healthy endpoints. Any node responds to them from its own state, also without a leader.

use capstan_model::auth::{Operation::Endpoints, projects::ObjectKind};
use capstan_types::cluster::{EndpointList, EndpointLists};

use super::{Content::Json, ProjectAccess, Route, get, parameters::OF_ENDPOINTS};
use crate::{
    cluster::endpoints::{self, any_format},
    context::auth::permission::Permission::Granted,
};

pub(super) const ROUTES: &[Route] = &[
    get(
        "list_endpoints",
        "/cluster/v1/endpoints",
        Granted(Endpoints),
        "List the healthy endpoints of all LRPs",
    )
    .local()
    .counted_as("follow")
    .with(OF_ENDPOINTS)
    .responses(&[(200, Json(any_format::<EndpointLists>))])
    .refuses(&[429, 503])
    .scoped(ProjectAccess::Filtered)
    .by(serve!(|api, call| endpoints::list(api, call.head).await)),
    get(
        "get_endpoints",
        "/cluster/v1/endpoints/{service}",
        Granted(Endpoints),
        "List the healthy endpoints under a name, or wait for a change",
    )
    .local()
    .counted_as("follow")
    .with(OF_ENDPOINTS)
    .responses(&[(200, Json(any_format::<EndpointList>))])
    .refuses(&[429, 503])
    .scoped(ProjectAccess::Path(ObjectKind::Endpoint))
    .by(serve!(|api, call| endpoints::get(api, call.head, call.params[0]).await)),
];
