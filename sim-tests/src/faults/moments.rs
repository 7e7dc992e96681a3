//! Schedules for one moment each, at which the cluster decides something that must hold afterwards.
//!
//! A schedule repeats the few faults that can break its moment, with time between them. Random schedules
//! seldom bring such faults together with the calls that they need; `plan/narrow.rs` adds those.

use std::time::Duration;

use rand::{RngExt, SeedableRng, rngs::SmallRng};

use super::{
    Blow, ClockFault, DiskFault, Draw, Fault, GuidedFault, OperatorFault, Planned, ProcessFault, StagedFault,
    Swarm, Target, members,
    operator::{long_drain, restart, stays_away},
    reads, staged, versions, workers,
};
use crate::disk::Flips;

/// The moment at which the faults of a schedule strike.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(test, derive(strum::EnumIter))]
pub(crate) enum Moment {
    /// A try is claimed, runs, and is reported.
    Claim,
    /// A lease ends, or is not renewed.
    Lease,
    /// Several callers decide one approval.
    Decision,
    /// A node is declared lost, and others take over its requests.
    Takeover,
    /// A snapshot is taken, sent or installed.
    Snapshot,
    /// A node is killed between a truncation and the next sync.
    Truncation,
    /// A machine loses its power just after it has switched to a snapshot.
    Install,
    /// A node confirms a read.
    Read,
    /// Nodes are drained while LRPs change.
    Drain,
    /// A request is paused or resumed while its jobs are retried.
    Pause,
    /// The leader has a wrong wall clock.
    Clock,
    /// Machines join and leave, and votes move.
    Members,
    /// A voter is unreachable for so long that its vote may move.
    Silence,
    /// A cluster of one node gets two others, which then vote.
    Growth,
    /// Nodes get other programs, and the cluster its next version.
    Versions,
    /// A backup is made, or a node loses a part of its state.
    Backups,
    /// A node restarts while its instances run on.
    Restarts,
    /// An LRP gets a new version, which may fail.
    Updates,
    /// A child request or the request of a trigger starts, or its node is lost.
    Pipeline,
    /// The cell of a pinned instance is silent, lost, drained or restarted.
    Volumes,
    /// The leader executes a release of a stack.
    Stacks,
    /// A worker or its gateway fails while it has work.
    Workers,
}

type Kind = fn(&mut Draw) -> Fault;

impl Moment {
    /// Generates the faults for this moment.
    pub(crate) fn schedule(self, swarm: &Swarm) -> Vec<Planned> {
        let mut draw = Draw { rng: SmallRng::seed_from_u64(swarm.seed), nodes: swarm.nodes };
        let (kinds, gap_ms_max) = self.kinds();
        let mut planned = Vec::new();
        let mut at = Duration::from_millis(draw.rng.random_range(500..3_000));
        while at < swarm.time {
            let lasts = Duration::from_millis(draw.rng.random_range(100..3_000));
            let fault = kinds[draw.rng.random_range(0..kinds.len())](&mut draw);
            planned.push(Planned { at, lasts, fault });
            at += Duration::from_millis(draw.rng.random_range(gap_ms_max / 3..=gap_ms_max));
        }
        planned
    }

