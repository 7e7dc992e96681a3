//! A minimal HTTP/1.1 client with one persistent connection.
//!
//! The load shares its processors with the servers that it measures. So a call is one write and usually one
//! read, without the tasks, channels and header maps of a general client. With hyper a call took a third more
//! processor time. The client reads only answers with a `Content-Length`, which Capstan and etcd's gateway
//! send.

use std::{fmt::Write as _, net::SocketAddr, time::Duration};

use anyhow::{Context, bail, ensure};
use bytes::{Buf, Bytes, BytesMut};
use http::{Method, StatusCode};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

/// Longer than the four seconds after which a node itself ends a call.
const TIMEOUT: Duration = Duration::from_secs(6);
const HEADERS_MAX: usize = 32;

/// Opens a connection with the first call. Opens another one after a failed call, and after a response with
/// which the server closes the connection.
pub(crate) struct HttpClient {
    address: SocketAddr,
    socket: Option<TcpStream>,
    /// A header line of every call, with its line end, or nothing.
    header: &'static str,
    sending: BytesMut,
    received: BytesMut,
}

impl HttpClient {
    pub(crate) fn new(address: SocketAddr) -> Self {
        Self { address, socket: None, header: "", sending: BytesMut::new(), received: BytesMut::new() }
    }

    /// A client that declares every body as JSON.
    pub(crate) fn json(address: SocketAddr) -> Self {
        Self { header: "Content-Type: application/json\r\n", ..Self::new(address) }
    }

    /// Returns status and body. An error closes the connection.
    pub(crate) async fn call(
        &mut self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> anyhow::Result<(StatusCode, Bytes)> {
        let response = match tokio::time::timeout(TIMEOUT, self.exchange(method, path, &body)).await {
            Ok(response) => response,
            Err(_late) => Err(anyhow::anyhow!("no answer within {TIMEOUT:?}")),
        };
        if response.is_err() {
            self.socket = None;
            self.received.clear();
        }
        response.with_context(|| format!("http://{}{path}", self.address))
    }

    /// Like [`Self::call`], but any status except a success is an error.
    pub(crate) async fn call_expecting_success(
        &mut self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> anyhow::Result<Bytes> {
        let (status, response) = self.call(method, path, body).await?;
        ensure!(status.is_success(), "{status}: {}", String::from_utf8_lossy(&response));
        Ok(response)
    }

    /// Sends one request and reads its response. Connects first if there is no connection.
    async fn exchange(
        &mut self,
        method: Method,
        path: &str,
        body: &[u8],
    ) -> anyhow::Result<(StatusCode, Bytes)> {
        let socket = match &mut self.socket {
            Some(socket) => socket,
            closed @ None => {
                let socket = TcpStream::connect(self.address).await?;
                socket.set_nodelay(true)?;
                closed.insert(socket)
            }
        };

        let address = self.address;
        let header = self.header;
        let bytes = body.len();
        self.sending.clear();
        write!(
            self.sending,
            "{method} {path} HTTP/1.1\r\nHost: {address}\r\n{header}Content-Length: {bytes}\r\n\r\n"
        )?;
        self.sending.extend_from_slice(body);
        socket.write_all(&self.sending).await?;

        let head = loop {
            ensure!(socket.read_buf(&mut self.received).await? > 0, "the server closed the connection");
            if let Some(head) = Head::parse(&self.received)? {
                break head;
            }
        };
        while self.received.len() < head.bytes + head.body_bytes {
            ensure!(socket.read_buf(&mut self.received).await? > 0, "the server closed the connection");
        }
        self.received.advance(head.bytes);
        let body = self.received.split_to(head.body_bytes).freeze();
        ensure!(self.received.is_empty(), "the server sent more than one answer to a call");
        if head.closes_connection {
            self.socket = None;
        }
        Ok((head.status, body))
    }
}

#[derive(Debug, PartialEq)]
struct Head {
    status: StatusCode,
    /// The length of the head itself.
    bytes: usize,
    body_bytes: usize,
    /// Whether the server closes the connection after this response.
    closes_connection: bool,
}

impl Head {
    /// Returns `None` if the head is incomplete.
    fn parse(received: &[u8]) -> anyhow::Result<Option<Self>> {
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut response = httparse::Response::new(&mut headers);
        let httparse::Status::Complete(bytes) = response.parse(received)? else { return Ok(None) };
        let status = StatusCode::from_u16(response.code.context("a response has a status")?)?;
        let length =
            response.headers.iter().find(|header| header.name.eq_ignore_ascii_case("content-length"));
        let body_bytes = match length {
            Some(length) => std::str::from_utf8(length.value)?.parse()?,
            None if status == StatusCode::NO_CONTENT => 0,
            None => bail!("the answer ({status}) has no Content-Length"),
        };
        Ok(Some(Self {
            status,
            bytes,
            body_bytes,
            closes_connection: has_connection_close(response.headers),
        }))
    }
}

/// Whether a call or a response is the last one of its connection.
pub(crate) fn has_connection_close(headers: &[httparse::Header<'_>]) -> bool {
    let mut connection = headers.iter().filter(|header| header.name.eq_ignore_ascii_case("connection"));
    connection.any(|header| header.value.eq_ignore_ascii_case(b"close"))
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[test]
    fn a_head_is_complete_or_not_yet() {
        let text = b"HTTP/1.1 201 Created\r\ncontent-length: 5\r\n\r\nhel";
        let head = Head {
            status: StatusCode::CREATED,
            bytes: text.len() - 3,
            body_bytes: 5,
            closes_connection: false,
        };
        assert_eq!(Head::parse(text).unwrap(), Some(head));
        let last = b"HTTP/1.1 200 OK\r\nConnection: Close\r\nContent-Length: 0\r\n\r\n";
        assert!(Head::parse(last).unwrap().is_some_and(|head| head.closes_connection));
        assert_eq!(Head::parse(&text[..30]).unwrap(), None);
        assert!(Head::parse(b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n").is_err());
        assert!(Head::parse(b"no http").is_err());
    }

    #[tokio::test]
    async fn an_answer_in_pieces_is_put_together_and_the_connection_used_again() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = HttpClient::new(listener.local_addr().unwrap());
        let server = tokio::spawn(async move {
            let (mut socket, _) = listener.accept().await.unwrap();
            let mut calls = Vec::new();
            for _ in 0..2 {
                let mut call = BytesMut::new();
                while !call.ends_with(b"!") {
                    socket.read_buf(&mut call).await.unwrap();
                }
                calls.push(String::from_utf8(call.to_vec()).unwrap());
                for piece in ["HTTP/1.1 200 OK\r\nContent-", "Length: 5\r\n\r", "\nhel", "lo"] {
                    socket.write_all(piece.as_bytes()).await.unwrap();
                    tokio::task::yield_now().await;
                }
            }
            calls
        });
        for _ in 0..2 {
            let response =
                client.call_expecting_success(Method::PUT, "/a", Bytes::from_static(b"body!")).await.unwrap();
            assert_eq!(response, "hello");
        }
        let calls = server.await.unwrap();
        assert!(calls[1].starts_with("PUT /a HTTP/1.1\r\nHost: 127.0.0.1:"), "{}", calls[1]);
        assert!(calls[1].ends_with("\r\nContent-Length: 5\r\n\r\nbody!"), "{}", calls[1]);
    }
}
