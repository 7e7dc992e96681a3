//! TLS: the authorities that a client trusts, and its errors in words for people.

use std::{
    error::Error as StdError,
    io, slice,
    sync::{Arc, OnceLock},
};

use capstan_types::spin_cycle::UtcTime;
use data_encoding::HEXLOWER_PERMISSIVE;
use ring::digest::{SHA256, digest};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_name,
    },
    crypto::{CryptoProvider, ring::default_provider, verify_tls12_signature, verify_tls13_signature},
    pki_types::{CertificateDer, ServerName, UnixTime, pem::PemObject},
    server::ParsedCertificate,
};
use rustls_platform_verifier::Verifier;

/// The certificate authority of a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ca {
    /// The hash of its certificate, as `capstan cluster ca` shows it: `sha256:` and 64 hexadecimal digits.
    /// The nodes send the certificate itself.
    Hash(String),
    /// Its certificate in PEM. Several are trusted equally.
    Pem(Vec<u8>),
}

/// The TLS configuration of a client. Without a `ca`, it trusts the authorities of this machine.
///
/// # Errors
/// The reason why the authority cannot be used.
pub(super) fn config(ca: Option<&Ca>, has_https: bool) -> Result<ClientConfig, String> {
    let provider = Arc::new(default_provider());
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?;
    let verifier: Arc<dyn ServerCertVerifier> = match ca {
        Some(Ca::Hash(text)) => {
            Arc::new(PinnedVerifier { trusted: TrustAnchor::Hash(parse_hash(text)?), provider })
        }
        Some(Ca::Pem(pem)) => {
            let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
            let certificates = certificates.ok().filter(|certificates| !certificates.is_empty());
            let certificates = certificates.ok_or("it has no certificate in PEM")?;
            // Build a verifier only to reject a malformed certificate before the first handshake.
            verifier_with_roots(&certificates, &provider).map_err(|_| "its certificate is malformed")?;
            Arc::new(PinnedVerifier { trusted: TrustAnchor::Certificates(certificates), provider })
        }
        None if has_https => Arc::new(Verifier::new(provider).map_err(|error| error.to_string())?),
        // Without HTTPS, skip loading this machine's root certificates, which takes longer than an API call.
        None => return Ok(builder.with_root_certificates(RootCertStore::empty()).with_no_client_auth()),
    };
    Ok(builder.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth())
}

/// Builds a TLS configuration that rejects every server, but first stores the fingerprints of the first and the last
/// certificate of its chain in `seen`.
pub(super) fn recording(seen: Arc<OnceLock<[String; 2]>>) -> ClientConfig {
    let provider = Arc::new(default_provider());
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .expect("the default provider has the default versions");
    let verifier = Arc::new(PinnedVerifier { trusted: TrustAnchor::Nobody(seen), provider });
    builder.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth()
}

fn parse_hash(text: &str) -> Result<[u8; 32], String> {
    let digits = text.trim().strip_prefix("sha256:");
    let bytes = digits.and_then(|digits| HEXLOWER_PERMISSIVE.decode(digits.as_bytes()).ok());
    let hash = bytes.and_then(|bytes| <[u8; 32]>::try_from(bytes).ok());
    hash.ok_or_else(|| format!("\"{text}\" is not sha256: and 64 hexadecimal digits"))
}

/// Builds a verifier that has these certificates as its only roots.
fn verifier_with_roots(
    certificates: &[CertificateDer<'_>],
    provider: &Arc<CryptoProvider>,
) -> Result<Arc<WebPkiServerVerifier>, Error> {
    let mut roots = RootCertStore::empty();
    certificates.iter().try_for_each(|certificate| roots.add(certificate.clone()))?;
    let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(provider));
    verifier.build().map_err(|error| Error::General(error.to_string()))
}

/// Trusts only the authorities that the user has named.
#[derive(Debug)]
struct PinnedVerifier {
    trusted: TrustAnchor,
    provider: Arc<CryptoProvider>,
}

