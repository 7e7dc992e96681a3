//! The kinds of plans. Each seed belongs to one area, so a seed alone identifies a run.

use std::{fmt, iter};

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use super::{Plan, aimed, blobs, narrow, pipelines, scenarios, stacks, swarm, volumes, workers};
use crate::{faults::Moment, pipelines::Kind, scenario};

/// Any run of this many consecutive seeds has all areas. It is a prime, so that the seeds of one area have all
/// the small remainders by which plans choose their variants.
pub const ROUND: u64 = 89;
/// Consecutive seeds are this far apart in a round, so that a short sweep has many areas.
const STRIDE: u64 = 34;

/// What the clients and the faults of a plan concentrate on.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ValueEnum, strum::Display,
)]
#[strum(serialize_all = "kebab-case")]
pub enum Area {
    /// Random faults, beside random clients of variables, requests, LRPs, events, specs, tokens and pages
    Mixed,
    /// Nodes fail while they claim, run and report tries
    Claims,
    /// Leases end, or are not renewed
    Leases,
    /// Several callers decide one approval
    Approvals,
    /// Nodes are lost, and others take over their requests
    Takeovers,
    /// Nodes fail while they take, send and install snapshots
    Snapshots,
    /// Nodes fail just before a flush
    Flushes,
    /// Nodes confirm reads during elections and delays, also beside learners
    Reads,
    /// Nodes are drained while LRPs change
    Drains,
    /// Requests are paused and resumed during retries
    Pauses,
    /// The leader has a wrong wall clock
    Clocks,
    /// Variables fill the memory of the nodes
    Budget,
    /// Tokens and projects change while clients use them
    Access,
    /// Servers join and leave
    Members,
    /// A voter is unreachable for so long that its vote may move
    Votes,
    /// A cluster of one server grows to three
    Growth,
    /// Nodes are upgraded and downgraded
    Versions,
    /// Backups and disks become new clusters
    Backups,
    /// Nodes restart while their instances keep running
    Restarts,
    /// LRPs get good and faulty versions
    Updates,
    /// Pipelines with outputs, artifacts, workspaces and grace periods
    Steps,
    /// Locks, limits and priorities
    Locks,
    /// Secrets, certificates and the ingress
    Secrets,
    /// Schedules, webhooks and other triggers
    Triggers,
    /// Volumes, images and fixed ports
    Volumes,
    /// Workers, their gateways and their labels
    Workers,
    /// Containers get TLS and egress rules while their cluster is upgraded
    Networks,
    /// The blob store, and the logs of tries
    Blobs,
    /// Releases and rollbacks of a compose stack
    Stacks,
    /// Backups and restores of stacks and their volumes
    Restores,
    /// The files in scenarios/, which demand the exact results and times of the manual
    Scenarios,
    /// The calls of those files under random faults and settings, judged only by the invariants
    FaultyScenarios,
}

impl Area {
    pub fn of(seed: u64) -> Self {
        let mut round = Self::value_variants().iter().flat_map(|area| iter::repeat_n(*area, area.share()));
        round.nth(position(seed)).expect("the shares fill a round")
    }

    /// How many seeds of each round belong to this area. A round is a block of consecutive seeds that covers all areas.
    pub(crate) fn share(self) -> usize {
        match self {
            Self::Scenarios | Self::FaultyScenarios => scenario::NAMES.len(),
            Self::Mixed => 8,
            Self::Steps => 5,
            Self::Members | Self::Volumes | Self::Blobs => 3,
            Self::Leases
            | Self::Reads
            | Self::Drains
            | Self::Backups
            | Self::Restarts
            | Self::Updates
            | Self::Workers
            | Self::Secrets => 2,
            _ => 1,
        }
    }

