//! A guardian that outlives its nodes: `capstan guardian`.
//!
//! It listens at a socket in the data directory and serves one node after the other. When a node is gone, its
//! jobs end, at once or after their grace period. Its instances wait for the next node, for up to [`NODE_WAIT`].
//!
//! | module | does |
//! |---|---|
//! | [`node_listener`] | receives nodes |
//! | [`origin`] | finds the file of a newer binary |
//! | [`upgrade`], [`state`], [`handover`] | continue with that program in the same process |

pub(crate) mod handover;
mod node_listener;
mod origin;
pub(crate) mod state;
pub(crate) mod upgrade;

use std::{
    fs::{self, File},
    io,
    os::{
        fd::{AsFd, BorrowedFd},
        unix::net::{UnixListener, UnixStream},
    },
    path::{Path, PathBuf},
    time::Duration,
};

use nix::{
    sys::socket::{getsockopt, sockopt::PeerCredentials},
    unistd::Pid,
};
use serde::{Deserialize, Serialize};

use self::{
    handover::{Handle, InheritedFiles, OutgoingFiles},
    node_listener::{Caller, NodeListener},
    origin::GuardianCommand,
    upgrade::Restart,
};
use crate::{
    clock::BootTime,
    log::log_line,
    processes,
    protocol::hello::{HelloReply, ProgramId},
    socket,
};

/// The time for the next node to begin, before the instances end. The cluster replaces them a little later.
pub const NODE_WAIT: Duration = Duration::from_secs(60);

/// The state of a guardian (the process supervisor) that runs as a system service, and so outlives its node.
#[derive(Debug)]
pub(crate) struct Service {
    node_listener: NodeListener,
    data: PathBuf,
    origin: GuardianCommand,
    node_wait: Duration,
    /// When the instances end unless a node begins; `None` while one has begun.
    wait_until: Option<BootTime>,
    /// The rest of that wait, while the node that has begun has not run any instance yet.
    remaining_wait: Option<Duration>,
}

/// The listener and settings of a guardian service, serialized for a live upgrade (`state.rs`).
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedService {
    listener: Handle,
    origin: GuardianCommand,
    node_wait: Duration,
    wait_until: Option<BootTime>,
}

/// A connection from a node that the guardian (its process supervisor) has to serve.
#[derive(Debug)]
pub(crate) enum NodeConnection {
    Node(UnixStream),
    /// The node runs another binary, which this guardian has to run too.
    Newer {
        node: UnixStream,
        program: File,
    },
}

impl Service {
    /// Listens in a data directory, whose lock the caller holds. Call it while the process has one thread.
    ///
    /// # Errors
    /// The directory cannot be used.
    pub(crate) fn listen(data: &Path, node_wait: Duration) -> io::Result<Self> {
        Self::new(socket::listen(data)?, data, node_wait)
    }

    /// As [`Self::listen`], for a caller that listens already.
    pub(crate) fn new(listener: UnixListener, data: &Path, node_wait: Duration) -> io::Result<Self> {
        Ok(Self {
            node_listener: NodeListener::new(listener),
            data: data.to_owned(),
            origin: GuardianCommand::of_this_process()?,
            node_wait,
            wait_until: None,
            remaining_wait: None,
        })
    }

