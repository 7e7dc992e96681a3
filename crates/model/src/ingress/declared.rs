//! The routes that an LRP declares in `routes.hosts`, and in Diego's `routes.cf-router`.
//!
//! Released APIs store any JSON there. So each entry is read by itself, and a wrong one spoils no other.

use std::{fmt, str::FromStr, sync::Arc};

use serde_json::Value;

use crate::processes::lrp::{definition::Changeable, endpoints::is_label};

pub const HOSTS: &str = "hosts";
const CF_ROUTER: &str = "cf-router";
/// The longest host name, as in DNS, and the longest path prefix.
pub const SITE_PART_BYTES_MAX: usize = 253;

/// A host name with a path prefix. Neither has a character with a meaning in a proxy's rules.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Site {
    /// In lower case.
    pub host: Arc<str>,
    /// Empty, or whole segments without a final slash.
    pub path: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Route {
    pub site: Site,
    /// `None` for the first port of each instance, which may differ between versions.
    pub port: Option<u16>,
}

/// Why the ingress leaves a route out. A string is the start of the user's JSON.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RouteError {
    #[error("{0} is no host name: write one such as shop.example.com, without scheme, port or wildcard")]
    Host(String),
    #[error("{0} has an invalid path: write segments of letters, digits and -._~, such as /api/v1")]
    Path(String),
    #[error("routes.hosts has {0}: write a list of HOST[/PATH] or {{host: HOST[/PATH], port: PORT}}")]
    HostsForm(String),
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

/// A name of RFC 1123 that is no IP address.
pub fn is_host_name(name: &str) -> bool {
    let is_legal = |label: &str| is_label(label) && !label.contains('_') && label.trim_matches('-') == label;
    let is_number = name.rsplit('.').take(1).flat_map(str::bytes).all(|byte| byte.is_ascii_digit());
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
        if !is_host_name(host) {
            Err(RouteError::Host(excerpt(&text.into())))
        } else if path.len() > SITE_PART_BYTES_MAX || !path.split('/').skip(1).all(is_segment) {
            Err(RouteError::Path(excerpt(&text.into())))
        } else {
            Ok(Self { host: host.to_ascii_lowercase().into(), path: path.to_owned() })
        }
    }
}

impl fmt::Display for Site {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.host, self.path)
    }
}

pub fn all(changeable: &Changeable) -> impl Iterator<Item = Result<Route, RouteError>> {
    changeable.routes.iter().flat_map(|(key, json)| read(key, json))
}

/// The routes under one key of `routes`. Keys of other routers have none.
pub fn read(key: &str, json: &str) -> Vec<Result<Route, RouteError>> {
    let form = match key {
        HOSTS => RouteError::HostsForm,
        CF_ROUTER => RouteError::DiegoForm,
        _ => return Vec::new(),
    };
    let value: Value = serde_json::from_str(json).unwrap_or_default();
    let wrong = |value: &Value| vec![Err(form(excerpt(value)))];
    let Some(entries) = value.as_array() else { return wrong(&value) };
    entries.iter().flat_map(|entry| read_entry(key, entry).unwrap_or_else(|| wrong(entry))).collect()
}

fn read_entry(key: &str, entry: &Value) -> Option<Vec<Result<Route, RouteError>>> {
    // Go writes an unset port as 0, and an empty list as null.
    let port = serde_json::from_value::<Option<u16>>(entry["port"].clone()).ok()?;
    let port = port.filter(|port| key == HOSTS || *port != 0);
    let route = |name: &Value| {
        Ok(Route { site: name.as_str().ok_or_else(|| RouteError::Host(excerpt(name)))?.parse()?, port })
    };
    Some(match (key, entry) {
        (HOSTS, Value::Object(fields)) if fields.keys().any(|key| key != "host" && key != "port") => {
            return None;
        }
        (HOSTS, _) => vec![route(entry.get("host").unwrap_or(entry))],
        _ if entry["route_service_url"].as_str().is_some_and(|url| !url.is_empty()) => {
            vec![Err(RouteError::RouteService)]
        }
        _ if entry.get("hostnames")?.is_null() => Vec::new(),
        _ => entry["hostnames"].as_array()?.iter().map(route).collect(),
    })
}

fn excerpt(value: &Value) -> String {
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
        for text in
            ["", "a.", "-a.b", "a_b", "*.a", "ä.de", "10.0.0.1", "a:80", "https://a", "a`)", "a\n", &long]
        {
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
}
