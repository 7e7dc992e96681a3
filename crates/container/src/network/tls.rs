//! TLS 1.3 for the ports of a container. Both sides of a connection show the same key, which only this one instance and
//! its rightful callers have. So there is no authority, name or date that could be wrong (ADR 47).

use std::{io, net::Ipv4Addr, sync::Arc};

use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    ServerConfig, SignatureScheme,
    client::{
        AlwaysResolvesClientRawPublicKeys, Resumption,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::{
        CryptoProvider, WebPkiSupportedAlgorithms,
        ring::{
            cipher_suite::{TLS13_AES_128_GCM_SHA256, TLS13_CHACHA20_POLY1305_SHA256},
            default_provider,
            sign::any_eddsa_type,
        },
        verify_tls13_signature, verify_tls13_signature_with_raw_key,
    },
    pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime},
    server::{
        AlwaysResolvesServerRawPublicKeys, NoServerSessionStorage, ResolvesServerCert,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
    sign::{CertifiedKey, SingleCertAndKey},
    version::TLS13,
};
use tokio::{io::BufReader, net::TcpStream};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream, server};

use crate::{relay::Connection, request::ProxyPort};

/// A private Ed25519 key in PKCS #8 is these bytes, and then its 32 bytes (RFC 8410).
const ED25519_PREFIX: [u8; 16] = *b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
/// The size of one read from a tunnel. rustls alone would ask the kernel for 4 KiB at a time.
const READ_BYTES: usize = 64 * 1024;

/// An encrypted connection to a tunnel port.
pub(super) type TunnelStream = TlsStream<BufReader<TcpStream>>;

impl Connection for TunnelStream {
    fn tcp(&self) -> &TcpStream {
        self.get_ref().0.get_ref()
    }
}

impl Connection for server::TlsStream<TcpStream> {
    fn tcp(&self) -> &TcpStream {
        self.get_ref().0
    }
}

/// Calls a tunnel port, with raw public keys (RFC 7250).
pub(super) async fn connect(stream: TcpStream, secret: &[u8; 32]) -> io::Result<TunnelStream> {
    let key = derive_key(secret)?;
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(SameKey::raw(&key)))
        .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(key)));
    config.resumption = Resumption::disabled();
    // rustls wants a name, and neither sends nor checks an address.
    let nobody = ServerName::from(Ipv4Addr::UNSPECIFIED);
    let stream = BufReader::with_capacity(READ_BYTES, stream);
    TlsConnector::from(Arc::new(config)).connect(nobody, stream).await.map(TlsStream::from)
}

/// The other side of [`connect`].
pub(super) async fn accept(stream: TcpStream, secret: &[u8; 32]) -> io::Result<TunnelStream> {
    let key = derive_key(secret)?;
    let config = server_config(SameKey::raw(&key), Arc::new(AlwaysResolvesServerRawPublicKeys::new(key)))?;
    let stream = BufReader::with_capacity(READ_BYTES, stream);
    TlsAcceptor::from(Arc::new(config)).accept(stream).await.map(TlsStream::from)
}

