//! Kills the processes that an earlier incarnation of this node left.
//!
//! A guardian kills everything when its node is dead, and keepers do so when their guardian is dead. So
//! processes are left only if keepers were killed or stopped too. Their environment and their ancestors
//! identify them.

use std::{
    collections::BTreeSet,
    ffi::OsStr,
    io,
    path::Path,
    thread,
    time::{Duration, Instant},
};

use nix::unistd::Pid;

use crate::{
    cgroup, environment,
    lock::Lock,
    processes::{self, Process},
    scratch, socket,
};

/// The time for an earlier guardian to end its processes itself. It needs a second.
const GUARDIAN_WAIT: Duration = Duration::from_secs(3);
/// The time for killed processes to die. One that waits for a dead disk takes longer.
const DEATH_WAIT: Duration = Duration::from_secs(5);
/// The time for keepers to kill everything below them. They need milliseconds.
const KEEPERS_WAIT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// What a starting supervisor (guardian) has done about the processes that its predecessor left.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Cleanup {
    /// The number of killed processes, an earlier guardian included.
    pub killed: usize,
    /// Whether an earlier guardian was still at work.
    pub waited: bool,
}

/// Kills everything that earlier incarnations of the node with this data directory left, and removes their
/// scratch directories. Blocks for up to eight seconds, usually not at all.
///
/// The caller must hold the lock of the database in that directory: otherwise this would kill the processes
/// of a living node. It spares the caller's own guardian, which has started nothing yet. A node whose
/// guardian is a service must not call this.
///
/// # Errors
/// The directory cannot be used, or a process did not die. The node must not start any process then.
pub fn clean_up(data: &Path) -> io::Result<Cleanup> {
    let mut lock = Lock::open(data)?;
    let waited = !lock.try_take()?;
    if waited {
        poll_until(GUARDIAN_WAIT, || lock.try_take())?;
    }
    let killed = clean_up_leftovers(data, &mut lock)?;
    lock.release()?;
    Ok(Cleanup { killed, waited })
}

/// Takes the lock for a guardian that is a service, and ends everything that earlier guardians left.
///
/// # Errors
/// Those of [`clean_up`], and also if another guardian uses this directory.
pub(crate) fn claim(data: &Path) -> io::Result<Lock> {
    let mark = environment::directory_mark(data)?;
    let mut lock = Lock::open(data)?;
    let in_use =
        |by: String| io::Error::new(io::ErrorKind::ResourceBusy, format!("{}: {by}", data.display()));
    poll_until(GUARDIAN_WAIT, || {
        if socket::connect(data).is_ok() {
            return Err(in_use("another guardian serves this directory".to_owned()));
        }
        if let Some(node) = node_with_guardian(&mark, &processes::all()?) {
            return Err(in_use(format!(
                "node process {node} has its own guardian here: stop this node first"
            )));
        }
        lock.try_take()
    })?;
    clean_up_leftovers(data, &mut lock)?;
    Ok(lock)
}

/// Kills everything that earlier guardians left, takes their lock, and removes the scratch directories and the
/// socket of a service that has crashed. Returns the number of killed processes.
fn clean_up_leftovers(data: &Path, lock: &mut Lock) -> io::Result<usize> {
    let killed = kill_marked(data)?;
    if !poll_until(DEATH_WAIT, || lock.try_take())? {
        return Err(io::Error::new(io::ErrorKind::TimedOut, "an earlier guardian still holds guardian.lock"));
    }
    scratch::remove_all(data)?;
    socket::remove(data)?;
    Ok(killed)
}

/// Kills every process that is marked with this data directory or in a cgroup of its instances, except
/// the caller's own guardian. Waits until they are gone, and returns their number. Spares all of them while a
/// service listens in the directory, because they belong to it.
///
/// # Errors
/// [`io::ErrorKind::TimedOut`] names those that did not end.
pub fn kill_marked(data: &Path) -> io::Result<usize> {
    if socket::connect(data).is_ok() {
        return Ok(0);
    }
    let mark = environment::directory_mark(data)?;
    let cgroup_name = cgroup::name_of(&mark);
    let mut killed = BTreeSet::new();
    let mut leftovers = Vec::new();
    let began = Instant::now();

    let all_are_gone = poll_until(DEATH_WAIT, || {
        let all_processes = processes::all()?;
        leftovers = marked(&mark, &all_processes);
        leftovers.extend(cgroup::leftover_processes(&cgroup_name));
        let mut to_kill = leftovers.clone();
        if began.elapsed() < KEEPERS_WAIT {
            // Keepers are spared at first, so that they can kill everything below them.
            to_kill.retain(|pid| processes::variable(*pid, environment::KEEPER).is_none());
        } else {
            to_kill.extend(processes::descendants(leftovers.iter().copied(), &all_processes));
        }
        processes::kill_all(&to_kill);
        killed.extend(to_kill);
        Ok(leftovers.is_empty())
    })?;

    if all_are_gone {
        cgroup::remove_leftover_groups(&cgroup_name);
        return Ok(killed.len());
    }
    let names: Vec<String> =
        leftovers.iter().map(|pid| format!("{pid} ({})", processes::name(*pid))).collect();
    let message = format!("these processes of an earlier incarnation did not end: {}", names.join(", "));
    Err(io::Error::new(io::ErrorKind::TimedOut, message))
}

/// The living processes with this mark, except the caller and its guardian.
fn marked(mark: &OsStr, all: &[Process]) -> Vec<Pid> {
    let me = Pid::this();
    let is_own_guardian = |process: &Process| {
        process.parent == me
            && processes::variable(process.pid, environment::GUARDIAN_OF)
                .is_some_and(|node| node == *me.to_string())
    };
    let belongs = |process: &&Process| {
        process.pid != me
            && !process.zombie
            && processes::variable(process.pid, environment::DIRECTORY).is_some_and(|value| value == mark)
            && !is_own_guardian(process)
    };
    all.iter().filter(belongs).map(|process| process.pid).collect()
}

/// A living node that uses the directory with this mark, and has started a guardian itself.
fn node_with_guardian(mark: &OsStr, all: &[Process]) -> Option<Pid> {
    let is_guardian = |process: &&Process| {
        !process.zombie
            && processes::variable(process.pid, environment::DIRECTORY).is_some_and(|value| value == mark)
            && processes::variable(process.pid, environment::GUARDIAN_OF)
                .is_some_and(|node| node == *process.parent.to_string())
    };
    all.iter().find(is_guardian).map(|process| process.parent)
}

/// Repeats `done` until it returns true or `wait` is over. Returns its last result.
fn poll_until(wait: Duration, mut done: impl FnMut() -> io::Result<bool>) -> io::Result<bool> {
    let started = Instant::now();
    loop {
        if done()? {
            return Ok(true);
        }
        if started.elapsed() >= wait {
            return Ok(false);
        }
        thread::sleep(POLL_INTERVAL);
    }
}
