//! Gets the certificates of the ingress: from ACME, from the internal CA, or from an operator.

mod acme;
mod own;
mod transport;

use std::time::Duration;

use base64::{Engine, prelude::BASE64_STANDARD};
use capstan_api::ports::Authorities;
use capstan_model::{
    certificates::{CertificateOrigin, Config, PublicKeys},
    cluster::members::Authority,
    time::Timestamp,
};
use capstan_types::spin_cycle::UtcTime;
use futures::future::LocalBoxFuture;
use rustls::{
    client::verify_server_name,
    pki_types::{PrivateKeyDer, ServerName},
    server::{ParsedCertificate, ServerSessionMemoryCache},
};
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

pub use self::own::check_own;
use super::{
    authority::{self, RealAuthorities, new_key},
    http::{CertificateError, expiry, files::PemPair},
};

/// A request for the TLS certificate of one ingress host.
pub struct CertificateOrder {
    pub host: String,
    pub source: CertificateOrigin,
    pub config: Config,
    /// The value of an own secret, or else the private keys from [`Issuer::generate_keys`].
    pub secret: Vec<u8>,
    /// The chain that it replaces, if the same CA has issued that; else empty.
    pub replaces: Vec<u8>,
    /// On the wall clock.
    pub now: Timestamp,
}

/// Why the TLS certificate of an ingress host was not issued, and when to retry.
#[derive(Debug)]
pub struct OrderError {
    /// For users.
    pub reason: String,
    /// The wait that the CA asks for.
    pub retry_after: Duration,
}

impl From<String> for OrderError {
    fn from(reason: String) -> Self {
        Self { reason, retry_after: Duration::ZERO }
    }
}

impl From<CertificateError> for OrderError {
    fn from(error: CertificateError) -> Self {
        error.to_string().into()
    }
}

/// The time in which a CA wants a certificate renewed (RFC 9773), on the wall clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RenewalWindow {
    pub start: Timestamp,
    pub end: Timestamp,
    /// When to ask again.
    pub retry_after: Option<Duration>,
}

/// An issued TLS certificate chain with its private key in PEM, and its expiry.
pub struct CertifiedPem {
    /// The chain, and then the key.
    pub pem: String,
    pub expires_at: Timestamp,
}

/// Issues certificates for the ingress.
pub trait Issuer: Send + Sync {
    /// The keys of the ACME account and of the internal CA: their public and their private halves.
    fn generate_keys(&self, now: Timestamp) -> (PublicKeys, Vec<u8>);

    fn issue(&self, order: CertificateOrder) -> LocalBoxFuture<'_, Result<CertifiedPem, OrderError>>;

    /// `None` if the ACME directory has no suggestion for this chain, or does not respond.
    fn renewal_window(&self, config: Config, chain: Vec<u8>) -> LocalBoxFuture<'_, Option<RenewalWindow>>;
}

/// The production issuer of ingress certificates: from ACME, the internal CA, or an operator's secret.
#[derive(Default)]
pub struct RealIssuer(acme::AcmeClient);

/// Stored, as JSON.
#[derive(Serialize, Deserialize)]
struct PrivateKeys {
    /// P-256 in PKCS#8. It serves all directories.
    account: Vec<u8>,
    ca: Authority,
}

impl Issuer for RealIssuer {
    fn generate_keys(&self, now: Timestamp) -> (PublicKeys, Vec<u8>) {
        let account = new_key();
        let ca = RealAuthorities.make(None, now);
        let public =
            PublicKeys { ca: to_pem("CERTIFICATE", &ca.certificate), thumbprint: acme::thumbprint(&account) };
        let private = PrivateKeys { account: account.serialize_der(), ca };
        (public, serde_json::to_vec(&private).expect("keys are plain data"))
    }

