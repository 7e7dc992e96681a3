//! The configuration and the certificates of the ingress.

use serde::{Deserialize, Serialize};

use crate::{is_default, spin_cycle::UtcTime};

/// The body of `/cluster/v1/ingress/config`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct IngressConfig {
    /// The contact of the ACME account; may be empty.
    pub email: String,
    /// The URL of the ACME directory; by default that of Let's Encrypt.
    pub acme_directory: String,
    /// The CAs that sign the HTTPS of that directory, in PEM; empty for those that the leader's machine trusts.
    pub acme_ca: String,
    /// Domains that the internal CA signs for, beside those that no public CA does, such as `internal`.
    pub internal_domains: Vec<String>,
    /// Domains that use ACME although they would be internal.
    pub acme_domains: Vec<String>,
    /// The port of the proxies for HTTP.
    pub http_port: u16,
    /// The port of the proxies for HTTPS.
    pub https_port: u16,
    /// The addresses and networks of load balancers and CDNs, which may name the visitor. This field and the following
    /// ones need cluster version 6.
    #[serde(skip_serializing_if = "is_default")]
    pub trusted_proxies: Vec<String>,
    /// Whether a load balancer ends TLS, so that all requests at `http_port` count as HTTPS.
    #[serde(skip_serializing_if = "is_default")]
    pub tls_offload: bool,
    /// A host name at which the proxies accept webhooks.
    #[serde(skip_serializing_if = "is_default")]
    pub hooks_host: String,
    /// A host name at which the proxies serve the web UI and the API.
    #[serde(skip_serializing_if = "is_default")]
    pub ui_host: String,
    /// The ports of the proxies for TCP routes. This field and the next need cluster version 7.
    #[serde(skip_serializing_if = "is_default")]
    pub tcp_ports: Vec<u16>,
    /// Whether only the proxies reach a routed port of a container, unless `routes.open-ports` lists it.
    #[serde(skip_serializing_if = "is_default")]
    pub close_plain_ports: bool,
}

impl Default for IngressConfig {
    fn default() -> Self {
        Self {
            email: String::new(),
            acme_directory: "https://acme-v02.api.letsencrypt.org/directory".to_owned(),
            acme_ca: String::new(),
            internal_domains: Vec::new(),
            acme_domains: Vec::new(),
            http_port: 80,
            https_port: 443,
            trusted_proxies: Vec::new(),
            tls_offload: false,
            hooks_host: String::new(),
            ui_host: String::new(),
            tcp_ports: Vec::new(),
            close_plain_ports: false,
        }
    }
}

/// One element of the body of `GET /cluster/v1/ingress/certificates`, which is ordered by host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct HostCertificate {
    /// The host name.
    pub host: String,
    /// Where its next certificate comes from.
    pub issuer: CertificateIssuer,
    /// The end of the certificate in use; null without one.
    pub expires_at: Option<UtcTime>,
    /// The time of the renewal, or of the attempt after a failure; null if none is scheduled.
    pub next_attempt_at: Option<UtcTime>,
    /// Why the last attempt failed; null after a success.
    pub error: Option<String>,
    /// Whether nothing can be ordered, because no proxy runs.
    pub waits_for_proxy: bool,
    /// The host whose certificate the proxies serve instead, because it has this name too; absent if there is none.
    #[serde(default, skip_serializing_if = "is_default")]
    pub shared_with: Option<String>,
    /// The SHA-256 of the certificate in use. There are several if the proxies may choose; absent without one.
    #[serde(default, skip_serializing_if = "is_default")]
    pub fingerprints: Vec<String>,
}

/// Where a certificate comes from.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum CertificateIssuer {
    /// The ACME directory.
    #[default]
    Acme,
    /// The internal CA.
    Internal,
    /// A secret below `ingress/own`.
    Own,
}

impl CertificateIssuer {
    /// As in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Acme => "acme",
            Self::Internal => "internal",
            Self::Own => "own",
        }
    }
}
