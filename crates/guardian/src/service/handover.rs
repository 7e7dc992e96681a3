//! Passes open files to the program that replaces this one in the same process.
//!
//! The files travel as messages in a socket, which is the only descriptor that the new program inherits. So
//! no descriptor loses its mark that closes it in other programs, and a keeper can never inherit one. Locks,
//! pipes and sockets stay the same: the kernel counts a file in a message like an open one.

use std::{
    io::{self, IoSlice, IoSliceMut},
    mem::MaybeUninit,
    os::{
        fd::{BorrowedFd, OwnedFd},
        unix::net::UnixStream,
    },
};

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, ReturnFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use serde::{Deserialize, Serialize};

/// The most files in one message. Linux allows 253.
const FILES_MAX: usize = 250;
const SPACE: usize = rustix::cmsg_space!(ScmRights(FILES_MAX));

/// The place of a file in the order in which the new program gets them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Handle(u32);

/// The files to hand over.
#[derive(Debug, Default)]
pub(crate) struct Handed<'a>(Vec<BorrowedFd<'a>>);

/// The files that this program got.
#[derive(Debug)]
pub(crate) struct Received(Vec<Option<OwnedFd>>);

impl<'a> Handed<'a> {
    pub(crate) fn add(&mut self, file: BorrowedFd<'a>) -> Handle {
        self.0.push(file);
        Handle(u32::try_from(self.0.len() - 1).expect("a process has fewer open files"))
    }

    /// Puts all files into a socket. The other end gets them with [`Received::of`], even if `socket` is
    /// closed by then.
    ///
    /// # Errors
    /// The kernel refuses so many files at once. This process still has all of them.
    pub(super) fn send(&self, socket: &UnixStream) -> io::Result<()> {
        // The other end reads later, so a write to a full socket would wait for ever.
        socket.set_nonblocking(true)?;
        for files in self.0.chunks(FILES_MAX) {
            let mut space = [MaybeUninit::uninit(); SPACE];
            let mut control = SendAncillaryBuffer::new(&mut space);
            assert!(control.push(SendAncillaryMessage::ScmRights(files)), "the files fit the space");
            sendmsg(socket, &[IoSlice::new(&[0])], &mut control, SendFlags::NOSIGNAL)?;
        }
        Ok(())
    }
}

impl Received {
    /// Takes all files from a socket whose other end is closed.
    ///
    /// # Errors
    /// This process cannot have so many open files.
    pub(super) fn of(socket: &UnixStream) -> io::Result<Self> {
        let mut received = Vec::new();
        loop {
            let mut space = [MaybeUninit::uninit(); SPACE];
            let mut control = RecvAncillaryBuffer::new(&mut space);
            let mut byte = [0];
            let message =
                recvmsg(socket, &mut [IoSliceMut::new(&mut byte)], &mut control, RecvFlags::CMSG_CLOEXEC)?;
            if message.flags.contains(ReturnFlags::CTRUNC) {
                return Err(io::Error::other("the limit of open files is too low for the files handed over"));
            }
            if message.bytes == 0 {
                return Ok(Self(received));
            }
            for message in control.drain() {
                if let RecvAncillaryMessage::ScmRights(files) = message {
                    received.extend(files.map(Some));
                }
            }
        }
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
        let folder = tempfile::tempdir().unwrap();
        let locked = File::create(folder.path().join("lock")).unwrap();
        locked.lock().unwrap();
        let pipes: Vec<_> = (0..FILES_MAX).map(|_| pipe().unwrap()).collect();
        let mut handed = Handed::default();
        let handles: Vec<Handle> = pipes.iter().map(|(reader, _)| handed.add(reader.as_fd())).collect();
        let lock = handed.add(locked.as_fd());
        let (sender, receiver) = UnixStream::pair().unwrap();
        handed.send(&sender).unwrap();
        drop((sender, locked));
        let mut received = Received::of(&receiver).unwrap();

        let other = File::open(folder.path().join("lock")).unwrap();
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
