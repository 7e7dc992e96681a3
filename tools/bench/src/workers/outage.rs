//! A network between workers and servers that can fail. Its connections then hang until one end closes them.

use std::{
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll},
};

use capstan_model::cluster::members::KeyHash;
use capstan_node::net::{gateway::Stream, peer::workers::TlsDialer, worker::connection::Dialer};
use futures::future::{BoxFuture, FutureExt, pending};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Counts its failures and repairs, so it works while the count is even.
#[derive(Debug, Clone, Default)]
pub(super) struct Network(Arc<AtomicU64>);

pub(super) struct FaultyDialer(pub(super) Network, pub(super) TlsDialer);

/// Works until the next failure of its network.
struct Connection {
    stream: Box<dyn Stream>,
    network: Network,
    changes_at_dial: u64,
}

impl Network {
    /// Fails a working network, and repairs a failed one.
    pub(super) fn toggle(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    fn changes(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

impl Dialer for FaultyDialer {
    fn dial(&self, address: &str) -> BoxFuture<'static, io::Result<(Box<dyn Stream>, KeyHash)>> {
        let Self(network, dialer) = self;
        let network = network.clone();
        let changes_at_dial = network.changes();
        // Failures and repairs alternate, so an odd count means that the network is down. A dial then hangs.
        let is_down = changes_at_dial % 2 == 1;
        if is_down {
            return pending().boxed();
        }
        let dialed = dialer.dial(address);
        async move {
            let (stream, key) = dialed.await?;
            Ok((Box::new(Connection { stream, network, changes_at_dial }) as Box<dyn Stream>, key))
        }
        .boxed()
    }
}

impl Connection {
    /// Polls the stream, or hangs for ever if the network has failed since the dial.
    fn poll<T>(&mut self, poll: impl FnOnce(Pin<&mut Box<dyn Stream>>) -> Poll<T>) -> Poll<T> {
        if self.network.changes() == self.changes_at_dial {
            poll(Pin::new(&mut self.stream))
        } else {
            Poll::Pending
        }
    }
}

impl AsyncRead for Connection {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.get_mut().poll(|stream| stream.poll_read(cx, buf))
    }
}

impl AsyncWrite for Connection {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.get_mut().poll(|stream| stream.poll_write(cx, buf))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().poll(|stream| stream.poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().poll(|stream| stream.poll_shutdown(cx))
    }
}
