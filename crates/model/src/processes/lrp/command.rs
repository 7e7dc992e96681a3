//! Commands about LRPs and cells. The log stores them, so a released version must never change.
//!
//! A command that may create records has one random number, `draw`. The epochs of the new records are made
//! from it.

use std::sync::Arc;

use capstan_types::cluster::{CrashCause, PlacementError};
use serde::{Deserialize, Serialize};

use super::{
    actual::{ActualKey, InstanceKey, NetInfo},
    addresses::Attach,
    cell::{Announcement, CellNetwork},
    definition::{Definition, MutableFields, Update},
    guid::ProcessGuid,
    rollout::Rules,
    tag::ModificationTag,
    version::Health,
};
use crate::{
    ids::Incarnation,
    machine::{encoding::added, rejection::Rejection},
};

/// The most placements and failures in one command, together.
pub const PLACED_MAX: usize = 256;

/// A command about LRPs or cells. New variants go at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LrpCommand {
    /// Creates a desired LRP, and the records of its indices.
    Desire(Arc<Desire>),
    /// Changes a desired LRP, and creates or retires indices with it.
    Update(Box<UpdateDesired>),
    /// Removes a desired LRP, and retires its indices.
    Remove {
        guid: ProcessGuid,
        /// Refused if the LRP has another tag.
        if_tag: Option<ModificationTag>,
    },
    /// Stops the instance of an index. If the index is desired, another instance takes its place.
    Kill { key: ActualKey, draw: u128 },
    UpsertDomain {
        domain: Arc<str>,
        /// In log time; `None` is for ever.
        ttl_secs: Option<u64>,
    },
    /// Each incarnation of a cell announces itself once. A repeat changes nothing.
    AnnounceCell(Box<Announcement>),
    /// The leader has received no heartbeat from a cell for too long, and places its instances elsewhere. A
    /// repeat changes nothing.
    CellSilent {
        incarnation: Incarnation,
        /// The term of the leader. The command is refused in another one.
        term: u64,
    },
    /// The leader receives heartbeats of a silent cell again. A repeat changes nothing.
    CellHeard { incarnation: Incarnation },
    /// The result of an auction. Indices that have changed since the auction are left out.
    Place(Box<AuctionResults>),
    /// An instance is healthy. A repeat changes nothing.
    Running { key: ActualKey, instance: InstanceKey, net: Arc<NetInfo> },
    /// An instance has ended by itself, or could not be started.
    Crashed {
        key: ActualKey,
        instance: InstanceKey,
        /// Empty if the instance ended without an error.
        reason: Arc<str>,
        draw: u128,
        #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
        cause: Option<CrashCause>,
    },
    /// An instance was stopped, or its cell does not have it.
    Stopped { key: ActualKey, instance: InstanceKey, draw: u128 },
    /// Does the first of the steps that [`super::convergence::steps`] lists. The leader proposes it as long
    /// as there are any.
    Converge { draw: u128 },
    /// Creates an LRP with versions, or updates one to a new version if the manifest differs.
    Apply(Arc<Apply>),
    /// Replaces all instances by a new version that is equal to the present one.
    RestartAll(OfVersion),
    /// Continues an update after its canaries.
    Promote(OfVersion),
    /// Returns to an earlier version.
    Revert {
        of: OfVersion,
        /// `None` returns to the good version during an update and after a failure. Otherwise it returns to
        /// the last complete version before the present one that differs from it.
        to: Option<u32>,
    },
    /// A node restarts, and its guardian keeps the instances and tasks of this incarnation. A repeat changes
    /// nothing.
    CellAway { incarnation: Incarnation },
    /// As `AnnounceCell`, for a node whose guardian has kept instances or tasks.
    AnnounceKept {
        announcement: Box<Announcement>,
        /// The guids of the instances, and [`crate::processes::task::Task::instance_guid`] of the tasks.
        kept: Vec<u128>,
    },
    /// Moves running instances to other cells, as a drain would. Leaves out those that have changed since the
    /// plan, and those that no longer fit.
    Rebalance {
        /// At most [`PLACED_MAX`].
        moves: Vec<Placement>,
        draw: u128,
    },
    /// Gives an instance its [address](super::addresses).
    Attach { key: ActualKey, instance: InstanceKey, attach: Box<Attach> },
    /// A cell has restarted an instance in place, after this many crashes in a row. With 0 nothing changes: the cell only
    /// learns that it can commit.
    Healed { key: ActualKey, instance: InstanceKey, crash_count: u32, reason: Arc<str> },
    /// The cell of an instance has prepared its next version, or has failed to.
    Prepared { key: ActualKey, instance: InstanceKey, version: u32, error: Option<Arc<str>> },
    /// The network of a cell has changed since its announcement. A repeat changes nothing.
    SetCellNetwork { incarnation: Incarnation, network: Arc<CellNetwork> },
}

