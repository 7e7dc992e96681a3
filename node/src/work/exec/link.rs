//! The unix socket between a node and the helper of one session.
//!
//! 1. The helper connects, and sends its token with the descriptors of the command's streams. Only the helper
//!    has the token, in its environment, so work of other users cannot take its place.
//! 2. The node sends one byte, and the helper starts the command.
//! 3. The helper sends the exit code when no process is left. If the node closes the socket first, the helper
//!    ends the command.

use std::{
    fs::{self, Permissions},
    io::{self, IoSlice, IoSliceMut},
    mem::MaybeUninit,
    os::{
        fd::{AsFd, AsRawFd, OwnedFd},
        unix::{fs::PermissionsExt, net},
    },
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use capstan_container::request::Invocation;
use capstan_guardian::protocol::instance::InstanceId;
use capstan_types::cluster::{ExecEnd, ExecStart, TerminalSize};
use futures::FutureExt;
use rustix::{
    fs::{Mode, OFlags},
    net::{
        RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
        SendFlags, recvmsg, sendmsg,
    },
};
use serde::{Deserialize, Serialize};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, Interest},
    net::{UnixListener, UnixStream},
    time::timeout,
};

use super::{ExecProcess, helper, streams::Streams};
use crate::work::{cell::Drivers, instance::driver::ProcessEnd};

/// The variable with the [`Invitation`], in JSON.
pub(super) const VARIABLE: &str = "CAPSTAN_EXEC";
/// The longest wait for the token of a process that has connected.
const TOKEN_WAIT_MAX: Duration = Duration::from_secs(5);
const CONTROL_BYTES: usize = rustix::cmsg_space!(ScmRights(3));

type Token = [u8; 16];

/// What a helper needs to reach its node.
#[derive(Serialize, Deserialize)]
pub(super) struct Invitation {
    directory: PathBuf,
    socket: String,
    token: Token,
    pub(super) terminal: Option<TerminalSize>,
    /// The user that the caller has named.
    pub(super) user: Option<String>,
}

/// Dropping it removes the socket.
struct Listening {
    listener: UnixListener,
    path: PathBuf,
}

/// Starts the command of a session. The error is for its caller.
pub(super) async fn start(
    drivers: Arc<dyn Drivers>,
    directory: PathBuf,
    instance: u128,
    start: ExecStart,
) -> Result<Streams, String> {
    let ExecStart { command, user, terminal, term, index: _ } = start;
    let failed = |error: io::Error| format!("cannot connect to the command: {error}");
    // The cell removes leftover files with the id of an instance.
    let socket = format!("{}-{:016x}.sock", InstanceId(instance), rand::random::<u64>());
    let directory = directory.canonicalize().map_err(failed)?;
    let invitation = Invitation { directory, socket, token: rand::random(), terminal, user: user.clone() };
    let listening = invitation.listen().map_err(failed)?;
    let json = serde_json::to_string(&invitation).map_err(|error| failed(error.into()))?;
    let process = ExecProcess {
        command,
        user,
        env: term.map(|term| ("TERM".to_owned(), term)).into_iter().collect(),
        terminal: terminal.is_some(),
        wrapper: Invocation::of_host(vec![helper::ARGUMENT.to_owned()], vec![(VARIABLE.to_owned(), json)]),
    };
    let mut helper_end = drivers.exec(instance, process).await?.end;
    let (mut helper, descriptors) = tokio::select! {
        accepted = listening.accept(invitation.token) => accepted.map_err(failed)?,
        end = &mut helper_end => return Err(reason(end)),
    };
    helper.write_u8(0).await.map_err(failed)?;
    let end = async move {
        match helper.read_u8().await {
            Ok(code) => ExecEnd::ExitCode(code),
            Err(_) => ExecEnd::Failure(reason(helper_end.await)),
        }
    };
    Streams::new(descriptors, end.boxed()).map_err(failed)
}

/// Why a helper ended without an exit code of its command.
fn reason(end: ProcessEnd) -> String {
    match end {
        ProcessEnd::Failed(reason) => reason,
        ProcessEnd::Exited { out_of_memory: true, .. } => "the instance ran out of memory".to_owned(),
        ProcessEnd::Exited { held, .. } if held.is_empty() => {
            "the command was killed, probably because its instance has ended".to_owned()
        }
        ProcessEnd::Exited { held, .. } => String::from_utf8_lossy(&held).trim().to_owned(),
    }
}