    pub(crate) fn save<'a>(&'a self, files: &mut OutgoingFiles<'a>) -> SavedService {
        SavedService {
            listener: files.add(self.node_listener.as_fd()),
            origin: self.origin.clone(),
            node_wait: self.node_wait,
            wait_until: self.wait_until,
        }
    }

    /// # Errors
    /// The listener was not handed over.
    pub(crate) fn restore(data: &Path, saved: SavedService, files: &mut InheritedFiles) -> io::Result<Self> {
        let SavedService { listener, origin, node_wait, wait_until } = saved;
        let node_listener = NodeListener::new(UnixListener::from(files.take(listener)?));
        Ok(Self { node_listener, data: data.to_owned(), origin, node_wait, wait_until, remaining_wait: None })
    }

    /// The descriptor to read from while no node is connected.
    pub(crate) fn interest(&self) -> Option<BorrowedFd<'_>> {
        self.node_listener.interest()
    }

    /// The next moment at which something is due.
    pub(crate) fn due_at(&self) -> Option<BootTime> {
        self.wait_until.into_iter().chain(self.node_listener.due_at()).min()
    }

    /// Returns true once when the instances have to end, because no node has begun in time.
    pub(crate) fn tick(&mut self, now: BootTime) -> bool {
        self.node_listener.tick(now);
        self.wait_until.take_if(|at| *at <= now).is_some()
    }

    /// Sets the deadline at which the instances end unless another node begins. An existing deadline stays.
    pub(crate) fn note_node_gone(&mut self, now: BootTime) {
        // If the node never ran an instance, only the rest of the previous wait is left. Such a node may fail again and
        // again, while the cluster replaces the instances.
        self.wait_until
            .get_or_insert_with(|| now.after(self.remaining_wait.take().unwrap_or(self.node_wait)));
    }

    /// Restarts the full wait for the next node, if the instances are waiting for one.
    pub(crate) fn extend_wait(&mut self, now: BootTime) {
        if self.wait_until.is_some() {
            self.wait_until = Some(now.after(self.node_wait));
        }
    }

    /// Suspends the wait for a node. Its remainder is kept, in case this node ends before it has run an instance.
    pub(crate) fn note_node_begun(&mut self, now: BootTime) {
        if let Some(until) = self.wait_until.take() {
            self.remaining_wait = Some(until.since(now));
        }
    }

    /// Notes that the node starts or continues a process of an instance. This shows that the cluster knows
    /// its cell.
    pub(crate) fn note_instance_run(&mut self) {
        self.remaining_wait = None;
    }

    /// A new start of this service, with another binary.
    pub(crate) fn restart(&self, program: File, open_files: (u64, u64)) -> Restart {
        Restart { program, arguments: self.origin.arguments.clone(), open_files }
    }

    /// Receives the next caller without waiting. Refuses a caller that it cannot serve.
    pub(crate) fn receive(&mut self, now: BootTime) -> Option<NodeConnection> {
        let Caller { socket, hello } = self.node_listener.receive(now)?;
        match self.required_binary(&socket, &hello) {
            Ok(None) => Some(NodeConnection::Node(socket)),
            Ok(Some(program)) => Some(NodeConnection::Newer { node: socket, program }),
            Err(reason) => {
                refuse(&socket, reason);
                None
            }
        }
    }

    /// The binary that this guardian has to run to serve a caller; `None` is the present one.
    ///
    /// # Errors
    /// The reason for which it refuses the caller.
    fn required_binary(&self, caller: &UnixStream, hello: &[u8]) -> Result<Option<File>, String> {
        let credentials = getsockopt(caller, PeerCredentials).map_err(|errno| errno.desc().to_owned())?;
        let pid = Pid::from_raw(credentials.pid());
        // A process of another container has the number 0, and cannot descend from this one.
        if pid.as_raw() != 0 {
            if processes::stat(pid).is_none() {
                return Err(format!(
                    "process {pid} has connected, but has ended or is invisible to the guardian"
                ));
            }
            if processes::descends_from(pid, Pid::this()) {
                return Err("a job or an instance cannot be the node of its own guardian".to_owned());
            }
        }

        let node_program_id = ProgramId::from_hello(hello).ok_or("the caller is not a node")?;
        if ProgramId::running().is_ok_and(|running| running == node_program_id) {
            return Ok(None);
        }
        // The guardian upgrades only to the file that is at the path from which it was started.
        if let Ok(newer) = File::open(&self.origin.program)
            && newer.metadata().is_ok_and(|metadata| ProgramId::of(&metadata) == node_program_id)
        {
            return Ok(Some(newer));
        }

        let node_binary = fs::read_link(format!("/proc/{pid}/exe")).unwrap_or_else(|_| "another file".into());
        Err(format!(
            "the guardian was started from {}, and the node from {}: run systemctl restart capstan-guardian",
            Path::new(&self.origin.program).display(),
            node_binary.display(),
        ))
    }
}

/// Removes the socket, so that callers find no service.
impl Drop for Service {
    fn drop(&mut self) {
        // If this fails, the next service replaces the socket.
        let _ = socket::remove(&self.data);
    }
}

/// Sends a refusal to a caller, whose socket does not block.
pub(crate) fn refuse(caller: &UnixStream, reason: String) {
    log_line(format_args!("refusing a node: {reason}"));
    // The caller may be gone. The socket has room for a string, because nothing was sent before.
    let _ = HelloReply::Refused(reason).write(caller);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_that_run_no_instance_share_one_wait() {
        let at = |secs| BootTime(0).after(Duration::from_secs(secs));
        let data = tempfile::tempdir().unwrap();
        let mut service = Service::listen(data.path(), Duration::from_secs(60)).unwrap();
        service.note_node_begun(at(0));
        assert_eq!(service.due_at(), None, "nothing waits before the first node");
        service.note_node_gone(at(100));
        service.note_node_gone(at(110));
        assert_eq!(service.due_at(), Some(at(160)));

        service.note_node_begun(at(120));
        assert_eq!(service.due_at(), None, "a node is there");
        service.note_node_gone(at(500));
        assert_eq!(service.due_at(), Some(at(540)), "it had run no instance");

        service.note_node_begun(at(530));
        service.note_instance_run();
        service.note_node_gone(at(600));
        assert_eq!(service.due_at(), Some(at(660)));
        assert!(!service.tick(at(659)) && service.tick(at(660)) && !service.tick(at(661)));
    }

    #[test]
    fn a_node_that_lacks_disk_space_extends_only_a_running_wait() {
        let at = |secs| BootTime(0).after(Duration::from_secs(secs));
        let data = tempfile::tempdir().unwrap();
        let mut service = Service::listen(data.path(), Duration::from_secs(60)).unwrap();
        service.extend_wait(at(0));
        assert_eq!(service.due_at(), None);
        service.note_node_gone(at(100));
        service.extend_wait(at(150));
        assert!(!service.tick(at(209)) && service.tick(at(210)));
    }
}
