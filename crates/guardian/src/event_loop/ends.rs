//! The ends of processes.

use std::io;

use nix::{
    sys::wait::{WaitPidFlag, waitpid},
    unistd::Pid,
};

use super::EventLoop;
use crate::{
    clock::BootTime,
    processes,
    protocol::{EndReport, ToNode, key::ProcessKey},
};

impl EventLoop {
    /// Notes which processes were executed or have ended, and kills the processes that were below a killed
    /// keeper.
    pub(super) fn reap(&mut self, buffer: &mut [u8]) -> io::Result<()> {
        for (_, child) in self.register.all_running_mut() {
            child.reap(buffer)?;
        }
        for report in self.instances.reap(buffer)? {
            self.send(&report);
        }
        self.keeper_pool.forget_ended();
        let orphans = self.orphans()?;
        processes::kill_all(&orphans);
        for orphan in orphans {
            // nix fails for a real-time signal. The process is reaped all the same.
            let _ = waitpid(orphan, Some(WaitPidFlag::WNOHANG));
        }
        Ok(())
    }

    /// Reports the processes that have ended, each when nothing below its keeper is alive.
    pub(super) fn report_ended_jobs(&mut self, now: BootTime) -> io::Result<()> {
        let has_orphans =
            self.register.running().any(|(_, child)| child.has_lost_keeper()) && self.has_orphans()?;
        let ended_keys: Vec<ProcessKey> = self
            .register
            .running()
            .filter(|(_, child)| child.is_ready_to_report(now, has_orphans))
            .map(|(key, _)| key)
            .collect();

        for key in ended_keys {
            let Some(mut child) = self.register.end(&key) else { continue };
            child.write_log(key, &self.spool);
            if child.has_log() {
                self.spool.close(key);
            }
            // The keeper goes back to the pool, unless a purge is killing processes.
            if let Some(keeper) = child.take_idle_keeper()
                && self.purge.is_none()
            {
                self.keeper_pool.put_back(keeper, now);
            }
            if let Some(report) = child.into_report() {
                self.report_end(key, report);
            }
        }
        Ok(())
    }

    /// Sends the end of a job's process to the node, unless it is a kept try that the node has yet to adopt.
    pub(super) fn report_end(&mut self, key: ProcessKey, report: EndReport) {
        if let Some(report) = self.kept.note_end(&key, report) {
            self.send(&ToNode::Ended { key, report });
        }
    }

    /// Reports the instances that have ended.
    pub(super) fn report_ended_instances(&mut self) -> io::Result<()> {
        let has_orphans = self.instances.have_lost_keeper() && self.has_orphans()?;
        for response in self.instances.take_ended(has_orphans) {
            self.send(&response);
        }
        Ok(())
    }

    /// Returns the child processes that are not keepers in use: descendants of a killed keeper, and keepers that were
    /// dropped from the pool.
    fn orphans(&self) -> io::Result<Vec<Pid>> {
        let mut keepers = self.instances.keepers();
        keepers.extend(
            self.register.running().filter_map(|(_, child)| child.pid()).chain(self.keeper_pool.pids()),
        );
        Ok(processes::own_children()?.into_iter().filter(|pid| !keepers.contains(pid)).collect())
    }

    /// Whether any orphan is left. A dead one counts until it is reaped, because its children have just become orphans.
    pub(super) fn has_orphans(&self) -> io::Result<bool> {
        Ok(!self.orphans()?.is_empty())
    }
}
