//! The certificate authority of the cluster. It signs the certificates that nodes show to clients.

use std::time::Duration;

use bytes::Bytes;
use capstan_api::ports::{Authorities, InvalidCertificate};
use capstan_model::{cluster::members::Authority, secrets::SecretName, time::Timestamp};
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose,
    IsCa, Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SerialNumber, date_time_ymd,
};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};

use super::hash_of;

const DAY: Duration = Duration::from_secs(24 * 3_600);
const AUTHORITY_VALID: Duration = DAY.saturating_mul(20 * 365);
/// Renewed daily, so that a node can be off for weeks.
const CERTIFICATE_VALID: Duration = DAY.saturating_mul(30);
/// Clients whose clocks are slow accept new certificates too.
const VALID_BEFORE: Duration = DAY;
/// The time for which `ca.pem` still has a replaced authority.
const FORMER_LISTED: Duration = DAY.saturating_mul(30);

/// Creates the cluster's certificate authority with the random numbers of this machine.
#[derive(Debug, Clone, Copy, Default)]
pub struct RealAuthorities;

impl Authorities for RealAuthorities {
    /// Generates a self-signed authority. A `former` one cross-signs it, so that clients that trust only that one
    /// accept it.
    fn make(&self, former: Option<&Authority>, now: Timestamp) -> Authority {
        let key = new_key();
        let mut params = authority_params(&key);
        valid_for(&mut params, AUTHORITY_VALID, now);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params.use_authority_key_identifier_extension = true;
        let certificate = params.self_signed(&key).map(into_bytes).expect("a new key signs its certificate");

        let signed_by_former = former.and_then(|former| {
            let signed = issuer(former).and_then(|issuer| params.signed_by(&key, &issuer));
            let signed = signed.map(into_bytes);
            signed.inspect_err(|error| tracing::error!(%error, "the former authority cannot sign")).ok()
        });
        Authority {
            hash: hash_of(&certificate),
            certificate,
            key: key.serialize_der().into(),
            former: former.map(|former| (former.certificate.clone(), now.after(FORMER_LISTED))),
            signed_by_former,
        }
    }

    fn check_own(
        &self,
        name: &SecretName,
        host: &str,
        [pem, replaced]: [&[u8]; 2],
        now: Timestamp,
    ) -> Result<(), InvalidCertificate> {
        let checked = super::issuer::check_own(name, host, pem, replaced, now);
        checked.map(drop).map_err(|error| InvalidCertificate(error.to_string()))
    }
}

/// Generates a P-256 key.
pub(super) fn new_key() -> KeyPair {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).expect("the kernel has random numbers")
}

/// Signs a certificate for the key of a node, and returns it with those that clients need to trust it.
/// `names` has host names and IP addresses.
///
/// # Errors
/// A key cannot be read, or a name is malformed.
pub(super) fn sign(
    authority: &Authority,
    key: &KeyPair,
    names: Vec<String>,
    now: Timestamp,
) -> Result<Vec<CertificateDer<'static>>, rcgen::Error> {
    let mut params = CertificateParams::new(names)?;
    valid_for(&mut params, CERTIFICATE_VALID, now);
    params.distinguished_name = common_name("Capstan node");
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    params.use_authority_key_identifier_extension = true;

    let issuer = issuer(authority)?;
    let mut sign_leaf = || {
        // Firefox refuses two certificates of one authority with the same number.
        params.serial_number = Some(SerialNumber::from(rand::random::<u64>()));
        params.signed_by(key, &issuer).map(CertificateDer::from)
    };
    let to_der = |certificate: &Bytes| CertificateDer::from(certificate.to_vec());

    let mut chain = vec![sign_leaf()?];
    // OpenSSL follows the first issuer that it finds. Clients of the former authority need the one that it
    // signed; all others find theirs among the certificates that they trust.
    chain.extend(authority.signed_by_former.iter().map(to_der));
    // Clients that know an authority only by its hash need its certificate in the chain.
    if let Some((former, _)) = &authority.former {
        // GnuTLS drops a final root, and then looks only for the issuer of the last certificate. If that were
        // the former root, clients that trust only the present one would refuse the node. So a second
        // certificate from the present authority follows it.
        chain.extend([to_der(former), sign_leaf()?]);
    }
    chain.push(to_der(&authority.certificate));
    Ok(chain)
}

