//! Finds and signals other processes through `/proc`.
//!
//! The responses may be stale at once. Callers that kill processes check again until none is left.

use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    fs, io,
    os::unix::{
        ffi::{OsStrExt, OsStringExt},
        process::ExitStatusExt,
    },
    process::ExitStatus,
    time::Duration,
};

use nix::{
    errno::Errno,
    sys::{
        signal::{Signal, kill, killpg},
        wait::{Id, WaitPidFlag, WaitStatus, waitid},
    },
    unistd::{Pid, getpgid},
};

/// For this long after a stop, the processes of a job may outlive its program. The rest of the time until SIGKILL is for
/// its artifacts.
pub const STOP_WAIT: Duration = Duration::from_secs(8);

/// Some fields of `/proc/PID/stat`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Process {
    pub(crate) pid: Pid,
    pub(crate) parent: Pid,
    /// The process id of the leader of its session.
    pub(crate) session: Pid,
    /// Whether it is dead, and its parent has not reaped it yet.
    pub(crate) zombie: bool,
    /// Its CPU time, in clock ticks.
    pub(crate) own_ticks: u64,
    /// The CPU time of the children that it has reaped, and of those that they have reaped.
    pub(crate) reaped_ticks: u64,
    /// Its memory in use, in pages.
    pub(crate) resident_pages: u64,
}

/// Every process, zombies included.
pub(crate) fn all() -> io::Result<Vec<Process>> {
    let mut found = Vec::new();
    for entry in fs::read_dir("/proc")? {
        let name = entry?.file_name();
        let pid = name.to_str().and_then(|name| name.parse().ok()).map(Pid::from_raw);
        found.extend(pid.and_then(stat));
    }
    Ok(found)
}

/// Reads `/proc/PID/stat`. `None` if the process is gone or invisible.
pub(crate) fn stat(pid: Pid) -> Option<Process> {
    parse_stat(&fs::read(format!("/proc/{pid}/stat")).ok()?)
}

/// The children of the calling thread. For a process with one thread these are all its children.
///
/// # Errors
/// `/proc` cannot be read.
pub fn own_children() -> io::Result<Vec<Pid>> {
    match fs::read_to_string("/proc/thread-self/children") {
        Ok(list) => {
            Ok(list.split_ascii_whitespace().filter_map(|pid| pid.parse().ok()).map(Pid::from_raw).collect())
        }
        // A kernel without CONFIG_PROC_CHILDREN.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let me = Pid::this();
            Ok(all()?.into_iter().filter(|process| process.parent == me).map(|process| process.pid).collect())
        }
        Err(error) => Err(error),
    }
}

/// The living descendants of some processes, without these processes.
pub(crate) fn descendants(ancestors: impl IntoIterator<Item = Pid>, processes: &[Process]) -> Vec<Pid> {
    let mut children: BTreeMap<Pid, Vec<&Process>> = BTreeMap::new();
    for process in processes {
        children.entry(process.parent).or_default().push(process);
    }
    let mut living = Vec::new();
    let mut ancestors: Vec<Pid> = ancestors.into_iter().collect();
    while let Some(parent) = ancestors.pop() {
        for child in children.remove(&parent).unwrap_or_default() {
            ancestors.push(child.pid);
            if !child.zombie {
                living.push(child.pid);
            }
        }
    }
    living
}

/// Whether a process is below another one.
pub(crate) fn descends_from(pid: Pid, ancestor: Pid) -> bool {
    let mut next = stat(pid);
    while let Some(process) = next {
        if process.parent == ancestor {
            return true;
        }
        // If the parent has just ended, the process has another one by now.
        let moved = || stat(process.pid).filter(|again| again.parent != process.parent);
        next = stat(process.parent).or_else(moved);
    }
    false
}

/// Sends SIGKILL to each. Some may have ended by now.
pub(crate) fn kill_all(pids: &[Pid]) {
    for pid in pids {
        let _ = kill(*pid, Signal::SIGKILL);
    }
}

/// Sends exactly one SIGTERM to each descendant of this process: to the process group of the child `program` as a
/// whole, and to each process outside that group by itself.
pub fn terminate_all(program: Pid) {
    let mut others = descendants([Pid::this()], &all().unwrap_or_default());
    others.retain(|pid| *pid != program && getpgid(Some(*pid)) != Ok(program));
    signal_group(program, Signal::SIGTERM);
    // Some may have ended by now.
    for pid in others {
        let _ = kill(pid, Signal::SIGTERM);
    }
}

/// Signals the group of a process, or the process alone if it has no group of its own yet.
pub(crate) fn signal_group(pid: Pid, signal: Signal) {
    if killpg(pid, signal) == Err(Errno::ESRCH) {
        // It cannot fail: the process is not reaped yet.
        let _ = kill(pid, signal);
    }
}

/// Whether the child `pid` has ended and can be reaped.
pub(crate) fn has_ended(pid: Pid) -> bool {
    let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
    // An error means an end, too: nix has no name for real-time signals.
    !matches!(waitid(Id::Pid(pid), flags), Ok(WaitStatus::StillAlive))
}

