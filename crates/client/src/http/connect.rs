//! Connections for programs that speak HTTP themselves.

use std::{
    io,
    sync::{Arc, OnceLock},
    time::Duration,
};

use reqwest::Url;
use rustls::{ClientConfig, pki_types::ServerName};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    time::timeout,
};
use tokio_rustls::TlsConnector;

use super::{
    Client,
    address::{display_url, host},
    error::{CallError, Tried},
    tls,
};

/// A node that takes longer to respond to `GET /ready` counts as not ready.
const READY_WAIT: Duration = Duration::from_secs(1);

/// An open connection to a node, with TLS if its address has HTTPS.
pub trait Connection: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Connection for T {}

impl Client {
    /// Connects to the first node that is ready, beginning with the one that responded last. If none is ready,
    /// connects to the first that accepts. The caller sends HTTP/1.1 over it.
    ///
    /// # Errors
    /// [`CallError::Unreachable`].
    pub async fn connect(&self) -> Result<Box<dyn Connection>, CallError> {
        self.prefer_ready().await;
        let mut tried = Vec::new();
        for node in self.nodes.in_order() {
            let connected =
                timeout(self.options.attempt_timeout, connect_to(node.url, Arc::clone(&self.tls))).await;
            match connected.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                Ok(connection) => {
                    self.nodes.prefer(node);
                    return Ok(connection);
                }
                Err(error) => tried.push(failed(node.url, &error)),
            }
        }
        Err(CallError::Unreachable { tried })
    }

    /// Asks the nodes in turn for `GET /ready`, and makes the first ready one the node that calls try first.
    async fn prefer_ready(&self) {
        let nodes: Vec<_> = self.nodes.in_order().collect();
        if nodes.len() == 1 {
            return;
        }
        for node in nodes {
            let sent = self.http.get(format!("{}ready", node.url)).timeout(READY_WAIT).send().await;
            // Reading the body keeps the connection for the next check.
            if let Ok(response) = sent.and_then(reqwest::Response::error_for_status)
                && response.bytes().await.is_ok()
            {
                return self.nodes.prefer(node);
            }
        }
    }

    /// The fingerprint of the certificate authority that the first reachable HTTPS node presents, for
    /// [`Ca::Hash`](super::Ca::Hash). Nothing proves it: a person must compare it before a client trusts it.
    /// The call ends within the TLS handshake, and sends no token.
    ///
    /// # Errors
    /// [`CallError::Unreachable`].
    pub async fn presented_ca(&self) -> Result<String, CallError> {
        let fingerprints = Arc::new(OnceLock::new());
        let mut tried = Vec::new();
        for node in self.nodes.in_order().filter(|node| node.url.scheme() == "https") {
            let config = Arc::new(tls::recording(Arc::clone(&fingerprints)));
            let connected = timeout(self.options.attempt_timeout, connect_to(node.url, config)).await;
            // The recording configuration fails every handshake, so an error only counts if it has recorded nothing.
            if let Some([_leaf, fingerprint]) = fingerprints.get() {
                return Ok(fingerprint.clone());
            }
            if let Err(error) = connected.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                tried.push(failed(node.url, &error));
            }
        }
        Err(CallError::Unreachable { tried })
    }
}

/// Starts a TLS handshake for `host` on `stream`, and returns the fingerprint of the server's certificate as `sha256:`
/// and hexadecimal digits.
///
/// # Errors
/// The handshake fails before the server has sent a certificate.
pub async fn presented_certificate(stream: TcpStream, host: &str) -> io::Result<String> {
    let seen = Arc::new(OnceLock::new());
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    let connector = TlsConnector::from(Arc::new(tls::recording(Arc::clone(&seen))));
    // This configuration records the certificate, and then fails the handshake.
    let error = connector.connect(name, stream).await.err();
    match seen.get() {
        Some([leaf, _authority]) => Ok(leaf.clone()),
        None => Err(error.unwrap_or(io::ErrorKind::InvalidData.into())),
    }
}

async fn connect_to(url: &Url, tls: Arc<ClientConfig>) -> io::Result<Box<dyn Connection>> {
    let host = host(url);
    let stream = TcpStream::connect((host, url.port_or_known_default().unwrap_or_default())).await?;
    stream.set_nodelay(true)?;
    if url.scheme() == "http" {
        return Ok(Box::new(stream));
    }
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    Ok(Box::new(TlsConnector::from(tls).connect(name, stream).await?))
}

fn failed(url: &Url, error: &io::Error) -> Tried {
    Tried { address: display_url(url), failure: tls::explained(error).unwrap_or_else(|| error.to_string()) }
}
