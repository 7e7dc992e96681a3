//! The calls of crun. The working directory is the bundle.

use std::{
    fs, io,
    os::{
        fd::OwnedFd,
        unix::{net::UnixListener, process::CommandExt},
    },
    path::PathBuf,
    process::{Command, ExitStatus},
};

use nix::unistd::Pid;
use serde_json::Value;

use super::{mounts::BUNDLE, process_limit::ProcessLimit};
use crate::{
    channel::receive_fd,
    failure::{Context, EXIT_FAILED, EXIT_NOT_EXECUTABLE, EXIT_NOT_FOUND, with_remedy},
    sockets, tools,
};

const ID: &str = "container";
const LOG: &str = "crun.log";
const PID_FILE: &str = "crun.pid";
const CONSOLE: &str = "console.sock";

/// The new process, or an exit code. crun has then written the reason to the standard error of the program.
pub(super) type SpawnResult = Result<Pid, u8>;

fn crun(verb: &str) -> io::Result<Command> {
    let mut crun = tools::command("crun")?;
    // The guardian owns the cgroup.
    crun.arg(format!("--root={BUNDLE}/state")).args(["--cgroup-manager=disabled", "--log", LOG, verb]);
    // crun appends to its log, and `spawn` must see only the messages of this call.
    let _ = fs::remove_file(LOG);
    Ok(crun)
}

/// Creates the container of `config.json`. Its process becomes a child of this one, and waits for [`start`].
pub(super) fn create(
    pipes: [OwnedFd; 3],
    listeners: &[OwnedFd],
    limit: Option<ProcessLimit>,
) -> io::Result<SpawnResult> {
    let mut create = crun("create")?;
    if let Some(limit) = limit {
        limit.apply(&mut create);
    }
    if !listeners.is_empty() {
        sockets::pass(create.arg(format!("--preserve-fds={}", listeners.len())), listeners)?;
    }
    // The container gets no keyring of its own, because a user may have only 200. The seccomp profile keeps it from
    // using the inherited one.
    spawn(create.arg("--no-new-keyring"), pipes, Command::status)
}

/// The seccomp filter that [`create`] has compiled.
pub(super) fn seccomp_filter_path() -> PathBuf {
    format!("{BUNDLE}/state/{ID}/seccomp.bpf").into()
}

pub(super) fn start() -> io::Result<()> {
    tools::finish(crun("start")?.arg(ID).spawn(), "start the container")
}

/// Unlike nix, crun knows real-time signals and names without `SIG`.
pub(super) fn kill(signal: &str) -> io::Result<()> {
    tools::finish(crun("kill")?.args(["--", ID, signal]).spawn(), "send the stop signal")
}

/// Starts a further process, which becomes a child of this one. Also returns its terminal, if it has one.
/// `run` runs crun to its end.
pub(super) fn exec(
    process: &Value,
    pipes: [OwnedFd; 3],
    run: impl FnOnce(&mut Command) -> io::Result<ExitStatus>,
) -> io::Result<(SpawnResult, Option<OwnedFd>)> {
    // With arguments instead of this file, crun 1.8 would run the program as root.
    fs::write("process.json", process.to_string())?;
    let mut exec = crun("exec")?;
    // The program stays in this new group.
    exec.args(["--detach", "--process", "process.json"]).process_group(0);
    if process["terminal"] != true {
        return Ok((spawn(&mut exec, pipes, run)?, None));
    }
    let _ = fs::remove_file(CONSOLE);
    let console = UnixListener::bind(CONSOLE)?;
    console.set_nonblocking(true)?;
    let spawned = spawn(exec.args(["--tty", "--console-socket", CONSOLE]), pipes, run)?;
    if spawned.is_err() {
        return Ok((spawned, None));
    }
    let terminal = console.accept().and_then(|(socket, _)| receive_fd(&socket));
    Ok((spawned, Some(terminal.cannot("get the terminal")?)))
}

/// Runs a crun command through `run`, and returns the pid of the new process. After a failure, derives the exit code
/// or the error from crun's log.
fn spawn(
    crun: &mut Command,
    [stdin, stdout, stderr]: [OwnedFd; 3],
    run: impl FnOnce(&mut Command) -> io::Result<ExitStatus>,
) -> io::Result<SpawnResult> {
    crun.args(["--pid-file", PID_FILE, ID]).stdin(stdin).stdout(stdout).stderr(stderr);
    let status = run(crun).cannot("run crun")?;
    if status.success() {
        let pid = fs::read_to_string(PID_FILE)?.trim().parse().map_err(io::Error::other)?;
        return Ok(Ok(Pid::from_raw(pid)));
    }
    match fs::read_to_string(LOG).unwrap_or_default() {
        log if log.is_empty() => Err(io::Error::other(format!("crun failed: {status}"))),
        log if log.contains("executable file") && log.contains("not found") => Ok(Err(EXIT_NOT_FOUND)),
        log if log.contains("executable") || log.contains("is not a regular file") => {
            Ok(Err(EXIT_NOT_EXECUTABLE))
        }
        log if log.contains("/proc/sys/") && log.contains("No such file") => Err(with_remedy(
            "this kernel has no such parameter for containers",
            "remove it from sysctls; those of net.core need Linux 6.3 or later",
        )),
        _ => Ok(Err(EXIT_FAILED)),
    }
}