/// Reaps a child that has ended, and returns its status. It uses rustix, because nix loses the status of a child that a
/// real-time signal has ended.
///
/// # Errors
/// The child runs, or was reaped before.
pub(crate) fn reap(child: Pid) -> io::Result<ExitStatus> {
    let child = rustix::process::Pid::from_raw(child.as_raw());
    let ended = rustix::process::waitpid(child, rustix::process::WaitOptions::NOHANG)?;
    let (_, status) = ended.ok_or(io::ErrorKind::NotFound)?;
    Ok(ExitStatus::from_raw(status.as_raw()))
}

/// Whether this process has no children, dead ones included.
pub(crate) fn has_no_children() -> bool {
    let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
    waitid(Id::All, flags) == Err(Errno::ECHILD)
}

/// The value of a variable in the initial environment of a process; `None` also if the environment cannot be
/// read.
pub(crate) fn variable(pid: Pid, name: &str) -> Option<OsString> {
    let environment = fs::read(format!("/proc/{pid}/environ")).ok()?;
    environment.split(|byte| *byte == 0).find_map(|assignment| {
        let value = assignment.strip_prefix(name.as_bytes())?.strip_prefix(b"=")?;
        Some(OsString::from_vec(value.to_vec()))
    })
}

pub(crate) fn name(pid: Pid) -> String {
    let comm = fs::read(format!("/proc/{pid}/comm")).unwrap_or_default();
    OsStr::from_bytes(comm.trim_ascii_end()).to_string_lossy().into_owned()
}

/// Parses a line of `/proc/PID/stat`. proc_pid_stat(5) has the order of the fields.
fn parse_stat(line: &[u8]) -> Option<Process> {
    // The second field is the name in parentheses. It may contain anything, even parentheses and whitespace.
    let name_end = line.iter().rposition(|byte| *byte == b')')?;
    let pid_end = line.iter().position(|byte| *byte == b' ')?;
    let pid = std::str::from_utf8(&line[..pid_end]).ok()?;
    let mut fields = std::str::from_utf8(&line[name_end + 1..]).ok()?.split_ascii_whitespace();
    let state = fields.next()?;
    let parent = fields.next()?;
    // Skip the process group.
    let session = fields.nth(1)?;
    let as_pid = |field: &str| field.parse().ok().map(Pid::from_raw);

    // Skip the 7 fields from `tty_nr` to `cmajflt`.
    // Each sum is the time in user mode and in the kernel: first of the process, then of its reaped children.
    let mut ticks = fields.by_ref().skip(7).map_while(|field| field.parse::<u64>().ok());
    let own_ticks = ticks.next()? + ticks.next()?;
    let reaped_ticks = ticks.next()? + ticks.next()?;
    // Skip the 6 fields from `priority` to `vsize`.
    let resident_pages = fields.nth(6)?.parse().ok()?;

    Some(Process {
        pid: as_pid(pid)?,
        parent: as_pid(parent)?,
        session: as_pid(session)?,
        zombie: matches!(state, "Z" | "X"),
        own_ticks,
        reaped_ticks,
        resident_pages,
    })
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn a_name_cannot_forge_the_fields_behind_it() {
        let line = b"42 (evil) R 1 (x) Z 7 8 9 0 -1 4194304 1 2 3 4 10 1 20 2 20 0 1 0 99 8192 370 184";
        let process = parse_stat(line).unwrap();
        let pid = Pid::from_raw;
        let expected = Process {
            pid: pid(42),
            parent: pid(7),
            session: pid(9),
            zombie: true,
            own_ticks: 11,
            reaped_ticks: 22,
            resident_pages: 370,
        };
        assert_eq!(process, expected);
        assert_eq!(parse_stat(b""), None);
        assert_eq!(parse_stat(b"42 (short) R 1"), None);
    }

    #[test]
    fn descendants_are_followed_through_zombies() {
        let process = |pid, parent, zombie| Process {
            pid: Pid::from_raw(pid),
            parent: Pid::from_raw(parent),
            session: Pid::from_raw(1),
            zombie,
            own_ticks: 0,
            reaped_ticks: 0,
            resident_pages: 0,
        };
        let processes =
            [process(1, 0, false), process(2, 1, true), process(3, 2, false), process(4, 0, false)];
        assert_eq!(descendants([Pid::from_raw(1)], &processes), [Pid::from_raw(3)]);
        assert_eq!(descendants([Pid::from_raw(0)], &processes).len(), 3);
    }

    #[test]
    fn this_process_is_seen() {
        let me = Pid::this();
        assert_eq!(stat(me).unwrap().parent, Pid::parent());
        assert!(all().unwrap().iter().any(|process| process.pid == me));
    }

    #[test]
    fn a_process_descends_from_its_ancestors_and_not_from_itself() {
        let me = Pid::this();
        assert!(descends_from(me, Pid::parent()));
        assert!(!descends_from(me, me));
        assert!(!descends_from(Pid::parent(), me));
        let mut command = Command::new("sh");
        let mut child = command.args(["-c", "read line"]).stdin(Stdio::piped()).spawn().unwrap();
        assert!(descends_from(Pid::from_raw(i32::try_from(child.id()).unwrap()), me));
        drop(child.stdin.take());
        child.wait().unwrap();
    }
}
