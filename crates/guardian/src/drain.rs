//! Reads a pipe to its end.

use std::{
    fs::File,
    io::{self, Read},
    os::fd::{AsFd, BorrowedFd, OwnedFd},
};

use nix::fcntl::{FcntlArg, OFlag, fcntl};

/// The most bytes to read from one pipe before the next pipe gets its turn.
const READ_TURN_BYTES: usize = 256 * 1024;

/// Receives the bytes of a pipe.
pub(crate) trait Sink {
    fn push(&mut self, read: &[u8]);
}

/// The reading end of a pipe, and the receiver of its bytes.
#[derive(Debug, Default)]
pub(crate) struct Drain<S> {
    pipe: Option<File>,
    sink: S,
}

impl<S: Sink> Drain<S> {
    pub(crate) fn new(pipe: OwnedFd, sink: S) -> Self {
        Self::resume(Some(pipe), sink)
    }

    /// Continues to read a pipe; `None` if its end is read.
    pub(crate) fn resume(pipe: Option<OwnedFd>, sink: S) -> Self {
        Self { pipe: pipe.map(into_nonblocking), sink }
    }

    /// The pipe, until its end is read.
    pub(crate) fn pipe(&self) -> Option<BorrowedFd<'_>> {
        self.pipe.as_ref().map(AsFd::as_fd)
    }

    /// Whether the pipe may have more bytes.
    pub(crate) fn is_open(&self) -> bool {
        self.pipe.is_some()
    }

    /// Reads without waiting, at most [`READ_TURN_BYTES`]. Closes the pipe at its end.
    pub(crate) fn read(&mut self, buffer: &mut [u8]) {
        let Some(pipe) = &mut self.pipe else { return };
        let mut bytes_read = 0;
        while bytes_read < READ_TURN_BYTES {
            match pipe.read(buffer) {
                Ok(0) => {
                    self.pipe = None;
                    return;
                }
                Ok(count) => {
                    self.sink.push(&buffer[..count]);
                    bytes_read += count;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(_) => {
                    self.pipe = None;
                    return;
                }
            }
        }
    }

    pub(crate) fn sink(&self) -> &S {
        &self.sink
    }

    pub(crate) fn sink_mut(&mut self) -> &mut S {
        &mut self.sink
    }

    pub(crate) fn into_sink(self) -> S {
        self.sink
    }
}

/// Makes a pipe non-blocking.
pub(crate) fn into_nonblocking(pipe: OwnedFd) -> File {
    fcntl(&pipe, FcntlArg::F_SETFL(OFlag::O_NONBLOCK)).expect("an open pipe can be made non-blocking");
    File::from(pipe)
}
