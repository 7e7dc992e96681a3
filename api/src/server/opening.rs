//! The first bytes of a connection. HTTPS and plain HTTP share one port.

use std::{
    io,
    net::{IpAddr, SocketAddr},
};

use capstan_model::cluster::settings::PlainHttp;
use http::{HeaderValue, Response, StatusCode, header::CONTENT_TYPE};
use tokio::{net::TcpStream, time::timeout};
use tokio_rustls::{TlsAcceptor, server::TlsStream};

use super::{
    TlsConfigs,
    activity::{HEAD_MAX, IDLE_MAX, ResetOnClose},
};

/// The first byte of TLS. No call in plain HTTP begins with it.
const HANDSHAKE: u8 = 0x16;

/// An accepted client connection, with or without TLS.
pub(super) enum ClientStream {
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
}

/// Waits for the first byte, and completes the handshake if the client uses TLS. A client may open a
/// connection long before it needs it, so the first byte may take as long as any other pause between calls.
///
/// # Errors
/// The client was unresponsive, too slow, or shares no version of TLS with this node.
pub(super) async fn open(stream: TcpStream, configs: Option<&TlsConfigs>) -> io::Result<ClientStream> {
    let Some(configs) = configs else { return Ok(ClientStream::Plain(stream)) };
    let mut first = [0];
    timeout(IDLE_MAX, stream.peek(&mut first)).await??;
    let config = configs.borrow().clone();
    match config {
        Some(config) if first == [HANDSHAKE] => {
            let accepted = timeout(HEAD_MAX, TlsAcceptor::from(config).accept(stream)).await??;
            Ok(ClientStream::Tls(Box::new(accepted)))
        }
        _ => Ok(ClientStream::Plain(stream)),
    }
}

/// Whether others could read plain HTTP of this client on its way. Calls from this machine never leave it.
pub(super) fn is_exposed(client: IpAddr) -> bool {
    !client.to_canonical().is_loopback()
}

/// The response to a plain call from another machine, if the cluster allows none. `called` is the address at
/// which the call arrived.
pub(super) fn refusal(called: SocketAddr, allowed: PlainHttp) -> Option<warp::reply::Response> {
    if allowed == PlainHttp::Anywhere {
        return None;
    }
    let called = SocketAddr::new(called.ip().to_canonical(), called.port());
    let text = format!("this node serves plain HTTP only to its own machine; use https://{called}\n");
    let mut response: warp::reply::Response = Response::new(text.into());
    *response.status_mut() = StatusCode::BAD_REQUEST;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    Some(response)
}

impl ResetOnClose for TlsStream<TcpStream> {
    fn close_with_reset(&self, wanted: bool) -> io::Result<()> {
        self.get_ref().0.close_with_reset(wanted)
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;

    use super::*;

    #[test]
    fn only_clients_on_loopback_are_not_exposed() {
        for (client, exposed) in [
            ("127.0.0.1", false),
            ("127.3.2.1", false),
            ("::1", false),
            ("::ffff:127.0.0.1", false),
            ("10.0.0.11", true),
            ("::ffff:10.0.0.11", true),
            ("fe80::1", true),
        ] {
            assert_eq!(is_exposed(client.parse().unwrap()), exposed, "{client}");
        }
    }

    #[tokio::test]
    async fn a_refusal_names_the_address_to_use() {
        let called = "[::ffff:10.0.0.11]:8641".parse().unwrap();
        assert!(refusal(called, PlainHttp::Anywhere).is_none());
        let response = refusal(called, PlainHttp::Loopback).unwrap();
        assert_eq!(response.status(), StatusCode::BAD_REQUEST);
        let text = response.into_body().collect().await.unwrap().to_bytes();
        assert_eq!(text, "this node serves plain HTTP only to its own machine; use https://10.0.0.11:8641\n");
    }
}
