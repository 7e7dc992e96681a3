//! HTTPS: the authorities that a client trusts, and its messages about those that it does not.

use std::{fmt::Write, sync::Arc, time::Duration};

use capstan_client::{Ca, Client, ClientOptions};
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, CertifiedIssuer, IsCa, KeyPair, date_time_ymd,
};
use ring::digest::{SHA256, digest};
use rustls::{ServerConfig, crypto::ring::default_provider, pki_types::PrivatePkcs8KeyDer};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::TcpListener,
};
use tokio_rustls::TlsAcceptor;

const ANSWER: &[u8] = b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 2\r\n\r\n{}";

/// A node that gives every call the same response.
struct Node {
    address: String,
    /// The certificate of its authority, in PEM.
    pem: String,
    hash: String,
}

impl Node {
    /// Starts a node whose certificate has this name.
    async fn start(name: &str) -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let authority = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        let key = KeyPair::generate().unwrap();
        let certificate = CertificateParams::new([name.to_owned()]).unwrap().signed_by(&key, &*authority);
        Self::serve(&[&certificate.unwrap(), authority.as_ref()], &key).await
    }

    /// Starts a node with a certificate as `openssl req -x509` makes it, which expires in this year.
    async fn self_signed(name: &str, year: i32) -> Self {
        let mut params = CertificateParams::new([name.to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_after = date_time_ymd(year, 1, 1);
        let key = KeyPair::generate().unwrap();
        Self::serve(&[&params.self_signed(&key).unwrap()], &key).await
    }

    /// The last certificate of the chain is the authority.
    async fn serve(chain: &[&Certificate], key: &KeyPair) -> Self {
        let authority = chain.last().unwrap();
        let chain = chain.iter().map(|certificate| certificate.der().clone()).collect();
        let config = ServerConfig::builder_with_provider(Arc::new(default_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(chain, PrivatePkcs8KeyDer::from(key.serialize_der()).into())
            .unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("https://{}", listener.local_addr().unwrap());
        let acceptor = TlsAcceptor::from(Arc::new(config));
        tokio::spawn(async move {
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                // A client without trust ends the handshake.
                if let Ok(stream) = acceptor.accept(stream).await {
                    answer(stream).await;
                }
            }
        });
        let mut hash = "sha256:".to_owned();
        for byte in digest(&SHA256, authority.der()).as_ref() {
            write!(hash, "{byte:02x}").unwrap();
        }
        Self { address, pem: authority.pem(), hash }
    }

    /// Both ways to trust its authority.
    fn trust(&self) -> [Ca; 2] {
        [Ca::Hash(self.hash.clone()), Ca::Pem(self.pem.clone().into_bytes())]
    }
}

async fn answer(mut stream: impl AsyncRead + AsyncWrite + Unpin) {
    let mut call = Vec::new();
    while !call.ends_with(b"\r\n\r\n") {
        call.push(stream.read_u8().await.unwrap());
    }
    stream.write_all(ANSWER).await.unwrap();
    stream.shutdown().await.unwrap();
}

fn client(address: &str, ca: Ca) -> Client {
    let options =
        ClientOptions { connect_patience: Duration::ZERO, ca: Some(ca), ..ClientOptions::default() };
    Client::with_options(vec![address.to_owned()], options).unwrap()
}

/// The message of a call that fails.
async fn failure(address: &str, ca: Ca) -> String {
    client(address, ca).health().await.unwrap_err().to_string()
}

#[tokio::test]
async fn a_client_trusts_one_authority_by_its_hash_or_its_certificate() {
    let node = Node::start("127.0.0.1").await;
    let other = Node::start("127.0.0.1").await;
    for ca in node.trust() {
        client(&node.address, ca.clone()).health().await.unwrap();
        let message = failure(&other.address, ca).await;
        assert!(message.contains("unknown authority: set CAPSTAN_CA"), "{message}");
    }
}

#[tokio::test]
async fn a_certificate_must_name_the_address() {
    let node = Node::start("db7.example").await;
    for ca in node.trust() {
        let message = failure(&node.address, ca).await;
        assert!(message.contains("for other names: add this one to http.names"), "{message}");
    }
}

#[tokio::test]
async fn a_self_signed_certificate_needs_trust_the_right_name_and_valid_dates() {
    let node = Node::self_signed("127.0.0.1", 2100).await;
    for ca in node.trust() {
        client(&node.address, ca).health().await.unwrap();
    }
    let [hash, pem] = Node::self_signed("127.0.0.1", 2100).await.trust();
    for (ca, reason) in [(hash, "unknown authority"), (pem, "is self-signed")] {
        let message = failure(&node.address, ca).await;
        assert!(message.contains(reason), "{message}");
    }
    for (name, year, reason) in
        [("db7.example", 2100, "other names"), ("127.0.0.1", 2020, "expired at 2020-")]
    {
        let node = Node::self_signed(name, year).await;
        for ca in node.trust() {
            let message = failure(&node.address, ca).await;
            assert!(message.contains(reason), "{message}");
        }
    }
}

#[tokio::test]
async fn a_node_without_tls_is_recognised() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!("https://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        assert!(stream.read(&mut [0; 4096]).await.unwrap() > 0);
        stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await.unwrap();
        stream.read_to_end(&mut Vec::new()).await.ok();
    });
    let message = failure(&address, Ca::Hash(format!("sha256:{}", "0".repeat(64)))).await;
    assert!(message.contains("it does not use TLS: call it with http://"), "{message}");
}

#[tokio::test]
async fn a_connection_carries_the_bytes_of_another_program() {
    let node = Node::start("127.0.0.1").await;
    let [ca, _] = node.trust();
    let mut connection = client(&node.address, ca).connect().await.unwrap();
    connection.write_all(b"GET /health HTTP/1.1\r\n\r\n").await.unwrap();
    let mut response = Vec::new();
    connection.read_to_end(&mut response).await.unwrap();
    assert_eq!(response, ANSWER);
}
