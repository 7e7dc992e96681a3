//! The stored configuration of the ingress.

use std::collections::BTreeSet;

use capstan_types::cluster::IngressConfig;
use serde::{Deserialize, Serialize};

use crate::{
    ingress::{networks, routes::is_host_name, tcp::TCP_PORTS_MAX},
    machine::encoding::added,
};

/// No public CA signs names in these.
const INTERNAL_DOMAINS: [&str; 10] =
    ["internal", "localhost", "local", "lan", "home", "corp", "home.arpa", "test", "example", "invalid"];

/// The stored configuration of the ingress. [`IngressConfig`] describes the fields.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Config {
    pub email: String,
    pub acme_directory: String,
    pub acme_ca: String,
    pub internal_domains: Vec<String>,
    pub acme_domains: Vec<String>,
    pub http_port: u16,
    pub https_port: u16,
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub trusted_proxies: Vec<String>,
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub tls_offload: bool,
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub hooks_host: String,
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub ui_host: String,
    /// Sorted. Since version 7, as the next field.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub tcp_ports: Vec<u16>,
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub closes_plain_ports: bool,
}

impl Config {
    /// The hosts that lead to the servers.
    pub fn own_hosts(&self) -> impl Iterator<Item = &String> {
        [&self.hooks_host, &self.ui_host].into_iter().filter(|host| !host.is_empty())
    }

    /// The port in URLs and redirects. Behind a load balancer, visitors use the usual one.
    pub fn public_port(&self) -> u16 {
        if self.trusted_proxies.is_empty() { self.https_port } else { 443 }
    }

    /// The URL of a host, without a path.
    pub fn origin(&self, host: &str) -> String {
        match self.public_port() {
            443 => format!("https://{host}"),
            port => format!("https://{host}:{port}"),
        }
    }

    /// Whether the internal CA signs for a host. The longest configured domain decides.
    pub fn is_internal(&self, host: &str) -> bool {
        let covers = |domain: &str| {
            host.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
        };
        let longest =
            |domains: &[String]| domains.iter().filter(|domain| covers(domain)).map(String::len).max();
        match (longest(&self.internal_domains), longest(&self.acme_domains)) {
            (None, None) => !host.contains('.') || INTERNAL_DOMAINS.into_iter().any(covers),
            // `None` compares as less than any length.
            (internal_len, acme_len) => internal_len > acme_len,
        }
    }
}

/// Why a configuration of the ingress is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidConfig(String);

impl TryFrom<IngressConfig> for Config {
    type Error = InvalidConfig;

    fn try_from(given: IngressConfig) -> Result<Self, InvalidConfig> {
        Self::validated(given).map_err(InvalidConfig)
    }
}

impl Config {
    /// Validates and normalises the configuration that a caller has given. The error names the field at fault.
    fn validated(given: IngressConfig) -> Result<Self, String> {
        let internal_domains = parse_domains("internal_domains", &given.internal_domains)?;
        let acme_domains = parse_domains("acme_domains", &given.acme_domains)?;
        if let Some(both) = acme_domains.iter().find(|domain| internal_domains.contains(domain)) {
            return Err(format!("{both} is in both internal_domains and acme_domains: remove one"));
        }

        let trusted =
            networks::parse(&given.trusted_proxies).map_err(|error| format!("trusted_proxies: {error}"))?;
        if let Some(any_address) = trusted.iter().find(|network| network.prefix_len() == 0) {
            return Err(format!(
                "trusted_proxies: {any_address} lets each visitor choose an address: name your proxies"
            ));
        } else if given.tls_offload && trusted.is_empty() {
            return Err("tls_offload needs the address of the load balancer in trusted_proxies".to_owned());
        }

        let hooks_host = parse_host("hooks_host", &given.hooks_host)?;
        let ui_host = parse_host("ui_host", &given.ui_host)?;
        let tcp_ports = parse_tcp_ports(&given)?;
        let closes_plain_ports = given.close_plain_ports;

        let IngressConfig { email, acme_directory, acme_ca, http_port, https_port, tls_offload, .. } = given;
        let is_email_address = email.split_once('@').is_some_and(|(user, domain)| {
            !user.is_empty()
                && user.bytes().all(|byte| byte.is_ascii_graphic())
                && is_host_name(&domain.to_ascii_lowercase())
        });
        if !is_email_address && !email.is_empty() {
            return Err(format!("email: {email:?} is not one address, such as ops@example.com"));
        }
        if http_port == 0 || https_port == 0 || http_port == https_port {
            return Err("http_port and https_port must be two different ports from 1 to 65535".to_owned());
        }

        Ok(Self {
            email,
            acme_directory,
            acme_ca,
            internal_domains,
            acme_domains,
            http_port,
            https_port,
            trusted_proxies: trusted.iter().map(ToString::to_string).collect(),
            tls_offload,
            hooks_host,
            ui_host,
            tcp_ports,
            closes_plain_ports,
        })
    }
}

impl From<Config> for IngressConfig {
    fn from(config: Config) -> Self {
        let mut shown = Self::default();
        shown.email = config.email;
        shown.acme_directory = config.acme_directory;
        shown.acme_ca = config.acme_ca;
        shown.internal_domains = config.internal_domains;
        shown.acme_domains = config.acme_domains;
        shown.http_port = config.http_port;
        shown.https_port = config.https_port;
        shown.trusted_proxies = config.trusted_proxies;
        shown.tls_offload = config.tls_offload;
        shown.hooks_host = config.hooks_host;
        shown.ui_host = config.ui_host;
        shown.tcp_ports = config.tcp_ports;
        shown.close_plain_ports = config.closes_plain_ports;
        shown
    }
}

fn parse_tcp_ports(given: &IngressConfig) -> Result<Vec<u16>, String> {
    let ports = BTreeSet::from_iter(given.tcp_ports.iter().copied());
    if let Some(port) = ports.iter().find(|port| [0, given.http_port, given.https_port].contains(port)) {
        return Err(format!(
            "tcp_ports: {port} must be from 1 to 65535, and differ from http_port and https_port"
        ));
    }
    if ports.len() > TCP_PORTS_MAX {
        return Err(format!("tcp_ports has {} ports: list at most {TCP_PORTS_MAX}", ports.len()));
    }
    Ok(ports.into_iter().collect())
}

fn parse_host(field: &str, given: &str) -> Result<String, String> {
    if given.is_empty() || is_host_name(given) {
        Ok(given.to_ascii_lowercase())
    } else {
        Err(format!("{field}: {given:?} is not a host name, such as capstan.example.com"))
    }
}

fn parse_domains(field: &str, given: &[String]) -> Result<Vec<String>, String> {
    let read = |text: &String| {
        let domain = text.trim_matches('.').to_ascii_lowercase();
        // A domain is valid if a host directly below it is.
        if is_host_name(&format!("a.{domain}")) {
            Ok(domain)
        } else {
            Err(format!("{field}: {text:?} is not a domain, such as corp.example.com"))
        }
    };
    given.iter().map(read).collect()
}
