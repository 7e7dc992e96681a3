//! Starts a created container and waits for its end. Meanwhile it serves the callers of [`crate::enter`].
//!
//! One thread starts and reaps all its processes, so no process id is used again while this module knows it.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Read},
    os::{
        fd::AsFd,
        unix::net::{UnixListener, UnixStream},
    },
    thread,
    time::{Duration, Instant},
};

use nix::{
    sys::{
        signal::{Signal, kill, killpg},
        signalfd::SignalFd,
    },
    unistd::{Pid, getpgid, getsid},
};
use rustix::{
    event::{PollFd, PollFlags, poll},
    io::retry_on_intr,
    process::{WaitOptions, wait},
};
use serde_json::json;

use super::{crun, exec_gate, exit_code, process::Template};
use crate::{
    channel::{receive, receive_fd, send, send_fd},
    enter::{Call, Identity, Reply},
    failure::report,
    network::Network,
    request::Enter,
};

/// The longest wait for the call on a new connection.
const CALL_WAIT: Duration = Duration::from_secs(10);

/// Reaps only the children of this thread, because the threads of the network wait for their own.
const OF_THIS_THREAD: WaitOptions = WaitOptions::from_bits_retain(nix::libc::__WNOTHREAD.cast_unsigned());

/// Starts a created container, runs further programs in it on request, and waits for it to exit.
pub(super) struct Supervisor {
    pub(super) container: Pid,
    /// `None` if the container shares that of the machine.
    pub(super) network: Option<Network>,
    pub(super) template: Template,
    pub(super) stop_signal: String,
    pub(super) stop_wait: Option<Duration>,
    pub(super) signals: SignalFd,
    pub(super) enter_listener: UnixListener,
}