    /// Returns the fault generators for this moment, and the longest pause between two faults in milliseconds. A
    /// generator that is listed several times is chosen more often.
    fn kinds(self) -> (&'static [Kind], u64) {
        match self {
            Self::Claim => (&[claiming, claiming, claiming, killed_runner], 4_000),
            Self::Lease => (
                &[
                    heard_unknowing,
                    heard_unknowing,
                    heard_by_next_leader,
                    unacknowledged_incarnation,
                    leading_runner,
                    muted,
                ],
                12_000,
            ),
            Self::Decision => (&[killed, refused_in_doubt, deafened, proposing, proposing], 6_000),
            Self::Takeover => (
                &[cut_off_runner, killed_runner, taking_over, heard_by_next_leader, judged_by_deposed],
                9_000,
            ),
            Self::Snapshot => {
                (&[snapshot, snapshot, at_snapshot, installing, damaged_snapshot, total_power_loss], 6_000)
            }
            Self::Truncation => (&[truncating], 6_000),
            Self::Install => (&[power_loss_after_switch], 12_000),
            Self::Read => (&[of_reads], 9_000),
            Self::Drain => (
                &[drained, all_drained, drained_without_room, drained_briefly, leaves, unreachable_cell],
                8_000,
            ),
            Self::Pause => (&[retrying, killed_runner, killed], 5_000),
            Self::Clock => (&[wrong_clock_leads_alone, wrong_clock_may_lead, wall_off], 7_000),
            Self::Members => (
                &[
                    of_members,
                    of_members,
                    of_members,
                    of_members,
                    demoted,
                    of_reads,
                    killed,
                    judged_by_deposed,
                ],
                7_000,
            ),
            Self::Silence => (&[silent_voter], 400_000),
            Self::Growth => (&[growth, growth, moved], 400_000),
            Self::Versions => (&[of_versions, of_versions, killed, total_power_loss], 6_000),
            Self::Backups => (
                &[killed, judged_by_deposed, snapshot, at_snapshot, total_power_loss, flipped_state_bit],
                6_000,
            ),
            Self::Restarts => (
                &[
                    restart,
                    restart,
                    restart,
                    stays_away,
                    struck_in_restart,
                    killed,
                    judged_by_deposed,
                    unreachable_cell,
                ],
                7_000,
            ),
            Self::Updates => {
                (&[killed, judged_by_deposed, long_drain, long_drain, unreachable_cell, restart], 8_000)
            }
            Self::Stacks => (
                &[
                    killed,
                    killed,
                    judged_by_deposed,
                    judged_by_deposed,
                    total_power_loss,
                    restart,
                    unreachable_cell,
                    drained,
                ],
                14_000,
            ),
            Self::Volumes => (
                &[
                    unreachable_cell,
                    unreachable_cell,
                    muted,
                    muted,
                    drained,
                    leaves,
                    restart,
                    restart,
                    struck_in_restart,
                    killed,
                    total_power_loss,
                ],
                9_000,
            ),
            Self::Workers => (
                &[
                    of_workers,
                    of_workers,
                    of_workers,
                    workers::random_machine_fault,
                    workers::random_machine_fault,
                    killed,
                ],
                6_000,
            ),
            Self::Pipeline => (
                &[
                    starting,
                    starting,
                    killed_idle_host,
                    killed_idle_host,
                    claiming,
                    killed_runner,
                    cut_off_runner,
                    taking_over,
                    drained,
                    leaves,
                    refused_in_doubt,
                ],
                7_000,
            ),
        }
    }
}

const CLAIMING: &[&str] = &[
    "try: claimed, not started",
    "try: started",
    "try: ended, not reported",
    "try: reported, not forgotten",
    "apply: not answered",
    "actor: a sequence looks",
];
const TAKING_OVER: &[&str] = &[
    "takeover: committed",
    "election: won, nothing committed",
    "admission: committed",
    "actor: the owner looks",
    "actor: liveness looks",
];
const PROPOSING: &[&str] =
    &["dispatcher: batch not sent", "sequencer: entry stamped", "apply: not answered", "append: reported"];
const RETRYING: &[&str] = &["retry: committed", "actor: a sequence looks", "try: ended, not reported"];
const RESTARTING: &[&str] =
    &["restart: away, not left", "instance: given, not started", "instance: ended, not reported"];
const SNAPSHOT: &[&str] = &[
    "snapshot: not named",
    "snapshot: name not durable",
    "snapshot: not removed",
    "snapshot: being sent",
    "purge: not written",
    "purge: done",
];

/// Generates a fault that crashes a node at one of the failpoints in `places`, after sparing up to five passes.
fn strike(draw: &mut Draw, places: &[&str]) -> Fault {
    let place = staged::one_of(draw, places);
    let spares = draw.rng.random_range(0..6);
    Fault::Guided(GuidedFault::StrikeAt { place, whom: None, spares, blow: staged::blow(draw) })
}

