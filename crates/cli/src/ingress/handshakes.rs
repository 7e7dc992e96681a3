//! Checks by TLS handshakes that the proxies serve the certificates that the cluster lists.

use std::{collections::BTreeMap, time::Duration};

use capstan_client::{
    CallError, Client,
    cluster::HostCertificate,
    doctor::{self, Finding, NextStep, Problem},
    presented_certificate,
    receptor::ActualLrpState,
};
use capstan_model::ingress::PROXY;
use futures::{StreamExt, future::join_all, stream};
use tokio::{
    net::TcpStream,
    time::{sleep, timeout},
};

const TIMEOUT: Duration = Duration::from_secs(3);
const HANDSHAKES_AT_ONCE: usize = 16;

/// The problems that TLS handshakes with the ingress proxies have found.
#[derive(Default)]
pub(crate) struct Handshakes {
    /// The addresses of the proxies that this machine does not reach.
    pub(crate) unreachable: Vec<String>,
    /// What a proxy does instead, by host and address.
    mismatches: BTreeMap<(String, String), String>,
}

impl Handshakes {
    /// Checks all proxies. Wrong handshakes count only if a second round confirms them.
    pub(crate) async fn run(client: &Client) -> Result<Self, CallError> {
        let first = Self::check_once(client).await?;
        if first.mismatches.is_empty() {
            return Ok(first);
        }
        // The proxies get a new certificate only at their next poll, so give them time.
        sleep(doctor::LASTS_MIN).await;
        let mut second = Self::check_once(client).await?;
        second.mismatches.retain(|key, _| first.mismatches.contains_key(key));
        Ok(second)
    }

    /// Describes the first wrong handshake as a finding of the doctor; `None` if there was none.
    pub(crate) fn finding(&self) -> Option<Finding> {
        let ((host, address), behaviour) = self.mismatches.first_key_value()?;
        let problem = format!("visitors of {host} do not get its certificate");
        let evidence =
            format!("the proxy at {address} {behaviour}; wrong handshakes in all: {}", self.mismatches.len());
        let next = NextStep::run(format!("capstan lrp logs {PROXY} --all")).after(
            "check that no own certificate has this host as its common name; for the errors of the proxies",
        );
        Some(Finding::new(Problem::CertificateExpires, problem, evidence, next))
    }

    /// Does one round: a handshake with each running proxy, for each host that has a certificate.
    async fn check_once(client: &Client) -> Result<Self, CallError> {
        let mut handshakes = Self::default();
        let config = match client.ingress_config().await {
            // Servers before 0.4.0 have no ingress.
            Err(error) if error.status() == Some(404) => None,
            config => config?,
        };
        let Some(config) = config else { return Ok(handshakes) };
        let mut certificates = client.ingress_certificates().await?;
        certificates.retain(|certificate| !certificate.fingerprints.is_empty());
        let mut proxies = client.instances_of(PROXY).await?;
        if certificates.is_empty() {
            return Ok(handshakes);
        }
        proxies.retain(|proxy| proxy.state == ActualLrpState::Running);

        let connect =
            async |address: &str| timeout(TIMEOUT, TcpStream::connect((address, config.https_port))).await?;
        let connections = join_all(proxies.iter().map(|proxy| connect(&proxy.address))).await;
        for (proxy, connection) in proxies.iter().zip(connections) {
            if connection.is_err() {
                handshakes.unreachable.push(proxy.address.clone());
                continue;
            }
            let check = async |HostCertificate { host, fingerprints, .. }: &HostCertificate| {
                let presented = async {
                    timeout(TIMEOUT, presented_certificate(connect(&proxy.address).await?, host)).await?
                };
                let behaviour = match presented.await {
                    Ok(presented) if fingerprints.contains(&presented) => return None,
                    Ok(presented) => format!("serves another one, {presented}"),
                    Err(error) => format!("ends the handshake: {error}"),
                };
                Some(((host.clone(), proxy.address.clone()), behaviour))
            };
            let checks = stream::iter(Vec::from_iter(certificates.iter().map(check)));
            let results = checks.buffer_unordered(HANDSHAKES_AT_ONCE).collect::<Vec<_>>().await;
            handshakes.mismatches.extend(results.into_iter().flatten());
        }
        Ok(handshakes)
    }
}
