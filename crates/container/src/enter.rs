//! `capstan __enter`: asks the launcher of a container to run a program.
//!
//! The launcher accepts on a socket in its directory once the container runs. It is the parent of the program,
//! and kills it when the connection closes. So the program ends even if this process gets SIGKILL.
//!
//! Launchers outlive upgrades, so a released [`Call`] or [`Reply`] never changes.

use std::{
    env,
    fs::{self, DirBuilder, File},
    io::{self, Write},
    os::{
        fd::{AsFd, OwnedFd},
        unix::{
            fs::DirBuilderExt,
            net::{UnixListener, UnixStream},
        },
    },
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};

use capstan_os::path_of;
use nix::{
    sched::{CloneFlags, setns},
    sys::signal::{SigSet, Signal},
    unistd::{Gid, Uid, setgid, setgroups, setuid},
};
use rustix::{
    termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr, tcsetwinsize},
    thread::{CapabilitySet, CapabilitySets, set_capabilities},
};
use serde::{Deserialize, Serialize};

use crate::{
    channel::{receive, receive_fd, send, send_fd},
    failure::{Context, report},
    request::Enter,
    streams::{OutputCopiers, copy_input},
};

const SOCKET: &str = "enter.sock";
/// The longest wait for a launcher to create its socket, which is its first action.
const SOCKET_WAIT: Duration = Duration::from_secs(30);
const SOCKET_POLL: Duration = Duration::from_millis(5);

/// A request to the launcher of a running container.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Call {
    /// The three streams follow. After [`Reply::Started`], each byte is a signal for the program.
    Run {
        enter: Enter,
        /// The rows and columns of its terminal.
        size: Option<(u16, u16)>,
    },
    Join(Enter),
    /// The reply is the user namespace of the launcher, and the network namespace of the container.
    Network,
}

/// The launcher's response to a [`Call`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Reply {
    /// The first message: the container runs.
    Ready,
    /// The terminal follows, if the program has one.
    Started,
    Exited(u8),
    /// The user namespace and the mount namespace follow.
    Joined(Identity),
    Refused(String),
}

/// The user and the working directory of a program in a container.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Identity {
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    pub(crate) groups: Vec<u32>,
    pub(crate) home: String,
    pub(crate) dir: PathBuf,
}

/// Creates the directory of a container, and listens on the socket in it. The socket file outlives the container, so
/// that later callers are refused instead of waiting for it to appear.
pub(crate) fn listen(dir: &Path) -> io::Result<UnixListener> {
    let listening = || {
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        let dir = File::open(dir)?;
        // Bind under a temporary name. Between bind and listen, a caller would be refused, and conclude that the
        // container has ended.
        let new = path_of(&dir).join("new.sock");
        let _ = fs::remove_file(&new);
        let listener = UnixListener::bind(&new)?;
        fs::rename(new, path_of(&dir).join(SOCKET)).map(|()| listener)
    };
    listening().cannot(format_args!("create {}", dir.display()))
}

/// Connects to the launcher in `dir`, and waits for its first reply, which says that the container runs.
fn connect(dir: &Path) -> io::Result<UnixStream> {
    let deadline = Instant::now() + SOCKET_WAIT;
    loop {
        match File::open(dir).and_then(|dir| UnixStream::connect(path_of(&dir).join(SOCKET))) {
            Ok(socket) => return receive_reply(&socket).map(|_| socket),
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => return Err(not_running()),
            Err(error) if error.kind() == io::ErrorKind::NotFound && Instant::now() < deadline => {
                thread::sleep(SOCKET_POLL);
            }
            Err(error) => return Err(error).cannot(format_args!("reach the container in {}", dir.display())),
        }
    }
}

fn receive_reply(socket: &UnixStream) -> io::Result<Reply> {
    match receive(socket).map_err(|_| not_running())? {
        Reply::Refused(reason) => Err(io::Error::other(reason)),
        reply => Ok(reply),
    }
}

fn not_running() -> io::Error {
    io::Error::other("the container is not running")
}