    /// Generates a plan of this area, also from a seed of another one.
    pub fn plan(self, seed: u64) -> Plan {
        let narrow_plan = |moment| narrow::draw(seed, moment);
        let with_pipelines = |focus| aimed::add(workers::add(pipelines::draw(seed, focus)));
        let scenario = scenario::NAMES[position(seed) % scenario::NAMES.len()];
        match self {
            Self::Mixed => aimed::add(workers::add(swarm::draw(seed))),
            Self::Claims => narrow_plan(Moment::Claim),
            Self::Leases => narrow_plan(Moment::Lease),
            Self::Approvals => narrow_plan(Moment::Decision),
            Self::Takeovers => aimed::add(narrow_plan(Moment::Takeover)),
            Self::Snapshots => narrow_plan(Moment::Snapshot),
            Self::Flushes => {
                narrow_plan(if seed.is_multiple_of(2) { Moment::Truncation } else { Moment::Install })
            }
            Self::Reads if position(seed).is_multiple_of(2) => {
                narrow::with_learners(narrow_plan(Moment::Read))
            }
            Self::Reads => narrow_plan(Moment::Read),
            Self::Drains => aimed::add(narrow_plan(Moment::Drain)),
            Self::Pauses => narrow_plan(Moment::Pause),
            Self::Clocks => narrow_plan(Moment::Clock),
            Self::Budget => narrow::with_little_memory(narrow_plan(Moment::Snapshot)),
            Self::Access => narrow::with_tokens(narrow_plan(Moment::Read)),
            Self::Members => narrow_plan(Moment::Members),
            Self::Votes => narrow_plan(Moment::Silence),
            Self::Growth => narrow_plan(Moment::Growth),
            Self::Versions => narrow_plan(Moment::Versions),
            Self::Backups => narrow_plan(Moment::Backups),
            Self::Restarts => aimed::add(narrow_plan(Moment::Restarts)),
            Self::Updates => aimed::add(narrow_plan(Moment::Updates)),
            Self::Steps => with_pipelines(Kind::Steps),
            Self::Locks => with_pipelines(Kind::Locks),
            Self::Secrets => with_pipelines(Kind::Secrets),
            Self::Triggers => with_pipelines(Kind::Triggers),
            Self::Volumes => aimed::add(workers::add(volumes::draw(seed))),
            Self::Workers => aimed::add(workers::draw(seed)),
            Self::Networks => aimed::add(workers::with_networks(seed)),
            Self::Blobs => blobs::draw(seed),
            Self::Stacks => aimed::add(stacks::draw(seed)),
            Self::Restores => aimed::add(stacks::with_backups(seed)),
            Self::Scenarios => scenarios::exact(seed, scenario),
            Self::FaultyScenarios => scenarios::faulty(seed, scenario),
        }
    }
}

/// A seed with its area. Unlike the seed alone, it still has the same plan after a new area has changed the round.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct AreaSeed {
    pub area: Area,
    pub seed: u64,
}

impl AreaSeed {
    /// The seed in its own area.
    pub fn of(seed: u64) -> Self {
        Self { area: Area::of(seed), seed }
    }

    pub fn plan(self) -> Plan {
        self.area.plan(self.seed)
    }
}

/// The options of `sim` that run it.
impl fmt::Display for AreaSeed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "--seed {}", self.seed)?;
        if self.area != Area::of(self.seed) {
            write!(f, " --area {}", self.area)?;
        }
        Ok(())
    }
}

/// The place of a seed in its round. Those of one area are adjacent.
fn position(seed: u64) -> usize {
    (seed % ROUND * STRIDE % ROUND) as usize
}

/// The seeds of these areas in order, beginning at `from`. An empty list stands for all areas.
pub fn seeds(areas: &[Area], from: u64) -> impl Iterator<Item = u64> + use<> {
    let areas = areas.to_vec();
    (from..=u64::MAX).filter(move |seed| areas.is_empty() || areas.contains(&Area::of(*seed)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_area_has_its_share_of_any_round() {
        for first in [1, 1_000_000, u64::MAX - ROUND] {
            for area in Area::value_variants() {
                let count = seeds(&[*area], first).take_while(|seed| *seed < first + ROUND).count();
                assert_eq!(count, area.share(), "{area}, from seed {first}");
            }
        }
    }
}
