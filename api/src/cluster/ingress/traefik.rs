//! The dynamic configuration of Traefik 3.7, for the entry points `web` and `websecure`.

use std::collections::{BTreeMap, BTreeSet};

use capstan_model::{
    ingress::{declared::Site, routes},
    machine::state::State,
};
use serde_json::{Value, json};

use crate::ops::certificates::Served;

pub(super) fn configuration(state: &State, certificates: &[Served], is_managed: bool) -> Value {
    let Some(config) = state.certificates.config() else { return json!({}) };
    let mut sites = BTreeMap::<Site, BTreeSet<String>>::new();
    for (desired, route) in routes::all(&state.lrps) {
        let Ok(route) = route else { continue };
        let backends = routes::backends(&state.lrps, &desired.guid, &route);
        sites.entry(route.site).or_default().extend(backends);
    }
    let mut http = shared(state, config.https_port);
    if is_managed {
        // So a proxy is healthy only once it has its routes.
        http["routers"]["ready"] =
            json!({ "entryPoints": ["capstan"], "rule": "Path(`/ready`)", "service": "ping@internal" });
        // It takes the place of the proxy's fixed router for polls.
        http["routers"]["servers"] = json!({
            "entryPoints": ["capstan"], "priority": 10_000, "middlewares": ["has-routes", "next-server@file"],
            "rule": "ClientIP(`127.0.0.1`) && Host(`127.0.0.1`) && Path(`/cluster/v1/ingress`)", "service": "servers@file",
        });
        http["middlewares"]["has-routes"] =
            json!({ "headers": { "customRequestHeaders": { super::HAS_ROUTES: "true" } } });
    }
    for (site, backends) in sites {
        let name = format!("site-{site}");
        let servers: Vec<_> = backends.iter().map(|at| json!({ "url": format!("http://{at}") })).collect();
        http["services"][&name] =
            json!({ "loadBalancer": { "servers": servers, "serversTransport": "sites" } });
        http["routers"][&name] = json!({
            "entryPoints": ["websecure"], "rule": rule(&site), "tls": {}, "middlewares": ["retry"], "service": name,
        });
        http["routers"][format!("redirect-{site}")] = json!({
            "entryPoints": ["web"], "rule": rule(&site), "middlewares": ["https"], "service": "noop@internal",
        });
    }
    let pairs: Vec<_> =
        certificates.iter().map(|it| json!({ "certFile": it.chain, "keyFile": it.key })).collect();
    // Traefik refuses an empty section.
    if pairs.is_empty() {
        json!({ "http": http })
    } else {
        json!({ "http": http, "tls": { "certificates": pairs } })
    }
}

/// The longest rule wins, and so the longest prefix.
fn rule(Site { host, path }: &Site) -> String {
    match path.as_str() {
        "" => format!("Host(`{host}`)"),
        _ => format!("Host(`{host}`) && (Path(`{path}`) || PathPrefix(`{path}/`))"),
    }
}

/// All that belongs to no site.
fn shared(state: &State, https_port: u16) -> Value {
    let nodes = state.nodes.values().filter(|node| !node.lost);
    let nodes: Vec<_> =
        nodes.map(|node| json!({ "url": format!("https://{}", node.http_address) })).collect();
    json!({
        "routers": { "challenge": {
            "entryPoints": ["web"],
            "rule": "Method(`GET`) && PathRegexp(`^/[.]well-known/acme-challenge/[A-Za-z0-9_-]+$`)",
            "priority": 10_000,
            "middlewares": ["next-node"],
            "service": "challenge",
        } },
        "services": { "challenge": {
            "loadBalancer": { "servers": nodes, "serversTransport": "challenge", "passHostHeader": false },
        } },
        "middlewares": {
            "https": { "redirectScheme": { "scheme": "https", "port": https_port.to_string(), "permanent": true } },
            // Only if no byte of the request was sent.
            "retry": { "retry": { "attempts": 4, "initialInterval": "50ms" } },
            "next-node": { "retry": { "attempts": 6, "status": ["404", "500-504"] } },
        },
        "serversTransports": {
            // A request fails if its instance closes the idle connection just then. Gunicorn does that after 2 s.
            "sites": {
                "maxIdleConnsPerHost": 200,
                "forwardingTimeouts": { "dialTimeout": "2s", "idleConnTimeout": "1s" },
            },
            // The response is public and travels on as plain HTTP, and a server may have a certificate of any CA.
            "challenge": {
                "insecureSkipVerify": true,
                "forwardingTimeouts": { "dialTimeout": "1s", "responseHeaderTimeout": "2s" },
            },
        },
    })
}
