//! A tun device, on which each read and each write is one IP packet.

use std::{
    fs::File,
    io::{self, Read, Write},
    os::unix::fs::OpenOptionsExt,
};

use nix::libc;
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    ioctl::{Opcode, Updater, ioctl},
};
use tokio::{
    io::{Interest, unix::AsyncFd},
    task::{coop, yield_now},
};

use super::MTU;
use crate::failure::{Context, with_remedy};

/// After reading this much, the reader lets other tasks pass it on. Otherwise their queues would overflow.
const BURST_BYTES: usize = 256 * 1024;

/// A tun device in the current runtime.
pub(super) struct Tun(AsyncFd<File>);

pub(super) fn open() -> io::Result<File> {
    let device = File::options().read(true).write(true).custom_flags(libc::O_NONBLOCK).open("/dev/net/tun");
    let remedy = "give /dev/net/tun the mode 0666, and see DeviceAllow in the guardian's unit";
    device.cannot("open /dev/net/tun").map_err(|error| with_remedy(error, remedy))
}

/// Creates a device in the network namespace of this thread.
#[expect(unsafe_code, reason = "rustix and nix have no function for this ioctl")]
pub(super) fn create(name: &str) -> io::Result<File> {
    let device = open()?;
    let flags = (libc::IFF_TUN | libc::IFF_NO_PI) as u16;
    let mut request = [0; size_of::<libc::ifreq>()];
    request[..name.len()].copy_from_slice(name.as_bytes());
    request[libc::IFNAMSIZ..][..2].copy_from_slice(&flags.to_ne_bytes());
    // SAFETY: The kernel reads and writes one `ifreq`, and `request` has that size.
    unsafe { ioctl(&device, Updater::<{ libc::TUNSETIFF as Opcode }, _>::new(&mut request)) }
        .cannot("create a tun device")?;
    Ok(device)
}

impl Tun {
    #[expect(unsafe_code, reason = "tokio has no safe way to poll a device")]
    pub(super) fn new(device: File) -> io::Result<Self> {
        // SAFETY: A `File` keeps its descriptor until it is dropped.
        Ok(Self(unsafe { AsyncFd::register_with_interest(device, Interest::READABLE) }?))
    }

    /// Whether no packet waits to be read.
    pub(super) fn is_empty(&self) -> bool {
        poll(&mut [PollFd::new(self.0.get_ref(), PollFlags::IN)], Some(&Timespec::default())) == Ok(0)
    }

    /// Calls `take` with a buffer whenever a packet is ready. `take` must [`Self::read`] the packet into the buffer,
    /// and return its length. Yields to other tasks after each burst, and returns at the first error.
    pub(super) async fn read_all(&self, mut take: impl FnMut(&mut [u8]) -> io::Result<usize>) {
        let mut buffer = vec![0; MTU];
        let mut burst_bytes = 0;
        while let Ok(length) = self.0.async_io(Interest::READABLE, |_| take(&mut buffer)).await {
            burst_bytes += length;
            if burst_bytes >= BURST_BYTES {
                burst_bytes = 0;
                yield_now().await;
            }
            coop::consume_budget().await;
        }
    }

    pub(super) fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.get_ref().read(buffer)
    }

    pub(super) fn write(&self, packet: &[u8]) {
        // Any network may lose a packet.
        let _ = self.0.get_ref().write(packet);
    }
}
