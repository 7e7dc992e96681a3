//! The memory and CPU time of instances, where no cgroup counts them: the sum over their
//! processes in `/proc`.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    time::Duration,
};

use nix::unistd::{Pid, SysconfVar, sysconf};

use crate::{
    clock::BootTime,
    processes::{self, Process},
    protocol::instance::Usage,
};

/// The guardian reads the numbers of all processes again only after this time. Reading them takes
/// milliseconds, and callers may ask often.
const VALID_FOR: Duration = Duration::from_secs(1);

/// The processes of the machine at a recent moment.
#[derive(Debug, Default)]
pub(crate) struct ProcessTable {
    /// `None` before the first poll.
    at: Option<BootTime>,
    by_parent: BTreeMap<Pid, Vec<Process>>,
}

impl ProcessTable {
    /// Scans all processes again if the last poll is too old.
    ///
    /// # Errors
    /// `/proc` cannot be read.
    pub(crate) fn refresh(&mut self) -> io::Result<()> {
        let now = BootTime::now();
        if self.at.is_none_or(|at| at.after(VALID_FOR) <= now) {
            *self = Self::of(processes::all()?);
            self.at = Some(now);
        }
        Ok(())
    }

    fn of(processes: Vec<Process>) -> Self {
        let mut by_parent: BTreeMap<Pid, Vec<Process>> = BTreeMap::new();
        for process in processes {
            by_parent.entry(process.parent).or_default().push(process);
        }
        Self { at: None, by_parent }
    }

    /// Sums the memory and CPU time of all descendants of `keepers`, which are children of `parent`. Of a keeper
    /// itself, only the CPU time of the children that it has reaped counts.
    /// `None` if none of them had started at the last poll.
    pub(crate) fn below(&self, parent: Pid, keepers: &BTreeSet<Pid>) -> Option<Usage> {
        let polled_keepers: Vec<&Process> =
            self.children(parent).filter(|process| keepers.contains(&process.pid)).collect();
        if polled_keepers.is_empty() {
            return None;
        }

        let mut ticks: u64 = polled_keepers.iter().map(|keeper| keeper.reaped_ticks).sum();
        let mut pages = 0;
        let mut parents: Vec<Pid> = polled_keepers.iter().map(|keeper| keeper.pid).collect();
        // The kernel can reuse a process id during a poll, so the parents may form a circle.
        let mut visited: BTreeSet<Pid> = parents.iter().copied().collect();
        while let Some(parent) = parents.pop() {
            for child in self.children(parent).filter(|child| visited.insert(child.pid)) {
                ticks += child.own_ticks + child.reaped_ticks;
                pages += child.resident_pages;
                parents.push(child.pid);
            }
        }
        Some(Usage { memory_bytes: pages * page_bytes(), cpu_ms: ticks_ms(ticks) })
    }

    fn children(&self, parent: Pid) -> impl Iterator<Item = &Process> {
        self.by_parent.get(&parent).into_iter().flatten()
    }
}

/// Converts clock ticks to milliseconds.
pub(crate) fn ticks_ms(ticks: u64) -> u64 {
    ticks * 1_000 / sysconf_or(SysconfVar::CLK_TCK, 100)
}

fn page_bytes() -> u64 {
    sysconf_or(SysconfVar::PAGE_SIZE, 4_096)
}

/// A number of this system, at least 1. `usual` replaces a number that cannot be read.
fn sysconf_or(variable: SysconfVar, usual: u64) -> u64 {
    let found = sysconf(variable).ok().flatten().and_then(|number| u64::try_from(number).ok());
    found.unwrap_or(usual).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn process(pid: i32, parent: i32, own_ticks: u64, reaped_ticks: u64, resident_pages: u64) -> Process {
        let pid = Pid::from_raw(pid);
        let parent = Pid::from_raw(parent);
        let session = Pid::from_raw(1);
        Process { pid, parent, session, zombie: false, own_ticks, reaped_ticks, resident_pages }
    }

    #[test]
    fn everything_below_the_keepers_counts_and_nothing_else() {
        let seen = ProcessTable::of(vec![
            process(2, 1, 1_000, 0, 1_000),
            // The first keeper has reaped some processes.
            process(10, 2, 1_000, 200, 1_000),
            process(11, 10, 100, 0, 3),
            process(12, 11, 0, 300, 4),
            process(20, 2, 1_000, 0, 1_000),
            process(21, 20, 400, 0, 5),
            process(30, 2, 1_000, 1_000, 1_000),
            process(31, 30, 1_000, 0, 1_000),
            // Not a child of the guardian.
            process(40, 1, 1_000, 1_000, 1_000),
        ]);
        let keepers = |pids: &[i32]| pids.iter().copied().map(Pid::from_raw).collect::<BTreeSet<_>>();
        let below = |pids: &[i32]| seen.below(Pid::from_raw(2), &keepers(pids));
        let usage = |pages: u64, ticks: u64| {
            Some(Usage { memory_bytes: pages * page_bytes(), cpu_ms: ticks_ms(ticks) })
        };
        assert_eq!(below(&[10, 20]), usage(12, 1_000));
        assert_eq!(below(&[20, 40, 50]), usage(5, 400));
        assert_eq!(below(&[40, 50]), None);
        assert_eq!(below(&[]), None);
    }

    #[test]
    fn a_circle_of_parents_ends() {
        let seen = ProcessTable::of(vec![
            process(10, 2, 0, 0, 0),
            process(11, 10, 7, 0, 1),
            process(10, 11, 7, 0, 1),
        ]);
        let usage = seen.below(Pid::from_raw(2), &BTreeSet::from([Pid::from_raw(10)]));
        assert_eq!(usage, Some(Usage { memory_bytes: page_bytes(), cpu_ms: ticks_ms(7) }));
    }
}
