//! Holds the program of `crun exec` before its first instruction.
//!
//! Unlike `crun create`, that command has no moment at which the process exists and does not run yet. So the launcher
//! follows crun with ptrace(2) until one of its descendants executes a program.

use std::{
    collections::BTreeSet,
    io,
    os::unix::process::{CommandExt, ExitStatusExt},
    process::{Command, ExitStatus},
    thread,
};

use nix::{
    errno::Errno,
    libc,
    sys::wait::{WaitPidFlag, WaitStatus, waitpid},
    unistd::Pid,
};

const OPTIONS: i32 = libc::PTRACE_O_TRACEEXEC
    | libc::PTRACE_O_TRACEFORK
    | libc::PTRACE_O_TRACEVFORK
    | libc::PTRACE_O_TRACECLONE;

/// Runs crun to its end, and then `prepare`. The program starts after both, or at once if the machine forbids tracing.
pub(super) fn run(crun: &mut Command, prepare: impl FnOnce(Pid) + Send) -> io::Result<ExitStatus> {
    // The tracer has its own thread, so that it waits only for the traced processes, and its exit detaches them.
    thread::scope(|scope| {
        let tracer = thread::Builder::new().spawn_scoped(scope, || trace_until_exec(crun, prepare))?;
        tracer.join().expect("it does not panic")
    })
}

/// Runs crun under ptrace until it has ended, and one of its descendants has stopped at an exec. Calls `prepare` with
/// that process, and lets it go. Returns the status of crun.
#[expect(unsafe_code, reason = "the trace has to begin between fork and exec")]
fn trace_until_exec(crun: &mut Command, prepare: impl FnOnce(Pid)) -> io::Result<ExitStatus> {
    // SAFETY: none of these requests takes a pointer. They fail only if tracing is forbidden, or the process has ended.
    let ptrace = |request, pid: Pid, data: i32| {
        _ = unsafe { libc::ptrace(request, pid.as_raw(), 0_usize, libc::c_long::from(data)) }
    };
    let trace_me = move || {
        ptrace(libc::PTRACE_TRACEME, Pid::from_raw(0), 0);
        Ok(())
    };
    // SAFETY: the closure makes one system call.
    unsafe { crun.pre_exec(trace_me) };
    let crun_pid = Pid::from_raw(crun.spawn()?.id().cast_signed());
    let mut crun_status = None;
    let mut program = None;
    let mut traced = BTreeSet::new();
    while crun_status.is_none() || (crun_status == Some(0) && program.is_none()) {
        match waitpid(None, Some(WaitPidFlag::__WALL | WaitPidFlag::__WNOTHREAD)) {
            // A raw wait status has the exit code in its second byte, and the signal in its first.
            Ok(WaitStatus::Exited(pid, code)) if pid == crun_pid => crun_status = Some(code << 8),
            Ok(WaitStatus::Signaled(pid, signal, _)) if pid == crun_pid => crun_status = Some(signal as i32),
            Ok(WaitStatus::PtraceEvent(pid, _, libc::PTRACE_EVENT_EXEC)) if pid != crun_pid => {
                program = Some(pid);
            }
            Ok(WaitStatus::PtraceEvent(pid, ..)) => ptrace(libc::PTRACE_CONT, pid, 0),
            // Tracing itself causes the first stop of each process, so that signal is not passed on.
            Ok(WaitStatus::Stopped(pid, _)) if traced.insert(pid) => {
                ptrace(libc::PTRACE_SETOPTIONS, pid, OPTIONS);
                ptrace(libc::PTRACE_CONT, pid, 0);
            }
            Ok(WaitStatus::Stopped(pid, signal)) => ptrace(libc::PTRACE_CONT, pid, signal as i32),
            Ok(_) | Err(Errno::EINTR) => {}
            Err(_) => break,
        }
    }
    if let Some(program) = program {
        prepare(program);
        ptrace(libc::PTRACE_DETACH, program, 0);
    }
    crun_status.map(ExitStatus::from_raw).ok_or_else(|| Errno::ECHILD.into())
}
