//! The ways to run a guardian. Each has a process of its own.
//!
//! * `capstan __guardian DATA`: the child of a node. Its standard input is the socket to the node.
//! * `capstan guardian`: a service ([`serve`]).
//! * `capstan __guardian --serve DATA MILLISECONDS`: a service whose instances wait this long for the next
//!   node, for tests.
//! * `capstan __guardian --can-read`, `--drops-capabilities` and `--resume`: see [`crate::service::upgrade`].

use std::{
    ffi::{OsStr, OsString},
    fs, io,
    os::{
        fd::AsFd,
        unix::net::{UnixListener, UnixStream},
    },
    path::Path,
    process::ExitCode,
    thread,
    time::Duration,
};

use nix::{
    sys::{
        prctl,
        resource::{Resource, setrlimit},
        signal::SigmaskHow,
    },
    unistd::close,
};

use crate::{
    cleanup,
    defaults::ProcessDefaults,
    event_loop::{EventLoop, FinalAction},
    link::Link,
    lock::Lock,
    log::log_line,
    notify::Supervisor,
    service::{
        NODE_WAIT, Service,
        upgrade::{self, CAN_READ, DROPS_CAPABILITIES, RESUME},
    },
    signals, socket,
};

/// The time between two attempts to start on a full disk.
const ROOM_POLL: Duration = Duration::from_secs(5);

/// The exit code of a guardian that failed.
const FAILED: u8 = 70;
/// The exit code if the caller is not a node.
const USAGE: u8 = 64;

/// Runs the command with the arguments after `__guardian`. Returns when everything that the guardian started
/// has ended.
pub fn main(args: impl Iterator<Item = OsString>) -> ExitCode {
    let args: Vec<OsString> = args.collect();
    let words: Vec<&OsStr> = args.iter().map(OsString::as_os_str).collect();
    let result = match words[..] {
        [word] if word == CAN_READ => upgrade::check_state(),
        [word] if word == DROPS_CAPABILITIES => Ok(()),
        [word] if word == RESUME => resume(),
        [data] => run_as_child_of_node(Path::new(data)),
        [word, data, wait] if word == "--serve" => {
            let Some(wait_ms) = wait.to_str().and_then(|wait| wait.parse().ok()) else { return usage() };
            serve_with(Path::new(data), Duration::from_millis(wait_ms))
        }
        _ => return usage(),
    };
    exit_code(result)
}

/// Runs a guardian that outlives its nodes: it serves one after the other. The data directory must exist.
/// Sends `READY=1` to `$NOTIFY_SOCKET` when it listens. Returns after SIGTERM or SIGINT, when everything that
/// it started has ended. Call it while the process has one thread.
///
/// The exit code is 70 if the data directory cannot be used, or a guardian uses it already.
pub fn serve(data: &Path) -> ExitCode {
    exit_code(serve_with(data, NODE_WAIT))
}

fn usage() -> ExitCode {
    log_line(format_args!("capstan __guardian is for capstan's own use"));
    ExitCode::from(USAGE)
}

fn exit_code(result: io::Result<()>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            log_line(format_args!("{error}"));
            ExitCode::from(FAILED)
        }
    }
}

fn run_as_child_of_node(data: &Path) -> io::Result<()> {
    close_inherited()?;
    prepare_process()?;
    let defaults = defaults_of(data)?;
    let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    run(EventLoop::of_node(defaults, Lock::open(data)?, Link::new(socket)?)?)
}

/// Claims the data directory, and runs the guardian as a service. Instances wait `node_wait` for the next node.
fn serve_with(data: &Path, node_wait: Duration) -> io::Result<()> {
    close_inherited()?;
    let (lock, listener) = claim(data)?;
    prepare_process()?;
    let defaults = defaults_of(data)?;
    let service = Service::new(listener, &defaults.data, node_wait)?;
    let event_loop = EventLoop::of_service(defaults, lock, service)?;
    if let Err(error) = Supervisor::of_environment().and_then(|supervisor| supervisor.send("READY=1")) {
        log_line(format_args!("cannot send a message to NOTIFY_SOCKET: {error}"));
    }
    run(event_loop)
}

/// Takes over a data directory. Waits as long as processes of an earlier guardian do not end, for example
/// because their disk is dead, and as long as the disk has no room for the lock and the socket. After a failed
/// start, systemd would not start the node either. Signals still end this process meanwhile, because nothing depends
/// on it yet.
fn claim(data: &Path) -> io::Result<(Lock, UnixListener)> {
    loop {
        match try_claim(data) {
            Err(error)
                if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) =>
            {
                log_line(format_args!("waiting for room in {}: {error}", data.display()));
                thread::sleep(ROOM_POLL);
            }
            Err(error) if error.kind() == io::ErrorKind::TimedOut => {
                log_line(format_args!("waiting: {error}"));
            }
            claimed => return claimed,
        }
    }
}

/// Takes the lock, and listens. The signals are blocked before the socket appears, so that a service with a socket
/// always stops in order.
fn try_claim(data: &Path) -> io::Result<(Lock, UnixListener)> {
    let lock = cleanup::claim(data)?;
    let previous_mask = signals::blocked().thread_swap_mask(SigmaskHow::SIG_BLOCK)?;
    let listener = socket::listen(data);
    if listener.is_err() {
        previous_mask.thread_set_mask()?;
    }
    Ok((lock, listener?))
}

/// Continues the work of the binary that ran in this process before.
fn resume() -> io::Result<()> {
    close_inherited()?;
    prepare_process()?;
    run(EventLoop::take_over()?)
}

fn run(event_loop: EventLoop) -> io::Result<()> {
    match event_loop.run()? {
        FinalAction::Exit => Ok(()),
        FinalAction::Restart(restart) => Err(restart.execute()),
    }
}

/// Blocks the signals of the guardian and its keepers, names the process, and makes it the parent of all orphans
/// below it.
fn prepare_process() -> io::Result<()> {
    signals::blocked().thread_block()?;
    signals::of_keeper().thread_block()?;
    // Without this, lists of processes show "exe" or a number, because the binary was executed through
    // `/proc`.
    prctl::set_name(c"capstan-guard")?;
    prctl::set_child_subreaper(true)?;
    Ok(())
}

/// Records the defaults for child processes, including the present limit of open files. Then raises that limit for the
/// guardian itself.
fn defaults_of(data: &Path) -> io::Result<ProcessDefaults> {
    let defaults = ProcessDefaults::of(data)?;
    // The guardian needs five descriptors for each process.
    let (_, hard_limit) = defaults.open_files;
    setrlimit(Resource::RLIMIT_NOFILE, hard_limit, hard_limit)?;
    Ok(defaults)
}

/// Closes all descriptors but the standard three. The node may have inherited some, and jobs
/// must not get them.
fn close_inherited() -> io::Result<()> {
    let open: Vec<i32> = fs::read_dir("/proc/self/fd")?
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
        .collect();
    for descriptor in open.into_iter().filter(|descriptor| *descriptor > 2) {
        // The descriptor of the directory itself is closed already.
        let _ = close(descriptor);
    }
    Ok(())
}
