//! Chooses the proposals about workers: new incarnations, alarms, silent cells and lost workers.
//!
//! Time without heartbeats never counts from before the term began, which the proof of `docs/design/adr/0005` needs.
//! All other rules here only make the leader wait longer.

#[cfg(test)]
mod tests;

use std::{collections::BTreeSet, iter, time::Duration};

use capstan_model::{
    cluster::nodes::NodeRecord,
    ids::NodeId,
    machine::{state::State, versions},
    mutant,
};
use capstan_raft_store::timing::WorkerTiming;
use capstan_types::cluster::{WorkerCount, WorkerHealth};

use super::{
    brake::MassLossBrake,
    step::{LivenessChange, StepKey},
};
use crate::net::gateway::roster::RosterTable;

/// The scans of all workers in one period of heartbeats.
const SCANS: u32 = 4;
/// The most workers that a summary names for each problem.
const NAMES_MAX: usize = 10;

/// The failure detector for workers. Its times are on the monotonic clock.
pub(super) struct WorkerJudge {
    timing: WorkerTiming,
    /// The last poll. There is none without a quorum.
    polled_at: Duration,
    scan_due: Duration,
    /// This leader has received heartbeats without a break since then.
    receiving_since: Duration,
    /// Time without heartbeats counts from then: the end of the last break, or of the brake.
    judging_since: Duration,
    brake: MassLossBrake,
}

impl WorkerJudge {
    pub(super) fn new(timing: WorkerTiming, now: Duration) -> Self {
        Self {
            timing,
            polled_at: now,
            scan_due: now,
            receiving_since: now,
            judging_since: now,
            brake: MassLossBrake::Off,
        }
    }

    /// Returns at most `room` changes about workers: those from a scan of the heartbeats, if one is due, and then
    /// admissions. Skips scan results that are already `proposed`. Gives up the incarnations that it declares lost.
    pub(super) fn plan(
        &mut self,
        table: &mut RosterTable,
        state: &State,
        now: Duration,
        room: usize,
        proposed: &BTreeSet<StepKey>,
    ) -> Vec<LivenessChange> {
        // After a long break between polls, workers may be changing gateways, so count their silence from now.
        // A shorter break makes no worker leave its gateway.
        if now.saturating_sub(self.polled_at) > self.timing.response_max() / 2 {
            self.receiving_since = now;
            self.judging_since = now;
        }
        self.polled_at = now;
        let mut steps = Vec::new();
        if now >= self.scan_due {
            self.scan_due = now + self.timing.heartbeat / SCANS;
            table.prune(state);
            table.summary = self.survey(table, state, now);
            let records = state.workers.iter().filter_map(|(_, worker)| worker.record.as_ref());
            let judged = records.filter_map(|record| {
                self.judge(table, state, record, now).or_else(|| alarm_change(table, state, record))
            });
            steps.extend(judged.filter(|step| !proposed.contains(&step.key())).take(room));
        }
        for step in &steps {
            if let LivenessChange::Lose(incarnation) = step {
                table.give_up(*incarnation);
            }
        }
        // If a proposal fails, the next heartbeat brings the facts again.
        let joining = iter::from_fn(|| table.joining.pop_first()).take(room - steps.len());
        steps.extend(joining.map(|(_, (joined, newest))| LivenessChange::AdmitWorker(joined, newest)));
        steps
    }

    /// Counts the workers with problems, and sets the brake.
    fn survey(&mut self, table: &RosterTable, state: &State, now: Duration) -> WorkerHealth {
        let mut health = WorkerHealth::default();
        let mut running = 0;
        let mut silent = 0;
        for (node, worker) in state.workers.iter().filter(|(_, worker)| !worker.is_revoked) {
            let Some(record) = &worker.record else { continue };
            let heard = table.heard(node);
            let since = heard.map_or(self.receiving_since, |heard| heard.at.max(self.receiving_since));
            let is_silent = now.saturating_sub(since) > self.timing.unreachable_after();
            // The time without heartbeats of a worker that has announced its end says nothing about the network.
            if !record.lost && !record.leaving {
                running += 1;
                silent += usize::from(is_silent);
            }
            if is_silent || record.lost {
                add_worker(&mut health.unreachable, state, node);
                continue;
            }
            if heard.is_some_and(|heard| heard.has_alarm) {
                add_worker(&mut health.alarmed, state, node);
            }
            if heard.is_some_and(|heard| heard.has_other_binary) {
                add_worker(&mut health.other_binary, state, node);
            }
        }
        if self.brake.is_on() {
            self.judging_since = now;
        }
        self.brake = self.brake.next(silent, running, now, self.timing);
        WorkerHealth { brake: self.brake.is_on(), ..health }
    }

    /// The change that the heartbeats of a worker require, if any: it is lost, or its cell is silent or heard again.
    fn judge(
        &self,
        table: &RosterTable,
        state: &State,
        record: &NodeRecord,
        now: Duration,
    ) -> Option<LivenessChange> {
        let incarnation = record.incarnation;
        if record.lost {
            return None;
        }
        // The heartbeats of a newer incarnation count too: it is about to replace this one.
        let heard = table.heard(incarnation.node);
        let counted = heard.filter(|heard| heard.at >= self.judging_since);
        let silence = now.saturating_sub(counted.map_or(self.judging_since, |heard| heard.at));
        let may_judge = !self.brake.is_on();
        let has_timed_out = may_judge && silence > self.timing.lost_after;
        if table.has_given_up(incarnation) || has_timed_out {
            return Some(LivenessChange::Lose(incarnation));
        }
        if state.lrps.cell_of(incarnation)?.silent {
            let heard = heard.filter(|heard| heard.incarnation == incarnation)?;
            let is_back = now.saturating_sub(heard.at) <= self.timing.unreachable_after();
            return is_back.then_some(LivenessChange::EndSilence(incarnation));
        }
        let is_gone = counted.is_some_and(|heard| heard.is_gone);
        let mut timeout_max = self.timing.silent_after() * 2;
        mutant!("gateway-loss-counts-as-silence", timeout_max = self.timing.response_max());
        let timeout = if is_gone { self.timing.silent_after() } else { timeout_max };
        (may_judge && silence > timeout).then_some(LivenessChange::Silence(incarnation))
    }
}

/// The change to propose if the alarm in a worker's last heartbeat differs from its record.
fn alarm_change(table: &RosterTable, state: &State, record: &NodeRecord) -> Option<LivenessChange> {
    let heard =
        table.heard(record.incarnation.node).filter(|heard| heard.incarnation == record.incarnation)?;
    let must_record = heard.has_alarm != record.is_impaired && state.allows(versions::V5);
    must_record.then_some(LivenessChange::SetImpaired(record.incarnation, heard.has_alarm))
}

fn add_worker(workers: &mut WorkerCount, state: &State, node: NodeId) {
    workers.count += 1;
    if workers.names.len() < NAMES_MAX {
        workers.names.push(state.name(node).to_string());
    }
}
