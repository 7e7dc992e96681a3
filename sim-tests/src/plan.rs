//! Plans: everything that decides a run. A plan is generated from the seed before the start, and can be saved as
//! a file.

mod aimed;
mod area;
mod blobs;
mod durations;
mod narrow;
mod pipelines;
mod scenarios;
mod stacks;
mod swarm;
mod volumes;
mod workers;

use std::{fs, path::Path, time::Duration};

use anyhow::Context;
use capstan_raft_store::timing::Timing;
use serde::{Deserialize, Serialize};

pub use self::area::{Area, AreaSeed, ROUND, seeds};
use crate::{
    auth_load::AuthLoad,
    backup_load::BackupLoad,
    blob_load::BlobLoad,
    budget_load::BudgetLoad,
    data_load::DataLoad,
    events::TailLoad,
    faults::Planned,
    log_load::LogLoad,
    lrps::LrpLoad,
    members_load::MembersLoad,
    net::Latency,
    pages_load::PagesLoad,
    pipelines::PipelineLoad,
    probes::Buggify,
    requests::{RequestLoad, control::ControlLoad},
    restart_load::RestartLoad,
    retention::RetentionLoad,
    rollout_load::RolloutLoad,
    scenario,
    specs_load::SpecLoad,
    stack_load::StackLoad,
    versions_load::VersionsLoad,
    volume_load::VolumeLoad,
    worker_load::WorkerLoad,
    workload::Load,
};

/// Everything that decides a run. Its file is RON, which people can edit.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Plan {
    /// The seed of all choices that the plan does not name.
    pub seed: u64,
    /// The number of nodes that bootstrap the cluster.
    pub nodes: u64,
    /// The time in which faults occur.
    #[serde(with = "humantime_serde")]
    pub safety: Duration,
    pub heal: Heal,
    pub latency: Latency,
    /// The load of the clients of variables.
    pub load: Load,
    /// The load of the clients of requests.
    pub requests: RequestLoad,
    /// The load of the clients that approve, pause, resume and retry requests. In files it has an older name.
    #[serde(default, rename = "beyond")]
    pub control: ControlLoad,
    /// The load of the clients of LRPs, and the size of the cells.
    #[serde(default)]
    pub lrps: LrpLoad,
    /// The load of the clients that update LRPs.
    #[serde(default)]
    pub rollouts: RolloutLoad,
    /// The load of the clients that follow events.
    #[serde(default)]
    pub tailing: TailLoad,
    /// The limits for finished requests, and the load of the clients that list them.
    #[serde(default)]
    pub retention: RetentionLoad,
    /// The load of the clients of tokens. The cluster requires tokens if there are any.
    #[serde(default)]
    pub auth: AuthLoad,
    /// The load of the clients that change specs, and whether nodes give their specs to a new cluster.
    #[serde(default)]
    pub specs: SpecLoad,
    /// The load of the operators that add, remove and replace nodes.
    #[serde(default)]
    pub members: MembersLoad,
    /// The nodes with old binaries, and the operators that replace these.
    #[serde(default)]
    pub versions: VersionsLoad,
    /// The guardians that outlive their nodes, and the operators that restart nodes.
    #[serde(default)]
    pub restarts: RestartLoad,
    /// The load of the clients that save backups, which become new clusters at the end.
    #[serde(default)]
    pub backups: BackupLoad,
    /// The load of the browsers that show pages.
    #[serde(default)]
    pub pages: PagesLoad,
    /// The memory of the nodes, and the operator who fills it.
    #[serde(default)]
    pub budget: BudgetLoad,
    /// The load of the clients of pipelines.
    #[serde(default)]
    pub pipelines: PipelineLoad,
    /// The load of the clients of volumes, and the nodes that run images.
    #[serde(default)]
    pub volumes: VolumeLoad,
    /// The workers, and the load of the clients that place work by labels.
    #[serde(default)]
    pub workers: WorkerLoad,
    /// The load of the clients of the blob store.
    #[serde(default)]
    pub blobs: BlobLoad,
    /// The load of the clients that read long output.
    #[serde(default)]
    pub logs: LogLoad,
    /// The load of the clients of a compose stack.
    #[serde(default)]
    pub stacks: StackLoad,
    #[serde(default)]
    pub data: DataLoad,
    /// The name of a file in `scenarios/`, which runs before the healing. If the plan has faults, its
    /// expectations do not count.
    #[serde(default)]
    pub scenario: Option<String>,
    /// The seed of the random specs.
    pub specs_seed: u64,
    /// The periods of the nodes.
    #[serde(with = "durations")]
    pub timing: Timing,
    /// The places of the product that take rarer paths.
    pub buggify: Buggify,
    /// The faults.
    pub schedule: Vec<Planned>,
}

/// The nodes that are healed first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Heal {
    /// All nodes at once.
    All,
    /// First a majority, which must serve while the others stay broken; then all.
    CoreFirst,
}

impl Plan {
    pub fn from_seed(seed: u64) -> Self {
        AreaSeed::of(seed).plan()
    }

    /// Reads a plan. The error names the file and the place.
    pub fn read(path: &Path) -> anyhow::Result<Self> {
        let text = fs::read_to_string(path).with_context(|| format!("read {}", path.display()))?;
        let plan: Self = ron::from_str(&text).with_context(|| format!("{} is not a plan", path.display()))?;
        plan.timing.check().with_context(|| format!("the periods in {}", path.display()))?;
        if let Some(file) = plan.scenario.as_deref().map(scenario::path) {
            anyhow::ensure!(file.exists(), "{} needs the scenario {}", path.display(), file.display());
        }
        Ok(plan)
    }

    /// Whether it has no faults. Operators that stop nodes count as faults, and so do scenarios.
    pub(crate) fn is_faultless(&self) -> bool {
        let stops_nodes = self.members.is_on()
            || self.versions.is_on()
            || self.restarts.operators > 0
            || self.workers.removes
            || self.scenario.is_some();
        self.schedule.is_empty() && self.heal == Heal::All && self.buggify == Buggify::Off && !stops_nodes
    }

    pub(crate) fn has_faulty_scenario(&self) -> bool {
        self.scenario.is_some() && !self.schedule.is_empty()
    }

    /// Its text in a file.
    pub fn to_text(&self) -> String {
        let pretty = ron::ser::PrettyConfig::new().compact_arrays(false).depth_limit(3);
        ron::ser::to_string_pretty(self, pretty).expect("plans are serialisable")
    }

    pub fn write(&self, path: &Path) -> anyhow::Result<()> {
        fs::write(path, self.to_text() + "\n").with_context(|| format!("write {}", path.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_is_the_same_after_it_was_written_and_read() {
        for seed in 0..5 * ROUND {
            let plan = Plan::from_seed(seed);
            let read: Plan = ron::from_str(&plan.to_text()).expect("it was just written");
            assert_eq!(read, plan, "seed {seed}");
        }
    }
}