    /// Gets a certificate from the source that the order names, and checks that it fits the host. `secret` has the
    /// operator's own certificate, or else the private keys of the ingress.
    fn issue(&self, order: CertificateOrder) -> LocalBoxFuture<'_, Result<CertifiedPem, OrderError>> {
        Box::pin(async move {
            let CertificateOrder { host, source, config, secret, replaces, now } = order;
            let keys = || {
                serde_json::from_slice::<PrivateKeys>(&secret)
                    .map_err(|_| "the keys of the ingress are malformed".to_owned())
            };
            let pem = match source {
                CertificateOrigin::Own { secret: name, .. } => {
                    return Ok(check_own(&name, &host, &secret, &[], now)?);
                }
                CertificateOrigin::Acme { .. } => {
                    self.0.order(&config, keys()?.account, &host, &replaces).await?
                }
                CertificateOrigin::Internal => {
                    let key = new_key();
                    let chain = authority::sign(&keys()?.ca, &key, vec![host.clone()], now)
                        .map_err(|error| format!("the internal CA cannot sign: {error}"))?;
                    to_pem("CERTIFICATE", &chain[0]) + &key.serialize_pem()
                }
            };
            Ok(check("the response of the CA", &host, pem.as_bytes(), now)?)
        })
    }

    fn renewal_window(&self, config: Config, chain: Vec<u8>) -> LocalBoxFuture<'_, Option<RenewalWindow>> {
        Box::pin(async move { spawn_blocking(move || acme::renewal_window(&config, &chain)).await.ok()? })
    }
}

/// Checks that clients of a host can accept a chain with its key, if they trust its CA. `origin` names the text in
/// the error. The host `_.DOMAIN` needs a wildcard. Returns both in normalised PEM, with the earliest expiry in the
/// chain.
pub fn check(origin: &str, host: &str, pem: &[u8], now: Timestamp) -> Result<CertifiedPem, CertificateError> {
    let pair = PemPair::read((origin, pem), (origin, pem))?;
    // Building a TLS configuration checks that the key is supported, and belongs to the certificate.
    pair.prepare(&ServerSessionMemoryCache::new(1))?;

    let name = match host.strip_prefix("_.") {
        Some(domain) => format!("any-host.{domain}"),
        None => host.to_owned(),
    };
    let is_normalised = host == host.trim_end_matches('.').to_ascii_lowercase();
    let name = match ServerName::try_from(name) {
        Ok(name) if is_normalised => name,
        _ => {
            return Err(CertificateError::Unusable(format!(
                "{origin} must end with a host name in lower case"
            )));
        }
    };
    let is_for_host = ParsedCertificate::try_from(&pair.chain[0])
        .is_ok_and(|leaf| verify_server_name(&leaf, &name).is_ok());
    if !is_for_host {
        let host = host.replacen("_.", "*.", 1);
        return Err(CertificateError::Unusable(format!(
            "the first certificate in {origin} is not for {host}: check its subjectAltName"
        )));
    }

    // `None` sorts first, so one malformed certificate makes the result `None`.
    let expires_at = pair.chain.iter().map(expiry::of).min().flatten();
    let expires_at = expires_at
        .ok_or_else(|| CertificateError::Unusable(format!("a certificate in {origin} is malformed")))?;
    if expires_at <= now {
        return Err(CertificateError::Expired(origin.to_owned(), UtcTime::from_unix_nanos(expires_at.0)));
    }

    let label = match pair.key {
        PrivateKeyDer::Pkcs1(_) => "RSA PRIVATE KEY",
        PrivateKeyDer::Sec1(_) => "EC PRIVATE KEY",
        _ => "PRIVATE KEY",
    };
    let chain: String = pair.chain.iter().map(|certificate| to_pem("CERTIFICATE", certificate)).collect();
    Ok(CertifiedPem { pem: chain + &to_pem(label, pair.key.secret_der()), expires_at })
}

fn to_pem(label: &str, der: &[u8]) -> String {
    let lines: Vec<String> = der.chunks(48).map(|line| BASE64_STANDARD.encode(line)).collect();
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n"))
}
