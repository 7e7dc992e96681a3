//! Keeps pages of other sites from controlling the cluster through the browsers of their readers.
//!
//! A browser sends calls for any page it shows, also to nodes that only its own machine or network can reach.
//! [`check`] recognises browsers by headers that a page can neither set nor leave out. Other callers pass.

use std::{collections::BTreeSet, net::Ipv4Addr};

use http::{
    HeaderMap, HeaderName, Method,
    header::{ACCEPT_LANGUAGE, HOST, ORIGIN},
};

use crate::http::quote::quoted;

const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
const SEC_FETCH_MODE: HeaderName = HeaderName::from_static("sec-fetch-mode");
/// The script of the web UI adds this header to its calls, with the value [`ASKED`] after a click. Pages of
/// other sites cannot add it: the browser would first ask the node, which never allows it.
const PAGE: HeaderName = HeaderName::from_static("x-capstan-page");
const ASKED: &str = "asked";
/// The most characters of a header that an error repeats.
const SHOWN_MAX: usize = 200;

/// The names under which browsers may call a node that requires no auth.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostNames(BTreeSet<String>);

impl FromIterator<String> for HostNames {
    fn from_iter<I: IntoIterator<Item = String>>(names: I) -> Self {
        Self(names.into_iter().map(|name| normalise_host(&name)).collect())
    }
}

impl HostNames {
    /// Whether `host` is an IP address, `localhost` or a known name of this node. Other names are refused because of
    /// DNS rebinding: the owner of another site can point its name at this node, but cannot make its pages have one of
    /// these hosts.
    fn has(&self, host: &str) -> bool {
        let name = normalise_host(without_port(host));
        let is_address = name.starts_with('[') || name.parse::<Ipv4Addr>().is_ok();
        is_address || name == "localhost" || self.0.contains(&name)
    }
}

/// Why a browser's call is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BrowserRefusal {
    /// A page of another origin tries to change something.
    #[error(
        "a browser sent this for {page}, but only pages of {host} may change anything: use curl or the \
         capstan command instead; a proxy must pass on the header Host unchanged; receptor.cors = true opens \
         /v1 to every page"
    )]
    OtherOrigin {
        /// The page's origin, as far as the browser names it.
        page: String,
        host: String,
    },
    /// The name may be that of another site.
    #[error(
        "a browser called this node {}, which is not one of its names: use its IP address or \
         localhost, add the name to http.names in its configuration, or require auth",
        quoted(.host)
    )]
    UnknownHost { host: String },
}

/// Refuses calls that a page of another site may have sent. It calls `names_if_no_auth` only for calls of browsers.
/// That returns the host names of a node that requires no credentials. Otherwise it returns `None`, because a page of
/// another site has no credentials.
///
/// # Errors
/// The reason why the call is refused.
pub(crate) fn check<'n>(
    method: &Method,
    headers: &HeaderMap,
    names_if_no_auth: impl FnOnce() -> Option<&'n HostNames>,
) -> Result<(), BrowserRefusal> {
    if !is_browser(headers) {
        return Ok(());
    }
    let text = |name: &HeaderName| {
        headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned())
    };
    let host = text(&HOST).unwrap_or_default();
    // An unknown host name may be a case of DNS rebinding.
    if let Some(names) = names_if_no_auth()
        && !host.is_empty()
        && !names.has(&host)
    {
        return Err(BrowserRefusal::UnknownHost { host: quote(&host) });
    }

    // Any page may send a read, but only pages of this node may send a write.
    if matches!(*method, Method::GET | Method::HEAD | Method::OPTIONS) {
        return Ok(());
    }
    let site = text(&SEC_FETCH_SITE);
    let origin = text(&ORIGIN);
    let is_of_other_site = site.is_some_and(|site| !matches!(&*site, "same-origin" | "none"));
    let is_of_other_origin = origin.as_ref().is_some_and(|origin| !is_origin_of(origin, &host));
    if is_of_other_site || is_of_other_origin {
        let page = match origin.as_deref() {
            None | Some("null" | "") => "a page of an unknown site".to_owned(),
            Some(origin) => format!("a page of {}", quote(origin)),
        };
        let host = if host.is_empty() { "this node".to_owned() } else { quote(&host) };
        return Err(BrowserRefusal::OtherOrigin { page, host });
    }
    Ok(())
}

