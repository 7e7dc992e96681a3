//! Kills everything that has to end, again and again until nothing of it is left. Meanwhile no job starts.

use std::{collections::BTreeSet, io, mem, time::Duration};

use capstan_base::ids::Incarnation;
use nix::unistd::Pid;

use super::{Ending, EventLoop};
use crate::{
    clock::BootTime,
    keeper::KeeperPool,
    lease::Lease,
    processes,
    protocol::{Cut, QuestionId, ToNode},
    register::Register,
};

/// The time between two rounds of killing while processes are left that have to end.
const SWEEP_EVERY: Duration = Duration::from_millis(20);

#[derive(Debug, Clone, Copy)]
pub(super) struct Purge {
    spared: Spared,
    pub(super) next_sweep: BootTime,
}

/// The processes that a purge spares. A later variant spares fewer, and replaces an earlier one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Spared {
    /// The lease ended. Jobs can start again once it is extended.
    Instances,
    /// The node is gone, or another incarnation begins. Of the processes of instances, only those with a step
    /// can continue.
    Steps,
    Nothing,
}

/// Something to do after a purge.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AfterPurge {
    /// Nothing of an earlier incarnation is alive, except the spared processes.
    Begin {
        id: QuestionId,
        incarnation: Incarnation,
    },
    AllEnded {
        id: QuestionId,
    },
    /// The next node can connect.
    DropNode,
}

impl EventLoop {
    /// Begins a purge if something has to end now.
    pub(super) fn decide_purge(&mut self, now: BootTime) -> io::Result<()> {
        if self.node_is_gone() {
            // All other entries answer questions of this node, which is gone.
            self.after_purge = vec![AfterPurge::DropNode];
            self.instances.forget_questions();
            match &mut self.service {
                Some(service) => {
                    service.note_node_gone(now);
                    self.start_purge(Spared::Steps);
                }
                None => {
                    self.ending = Some(Ending::Exit);
                    self.start_purge(Spared::Nothing);
                }
            }
        } else if self.lock.is_held() && !self.lease.permits(now) && !self.jobs_are_gone()? {
            self.start_purge(Spared::Instances);
        }
        if self.service.as_mut().is_some_and(|service| service.tick(now)) {
            self.start_purge(Spared::Nothing);
        }
        Ok(())
    }

    /// Kills every job now. [`EventLoop::sweep`] kills the rest, again and again until nothing is left.
    pub(super) fn start_purge(&mut self, spared: Spared) {
        if spared > Spared::Instances {
            self.incarnation = None;
            self.keepers = KeeperPool::default();
        }
        if self.purge.is_some_and(|purge| purge.spared >= spared) {
            return;
        }
        for (_, child) in self.register.all_running_mut() {
            child.kill(Cut::LeaseOver);
        }
        self.purge = Some(Purge { spared, next_sweep: BootTime(0) });
    }

    /// Kills everything that has to end and is left, keepers included.
    pub(super) fn sweep(&mut self, now: BootTime) -> io::Result<()> {
        let Some(purge) = &mut self.purge else { return Ok(()) };
        if purge.next_sweep > now {
            return Ok(());
        }
        purge.next_sweep = now.after(SWEEP_EVERY);
        let mut spared = match purge.spared {
            Spared::Instances => self.instances.keepers(),
            Spared::Steps => self.instances.kept_keepers(),
            Spared::Nothing => BTreeSet::new(),
        };
        spared.extend(self.keepers.pids());
        let all = processes::all()?;
        let mut condemned = processes::descendants([Pid::this()], &all);
        spared.extend(processes::descendants(spared.clone(), &all));
        condemned.retain(|pid| !spared.contains(pid));
        processes::kill_all(&condemned);
        Ok(())
    }

    /// Releases the lock when nothing is left, and ends a purge when everything that had to end is gone.
    pub(super) fn settle_purge(&mut self) -> io::Result<()> {
        let may_release = self.lock.is_held() && self.service.is_none();
        if may_release && !self.instances.have_keepers() && self.jobs_are_gone()? {
            self.lock.release()?;
        }
        if let Some(Purge { spared, .. }) = self.purge
            && (processes::has_no_children() || self.is_purged(spared)?)
        {
            self.finish_purge(spared);
        }
        Ok(())
    }

    /// Whether nothing is left beside the spared processes.
    fn is_purged(&self, spared: Spared) -> io::Result<bool> {
        match spared {
            Spared::Instances => self.jobs_are_gone(),
            Spared::Steps => {
                let are_kept = self.instances.keepers() == self.instances.kept_keepers();
                Ok(are_kept && self.jobs_are_gone()?)
            }
            Spared::Nothing => Ok(processes::has_no_children()),
        }
    }

    /// Whether no process is left that belongs to a job, or may belong to one.
    fn jobs_are_gone(&self) -> io::Result<bool> {
        Ok(self.register.running().next().is_none() && !self.has_orphans()?)
    }

    fn finish_purge(&mut self, spared: Spared) {
        self.purge = None;
        if spared == Spared::Nothing {
            for answer in self.instances.clear() {
                self.send(&answer);
            }
        }
        for next in mem::take(&mut self.after_purge) {
            match next {
                AfterPurge::Begin { id, incarnation } => {
                    self.register = Register::default();
                    self.incarnation = Some(incarnation);
                    self.send(&ToNode::Begun { id });
                }
                AfterPurge::AllEnded { id } => self.send(&ToNode::AllEnded { id }),
                AfterPurge::DropNode => {
                    self.link = None;
                    self.defaults.work = None;
                    self.register = Register::default();
                    self.lease = Lease::default();
                }
            }
        }
    }

    /// Whether the next node can be served: the earlier one is gone, with everything that ends with it.
    pub(super) fn can_serve_next(&self) -> bool {
        self.link.is_none() && self.purge.is_none() && self.ending.is_none()
    }
}