fn claiming(draw: &mut Draw) -> Fault {
    strike(draw, CLAIMING)
}

fn starting(draw: &mut Draw) -> Fault {
    strike(draw, super::failpoint::OF_PIPELINES)
}

fn taking_over(draw: &mut Draw) -> Fault {
    strike(draw, TAKING_OVER)
}

fn proposing(draw: &mut Draw) -> Fault {
    strike(draw, PROPOSING)
}

fn retrying(draw: &mut Draw) -> Fault {
    strike(draw, RETRYING)
}

fn snapshot(draw: &mut Draw) -> Fault {
    strike(draw, SNAPSHOT)
}

fn killed(draw: &mut Draw) -> Fault {
    Fault::Process(ProcessFault::Kill(draw.target()))
}

fn total_power_loss(_: &mut Draw) -> Fault {
    Fault::Process(ProcessFault::TotalPowerLoss)
}

fn killed_runner(_: &mut Draw) -> Fault {
    Fault::Guided(GuidedFault::KillRunner)
}

fn killed_idle_host(_: &mut Draw) -> Fault {
    Fault::Guided(GuidedFault::KillIdleHost)
}

fn cut_off_runner(_: &mut Draw) -> Fault {
    Fault::Guided(GuidedFault::IsolateRunner)
}

fn leading_runner(_: &mut Draw) -> Fault {
    Fault::Guided(GuidedFault::IsolateLeadingRunner)
}

fn muted(draw: &mut Draw) -> Fault {
    let over_ms = draw.rng.random_range(-600..400);
    Fault::Guided(GuidedFault::MuteUntilLost(draw.target(), over_ms))
}

/// Generates a fault that mutes a follower until about the time when it is declared lost. The others then receive its
/// messages again, but it does not learn of its loss.
fn heard_unknowing(draw: &mut Draw) -> Fault {
    let over_ms = draw.rng.random_range(-300..1_500);
    let target = Target::Follower(draw.rng.random_range(0..draw.nodes));
    Fault::Staged(StagedFault::HeardUnknowing(target, over_ms))
}

fn heard_by_next_leader(draw: &mut Draw) -> Fault {
    Fault::Staged(StagedFault::HeardByNextLeader(draw.target()))
}

fn unacknowledged_incarnation(draw: &mut Draw) -> Fault {
    Fault::Staged(StagedFault::NewLifeUnacknowledged(draw.target()))
}

fn judged_by_deposed(draw: &mut Draw) -> Fault {
    let early_ms = draw.rng.random_range(0..300);
    Fault::Staged(StagedFault::JudgedByDeposed(draw.target(), early_ms))
}

fn refused_in_doubt(draw: &mut Draw) -> Fault {
    Fault::Staged(StagedFault::RefusedInDoubt(draw.target()))
}

fn deafened(_: &mut Draw) -> Fault {
    Fault::Staged(StagedFault::LeaderDeafened)
}

fn at_snapshot(draw: &mut Draw) -> Fault {
    Fault::Guided(GuidedFault::PowerLossAtSnapshot(draw.rng.random_range(0..50)))
}

fn installing(draw: &mut Draw) -> Fault {
    let place = staged::one_of(draw, staged::INSTALLING);
    Fault::Staged(StagedFault::InstallStruck(draw.target(), place, staged::blow(draw)))
}

fn damaged_snapshot(draw: &mut Draw) -> Fault {
    Fault::Staged(StagedFault::InstallOfDamaged(draw.target(), draw.rng.random_range(0.2..=1.0)))
}

fn flipped_state_bit(draw: &mut Draw) -> Fault {
    Fault::Disk(DiskFault::Flip(draw.target(), Flips::State, draw.rng.random()))
}

fn drained(draw: &mut Draw) -> Fault {
    Fault::Operator(OperatorFault::Drain(draw.target()))
}

fn struck_in_restart(draw: &mut Draw) -> Fault {
    strike(draw, RESTARTING)
}

