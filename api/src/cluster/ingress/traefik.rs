//! The dynamic configuration of Traefik 3.7, for the entry points `web` and `websecure`.
//!
//! Names that end in `@file` are in the manifest of the managed proxies. Hosts and paths have no character with a meaning
//! in a rule, and networks are printed from their parsed form.

use std::collections::BTreeSet;

use capstan_model::{
    certificates::Config,
    ingress::{
        declared::{SITE_PART_BYTES_MAX, Site},
        sites::Sites,
    },
    machine::state::State,
};
use serde_json::{Value, json};

use crate::{http::headers::VIA_INGRESS, ops::certificates::ServedCertificates};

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

pub(super) fn configuration(state: &State, certificates: &ServedCertificates, is_managed: bool) -> Value {
    let Some(config) = state.certificates.config() else { return json!({}) };
    let mut http = shared(state, config);
    if is_managed {
        add_own_routers(&mut http, state, config);
    }
    let sites = Sites::of(state);
    let restricted = sites.iter().filter(|(site, target)| !site.path.is_empty() && !target.allow.is_empty());
    let with_restricted_path = BTreeSet::from_iter(restricted.map(|(site, _)| &site.host));
    for (site, target) in sites.iter() {
        let name = format!("site-{site}");
        let (middleware, service) = if let Some(host) = &target.redirect {
            let (regex, replacement) = ("^[a-z]+://[^/]+(.*)$", config.origin(host) + "${1}");
            http["middlewares"][&name] =
                json!({ "redirectRegex": { "regex": regex, "replacement": replacement, "permanent": true } });
            (name.clone(), "noop@internal".to_owned())
        } else {
            http["services"][&name] = balancer(&target.urls, "sites", is_managed);
            ("retry".to_owned(), name.clone())
        };
        let (rank, allow) = (site.path.len(), sites.allow_lists(site));
        let mut middlewares = vec![middleware];
        if is_managed {
            middlewares.insert(0, "no-forwarded".to_owned());
        }
        if with_restricted_path.contains(&site.host) {
            http["middlewares"]["plain-slashes"] = plain_slashes();
            middlewares.insert(0, "plain-slashes".to_owned());
        }
        Router { name, rule: rule(site), rank, allow, middlewares, service }.add(&mut http, config);
        http["routers"][format!("redirect-{site}")] = to_https(&rule(site), config);
    }
    let pairs = certificates.chosen().map(|it| json!({ "certFile": it.chain, "keyFile": it.key }));
    // Traefik refuses an empty section.
    match Vec::from_iter(pairs) {
        pairs if pairs.is_empty() => json!({ "http": http }),
        pairs => json!({ "http": http, "tls": { "certificates": pairs } }),
    }
}

/// An application may decode `/admin%2Fusers`, which the rule for `/admin` does not match.
fn plain_slashes() -> Value {
    json!({ "encodedCharacters": {
        "allowEncodedSemicolon": true, "allowEncodedPercent": true, "allowEncodedQuestionMark": true, "allowEncodedHash": true,
    } })
}

/// The longest rule wins, and so the longest prefix.
fn rule(Site { host, path }: &Site) -> String {
    match path.as_str() {
        "" => format!("Host(`{host}`)"),
        _ => format!("Host(`{host}`) && (Path(`{path}`) || PathPrefix(`{path}/`))"),
    }
}

impl Router<'_> {
    /// Traefik removes the `X-Forwarded` headers of all callers but the trusted proxies, before it matches a rule.
    fn add(&self, http: &mut Value, config: &Config) {
        let is_behind_proxy = !config.trusted_proxies.is_empty();
        let was_https =
            if config.tls_offload { "" } else { " && HeaderRegexp(`X-Forwarded-Proto`, `^(https|wss)$`)" };
        let entries =
            [Some(("websecure", "", "")), is_behind_proxy.then_some(("web", "offloaded-", was_https))];
        let has_two_callers = is_behind_proxy && !self.allow.is_empty();
        let callers = [
            Some(("", "")),
            has_two_callers.then_some(("forwarded-", " && HeaderRegexp(`X-Forwarded-For`, `.`)")),
        ];
        for (caller, is_forwarded) in callers.into_iter().flatten() {
            let mut middlewares = Vec::new();
            for (number, networks) in self.allow.iter().enumerate() {
                let (name, mut list) =
                    (format!("allow{number}-{caller}{}", self.name), json!({ "sourceRange": networks }));
                if !caller.is_empty() {
                    // The visitor is the last address that is not one of these.
                    list["ipStrategy"] = json!({ "excludedIPs": config.trusted_proxies });
                }
                http["middlewares"][&name] = json!({ "ipAllowList": list });
                middlewares.push(name);
            }
            middlewares.extend(config.tls_offload.then(|| "as-https".to_owned()));
            middlewares.extend(self.middlewares.iter().cloned());
            for (entry, prefix, was_https) in entries.into_iter().flatten() {
                let rule = format!("{}{was_https}{is_forwarded}", self.rule);
                let mut router = json!({ "entryPoints": [entry], "rule": rule, "middlewares": middlewares, "service": self.service });
                if entry == "websecure" {
                    router["tls"] = json!({});
                }
                // A condition makes a rule longer, but must not put it before a longer prefix.
                if is_behind_proxy || self.rank > SITE_PART_BYTES_MAX {
                    router["priority"] = json!(2 + 2 * self.rank + usize::from(!caller.is_empty()));
                }
                http["routers"][format!("{prefix}{caller}{}", self.name)] = router;
            }
        }
    }
}

