//! HTTPS and plain HTTP on one port.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use capstan_api::server::{self, Options};
use rcgen::{CertifiedKey, generate_simple_self_signed};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::watch,
    time::timeout,
};
use tokio_rustls::{
    TlsConnector,
    client::TlsStream,
    rustls::{
        ClientConfig, RootCertStore, ServerConfig, SupportedProtocolVersion,
        crypto::ring,
        pki_types::{PrivatePkcs8KeyDer, ServerName},
        version::{TLS12, TLS13},
    },
};

use crate::node::TestNode;

/// Reached only if something hangs.
const PATIENCE: Duration = Duration::from_secs(20);
const HEALTH: &[u8] = b"GET /health HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n";

struct Listening {
    address: SocketAddr,
    certificate: watch::Sender<Option<Arc<ServerConfig>>>,
    stop: watch::Sender<bool>,
    _node: TestNode,
}

impl Listening {
    async fn start(certificate: Option<Arc<ServerConfig>>) -> Self {
        let node = TestNode::start().await;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (certificate, newest) = watch::channel(certificate);
        let (stop, stopped) = watch::channel(false);
        let options = Options { tls: Some(newest), ..Options::default() };
        tokio::spawn(server::serve(listener, node.api.clone(), options, stopped));
        Self { address, certificate, stop, _node: node }
    }

    async fn connect(&self, trust: &RootCertStore) -> io::Result<TlsStream<TcpStream>> {
        self.connect_with(&TLS13, trust).await
    }

    async fn connect_with(
        &self,
        version: &'static SupportedProtocolVersion,
        trust: &RootCertStore,
    ) -> io::Result<TlsStream<TcpStream>> {
        let config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_protocol_versions(&[version])
            .unwrap()
            .with_root_certificates(trust.clone())
            .with_no_client_auth();
        let stream = TcpStream::connect(self.address).await.unwrap();
        let name = ServerName::try_from("localhost").unwrap();
        TlsConnector::from(Arc::new(config)).connect(name, stream).await
    }
}

/// A certificate for `localhost`, and a store that trusts it.
fn certificate() -> (Arc<ServerConfig>, RootCertStore) {
    let CertifiedKey { cert, signing_key } = generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let key = PrivatePkcs8KeyDer::from(signing_key.serialize_der());
    let config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![cert.der().clone()], key.into())
        .unwrap();
    let mut trust = RootCertStore::empty();
    trust.add(cert.der().clone()).unwrap();
    (Arc::new(config), trust)
}

/// The response to one call about the node's health.
async fn health(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> String {
    stream.write_all(HEALTH).await.unwrap();
    let mut response = String::new();
    timeout(PATIENCE, stream.read_to_string(&mut response)).await.expect("the response ends").unwrap();
    response
}

#[tokio::test]
async fn one_port_serves_https_and_plain_http() {
    let (certificate, trust) = certificate();
    let node = Listening::start(Some(certificate)).await;
    for version in [&TLS12, &TLS13] {
        let response = health(node.connect_with(version, &trust).await.unwrap()).await;
        assert!(
            response.starts_with("HTTP/1.1 200 OK\r\n") && response.ends_with("}\n"),
            "{version:?}: {response}"
        );
    }
    let plain = health(TcpStream::connect(node.address).await.unwrap()).await;
    assert!(plain.starts_with("HTTP/1.1 200 OK\r\n"), "{plain}");
}

#[tokio::test]
async fn each_connection_gets_the_newest_certificate() {
    let (first, trusts_first) = certificate();
    let (second, trusts_second) = certificate();
    let node = Listening::start(None).await;
    assert!(node.connect(&trusts_first).await.is_err(), "there is no certificate yet");
    node.certificate.send_replace(Some(first));
    let early = node.connect(&trusts_first).await.unwrap();
    node.certificate.send_replace(Some(second));
    assert!(node.connect(&trusts_first).await.is_err());
    for stream in [early, node.connect(&trusts_second).await.unwrap()] {
        let response = health(stream).await;
        assert!(response.starts_with("HTTP/1.1 200 OK\r\n"), "{response}");
    }
}

#[tokio::test]
async fn a_break_differs_from_an_end_over_tls_too() {
    let (certificate, trust) = certificate();
    let node = Listening::start(Some(certificate)).await;
    let mut following = node.connect(&trust).await.unwrap();
    following.write_all(b"GET /cluster/v1/events HTTP/1.0\r\n\r\n").await.unwrap();
    let status = timeout(PATIENCE, following.read_u8()).await.expect("the stream begins");
    assert_eq!(status.unwrap(), b'H');
    node.stop.send_replace(true);
    let broken = timeout(PATIENCE, following.read_to_end(&mut Vec::new())).await.expect("it is broken off");
    assert!(broken.is_err(), "the end of the connection would be the end of the answer");
}
