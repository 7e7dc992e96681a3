//! `capstan __exec PROGRAM ARGS…`: runs the command of a session, and leaves none of its processes behind.
//!
//! The helper makes the pipes or the terminal, so that they belong to the user of the command. It starts
//! `capstan __exec-leader`, which opens a session in the sense of `setsid(2)` and becomes the program.

use std::{
    env,
    ffi::OsString,
    fs,
    io::{self, IsTerminal, Read, Write},
    os::{
        fd::OwnedFd,
        unix::{net::UnixStream, process::CommandExt},
    },
    process::{Command, ExitCode},
    thread,
    time::Duration,
};

use capstan_container::{EXIT_FAILED, EXIT_NOT_EXECUTABLE, EXIT_NOT_FOUND, PROGRAM};
use capstan_types::cluster::{EXEC_BYTES_MAX, TerminalSize};
use nix::{
    fcntl::{FcntlArg, fcntl},
    unistd::{User, geteuid},
};
use rustix::{
    process::{self, Pid, Signal, WaitOptions},
    pty::{self, OpenptFlags},
    termios::{self, OptionalActions},
};

use super::{
    link::{Invitation, VARIABLE},
    streams::window,
};

/// The first arguments of this binary for the two processes.
pub const ARGUMENT: &str = "__exec";
pub const LEADER_ARGUMENT: &str = "__exec-leader";

/// The time from SIGHUP to SIGKILL when a session ends before its command.
const GRACE: Duration = Duration::from_secs(2);

/// The ends of the streams for the node, and the standard streams of the command.
type Ends = (Vec<OwnedFd>, [OwnedFd; 3]);

pub fn main(args: impl Iterator<Item = OsString>) -> ExitCode {
    match run(&args.collect::<Vec<_>>()) {
        Ok(code) => code.into(),
        Err(error) => fail(&format!("cannot start the command: {error}"), EXIT_FAILED),
    }
}

/// Returns only if the program cannot be executed.
pub fn main_leader(mut args: impl Iterator<Item = OsString>) -> ExitCode {
    let program = args.next().unwrap_or_default();
    let lead = || {
        process::setsid()?;
        if io::stdin().is_terminal() { process::ioctl_tiocsctty(io::stdin()) } else { Ok(()) }
    };
    let mut command = Command::new(&program);
    let error = lead()
        .map_or_else(io::Error::from, |()| crate::spawn::corrected(command.args(args).exec(), &command));
    let code = if error.kind() == io::ErrorKind::NotFound { EXIT_NOT_FOUND } else { EXIT_NOT_EXECUTABLE };
    fail(&format!("cannot run {}: {error}", program.display()), code)
}

fn fail(message: &str, code: u8) -> ExitCode {
    // Nobody may be reading.
    let _ = writeln!(io::stderr(), "{message}");
    code.into()
}

fn run(command: &[OsString]) -> io::Result<u8> {
    let invitation: Invitation = serde_json::from_str(&env::var(VARIABLE).map_err(io::Error::other)?)?;
    let enters_container = command.first().is_some_and(|program| program == PROGRAM);
    if let Some(user) = invitation.user.as_deref().filter(|user| !enters_container && !runs_as(user)) {
        return Err(io::Error::other(format!(
            "this cell runs all host processes as one user, not as {user}"
        )));
    }
    let (for_node, [stdin, stdout, stderr]) = match invitation.terminal {
        Some(size) => terminal(size, enters_container)?,
        None => pipes()?,
    };
    let mut node = invitation.follow(&for_node)?;
    drop(for_node);
    process::set_child_subreaper(Some(process::getpid()))?;
    let leader = Command::new(PROGRAM)
        .arg(LEADER_ARGUMENT)
        .args(command)
        .env_remove(VARIABLE)
        .stdin(stdin)
        .stdout(stdout)
        .stderr(stderr)
        .spawn()
        .map(|child| Pid::from_child(&child))?;
    let watched = node.try_clone()?;
    thread::Builder::new().spawn(move || hang_up_after(watched, leader))?;
    let code = reap_until(leader)?;
    kill_children();
    // The session may have ended.
    let _ = node.write_all(&[code]);
    Ok(code)
}

/// A node that is not root ignores the users that manifests name.
fn runs_as(user: &str) -> bool {
    let named = || User::from_name(user).ok().flatten().map(|user| user.uid.as_raw());
    user.parse().ok().or_else(named) == Some(geteuid().as_raw())
}

fn pipes() -> io::Result<Ends> {
    let pipe = || -> io::Result<(OwnedFd, OwnedFd)> {
        let (reader, writer) = io::pipe()?;
        // One call can then move all that it may. The user may be over the kernel's limit for pipes.
        let _ = fcntl(&reader, FcntlArg::F_SETPIPE_SZ(EXEC_BYTES_MAX as i32));
        Ok((reader.into(), writer.into()))
    };
    let (stdin, stdout, stderr) = (pipe()?, pipe()?, pipe()?);
    Ok((vec![stdin.1, stdout.0, stderr.0], [stdin.0, stdout.1, stderr.1]))
}

/// A container has a terminal of its own. This one must then be `raw` before the first input arrives.
fn terminal(size: TerminalSize, raw: bool) -> io::Result<Ends> {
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
fn hang_up_after(mut node: UnixStream, leader: Pid) {
    // The node sends nothing more, so every result means the end.
    let _ = node.read_exact(&mut [0]);
    for signal in [Signal::HUP, Signal::KILL] {
        // The leader may have no group yet, or may have ended.
        let _ =
            process::kill_process_group(leader, signal).or_else(|_| process::kill_process(leader, signal));
        thread::sleep(GRACE);
    }
}

/// Reaps orphans until the program ends. Returns its exit code, or 128 plus its signal.
fn reap_until(leader: Pid) -> io::Result<u8> {
    loop {
        if let Some((pid, status)) = rustix::io::retry_on_intr(|| process::wait(WaitOptions::empty()))?
            && pid == leader
        {
            let code = status.exit_status().or(status.terminating_signal().map(|signal| 128 + signal));
            return Ok(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX));
        }
    }
}

/// Kills all descendants: the children of each killed child come to this subreaper. Processes that it may not
/// kill, such as those of `sudo`, end with the instance.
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