/// The command that applies the manifest of a versioned LRP, to create or update it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Apply {
    pub guid: ProcessGuid,
    pub definition: Arc<Definition>,
    pub health: Option<Health>,
    /// `None` fields keep their values. A new LRP gets one instance.
    pub changeable: Update,
    pub rules: Rules,
    /// The command is refused if the LRP's wanted version is another one.
    pub if_version: Option<u32>,
    /// The caller; empty without authentication.
    pub by: Arc<str>,
    pub draw: u128,
    /// See [`super::version::LrpVersion::label`].
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub label: Arc<str>,
    /// The request whose job sends it. Since version 6.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub request: Option<crate::ids::RequestId>,
}

/// The fields that all commands about the update of an LRP share.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OfVersion {
    pub guid: ProcessGuid,
    /// The command is refused if the LRP's wanted version is another one.
    pub if_version: Option<u32>,
    /// The caller; empty without authentication.
    pub by: Arc<str>,
    pub draw: u128,
}

/// The command that creates a desired LRP.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Desire {
    /// Refused if another LRP has it.
    pub guid: ProcessGuid,
    pub definition: Arc<Definition>,
    pub changeable: MutableFields,
    pub draw: u128,
}

/// The command that changes the instance count, routes or annotation of a desired LRP.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateDesired {
    pub guid: ProcessGuid,
    pub update: Update,
    pub draw: u128,
    /// Refused if the LRP has another tag.
    pub if_tag: Option<ModificationTag>,
}

/// The command that records the scheduler's (the auction's) placements of LRP instances.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuctionResults {
    /// Together with the failures at most [`PLACED_MAX`].
    pub placements: Vec<Placement>,
    pub failures: Vec<PlacementFailure>,
}

/// The scheduler's choice of a node for one index of an LRP.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    pub key: ActualKey,
    /// The tag of the record that the auction saw.
    pub tag: ModificationTag,
    /// The new instance, and its cell.
    pub instance: InstanceKey,
}

/// An index of an LRP for which the scheduler found no node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlacementFailure {
    pub key: ActualKey,
    /// The tag of the record that the auction saw.
    pub tag: ModificationTag,
    /// For people to read.
    pub error: Arc<str>,
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub cause: Option<Arc<PlacementError>>,
}

/// Rejects a command with more than [`PLACED_MAX`] placements and failures.
pub(crate) fn check_placed_count(count: usize) -> Result<(), Rejection> {
    if count > PLACED_MAX {
        return Err(Rejection::too_many("placements and failures in one command", PLACED_MAX));
    }
    Ok(())
}

impl LrpCommand {
    /// Whether it has a natural key that makes repeats harmless, so that it needs no session.
    pub fn has_natural_key(&self) -> bool {
        match self {
            Self::AnnounceCell(_)
            | Self::CellSilent { .. }
            | Self::CellHeard { .. }
            | Self::Place(_)
            | Self::Attach { .. }
            | Self::Healed { .. }
            | Self::SetCellNetwork { .. }
            | Self::Prepared { .. }
            | Self::Running { .. }
            | Self::Crashed { .. }
            | Self::Stopped { .. }
            | Self::Converge { .. }
            | Self::CellAway { .. }
            | Self::AnnounceKept { .. } => true,
            Self::Desire(_)
            | Self::Update(_)
            | Self::Remove { .. }
            | Self::Kill { .. }
            | Self::UpsertDomain { .. }
            | Self::Apply(_)
            | Self::RestartAll(_)
            | Self::Promote(_)
            | Self::Revert { .. }
            | Self::Rebalance { .. } => false,
        }
    }
}

/// Its name in 0.2.0.
#[doc(hidden)]
pub use self::AuctionResults as Place;
