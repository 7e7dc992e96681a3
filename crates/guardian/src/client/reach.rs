//! Connects to a guardian that runs as a service.

use std::{
    io::{self, Write},
    os::unix::net::UnixStream,
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};

use nix::{
    sys::socket::{getsockopt, sockopt::PeerCredentials},
    unistd::Pid,
};

use super::launch::Guardian;
use crate::{
    environment, processes,
    protocol::hello::{HelloReply, ProgramId},
    socket,
};

/// The longest wait for a response. The guardian first ends the jobs of an earlier node, and may have to
/// continue with a new binary.
const RESPONSE_MAX: Duration = Duration::from_secs(30);
/// The time for a guardian to return after a crash, which leaves its socket behind. A supervisor may start
/// the node first. With a guardian of its own, the node would then keep the service from starting.
const RESTART_WAIT_MAX: Duration = Duration::from_secs(5);
/// The time between two attempts to connect while the guardian starts again.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The reason that a service cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ServiceError {
    #[error("cannot use the guardian at {}: {source}", path.display())]
    Socket { path: PathBuf, source: io::Error },
    /// The text has the remedy.
    #[error("the guardian at {} refuses this node: {reason}", path.display())]
    Refused { path: PathBuf, reason: String },
    #[error(
        "the guardian at {} has not responded for {} s: stop the other node that uses this directory, or run \
         systemctl restart capstan-guardian",
        path.display(), RESPONSE_MAX.as_secs()
    )]
    Silent { path: PathBuf },
}

impl Guardian {
    /// Whether an earlier incarnation of the node in this process started the guardian. It then has no child handle
    /// here, like a service, but its environment names a node.
    pub fn is_inherited(&self) -> bool {
        let is_of_node = |pid| processes::variable(Pid::from_raw(pid), environment::GUARDIAN_OF).is_some();
        self.process.is_none()
            && getsockopt(&self.socket, PeerCredentials).is_ok_and(|peer| is_of_node(peer.pid()))
    }

    /// Connects to the service of a data directory; `None` if there is none. When this returns, the jobs of
    /// earlier nodes have ended, unless they have a grace period. Blocks for up to 30 seconds, usually for
    /// milliseconds.
    ///
    /// # Errors
    /// The service cannot serve this node.
    pub fn reach(data: &Path) -> Result<Option<Self>, ServiceError> {
        Self::reach_as(Path::new("/proc/self/exe"), data)
    }

    /// The same for a caller that gives the binary of the node, such as a test.
    ///
    /// # Errors
    /// As [`Guardian::reach`].
    pub fn reach_as(program: &Path, data: &Path) -> Result<Option<Self>, ServiceError> {
        Self::reach_within(RESTART_WAIT_MAX, program, data)
    }

    /// Connects to the service of a data directory, and retries while it restarts. Returns `None` if there is no
    /// socket, or if nothing has listened on it for `restart_wait_max`.
    fn reach_within(
        restart_wait_max: Duration,
        program: &Path,
        data: &Path,
    ) -> Result<Option<Self>, ServiceError> {
        let path = data.join(socket::SOCKET_FILE);
        let socket_error = |source| ServiceError::Socket { path: path.clone(), source };
        let data = data.canonicalize().map_err(socket_error)?;
        let program = ProgramId::at(program).map_err(socket_error)?;
        let began = Instant::now();
        let deadline = began + RESPONSE_MAX;
        // Once a service has accepted a connection, keep retrying even if it does not listen for a moment.
        let mut has_connected = false;
        while Instant::now() < deadline {
            match greet(&data, program, deadline, &mut has_connected) {
                Ok((socket, HelloReply::Ready)) => return Ok(Some(Self { socket, process: None, data })),
                Ok((_, HelloReply::Refused(reason))) => return Err(ServiceError::Refused { path, reason }),
                Err(error) => match error.kind() {
                    io::ErrorKind::NotFound if !has_connected => return Ok(None),
                    io::ErrorKind::ConnectionRefused
                        if !has_connected && began.elapsed() >= restart_wait_max =>
                    {
                        return Ok(None);
                    }
                    // The guardian has ended, or starts again with the binary of this node.
                    io::ErrorKind::NotFound
                    | io::ErrorKind::ConnectionRefused
                    | io::ErrorKind::ConnectionReset
                    | io::ErrorKind::BrokenPipe
                    | io::ErrorKind::UnexpectedEof => thread::sleep(POLL_INTERVAL),
                    // The read has timed out.
                    io::ErrorKind::WouldBlock => break,
                    _ => return Err(socket_error(error)),
                },
            }
        }
        Err(ServiceError::Silent { path })
    }
}

/// Connects, and waits for the response to a greeting. Sets `is_connected` when a guardian listens.
fn greet(
    data: &Path,
    program: ProgramId,
    deadline: Instant,
    is_connected: &mut bool,
) -> io::Result<(UnixStream, HelloReply)> {
    let mut socket = socket::connect(data)?;
    *is_connected = true;
    // At least 1 ms, because zero is not a valid read timeout.
    let wait = deadline.saturating_duration_since(Instant::now()).max(Duration::from_millis(1));
    socket.set_read_timeout(Some(wait))?;
    socket.write_all(&program.to_hello())?;
    let response = HelloReply::read(&socket)?;
    socket.set_read_timeout(None)?;
    Ok((socket, response))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clean_up;

    #[test]
    fn the_node_waits_a_while_for_a_service_that_has_crashed() {
        let data = tempfile::tempdir().unwrap();
        let reach = |restart_wait_max| {
            let began = Instant::now();
            let reached = Guardian::reach_within(restart_wait_max, Path::new("/proc/self/exe"), data.path());
            assert!(reached.unwrap().is_none());
            began.elapsed()
        };
        assert!(reach(RESPONSE_MAX) < RESPONSE_MAX, "without a socket, the node does not wait");
        drop(socket::listen(data.path()).unwrap());
        let restart_wait_max = Duration::from_millis(50);
        assert!(reach(restart_wait_max) >= restart_wait_max);
        clean_up(data.path()).unwrap();
        assert!(
            reach(RESPONSE_MAX) < RESPONSE_MAX,
            "`clean_up` removes the socket, so the node does not wait"
        );
    }
}
