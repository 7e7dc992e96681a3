//! Looks for the smallest plan that violates the same invariant.
//!
//! It leaves out one thing at a time, and keeps each change that still violates the invariant. Every change
//! alters all later random choices, so it tries each smaller plan with several seeds.

use std::time::{Duration, Instant};

use rand::{RngExt, SeedableRng, rngs::SmallRng};

use crate::{
    backup_load::BackupLoad,
    faults::Planned,
    members_load::MembersLoad,
    net::Latency,
    plan::{Heal, Plan},
    probes::Buggify,
    run::{Options, Report, run_as},
    versions_load::VersionsLoad,
};

/// The number of seeds for each smaller plan.
const SEEDS_TRIED: u32 = 3;

#[derive(Debug, Clone)]
pub struct Shrunk {
    /// The smallest plan that fails.
    pub plan: Plan,
    pub report: Report,
    /// The number of runs that this took.
    pub runs: u32,
}

/// Shrinks a failed plan for up to `budget` of real time, and reports each smaller one to `tell`. Returns
/// `None` if the plan does not violate this invariant first.
pub fn shrink(plan: &Plan, invariant: &str, budget: Duration, tell: impl FnMut(&Plan)) -> Option<Shrunk> {
    let report = failing(plan, invariant)?;
    let mut search = Search {
        invariant,
        until: Instant::now() + budget,
        best: Shrunk { plan: plan.clone(), report, runs: 1 },
        rng: SmallRng::seed_from_u64(plan.seed),
        tell,
    };
    while search.round() {}
    Some(search.best)
}

/// Runs a plan. Returns the report if this invariant is the first that it violates.
fn failing(plan: &Plan, invariant: &str) -> Option<Report> {
    let report = run_as(plan, &Options { ends_at_violation: true, ..Options::default() });
    let is_same = report.violations.first().is_some_and(|first| first.invariant == invariant);
    is_same.then_some(report)
}

struct Search<'a, T> {
    invariant: &'a str,
    until: Instant,
    best: Shrunk,
    rng: SmallRng,
    tell: T,
}