/// Reads a P-256 key from PKCS#8.
///
/// # Errors
/// It is malformed, or a key of another kind.
pub(super) fn key_pair(pkcs8: &[u8]) -> Result<KeyPair, rcgen::Error> {
    KeyPair::from_pkcs8_der_and_sign_algo(&PrivatePkcs8KeyDer::from(pkcs8), &PKCS_ECDSA_P256_SHA256)
}

fn issuer(authority: &Authority) -> Result<Issuer<'static, KeyPair>, rcgen::Error> {
    let key = key_pair(&authority.key)?;
    Ok(Issuer::new(authority_params(&key), key))
}

/// Returns certificate parameters with the name of the CA that has `key`. The name includes a hash of the key,
/// because clients look up issuers by name. All Capstan versions must derive the same name from a key.
fn authority_params(key: &KeyPair) -> CertificateParams {
    let [a, b, c, d, ..] = hash_of(key.public_key_raw()).0;
    let mut params = CertificateParams::default();
    params.distinguished_name = common_name(&format!("Capstan CA {a:02x}{b:02x}{c:02x}{d:02x}"));
    params
}

fn common_name(name: &str) -> DistinguishedName {
    let mut names = DistinguishedName::new();
    names.push(DnType::CommonName, name);
    names
}

/// Makes the certificate valid until `time` after `now`. It is backdated, so that clients with slow clocks accept it
/// too.
fn valid_for(params: &mut CertificateParams, time: Duration, now: Timestamp) {
    let date = |time: Timestamp| date_time_ymd(1970, 1, 1) + Duration::from_secs(time.as_secs());
    params.not_before = date(now.before(VALID_BEFORE));
    params.not_after = date(now.after(time));
}

