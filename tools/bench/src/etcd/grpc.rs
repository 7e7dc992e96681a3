//! A client of etcd's gRPC service `etcdserverpb.KV`. Clients may share its HTTP/2 connection.

use std::{net::SocketAddr, time::Duration};

use anyhow::{Context, ensure};
use bytes::Bytes;
use h2::client::SendRequest;
use http::{HeaderMap, Method, Request, Uri, header};
use tokio::net::TcpStream;

use super::messages;
use crate::workload;

const TIMEOUT: Duration = Duration::from_secs(6);
/// Bytes in flight before the server waits for the client. The default of 64 KiB slows many clients down.
const WINDOW_BYTES: u32 = 1 << 20;

/// Clones share the connection.
#[derive(Clone)]
pub(super) struct Grpc {
    connection: SendRequest<Bytes>,
    put: Uri,
    range: Uri,
}

impl Grpc {
    pub(super) async fn connect(address: SocketAddr) -> anyhow::Result<Self> {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        let (sender, connection) = h2::client::Builder::new()
            .initial_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES)
            .handshake(socket)
            .await?;
        // The task ends when all senders are dropped. The calls return its errors.
        tokio::spawn(connection);
        let uri = |method| format!("http://{address}/etcdserverpb.KV/{method}").parse();
        Ok(Self { connection: sender, put: uri("Put")?, range: uri("Range")? })
    }

    pub(super) async fn put(&self, key: &str, value: &[u8]) -> anyhow::Result<()> {
        self.call(&self.put, messages::put(key.as_bytes(), value)).await.map(drop)
    }

    /// A linearizable read, which is etcd's default.
    pub(super) async fn get(&self, key: &str) -> anyhow::Result<()> {
        let bytes = self.call(&self.range, messages::range(key.as_bytes())).await?;
        ensure!(bytes > workload::VALUE_BYTES, "the answer has only {bytes} bytes: the key is missing");
        Ok(())
    }

    /// Makes one unary call and returns the number of bytes in the response.
    async fn call(&self, uri: &Uri, message: Bytes) -> anyhow::Result<usize> {
        let response = tokio::time::timeout(TIMEOUT, self.exchange(uri, message)).await;
        response.context("no answer in time").flatten().with_context(|| uri.to_string())
    }

    /// Sends one gRPC message, reads the whole response, and returns its length in bytes. Fails unless the gRPC status
    /// is 0 (OK).
    async fn exchange(&self, uri: &Uri, message: Bytes) -> anyhow::Result<usize> {
        let mut connection = self.connection.clone().ready().await?;
        let request = Request::builder()
            .method(Method::POST)
            .uri(uri.clone())
            .header(header::CONTENT_TYPE, "application/grpc")
            .header(header::TE, "trailers")
            .body(())?;
        let headers_end_stream = false;
        let (response, mut sending) = connection.send_request(request, headers_end_stream)?;
        let data_ends_stream = true;
        sending.send_data(message, data_ends_stream)?;

        let (head, mut body) = response.await?.into_parts();
        let mut bytes = 0;
        while let Some(chunk) = body.data().await {
            let chunk = chunk?;
            body.flow_control().release_capacity(chunk.len())?;
            bytes += chunk.len();
        }

        // The gRPC status is in the trailers, or in the headers if the call has failed at once.
        let trailers = body.trailers().await?.unwrap_or_default();
        let header_text = |headers: &HeaderMap, name| {
            headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned())
        };
        let find = |name| header_text(&trailers, name).or_else(|| header_text(&head.headers, name));
        let status = find("grpc-status");
        ensure!(
            status.as_deref() == Some("0"),
            "gRPC status {}: {}",
            status.as_deref().unwrap_or("missing"),
            find("grpc-message").as_deref().unwrap_or("no message")
        );
        Ok(bytes)
    }
}
