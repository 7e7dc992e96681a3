//! `capstan __exec`: runs the command of a session, and leaves none of its processes behind.
//!
//! The helper makes the pipes or the terminal, so that they belong to the user of the command.

use std::{
    fs::{self, File},
    io::{self, Read, Write},
    os::{fd::OwnedFd, unix::net::UnixStream},
    process::{Command, ExitCode},
    thread,
    time::Duration,
};

use capstan_container::{EXIT_FAILED, PROGRAM};
use capstan_guardian::protocol::End;
use capstan_types::cluster::{EXEC_BYTES_MAX, TerminalSize};
use nix::{
    fcntl::{FcntlArg, fcntl},
    sys::signal::{SIGHUP, SIGKILL, killpg},
    unistd::{self, User, geteuid},
};
use rustix::{
    process::{self, Pid, Signal, WaitOptions},
    pty::{self, OpenptFlags},
    termios::{self, OptionalActions},
};

use super::{link::Invitation, streams::window};
use crate::work::{
    helper,
    launch::{
        Masks,
        program::{Program, exit_code},
    },
};

/// The time from SIGHUP to SIGKILL when a session ends before its command.
const GRACE: Duration = Duration::from_secs(2);

/// The ends of the streams for the node, and the standard streams of the command.
type StreamEnds = (Vec<OwnedFd>, [OwnedFd; 3]);

pub fn main() -> ExitCode {
    let failed = |error| helper::fail(EXIT_FAILED, format!("cannot start the command: {error}"));
    helper::serve(|(invitation, command): (_, Vec<_>)| {
        run(&invitation, &command).unwrap_or_else(failed).into()
    })
}

/// Runs the command of a session: passes its streams to the node, waits for its end, and kills the processes that it
/// leaves. Sends the exit code to the node, and returns it.
fn run(invitation: &Invitation, command: &[String]) -> io::Result<u8> {
    let (program, args) = command.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    let enters_container = program == PROGRAM;
    if let Some(user) = invitation.user.as_deref().filter(|user| !enters_container && !runs_as(user)) {
        return Err(io::Error::other(format!(
            "this node runs all host processes as one user, not as {user}"
        )));
    }

    let (node_descriptors, [stdin, stdout, stderr]) = match invitation.terminal {
        Some(size) => terminal(size, enters_container)?,
        None => pipes()?,
    };
    let mut node = invitation.connect_to_node(&node_descriptors)?;
    drop(node_descriptors);

    let mut command = Command::new(program);
    command.args(args).stdin(stdin).stdout(stdout).stderr(stderr.try_clone()?);
    let end = match Program::start(command, Masks::new([].into_iter())) {
        Ok(mut leader) => {
            drop(stderr);
            let node_socket = node.try_clone()?;
            let group = leader.pid;
            thread::Builder::new().spawn(move || hang_up_after(node_socket, group))?;
            leader.wait()?
        }
        Err(failure) => {
            let error = io::Error::from_raw_os_error(failure.errno);
            writeln!(File::from(stderr), "cannot run {program}: {error}")?;
            End::NotStarted(failure)
        }
    };

    let code = exit_code(end);
    kill_children();
    // The session may have ended.
    let _ = node.write_all(&[code]);
    Ok(code)
}

/// Whether this process runs as `user`, a name or a uid. A node that is not root ignores the users that manifests name.
fn runs_as(user: &str) -> bool {
    let named = || User::from_name(user).ok().flatten().map(|user| user.uid.as_raw());
    let uid = user.parse().ok().or_else(named);
    uid == Some(geteuid().as_raw())
}

/// Creates the pipes for stdin, stdout and stderr. Returns the node's ends and the command's ends, each in that
/// order.
fn pipes() -> io::Result<StreamEnds> {
    let pipe = || -> io::Result<(OwnedFd, OwnedFd)> {
        let (reader, writer) = io::pipe()?;
        // Size the pipe for the largest API call. That fails if the user is over the kernel's limit for pipes.
        let _ = fcntl(&reader, FcntlArg::F_SETPIPE_SZ(EXEC_BYTES_MAX as i32));
        Ok((reader.into(), writer.into()))
    };
    let (stdin_reader, stdin_writer) = pipe()?;
    let (stdout_reader, stdout_writer) = pipe()?;
    let (stderr_reader, stderr_writer) = pipe()?;
    Ok((vec![stdin_writer, stdout_reader, stderr_reader], [stdin_reader, stdout_writer, stderr_writer]))
}

/// Opens a pseudoterminal, and returns its master side with three copies of its slave side for the standard streams.
/// Set `raw` for a command in a container: it has a terminal of its own, so this one must be raw before the first
/// input arrives.
fn terminal(size: TerminalSize, raw: bool) -> io::Result<StreamEnds> {
    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
    let master = pty::openpt(flags)?;
    pty::unlockpt(&master)?;
    termios::tcsetwinsize(&master, window(size))?;
    let slave = pty::ioctl_tiocgptpeer(&master, flags)?;
    let mut modes = termios::tcgetattr(&slave)?;
    modes.input_modes |= termios::InputModes::IUTF8;
    if raw {
        modes.make_raw();
    }
    termios::tcsetattr(&slave, OptionalActions::Now, &modes)?;
    Ok((vec![master], [slave.try_clone()?, slave.try_clone()?, slave]))
}

/// Ends the command when the node closes the socket.
fn hang_up_after(mut node: UnixStream, group: unistd::Pid) {
    // The node sends nothing more, so every result means the end.
    let _ = node.read_exact(&mut [0]);
    for signal in [SIGHUP, SIGKILL] {
        // The group may have ended.
        let _ = killpg(group, signal);
        thread::sleep(GRACE);
    }
}

/// Kills all descendants of this process. It is a subreaper, so the children of a killed child become its own
/// children, and the next round kills them. Processes that it may not kill, such as those of `sudo`, end with the
/// instance.
fn kill_children() {
    loop {
        let list = fs::read_to_string("/proc/thread-self/children").unwrap_or_default();
        let children = list.split_ascii_whitespace().filter_map(|pid| Pid::from_raw(pid.parse().ok()?));
        let killed = children.filter(|child| process::kill_process(*child, Signal::KILL).is_ok());
        let killed: Vec<Pid> = killed.collect();
        if killed.is_empty() {
            return;
        }
        for child in killed {
            // After an error, the next round finds the child again.
            let _ = process::waitpid(Some(child), WaitOptions::empty());
        }
    }
}
