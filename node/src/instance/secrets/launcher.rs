//! `capstan __secrets DIR PROGRAM ARGS…`: runs a program with its secrets, and masks its output.
//!
//! A program may exit and leave a daemon, which still needs its files and its output. So there are two
//! processes. The first exits with the status of the program. The second is the program's parent, and stays
//! until all its descendants have ended.

use std::{
    collections::BTreeMap,
    env,
    ffi::OsString,
    fs::{self, File, Permissions},
    io::{self, Read, Write},
    os::{
        fd::AsRawFd,
        unix::{
            ffi::OsStringExt,
            fs::{PermissionsExt, symlink},
        },
    },
    path::Path,
    process::{self, Child, Command, ExitCode, Stdio},
    sync::{
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    thread,
    time::Duration,
};

use base64::{Engine, engine::general_purpose::STANDARD};
use capstan_container::PROGRAM;
use nix::{
    errno::Errno,
    sys::{
        memfd::{MFdFlags, memfd_create},
        prctl,
        signal::{SigSet, Signal, kill, killpg},
        wait::{WaitStatus, wait},
    },
    unistd::{self, Pid},
};

use crate::jobs::step::Masks;

/// The first arguments of this binary for the two processes.
pub const ARGUMENT: &str = "__secrets";
pub const PARENT_ARGUMENT: &str = "__secrets-parent";
/// The prefixes of the variables with secrets. The name of a variable or a file follows. Files are in base64.
pub(super) const VARIABLE: &str = "CAPSTAN_SECRET_ENV_";
pub(super) const FILE: &str = "CAPSTAN_SECRET_FILE_";
/// The variable that names the directory with the files.
pub(in crate::instance) const DIRECTORY: &str = "CAPSTAN_SECRETS";

/// The longest wait for the rest of the output after the end of the program. A daemon may hold its pipes.
const DRAIN_MAX: Duration = Duration::from_secs(1);
/// The exit code if the program did not start, as in a shell.
const NOT_STARTED: u8 = 127;
/// The exit code if that of the program is unknown.
const UNKNOWN: u8 = 255;

/// Whether the program has ended, so that another process may have its id.
static HAS_ENDED: AtomicBool = AtomicBool::new(false);

/// The first process. The second writes the status to a pipe, which it gets as standard input.
pub fn main(args: impl Iterator<Item = OsString>) -> ExitCode {
    conclude(io::pipe().and_then(|(mut status, end)| {
        let _parent = Command::new(PROGRAM).arg(PARENT_ARGUMENT).args(args).stdin(end).spawn()?;
        // Signals go to the whole process group, and only the program may act on them.
        SigSet::all().thread_block()?;
        let mut code = [NOT_STARTED];
        status.read(&mut code).map(|_| code[0])
    }))
}

/// The second process.
pub fn main_parent(args: impl Iterator<Item = OsString>) -> ExitCode {
    conclude(run(args).map(|()| 0))
}

fn conclude(code: io::Result<u8>) -> ExitCode {
    code.unwrap_or_else(|error| {
        // Nobody may be reading.
        let _ = writeln!(io::stderr(), "{error}");
        NOT_STARTED
    })
    .into()
}

fn run(mut args: impl Iterator<Item = OsString>) -> io::Result<()> {
    let (dir, program) = args.next().zip(args.next()).ok_or(io::ErrorKind::InvalidInput)?;
    let mut command = Command::new(&program);
    command.args(args).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let (variables, mut files) = (take(VARIABLE, &mut command), take(FILE, &mut command));
    if variables.is_empty() && files.is_empty() {
        return Err(io::Error::other("the node cannot read the secrets of this process"));
    }
    for value in files.values_mut() {
        *value = STANDARD.decode(&*value).map_err(|_| io::ErrorKind::InvalidData)?;
    }
    let masks = Masks::new(variables.values().chain(files.values()).map(Vec::as_slice));
    command.envs(variables.into_iter().map(|(name, value)| (name, OsString::from_vec(value))));

    let directory = env::current_dir()?.join(format!(".secrets-{}", process::id()));
    let _in_memory = link(&files, &directory, &mut command)
        .map_err(|error| io::Error::other(format!("cannot provide the secret files: {error}")))?;
    if !dir.is_empty() {
        env::set_current_dir(&dir)
            .map_err(|error| io::Error::other(format!("chdir {}: {error}", dir.display())))?;
    }
    prctl::set_child_subreaper(true)?;
    let child = command
        .spawn()
        .map_err(|error| crate::spawn::corrected(error, &command))
        .map_err(|error| io::Error::other(format!("cannot run {}: {error}", program.display())));
    let followed = child.and_then(|child| follow(child, &masks));
    // It has only links, and goes with the instance at the latest.
    let _ = fs::remove_dir_all(directory);
    followed
}

/// The variables with a prefix, by the rest of their names. The command does not inherit them.
fn take(prefix: &str, command: &mut Command) -> BTreeMap<String, Vec<u8>> {
    let take = |(variable, value): (OsString, OsString)| {
        let name = variable.to_str()?.strip_prefix(prefix)?.to_owned();
        command.env_remove(variable);
        Some((name, value.into_vec()))
    };
    env::vars_os().filter_map(take).collect()
}

/// Links each name to a file in the memory of this process, so that no disk has the value.
fn link(files: &BTreeMap<String, Vec<u8>>, directory: &Path, command: &mut Command) -> io::Result<Vec<File>> {
    if !files.is_empty() {
        // A killed process with the same id may have left it.
        let _ = fs::remove_dir_all(directory);
        fs::create_dir(directory)?;
        command.env(DIRECTORY, directory);
    }
    let link = |(name, value): (&String, &Vec<u8>)| {
        let mut file = File::from(memfd_create(c"secret", MFdFlags::MFD_CLOEXEC)?);
        file.write_all(value)?;
        file.set_permissions(Permissions::from_mode(0o400))?;
        symlink(format!("/proc/{}/fd/{}", process::id(), file.as_raw_fd()), directory.join(name))?;
        Ok(file)
    };
    files.iter().map(link).collect()
}

/// Copies the output and reports the status. Returns when no descendant is left.
fn follow(mut child: Child, masks: &Masks) -> io::Result<()> {
    SigSet::all().thread_block()?;
    let pid = Pid::from_raw(child.id().cast_signed());
    thread::spawn(move || {
        while SigSet::from(Signal::SIGTERM).wait().is_ok() && !HAS_ENDED.load(Ordering::Relaxed) {
            // The group exists only if the program has left ours, and so has missed the signal.
            let _ = killpg(pid, Signal::SIGTERM);
        }
    });
    let (stdout, stderr) = child.stdout.take().zip(child.stderr.take()).expect("both are piped");
    // Nothing is sent: the channel closes when both streams have ended.
    let (copying, copied) = mpsc::channel::<()>();
    thread::scope(|scope| {
        let also_copying = copying.clone();
        scope.spawn(move || (copy(stdout, io::stdout(), masks), drop(copying)));
        scope.spawn(move || (copy(stderr, io::stderr(), masks), drop(also_copying)));
        let code = reap_until(pid);
        HAS_ENDED.store(true, Ordering::Relaxed);
        let _ = copied.recv_timeout(DRAIN_MAX);
        // The first process may have been killed.
        let _ = unistd::write(io::stdin(), &[code]);
        while wait() != Err(Errno::ECHILD) {}
    });
    Ok(())
}

/// Reaps orphans until the program ends. Returns its exit code, or 128 plus its signal.
fn reap_until(program: Pid) -> u8 {
    let code = loop {
        match wait() {
            Ok(WaitStatus::Exited(pid, code)) if pid == program => break code,
            Ok(WaitStatus::Signaled(pid, signal, _)) if pid == program => break 128 + signal as i32,
            // nix fails for a real-time signal. The child is reaped all the same.
            Err(_) if kill(program, None) == Err(Errno::ESRCH) => return UNKNOWN,
            _ => {}
        }
    };
    u8::try_from(code).unwrap_or(UNKNOWN)
}

fn copy(mut from: impl Read, mut to: impl Write, masks: &Masks) -> io::Result<()> {
    let (mut buffer, mut piece) = (Vec::new(), vec![0; 64 * 1024]);
    loop {
        let count = from.read(&mut piece)?;
        buffer.extend(&piece[..count]);
        to.write_all(&masks.take(&mut buffer, count == 0))?;
        to.flush()?;
        if count == 0 {
            return Ok(());
        }
    }
}
