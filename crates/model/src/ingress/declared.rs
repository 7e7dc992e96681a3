//! The routes that an LRP declares in `routes.hosts`, and in Diego's `routes.cf-router`.
//!
//! Released APIs store any JSON there. So each entry is read by itself, and a wrong one spoils no other.

use std::{collections::BTreeMap, str::FromStr, sync::Arc};

use derive_more::Display;
use ipnet::IpNet;
use serde_json::Value;

use super::{networks, port_entries::PortEntry};
use crate::processes::lrp::{definition::MutableFields, endpoints::is_label};

pub const HOSTS: &str = "hosts";
const CF_ROUTER: &str = "cf-router";
/// The keys of an entry of `hosts`. The first two are older than cluster version 6.
pub const ENTRY_KEYS: [&str; 5] = ["host", "port", "protocol", "allow", "redirect"];
/// The longest host name, as in DNS, and the longest path prefix.
pub const SITE_PART_BYTES_MAX: usize = 253;

/// A host name with a path prefix. Neither has a character with a meaning in a proxy's rules.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Display)]
#[display("{host}{path}")]
pub struct Site {
    /// In lower case.
    pub host: Arc<str>,
    /// Empty, or whole segments without a final slash.
    pub path: String,
}

/// An ingress route that an LRP declares: from a host name and path prefix to a port of its instances.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Route {
    pub site: Site,
    /// `None` for the first port of each instance, which may differ between versions.
    pub port: Option<u16>,
    /// Whether the instances speak HTTP/2 without TLS.
    pub is_http2: bool,
    /// The networks of the visitors that it admits; empty for all.
    pub allow: Vec<IpNet>,
    /// The host to which it sends visitors, instead of to instances.
    pub redirect: Option<Arc<str>>,
    /// Whether its entry has a key that needs cluster version 6.
    has_options: bool,
}

/// Why the ingress leaves a route out. A string is the start of the user's JSON.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RouteError {
    #[error("{0} is no host name: write one such as shop.example.com, without scheme, port or wildcard")]
    Host(String),
    #[error("{0} is a wildcard, which the ingress does not route: list each host name")]
    Wildcard(String),
    #[error("{0} has an invalid path: write segments of letters, digits and -._~, such as /api/v1")]
    Path(String),
    #[error(
        "routes.hosts has {0}: write a list of HOST[/PATH] or {{host: HOST[/PATH], port: PORT}}; further keys are protocol, allow and redirect; a TCP route has only {{tcp: PORT, port: PORT}}"
    )]
    HostsForm(String),
    #[error("{site} has an invalid {key}: {reason}")]
    Option { site: Site, key: &'static str, reason: String },
    #[error("{0} got its options before cluster version 6: finish the upgrade, and then change routes.hosts")]
    TooEarly(Site),
    #[error("{0} serves the web UI: choose another host")]
    OfUi(Arc<str>),
    #[error("routes.cf-router has {0}: write a list of {{hostnames: [HOST], port: PORT}}")]
    DiegoForm(String),
    #[error("routes.cf-router has a route_service_url, which the ingress would bypass: remove it")]
    RouteService,
    #[error(
        "{host} belongs to the LRP {lrp} of the domain {domain}: remove it there, or choose another host"
    )]
    Taken { host: Arc<str>, lrp: String, domain: Arc<str> },
    #[error("{site} leads to the LRP {lrp} already: to share it, give both a domain other than default")]
    Duplicate { site: Site, lrp: String },
    #[error("{0} needs one port to lead to: name it in ports")]
    NoPort(Site),
    #[error("{0} leads to the port {1}, which the LRP does not have: add it to ports")]
    NoSuchPort(Site, u16),
}

/// A name of RFC 1123 that is not an IP address.
pub fn is_host_name(name: &str) -> bool {
    let is_legal = |label: &str| is_label(label) && !label.contains('_') && label.trim_matches('-') == label;
    let last_label = name.rsplit('.').next().unwrap_or_default();
    let is_number = last_label.bytes().all(|byte| byte.is_ascii_digit());
    name.len() <= SITE_PART_BYTES_MAX && name.split('.').all(is_legal) && !is_number
}

impl FromStr for Site {
    type Err = RouteError;

    fn from_str(text: &str) -> Result<Self, RouteError> {
        let (host, path) = text.split_at(text.find('/').unwrap_or(text.len()));
        let path = path.strip_suffix('/').unwrap_or(path);
        let is_segment = |segment: &str| {
            !matches!(segment, "" | "." | "..")
                && segment.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte))
        };
        if host.contains('*') {
            Err(RouteError::Wildcard(excerpt(&text.into())))
        } else if !is_host_name(host) {
            Err(RouteError::Host(excerpt(&text.into())))
        } else if path.len() > SITE_PART_BYTES_MAX || !path.split('/').skip(1).all(is_segment) {
            Err(RouteError::Path(excerpt(&text.into())))
        } else {
            Ok(Self { host: host.to_ascii_lowercase().into(), path: path.to_owned() })
        }
    }
}

