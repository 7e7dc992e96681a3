//! The dynamic configuration of Traefik 3.7, for the entry points `web` and `websecure`, and `tcpPORT` for TCP routes.
//!
//! Names that end in `@file` are in the manifest of the managed proxies. Hosts and paths have no character with a meaning
//! in a rule, and networks are printed from their parsed form.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
};

use bytes::Bytes;
use capstan_model::{
    certificates::Config,
    ingress::{
        declared::{SITE_PART_BYTES_MAX, Site},
        sites::{Sites, tcp_targets},
    },
    machine::state::State,
};
use serde::Serialize;
use serde_json::{
    Value, json,
    value::{RawValue, to_raw_value},
};

use super::backends::{PLAIN_TRANSPORT, Services, balancer, plain_transport};
use crate::{
    context::proxy_config::ProxyInputs,
    http::{headers::VIA_INGRESS, memory::MemoryFull},
    ops::certificates::ServedCertificates,
};

/// The routers of Capstan itself come before those of the sites, whose priority is the length of their rule.
const OWN_PRIORITY: usize = 10_000;

/// The routers of a site, or of a host that leads to the servers.
struct Router<'a> {
    name: String,
    rule: String,
    /// Orders it among those that match a request.
    rank: usize,
    allow: Vec<&'a Vec<String>>,
    middlewares: Vec<String>,
    service: String,
}

/// The whole configuration. Traefik refuses an empty section.
#[derive(Serialize)]
struct Document<'a> {
    http: Http<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tcp: Option<Tcp<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tls: Option<Value>,
}

/// The section `http`.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Http<'a> {
    middlewares: Entries<'a>,
    routers: Entries<'a>,
    servers_transports: Entries<'a>,
    services: Entries<'a>,
    /// The name of the middleware for each list of networks and kind of caller. All sites with that list share it.
    #[serde(skip)]
    allow_lists: BTreeMap<(&'a [String], &'static str), String>,
}

/// The section `tcp`.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Tcp<'a> {
    routers: Entries<'a>,
    servers_transports: Entries<'a>,
    services: Entries<'a>,
}

/// Entries by name.
#[derive(Default, Serialize)]
struct Entries<'a>(BTreeMap<String, Entry<'a>>);

/// There may be thousands of sites, and a [`Value`] takes ten times the memory of its JSON.
#[derive(Serialize)]
#[serde(untagged)]
enum Entry<'a> {
    Encoded(Box<RawValue>),
    AllowList {
        #[serde(rename = "ipAllowList")]
        list: AllowList<'a>,
    },
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct AllowList<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    ip_strategy: Option<IpStrategy<'a>>,
    source_range: &'a [String],
}

/// The visitor is the last address that is not one of these.
#[derive(Serialize)]
struct IpStrategy<'a> {
    #[serde(rename = "excludedIPs")]
    excluded_ips: &'a [String],
}

/// Counts what is written, and fails above a bound.
struct ByteCounter {
    bytes: usize,
    bytes_max: usize,
}

/// Collects the data from which the proxies' configuration is built. Returns `None` while the ingress is disabled.
pub(super) fn inputs(state: &State, certificates: &ServedCertificates) -> Option<ProxyInputs> {
    let servers = state.nodes.values().filter(|node| !node.lost);
    Some(ProxyInputs {
        index: state.index(),
        config: state.certificates.config()?.clone(),
        lrps: state.lrps.clone(),
        projects: state.auth.policy().projects.clone(),
        server_urls: servers.map(|node| format!("https://{}", node.http_address)).collect(),
        certificates: certificates
            .chosen()
            .map(|certificate| (certificate.chain.clone(), certificate.key.clone()))
            .collect(),
    })
}

