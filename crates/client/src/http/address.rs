//! The addresses of the nodes, and the order in which a client tries them.

use std::{
    net::IpAddr,
    sync::atomic::{AtomicUsize, Ordering},
};

use reqwest::Url;

/// A client cannot use the given addresses.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    /// The list of addresses is empty.
    #[error("no address given: name at least one node as host:port")]
    None,
    /// One of the given strings is not an address.
    #[error("\"{address}\" is not an address: {reason}; an address is host:port or https://host:port")]
    Malformed {
        /// The text.
        address: String,
        /// The fault in the text.
        reason: String,
    },
    /// The certificate authority cannot be used.
    #[error("cannot use the certificate authority: {reason}")]
    Authority {
        /// The fault.
        reason: String,
    },
}

/// The known nodes. Clones of a client share them, and with them the preferred node.
#[derive(Debug)]
pub(super) struct AddressBook {
    urls: Vec<Url>,
    preferred: AtomicUsize,
}

/// An entry of the address book.
#[derive(Debug, Clone, Copy)]
pub(super) struct Node<'a> {
    /// The index in the address book.
    pub(super) node_index: usize,
    /// `http://host:port/` or `https://host:port/`.
    pub(super) url: &'a Url,
}

impl AddressBook {
    /// Parses the addresses of the nodes. If `encrypted` is set, an address without a scheme uses HTTPS unless it is on
    /// loopback.
    pub(super) fn parse(addresses: &[String], encrypted: bool) -> Result<Self, AddressError> {
        let urls = addresses.iter().map(|address| parse(address, encrypted));
        let urls = urls.collect::<Result<Vec<_>, _>>()?;
        if urls.is_empty() {
            return Err(AddressError::None);
        }
        Ok(Self { urls, preferred: AtomicUsize::new(0) })
    }

    /// The nodes as URLs, in the order given.
    pub(super) fn all(&self) -> Vec<String> {
        self.urls.iter().map(display_url).collect()
    }

    pub(super) fn has_https(&self) -> bool {
        self.urls.iter().any(|url| url.scheme() == "https")
    }

    /// Whether others on the network can read calls to one of the nodes.
    pub(super) fn is_exposed(&self) -> bool {
        self.urls.iter().any(|url| url.scheme() == "http" && !is_loopback(url))
    }

    /// All nodes, starting with the one that responded last.
    pub(super) fn in_order(&self) -> impl Iterator<Item = Node<'_>> {
        let first = self.preferred.load(Ordering::Relaxed);
        (0..self.urls.len()).map(move |step| {
            let node_index = (first + step) % self.urls.len();
            Node { node_index, url: &self.urls[node_index] }
        })
    }

    /// Remembers that `node` responded. This is only a hint, because concurrent calls overwrite each other's
    /// node.
    pub(super) fn prefer(&self, node: Node<'_>) {
        self.preferred.store(node.node_index, Ordering::Relaxed);
    }
}

/// A node's URL with its port. A missing port shows as 80, which is seldom the right one.
pub(super) fn display_url(url: &Url) -> String {
    let port = url.port_or_known_default().unwrap_or_default();
    format!("{}://{}:{port}", url.scheme(), url.host_str().unwrap_or_default())
}

/// The host of a URL, without the brackets of an IPv6 address.
pub(super) fn host(url: &Url) -> &str {
    url.host_str().unwrap_or_default().trim_matches(['[', ']'])
}

/// Whether an address of a node leads to this machine.
pub fn is_on_this_machine(address: &str) -> bool {
    parse(address, false).is_ok_and(|url| is_loopback(&url))
}

fn is_loopback(url: &Url) -> bool {
    let host = host(url);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.to_canonical().is_loopback())
}

/// Parses `host:port` or a URL without a path. An address without a scheme gets HTTPS if `encrypted` is set and it is
/// not on loopback, and otherwise HTTP.
fn parse(address: &str, encrypted: bool) -> Result<Url, AddressError> {
    let malformed =
        |reason: &str| AddressError::Malformed { address: address.to_owned(), reason: reason.to_owned() };
    let read = |text: &str| Url::parse(text).map_err(|e| malformed(&e.to_string()));
    let trimmed = address.trim();
    let url = if trimmed.contains("://") {
        read(trimmed)?
    } else {
        let plain = read(&format!("http://{trimmed}"))?;
        if encrypted && !is_loopback(&plain) { read(&format!("https://{trimmed}"))? } else { plain }
    };
    if !matches!(url.scheme(), "http" | "https") {
        return Err(malformed(&format!("unknown scheme \"{}\"", url.scheme())));
    }
    let has_extra_parts =
        url.path() != "/" || url.query().is_some() || url.fragment().is_some() || !url.username().is_empty();
    if has_extra_parts {
        return Err(malformed("only host and port are allowed"));
    }
    Ok(url)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn book(addresses: &[&str]) -> Result<AddressBook, AddressError> {
        read(addresses, false)
    }

    fn read(addresses: &[&str], encrypted: bool) -> Result<AddressBook, AddressError> {
        AddressBook::parse(&addresses.iter().map(|a| (*a).to_owned()).collect::<Vec<_>>(), encrypted)
    }

    #[test]
    fn host_and_port_are_enough() {
        let book = book(&["127.0.0.1:8641", " http://db7:80/ ", "[::1]:1"]).expect("three addresses");
        assert_eq!(book.all(), ["http://127.0.0.1:8641", "http://db7:80", "http://[::1]:1"]);
    }

    #[test]
    fn with_an_authority_only_loopback_and_explicit_addresses_stay_plain() {
        let cases = [
            ("10.0.0.11:8641", "https://10.0.0.11:8641", false),
            ("db7:80", "https://db7:80", false),
            ("http://db7:8641", "http://db7:8641", true),
            ("127.0.0.1:8641", "http://127.0.0.1:8641", false),
            ("localhost:8641", "http://localhost:8641", false),
            ("[::1]:8641", "http://[::1]:8641", false),
            ("https://127.0.0.1", "https://127.0.0.1:443", false),
        ];
        for (address, url, is_exposed) in cases {
            let book = read(&[address], true).expect("an address");
            assert_eq!((&*book.all()[0], book.is_exposed()), (url, is_exposed), "{address}");
            assert_eq!(book.has_https(), url.starts_with("https:"), "{address}");
            let is_here = ["127.0.0.1", "localhost", "[::1]"].iter().any(|host| address.contains(host));
            assert_eq!(is_on_this_machine(address), is_here, "{address}");
        }
        assert!(read(&["10.0.0.11:8641"], false).expect("an address").is_exposed());
    }

    #[test]
    fn what_cannot_be_called_is_refused_with_the_reason() {
        let cases = [
            (vec![], "no address given"),
            (vec!["ftp://db7"], "unknown scheme"),
            (vec!["db7:1/cluster"], "only host and port"),
            (vec!["db7:port"], "is not an address"),
        ];
        for (addresses, reason) in cases {
            let error = book(&addresses).expect_err("no address").to_string();
            assert!(error.contains(reason), "{addresses:?}: {error}");
        }
    }

    #[test]
    fn the_node_that_answered_comes_first_and_the_others_follow_in_turn() {
        let book = book(&["a:1", "b:1", "c:1"]).expect("three addresses");
        let order = |book: &AddressBook| book.in_order().map(|n| n.node_index).collect::<Vec<_>>();
        assert_eq!(order(&book), [0, 1, 2]);
        let second = book.in_order().nth(1).expect("three nodes");
        book.prefer(second);
        assert_eq!(order(&book), [1, 2, 0]);
    }
}
