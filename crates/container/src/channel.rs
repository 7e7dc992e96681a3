//! Messages and file descriptors over a Unix socket. A message is JSON after its length.

use std::{
    io::{self, Read, Write},
    os::{
        fd::{AsFd, OwnedFd},
        unix::net::UnixStream,
    },
};

use capstan_os::socket_files;
use serde::{Serialize, de::DeserializeOwned};

pub(crate) fn send(mut socket: &UnixStream, message: &impl Serialize) -> io::Result<()> {
    let json = serde_json::to_vec(message)?;
    socket.write_all(&[&(json.len() as u64).to_be_bytes(), &*json].concat())
}

pub(crate) fn receive<T: DeserializeOwned>(mut socket: &UnixStream) -> io::Result<T> {
    let mut length = [0; 8];
    let mut json = Vec::new();
    socket.read_exact(&mut length)?;
    socket.take(u64::from_be_bytes(length)).read_to_end(&mut json)?;
    Ok(serde_json::from_slice(&json)?)
}

pub(crate) fn send_fd(socket: &UnixStream, fd: impl AsFd) -> io::Result<()> {
    socket_files::send(socket, &[fd.as_fd()])
}

pub(crate) fn receive_fd(socket: &UnixStream) -> io::Result<OwnedFd> {
    let fd = socket_files::receive(socket)?.and_then(|mut files| files.pop());
    fd.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
}
