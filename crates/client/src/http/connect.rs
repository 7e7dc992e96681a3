//! Connections for programs that speak HTTP themselves.

use std::{io, sync::Arc, time::Duration};

use reqwest::Url;
use rustls::pki_types::ServerName;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    time::timeout,
};
use tokio_rustls::TlsConnector;

use super::{
    Client,
    address::{host, shown},
    error::{CallError, Tried},
    tls,
};

/// A node that takes longer to answer `GET /ready` counts as not ready.
const READY_WAIT: Duration = Duration::from_secs(1);

/// An open connection to a node, with TLS if its address has HTTPS.
pub trait Connection: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Connection for T {}

impl Client {
    /// Connects to the first node that is ready, beginning with the one that answered last. If none is ready,
    /// connects to the first that accepts. The caller sends HTTP/1.1 over it.
    ///
    /// # Errors
    /// [`CallError::Unreachable`].
    pub async fn connect(&self) -> Result<Box<dyn Connection>, CallError> {
        self.prefer_ready().await;
        let mut tried = Vec::new();
        for node in self.nodes.in_order() {
            let connected = timeout(self.options.attempt_timeout, self.connect_to(node.url)).await;
            match connected.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                Ok(connection) => {
                    self.nodes.prefer(node);
                    return Ok(connection);
                }
                Err(error) => {
                    let failure = tls::explained(&error).unwrap_or_else(|| error.to_string());
                    tried.push(Tried { address: shown(node.url), failure });
                }
            }
        }
        Err(CallError::Unreachable { tried })
    }

    async fn prefer_ready(&self) {
        let nodes: Vec<_> = self.nodes.in_order().collect();
        if nodes.len() == 1 {
            return;
        }
        for node in nodes {
            let asked = self.http.get(format!("{}ready", node.url)).timeout(READY_WAIT).send().await;
            // Reading the body keeps the connection for the next check.
            if let Ok(response) = asked.and_then(reqwest::Response::error_for_status)
                && response.bytes().await.is_ok()
            {
                return self.nodes.prefer(node);
            }
        }
    }

    async fn connect_to(&self, url: &Url) -> io::Result<Box<dyn Connection>> {
        let host = host(url);
        let stream = TcpStream::connect((host, url.port_or_known_default().unwrap_or_default())).await?;
        stream.set_nodelay(true)?;
        if url.scheme() == "http" {
            return Ok(Box::new(stream));
        }
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        Ok(Box::new(TlsConnector::from(Arc::clone(&self.tls)).connect(name, stream).await?))
    }
}
