//! The certificates of the ingress, for proxies and for people.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use capstan_model::{
    certificates::{
        CERTIFICATES_MAX, CertificateOrigin, IssuedCertificate,
        choice::{self, Candidate},
        host_secret, plan,
    },
    ids::hex,
    machine::{sha256, state::State},
    time::Timestamp,
};
use capstan_types::cluster::{CertificateIssuer, HostCertificate};
use tokio_rustls::rustls::pki_types::{CertificateDer, pem::PemObject};
use webpki::EndEntityCert;

use crate::{
    context::Context,
    http::{error::SecretError, times::utc},
};

/// The time that an operator may need to replace an own certificate.
const OWN_NOTICE: Duration = Duration::from_secs(14 * 24 * 3_600);
const END_OF_CERTIFICATE: &str = "-----END CERTIFICATE-----\n";

/// A certificate for the proxies.
pub(crate) struct ProxyCertificate {
    /// The host that it is stored for.
    host: String,
    expires_at: Timestamp,
    /// In PEM.
    pub(crate) chain: String,
    pub(crate) key: String,
}

/// The certificates of the routed hosts.
pub(crate) struct ServedCertificates {
    all: Vec<ProxyCertificate>,
    /// See [`choice::choose`].
    by_host: BTreeMap<String, Vec<usize>>,
}

impl ServedCertificates {
    /// Decrypts the issued certificates, and chooses those of each host. Needs no quorum.
    pub(crate) async fn read(api: &Context, state: &State) -> Result<Self, SecretError> {
        let hosts = plan::hosts(state);
        let mut all = Vec::new();
        let mut candidates = Vec::new();
        for host in &hosts {
            let Some(&IssuedCertificate { ref source, expires_at, .. }) = state.certificates.issued(host)
            else {
                continue;
            };
            let pem = api.parts.secret_keys.decrypt(state, &host_secret(host)).await?;
            let pem = String::from_utf8_lossy(&pem);
            // The secret holds the chain, followed by the private key.
            let Some((chain, key)) = pem.rsplit_once(END_OF_CERTIFICATE) else { continue };
            let chain = format!("{chain}{END_OF_CERTIFICATE}");
            // An operator's own certificate may cover several hosts.
            let is_user_supplied = source.is_user_supplied();
            let listed_names = if is_user_supplied { names_in(&chain) } else { None };
            let names = listed_names.unwrap_or_else(|| [host.clone()].into());
            candidates.push(Candidate { host: host.clone(), names, expires_at, is_user_supplied });
            all.push(ProxyCertificate { host: host.clone(), expires_at, chain, key: key.to_owned() });
        }
        let chosen = choice::choose(&hosts, &candidates, api.parts.clock.wall());
        let by_host = chosen.into_iter().map(|(host, indices)| (host.to_owned(), indices)).collect();
        Ok(Self { all, by_host })
    }

    /// Those that the proxies get.
    pub(crate) fn chosen(&self) -> impl Iterator<Item = &ProxyCertificate> {
        BTreeSet::from_iter(self.by_host.values().flatten()).into_iter().map(|index| &self.all[*index])
    }

    /// Fills in the expiry and the fingerprints of the certificates that are served for `status.host`. Sets
    /// `shared_with` if the first of them belongs to another host.
    pub(crate) fn describe(&self, status: &mut HostCertificate) {
        let served = self.by_host.get(&status.host).into_iter().flatten().map(|index| &self.all[*index]);
        let served = Vec::from_iter(served);
        let Some(first) = served.first() else { return };
        let own_index = self.all.binary_search_by_key(&&status.host, |certificate| &certificate.host).ok();
        let is_of_other_host = own_index.is_none_or(|own_index| self.all[own_index].chain != first.chain);
        status.expires_at = Some(utc(first.expires_at));
        status.shared_with = is_of_other_host.then(|| first.host.clone());
        status.fingerprints =
            served.iter().filter_map(|certificate| fingerprint(&certificate.chain)).collect();
    }
}

fn names_in(chain: &str) -> Option<BTreeSet<String>> {
    let leaf = CertificateDer::from_pem_slice(chain.as_bytes()).ok()?;
    Some(EndEntityCert::try_from(&leaf).ok()?.valid_dns_names().map(str::to_ascii_lowercase).collect())
}

fn fingerprint(chain: &str) -> Option<String> {
    let hash = sha256::of(CertificateDer::from_pem_slice(chain.as_bytes()).ok()?);
    Some(format!("sha256:{}", hex(hash)))
}

/// Describes the certificate of a host: its issuer, its expiry, and the attempts to obtain it. Returns `None` while
/// the ingress is disabled.
pub(crate) fn status(state: &State, host: &str) -> Option<HostCertificate> {
    let certificates = &state.certificates;
    let source = plan::source(state, host)?;
    let mut status = HostCertificate::default();
    status.host = host.to_owned();
    status.issuer = match source {
        CertificateOrigin::Acme { .. } => CertificateIssuer::Acme,
        CertificateOrigin::Internal => CertificateIssuer::Internal,
        CertificateOrigin::Own { .. } => CertificateIssuer::Own,
    };
    status.expires_at = certificates.issued(host).map(|issued| utc(issued.expires_at));
    // A time of zero means at once, and is not shown.
    status.next_attempt_at =
        plan::next_attempt(state, host, &source).filter(|at| *at > Timestamp::ZERO).map(utc);
    status.error = if certificates.has_room_for(host) {
        certificates.attempts(host, &source).and_then(|attempts| attempts.error.clone())
    } else {
        Some(format!("there may be at most {CERTIFICATES_MAX} certificates: remove other hosts"))
    };
    status.waits_for_proxy = source.is_acme() && plan::proxies_ready_at(state).is_none();
    Some(status)
}

/// By host.
pub fn host_certificates(state: &State) -> Vec<HostCertificate> {
    plan::hosts(state).iter().filter_map(|host| status(state, host)).collect()
}

/// Whether the certificate of a host needs an operator's attention. The doctor and the metrics report this.
pub fn is_certificate_failing(certificate: &HostCertificate, now: Timestamp) -> bool {
    // Operators must replace their own certificates by hand, so they are warned ahead of the expiry.
    let notice = if certificate.issuer == CertificateIssuer::Own { OWN_NOTICE } else { Duration::ZERO };
    let expires_soon = certificate.expires_at.is_some_and(|end| end < utc(now.after(notice)));
    let is_overdue = certificate.waits_for_proxy && certificate.next_attempt_at < Some(utc(now));
    certificate.error.is_some() || expires_soon || is_overdue
}