/// Whether a person or a program deliberately sent this read request, so that it may have side effects. A page of
/// another site can make a browser read any URL, through an image or a link.
pub(crate) fn is_asked(headers: &HeaderMap) -> bool {
    let is = |name: &HeaderName, value: &str| headers.get(name).is_some_and(|sent| sent == value);
    // The user typed the address, or opened a bookmark.
    let is_typed = is(&SEC_FETCH_MODE, "navigate") && is(&SEC_FETCH_SITE, "none");
    let is_click_in_web_ui = is(&PAGE, ASKED);
    is_typed || is_click_in_web_ui || !is_browser(headers)
}

/// Whether the script of the web UI made an HTTP request.
pub(crate) fn is_from_ui_script(headers: &HeaderMap) -> bool {
    headers.contains_key(&PAGE)
}

/// Whether a browser sent an HTTP request.
///
/// Browsers usually send `Sec-Fetch-Site` or `Origin`. They send neither for a same-origin read from a host name over
/// plain HTTP. Such a read is recognised by `Accept-Language`, which a page cannot remove, and which curl, Go's client
/// and Prometheus do not send. Node.js does send it, but with `Sec-Fetch-Mode`, which a browser never sends without
/// `Sec-Fetch-Site`.
fn is_browser(headers: &HeaderMap) -> bool {
    let has = |name: &HeaderName| headers.contains_key(name);
    let is_same_origin_read = has(&ACCEPT_LANGUAGE) && !has(&SEC_FETCH_MODE);
    has(&SEC_FETCH_SITE) || has(&ORIGIN) || is_same_origin_read
}

/// Whether an origin, such as `https://a.example`, names the same host and port as the header `Host`. Both schemes are
/// accepted, because a proxy may have terminated TLS.
fn is_origin_of(origin: &str, host: &str) -> bool {
    let (default_port, authority) = match origin.split_once("://") {
        Some(("http", authority)) => (":80", authority),
        Some(("https", authority)) => (":443", authority),
        _ => return false,
    };
    let plain = |authority: &str| normalise_host(authority.strip_suffix(default_port).unwrap_or(authority));
    plain(authority) == plain(host)
}

fn without_port(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|b| b.is_ascii_digit()) => name,
        _ => host,
    }
}

/// Normalises a host name: lower case, and without a trailing dot.
fn normalise_host(name: &str) -> String {
    name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase()
}

