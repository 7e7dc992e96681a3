//! Connections: accepts them for warp's service, and adds TLS and the bounds that warp does not have.
//!
//! The simulator calls [`Api::call`] instead, so this module starts its tasks directly on tokio.

mod activity;
mod opening;

use std::{
    convert::Infallible,
    io::{self, Read, Write},
    net::{Shutdown, SocketAddr},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use futures::future::BoxFuture;
use http::{HeaderValue, Method, StatusCode, Version, header::CONNECTION};
use http_body_util::Either;
use hyper::{
    Request,
    body::{Body, Incoming},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpStream},
    sync::{OwnedSemaphorePermit, Semaphore, watch},
    time::{interval, sleep, timeout},
};
use tokio_rustls::rustls::ServerConfig;

use self::{
    activity::{Activity, CHECK_EVERY, ConnectionPhase, ResetOnClose, WatchedBody, WatchedStream},
    opening::ClientStream,
};
use crate::Api;

/// The most connections of a listener.
const CONNECTIONS_MAX: usize = 10_240;
/// The largest head of an HTTP request, in bytes; hyper responds to a larger one with 431 or 414. Also bounds the
/// buffer of a response.
const HEAD_BYTES_MAX: usize = 64 * 1024;
/// The pause after a failed accept, such as for lack of files or memory.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The response to a connection above the limit.
const BUSY: &[u8] =
    b"HTTP/1.1 503 Service Unavailable\r\nRetry-After: 1\r\nConnection: close\r\nContent-Length: 0\r\n\r\n";

/// The newest certificate with its key, and all else that TLS needs. `None` until the node has one.
pub type TlsConfigs = watch::Receiver<Option<Arc<ServerConfig>>>;

/// The bounds and the certificate of one listener.
#[derive(Debug, Clone)]
pub struct Options {
    /// The most connections at a time. Others get the status 503.
    pub connections_max: usize,
    /// The longest time for running calls after the server stops.
    pub drain_max: Duration,
    /// For HTTPS, beside plain HTTP on the same port. Each new connection uses the newest certificate.
    pub tls: Option<TlsConfigs>,
}

impl Default for Options {
    fn default() -> Self {
        Self { connections_max: CONNECTIONS_MAX, drain_max: Duration::from_secs(5), tls: None }
    }
}

/// Serves connections until `stop` turns true or its sender is gone. Then it accepts no more, closes idle
/// ones, ends streams, and gives running calls [`Options::drain_max`].
///
/// Listeners may share an [`Api`] if they share `stop` too, because the first that stops ends all streams.
#[inline(never)]
pub fn serve(
    listener: TcpListener,
    api: Api,
    options: Options,
    stop: watch::Receiver<bool>,
) -> BoxFuture<'static, ()> {
    Box::pin(accept_all(listener, api, options, stop))
}

/// Spawns a task for each connection until `stop` turns true, and responds with 503 above the limit. Then ends the
/// streams, and waits up to `drain_max` for the connections to close.
async fn accept_all(listener: TcpListener, api: Api, options: Options, mut stop: watch::Receiver<bool>) {
    let permits = Arc::new(Semaphore::new(options.connections_max));
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            _ = stop.wait_for(|stop| *stop) => break,
        };
        match accepted {
            Ok((stream, client)) => match Arc::clone(&permits).try_acquire_owned() {
                Ok(permit) => {
                    let api = api.clone();
                    let tls = options.tls.clone();
                    let stop = stop.clone();
                    tokio::spawn(connection(stream, client, api, tls, stop, permit));
                }
                Err(_) => respond_busy(stream),
            },
            Err(error) => back_off_after(&error).await,
        }
    }

    drop(listener);
    api.end_streams();
    // Each connection holds a permit, so all are free once the last one has ended.
    let all_permits = u32::try_from(options.connections_max).unwrap_or(u32::MAX);
    if timeout(options.drain_max, permits.acquire_many(all_permits)).await.is_err() {
        tracing::warn!("some HTTP calls were still in flight when the listener stopped");
    }
}

/// Serves one connection until it ends, the server stops, or the client takes too long.
async fn connection(
    stream: TcpStream,
    client: SocketAddr,
    api: Api,
    tls: Option<TlsConfigs>,
    mut stop: watch::Receiver<bool>,
    _permit: OwnedSemaphorePermit,
) {
    let local_address = stream.set_nodelay(true).and_then(|()| stream.local_addr());
    let local_address = match local_address {
        Ok(local_address) => local_address,
        Err(error) => {
            tracing::debug!(%error, "a client left before its HTTP request was served");
            return;
        }
    };
    let opened = tokio::select! {
        opened = opening::open(stream, tls.as_ref()) => opened,
        _ = stop.wait_for(|stop| *stop) => return,
    };
    match opened {
        Ok(ClientStream::Plain(stream)) => {
            let exposed_at = opening::is_exposed(client.ip()).then_some(local_address);
            serve_calls(stream, &api, client, exposed_at, stop).await;
        }
        Ok(ClientStream::Tls(stream)) => serve_calls(*stream, &api, client, None, stop).await,
        Err(error) => tracing::debug!(%client, %error, "a connection ended before its first call"),
    }
}