impl Site {
    /// Whether its path is `prefix`, or lies below it.
    pub fn is_below(&self, prefix: &str) -> bool {
        self.path.strip_prefix(prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }
}

pub fn all(changeable: &MutableFields) -> impl Iterator<Item = Result<Route, RouteError>> {
    changeable.routes.iter().flat_map(|(key, json)| read_as(key, json, changeable.has_route_options))
}

/// Whether `routes.hosts` needs cluster version 6.
pub fn has_options(routes: &BTreeMap<Arc<str>, Arc<str>>) -> bool {
    routes.get(HOSTS).is_some_and(|json| read(HOSTS, json).iter().flatten().any(|route| route.has_options))
}

/// Like [`read`], but treats an entry with options as an error unless `allows_options` is set. Earlier releases
/// consider such an entry invalid, and all nodes must agree on which routes are valid.
pub(crate) fn read_as(key: &str, json: &str, allows_options: bool) -> Vec<Result<Route, RouteError>> {
    let check_options = |route: Route| match route.has_options && !allows_options {
        true => Err(RouteError::TooEarly(route.site)),
        false => Ok(route),
    };
    read(key, json).into_iter().map(|route| check_options(route?)).collect()
}

/// Parses the JSON under one key of an LRP's `routes`. Each invalid entry becomes an error of its own. Keys of other
/// routers give no routes.
pub fn read(key: &str, json: &str) -> Vec<Result<Route, RouteError>> {
    let form_error = match key {
        HOSTS => RouteError::HostsForm,
        CF_ROUTER => RouteError::DiegoForm,
        _ => return Vec::new(),
    };
    // Invalid JSON becomes null, which is reported as malformed.
    let value: Value = serde_json::from_str(json).unwrap_or_default();
    let malformed = |value: &Value| vec![Err(form_error(excerpt(value)))];
    let Some(entries) = value.as_array() else { return malformed(&value) };
    let routes: Vec<_> =
        entries.iter().flat_map(|entry| read_entry(key, entry).unwrap_or_else(|| malformed(entry))).collect();
    routes.iter().cloned().map(|route| check_no_redirect_loop(route?, &routes)).collect()
}

/// The routes of one entry of the list under `key`; `None` if the entry has the wrong form.
fn read_entry(key: &str, entry: &Value) -> Option<Vec<Result<Route, RouteError>>> {
    // Diego's Go clients write an unset port as 0, so in `cf-router` 0 means no port.
    let port = serde_json::from_value::<Option<u16>>(entry["port"].clone()).ok()?;
    let port = port.filter(|port| key == HOSTS || *port != 0);
    let route = |name: &Value| {
        let site = name.as_str().ok_or_else(|| RouteError::Host(excerpt(name)))?.parse()?;
        let is_http2 = entry["protocol"] == "http2";
        Ok(Route { site, port, is_http2, allow: Vec::new(), redirect: None, has_options: false })
    };
    Some(match (key, entry) {
        // An entry about a port, such as a TCP route, has no HTTP route.
        (HOSTS, _) if PortEntry::read(entry).is_some() => Vec::new(),
        (HOSTS, Value::Object(fields)) if fields.keys().any(|key| !ENTRY_KEYS.contains(&&**key)) => {
            return None;
        }
        (HOSTS, _) => {
            // The entry is either an object with `host`, or just the site as a string.
            let site = entry.get("host").unwrap_or(entry);
            vec![route(site).and_then(|route| with_options(route, entry))]
        }
        // The remaining arms are for `cf-router`.
        _ if entry["route_service_url"].as_str().is_some_and(|url| !url.is_empty()) => {
            vec![Err(RouteError::RouteService)]
        }
        // Go writes an empty list as null.
        _ if entry.get("hostnames")?.is_null() => Vec::new(),
        _ => entry["hostnames"].as_array()?.iter().map(route).collect(),
    })
}

/// Checks the keys `protocol`, `allow` and `redirect` of an entry, and adds the last two to its route.
fn with_options(mut route: Route, entry: &Value) -> Result<Route, RouteError> {
    let site = route.site.clone();
    let invalid = |key, reason: &str| RouteError::Option { site: site.clone(), key, reason: reason.into() };
    let option_keys = &ENTRY_KEYS[2..];
    route.has_options = option_keys.iter().any(|key| entry.get(key).is_some());
    if entry.get("protocol").is_some_and(|protocol| protocol != "http1" && protocol != "http2") {
        return Err(invalid("protocol", "write http1 or http2"));
    }
    if let Some(allow) = entry.get("allow") {
        // An empty list may come from an unset variable, and must not open the site.
        let given = serde_json::from_value::<Vec<String>>(allow.clone()).ok().filter(|list| !list.is_empty());
        let given =
            given.ok_or_else(|| invalid("allow", "write a list such as [203.0.113.7, 10.0.0.0/8]"))?;
        route.allow = networks::parse(&given).map_err(|error| invalid("allow", &error.to_string()))?;
    }
    if let Some(redirect) = entry.get("redirect") {
        let host = redirect.as_str().filter(|host| is_host_name(host));
        let host =
            host.ok_or_else(|| invalid("redirect", "write a host name, without scheme, port or path"))?;
        if entry.get("port").is_some() || entry.get("protocol").is_some() {
            return Err(invalid("redirect", "it reaches no instance, so remove port and protocol"));
        }
        route.redirect = Some(host.to_ascii_lowercase().into());
    }
    Ok(route)
}

/// Rejects `route` if it redirects to a site that is itself a redirect in `all`. This includes a redirect to itself.
fn check_no_redirect_loop(route: Route, all: &[Result<Route, RouteError>]) -> Result<Route, RouteError> {
    let Some(target) = &route.redirect else { return Ok(route) };
    let mut redirects = all.iter().flatten().filter(|other| other.redirect.is_some());
    if redirects.any(|other| other.site.host == *target && route.site.is_below(&other.site.path)) {
        let reason = format!("{target} redirects too; name the final host");
        return Err(RouteError::Option { site: route.site, key: "redirect", reason });
    }
    Ok(route)
}

pub(super) fn excerpt(value: &Value) -> String {
    value.to_string().chars().take(100).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_names_and_paths_are_sites() {
        for (text, site) in [("A.example/", "a.example"), ("xn--p1ai/V1/.b~/", "xn--p1ai/V1/.b~")] {
            assert_eq!(text.parse::<Site>().unwrap().to_string(), site);
        }
        let long = "a.".repeat(127) + "a";
        for text in ["", "a.", "-a.b", "a_b", "ä.de", "10.0.0.1", "a:80", "https://a", "a`)", "a\n", &long] {
            assert!(matches!(text.parse::<Site>(), Err(RouteError::Host(_))), "{text}");
        }
        for text in ["a//", "a/../b", "a/b`", "a/*", "a/b?c", "a/%2f", "a/b@c", &format!("a/{long}")] {
            assert!(matches!(text.parse::<Site>(), Err(RouteError::Path(_))), "{text}");
        }
    }

    #[test]
    fn a_wrong_entry_spoils_no_other() {
        let cases = [
            (
                HOSTS,
                r#"["a",7,{"host":"b/c","port":81},{"host":"d","prot":1},{"port":1}]"#,
                "a:0 ! b/c:81 ! !",
            ),
            (HOSTS, r#""a""#, "!"),
            (CF_ROUTER, r#"[{"hostnames":["a","*"],"port":81,"x":1},{"hostnames":null},"b"]"#, "a:81 ! !"),
            (
                CF_ROUTER,
                r#"[{"hostnames":["a"],"port":65536},{"hostnames":["a"],"route_service_url":"u"}]"#,
                "! !",
            ),
            ("tcp-router", "7", ""),
        ];
        let shown = |route: Route| format!("{}:{}", route.site, route.port.unwrap_or(0));
        for (key, json, expected) in cases {
            let found: Vec<_> = read(key, json).into_iter().map(|it| it.map_or("!".into(), shown)).collect();
            assert_eq!(found.join(" "), expected, "{json}");
        }
    }

    #[test]
    fn a_wrong_option_names_its_cause() {
        for (options, cause) in [
            (r#""protocol":"h2c""#, "http1 or http2"),
            (r#""allow":[]"#, "write a list"),
            (r#""allow":null"#, "write a list"),
            (r#""allow":"10.0.0.0/8""#, "write a list"),
            (r#""allow":["10.0.0.0/33"]"#, "10.0.0.0/33"),
            (r#""allow":["10.0.0.0/8`) || Host(`b"]"#, "is no address"),
            (r#""redirect":"https://b""#, "without scheme"),
            (r#""redirect":"b${1}""#, "without scheme"),
            (r#""redirect":"b","port":1"#, "remove port"),
            (r#""redirect":"A""#, "a redirects too"),
        ] {
            let [wrong, other] = &read(HOSTS, &format!(r#"[{{"host":"a",{options}}},"b"]"#))[..] else {
                panic!()
            };
            assert!(wrong.as_ref().unwrap_err().to_string().contains(cause), "{wrong:?}");
            assert!(other.is_ok());
        }
        let circle = read(HOSTS, r#"[{"host":"a","redirect":"b"},{"host":"b","redirect":"a"}]"#);
        assert!(circle.iter().all(Result::is_err));
    }
}