fn leaves(draw: &mut Draw) -> Fault {
    Fault::Operator(OperatorFault::Leave(draw.target()))
}

fn all_drained(_: &mut Draw) -> Fault {
    Fault::Staged(StagedFault::AllDrained)
}

fn drained_without_room(draw: &mut Draw) -> Fault {
    Fault::Staged(StagedFault::DrainedWithoutRoom(draw.target()))
}

fn drained_briefly(draw: &mut Draw) -> Fault {
    let ms = draw.rng.random_range(5..200);
    Fault::Staged(StagedFault::DrainedForMoments(draw.target(), ms))
}

fn unreachable_cell(draw: &mut Draw) -> Fault {
    let over_ms = draw.rng.random_range(-400..1_500);
    Fault::Staged(StagedFault::CellSilent(draw.target(), over_ms, draw.rng.random_bool(0.3)))
}

fn truncating(_: &mut Draw) -> Fault {
    Fault::Staged(StagedFault::TruncationAppliedUnsynced)
}

fn power_loss_after_switch(draw: &mut Draw) -> Fault {
    let place = staged::one_of(draw, &["install: not live"]);
    Fault::Staged(StagedFault::InstallStruck(draw.target(), place, Blow::PowerLoss))
}

fn of_reads(draw: &mut Draw) -> Fault {
    one_of_kind(draw, reads::KINDS)
}

fn of_members(draw: &mut Draw) -> Fault {
    one_of_kind(draw, members::KINDS)
}

fn demoted(draw: &mut Draw) -> Fault {
    one_of_kind(draw, members::DEMOTION_KINDS)
}

fn silent_voter(draw: &mut Draw) -> Fault {
    one_of_kind(draw, members::LONG_KINDS)
}

fn moved(draw: &mut Draw) -> Fault {
    one_of_kind(draw, members::MOVE_KINDS)
}

fn growth(draw: &mut Draw) -> Fault {
    one_of_kind(draw, members::GROWTH_KINDS)
}

fn of_versions(draw: &mut Draw) -> Fault {
    one_of_kind(draw, versions::KINDS)
}

fn of_workers(draw: &mut Draw) -> Fault {
    one_of_kind(draw, workers::KINDS)
}

fn one_of_kind(draw: &mut Draw, kinds: &[super::Kind]) -> Fault {
    let which = draw.rng.random_range(0..kinds.len());
    (kinds[which].draw)(draw)
}

fn wrong_clock_leads_alone(draw: &mut Draw) -> Fault {
    let ahead_ms = draw.log_uniform(2e3, 1e9) as i64;
    Fault::Staged(StagedFault::WrongClockLeadsAlone(draw.rng.random_range(0..draw.nodes), ahead_ms))
}

fn wrong_clock_may_lead(draw: &mut Draw) -> Fault {
    let off_ms = draw.rng.random_range(-3_600_000..3_600_000);
    Fault::Guided(GuidedFault::WrongClockMayLead(draw.rng.random_range(0..draw.nodes), off_ms))
}

fn wall_off(draw: &mut Draw) -> Fault {
    let off_ms = draw.rng.random_range(-3_600_000..3_600_000);
    Fault::Clock(ClockFault::WallOff(draw.target(), off_ms))
}

#[cfg(test)]
mod tests {
    use capstan_raft_store::timing::Timing;
    use strum::IntoEnumIterator;

    use super::*;

    #[test]
    fn every_moment_has_its_faults_again_and_again() {
        for moment in Moment::iter() {
            for seed in 0..50 {
                let time = Duration::from_secs(40);
                let swarm = Swarm { seed, time, nodes: 3, timing: Timing::default() };
                let schedule = moment.schedule(&swarm);
                // An outage of more than a minute comes alone, and a cluster grows once.
                let least = if matches!(moment, Moment::Silence | Moment::Growth) { 1 } else { 3 };
                assert!(schedule.len() >= least, "{moment:?}, seed {seed}: {schedule:?}");
                assert!(schedule.is_sorted_by_key(|planned| planned.at), "{moment:?}: {schedule:?}");
            }
        }
    }
}
