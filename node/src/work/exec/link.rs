//! The unix socket between a node and the helper of one session.
//!
//! 1. The helper connects, and sends its token with the descriptors of the command's streams. Only the helper
//!    has the token, in its request, so work of other users cannot take its place.
//! 2. The node sends one byte, and the helper starts the command.
//! 3. The helper sends the exit code when no process is left. If the node closes the socket first, the helper
//!    ends the command.

use std::{
    fs::{self, Permissions},
    io,
    os::{
        fd::{AsFd, OwnedFd},
        unix::{fs::PermissionsExt, net},
    },
    path::{Path, PathBuf},
    time::Duration,
};

use capstan_guardian::protocol::instance::InstanceId;
use capstan_os::{path_of, socket_files};
use capstan_types::cluster::{ExecEnd, ExecStart, TerminalSize};
use futures::future::{BoxFuture, FutureExt};
use rustix::fs::{Mode, OFlags};
use serde::{Deserialize, Serialize};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, Interest},
    net::{UnixListener, UnixStream},
    time::timeout,
};

use super::streams::ExecStreams;
use crate::work::instance::driver::{DriverError, ExecProcess, ProcessEnd};

/// The longest wait for the token of a process that has connected.
const TOKEN_WAIT_MAX: Duration = Duration::from_secs(5);

type Token = u128;

/// What the helper process of a `capstan exec` session needs to connect to its node.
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
struct ExecSocket {
    listener: UnixListener,
    path: PathBuf,
}

/// Why the command of a session did not start.
#[derive(Debug, thiserror::Error)]
pub(super) enum SessionError {
    #[error("cannot connect to the command: {0}")]
    Connect(#[from] io::Error),
    #[error(transparent)]
    Driver(#[from] DriverError),
}

/// Starts the command of a session: listens on a socket in `directory`, starts the helper with `spawn`, and receives
/// the streams of the command from it. `spawn` returns a future for the end of the helper.
pub(super) async fn start<F: Future<Output = Result<BoxFuture<'static, ProcessEnd>, DriverError>>>(
    spawn: impl FnOnce(ExecProcess) -> F,
    directory: PathBuf,
    instance: u128,
    start: ExecStart,
) -> Result<ExecStreams, SessionError> {
    let ExecStart { command, user, terminal, term, index: _ } = start;
    // The cell removes leftover files with the id of an instance.
    let socket = format!("{}-{:016x}.sock", InstanceId(instance), rand::random::<u64>());
    let directory = directory.canonicalize()?;
    let invitation = Invitation { directory, socket, token: rand::random(), terminal, user: user.clone() };
    let listening = invitation.listen()?;

    let json = serde_json::value::to_raw_value(&invitation).map_err(io::Error::from)?;
    let process = ExecProcess {
        command,
        user,
        env: term.map(|term| ("TERM".to_owned(), term)).into_iter().collect(),
        terminal: terminal.is_some(),
        invitation: json,
    };
    let mut helper_end = spawn(process).await?;
    let (mut helper, descriptors) = tokio::select! {
        accepted = listening.accept(invitation.token) => accepted?,
        end = &mut helper_end => return Err(DriverError::Process(reason(end)).into()),
    };

    // This byte tells the helper to start the command.
    helper.write_u8(0).await?;
    let end = async move {
        match helper.read_u8().await {
            Ok(code) => ExecEnd::ExitCode(code),
            Err(_) => ExecEnd::Failure(reason(helper_end.await)),
        }
    };
    Ok(ExecStreams::new(descriptors, end.boxed())?)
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
    pub(super) fn connect_to_node(&self, descriptors: &[OwnedFd]) -> io::Result<net::UnixStream> {
        let node = self.at_socket(|path| net::UnixStream::connect(path))?;
        let descriptors: Vec<_> = descriptors.iter().map(AsFd::as_fd).collect();
        io::Write::write_all(&mut &node, &self.token.to_be_bytes())?;
        socket_files::send(&node, &descriptors)?;
        // Wait for the byte with which the node lets the command start.
        io::Read::read_exact(&mut &node, &mut [0])?;
        Ok(node)
    }

    fn listen(&self) -> io::Result<ExecSocket> {
        let listener = self.at_socket(|path| UnixListener::bind(path))?;
        let listening = ExecSocket { listener, path: self.directory.join(&self.socket) };
        // The helper may run as any user.
        fs::set_permissions(&listening.path, Permissions::from_mode(0o666))?;
        Ok(listening)
    }

    /// Calls `open` with a short path to the socket. Such a path has at most 107 bytes, so it leads through a
    /// descriptor of the directory.
    fn at_socket<T>(&self, open: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
        let directory = rustix::fs::open(&self.directory, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
        open(&path_of(&directory).join(&self.socket))
    }
}

impl ExecSocket {
    /// Waits for the helper, and returns its connection and the descriptors that it sends. Ignores processes without
    /// the token.
    async fn accept(self, token: Token) -> io::Result<(UnixStream, Vec<OwnedFd>)> {
        loop {
            let (mut peer, _) = self.listener.accept().await?;
            let received = async {
                if peer.read_u128().await? != token {
                    return Ok(None);
                }
                peer.async_io(Interest::READABLE, || socket_files::receive(&peer)).await
            };
            if let Ok(Ok(Some(descriptors))) = timeout(TOKEN_WAIT_MAX, received).await {
                return Ok((peer, descriptors));
            }
        }
    }
}

impl Drop for ExecSocket {
    fn drop(&mut self) {
        // The end of the instance may have removed it.
        let _ = fs::remove_file(&self.path);
    }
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
            spawn_blocking(move || invitation.connect_to_node(&[io::pipe()?.0.into()]).map(drop))
        };
        let accepting = tokio::spawn(with(1).listen().unwrap().accept(1));
        assert!(follow(with(2)).await.unwrap().is_err());

        let following = follow(with(1));
        let (mut helper, descriptors) = accepting.await.unwrap().unwrap();
        helper.write_u8(0).await.unwrap();
        following.await.unwrap().unwrap();
        assert_eq!(descriptors.len(), 1);
    }
}