/// Serves the HTTP requests of one connection until it ends or exceeds the time limit of its phase. After `stop`, it
/// lets the current request finish. `exposed_at` is the local address if the connection is plain HTTP from another
/// machine, which the cluster may refuse.
async fn serve_calls<S>(
    stream: S,
    api: &Api,
    client: SocketAddr,
    exposed_at: Option<SocketAddr>,
    mut stop: watch::Receiver<bool>,
) where
    S: AsyncRead + AsyncWrite + ResetOnClose + Unpin,
{
    let activity = Arc::new(Activity::new());
    let io = TokioIo::new(WatchedStream::new(stream, Arc::clone(&activity)));
    let service = service_fn(|request: Request<Incoming>| {
        activity.enter(ConnectionPhase::Serving);
        // HTTP/1.0 has no chunks, so the end of the connection is the end of the response.
        let has_chunks = request.version() != Version::HTTP_10 || *request.method() == Method::HEAD;
        let request = request.map(|body| WatchedBody::received(body, Arc::clone(&activity)));
        let refusal = exposed_at.and_then(|local_address| {
            let refusal = opening::refusal(local_address, api.plain_http());
            if refusal.is_none() {
                api.note_plain_call(client.ip());
            }
            refusal
        });
        let responding = api.respond(request, Some(client), refusal);
        let activity = &activity;
        async move {
            let mut response = responding.await;
            // After a 503 the client reconnects, so that a proxy or load balancer can choose another node.
            if activity.has_large_unread_body() || response.status() == StatusCode::SERVICE_UNAVAILABLE {
                response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
            // A body of unknown size is a stream, whose end must be watched.
            Ok::<_, Infallible>(response.map(|body| match body.size_hint().exact() {
                Some(_) => {
                    activity.enter(ConnectionPhase::Answering);
                    Either::Left(body)
                }
                None => Either::Right(WatchedBody::streamed(body, Arc::clone(activity), !has_chunks)),
            }))
        }
    });

    let mut builder = http1::Builder::new();
    // `WatchedStream` bounds the time of the head, because hyper's timeout would also close idle
    // connections.
    builder.header_read_timeout(None).max_buf_size(HEAD_BYTES_MAX).title_case_headers(true);
    let mut connection = pin!(builder.serve_connection(io, service));

    let mut timeout_check = interval(CHECK_EVERY);
    let mut stopping = false;
    loop {
        tokio::select! {
            ended = connection.as_mut() => {
                if let Err(error) = ended {
                    tracing::debug!(%error, "a connection ended early");
                }
                return;
            }
            _ = stop.wait_for(|stop| *stop), if !stopping => {
                stopping = true;
                // An idle client has sent its whole body, so the shutdown has nothing to drain.
                if activity.phase() == ConnectionPhase::Idle {
                    activity.clear_unread_body();
                }
                connection.as_mut().graceful_shutdown();
            }
            _ = timeout_check.tick() => {
                let delays_stop = stopping && activity.phase() == ConnectionPhase::Closing;
                if activity.is_overdue() || delays_stop {
                    tracing::debug!(phase = ?activity.phase(), "a slow connection was closed");
                    return;
                }
            }
        }
    }
}

/// Returns 503 without waiting for the client. Reads an HTTP request that has already arrived, because
/// closing with unread bytes resets the connection.
fn respond_busy(stream: TcpStream) {
    let sent = stream.into_std().and_then(|mut stream| {
        let written = stream.write(BUSY)?;
        stream.shutdown(Shutdown::Write)?;
        // The read fails if the HTTP request has not arrived yet, which is harmless.
        let _ = stream.read(&mut vec![0; HEAD_BYTES_MAX]);
        Ok(written)
    });
    let error = sent.err().map(|error| error.to_string());
    tracing::debug!(error, "a connection was refused: the node has too many");
}

/// Pauses after a failed `accept`, unless the error concerns only that one connection.
async fn back_off_after(error: &io::Error) {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset, Interrupted};
    if matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset | Interrupted) {
        return;
    }
    tracing::warn!(%error, "a connection could not be accepted");
    sleep(ACCEPT_PAUSE).await;
}