#[derive(Debug)]
enum TrustAnchor {
    /// The certificate with this hash, which the node sends.
    Hash([u8; 32]),
    Certificates(Vec<CertificateDer<'static>>),
    /// See [`recording`].
    Nobody(Arc<OnceLock<[String; 2]>>),
}

impl ServerCertVerifier for PinnedVerifier {
    /// Verifies the server's chain against the pinned authorities: the given certificates, or the one in the chain that
    /// has the given hash. With [`TrustAnchor::Nobody`], it records the fingerprints and rejects the server.
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let authorities = match &self.trusted {
            TrustAnchor::Certificates(certificates) => certificates,
            TrustAnchor::Nobody(seen) => {
                let fingerprint = |certificate: &CertificateDer<'_>| {
                    format!("sha256:{}", HEXLOWER_PERMISSIVE.encode(digest(&SHA256, certificate).as_ref()))
                };
                let authority = intermediates.last().unwrap_or(end_entity);
                seen.get_or_init(|| [end_entity, authority].map(fingerprint));
                return Err(Error::InvalidCertificate(CertificateError::UnknownIssuer));
            }
            TrustAnchor::Hash(hash) => {
                // A certificate that signed itself is its own authority.
                let mut chain = [end_entity].into_iter().chain(intermediates);
                let pinned = chain.find(|certificate| digest(&SHA256, certificate).as_ref() == hash);
                slice::from_ref(pinned.ok_or(Error::InvalidCertificate(CertificateError::UnknownIssuer))?)
            }
        };
        let verifier = verifier_with_roots(authorities, &self.provider)?;
        match verifier.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now) {
            // `openssl req -x509` marks a self-signed certificate as an authority. Like curl, accept it if
            // the user trusts exactly this one. webpki has checked its dates before it reports this error.
            Err(Error::InvalidCertificate(problem))
                if is_ca_used_as_end_entity(&problem) && authorities.contains(end_entity) =>
            {
                verify_server_name(&ParsedCertificate::try_from(end_entity)?, server_name)?;
                Ok(ServerCertVerified::assertion())
            }
            verdict => verdict,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls12_signature(message, certificate, signature, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

/// Whether the server has shown a certificate with `CA:TRUE` as its own. rustls has no variant for this error
/// of webpki.
fn is_ca_used_as_end_entity(problem: &CertificateError) -> bool {
    matches!(problem, CertificateError::Other(other) if other.to_string().contains("CaUsedAsEndEntity"))
}

/// The problem and its remedy, if TLS is the cause of an error.
pub(super) fn explained(error: &(dyn StdError + 'static)) -> Option<String> {
    // An `io::Error` hides its cause from `source`.
    if let Some(error) = error.downcast_ref::<io::Error>() {
        return explained(error.get_ref()?);
    }
    Some(match error.downcast_ref::<Error>()? {
        Error::InvalidCertificate(problem) => explain_certificate_error(problem),
        Error::InvalidMessage(_) => "it does not use TLS: call it with http://".to_owned(),
        other => format!("TLS failed: {other}"),
    })
}

fn explain_certificate_error(problem: &CertificateError) -> String {
    use CertificateError::{
        BadSignature, Expired, ExpiredContext, NotValidForName, NotValidForNameContext, NotValidYet,
        NotValidYetContext, UnknownIssuer,
    };
    let utc = |time: &UnixTime| UtcTime::from_unix_nanos(time.as_secs().saturating_mul(1_000_000_000));
    match problem {
        UnknownIssuer | BadSignature => {
            "its certificate is from an unknown authority: set CAPSTAN_CA to that of the cluster, or run \
             capstan login"
                .to_owned()
        }
        NotValidForName | NotValidForNameContext { .. } => {
            "its certificate is for other names: add this one to http.names of the node, or to the \
             subjectAltName of your own certificate"
                .to_owned()
        }
        ExpiredContext { time, not_after } => format!(
            "its certificate expired at {}, and this machine's clock shows {}: renew the certificate",
            utc(not_after),
            utc(time)
        ),
        Expired => "its certificate has expired: renew it".to_owned(),
        NotValidYetContext { time, not_before } => format!(
            "its certificate is valid only from {}, and this machine's clock shows {}: check the clocks",
            utc(not_before),
            utc(time)
        ),
        NotValidYet => "its certificate is not valid yet: check the clocks".to_owned(),
        other if is_ca_used_as_end_entity(other) => {
            "its certificate is self-signed, or that of an authority: set CAPSTAN_CA to this certificate"
                .to_owned()
        }
        other => format!("its certificate is not valid: {other}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_authority_that_cannot_be_used_is_refused_with_the_reason() {
        let digits = "ab".repeat(32);
        assert_eq!(parse_hash(&format!(" sha256:{digits}\n")), Ok([0xab; 32]));
        let pem = |text: &str| Ca::Pem(text.as_bytes().to_vec());
        let cases = [
            (Ca::Hash(digits.clone()), "is not sha256:"),
            (Ca::Hash(format!("sha256:{}", &digits[1..])), "is not sha256:"),
            (Ca::Hash(format!("sha256:+f{}", &digits[2..])), "is not sha256:"),
            (Ca::Hash(format!("sha256:é{}", &digits[2..])), "is not sha256:"),
            (pem(""), "has no certificate"),
            (pem("-----BEGIN CERTIFICATE-----\n"), "has no certificate"),
            (pem("-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"), "is malformed"),
        ];
        for (ca, reason) in cases {
            let error = config(Some(&ca), false).expect_err("it is malformed");
            assert!(error.contains(reason), "{ca:?}: {error}");
        }
    }
}