fn quote(text: &str) -> String {
    text.chars().take(SHOWN_MAX).collect()
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[derive(Debug, PartialEq, Eq)]
    enum Decision {
        Passes,
        OtherOrigin,
        UnknownHost,
    }
    use Decision::{OtherOrigin, Passes, UnknownHost};

    fn decision(
        method: &str,
        headers: &[(&'static str, &str)],
        names_if_no_auth: Option<&HostNames>,
    ) -> Decision {
        let header = |(name, value): &(&'static str, &str)| {
            (HeaderName::from_static(name), HeaderValue::from_str(value).unwrap())
        };
        match check(&method.parse().unwrap(), &headers.iter().map(header).collect(), || names_if_no_auth) {
            Ok(()) => Passes,
            Err(BrowserRefusal::OtherOrigin { .. }) => OtherOrigin,
            Err(BrowserRefusal::UnknownHost { .. }) => UnknownHost,
        }
    }

    #[test]
    fn only_pages_of_this_origin_change_anything() {
        const HERE: (&str, &str) = ("host", "127.0.0.1:8641");
        let site = |site| ("sec-fetch-site", site);
        let origin = |origin| ("origin", origin);
        let cases: [(&[(&'static str, &str)], Decision); 19] = [
            (&[], Passes),
            (&[HERE], Passes),
            (&[HERE, ("user-agent", "curl/8.5.0"), ("accept", "*/*")], Passes),
            (&[HERE, site("same-origin"), origin("http://127.0.0.1:8641")], Passes),
            (&[HERE, site("none")], Passes),
            (&[HERE, origin("http://127.0.0.1:8641")], Passes),
            (&[HERE, site("cross-site")], OtherOrigin),
            (&[HERE, site("same-site"), origin("http://127.0.0.1:9000")], OtherOrigin),
            (&[HERE, site("cross-site"), origin("http://127.0.0.1:8641")], OtherOrigin),
            (&[HERE, site("")], OtherOrigin),
            (&[HERE, origin("http://evil.example")], OtherOrigin),
            (&[HERE, origin("http://127.0.0.1:86410")], OtherOrigin),
            (&[HERE, origin("http://127.0.0.1")], OtherOrigin),
            (&[HERE, origin("null")], OtherOrigin),
            (&[HERE, origin("")], OtherOrigin),
            (&[origin("http://evil.example")], OtherOrigin),
            // Behind a proxy that speaks TLS.
            (&[("host", "capstan.example"), origin("https://Capstan.example")], Passes),
            (&[("host", "capstan.example:443"), origin("https://capstan.example")], Passes),
            (&[("host", "capstan.example:80"), origin("https://capstan.example")], OtherOrigin),
        ];
        for (headers, expected) in cases {
            for method in ["POST", "PUT", "PATCH", "DELETE"] {
                assert_eq!(decision(method, headers, None), expected, "{method} {headers:?}");
            }
            for method in ["GET", "HEAD", "OPTIONS"] {
                assert_eq!(decision(method, headers, None), Passes, "{method} {headers:?}");
            }
        }
    }

    #[test]
    fn a_page_of_another_site_asks_for_nothing() {
        let site = |site| ("sec-fetch-site", site);
        let opens = ("sec-fetch-mode", "navigate");
        let language = ("accept-language", "en");
        let cases: [(&[(&'static str, &str)], bool); 9] = [
            (&[("user-agent", "curl/8.5.0")], true),
            (&[language, site("none"), opens], true),
            (&[language, site("same-origin"), ("x-capstan-page", "asked")], true),
            (&[language, ("x-capstan-page", "asked")], true),
            // Without TLS, browsers send no `Sec-Fetch` headers to other machines.
            (&[language], false),
            (&[language, site("cross-site"), opens], false),
            (&[language, site("same-site"), ("sec-fetch-mode", "no-cors")], false),
            // The script loads a page that another site has opened.
            (&[language, site("same-origin"), ("x-capstan-page", "shown")], false),
            (&[language, ("x-capstan-page", "shown")], false),
        ];
        for (sent, expected) in cases {
            let header = |(name, value): &(&'static str, &str)| {
                (HeaderName::from_static(name), HeaderValue::from_str(value).unwrap())
            };
            assert_eq!(is_asked(&sent.iter().map(header).collect()), expected, "{sent:?}");
        }
    }

    #[test]
    fn a_node_without_auth_answers_browsers_only_under_its_own_names() {
        let names: HostNames = ["Node-1.example".to_owned()].into_iter().collect();
        let own = [
            "127.0.0.1:8641",
            "10.0.0.11",
            "[::1]:8641",
            "[fe80::1]",
            "localhost:8641",
            "LOCALHOST",
            "node-1.example:8641",
            "node-1.example.",
        ];
        let others = [
            "evil.example:8641",
            "evil.example",
            "127.0.0.1.evil.example",
            "localhost.evil.example",
            "node-1.example.evil.example",
            "1",
            "::1",
        ];
        let sent_by_browsers: [&[(&'static str, &str)]; 4] = [
            // A page read from its own origin: over plain HTTP to a name, and to loopback or over TLS.
            &[("accept-language", "en-US,en;q=0.9")],
            &[("accept-language", "en-US"), ("sec-fetch-site", "same-origin"), ("sec-fetch-mode", "cors")],
            // A page that set all headers it can set.
            &[("accept-language", ""), ("accept", "text/x"), ("user-agent", "curl/8.5.0")],
            &[("accept-language", "*"), ("user-agent", "node")],
        ];
        let sent_by_others: [&[(&'static str, &str)]; 4] = [
            &[("user-agent", "curl/8.5.0"), ("accept", "*/*")],
            &[("user-agent", "Go-http-client/1.1"), ("accept-encoding", "gzip")],
            &[("user-agent", "Prometheus/2.53.0"), ("x-prometheus-scrape-timeout-seconds", "10")],
            &[("user-agent", "node"), ("accept-language", "*"), ("sec-fetch-mode", "cors")],
        ];
        let with = |host: &'static str, more: &[(&'static str, &'static str)]| {
            [&[("host", host)][..], more].concat()
        };
        for method in ["GET", "HEAD", "DELETE"] {
            for headers in sent_by_browsers {
                for host in own {
                    assert_eq!(
                        decision(method, &with(host, headers), Some(&names)),
                        Passes,
                        "{host} {headers:?}"
                    );
                }
                for host in others {
                    let headers = with(host, headers);
                    assert_eq!(decision(method, &headers, Some(&names)), UnknownHost, "{headers:?}");
                    assert_eq!(decision(method, &headers, None), Passes, "a token is needed: {headers:?}");
                }
            }
            for headers in sent_by_others {
                for host in own.into_iter().chain(others) {
                    assert_eq!(
                        decision(method, &with(host, headers), Some(&names)),
                        Passes,
                        "{host} {headers:?}"
                    );
                }
            }
        }
        let page = [("host", "evil.example:8641"), ("origin", "http://evil.example:8641")];
        assert_eq!(decision("POST", &page, Some(&names)), UnknownHost);
    }
}
