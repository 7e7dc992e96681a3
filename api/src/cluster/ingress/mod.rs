//! `/cluster/v1/ingress`: the configuration of the proxies, and its routes.

mod backends;
mod traefik;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use capstan_model::{
    auth::projects::ObjectKind,
    ingress::{PROXY, routes, sites::Sites, tcp},
    machine::{budget::StatePart, state::State},
    processes::lrp::actual::ActualKey,
};
use capstan_raft_store::handle::Consistency;
use http::{HeaderValue, StatusCode, header::CACHE_CONTROL};
use tokio::time::timeout;

use crate::{
    context::{Context, VisibleObjects, build::bytes_to_show, busy, proxy_config::ProxyConfig, read},
    http::{
        error::ApiError,
        memory::{MEMORY_BYTES_MAX, MemoryFull, Work},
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

/// Responds with Traefik's dynamic configuration. Traefik keeps its configuration after an error, so an error
/// is better than an old or partial one.
pub(crate) async fn configuration(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let cluster = &api.parts.cluster;
    let proxy_index = query::index(head.query)?;
    // The proxies that Capstan runs itself send the index of their instance.
    let is_managed = proxy_index.is_some();
    let view = if is_managed && head.headers.contains_key(HAS_ROUTES) {
        // These proxies ask the servers in turn, and must never get an older configuration than they have.
        cluster.read(Consistency::Linearizable).await?
    } else if is_managed
        && let Ok(Ok(view)) = timeout(MAJORITY_WAIT, cluster.read(Consistency::Linearizable)).await
    {
        view
    } else {
        // Use the local state, once this node has caught up after its start.
        api.endpoints.wait_for_index(cluster, 0).await?;
        cluster.view()
    };

    let served = ServedCertificates::read(api, view.state()).await?;
    let (body, shown_index) = shared_configuration(api, view.index(), &served, is_managed).await?;

    // Note the poll only if it comes from an existing instance of the managed proxy.
    let lrps = &view.state().lrps;
    if let Some(proxy_index) = proxy_index
        && let Some(proxy) = lrps.desired(PROXY)
        && lrps.group(&ActualKey::new(&proxy.guid, proxy_index)).is_some()
    {
        api.proxy_polls.note(proxy_index);
    }

    let mut response = at_index(response::with_body(StatusCode::OK, response::JSON, body), shown_index);
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}

/// Returns Traefik's configuration for a state at `read_index` or later, and the index of that state. The result is
/// cached, and only one caller builds at a time.
async fn shared_configuration(
    api: &Context,
    read_index: u64,
    served: &ServedCertificates,
    is_managed: bool,
) -> Result<(Bytes, u64), ApiError> {
    let mut configs = Arc::clone(&api.proxy_configs).lock_owned().await;
    // The newest state, so that one build also serves all polls that have waited meanwhile.
    let view = api.parts.cluster.view();
    let Some(inputs) = traefik::inputs(view.state(), served) else {
        // The ingress is disabled.
        *configs = Default::default();
        return Ok((Bytes::from_static(b"{}\n"), view.index()));
    };

    // Managed and other proxies each have their own cached configuration.
    let slot = usize::from(is_managed);
    if let Some(cached) = &configs[slot] {
        if cached.inputs.is_same(&inputs) {
            return Ok((cached.body(), view.index()));
        }
        if cached.inputs.index >= read_index && cached.inputs.certificates == inputs.certificates {
            return Ok((cached.body(), cached.inputs.index));
        }
    }

    // Drops the outdated configuration of the other slot too. It would keep old LRPs in memory if nobody polls it.
    for stored in configs.iter_mut() {
        if let Some(outdated) = stored.as_ref().filter(|cached| !cached.inputs.is_same(&inputs)) {
            outdated.retire(&api.memory)?;
            *stored = None;
        }
    }

    let bytes = bytes_to_show(view.state(), StatePart::Lrps);
    let permit = api.memory.wait(ProxyConfig::account(), Work::Ingress, bytes).await;
    // The work stores its result, because a proxy may give up before the end.
    let built = busy::run_blocking(move || -> Result<_, MemoryFull> {
        let _permit = permit;
        let json = traefik::configuration(&inputs, view.state(), is_managed, bytes_max(view.state()))?;
        Ok((configs[slot].insert(ProxyConfig::new(inputs, json)).body(), view.index()))
    });
    let configuration = built.await?;
    Ok(configuration?)
}

/// Returns the size limit of a configuration: the state's budget, but at least `MEMORY_BYTES_MAX`. A limit is needed
/// because each distinct allow list repeats the trusted proxies.
fn bytes_max(state: &State) -> usize {
    let budget = state.budget().and_then(|budget| usize::try_from(budget.bytes).ok());
    budget.unwrap_or(0).max(MEMORY_BYTES_MAX)
}

/// Lists the HTTP and TCP routes of the LRPs that the caller may see, sorted by LRP.
pub(crate) async fn list_routes(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let view = read::view(&api.parts.cluster, head).await?;
    let visible = VisibleObjects::objects(&view, head);
    let response = api.build(head, bytes_to_show(view.state(), StatePart::Lrps), move || {
        let state = view.state();
        let sites = Sites::of(view.state());
        let http_routes = routes::all(&state.lrps)
            .filter(|(desired, _)| visible.has(ObjectKind::Lrp, desired.guid.as_str()))
            .map(|(desired, route)| {
                let is_restricted = route.as_ref().is_ok_and(|route| sites.is_restricted(&route.site));
                let mut route = ingress::to_wire(state, desired, route);
                route.restricted = is_restricted;
                route
            });
        let ports =
            tcp::all(state).filter(|(desired, _)| visible.has(ObjectKind::Lrp, desired.guid.as_str()));
        let tcp_routes = ports.map(|(desired, route)| ingress::tcp_to_wire(state, desired, route));
        let mut all = Vec::from_iter(http_routes.chain(tcp_routes));
        all.sort_by(|one, other| one.process_guid.cmp(&other.process_guid));
        at_index(response::json(StatusCode::OK, &all), view.index())
    });
    response.await
}
