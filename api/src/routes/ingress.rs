//! The calls about the routes of the ingress, and about the network behind it.

use capstan_model::auth::Operation::{Ingress, Read};
use capstan_types::cluster::{IngressRoute, NetworkReport};
use serde_json::{Map, Value};

use super::{ProjectAccess, Route, get, json, parameters::PROXY_INDEX};
use crate::{
    cluster::{ingress, network},
    context::auth::permission::Permission::Granted,
};

pub(super) const ROUTES: &[Route] = &[
    get(
        "get_ingress",
        "/cluster/v1/ingress",
        Granted(Ingress),
        "Get the configuration for Traefik, with private keys",
    )
    .local()
    .counted_as("read_lrp")
    .with(&[PROXY_INDEX])
    .responses(&[(200, json::<Map<String, Value>>())])
    .refuses(&[429, 503])
    .by(serve!(|api, call| ingress::configuration(api, call.head).await)),
    get("list_ingress_routes", "/cluster/v1/ingress/routes", Granted(Read), "List the routes of all LRPs")
        .counted_as("read_lrp")
        .reads()
        .responses(&[(200, json::<Vec<IngressRoute>>())])
        .scoped(ProjectAccess::Filtered)
        .by(serve!(|api, call| ingress::list_routes(api, call.head).await)),
    get(
        "get_network",
        "/cluster/v1/network",
        Granted(Read),
        "List the traffic that is unencrypted or unfiltered",
    )
    .counted_as("read_lrp")
    .reads()
    .responses(&[(200, json::<NetworkReport>())])
    .scoped(ProjectAccess::Filtered)
    .by(serve!(|api, call| network::report(api, call.head).await)),
];
