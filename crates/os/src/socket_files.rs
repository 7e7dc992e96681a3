//! Passes open files through a socket (`SCM_RIGHTS` in unix(7)).

use std::{
    io::{self, IoSlice, IoSliceMut},
    mem::MaybeUninit,
    os::fd::{AsFd, BorrowedFd, OwnedFd},
};

use rustix::{
    io::retry_on_intr,
    net::{
        RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, ReturnFlags, SendAncillaryBuffer,
        SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
    },
};

/// The most files in one message. Linux allows 253.
pub const FILES_MAX: usize = 250;
const SPACE: usize = rustix::cmsg_space!(ScmRights(FILES_MAX));

/// Sends up to [`FILES_MAX`] files as one message of one byte.
///
/// # Errors
/// The other end is closed.
pub fn send(socket: impl AsFd, files: &[BorrowedFd<'_>]) -> io::Result<()> {
    let mut space = [MaybeUninit::uninit(); SPACE];
    let mut control = SendAncillaryBuffer::new(&mut space);
    assert!(control.push(SendAncillaryMessage::ScmRights(files)), "the files fit the space");
    retry_on_intr(|| sendmsg(&socket, &[IoSlice::new(&[0])], &mut control, SendFlags::NOSIGNAL))?;
    Ok(())
}

/// The files of the next message; `None` if the other end is closed. Other programs do not inherit them.
///
/// # Errors
/// The socket has failed, or this process may open no more files.
pub fn receive(socket: impl AsFd) -> io::Result<Option<Vec<OwnedFd>>> {
    let mut space = [MaybeUninit::uninit(); SPACE];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let message = retry_on_intr(|| {
        recvmsg(&socket, &mut [IoSliceMut::new(&mut [0])], &mut control, RecvFlags::CMSG_CLOEXEC)
    })?;
    if message.flags.contains(ReturnFlags::CTRUNC) {
        return Err(io::Error::other("the limit of open files is too low for the files handed over"));
    }
    let mut received = Vec::new();
    for message in control.drain() {
        if let RecvAncillaryMessage::ScmRights(files) = message {
            received.extend(files);
        }
    }
    let is_closed = message.bytes == 0;
    Ok(if is_closed { None } else { Some(received) })
}
