//! TLS 1.3 between nodes, with raw public keys (RFC 7250) at both ends.
//!
//! A handshake shows that the other end has the private half of its key, and no more. There are no
//! certificates, names or dates that could be wrong. [`super::hello`] checks which node a key belongs to.

use std::{
    io::{self, Cursor},
    net::Ipv4Addr,
    sync::Arc,
    time::Duration,
};

use rustls::{
    ClientConfig, ConnectionCommon, DigitallySignedStruct, DistinguishedName, Error, ServerConfig,
    SignatureScheme,
    client::{
        AlwaysResolvesClientRawPublicKeys, Resumption,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::{
        CryptoProvider, WebPkiSupportedAlgorithms,
        ring::{
            cipher_suite::{TLS13_AES_128_GCM_SHA256, TLS13_CHACHA20_POLY1305_SHA256},
            default_provider,
        },
        verify_tls13_signature_with_raw_key,
    },
    pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime},
    server::{
        AlwaysResolvesServerRawPublicKeys, NoServerSessionStorage,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
    version::TLS13,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, BufReader, Chain, Join, join},
    net::{
        TcpStream,
        tcp::{OwnedReadHalf, OwnedWriteHalf},
    },
    time::{error::Elapsed, timeout},
};
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};

use super::proof::TlsFacts;
use crate::net::tls::{self, NodeKey};

/// Every TLS connection begins with these bytes. A plain hello has less than 64 KiB, so its third byte is 0.
pub(super) const FIRST_BYTES: [u8; 3] = [0x16, 0x03, 0x01];

/// The time limit for a handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// The size of one read. rustls alone would ask the kernel for 4 KiB at a time.
const READ_BYTES: usize = 32 * 1024;
/// Nodes use the exported bits for nothing but their proofs.
const EXPORTED_FOR: &[u8] = b"EXPORTER-capstan-proof";

/// The client end of a TLS connection between nodes.
pub(super) type ClientTlsStream = client::TlsStream<BufReader<TcpStream>>;
/// The server end of a TLS connection between nodes. [`FIRST_BYTES`] are read from memory again.
pub(super) type ServerTlsStream =
    server::TlsStream<Join<BufReader<Chain<Cursor<[u8; 3]>, OwnedReadHalf>>, OwnedWriteHalf>>;

/// Encrypts the connections of one node.
#[derive(Clone)]
pub(super) struct Tls {
    acceptor: TlsAcceptor,
    connector: TlsConnector,
}

impl Tls {
    /// This node shows `key` on all connections, whichever end has dialled.
    pub(super) fn new(key: &NodeKey) -> Self {
        // The fastest suite comes first. The other one is for CPUs without instructions for AES.
        let cipher_suites = vec![TLS13_AES_128_GCM_SHA256, TLS13_CHACHA20_POLY1305_SHA256];
        let provider = Arc::new(CryptoProvider { cipher_suites, ..default_provider() });
        let any_key = Arc::new(AnyKey(provider.signature_verification_algorithms));

        let mut server = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])
            .expect("the suites are of TLS 1.3")
            .with_client_cert_verifier(any_key.clone())
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(key.certified())));
        // A resumed session would show no key.
        server.send_tls13_tickets = 0;
        server.session_storage = Arc::new(NoServerSessionStorage {});

        let mut client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .expect("the suites are of TLS 1.3")
            .dangerous()
            .with_custom_certificate_verifier(any_key)
            .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(key.certified())));
        client.resumption = Resumption::disabled();
        client.enable_sni = false;

        Self { acceptor: Arc::new(server).into(), connector: Arc::new(client).into() }
    }

    /// Encrypts a connection that this node has dialled.
    ///
    /// # Errors
    /// The other end refuses, closes the connection or is unresponsive.
    pub(super) async fn connect(&self, tcp: TcpStream) -> io::Result<(ClientTlsStream, TlsFacts)> {
        self.connect_on(BufReader::with_capacity(READ_BYTES, tcp)).await
    }

    /// Performs the client's TLS handshake on `stream`. Unlike [`Self::connect`], it adds no read buffer.
    pub(super) async fn connect_on<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
    ) -> io::Result<(client::TlsStream<S>, TlsFacts)> {
        // rustls wants a name, and neither sends nor checks it.
        let nobody = ServerName::from(Ipv4Addr::UNSPECIFIED);
        let handshake = self.connector.connect(nobody, stream);
        let socket = timeout(HANDSHAKE_TIMEOUT, handshake).await.map_err(handshake_timed_out).flatten()?;
        let (_, session) = socket.get_ref();
        let secured = facts_of(session)?;
        Ok((socket, secured))
    }

    /// Encrypts a connection to this node. [`FIRST_BYTES`] have been read from it.
    ///
    /// # Errors
    /// The other end refuses, closes the connection or is unresponsive.
    pub(super) async fn accept(&self, tcp: TcpStream) -> io::Result<(ServerTlsStream, TlsFacts)> {
        let (read, write) = tcp.into_split();
        let read = BufReader::with_capacity(READ_BYTES, Cursor::new(FIRST_BYTES).chain(read));
        self.accept_on(join(read, write)).await
    }

    /// As [`Self::accept`], for a stream that still has its whole handshake. Adds no buffer.
    pub(super) async fn accept_on<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
    ) -> io::Result<(server::TlsStream<S>, TlsFacts)> {
        let handshake = self.acceptor.accept(stream);
        let socket = timeout(HANDSHAKE_TIMEOUT, handshake).await.map_err(handshake_timed_out).flatten()?;
        let (_, session) = socket.get_ref();
        let secured = facts_of(session)?;
        Ok((socket, secured))
    }
}

