//! Opens connections to other nodes.

use std::{io, time::Duration};

use tokio::{net::TcpStream, time::timeout};

use super::{
    proof::TlsFacts,
    secure::{ClientTlsStream, Tls},
    socket,
};
use crate::net::resolver::{self, LOOKUP_PATIENCE, Resolver};

/// The time limit for connecting.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a connection to another node cannot be opened.
#[derive(Debug, thiserror::Error)]
pub(super) enum ConnectError {
    #[error("cannot connect to {address}: {source}")]
    Connect { address: String, source: io::Error },
    #[error("cannot connect to {address} within {} s", CONNECT_TIMEOUT.as_secs())]
    Timeout { address: String },
    /// Programs of the first release close these connections, because they take a TLS handshake for a damaged
    /// frame.
    #[error("{address} closes encrypted connections: it may run an older binary, or be no node")]
    Closed { address: String },
    #[error("cannot encrypt the connection to {address}: {source}")]
    Encrypt { address: String, source: io::Error },
}

/// Opens a connection without encryption.
pub(super) async fn plain(address: &str, resolver: &Resolver) -> Result<TcpStream, ConnectError> {
    let failed = |source| ConnectError::Connect { address: address.to_owned(), source };
    let resolved = timeout(LOOKUP_PATIENCE, resolver.resolve(address)).await;
    let resolved = resolved.unwrap_or_else(|_late| Err(resolver::no_response())).map_err(failed)?;
    let tcp = timeout(CONNECT_TIMEOUT, TcpStream::connect(resolved.as_slice()))
        .await
        .map_err(|_late| ConnectError::Timeout { address: address.to_owned() })?
        .map_err(failed)?;
    socket::prepare(&tcp).map_err(failed)?;
    Ok(tcp)
}

/// Opens an encrypted connection.
pub(super) async fn encrypted(
    address: &str,
    resolver: &Resolver,
    tls: &Tls,
) -> Result<(ClientTlsStream, TlsFacts), ConnectError> {
    let tcp = plain(address, resolver).await?;
    tls.connect(tcp).await.map_err(|source| {
        let address = address.to_owned();
        if is_closed(&source) {
            ConnectError::Closed { address }
        } else {
            ConnectError::Encrypt { address, source }
        }
    })
}

pub(super) fn is_closed(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, NotConnected, UnexpectedEof};
    matches!(error.kind(), UnexpectedEof | ConnectionReset | ConnectionAborted | BrokenPipe | NotConnected)
}
