//! Refuses a certificate of an operator that visitors would refuse, so that it replaces no working one.

use std::time::Duration;

use capstan_model::{secrets::SecretName, time::Timestamp};
use capstan_types::spin_cycle::UtcTime;
use rustls::{
    crypto::ring::default_provider,
    pki_types::{CertificateDer, UnixTime, pem::PemObject},
};
use webpki::{EndEntityCert, Error, KeyUsage, anchor_from_trusted_cert};

use super::{CertificateError, CertifiedPem, check};

/// A certificate may come straight from a machine whose clock is a little ahead.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(5);

/// Checks the chain and the key in an operator's secret. `replaced` is the earlier value of the secret; it may be
/// empty.
pub fn check_own(
    name: &SecretName,
    host: &str,
    pem: &[u8],
    replaced: &[u8],
    now: Timestamp,
) -> Result<CertifiedPem, CertificateError> {
    let checked = check(&format!("secret {name}"), host, pem, now)?;
    let chain = chain_of(pem);
    let problem = chain_problem(&chain, now).or_else(|| {
        let had_intermediate = chain_of(replaced).get(1).is_some_and(|second| !is_self_signed(second));
        let lacks_issuer = matches!(&chain[..], [leaf] if !is_self_signed(leaf));
        (had_intermediate && lacks_issuer)
            .then(|| "comes without its issuer, unlike the present one: store the full chain".to_owned())
    });
    let Some(problem) = problem else { return Ok(checked) };
    Err(CertificateError::Unusable(format!("the first certificate in secret {name} {problem}")))
}

/// Returns the reason why visitors would refuse the first certificate, if any. Capstan cannot know the CAs that they
/// trust. So it trusts the rest of the chain, and checks the first link.
fn chain_problem(chain: &[CertificateDer<'_>], now: Timestamp) -> Option<String> {
    let (leaf, issuers) = chain.split_first()?;
    let anchors = Vec::from_iter(issuers.iter().filter_map(|issuer| anchor_from_trusted_cert(issuer).ok()));
    let time = UnixTime::since_unix_epoch(Duration::from_nanos(now.0) + CLOCK_TOLERANCE);
    let algorithms = default_provider().signature_verification_algorithms.all;
    let parsed = EndEntityCert::try_from(leaf).ok()?;
    let error = parsed
        .verify_for_usage(algorithms, &anchors, &[], time, KeyUsage::server_auth(), None, None)
        .err()?;
    match error {
        Error::CertNotValidYet { not_before, .. } => {
            let start = UtcTime::from_unix_nanos(not_before.as_secs().saturating_mul(1_000_000_000));
            Some(format!("is valid only from {start}: store it then"))
        }
        Error::RequiredEkuNotFoundContext(_) => {
            Some("is not for servers: its extendedKeyUsage lacks serverAuth".to_owned())
        }
        Error::UnknownIssuer | Error::InvalidSignatureForPublicKey
            if !anchors.is_empty() && !is_self_signed(leaf) =>
        {
            Some("is not signed by any of the others: store the chain that came with it".to_owned())
        }
        // Clients accept more than this library does, such as a self-signed CA, or further algorithms.
        _ => None,
    }
}

fn chain_of(pem: &[u8]) -> Vec<CertificateDer<'static>> {
    CertificateDer::pem_slice_iter(pem).flatten().collect()
}

fn is_self_signed(certificate: &CertificateDer<'_>) -> bool {
    EndEntityCert::try_from(certificate).is_ok_and(|parsed| parsed.issuer() == parsed.subject())
}
