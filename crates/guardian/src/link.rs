//! The guardian's end of the socket. Neither reading nor writing waits.

use std::{
    io::{self, Read, Write},
    os::{
        fd::{AsFd, BorrowedFd},
        unix::net::UnixStream,
    },
};

use nix::poll::PollFlags;

use crate::protocol::{
    ToGuardian, ToNode,
    frame::{self, FrameError, Inbox},
};

/// The most bytes to read before processes get their turn.
const RECEIVE_TURN_BYTES: usize = 1024 * 1024;

/// The socket to the node, and its buffers.
///
/// If the node stops reading, the messages to send stay bounded: one end for each process that the node has
/// started, and one response for each question that it has asked.
#[derive(Debug)]
pub(crate) struct Link {
    socket: UnixStream,
    inbox: Inbox<ToGuardian>,
    outbox: Vec<u8>,
    sent: usize,
    closed: bool,
}

impl Link {
    /// Takes over a connected socket.
    ///
    /// # Errors
    /// It cannot be made non-blocking.
    pub(crate) fn new(socket: UnixStream) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        Ok(Self { socket, inbox: Inbox::default(), outbox: Vec::new(), sent: 0, closed: false })
    }

    /// Whether the node is gone: it closed its end, died, or sent bytes that are not a message.
    pub(crate) fn is_closed(&self) -> bool {
        self.closed
    }

    /// The events to wait for; `None` if the node is gone.
    pub(crate) fn interest(&self) -> Option<(BorrowedFd<'_>, PollFlags)> {
        let mut flags = PollFlags::POLLIN;
        flags.set(PollFlags::POLLOUT, self.sent < self.outbox.len());
        (!self.closed).then(|| (self.socket.as_fd(), flags))
    }

    /// Queues a message, and sends as much as possible now.
    pub(crate) fn send(&mut self, message: &ToNode) {
        frame::encode(message, &mut self.outbox).expect("reports are smaller than a frame");
        self.flush();
    }

    /// Sends as much as possible without waiting.
    pub(crate) fn flush(&mut self) {
        while !self.closed && self.sent < self.outbox.len() {
            match self.socket.write(&self.outbox[self.sent..]) {
                Ok(count) => self.sent += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(_) => self.closed = true,
            }
        }
        self.outbox.clear();
        self.sent = 0;
    }

    /// Reads without waiting, and returns the complete messages, also those before the end of the socket.
    ///
    /// # Errors
    /// The node sent bytes that are not a message. The link is closed then.
    pub(crate) fn receive(&mut self, buffer: &mut [u8]) -> Result<Vec<ToGuardian>, FrameError> {
        let mut messages = Vec::new();
        let mut bytes_read = 0;
        while !self.closed && bytes_read < RECEIVE_TURN_BYTES {
            match self.socket.read(buffer) {
                Ok(0) => self.closed = true,
                Ok(count) => {
                    bytes_read += count;
                    self.inbox.extend(&buffer[..count]);
                    while let Some(message) = self.inbox.take().inspect_err(|_| self.closed = true)? {
                        messages.push(message);
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(_) => self.closed = true,
            }
        }
        Ok(messages)
    }
}
