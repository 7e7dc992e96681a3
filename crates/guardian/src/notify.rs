//! Messages to a supervisor, such as systemd: sd_notify(3). Guardians and nodes send them.

use std::{
    env,
    ffi::OsStr,
    io,
    os::{
        linux::net::SocketAddrExt,
        unix::{
            ffi::OsStrExt,
            net::{SocketAddr, UnixDatagram},
        },
    },
    time::Duration,
};

/// The time limit of a message, which waits if the supervisor does not read.
const SEND_MAX: Duration = Duration::from_secs(1);

/// The supervisor of this process. Without one, messages have no effect.
#[derive(Debug, Clone, Default)]
pub struct Supervisor(Option<SocketAddr>);

impl Supervisor {
    /// Reads the variable that a supervisor sets. Fails if it names no socket.
    pub fn of_environment() -> io::Result<Self> {
        let name = env::var_os("NOTIFY_SOCKET").filter(|name| !name.is_empty());
        name.map_or(Ok(Self(None)), |name| Self::at(&name))
    }

    /// Returns the supervisor that listens on the socket `name`. A leading `@` means an abstract socket name instead of
    /// a path.
    pub fn at(name: &OsStr) -> io::Result<Self> {
        let address = match name.as_bytes() {
            [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
            _ => SocketAddr::from_pathname(name)?,
        };
        Ok(Self(Some(address)))
    }

    /// Whether there is one.
    pub fn exists(&self) -> bool {
        self.0.is_some()
    }

    pub fn send(&self, message: &str) -> io::Result<()> {
        let Some(address) = &self.0 else { return Ok(()) };
        let socket = UnixDatagram::unbound()?;
        socket.set_write_timeout(Some(SEND_MAX))?;
        socket.send_to_addr(message.as_bytes(), address)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_kinds_of_sockets_get_the_message() {
        let directory = tempfile::tempdir().unwrap();
        let hidden = format!("@capstan-guardian-test-{}", std::process::id());
        for name in [directory.path().join("notify").as_os_str(), OsStr::new(&hidden)] {
            let address = match name.as_bytes() {
                [b'@', name @ ..] => SocketAddr::from_abstract_name(name).unwrap(),
                _ => SocketAddr::from_pathname(name).unwrap(),
            };
            let supervisor = UnixDatagram::bind_addr(&address).unwrap();
            Supervisor::at(name).unwrap().send("READY=1").unwrap();
            let mut message = [0; 20];
            let length = supervisor.recv(&mut message).unwrap();
            assert_eq!(&message[..length], b"READY=1");
        }
        Supervisor::default().send("READY=1").unwrap();
    }
}
