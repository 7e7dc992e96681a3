//! The resolver of the operating system, and the file of remembered addresses in the data directory.

use std::{
    fs::File,
    io::{self, Read},
    net::ToSocketAddrs,
    path::PathBuf,
    sync::mpsc,
    thread,
};

use super::{LookupDone, ResolverBackend};
use crate::config::directory;

pub(super) const FILE: &str = "resolved-names";
/// More than a full cache takes. Only a damaged file is longer.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

pub(super) struct SystemResolver {
    /// Without a data directory, nothing is stored.
    pub(super) data: Option<PathBuf>,
}

impl ResolverBackend for SystemResolver {
    /// `getaddrinfo` cannot be cancelled. It gets its own thread, because the runtime would wait for it at a stop.
    fn look_up(&self, host: &str, done: LookupDone) {
        let host = host.to_owned();
        // The thread gets `done` only once it exists, so that a failure to start it can be reported.
        let (sender, receiver) = mpsc::channel::<LookupDone>();
        let spawned = thread::Builder::new().name("resolver".to_owned()).spawn(move || {
            let found = (host.as_str(), 0).to_socket_addrs();
            if let Ok(done) = receiver.recv() {
                done(found.map(|addresses| addresses.map(|address| address.ip()).collect()));
            }
        });
        match spawned {
            Ok(_detached) => drop(sender.send(done)),
            Err(error) => done(Err(error)),
        }
    }

    fn load(&self) -> io::Result<String> {
        let path = self.data.as_ref().map(|data| data.join(FILE));
        let Some(path) = path.filter(|path| path.is_file()) else { return Ok(String::new()) };
        let mut bytes = Vec::new();
        File::open(path)?.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    fn store(&self, content: &str) -> io::Result<()> {
        self.data.as_ref().map_or(Ok(()), |data| directory::write(data, FILE, content))
    }
}