impl<T: FnMut(&Plan)> Search<'_, T> {
    /// Tries to leave out each thing once. Returns whether the plan got smaller and there is time left.
    fn round(&mut self) -> bool {
        let mut is_smaller = self.end_faults_earlier();
        is_smaller |= self.try_plan(|plan| plan.requests.clients = 0);
        is_smaller |= self.try_plan(|plan| plan.load.clients = 0);
        is_smaller |= self.try_plan(|plan| plan.lrps.clients = 0);
        is_smaller |= self.try_plan(|plan| plan.pipelines.steps = 0);
        is_smaller |= self.try_plan(|plan| plan.pipelines.locks = 0);
        is_smaller |= self.try_plan(|plan| plan.blobs.clients = 0);
        is_smaller |= self.try_plan(|plan| plan.logs.clients = 0);
        is_smaller |= self.try_plan(|plan| plan.stacks.clients = plan.stacks.clients.min(1));
        is_smaller |= self.try_plan(|plan| plan.data.clients = plan.data.clients.min(1));
        is_smaller |= self.try_plan(|plan| plan.pipelines.secrets = 0);
        is_smaller |= self.try_plan(|plan| plan.pipelines.triggers = 0);
        is_smaller |= self.try_plan(|plan| plan.volumes.clients = 0);
        is_smaller |= self.try_plan(|plan| plan.volumes.clients = plan.volumes.clients.min(1));
        is_smaller |= self.try_plan(|plan| plan.workers.machines = 0);
        is_smaller |= self.try_plan(|plan| plan.workers.machines = plan.workers.machines.div_ceil(2));
        is_smaller |= self.try_plan(|plan| plan.workers.clients = plan.workers.clients.saturating_sub(1));
        is_smaller |= self.try_plan(|plan| plan.workers.liars = 0);
        is_smaller |= self.try_plan(|plan| plan.workers.removes = false);
        is_smaller |= self.try_plan(|plan| plan.members = MembersLoad::default());
        is_smaller |= self.try_plan(|plan| plan.members.operators = plan.members.operators.min(1));
        is_smaller |= self.try_plan(|plan| plan.versions = VersionsLoad::default());
        is_smaller |= self.try_plan(|plan| plan.rollouts.clients = 0);
        is_smaller |= self.try_plan(|plan| plan.restarts.operators = 0);
        is_smaller |= self.try_plan(|plan| plan.restarts.services = 0);
        is_smaller |= self.try_plan(|plan| plan.backups = BackupLoad::default());
        is_smaller |= self.try_plan(|plan| plan.backups.is_one_recovered = false);
        is_smaller |= self.try_plan(|plan| plan.lrps.clients = plan.lrps.clients.min(1));
        is_smaller |= self.try_plan(|plan| plan.lrps.names = 1);
        is_smaller |= self.try_plan(|plan| plan.lrps.instances_max = 1);
        is_smaller |= self.try_plan(|plan| plan.rollouts.names = 1);
        is_smaller |= self.try_plan(|plan| plan.load.clients = plan.load.clients.min(1));
        is_smaller |= self.try_plan(|plan| plan.requests.clients = plan.requests.clients.min(1));
        is_smaller |= self.try_plan(|plan| plan.tailing.tailers = 0);
        is_smaller |= self.try_plan(|plan| plan.tailing.tailers = plan.tailing.tailers.min(1));
        is_smaller |= self.remove_faults();
        is_smaller |= self.try_plan(|plan| plan.nodes = if plan.nodes > 3 { plan.nodes - 2 } else { 1 });
        is_smaller |= self.try_plan(|plan| plan.buggify = Buggify::Off);
        is_smaller |= self.try_plan(|plan| plan.heal = Heal::All);
        is_smaller |= self.try_plan(|plan| plan.latency = Latency::Lan);
        is_smaller |= self.try_plan(|plan| plan.load.keys = 1);
        is_smaller |= self.shorten_faults();
        is_smaller && self.has_time()
    }

    /// Ends the faults just after the violation, and then earlier and earlier.
    fn end_faults_earlier(&mut self) -> bool {
        let violated_us = self.best.report.violations.first().map_or(0, |first| first.at_us);
        let next_second = Duration::from_secs(violated_us / 1_000_000 + 1);
        let mut is_smaller = self.try_plan(|plan| end_at(plan, next_second));
        while self.try_plan(|plan| end_at(plan, (plan.safety / 2).max(Duration::from_secs(1)))) {
            is_smaller = true;
        }
        is_smaller
    }

    /// Leaves out faults: first halves, then quarters, down to single ones.
    fn remove_faults(&mut self) -> bool {
        let mut is_smaller = false;
        let mut chunk = self.best.plan.schedule.len().div_ceil(2);
        while chunk > 0 {
            let mut from = 0;
            while from < self.best.plan.schedule.len() {
                let to = (from + chunk).min(self.best.plan.schedule.len());
                if self.try_plan(|plan| drop(plan.schedule.drain(from..to))) {
                    is_smaller = true;
                } else {
                    // These faults are needed. After a removal `from` stays, because the next ones have moved up.
                    from = to;
                }
            }
            chunk = if chunk == 1 { 0 } else { chunk.div_ceil(2) };
        }
        is_smaller
    }

    /// Tries to halve the duration of each fault that lasts for more than 200 ms. Returns whether any such plan still
    /// fails.
    fn shorten_faults(&mut self) -> bool {
        let mut is_smaller = false;
        for number in 0..self.best.plan.schedule.len() {
            let halve = |planned: &mut Planned| {
                let millis = planned.lasts.as_millis() as u64;
                planned.lasts = Duration::from_millis(if millis > 200 { millis / 2 } else { millis });
            };
            is_smaller |= self.try_plan(|plan| halve(&mut plan.schedule[number]));
        }
        is_smaller
    }

    /// Applies a change to the best plan, and runs it with up to `SEEDS_TRIED` seeds. If one of them still fails,
    /// that plan becomes the best one, and the result is true.
    fn try_plan(&mut self, change: impl FnOnce(&mut Plan)) -> bool {
        let mut plan = self.best.plan.clone();
        change(&mut plan);
        if plan == self.best.plan {
            return false;
        }
        for _ in 0..SEEDS_TRIED {
            if !self.has_time() {
                return false;
            }
            self.best.runs += 1;
            if let Some(report) = failing(&plan, self.invariant) {
                (self.tell)(&plan);
                self.best = Shrunk { plan, report, runs: self.best.runs };
                return true;
            }
            plan.seed = self.rng.random_range(0..1_000_000);
        }
        false
    }

    fn has_time(&self) -> bool {
        Instant::now() < self.until
    }
}

fn end_at(plan: &mut Plan, end: Duration) {
    plan.safety = plan.safety.min(end);
    plan.schedule.retain(|planned| planned.at < end);
}