impl Invitation {
    /// The helper's side: connects, and hands over a terminal or three pipes.
    pub(super) fn follow(&self, descriptors: &[OwnedFd]) -> io::Result<net::UnixStream> {
        let node = self.at_socket(|path| net::UnixStream::connect(path))?;
        let descriptors: Vec<_> = descriptors.iter().map(AsFd::as_fd).collect();
        let mut space = [MaybeUninit::uninit(); CONTROL_BYTES];
        let mut control = SendAncillaryBuffer::new(&mut space);
        assert!(control.push(SendAncillaryMessage::ScmRights(&descriptors)), "three descriptors fit");
        sendmsg(&node, &[IoSlice::new(&self.token)], &mut control, SendFlags::NOSIGNAL)?;
        io::Read::read_exact(&mut &node, &mut [0])?;
        Ok(node)
    }

    fn listen(&self) -> io::Result<Listening> {
        let listener = self.at_socket(|path| UnixListener::bind(path))?;
        let listening = Listening { listener, path: self.directory.join(&self.socket) };
        // The helper may run as any user.
        fs::set_permissions(&listening.path, Permissions::from_mode(0o666))?;
        Ok(listening)
    }

    /// The path of a socket has at most 107 bytes, so it leads through a descriptor of the directory.
    fn at_socket<T>(&self, open: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
        let directory = rustix::fs::open(&self.directory, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
        open(Path::new(&format!("/proc/self/fd/{}/{}", directory.as_raw_fd(), self.socket)))
    }
}

impl Listening {
    /// Ignores processes without the token.
    async fn accept(self, token: Token) -> io::Result<(UnixStream, Vec<OwnedFd>)> {
        loop {
            let (peer, _) = self.listener.accept().await?;
            let received = peer.async_io(Interest::READABLE, || receive(&peer));
            if let Ok(Ok((given, descriptors))) = timeout(TOKEN_WAIT_MAX, received).await
                && u128::from_ne_bytes(given) == u128::from_ne_bytes(token)
            {
                return Ok((peer, descriptors));
            }
        }
    }
}

impl Drop for Listening {
    fn drop(&mut self) {
        // The end of the instance may have removed it.
        let _ = fs::remove_file(&self.path);
    }
}

fn receive(peer: &UnixStream) -> io::Result<(Token, Vec<OwnedFd>)> {
    let (mut token, mut space) = (Token::default(), [MaybeUninit::uninit(); CONTROL_BYTES]);
    let mut control = RecvAncillaryBuffer::new(&mut space);
    recvmsg(peer, &mut [IoSliceMut::new(&mut token)], &mut control, RecvFlags::CMSG_CLOEXEC)?;
    let descriptors = match control.drain().next() {
        Some(RecvAncillaryMessage::ScmRights(descriptors)) => descriptors.collect(),
        _ => Vec::new(),
    };
    Ok((token, descriptors))
}

#[cfg(test)]
mod tests {
    use tokio::task::spawn_blocking;

    use super::*;

    #[tokio::test]
    async fn only_the_process_with_the_token_is_accepted() {
        let top = tempfile::tempdir().unwrap();
        let directory = top.path().join("long".repeat(40));
        fs::create_dir(&directory).unwrap();
        let with = |token| Invitation {
            directory: directory.clone(),
            socket: "s".to_owned(),
            token,
            terminal: None,
            user: None,
        };
        let follow = |invitation: Invitation| {
            spawn_blocking(move || invitation.follow(&[io::pipe()?.0.into()]).map(drop))
        };
        let accepting = tokio::spawn(with([1; 16]).listen().unwrap().accept([1; 16]));
        assert!(follow(with([2; 16])).await.unwrap().is_err());

        let following = follow(with([1; 16]));
        let (mut helper, descriptors) = accepting.await.unwrap().unwrap();
        helper.write_u8(0).await.unwrap();
        following.await.unwrap().unwrap();
        assert_eq!(descriptors.len(), 1);
    }
}
