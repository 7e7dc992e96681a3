//! Traefik's services and transports for the instances behind a route.
//!
//! An instance with a port for proxies has its own certificate. A proxy trusts it, and also uses it as its client
//! certificate.

use std::collections::BTreeSet;

use base64::{Engine, prelude::BASE64_STANDARD};
use capstan_model::{
    ingress::{routes::Backend, sites::BackendGroups},
    processes::lrp::actual::ProxyPort,
};
use serde_json::{Value, json};

/// The transport of the sites whose instances have no TLS.
pub(super) const PLAIN_TRANSPORT: &str = "sites";
const DIAL_TIMEOUT: &str = "2s";

/// Entries of the sections `services` and `serversTransports`, by name.
#[derive(Default)]
pub(super) struct Services {
    pub(super) services: Vec<(String, Value)>,
    pub(super) transports: Vec<(String, Value)>,
}

/// Builds Traefik's settings for connections to instances, without TLS.
pub(super) fn plain_transport() -> Value {
    // Close idle connections before the instance does, which Gunicorn does after 2 s. A request fails if the instance
    // closes the connection just as the proxy reuses it.
    let timeouts = json!({ "dialTimeout": DIAL_TIMEOUT, "idleConnTimeout": "1s" });
    json!({ "maxIdleConnsPerHost": 200, "forwardingTimeouts": timeouts })
}

impl Services {
    /// Builds the HTTP service `name` with its transports. If no backend has TLS, one load balancer with the shared
    /// plain transport suffices.
    pub(super) fn http(name: &str, groups: &BackendGroups, is_managed: bool) -> Self {
        let url = |backend: &Backend, is_http2| match (&backend.tls, is_http2) {
            (Some(_), _) => format!("https://{}", backend.address),
            (None, true) => format!("h2c://{}", backend.address),
            (None, false) => format!("http://{}", backend.address),
        };
        if groups.values().flatten().all(|backend| backend.tls.is_none()) {
            let urls = groups.iter().flat_map(|(&(_, is_http2), backends)| {
                backends.iter().map(move |backend| url(backend, is_http2))
            });
            let service = balancer(&urls.collect(), PLAIN_TRANSPORT, is_managed);
            return Self { services: vec![(name.to_owned(), service)], transports: Vec::new() };
        }
        Self::weighted(name, groups, |name, (port, is_http2), backends| {
            let mut transport = plain_transport();
            add_tls(&mut transport, port, backends);
            transport["disableHTTP2"] = json!(!is_http2);
            let urls = backends.iter().map(|backend| url(backend, is_http2)).collect();
            (balancer(&urls, name, is_managed), transport)
        })
    }

    /// Builds the TCP service `name`, with a load balancer and a transport for each group of backends.
    pub(super) fn tcp(name: &str, groups: &BackendGroups) -> Self {
        Self::weighted(name, groups, |name, (port, _), backends| {
            // Otherwise Traefik would close a connection 100 ms after one side has ended its stream.
            let mut transport = json!({ "dialTimeout": DIAL_TIMEOUT, "terminationDelay": "-1s" });
            if backends.iter().any(|backend| backend.tls.is_some()) {
                add_tls(&mut transport["tls"], port, backends);
            }
            let servers = backends
                .iter()
                .map(|backend| json!({ "address": backend.address, "tls": backend.tls.is_some() }));
            let service =
                json!({ "loadBalancer": { "servers": Vec::from_iter(servers), "serversTransport": name } });
            (service, transport)
        })
    }

    /// Builds a service and a transport for each group of backends, because a transport names one port of the
    /// containers. With several groups, it adds a weighted service over them. `describe` returns the service
    /// and the transport for a name, a port, whether to use HTTP/2, and the backends.
    fn weighted(
        name: &str,
        groups: &BackendGroups,
        describe: impl Fn(&str, (Option<u16>, bool), &[Backend]) -> (Value, Value),
    ) -> Self {
        let mut entries = Self::default();
        let mut parts = Vec::new();
        let first = groups.iter().next();
        let mut groups = Vec::from_iter(groups.iter().filter(|(_, backends)| !backends.is_empty()));
        // Without any backends, one empty group still defines the service.
        if groups.is_empty() {
            groups.extend(first);
        }
        for (number, (port_and_protocol, backends)) in groups.iter().enumerate() {
            let part = if groups.len() == 1 { name.to_owned() } else { format!("part{number}-{name}") };
            let (service, transport) = describe(&part, **port_and_protocol, backends);
            parts.push(json!({ "name": part, "weight": backends.len() }));
            entries.services.push((part.clone(), service));
            entries.transports.push((part, transport));
        }
        if parts.len() > 1 {
            entries.services.push((name.to_owned(), json!({ "weighted": { "services": parts } })));
        }
        entries
    }
}

/// Configures mutual TLS on a transport: it trusts the backends' certificates, and presents them as its client
/// certificates. Does nothing if no backend has TLS.
fn add_tls(transport: &mut Value, port: Option<u16>, backends: &[Backend]) {
    let credentials = || backends.iter().filter_map(|backend| backend.tls.as_deref());
    if credentials().next().is_none() {
        return;
    }
    let certificate = |tls: &ProxyPort| pem("CERTIFICATE", &tls.certificate);
    let pair = |tls| json!({ "certFile": certificate(tls), "keyFile": pem("PRIVATE KEY", &tls.key) });
    transport["serverName"] = json!(ProxyPort::server_name(port));
    transport["rootCAs"] = credentials().map(certificate).collect();
    transport["certificates"] = credentials().map(pair).collect();
}

fn pem(label: &str, der: &[u8]) -> String {
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", BASE64_STANDARD.encode(der))
}

/// Builds the load balancer for these URLs.
///
/// A managed proxy avoids a backend that fails twice in a row, also while it gets no new configuration.
///
/// A status of 500 is such a failure, so one broken page could take all backends out. Each therefore has a second entry
/// with a tiny weight, which always stays: Traefik finds the entry to drop by its URL with the scheme in lower case.
pub(super) fn balancer(urls: &BTreeSet<String>, transport: &str, is_managed: bool) -> Value {
    if !is_managed || urls.len() < 2 {
        let servers = Vec::from_iter(urls.iter().map(|url| json!({ "url": url })));
        return json!({ "loadBalancer": { "servers": servers, "serversTransport": transport } });
    }
    let weighted_entries = |url: &String| {
        let last_resort = url[..1].to_uppercase() + &url[1..];
        [json!({ "url": url, "weight": 1_000 }), json!({ "url": last_resort, "weight": 1 })]
    };
    json!({ "loadBalancer": {
        "servers": Vec::from_iter(urls.iter().flat_map(weighted_entries)),
        "serversTransport": transport,
        "passiveHealthCheck": { "maxFailedAttempts": 2, "failureWindow": "30s" },
    } })
}