fn handshake_timed_out(_: Elapsed) -> io::Error {
    let reason = format!("no TLS handshake within {} s", HANDSHAKE_TIMEOUT.as_secs());
    io::Error::new(io::ErrorKind::TimedOut, reason)
}

fn facts_of<D>(session: &ConnectionCommon<D>) -> io::Result<TlsFacts> {
    let key = session.peer_certificates().and_then(<[_]>::first);
    let key = key.ok_or_else(|| io::Error::other("the other end has shown no key"))?;
    let exported =
        session.export_keying_material([0_u8; 32], EXPORTED_FOR, None).map_err(io::Error::other)?;
    Ok(TlsFacts { peer: tls::hash_of(key), exported })
}

/// Accepts every P-256 key whose private half the other end has.
#[derive(Debug)]
struct AnyKey(WebPkiSupportedAlgorithms);

impl AnyKey {
    fn check(
        &self,
        message: &[u8],
        key: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = SubjectPublicKeyInfoDer::from(&key[..]);
        verify_tls13_signature_with_raw_key(message, &key, signature, &self.0)
    }
}

fn only_tls13() -> Error {
    Error::General("nodes use TLS 1.3 alone".to_owned())
}

impl ServerCertVerifier for AnyKey {
    /// Accepts any key. TLS only proves that the server has the private key; the caller decides afterwards whether to
    /// trust it.
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(only_tls13())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        key: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.check(message, key, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ECDSA_NISTP256_SHA256]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

impl ClientCertVerifier for AnyKey {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    /// Accepts any key. TLS only proves that the client has the private key; the caller decides afterwards whether to
    /// trust it.
    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(only_tls13())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        key: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.check(message, key, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ECDSA_NISTP256_SHA256]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use rustls::version::TLS12;
    use tokio::net::TcpListener;

    use super::*;

    /// The results of a handshake: that of the client, and that of the server.
    async fn handshake(client: &TlsConnector, server: &Tls) -> (io::Result<TlsFacts>, io::Result<TlsFacts>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let dialling = async {
            let tcp = TcpStream::connect(listener.local_addr().unwrap()).await?;
            let socket = client.connect(ServerName::from(Ipv4Addr::LOCALHOST), tcp).await?;
            facts_of(socket.get_ref().1)
        };
        let accepting = async {
            let (mut tcp, _) = listener.accept().await?;
            let mut first = [0; 3];
            tcp.read_exact(&mut first).await?;
            assert_eq!(first, FIRST_BYTES);
            Ok::<_, io::Error>(server.accept(tcp).await?.1)
        };
        tokio::join!(dialling, accepting)
    }

    #[tokio::test]
    async fn both_ends_learn_the_key_of_the_other_and_share_secret_bits() {
        let keys = [(); 2].map(|()| NodeKey::generate().unwrap());
        let [client, server] = keys.each_ref().map(Tls::new);
        let mut exported = Vec::new();
        for _ in 0..2 {
            let (of_server, of_client) = handshake(&client.connector, &server).await;
            let of_server = of_server.unwrap();
            let of_client = of_client.unwrap();
            assert_eq!((of_server.peer, of_client.peer), (keys[1].hash(), keys[0].hash()));
            assert_eq!(of_server.exported, of_client.exported);
            exported.push(of_server.exported);
        }
        assert_ne!(exported[0], exported[1], "each connection has its own");
    }

    #[tokio::test]
    async fn a_client_without_a_key_or_with_an_older_tls_is_refused() {
        let server = Tls::new(&NodeKey::generate().unwrap());
        for version in [&TLS13, &TLS12] {
            let provider = Arc::new(default_provider());
            let any_key = Arc::new(AnyKey(provider.signature_verification_algorithms));
            let client = ClientConfig::builder_with_provider(provider)
                .with_protocol_versions(&[version])
                .unwrap()
                .dangerous()
                .with_custom_certificate_verifier(any_key)
                .with_no_client_auth();
            let (_, accepted) = handshake(&Arc::new(client).into(), &server).await;
            assert!(accepted.is_err(), "{version:?}");
        }
    }
}
