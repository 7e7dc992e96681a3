//! `max_pids`: one limit for the processes and threads of all users in a container.
//!
//! Linux counts the processes of a user namespace towards its creator, against the `RLIMIT_NPROC` that the creator had
//! then. So crun creates the container's from within a further namespace, in which nothing else counts.

use std::{
    fs::{self, File},
    io,
    os::unix::process::CommandExt,
    process::{Command, Stdio},
};

use nix::{
    sched::{CloneFlags, setns, unshare},
    sys::resource::{Resource, getrlimit, setrlimit},
};

use crate::{
    failure::Context,
    request::Launch,
    tools,
    userns::{CONTAINER_ROOT, IDS},
};

/// crun needs this many processes to create a container. A lower `max_pids` is enforced only per user.
const CRUN_PROCESSES: u64 = 4;

/// A user namespace with the ids of the launcher's, and the limit for those below it.
pub(super) struct ProcessLimit {
    namespace: File,
    processes: u64,
}

#[expect(unsafe_code, reason = "only a process with one thread may change its user namespace")]
impl ProcessLimit {
    /// Creates the user namespace for `max_pids`. Returns `None` if the container has no such limit.
    pub(super) fn of(launch: &Launch) -> io::Result<Option<Self>> {
        if launch.extras.max_pids == 0 {
            return Ok(None);
        }

        // A shell that waits for input keeps the new namespace alive until this process has opened it.
        let mut holder = tools::command("sh")?;
        // SAFETY: the closure makes one system call.
        unsafe { holder.pre_exec(|| Ok(unshare(CloneFlags::CLONE_NEWUSER)?)) };
        let mut holder =
            holder.stdin(Stdio::piped()).spawn().cannot("create a user namespace for max_pids")?;
        for map in ["uid_map", "gid_map"] {
            let same_ids = format!("0 0 1\n{CONTAINER_ROOT} {CONTAINER_ROOT} {IDS}");
            fs::write(format!("/proc/{}/{map}", holder.id()), same_ids).cannot("map the ids for max_pids")?;
        }
        let namespace = File::open(format!("/proc/{}/ns/user", holder.id()))?;
        // `wait` closes the standard input of the shell, which then exits.
        holder.wait()?;
        let (_, node_limit) = getrlimit(Resource::RLIMIT_NPROC)?;
        let processes = u64::from(launch.extras.max_pids).max(CRUN_PROCESSES).min(node_limit);
        Ok(Some(Self { namespace, processes }))
    }

    /// Makes `crun` start in the user namespace of this limit, with `RLIMIT_NPROC` set. Linux then counts all processes
    /// of the container against that limit.
    pub(super) fn apply(self, crun: &mut Command) {
        let enter = move || {
            setns(&self.namespace, CloneFlags::CLONE_NEWUSER)?;
            Ok(setrlimit(Resource::RLIMIT_NPROC, self.processes, self.processes)?)
        };
        // SAFETY: the closure makes two system calls.
        unsafe { crun.pre_exec(enter) };
    }
}
