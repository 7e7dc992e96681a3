//! Slow links between servers on loopback: TCP relays that delay bytes and limit their rate.
//!
//! Each direction between two servers has the full rate, which all their connections share. A relay loses
//! nothing, and does not delay TCP's handshake. Tokio's timers have a resolution of 1 ms and round up, so a
//! round trip takes 1 to 3 ms longer than configured. [`Network::measure_round_trip_ms`] returns the real time.

use std::{
    collections::BTreeMap,
    io,
    net::{Ipv4Addr, SocketAddr, SocketAddrV4},
    sync::Arc,
    thread,
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    runtime::{self, Handle},
    sync::{Mutex, mpsc, oneshot},
    time::{Instant, sleep_until},
};

use crate::report::{median, ms};

/// A free port on loopback.
pub(crate) const ANY_PORT: SocketAddr = SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0));
/// Small, so that a large message does not block the other connections of its link for long.
const CHUNK_BYTES: usize = 4_096;
/// Bounds the bytes in flight in each direction of a connection to 16 MiB.
const CHUNKS_MAX: usize = 4_096;
/// How far a connection may reserve its link ahead. Longer than a late timer, so that the link stays busy.
const BACKLOG_MAX: Duration = Duration::from_millis(5);
const PROBES: usize = 15;

#[derive(Debug, Clone, Copy, clap::Args)]
pub(crate) struct LinkArgs {
    /// Round trip between the servers, in milliseconds; also reports the round trips for each write
    #[arg(long, value_name = "MS", value_parser = clap::value_parser!(u32).range(1..=300))]
    pub(crate) delay: Option<u32>,
    /// Rate of each direction between two servers, in Mbit/s
    #[arg(long, value_name = "MBIT", value_parser = clap::value_parser!(u32).range(1..=1_000))]
    rate: Option<u32>,
}

impl LinkArgs {
    pub(crate) fn needs_relays(self) -> bool {
        self.delay.is_some() || self.rate.is_some()
    }

    fn one_way_delay(self) -> Duration {
        Duration::from_millis(self.delay.unwrap_or(0).into()) / 2
    }

    fn time_to_send(self, bytes: usize) -> Duration {
        let Some(mbit) = self.rate else { return Duration::ZERO };
        Duration::from_nanos(bytes as u64 * 8_000 / u64::from(mbit))
    }
}

/// The indexes of the sending and the receiving server. `None` is a dialer that did not identify itself.
type Direction = (Option<usize>, Option<usize>);

struct Links {
    args: LinkArgs,
    busy_until: Mutex<BTreeMap<Direction, Instant>>,
}

/// The relays of one cluster. They have their own thread, so that the load does not delay them.
pub(crate) struct Network {
    links: Arc<Links>,
    runtime: Handle,
    /// Dropping it ends the thread.
    _stop: oneshot::Sender<()>,
}

impl Network {
    pub(crate) fn start(args: LinkArgs) -> io::Result<Self> {
        let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let (stop, stopped) = oneshot::channel();
        // The relays run on their own thread, which ends when `stop` is dropped.
        thread::spawn(move || runtime.block_on(stopped));
        let links = Arc::new(Links { args, busy_until: Mutex::default() });
        Ok(Self { links, runtime: handle, _stop: stop })
    }

    /// Relays connections from `listen` to `target`, the address of `server`, and returns the bound address.
    /// `find_dialer` receives the first bytes of a connection, and returns the server that has opened it.
    pub(crate) fn relay(
        &self,
        listen: SocketAddr,
        target: SocketAddr,
        server: usize,
        find_dialer: impl Fn(&[u8]) -> Option<usize> + Copy + Send + 'static,
    ) -> io::Result<SocketAddr> {
        let listener = std::net::TcpListener::bind(listen)?;
        listener.set_nonblocking(true)?;
        let address = listener.local_addr()?;
        // `from_std` registers the listener with the current runtime, which must be that of the relays.
        let _context = self.runtime.enter();
        let listener = TcpListener::from_std(listener)?;
        let links = Arc::clone(&self.links);
        self.runtime.spawn(async move {
            while let Ok((inbound, _)) = listener.accept().await {
                let links = Arc::clone(&links);
                // An error closes the connection, and its server dials again.
                tokio::spawn(async move {
                    let mut first = [0; CHUNK_BYTES];
                    let bytes = inbound.peek(&mut first).await?;
                    let dialer = find_dialer(&first[..bytes]);
                    let outbound = TcpStream::connect(target).await?;
                    links.relay_connection(inbound, outbound, (dialer, Some(server))).await
                });
            }
        });
        Ok(address)
    }

