//! The certificates of the ingress, for proxies and for people.

use std::time::Duration;

use capstan_model::{
    certificates::{CERTIFICATES_MAX, Source, host_secret, plan},
    machine::state::State,
    time::Timestamp,
};
use capstan_types::cluster::{CertificateIssuer, HostCertificate};

use crate::{
    context::Context,
    http::{error::SecretError, times::utc},
};

/// The time that an operator may need to replace an own certificate.
const OWN_NOTICE: Duration = Duration::from_secs(14 * 24 * 3_600);
const END_OF_CERTIFICATE: &str = "-----END CERTIFICATE-----\n";

/// In PEM.
pub(crate) struct Served {
    pub(crate) chain: String,
    pub(crate) key: String,
}

/// The certificates of the routed hosts. Needs no quorum.
pub(crate) async fn served(api: &Context, state: &State) -> Result<Vec<Served>, SecretError> {
    let mut served = Vec::new();
    for host in plan::hosts(state) {
        if state.certificates.issued(&host).is_some() {
            let pem = api.parts.secret_keys.decrypt(state, &host_secret(&host)).await?;
            if let Some((chain, key)) = String::from_utf8_lossy(&pem).rsplit_once(END_OF_CERTIFICATE) {
                served.push(Served { chain: format!("{chain}{END_OF_CERTIFICATE}"), key: key.to_owned() });
            }
        }
    }
    Ok(served)
}

/// `None` while the ingress is disabled.
pub(crate) fn status(state: &State, host: &str) -> Option<HostCertificate> {
    let (all, source) = (&state.certificates, plan::source(state, host)?);
    let mut status = HostCertificate::default();
    status.host = host.to_owned();
    status.issuer = match source {
        Source::Acme { .. } => CertificateIssuer::Acme,
        Source::Internal => CertificateIssuer::Internal,
        Source::Own { .. } => CertificateIssuer::Own,
    };
    status.expires_at = all.issued(host).map(|issued| utc(issued.expires_at));
    status.next_attempt_at =
        plan::next_attempt(state, host, &source).filter(|at| *at > Timestamp::ZERO).map(utc);
    status.error = if all.has_room_for(host) {
        all.attempts(host, &source).and_then(|attempts| attempts.error.clone())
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

/// Whether a host needs an operator, for the doctor and the metrics.
pub fn is_certificate_failing(certificate: &HostCertificate, now: Timestamp) -> bool {
    let notice = if certificate.issuer == CertificateIssuer::Own { OWN_NOTICE } else { Duration::ZERO };
    certificate.error.is_some()
        || certificate.expires_at.is_some_and(|end| end < utc(now.after(notice)))
        || (certificate.waits_for_proxy && certificate.next_attempt_at < Some(utc(now)))
}
