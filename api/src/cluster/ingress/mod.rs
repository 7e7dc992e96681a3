//! `/cluster/v1/ingress`: the configuration of the proxies, and its routes.

mod traefik;

use std::time::Duration;

use capstan_model::{
    auth::projects::ObjectKind,
    ingress::{PROXY, routes, sites::Sites},
    processes::lrp::actual::ActualKey,
};
use capstan_raft_store::handle::Consistency;
use http::{HeaderValue, StatusCode, header::CACHE_CONTROL};
use tokio::time::timeout;

use crate::{
    context::{Context, VisibleObjects, busy, read},
    http::{
        error::ApiError,
        query,
        request::RequestHead,
        response::{self, Response, at_index},
    },
    ops::{certificates::ServedCertificates, ingress},
};

/// A proxy sends this header once it has a configuration. Before that, an old one is better than none.
const HAS_ROUTES: &str = "x-capstan-has-routes";
/// A proxy waits two seconds for a response.
const MAJORITY_WAIT: Duration = Duration::from_secs(1);

/// Traefik keeps its configuration after an error, so an error is better than an old or partial one.
pub(crate) async fn configuration(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let (cluster, index) = (&api.parts.cluster, query::index(head.query)?);
    let is_managed = index.is_some();
    let view = if is_managed && head.headers.contains_key(HAS_ROUTES) {
        // These proxies ask the servers in turn, and must never go back in time.
        cluster.read(Consistency::Linearizable).await?
    } else if is_managed
        && let Ok(Ok(view)) = timeout(MAJORITY_WAIT, cluster.read(Consistency::Linearizable)).await
    {
        view
    } else {
        api.endpoints.reach(cluster, 0).await?;
        cluster.view()
    };
    let served = ServedCertificates::read(api, view.state()).await?;
    let lrps = &view.state().lrps;
    if let Some((index, proxy)) = index.zip(lrps.desired(PROXY))
        && lrps.group(&ActualKey::new(&proxy.guid, index)).is_some()
    {
        api.proxy_polls.note(index);
    }
    let response = busy::run_blocking(move || {
        let body = traefik::configuration(view.state(), &served, is_managed);
        at_index(response::json(StatusCode::OK, &body), view.index())
    });
    let mut response = response.await?;
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}

pub(crate) async fn list_routes(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let view = read::view(&api.parts.cluster, head).await?;
    let visible = VisibleObjects::objects(&view, head);
    let response = busy::run_blocking(move || {
        let (state, sites) = (view.state(), Sites::of(view.state()));
        let all = routes::all(&state.lrps)
            .filter(|(desired, _)| visible.has(ObjectKind::Lrp, desired.guid.as_str()))
            .map(|(desired, route)| {
                let is_restricted = route.as_ref().is_ok_and(|route| sites.is_restricted(&route.site));
                let mut route = ingress::to_wire(state, desired, route);
                route.restricted = is_restricted;
                route
            });
        at_index(response::json(StatusCode::OK, &all.collect::<Vec<_>>()), view.index())
    });
    Ok(response.await?)
}