fn into_bytes(certificate: Certificate) -> Bytes {
    Bytes::copy_from_slice(certificate.der())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use base64::{Engine, prelude::BASE64_STANDARD};
    use rustls::{
        RootCertStore,
        client::{WebPkiServerVerifier, danger::ServerCertVerifier},
        crypto::ring::default_provider,
        pki_types::{ServerName, UnixTime},
    };

    use super::*;

    /// In December 2026.
    const NOW: Timestamp = Timestamp(1_798_200_000_000_000_000);

    /// The verdict of a client that trusts only this authority.
    fn verify(trusted: &Authority, chain: &[CertificateDer<'_>], name: &str, at: Timestamp) -> bool {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from(&trusted.certificate[..])).unwrap();
        let verifier =
            WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::new(default_provider()));
        let name = ServerName::try_from(name).unwrap();
        let at = UnixTime::since_unix_epoch(Duration::from_secs(at.as_secs()));
        verifier.build().unwrap().verify_server_cert(&chain[0], &chain[1..], &name, &[], at).is_ok()
    }

    /// The certificate of a node called `node-1.example`, with the certificates that follow it.
    fn signed(authority: &Authority) -> Vec<CertificateDer<'static>> {
        let names = ["node-1.example", "10.0.0.11", "::1"].map(str::to_owned);
        sign(authority, &KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap(), names.into(), NOW).unwrap()
    }

    #[test]
    fn a_certificate_is_valid_for_its_names_and_thirty_days() {
        let authority = RealAuthorities.make(None, NOW);
        let chain = signed(&authority);
        for name in ["node-1.example", "10.0.0.11", "::1"] {
            assert!(verify(&authority, &chain, name, NOW), "{name}");
        }
        for other in ["node-2.example", "10.0.0.12"] {
            assert!(!verify(&authority, &chain, other, NOW), "{other}");
        }
        let hours = Duration::from_secs(3_600);
        let days = DAY;
        for (at, valid) in [
            (NOW.before(hours * 25), false),
            (NOW.before(hours * 23), true),
            (NOW.after(days * 29), true),
            (NOW.after(days * 31), false),
        ] {
            assert_eq!(verify(&authority, &chain, "::1", at), valid, "{at}");
        }
        assert!(!verify(&RealAuthorities.make(None, NOW), &chain, "::1", NOW), "another authority");
    }

    #[test]
    fn clients_of_an_authority_trust_the_next_one_too() {
        let first = RealAuthorities.make(None, NOW);
        let second = RealAuthorities.make(Some(&first), NOW);
        let third = RealAuthorities.make(Some(&second), NOW);
        assert_eq!(second.former, Some((first.certificate.clone(), NOW.after(FORMER_LISTED))));
        assert_eq!(signed(&second).last().unwrap()[..], second.certificate[..]);
        for (trusted, shown, trusts) in [
            (&first, &second, true),
            (&second, &second, true),
            (&second, &third, true),
            (&first, &third, false),
            (&second, &first, false),
        ] {
            let found = verify(trusted, &signed(shown), "::1", NOW);
            assert_eq!(found, trusts, "{} for {}", trusted.hash, shown.hash);
        }
    }

    #[test]
    fn after_a_rotation_the_chain_has_both_roots_and_ends_as_gnutls_needs_it() {
        let first = RealAuthorities.make(None, NOW);
        let second = RealAuthorities.make(Some(&first), NOW);
        assert_eq!(signed(&first).len(), 2);
        let chain = signed(&second);
        let [own, _, former, last, root] = &chain[..] else { panic!("{} certificates", chain.len()) };
        assert_eq!((&former[..], &root[..]), (&first.certificate[..], &second.certificate[..]));
        assert_ne!(own, last, "GnuTLS removes duplicates");
        assert!(
            verify(&second, std::slice::from_ref(last), "::1", NOW),
            "the present authority has issued it"
        );
    }

    /// An authority as a cluster stores it, made with OpenSSL. Its name follows from its key.
    #[test]
    fn a_stored_authority_still_signs() {
        const KEY: &str = "\
            MIGHAgEAMBMGByqGSM49AgEGCCqGSM49AwEHBG0wawIBAQQgDIxAa7Yz+DpHKvaFqbQEky9rNJCjANflh0SSubKSt4+hRANC\
            AATUhfIfBC+/tlOw3e1hjwHUKWJmLBdp5gAyKnUySTB4qUnWIfOLoe5uSCQOdM6v31pbGPHrFgAh5iCbYtky6b06";
        const CERTIFICATE: &str = "\
            MIIBgDCCASagAwIBAgIUUtdu1tMSMfQdJLQ0DVFnoCxJjZYwCgYIKoZIzj0EAwIwHjEcMBoGA1UEAwwTQ2Fwc3RhbiBDQSBj\
            NGE3N2QyZjAeFw0yNjEyMjMxNjE4MDBaFw00NjEyMTgxNjE4MDBaMB4xHDAaBgNVBAMME0NhcHN0YW4gQ0EgYzRhNzdkMmYw\
            WTATBgcqhkjOPQIBBggqhkjOPQMBBwNCAATUhfIfBC+/tlOw3e1hjwHUKWJmLBdp5gAyKnUySTB4qUnWIfOLoe5uSCQOdM6v\
            31pbGPHrFgAh5iCbYtky6b06o0IwQDAPBgNVHRMBAf8EBTADAQH/MA4GA1UdDwEB/wQEAwIBBjAdBgNVHQ4EFgQU/USldZlS\
            tj3+kjwAARMAgqqFHe4wCgYIKoZIzj0EAwIDSAAwRQIhAJY+bxFzdF888FC7iWyJQnD4+9WZgC9dhXgiYJ6uv0RiAiAawtjf\
            vvHn+N4DVJGcRMgcI0sL9xbCT1x6CErQHXSyFQ==";
        let read = |text: &str| Bytes::from(BASE64_STANDARD.decode(text).unwrap());
        let certificate = read(CERTIFICATE);
        let hash = hash_of(&certificate);
        let stored = Authority { certificate, key: read(KEY), hash, former: None, signed_by_former: None };
        assert!(verify(&stored, &signed(&stored), "node-1.example", NOW));
        let next = RealAuthorities.make(Some(&stored), NOW);
        assert!(verify(&stored, &signed(&next), "node-1.example", NOW));
    }
}
