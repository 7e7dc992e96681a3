//! A minimal init, for a node that is process 1 of a container.
//!
//! Process 1 inherits every orphan, such as one of `docker exec`, and must reap it. The node cannot do that
//! itself: it would also take the exit statuses that other parts of it wait for. So it runs as a child.

use std::{
    env, io,
    process::{Command, ExitCode},
};

use nix::{
    errno::Errno,
    libc::SI_KERNEL,
    sys::{
        signal::{SigSet, Signal, kill},
        signalfd::SignalFd,
        wait::{WaitPidFlag, WaitStatus, waitpid},
    },
    unistd::Pid,
};

/// The signals that a node handles.
const FORWARDED: [Signal; 5] =
    [Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP, Signal::SIGQUIT, Signal::SIGUSR1];

/// Runs this command line again as a child, forwards signals to it, and reaps all children. Returns its exit
/// code, or 128 plus the signal that killed it.
///
/// # Errors
/// The child cannot be started.
pub fn run() -> io::Result<ExitCode> {
    // Before the signals are blocked, because the child would inherit that.
    let child = Command::new(env::current_exe()?).args(env::args_os().skip(1)).spawn()?.id();
    let child = Pid::from_raw(child.cast_signed());
    let mask = FORWARDED.into_iter().collect::<SigSet>() | Signal::SIGCHLD;
    mask.thread_block()?;
    let signals = SignalFd::new(&mask)?;
    loop {
        let code = match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
            Ok(WaitStatus::Exited(pid, code)) if pid == child => code,
            Ok(WaitStatus::Signaled(pid, signal, _)) if pid == child => 128 + signal as i32,
            Ok(WaitStatus::StillAlive) => {
                forward(&signals, child)?;
                continue;
            }
            // nix fails for a real-time signal. That process is reaped all the same.
            // `kill` without a signal only tests whether the child still exists.
            Ok(_) | Err(Errno::EINVAL) if kill(child, None).is_ok() => continue,
            Ok(_) | Err(_) => 1,
        };
        return Ok(ExitCode::from(u8::try_from(code).unwrap_or(1)));
    }
}

/// Waits for the next signal, and forwards it.
fn forward(signals: &SignalFd, child: Pid) -> io::Result<()> {
    // Ignore signals from the terminal (`SI_KERNEL`). The child has got them too, and a second one would cut its
    // shutdown short.
    let sent = signals.read_signal()?.filter(|info| info.ssi_code != SI_KERNEL);
    let signal = sent.and_then(|info| Signal::try_from(info.ssi_signo.cast_signed()).ok());
    if let Some(signal) = signal.filter(|signal| FORWARDED.contains(signal)) {
        kill(child, signal)?;
    }
    Ok(())
}