fn to_https(rule: &str, config: &Config) -> Value {
    let mut router =
        json!({ "entryPoints": ["web"], "rule": rule, "middlewares": ["https"], "service": "noop@internal" });
    if !config.trusted_proxies.is_empty() {
        router["priority"] = json!(1);
    }
    router
}

/// A managed proxy avoids a backend that fails twice in a row, also while it gets no new configuration.
///
/// A status of 500 is such a failure, so one broken page could take all backends out. Each therefore has a second entry
/// with a tiny weight, which always stays: Traefik finds the entry to drop by its URL with the scheme in lower case.
fn balancer(urls: &BTreeSet<String>, transport: &str, is_managed: bool) -> Value {
    if !is_managed || urls.len() < 2 {
        let servers = Vec::from_iter(urls.iter().map(|url| json!({ "url": url })));
        return json!({ "loadBalancer": { "servers": servers, "serversTransport": transport } });
    }
    let both = |url: &String| {
        let last_resort = url[..1].to_uppercase() + &url[1..];
        [json!({ "url": url, "weight": 1_000 }), json!({ "url": last_resort, "weight": 1 })]
    };
    json!({ "loadBalancer": {
        "servers": Vec::from_iter(urls.iter().flat_map(both)),
        "serversTransport": transport,
        "passiveHealthCheck": { "maxFailedAttempts": 2, "failureWindow": "30s" },
    } })
}

fn add_own_routers(http: &mut Value, state: &State, config: &Config) {
    // So a proxy is healthy only once it has its routes.
    http["routers"]["ready"] =
        json!({ "entryPoints": ["capstan"], "rule": "Path(`/ready`)", "service": "ping@internal" });
    http["routers"]["health"] = json!({
        "entryPoints": ["web"], "rule": "Path(`/.capstan/health`)", "priority": OWN_PRIORITY, "service": "ping@internal",
    });
    // It takes the place of the proxy's fixed router for polls.
    http["routers"]["servers"] = json!({
        "entryPoints": ["capstan"], "priority": OWN_PRIORITY, "middlewares": ["has-routes", "next-server@file"],
        "rule": "ClientIP(`127.0.0.1`) && Host(`127.0.0.1`) && Path(`/cluster/v1/ingress`)", "service": "servers@file",
    });
    // Traefik checks only the `X-Forwarded` headers, but some frameworks read the visitor's address from this one.
    http["middlewares"]["no-forwarded"] = setting_header("Forwarded", "");
    http["middlewares"]["has-routes"] = setting_header(super::HAS_ROUTES, "true");

    let hooks = " && Method(`POST`) && PathRegexp(`^/cluster/v1/hooks/[^/]+/[^/]+$`)";
    for (name, host, paths) in [("hooks", &config.hooks_host, hooks), ("ui", &config.ui_host, "")] {
        if !host.is_empty() {
            let (rule, middlewares) =
                (format!("Host(`{host}`){paths}"), ["via-ingress", "retry"].map(String::from).into());
            http["services"]["api"] = balancer(&server_urls(state).collect(), "api@file", true);
            http["middlewares"]["via-ingress"] = setting_header(VIA_INGRESS.as_str(), "true");
            http["routers"][format!("{name}-to-https")] = to_https(&rule, config);
            let rank = OWN_PRIORITY / 4 + paths.len();
            Router { name: name.into(), rule, rank, allow: Vec::new(), middlewares, service: "api".into() }
                .add(http, config);
        }
    }
}

fn setting_header(name: &str, value: &str) -> Value {
    json!({ "headers": { "customRequestHeaders": { name: value } } })
}

fn server_urls(state: &State) -> impl Iterator<Item = String> {
    state.nodes.values().filter(|node| !node.lost).map(|node| format!("https://{}", node.http_address))
}

/// All that belongs to no site.
fn shared(state: &State, config: &Config) -> Value {
    let nodes = Vec::from_iter(server_urls(state).map(|url| json!({ "url": url })));
    let mut http = json!({
        "routers": { "challenge": {
            "entryPoints": ["web"],
            "rule": "Method(`GET`) && PathRegexp(`^/[.]well-known/acme-challenge/[A-Za-z0-9_-]+$`)",
            "priority": OWN_PRIORITY,
            "middlewares": ["next-node"],
            "service": "challenge",
        } },
        "services": { "challenge": {
            "loadBalancer": { "servers": nodes, "serversTransport": "challenge", "passHostHeader": false },
        } },
        "middlewares": {
            "https": { "redirectScheme": { "scheme": "https", "port": config.public_port().to_string(), "permanent": true } },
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
    });
    if config.tls_offload {
        http["middlewares"]["as-https"] = json!({ "headers": { "customRequestHeaders": { "X-Forwarded-Proto": "https", "X-Forwarded-Port": "443" } } });
    }
    http
}
