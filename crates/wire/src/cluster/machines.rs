//! The machines of a cluster, servers and workers, with their names and labels.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The body of `GET /cluster/v1/machines`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct MachineList {
    /// One page of them, by id.
    pub machines: Vec<Machine>,
    /// The value of `after` for the next page; null on the last page.
    pub next: Option<u64>,
    /// Why `where` matches no machine, with the labels that exist; absent if it matches one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unmatched: Option<String>,
}

/// A server or a worker, as the cluster state has it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Machine {
    /// The node's id.
    pub id: u64,
    /// The machine's name, which no other machine has.
    pub name: String,
    /// Whether it is a server or a worker.
    pub kind: MachineKind,
    /// Whether it takes work.
    pub state: MachineState,
    /// Whether it takes only work whose `where` names one of its labels.
    pub reserved: bool,
    /// Its labels, without the built-in `kind` and `name`.
    pub labels: BTreeMap<String, String>,
    /// The number of unfinished requests that it owns; 0 for a worker.
    pub requests: u64,
    /// The number of running jobs that were placed on it.
    pub jobs: u64,
    /// The number of its instances.
    pub instances: u64,
    /// The number of its tasks.
    pub tasks: u64,
    /// The newest cluster version that a worker knows; absent unless it runs an earlier release than this server.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub known_version: Option<u32>,
    /// What its replacement, removal or drain waits for; absent if nothing does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wait: Option<super::ClusterWait>,
    /// The end of the time for which a drain holds back its alerts; absent without a hold.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alerts_held_until: Option<crate::spin_cycle::UtcTime>,
}

/// The kind of a machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum MachineKind {
    /// A Raft member, which has the whole state.
    Server,
    /// A machine that knows only its own work.
    Worker,
}

impl MachineKind {
    /// The word in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Server => "server",
            Self::Worker => "worker",
        }
    }
}

/// Whether a machine takes work.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum MachineState {
    /// It takes work.
    Up,
    /// It was admitted, and has not started yet.
    Joining,
    /// It restarts, and its instances and tasks continue.
    Restarting,
    /// Its cell sends no heartbeats, so its instances start elsewhere.
    Unreachable,
    /// It has stopped, or has been unreachable for so long that all its work has ended.
    Lost,
    /// It is drained or stopping, and hands over its work.
    Draining,
    /// It hands over its work. Then the cluster removes it.
    Leaving,
    /// A value that this version of the client does not know.
    #[serde(other)]
    Unknown,
}

impl MachineState {
    /// The words in JSON of all known states.
    pub const NAMES: &[&str] = &["up", "joining", "restarting", "unreachable", "lost", "draining", "leaving"];

    /// The word in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Up => "up",
            Self::Joining => "joining",
            Self::Restarting => "restarting",
            Self::Unreachable => "unreachable",
            Self::Lost => "lost",
            Self::Draining => "draining",
            Self::Leaving => "leaving",
            Self::Unknown => "unknown",
        }
    }
}

/// What the leader learns from the heartbeats of workers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct WorkerHealth {
    /// The workers that send no heartbeats.
    pub unreachable: WorkerCount,
    /// The workers that report an alarm.
    pub alarmed: WorkerCount,
    /// The workers whose binary differs from the leader's.
    pub other_binary: WorkerCount,
    /// Whether so many workers are unreachable that the leader moves no work away from them.
    pub brake: bool,
}

/// The number of workers with a problem, and the first of them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct WorkerCount {
    /// The number of all such workers.
    pub count: u64,
    /// The names of at most ten.
    pub names: Vec<String>,
}