/// Runs a command in the container with this process's streams, terminal and signals, and returns its exit code.
/// Without a command, it only waits until the container runs.
pub(crate) fn run(enter: Enter) -> io::Result<u8> {
    let socket = connect(&enter.dir)?;
    if enter.command.is_empty() {
        return Ok(0);
    }
    // SIGUSR1 restarts a node, and `pkill -USR1 capstan` sends it here too.
    SigSet::from(Signal::SIGUSR1).thread_block()?;
    let signals = SigSet::from_iter([Signal::SIGTERM, Signal::SIGINT, Signal::SIGQUIT, Signal::SIGWINCH]);
    signals.thread_block()?;

    let size =
        if enter.terminal { Some(tcgetwinsize(io::stdin()).cannot("use the terminal")?) } else { None };
    let mut streams = OutputCopiers::new()?;
    // With a terminal, the pipes carry only the errors of crun.
    let pipes = if enter.terminal { streams.pipes(io::pipe()?.0) } else { streams.pipes(io::stdin()) }?;
    send(&socket, &Call::Run { enter, size: size.map(|size| (size.ws_row, size.ws_col)) })?;
    pipes.into_iter().try_for_each(|pipe| send_fd(&socket, pipe))?;

    let mut _raw_mode = None;
    loop {
        if let Reply::Exited(code) = receive_reply(&socket)? {
            drop(streams);
            return Ok(code);
        }

        // The reply is `Started`.
        let terminal = if size.is_some() { Some(receive_fd(&socket)?) } else { None };
        if let Some(terminal) = &terminal {
            _raw_mode = Some(RawMode::enter()?);
            copy_input(io::stdin().as_fd().try_clone_to_owned()?, terminal.try_clone()?)?;
            streams.copy_output(terminal.try_clone()?, io::stdout().as_fd().try_clone_to_owned()?)?;
        }
        let socket = socket.try_clone()?;
        thread::Builder::new().spawn(move || forward_signals(signals, socket, terminal))?;
    }
}

/// Forwards `signals` to the program through `socket`, and copies each new window size to its `terminal`. Errors are
/// ignored, because they occur only after the program has ended.
fn forward_signals(signals: SigSet, mut socket: UnixStream, terminal: Option<OwnedFd>) {
    while let Ok(signal) = signals.wait() {
        if signal != Signal::SIGWINCH {
            let _ = socket.write_all(&[signal as u8]);
        } else if let Some(terminal) = &terminal {
            let _ = tcgetwinsize(io::stdin()).and_then(|size| tcsetwinsize(terminal, size));
        }
    }
}

/// Lets the terminal of this process pass all bytes unchanged, until it is dropped.
struct RawMode(Termios);

impl RawMode {
    /// Switches the terminal to raw mode, and remembers the previous settings for the drop.
    fn enter() -> io::Result<Self> {
        let before = tcgetattr(io::stdin())?;
        let mut raw = before.clone();
        raw.make_raw();
        tcsetattr(io::stdin(), OptionalActions::Now, &raw)?;
        Ok(Self(before))
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        if let Err(error) = tcsetattr(io::stdin(), OptionalActions::Now, &self.0) {
            report(format_args!("cannot restore the terminal: {error}"));
        }
    }
}

impl Enter {
    /// Moves this process into the file system of the container, as [`Self::user`] and in [`Self::workdir`].
    /// Open files stay usable. The process must have only one thread.
    ///
    /// # Errors
    /// The container is not running, or lacks the user or the directory.
    pub fn join(&self) -> io::Result<()> {
        let socket = connect(&self.dir)?;
        send(&socket, &Call::Join(self.clone()))?;
        let Reply::Joined(identity) = receive_reply(&socket)? else { return Err(not_running()) };
        for kind in [CloneFlags::CLONE_NEWUSER, CloneFlags::CLONE_NEWNS] {
            setns(receive_fd(&socket)?, kind).cannot("join the container")?;
        }
        setgroups(&identity.groups.into_iter().map(Gid::from_raw).collect::<Vec<_>>())?;
        setgid(Gid::from_raw(identity.gid))?;
        setuid(Uid::from_raw(identity.uid))?;
        if identity.uid != 0 {
            // setuid has not cleared the capabilities, because this process was never root in that namespace.
            drop_capabilities()?;
        }
        env::set_current_dir(&identity.dir).cannot(format_args!("enter {}", identity.dir.display()))
    }
}

pub(crate) fn drop_capabilities() -> io::Result<()> {
    let none = CapabilitySet::empty();
    Ok(set_capabilities(None, CapabilitySets { effective: none, permitted: none, inheritable: none })?)
}

/// Asks the launcher in `dir` for its own user namespace and the network namespace of its container, in that order.
pub(crate) fn network_namespaces(dir: &Path) -> io::Result<[OwnedFd; 2]> {
    let socket = connect(dir)?;
    send(&socket, &Call::Network)?;
    Ok([receive_fd(&socket)?, receive_fd(&socket)?])
}
