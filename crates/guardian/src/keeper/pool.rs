//! Finds a keeper for each program: an idle one, or a new one from the fork server.

use std::{
    collections::VecDeque,
    io::{self, PipeReader, pipe},
    os::fd::AsFd,
    time::Duration,
};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

use super::{Keeper, Survivors, Task, fork_server::ForkServer};
use crate::{
    clock::BootTime,
    defaults::ProcessDefaults,
    processes::{self, has_ended},
};

/// The time for which a keeper waits for the next job.
const IDLE_FOR: Duration = Duration::from_secs(10);

/// The idle shim processes (keepers) of the guardian, and the fork server that creates more. The guardian reaps as an
/// orphan each one that leaves the pool without a task.
#[derive(Debug, Default)]
pub(crate) struct KeeperPool {
    /// Started for the first program.
    server: Option<ForkServer>,
    /// Each with the end of its wait, earliest first.
    idle: VecDeque<(Keeper, BootTime)>,
}

impl KeeperPool {
    /// Gives a task to a keeper. Returns the keeper, and the pipe to which it writes its
    /// [`KeeperReport`](super::KeeperReport).
    ///
    /// # Errors
    /// No process can be made. The program has not started then.
    pub(crate) fn start(
        &mut self,
        defaults: &ProcessDefaults,
        task: &Task,
    ) -> io::Result<(Keeper, PipeReader)> {
        let (report, report_end) = pipe()?;
        let send_task = |keeper: Keeper| match task.send(report_end.as_fd(), &keeper.socket) {
            Ok(()) => Ok(keeper),
            Err(error) => {
                processes::kill_all(&[keeper.pid]);
                Err(error)
            }
        };

        // The CPU time of an instance includes everything that its keepers have reaped, so they must be new.
        let is_job = task.survivors == Survivors::Kill;
        let idle = if is_job { self.idle.pop_back() } else { None };
        if let Some((keeper, _)) = idle
            && let Ok(keeper) = send_task(keeper)
        {
            // Work of the same user may have sent it SIGSTOP.
            let _ = kill(keeper.pid, Signal::SIGCONT);
            return Ok((keeper, report));
        }

        let keeper = match self.fork(defaults) {
            // Retry once, because the fork server may just have been killed. A timeout (`WouldBlock`) is not retried,
            // because it would block the guardian again.
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => self.fork(defaults),
            forked => forked,
        };
        Ok((send_task(keeper?)?, report))
    }

    /// Forks a keeper, and starts the fork server first if there is none. Kills and drops a server that fails.
    fn fork(&mut self, defaults: &ProcessDefaults) -> io::Result<Keeper> {
        let mut server = self.server.take().map_or_else(|| ForkServer::start(defaults), Ok)?;
        let keeper = server.fork().inspect_err(|_| processes::kill_all(&[server.pid]))?;
        self.server = Some(server);
        Ok(keeper)
    }

    /// Takes back a keeper that has nothing below it, and has got no order.
    pub(crate) fn put_back(&mut self, keeper: Keeper, now: BootTime) {
        self.idle.push_back((keeper, now.after(IDLE_FOR)));
    }

    pub(crate) fn pids(&self) -> impl Iterator<Item = Pid> {
        self.idle.iter().map(|(keeper, _)| keeper.pid).chain(self.server.as_ref().map(|server| server.pid))
    }

    /// Drops the idle keepers and the fork server if they have ended. Call this before the guardian reaps orphans.
    pub(crate) fn forget_ended(&mut self) {
        self.idle.retain(|(keeper, _)| !has_ended(keeper.pid));
        self.server.take_if(|server| has_ended(server.pid));
    }

    /// When [`KeeperPool::tick`] has something to do.
    pub(crate) fn due_at(&self) -> Option<BootTime> {
        self.idle.front().map(|(_, until)| *until)
    }

    /// Kills the keepers that have been idle past their deadline.
    pub(crate) fn tick(&mut self, now: BootTime) {
        while let Some((keeper, _)) = self.idle.pop_front_if(|(_, until)| *until <= now) {
            processes::kill_all(&[keeper.pid]);
        }
    }
}
