//! The commands that scripts of LRPs and cells consist of.

use std::{collections::BTreeMap, str::FromStr};

use capstan_model::processes::lrp::{actual::ActualKey, guid::Guid};

use crate::script_common::IncarnationArg;

#[derive(goldenscript::Command)]
pub(crate) enum Command {
    /// A node joins, and its cell announces itself.
    Cell {
        cell: IncarnationArg,
        #[arg(key)]
        zone: Option<String>,
        #[arg(key)]
        memory: Option<u32>,
        #[arg(key)]
        containers: Option<u32>,
    },
    /// The first heartbeat of an incarnation.
    Join(IncarnationArg),
    /// A cell announces itself.
    Announce(IncarnationArg),
    /// Bootstraps the cluster, and raises it to this version.
    Raise(u32),
    /// A node announces its restart.
    Away(IncarnationArg),
    /// The next incarnation announces its cell, with the instances and tasks that its guardian has kept.
    Return {
        cell: IncarnationArg,
        #[arg(key)]
        memory: Option<u32>,
        #[arg(optional)]
        kept: Vec<String>,
    },
    Silent {
        cell: IncarnationArg,
        #[arg(key)]
        term: Option<u64>,
    },
    Heard(IncarnationArg),
    Lose(IncarnationArg),
    Drain(u64),
    Undrain(u64),
    Leave(IncarnationArg),
    /// Stamps the next command, in seconds.
    At(u64),
    Desire {
        guid: String,
        instances: u32,
        #[arg(key)]
        domain: Option<String>,
        #[arg(key)]
        memory: Option<u32>,
        #[arg(key)]
        rootfs: Option<String>,
    },
    Update {
        guid: String,
        #[arg(key)]
        instances: Option<u32>,
        #[arg(key)]
        annotation: Option<String>,
        /// The index of the tag that it must have.
        #[arg(key = "if")]
        if_index: Option<u64>,
    },
    Remove {
        guid: String,
        #[arg(key = "if")]
        if_index: Option<u64>,
    },
    Kill(Key),
    Domain {
        name: String,
        #[arg(key)]
        ttl: Option<u64>,
    },
    /// The result of an auction. `tag` is the index of the tag that it saw.
    Place {
        key: Key,
        cell: IncarnationArg,
        instance: Instance,
        #[arg(key)]
        tag: Option<u64>,
    },
    /// The failure of an auction.
    Unplaced {
        key: Key,
        error: String,
        #[arg(key)]
        tag: Option<u64>,
    },
    Running {
        key: Key,
        instance: Instance,
        #[arg(key)]
        by: Option<IncarnationArg>,
        #[arg(key)]
        port: Option<u16>,
        #[arg(key)]
        idle: Option<bool>,
    },
    Crashed {
        key: Key,
        instance: Instance,
        #[arg(key)]
        by: Option<IncarnationArg>,
        #[arg(key)]
        reason: Option<String>,
    },
    /// A crash with a reason of this length.
    CrashedBytes {
        key: Key,
        instance: Instance,
        bytes: usize,
    },
    /// The failure of an auction, with an error of this length.
    UnplacedBytes {
        key: Key,
        bytes: usize,
    },
    /// A domain with a name of this length.
    DomainBytes(usize),
    Stopped {
        key: Key,
        instance: Instance,
        #[arg(key)]
        by: Option<IncarnationArg>,
    },
    /// Places an instance, and reports that it runs.
    Run {
        key: Key,
        cell: IncarnationArg,
        instance: Instance,
    },
    Converge,
    /// Applies a manifest; `updates.rs` has its fields.
    Apply {
        guid: String,
        #[arg(optional)]
        members: BTreeMap<String, String>,
    },
    /// Query: the plan for a manifest.
    Plan {
        guid: String,
        #[arg(optional)]
        members: BTreeMap<String, String>,
    },
    /// Replaces all instances by an equal version.
    Restart(String),
    Promote(String),
    Revert {
        guid: String,
        #[arg(key)]
        to: Option<u32>,
        #[arg(key = "if")]
        if_version: Option<u32>,
    },
    /// A new leader begins this term.
    Term(u64),
    /// Does everything that is due at this time: convergence, auctions, and the reports of cells on which
    /// every instance is healthy at once.
    Settle,
    /// Query: the last update of each LRP, and its versions.
    Updates,
    /// Runs an auction. Work that found no cell takes part again after `again` seconds.
    Auction {
        #[arg(key)]
        again: Option<u64>,
    },
    /// Query: the verdict of each cell on an index.
    Explain(Key),
    /// Query: where the instances of a cell would go if its node were drained.
    PlanDrain(IncarnationArg),
    Task {
        guid: String,
        #[arg(key)]
        memory: Option<u32>,
        #[arg(key)]
        rootfs: Option<String>,
        #[arg(key)]
        callback: Option<String>,
        #[arg(key)]
        volumes: Option<String>,
        #[arg(key)]
        cell: Option<u64>,
        #[arg(key = "where")]
        selector: Option<String>,
    },
    /// Sets labels of a node. `none` removes one, and `reserved` is true or false.
    Label {
        node: u64,
        #[arg(optional)]
        labels: BTreeMap<String, String>,
    },
    /// A worker joins with the next node id, and its cell announces itself.
    Worker,
    /// Plans and applies the moves of one LRP, or of all.
    Rebalance {
        #[arg(optional)]
        guid: Option<String>,
    },
    /// The cell of a task reports its end.
    Ended {
        guid: String,
        #[arg(key)]
        result: Option<String>,
        #[arg(key)]
        failure: Option<String>,
        #[arg(key)]
        by: Option<IncarnationArg>,
    },
    Cancel(String),
    Delete(String),
    Resolving(String),
    Resolved(String),
    ConvergeTasks,
    /// Query: all tasks, the steps of their convergence, and the callbacks to call.
    Tasks,
    /// Query: the steps of convergence, and the next time at which one is due.
    Steps,
    /// Query: all records. The first of an index is the one that reads show.
    Show,
    /// Query: the instances that a cell has to run or to stop.
    On(IncarnationArg),
    /// Query: cells, and their use.
    Cells,
    /// Query: the fresh domains at a time, in seconds.
    Domains(u64),
    /// Query: the instance counts and the worst problems of LRPs of which an ordinary instance does not run,
    /// at a time in seconds.
    Problems(u64),
    /// `create` and `move` take a node. `used` and `removed` may take a revision. `rm` takes nothing.
    Volume {
        verb: String,
        name: String,
        #[arg(optional)]
        number: Option<u64>,
    },
    /// Query: all volumes, and their users.
    Volumes,
    /// Query: the host names of a network, and their tunnel ports.
    Network(String),
    /// Asks a node to leave, or removes a lost one.
    RemoveNode {
        node: u64,
        #[arg(key)]
        lost: Option<bool>,
        #[arg(key)]
        lose_volumes: Option<bool>,
    },
}

pub(crate) struct Key(pub(crate) ActualKey);

impl FromStr for Key {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (guid, index) = text.split_once('/').ok_or("an index is GUID/INDEX")?;
        let guid: Guid = guid.parse().map_err(|e| format!("{e}"))?;
        Ok(Self(ActualKey { guid, index: index.parse().map_err(|e| format!("{e}"))? }))
    }
}

pub(crate) struct Instance(pub(crate) u128);

impl FromStr for Instance {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let number = text.strip_prefix('i').and_then(|n| n.parse().ok());
        Ok(Self(number.ok_or("an instance is i and a number")?))
    }
}