/// The configuration in JSON, unless it has more than `bytes_max`.
pub(super) fn configuration(
    inputs: &ProxyInputs,
    state: &State,
    is_managed: bool,
    bytes_max: usize,
) -> Result<Bytes, MemoryFull> {
    let pairs = inputs.certificates.iter().map(|(chain, key)| json!({ "certFile": chain, "keyFile": key }));
    let tls = (!inputs.certificates.is_empty()).then(|| json!({ "certificates": Vec::from_iter(pairs) }));
    let sites = Sites::of(state);
    let document = Document { http: http(inputs, &sites, is_managed), tcp: tcp(state), tls };

    // Measure the JSON first, so that an oversized one is never allocated.
    let mut counter = ByteCounter { bytes: 0, bytes_max };
    if serde_json::to_writer(&mut counter, &document).is_err() {
        tracing::warn!(
            bytes_max,
            "the configuration of the proxies is too large: use fewer trusted proxies or allow lists"
        );
        return Err(MemoryFull);
    }
    let mut json = Vec::with_capacity(counter.bytes + 1);
    serde_json::to_writer(&mut json, &document).expect("the configuration is plain data with text keys");
    json.push(b'\n');
    Ok(json.into())
}

/// Builds the section `http`. Each site gets a router to its backends or its redirect, and one that redirects to
/// HTTPS.
fn http<'a>(inputs: &'a ProxyInputs, sites: &'a Sites, is_managed: bool) -> Http<'a> {
    let config = &inputs.config;
    let mut http = common_entries(inputs);
    if is_managed {
        add_own_routers(&mut http, inputs);
    }

    let restricted = sites.iter().filter(|(site, target)| !site.path.is_empty() && !target.allow.is_empty());
    let hosts_with_restricted_path = BTreeSet::from_iter(restricted.map(|(site, _)| &site.host));
    for (site, target) in sites.iter() {
        let name = format!("site-{site}");
        let (middleware, service) = if let Some(host) = &target.redirect {
            let regex = "^[a-z]+://[^/]+(.*)$";
            let replacement = config.origin(host) + "${1}";
            http.middlewares.set(
                &name,
                json!({ "redirectRegex": { "regex": regex, "replacement": replacement, "permanent": true } }),
            );
            (name.clone(), "noop@internal".to_owned())
        } else {
            let Services { services, transports } = Services::http(&name, &target.backends, is_managed);
            http.services.extend(services);
            http.servers_transports.extend(transports);
            ("retry".to_owned(), name.clone())
        };

        let rank = site.path.len();
        let allow = sites.allow_lists(site);
        let mut middlewares = vec![middleware];
        if is_managed {
            middlewares.insert(0, "no-forwarded".to_owned());
        }
        if hosts_with_restricted_path.contains(&site.host) {
            http.middlewares.set("plain-slashes", reject_encoded_slashes());
            middlewares.insert(0, "plain-slashes".to_owned());
        }
        Router { name, rule: rule(site), rank, allow, middlewares, service }.add(&mut http, config);
        http.routers.set(format!("redirect-{site}"), https_redirect_router(&rule(site), config));
    }
    http
}

/// Builds the section `tcp`; `None` without TCP ports. A port without instances keeps its router, which
/// closes each connection. Otherwise Traefik would wait for HTTP there.
fn tcp(state: &State) -> Option<Tcp<'static>> {
    let mut tcp = Tcp::default();
    for (port, groups) in tcp_targets(state) {
        let name = format!("tcp{port}");
        let Services { services, transports } = Services::tcp(&name, &groups);
        tcp.services.extend(services);
        tcp.servers_transports.extend(transports);
        tcp.routers.set(&name, json!({ "entryPoints": [name], "rule": "HostSNI(`*`)", "service": name }));
    }
    if tcp.routers.0.is_empty() { None } else { Some(tcp) }
}

impl Entries<'_> {
    fn extend(&mut self, entries: Vec<(String, Value)>) {
        for (name, value) in entries {
            self.set(name, value);
        }
    }

    fn set(&mut self, name: impl Into<String>, value: Value) {
        let encoded = to_raw_value(&value).expect("a value is plain data with text keys");
        self.0.insert(name.into(), Entry::Encoded(encoded));
    }
}

impl io::Write for ByteCounter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.bytes += bytes.len();
        if self.bytes > self.bytes_max { Err(io::ErrorKind::OutOfMemory.into()) } else { Ok(bytes.len()) }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Builds the middleware that refuses encoded slashes in paths. An application may decode `/admin%2Fusers`,
