//! Passes open files to the binary that replaces this one in the same process.
//!
//! The files travel as messages in a socket, which is the only descriptor that the new binary inherits. So
//! no descriptor loses its mark that closes it in other programs, and a keeper can never inherit one. Locks,
//! pipes and sockets stay the same: the kernel counts a file in a message like an open one.

use std::{
    io,
    os::{
        fd::{BorrowedFd, OwnedFd},
        unix::net::UnixStream,
    },
};

use capstan_os::socket_files::{self, FILES_MAX};
use serde::{Deserialize, Serialize};

/// The index of a file descriptor among those passed to the new binary in a live upgrade.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Handle(u32);

/// The files to hand over.
#[derive(Debug, Default)]
pub(crate) struct OutgoingFiles<'a>(Vec<BorrowedFd<'a>>);

/// The files that this binary got.
#[derive(Debug)]
pub(crate) struct InheritedFiles(Vec<Option<OwnedFd>>);

impl<'a> OutgoingFiles<'a> {
    pub(crate) fn add(&mut self, file: BorrowedFd<'a>) -> Handle {
        self.0.push(file);
        Handle(u32::try_from(self.0.len() - 1).expect("a process has fewer open files"))
    }

    /// Puts all files into a socket. The other end gets them with [`InheritedFiles::of`], even if `socket` is
    /// closed by then.
    ///
    /// # Errors
    /// The kernel refuses so many files at once. This process still has all of them.
    pub(super) fn send(&self, socket: &UnixStream) -> io::Result<()> {
        // The other end reads later, so a write to a full socket would wait for ever.
        socket.set_nonblocking(true)?;
        self.0.chunks(FILES_MAX).try_for_each(|files| socket_files::send(socket, files))
    }
}

impl InheritedFiles {
    /// Takes all files from a socket whose other end is closed.
    ///
    /// # Errors
    /// This process cannot have so many open files.
    pub(super) fn of(socket: &UnixStream) -> io::Result<Self> {
        let mut received = Vec::new();
        while let Some(files) = socket_files::receive(socket)? {
            received.extend(files.into_iter().map(Some));
        }
        Ok(Self(received))
    }

    /// Takes the file that was added last.
    pub(super) fn take_last(&mut self) -> Option<OwnedFd> {
        self.0.pop().flatten()
    }

    /// # Errors
    /// There is no such file, or it was taken before.
    pub(crate) fn take(&mut self, Handle(place): Handle) -> io::Result<OwnedFd> {
        let file = usize::try_from(place).ok().and_then(|place| self.0.get_mut(place)?.take());
        file.ok_or_else(|| io::Error::other(format!("file {place} is missing among those handed over")))
    }
}

#[cfg(test)]
mod tests {
    use std::{
        fs::File,
        io::{Read, Write, pipe},
        os::fd::AsFd,
    };

    use super::*;

    #[test]
    fn many_files_arrive_in_their_order_with_their_locks() {
        let directory = tempfile::tempdir().unwrap();
        let locked = File::create(directory.path().join("lock")).unwrap();
        locked.lock().unwrap();
        let pipes: Vec<_> = (0..FILES_MAX).map(|_| pipe().unwrap()).collect();
        let mut handed = OutgoingFiles::default();
        let handles: Vec<Handle> = pipes.iter().map(|(reader, _)| handed.add(reader.as_fd())).collect();
        let lock = handed.add(locked.as_fd());
        let (sender, receiver) = UnixStream::pair().unwrap();
        handed.send(&sender).unwrap();
        drop((sender, locked));
        let mut received = InheritedFiles::of(&receiver).unwrap();

        let other = File::open(directory.path().join("lock")).unwrap();
        let lock = received.take(lock).unwrap();
        assert!(other.try_lock().is_err(), "the lock stays while the file is open");
        drop(lock);
        other.try_lock().unwrap();
        for (number, (_, mut writer)) in pipes.into_iter().enumerate() {
            writeln!(writer, "{number}").unwrap();
            drop(writer);
            let mut text = String::new();
            File::from(received.take(handles[number]).unwrap()).read_to_string(&mut text).unwrap();
            assert_eq!(text, format!("{number}\n"));
        }
        assert!(received.take(handles[0]).is_err(), "a file has one owner");
    }
}
