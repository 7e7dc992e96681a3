//! Kills everything that has to end, again and again until nothing of it is left. Meanwhile no job starts.

use std::{collections::BTreeSet, io, mem, time::Duration};

use capstan_base::ids::Incarnation;
use nix::unistd::Pid;

use super::{EventLoop, FinalAction};
use crate::{
    clock::BootTime,
    keeper::KeeperPool,
    kept_tries::KeptTries,
    lease::Lease,
    processes,
    protocol::{QuestionId, ToNode},
};

/// The time between two rounds of killing while processes are left that have to end.
const SWEEP_EVERY: Duration = Duration::from_millis(20);

/// A purge in progress: repeated sweeps that kill all processes except the exempt ones.
#[derive(Debug, Clone, Copy)]
pub(super) struct Purge {
    spared: PurgeExemption,
    pub(super) next_sweep: BootTime,
}

/// The processes that a purge spares. A later variant spares fewer, and replaces an earlier one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PurgeExemption {
    /// The lease or a grace period ended. Only the jobs that depend on it end.
    Instances,
    /// The node is gone, or another incarnation begins. Of the processes of instances, only those with a step
    /// can continue.
    Steps,
    /// Only the tries within their grace period.
    Tries,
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
    /// Starts a purge if the node is gone, if orphans have outlived the lease, if a job's deadline has passed, or if no
    /// node has come in time.
    pub(super) fn start_purge_if_needed(&mut self, now: BootTime) -> io::Result<()> {
        if self.node_is_gone() {
            // Discard the pending entries: they are responses for the node that is gone.
            self.after_purge = vec![AfterPurge::DropNode];
            self.instances.cancel_pending_responses();
            match &mut self.service {
                Some(service) => {
                    service.note_node_gone(now);
                    self.start_purge(PurgeExemption::Steps);
                }
                None => self.exit(),
            }
        } else if self.lock.is_held() && !self.lease.permits(now) && self.has_orphans()? {
            self.start_purge(PurgeExemption::Instances);
        }

        if self.next_deadline(now).is_some_and(|at| at <= now) {
            for (key, child) in self.register.all_running_mut() {
                if self.kept.deadline(&key, &self.lease).is_some_and(|at| at <= now) {
                    child.kill_for_purge();
                }
            }
            self.start_purge(PurgeExemption::Instances);
        }

        let is_wait_for_node_over = self.service.as_mut().is_some_and(|service| service.tick(now));
        if is_wait_for_node_over {
            if self.awaits_successor {
                self.exit();
            } else {
                self.start_purge(PurgeExemption::Tries);
            }
        }
        Ok(())
    }

    /// Ends all processes, and then the guardian.
    pub(super) fn exit(&mut self) {
        self.ending = Some(FinalAction::Exit);
        self.start_purge(PurgeExemption::Nothing);
    }

    /// Returns the earliest time at which a running job has to be killed. Skips the search and returns `None` while a
    /// valid lease covers all jobs, because no deadline comes before the end of the lease.
    pub(super) fn next_deadline(&self, now: BootTime) -> Option<BootTime> {
        if self.lease.permits(now) && !self.kept.has_unattached() {
            return None;
        }
        let surviving_jobs = self.register.running().filter(|(_, child)| !child.is_being_purged);
        surviving_jobs.filter_map(|(key, _)| self.kept.deadline(&key, &self.lease)).min()
    }

    /// Kills the jobs that end with their incarnation. [`EventLoop::sweep`] kills the rest, again and again until
    /// nothing is left.
    pub(super) fn start_purge(&mut self, spared: PurgeExemption) {
        if spared == PurgeExemption::Nothing {
            self.kept = KeptTries::default();
        }
        let ends_incarnation = spared > PurgeExemption::Instances;
        if ends_incarnation {
            self.incarnation = None;
            self.keeper_pool = KeeperPool::default();
            self.kept.detach(&self.lease, BootTime::now());
            let jobs_to_kill = self.register.all_running_mut().filter(|(key, _)| !self.kept.contains(key));
            for (_, child) in jobs_to_kill {
                child.kill_for_purge();
            }
        }
        let is_wider_than_current = self.purge.is_none_or(|purge| purge.spared < spared);
        if is_wider_than_current {
            // A time in the past makes the first sweep due at once.
            self.purge = Some(Purge { spared, next_sweep: BootTime(0) });
        }
    }

    /// If a sweep is due, kills every process below the guardian, except the spared keepers and their descendants.
    pub(super) fn sweep(&mut self, now: BootTime) -> io::Result<()> {
        let Some(purge) = &mut self.purge else { return Ok(()) };
        if purge.next_sweep > now {
            return Ok(());
        }
        purge.next_sweep = now.after(SWEEP_EVERY);

        let mut spared = match purge.spared {
            PurgeExemption::Instances => self.instances.keepers(),
            PurgeExemption::Steps => self.instances.resumable_keepers(),
            PurgeExemption::Tries | PurgeExemption::Nothing => BTreeSet::new(),
        };
        // `start_purge` has marked the jobs that must end: with `Nothing` all, and with `Tries` those without a grace period.
        let spared_jobs = self.register.running().filter(|(_, child)| !child.is_being_purged);
        spared.extend(spared_jobs.filter_map(|(_, child)| child.pid()));
        spared.extend(self.keeper_pool.pids());

        let all_processes = processes::all()?;
        let mut to_kill = processes::descendants([Pid::this()], &all_processes);
        spared.extend(processes::descendants(spared.clone(), &all_processes));
        to_kill.retain(|pid| !spared.contains(pid));
        processes::kill_all(&to_kill);
        Ok(())
    }

    /// Releases the lock when no process is left. A service keeps it.
    pub(super) fn release_lock_if_idle(&mut self) -> io::Result<()> {
        let may_release = self.lock.is_held() && self.service.is_none();
        let has_running_jobs = self.register.running().next().is_some();
        if may_release && !self.instances.have_keepers() && !has_running_jobs && self.jobs_are_gone()? {
            self.lock.release()?;
        }
        Ok(())
    }

    /// Ends the purge when everything that had to end is gone.
    pub(super) fn finish_purge_if_done(&mut self) -> io::Result<()> {
        if let Some(Purge { spared, .. }) = self.purge
            && (processes::has_no_children() || self.is_purged(spared)?)
        {
            self.finish_purge(spared);
        }
        Ok(())
    }

    /// Whether nothing is left beside the spared processes.
    fn is_purged(&self, spared: PurgeExemption) -> io::Result<bool> {
        match spared {
            PurgeExemption::Instances => self.jobs_are_gone(),
            PurgeExemption::Steps => {
                let are_all_resumable = self.instances.keepers() == self.instances.resumable_keepers();
                Ok(are_all_resumable && self.jobs_are_gone()?)
            }
            PurgeExemption::Tries => Ok(!self.instances.have_keepers() && self.jobs_are_gone()?),
            PurgeExemption::Nothing => Ok(processes::has_no_children()),
        }
    }

    /// Whether no process is left that belongs to a condemned job, or may belong to one.
    fn jobs_are_gone(&self) -> io::Result<bool> {
        Ok(self.register.running().all(|(_, child)| !child.is_being_purged) && !self.has_orphans()?)
    }

    /// Ends the purge, and does what has waited for it: responds to the node, begins the next incarnation, or drops the
    /// link to a node that is gone.
    fn finish_purge(&mut self, spared: PurgeExemption) {
        self.purge = None;
        let has_killed_all_instances = spared >= PurgeExemption::Tries;
        if has_killed_all_instances {
            for response in self.instances.clear() {
                self.send(&response);
            }
        }
        for action in mem::take(&mut self.after_purge) {
            match action {
                AfterPurge::Begin { id, incarnation } => {
                    self.register.keep_only(|key| self.kept.contains(key));
                    self.incarnation = Some(incarnation);
                    let inheritance = if self.service.is_some() {
                        self.kept.begin(incarnation)
                    } else {
                        Default::default()
                    };
                    self.send(&ToNode::Begun { id, inheritance });
                }
                AfterPurge::AllEnded { id } => self.send(&ToNode::AllEnded { id }),
                AfterPurge::DropNode => {
                    self.link = None;
                    self.defaults.work = None;
                    self.register.keep_only(|key| self.kept.contains(key));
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