/// which the rule for `/admin` does not match.
fn reject_encoded_slashes() -> Value {
    // The middleware refuses the encoded characters that are not allowed here.
    json!({ "encodedCharacters": {
        "allowEncodedSemicolon": true, "allowEncodedPercent": true, "allowEncodedQuestionMark": true, "allowEncodedHash": true,
    } })
}

/// Builds the rule that matches the host and path prefix of a site. Traefik prefers the longest matching rule, so the
/// longest prefix wins.
fn rule(Site { host, path }: &Site) -> String {
    match path.as_str() {
        "" => format!("Host(`{host}`)"),
        _ => format!("Host(`{host}`) && (Path(`{path}`) || PathPrefix(`{path}/`))"),
    }
}

impl<'a> Router<'a> {
    /// Adds a router for each entry point and kind of caller, with the middlewares of its allow lists.
    /// Traefik removes the `X-Forwarded` headers of all callers but the trusted proxies, before it matches a
    /// rule.
    fn add(&self, http: &mut Http<'a>, config: &'a Config) {
        let is_behind_proxy = !config.trusted_proxies.is_empty();
        let was_https =
            if config.tls_offload { "" } else { " && HeaderRegexp(`X-Forwarded-Proto`, `^(https|wss)$`)" };
        // Each has the entry point, a prefix for the router's name, and a condition for its rule.
        let mut entries = vec![("websecure", "", "")];
        if is_behind_proxy {
            entries.push(("web", "offloaded-", was_https));
        }
        // Each has a prefix, which is empty for direct callers, and a condition.
        let mut callers = vec![("", "")];
        if is_behind_proxy && !self.allow.is_empty() {
            callers.push(("forwarded-", " && HeaderRegexp(`X-Forwarded-For`, `.`)"));
        }

        for (caller, caller_condition) in callers {
            let is_forwarded = !caller.is_empty();
            let mut middlewares = Vec::new();
            for (number, &networks) in self.allow.iter().enumerate() {
                let name = http.allow_lists.entry((networks, caller)).or_insert_with(|| {
                    let name = format!("allow{number}-{caller}{}", self.name);
                    let ip_strategy =
                        is_forwarded.then_some(IpStrategy { excluded_ips: &config.trusted_proxies });
                    let list = AllowList { ip_strategy, source_range: networks };
                    http.middlewares.0.insert(name.clone(), Entry::AllowList { list });
                    name
                });
                middlewares.push(name.clone());
            }
            if config.tls_offload {
                middlewares.push("as-https".to_owned());
            }
            middlewares.extend(self.middlewares.iter().cloned());

            for &(entry, prefix, entry_condition) in &entries {
                let rule = format!("{}{entry_condition}{caller_condition}", self.rule);
                let mut router = json!({ "entryPoints": [entry], "rule": rule, "middlewares": middlewares, "service": self.service });
                if entry == "websecure" {
                    router["tls"] = json!({});
                }
                // By default the longest rule wins. An added condition must not beat a longer path prefix, so the
                // priority is explicit.
                if is_behind_proxy || self.rank > SITE_PART_BYTES_MAX {
                    router["priority"] = json!(2 + 2 * self.rank + usize::from(is_forwarded));
                }
                http.routers.set(format!("{prefix}{caller}{}", self.name), router);
            }
        }
    }
}

/// Builds the router that redirects plain HTTP requests that match `rule` to HTTPS.
fn https_redirect_router(rule: &str, config: &Config) -> Value {
    let mut router =
        json!({ "entryPoints": ["web"], "rule": rule, "middlewares": ["https"], "service": "noop@internal" });
    // A trusted proxy may forward HTTPS requests as plain HTTP. The router for those must win over the redirect.
    if !config.trusted_proxies.is_empty() {
        router["priority"] = json!(1);
    }
    router
}