/// Builds the TLS configuration for connections from ingress proxies, which must show the same certificate as the port.
/// It uses X.509, because proxies do not support raw public keys.
pub(super) fn config_for_proxies(port: &ProxyPort) -> io::Result<Arc<ServerConfig>> {
    let certificate = CertificateDer::from(port.certificate.clone());
    let mut issuers = RootCertStore::empty();
    issuers.add(certificate.clone()).map_err(io::Error::other)?;
    let private_key = PrivatePkcs8KeyDer::from(port.key.clone()).into();
    let key =
        CertifiedKey::from_der(vec![certificate], private_key, &provider()).map_err(io::Error::other)?;
    let verifier = SameKey { issuers: issuers.subjects(), is_raw: false, ..SameKey::raw(&key) };
    let mut config = server_config(verifier, Arc::new(SingleCertAndKey::from(key)))?;
    // A proxy offers HTTP/2 only for a route whose instances speak it.
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

fn provider() -> Arc<CryptoProvider> {
    // The fastest suite comes first. The other one is for CPUs without instructions for AES.
    let cipher_suites = vec![TLS13_AES_128_GCM_SHA256, TLS13_CHACHA20_POLY1305_SHA256];
    Arc::new(CryptoProvider { cipher_suites, ..default_provider() })
}

fn derive_key(secret: &[u8; 32]) -> io::Result<Arc<CertifiedKey>> {
    let private_key = PrivatePkcs8KeyDer::from([&ED25519_PREFIX[..], secret].concat());
    let key = any_eddsa_type(&private_key).map_err(io::Error::other)?;
    let public_key = key.public_key().ok_or(io::ErrorKind::Unsupported)?.to_vec();
    Ok(Arc::new(CertifiedKey::new(vec![public_key.into()], key)))
}

fn server_config(verifier: SameKey, key: Arc<dyn ResolvesServerCert>) -> io::Result<ServerConfig> {
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(io::Error::other)?
        .with_client_cert_verifier(Arc::new(verifier))
        .with_cert_resolver(key);
    // No caller resumes sessions.
    config.send_tls13_tickets = 0;
    config.session_storage = Arc::new(NoServerSessionStorage {});
    Ok(config)
}

/// Accepts a peer that shows exactly our own key or certificate, and has its private half.
#[derive(Debug)]
struct SameKey {
    own: CertificateDer<'static>,
    is_raw: bool,
    /// By this name, a proxy chooses among the certificates of all instances.
    issuers: Vec<DistinguishedName>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl SameKey {
    fn raw(key: &CertifiedKey) -> Self {
        let algorithms = default_provider().signature_verification_algorithms;
        Self { own: key.cert[0].clone(), is_raw: true, issuers: Vec::new(), algorithms }
    }

    fn check_key(&self, shown: &CertificateDer<'_>) -> Result<(), Error> {
        if *shown == self.own { Ok(()) } else { Err(CertificateError::UnknownIssuer.into()) }
    }

    fn check_signature(
        &self,
        message: &[u8],
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if !self.is_raw {
            return verify_tls13_signature(message, &self.own, signature, &self.algorithms);
        }
        let key = SubjectPublicKeyInfoDer::from(&self.own[..]);
        verify_tls13_signature_with_raw_key(message, &key, signature, &self.algorithms)
    }
}

/// The methods that both of rustls's traits have.
macro_rules! signature_checks {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(CertificateError::BadSignature.into())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            _: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.check_signature(message, signature)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.algorithms.supported_schemes()
        }

        fn requires_raw_public_keys(&self) -> bool {
            self.is_raw
        }
    };
}

impl ServerCertVerifier for SameKey {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check_key(shown).map(|()| ServerCertVerified::assertion())
    }

    signature_checks!();
}

impl ClientCertVerifier for SameKey {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.issuers
    }

    fn verify_client_cert(
        &self,
        shown: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check_key(shown).map(|()| ClientCertVerified::assertion())
    }

    signature_checks!();
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    async fn connected() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        (client, listener.accept().await.unwrap().0)
    }

    #[tokio::test]
    async fn a_caller_accepts_only_the_callee_whose_secret_it_has() {
        for (secret, is_right) in [([1; 32], true), ([2; 32], false)] {
            let (client, server) = connected().await;
            let (called, accepted) = tokio::join!(connect(client, &[1; 32]), accept(server, &secret));
            assert_eq!([called.is_ok(), accepted.is_ok()], [is_right; 2]);
        }
    }

    /// Each caller learns the callee's public key in the handshake.
    #[tokio::test]
    async fn a_callee_refuses_another_key_and_its_own_public_key_without_the_secret() {
        let [right, wrong] = [[1; 32], [2; 32]].map(|secret| derive_key(&secret).unwrap());
        let copied = Arc::new(CertifiedKey::new(right.cert.clone(), Arc::clone(&wrong.key)));
        for key in [wrong, copied] {
            let config = ClientConfig::builder_with_provider(provider())
                .with_protocol_versions(&[&TLS13])
                .unwrap()
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(SameKey::raw(&right)))
                .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(key)));
            let (client, server) = connected().await;
            let calling = TlsConnector::from(Arc::new(config)).connect(Ipv4Addr::LOCALHOST.into(), client);
            let (_caller, accepted) = tokio::join!(calling, accept(server, &[1; 32]));
            assert!(accepted.is_err());
        }
    }
}
