//! The second stage of a launcher: process 1 of the namespace around the container.

use std::{
    fs,
    io::{self, PipeWriter, Write},
    os::{fd::OwnedFd, unix::net::UnixListener},
    panic::{self, AssertUnwindSafe},
    process, thread,
};

use nix::{
    sys::{
        prctl,
        signal::Signal,
        signalfd::{SfdFlags, SignalFd},
    },
    unistd::{ForkResult, Pid, fork, setpgid},
};

use super::{
    Plan, bundle, crun, filter_cache, mounts, oci, offers, process::Template, process_limit::ProcessLimit,
    signals, supervisor::Supervisor,
};
use crate::{
    failure::{Context, EXIT_FAILED, report},
    network::{Bridges, Network},
    relay,
    streams::OutputCopiers,
};

/// What the second stage takes over from the first.
pub(super) struct SecondStage<'a> {
    pub(super) plan: &'a Plan,
    pub(super) enter_listener: UnixListener,
    pub(super) listeners: Vec<OwnedFd>,
    pub(super) bridges: &'a Bridges,
}

impl SecondStage<'_> {
    /// Starts the second stage of the launcher as a fork of this process. After an exec, it would need its own copy of
    /// the binary's relocated constants, which are most of a launcher's memory.
    #[expect(unsafe_code, reason = "std starts no process without an exec")]
    pub(super) fn spawn(self) -> io::Result<Pid> {
        let (mut reader, first_stage) = io::pipe()?;
        // SAFETY: This process had one thread when it entered its user namespace. The only one that may have been
        // left since waits for a DNS server, and holds no lock that the child takes.
        if let ForkResult::Parent { child } = unsafe { fork() }.cannot("start the second stage")? {
            drop((self, first_stage));
            // Waits until the child has closed the pipe in `die_with_parent`.
            io::copy(&mut reader, &mut io::sink())?;
            return Ok(child);
        }
        drop(reader);
        // It must never return, because the callers' destructors belong to the first stage.
        let ended =
            panic::catch_unwind(AssertUnwindSafe(|| die_with_parent(first_stage).and_then(|()| run(self))));
        let code = match ended {
            Ok(Ok(code)) => code,
            Ok(Err(error)) => {
                report(error);
                EXIT_FAILED
            }
            Err(_panic) => EXIT_FAILED,
        };
        process::exit(code.into())
    }
}

/// Makes this process end with the first stage.
fn die_with_parent(mut first_stage: PipeWriter) -> io::Result<()> {
    prctl::set_name(c"capstan-init")?;
    // Keepers signal the whole group, and slirp4netns must outlive a stop.
    setpgid(Pid::from_raw(0), Pid::from_raw(0))?;
    prctl::set_pdeathsig(Signal::SIGKILL)?;
    // This fails if the first stage died before the signal was set.
    first_stage.write_all(b"!")
}

/// Mounts the container's file systems, creates it with crun, starts its network, and supervises it until it ends.
/// Returns its exit code.
fn run(SecondStage { plan, enter_listener, listeners, bridges }: SecondStage<'_>) -> io::Result<u8> {
    // The container inherits the raised limit.
    let connections_max = relay::allow_connections()?;
    if plan.launch.only_compares() {
        return offers::compare(plan).map(|()| 0);
    }
    let template = Template::new(&plan.launch)?;
    let default_user = "";
    let default_dir = "";
    let identity = template.resolve_identity(&mounts::mount_root(plan)?, default_user, default_dir)?;
    let binds = bundle::prepare(plan, &identity)?;
    let sockets = plan.launch.sockets.clone();
    let pid_in_container = 1;
    let variables = sockets.as_ref().map(|sockets| sockets.variables(pid_in_container)).unwrap_or_default();
    let process = template.process(&identity, &plan.command, &variables, None)?;
    let mut config = oci::config(plan, process, binds, template.capabilities())?;
    let missing_filter =
        filter_cache::add_cached_filter(&mut config, &plan.launch.store.dir.join("seccomp"))?;
    fs::write("config.json", config.to_string())?;

    let mut streams = OutputCopiers::new()?;
    // With `stdin`, the program gets an input that stays open and empty.
    let (empty_stdin, _kept_open) = io::pipe()?;
    let pipes =
        if plan.launch.container.stdin { streams.pipes(empty_stdin) } else { streams.pipes(io::stdin()) }?;
    let passed_sockets = if sockets.is_some() { &listeners[..] } else { &[] };
    let container = match crun::create(pipes, passed_sockets, ProcessLimit::of(&plan.launch)?)? {
        Ok(container) => container,
        Err(code) => return Ok(code),
    };
    if let Some(code) = super::program::predict_exec_failure(container, &config["process"]) {
        return Ok(code);
    }
    template.apply_pids_limit(container)?;
    if let Some(filter) = missing_filter {
        // After an error the next container compiles it again.
        let _ = filter.store(&crun::seccomp_filter_path());
    }
    let network = match sockets {
        Some(sockets) => {
            thread::Builder::new().spawn(move || sockets.open_when_healthy(listeners))?;
            None
        }
        None => Some(Network::start(&plan.launch, container, listeners, bridges, connections_max)?),
    };

    let signals = SignalFd::with_flags(&signals(), SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?;
    let stop_signal = match plan.launch.container.stop_signal.to_ascii_uppercase() {
        name if name.is_empty() || plan.launch.idle => "SIGTERM".to_owned(),
        name => name,
    };
    let stop_wait = plan.launch.step.stop_wait;
    Supervisor { container, network, template, stop_signal, stop_wait, signals, enter_listener }.run()
}