/// Adds the routers that only managed proxies have: for health checks, for polls of the configuration, and for the
/// hosts of webhooks and of the web UI.
fn add_own_routers<'a>(http: &mut Http<'a>, inputs: &'a ProxyInputs) {
    let config = &inputs.config;
    // The health check of a proxy needs this router, so it passes only once the proxy has its routes.
    http.routers.set(
        "ready",
        json!({ "entryPoints": ["capstan"], "rule": "Path(`/ready`)", "service": "ping@internal" }),
    );
    http.routers.set("health", json!({
        "entryPoints": ["web"], "rule": "Path(`/.capstan/health`)", "priority": OWN_PRIORITY, "service": "ping@internal",
    }));
    // It takes the place of the proxy's fixed router for polls.
    http.routers.set("servers", json!({
        "entryPoints": ["capstan"], "priority": OWN_PRIORITY, "middlewares": ["has-routes", "next-server@file"],
        "rule": "ClientIP(`127.0.0.1`) && Host(`127.0.0.1`) && Path(`/cluster/v1/ingress`)", "service": "servers@file",
    }));
    // Traefik checks only the `X-Forwarded` headers, but some frameworks read the visitor's address from this one.
    http.middlewares.set("no-forwarded", set_header_middleware("Forwarded", ""));
    http.middlewares.set("has-routes", set_header_middleware(super::HAS_ROUTES, "true"));

    let hooks_condition = " && Method(`POST`) && PathRegexp(`^/cluster/v1/hooks/[^/]+/[^/]+$`)";
    for (name, host, condition) in
        [("hooks", &config.hooks_host, hooks_condition), ("ui", &config.ui_host, "")]
    {
        if !host.is_empty() {
            let rule = format!("Host(`{host}`){condition}");
            let middlewares = ["via-ingress", "retry"].map(String::from).into();
            let server_urls = inputs.server_urls.iter().cloned().collect();
            let is_managed = true;
            http.services.set("api", balancer(&server_urls, "api@file", is_managed));
            http.middlewares.set("via-ingress", set_header_middleware(VIA_INGRESS.as_str(), "true"));
            http.routers.set(format!("{name}-to-https"), https_redirect_router(&rule, config));
            // `add` doubles the rank, which keeps the priority below `OWN_PRIORITY`. The more specific rule wins.
            let rank = OWN_PRIORITY / 4 + condition.len();
            Router { name: name.into(), rule, rank, allow: Vec::new(), middlewares, service: "api".into() }
                .add(http, config);
        }
    }
}

fn set_header_middleware(name: &str, value: &str) -> Value {
    json!({ "headers": { "customRequestHeaders": { name: value } } })
}

/// Builds the entries that belong to no site: the forwarding of ACME challenges to the servers, and the shared
/// middlewares and transports.
fn common_entries(inputs: &ProxyInputs) -> Http<'_> {
    let config = &inputs.config;
    let mut http = Http::default();
    let nodes = Vec::from_iter(inputs.server_urls.iter().map(|url| json!({ "url": url })));
    http.routers.set(
        "challenge",
        json!({
            "entryPoints": ["web"],
            "rule": "Method(`GET`) && PathRegexp(`^/[.]well-known/acme-challenge/[A-Za-z0-9_-]+$`)",
            "priority": OWN_PRIORITY,
            "middlewares": ["next-node"],
            "service": "challenge",
        }),
    );
    let challenge = json!({ "servers": nodes, "serversTransport": "challenge", "passHostHeader": false });
    http.services.set("challenge", json!({ "loadBalancer": challenge }));
    let redirect = json!({ "scheme": "https", "port": config.public_port().to_string(), "permanent": true });
    http.middlewares.set("https", json!({ "redirectScheme": redirect }));
    // `retry` repeats a request only if no byte of it was sent.
    http.middlewares.set("retry", json!({ "retry": { "attempts": 4, "initialInterval": "50ms" } }));
    http.middlewares.set("next-node", json!({ "retry": { "attempts": 6, "status": ["404", "500-504"] } }));
    http.servers_transports.set(PLAIN_TRANSPORT, plain_transport());
    // Challenges skip TLS verification: their response is public and travels on as plain HTTP, and a server may have
    // a certificate of any CA.
    let timeouts = json!({ "dialTimeout": "1s", "responseHeaderTimeout": "2s" });
    http.servers_transports
        .set("challenge", json!({ "insecureSkipVerify": true, "forwardingTimeouts": timeouts }));
    if config.tls_offload {
        http.middlewares.set("as-https", json!({ "headers": { "customRequestHeaders": { "X-Forwarded-Proto": "https", "X-Forwarded-Port": "443" } } }));
    }
    http
}