impl Supervisor {
    /// Starts the container, and returns its exit code. Until then it reaps children, handles SIGTERM, and serves the
    /// callers that run further programs in it.
    pub(super) fn run(self) -> io::Result<u8> {
        // Process 1 would miss the signal, because it has no handler yet.
        if self.received_sigterm()? {
            return Ok(exit_code(None, Some(Signal::SIGTERM as i32)));
        }
        crun::start()?;
        let mut callers = BTreeMap::<Pid, UnixStream>::new();
        loop {
            while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG | OF_THIS_THREAD) {
                let pid = Pid::from_raw(pid.as_raw_pid());
                let code = exit_code(status.exit_status(), status.terminating_signal());
                if pid == self.container {
                    if let Some(network) = &self.network {
                        network.linger();
                    }
                    return Ok(code);
                } else if self.network.as_ref().is_some_and(|network| network.slirp == Some(pid)) {
                    return Err(io::Error::other(format!("slirp4netns exited with {code}")));
                } else if let Some(caller) = callers.remove(&pid) {
                    // The caller may be gone.
                    let _ = send(&caller, &Reply::Exited(code));
                }
            }

            let sources = [self.signals.as_fd(), self.enter_listener.as_fd()].into_iter();
            let sources = sources.chain(callers.values().map(AsFd::as_fd));
            let mut sources: Vec<_> = sources.map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN)).collect();
            retry_on_intr(|| poll(&mut sources, None))?;
            let ready: Vec<bool> = sources.iter().map(|source| !source.revents().is_empty()).collect();

            // `ready` has the order of `sources`: the signals, the listener, and then the callers.
            let has_new_caller = ready[1];
            let mut callers_ready = ready[2..].iter();
            callers.retain(|program, caller| {
                let is_readable = callers_ready.next() == Some(&true);
                if is_readable { forward_signal(*program, caller) } else { true }
            });
            if self.received_sigterm()? {
                self.stop()?;
            }
            if has_new_caller && let Ok((caller, _)) = self.enter_listener.accept() {
                match self.serve(&caller) {
                    Ok(Some(program)) => drop(callers.insert(program, caller)),
                    Ok(None) => {}
                    Err(error) => drop(send(&caller, &Reply::Refused(error.to_string()))),
                }
            }
        }
    }

    /// Reads all pending signals.
    fn received_sigterm(&self) -> io::Result<bool> {
        let mut received_sigterm = false;
        while let Some(signal) = self.signals.read_signal()? {
            received_sigterm |= signal.ssi_signo == Signal::SIGTERM as u32;
        }
        Ok(received_sigterm)
    }

    /// Asks the container to stop. With `stop_wait`, the processes below process 1 get SIGTERM. Without it, or if there
    /// are none, process 1 gets its stop signal.
    fn stop(&self) -> io::Result<()> {
        if let Some(wait) = self.stop_wait
            && self.terminate_all(wait)?
        {
            return Ok(());
        }
        if let Err(error) = crun::kill(&self.stop_signal) {
            report(error);
            kill(self.container, Signal::SIGTERM)?;
        }
        Ok(())
    }

    /// Sends SIGTERM to all processes below process 1, and waits for them. Returns whether there were any.
    fn terminate_all(&self, wait: Duration) -> io::Result<bool> {
        // Process 1 is paused. Otherwise it would exit with its child, and the kernel would kill the rest.
        kill(self.container, Signal::SIGSTOP)?;
        let namespace = |pid: Pid, kind| fs::read_link(format!("/proc/{pid}/ns/{kind}")).ok();
        let outside = namespace(Pid::this(), "pid");
        // A zombie has no mount namespace.
        let is_member = |pid: &Pid| {
            *pid != self.container && namespace(*pid, "mnt").is_some() && namespace(*pid, "pid") != outside
        };
        let members = Vec::from_iter(processes().filter(is_member));
        let begun = Instant::now();
        for member in &members {
            // It may have ended by now.
            let _ = kill(*member, Signal::SIGTERM);
        }
        while !members.is_empty() && begun.elapsed() < wait && processes().any(|pid| is_member(&pid)) {
            thread::sleep(Duration::from_millis(20));
        }
        kill(self.container, Signal::SIGCONT)?;
        Ok(!members.is_empty())
    }

    /// Serves one call: sends the namespaces that it asks for, or starts a program in the container. Returns the pid of
    /// that program, if any.
    fn serve(&self, caller: &UnixStream) -> io::Result<Option<Pid>> {
        caller.set_read_timeout(Some(CALL_WAIT))?;
        send(caller, &Reply::Ready)?;
        let (enter, size) = match receive(caller)? {
            Call::Run { enter, size } => (enter, size),
            Call::Join(enter) => {
                send(caller, &Reply::Joined(self.resolve_identity(&enter)?))?;
                send_fd(caller, self.open_proc_entry("ns/user")?)?;
                return send_fd(caller, self.open_proc_entry("ns/mnt")?).map(|()| None);
            }
            Call::Network => {
                send_fd(caller, File::open("/proc/self/ns/user")?)?;
                return send_fd(caller, self.open_proc_entry("ns/net")?).map(|()| None);
            }
        };
        let pipes = [receive_fd(caller)?, receive_fd(caller)?, receive_fd(caller)?];
        let identity = self.resolve_identity(&enter)?;
        let mut process = self.template.process(&identity, &enter.command, &enter.env, enter.open_files)?;
        if let Some((height, width)) = size {
            process["terminal"] = true.into();
            process["consoleSize"] = json!({"height": height, "width": width});
        }
        let template = &self.template;
        // Setting the limit has worked for process 1, so it fails only if the program has ended.
        let apply_pids_limit = |program| drop(template.apply_pids_limit(program));
        let needs_gate = size.is_some() || template.pids_limit.is_some();
        let (spawned, terminal) = crun::exec(&process, pipes, |crun| {
            if needs_gate { exec_gate::run(crun, apply_pids_limit) } else { crun.status() }
        })?;
        let program = match spawned {
            Ok(program) => program,
            Err(code) => return send(caller, &Reply::Exited(code)).map(|()| None),
        };
        // The gate has not set the limit if the machine forbids ptrace.
        apply_pids_limit(program);
        // If the caller is gone, the next poll shows it, and the program is killed.
        let _ = send(caller, &Reply::Started);
        if let Some(terminal) = terminal {
            let _ = send_fd(caller, terminal);
        }
        Ok(Some(program))
    }

    fn resolve_identity(&self, enter: &Enter) -> io::Result<Identity> {
        self.template.resolve_identity(&self.open_proc_entry("root")?, &enter.user, &enter.workdir)
    }

    fn open_proc_entry(&self, name: &str) -> io::Result<File> {
        File::open(format!("/proc/{}/{name}", self.container))
    }
}

/// Passes on a signal of the caller, or kills the program if the caller is gone. Returns whether it is connected.
fn forward_signal(program: Pid, mut caller: &UnixStream) -> bool {
    let mut number = [0];
    let is_connected = caller.read_exact(&mut number).is_ok();
    let signal = if is_connected { Signal::try_from(i32::from(number[0])) } else { Ok(Signal::SIGKILL) };
    // These calls fail only for processes that have ended.
    let _ = signal.and_then(|signal| killpg(getpgid(Some(program))?, signal));
    if !is_connected {
        // The jobs of a shell with a terminal have groups of their own.
        for pid in processes() {
            if getsid(Some(pid)) == Ok(program) {
                let _ = kill(pid, Signal::SIGKILL);
            }
        }
    }
    is_connected
}

/// Those of the launcher's second stage, and those of its container.
fn processes() -> impl Iterator<Item = Pid> {
    let names = fs::read_dir("/proc").into_iter().flatten().flatten().map(|entry| entry.file_name());
    names.filter_map(|name| name.to_str()?.parse().ok()).map(Pid::from_raw)
}
