//! Receives callers at the socket of a service, one after the other, without waiting for any.

use std::{
    io::{self, Read},
    mem,
    os::{
        fd::{AsFd, BorrowedFd},
        unix::net::{UnixListener, UnixStream},
    },
    time::Duration,
};

use crate::{clock::BootTime, log::log_line, protocol::hello::HELLO_BYTES};

/// The time for a greeting. A node sends it at once.
const GREETING_MAX: Duration = Duration::from_secs(5);
/// The wait after an error, such as too many open files.
const PAUSE: Duration = Duration::from_secs(1);

/// The non-blocking Unix socket listener at which a guardian service accepts its node.
#[derive(Debug)]
pub(super) struct NodeListener {
    listener: UnixListener,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    /// The next caller can connect.
    Open,
    /// A caller has connected, and its greeting is not complete yet.
    Greeting { caller: Caller, until: BootTime },
    /// The service accepts no caller for a while after an error.
    Closed { until: BootTime },
}

/// A process that has connected to the service, with its greeting.
#[derive(Debug)]
pub(super) struct Caller {
    pub(super) socket: UnixStream,
    /// At most [`HELLO_BYTES`].
    pub(super) hello: Vec<u8>,
}

impl NodeListener {
    /// `listener` must not block.
    pub(super) fn new(listener: UnixListener) -> Self {
        Self { listener, stage: Stage::Open }
    }

    /// The descriptor to read from; `None` during a pause.
    pub(super) fn interest(&self) -> Option<BorrowedFd<'_>> {
        match &self.stage {
            Stage::Open => Some(self.listener.as_fd()),
            Stage::Greeting { caller, .. } => Some(caller.socket.as_fd()),
            Stage::Closed { .. } => None,
        }
    }

    /// When [`NodeListener::tick`] has something to do.
    pub(super) fn due_at(&self) -> Option<BootTime> {
        match self.stage {
            Stage::Open => None,
            Stage::Greeting { until, .. } | Stage::Closed { until } => Some(until),
        }
    }

    /// Ends a greeting that takes too long, or a pause.
    pub(super) fn tick(&mut self, now: BootTime) {
        if self.due_at().is_some_and(|at| at <= now) {
            self.stage = Stage::Open;
        }
    }

    /// Accepts a caller or reads more of its greeting, without waiting. Returns the caller when its greeting
    /// is complete.
    pub(super) fn receive(&mut self, now: BootTime) -> Option<Caller> {
        let (mut caller, until) = match mem::replace(&mut self.stage, Stage::Open) {
            Stage::Open => match self.accept() {
                Ok(caller) => (caller, now.after(GREETING_MAX)),
                // The caller has hung up already.
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return None,
                Err(error) => {
                    log_line(format_args!("cannot accept a node: {error}"));
                    self.stage = Stage::Closed { until: now.after(PAUSE) };
                    return None;
                }
            },
            Stage::Greeting { caller, until } => (caller, until),
            closed @ Stage::Closed { .. } => {
                self.stage = closed;
                return None;
            }
        };

        // An error means that the caller has hung up.
        let is_greeting_complete = caller.read().ok()?;
        if is_greeting_complete {
            return Some(caller);
        }
        self.stage = Stage::Greeting { caller, until };
        None
    }

    fn accept(&self) -> io::Result<Caller> {
        let (socket, _) = self.listener.accept()?;
        socket.set_nonblocking(true)?;
        Ok(Caller { socket, hello: Vec::new() })
    }
}

impl AsFd for NodeListener {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.listener.as_fd()
    }
}

impl Caller {
    /// Reads no more than the greeting. Returns whether it is complete.
    fn read(&mut self) -> io::Result<bool> {
        let mut buffer = [0; HELLO_BYTES];
        while self.hello.len() < HELLO_BYTES {
            let missing = HELLO_BYTES - self.hello.len();
            match self.socket.read(&mut buffer[..missing]) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(count) => self.hello.extend_from_slice(&buffer[..count]),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;
    use crate::socket;

    #[test]
    fn callers_are_received_in_turn_and_slow_ones_do_not_block_the_door() {
        let data = tempfile::tempdir().unwrap();
        let mut node_listener = NodeListener::new(socket::listen(data.path()).unwrap());
        let now = BootTime(7);
        assert!(node_listener.receive(now).is_none(), "no node has connected");
        let mut first = socket::connect(data.path()).unwrap();
        let mut second = socket::connect(data.path()).unwrap();
        second.write_all(&[2; HELLO_BYTES + 5]).unwrap();
        first.write_all(&[1; HELLO_BYTES - 1]).unwrap();
        assert!(node_listener.receive(now).is_none(), "the greeting is incomplete");
        first.write_all(&[1]).unwrap();
        assert_eq!(node_listener.receive(now).unwrap().hello, [1; HELLO_BYTES]);
        let mut caller = node_listener.receive(now).unwrap();
        assert_eq!(caller.hello, [2; HELLO_BYTES]);
        let mut rest = [0; 9];
        assert_eq!(caller.socket.read(&mut rest).unwrap(), 5, "the bytes after the greeting are left");

        let _silent = socket::connect(data.path()).unwrap();
        let mut last = socket::connect(data.path()).unwrap();
        last.write_all(&[3; HELLO_BYTES]).unwrap();
        assert!(node_listener.receive(now).is_none());
        let late = node_listener.due_at().unwrap();
        node_listener.tick(now);
        assert_eq!(node_listener.due_at(), Some(late));
        node_listener.tick(late);
        assert_eq!(node_listener.receive(late).unwrap().hello, [3; HELLO_BYTES]);
    }
}