    /// The median round trip of one byte through an idle relay.
    pub(crate) async fn measure_round_trip_ms(args: LinkArgs) -> io::Result<f64> {
        let network = Self::start(args)?;
        let listener = TcpListener::bind(ANY_PORT).await?;
        let server_index = 0;
        let relay = network.relay(ANY_PORT, listener.local_addr()?, server_index, |_| None)?;
        // The relay connects to its target only after the first byte.
        let mut near = TcpStream::connect(relay).await?;
        near.write_u8(0).await?;
        let (mut far, _) = listener.accept().await?;
        far.read_u8().await?;

        let mut times = Vec::new();
        for _ in 0..PROBES {
            let begun = Instant::now();
            far.write_u8(0).await?;
            near.read_u8().await?;
            near.write_u8(0).await?;
            far.read_u8().await?;
            times.push(ms(begun.elapsed()));
        }
        Ok(median(times))
    }
}

impl Links {
    async fn relay_connection(
        &self,
        mut inbound: TcpStream,
        mut outbound: TcpStream,
        (dialer, server): Direction,
    ) -> io::Result<()> {
        inbound.set_nodelay(true)?;
        outbound.set_nodelay(true)?;
        let (from_dialer, to_dialer) = inbound.split();
        let (from_server, to_server) = outbound.split();
        let requests = self.forward(from_dialer, to_server, (dialer, server));
        let responses = self.forward(from_server, to_dialer, (server, dialer));
        tokio::try_join!(requests, responses).map(drop)
    }

    /// Copies one direction of a connection. It keeps reading while earlier chunks are in flight.
    async fn forward(
        &self,
        mut source: impl AsyncRead + Unpin,
        mut sink: impl AsyncWrite + Unpin,
        direction: Direction,
    ) -> io::Result<()> {
        let (sender, mut in_flight) = mpsc::channel(CHUNKS_MAX);
        let send = async move {
            loop {
                let mut chunk = Vec::with_capacity(CHUNK_BYTES);
                if source.read_buf(&mut chunk).await? == 0 {
                    return Ok(());
                }
                let sent = self.reserve(direction, chunk.len()).await;
                let arrival = sent + self.args.one_way_delay();
                sender.send((arrival, chunk)).await.map_err(io::Error::other)?;
                // Pause reading until the backlog of the link is short again.
                sleep_until(sent - BACKLOG_MAX).await;
            }
        };
        let deliver = async {
            while let Some((arrival, chunk)) = in_flight.recv().await {
                sleep_until(arrival).await;
                sink.write_all(&chunk).await?;
            }
            sink.shutdown().await
        };
        tokio::try_join!(send, deliver).map(drop)
    }

    /// Queues bytes on a link, and returns when the last of them leaves the sender.
    async fn reserve(&self, direction: Direction, bytes: usize) -> Instant {
        let mut links = self.busy_until.lock().await;
        let now = Instant::now();
        let busy_until = links.entry(direction).or_insert(now);
        *busy_until = now.max(*busy_until) + self.args.time_to_send(bytes);
        *busy_until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends 100,000 bytes over one connection, and returns the virtual milliseconds until all have arrived.
    async fn transfer(links: &Links, from: usize, to: usize) -> u128 {
        let sent: Vec<u8> = (0..=250).cycle().take(100_000).collect();
        let mut received = Vec::new();
        let begun = Instant::now();
        links.forward(sent.as_slice(), &mut received, (Some(from), Some(to))).await.unwrap();
        assert!(received == sent, "the bytes arrive in order");
        begun.elapsed().as_millis()
    }

    fn links(delay: Option<u32>, rate: Option<u32>) -> Links {
        Links { args: LinkArgs { delay, rate }, busy_until: Mutex::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn all_chunks_together_take_half_a_round_trip() {
        assert_eq!(transfer(&links(Some(80), None), 0, 1).await, 40);
    }

    #[tokio::test(start_paused = true)]
    async fn only_connections_of_the_same_direction_share_the_rate() {
        let links = links(Some(80), Some(8));
        let (first, second, back, other) = tokio::join!(
            transfer(&links, 0, 1),
            transfer(&links, 0, 1),
            transfer(&links, 1, 0),
            transfer(&links, 0, 2),
        );
        assert_eq!((first.max(second), back, other), (240, 140, 140));
    }
}
