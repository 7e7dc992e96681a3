//! Events about LRPs, cells and domains. Handlers return them, and nothing else changes [`super::Lrps`].

use std::sync::Arc;

use super::{
    actual::{ActualKey, ActualRecord, Presence, StopCause},
    addresses::Attachment,
    cell::Cell,
    desired::DesiredRecord,
    guid::ProcessGuid,
    restart::Restart,
    rollout::{Rollout, UpdateNews},
    version::LrpVersion,
};
use crate::{
    ids::{Incarnation, NodeId},
    time::Timestamp,
};

/// A change of long-running processes (LRPs), their instances, cells or domains. Events about desired LRPs and records
/// are public, except [`LrpEvent::StopAsked`], [`LrpEvent::Attached`], [`LrpEvent::CrashedAgain`],
/// [`LrpEvent::Stranded`], [`LrpEvent::Prepared`] and [`LrpEvent::Adopted`].
#[derive(Debug, Clone, PartialEq)]
pub enum LrpEvent {
    DesiredCreated(Arc<DesiredRecord>),
    DesiredChanged {
        before: Arc<DesiredRecord>,
        after: Arc<DesiredRecord>,
    },
    DesiredRemoved(Arc<DesiredRecord>),
    ActualCreated {
        key: ActualKey,
        presence: Presence,
        actual: Arc<ActualRecord>,
    },
    ActualChanged {
        key: ActualKey,
        presence: Presence,
        before: Arc<ActualRecord>,
        after: Arc<ActualRecord>,
    },
    ActualRemoved {
        key: ActualKey,
        presence: Presence,
        actual: Arc<ActualRecord>,
    },
    /// A cell has to stop an instance.
    StopAsked {
        key: ActualKey,
        presence: Presence,
        cause: StopCause,
    },
    /// The instance of an ordinary record has got its address.
    Attached {
        key: ActualKey,
        attachment: Arc<Attachment>,
    },
    DomainFresh {
        domain: Arc<str>,
        /// `None` is for ever.
        until: Option<Timestamp>,
    },
    DomainExpired {
        domain: Arc<str>,
    },
    /// A cell has announced itself, or became silent, reachable, drained or available again.
    CellChanged(Arc<Cell>),
    /// The node of a cell has started again, or is lost.
    CellEnded {
        incarnation: Incarnation,
    },
    /// A version was added, changed or removed (`None`).
    VersionChanged {
        guid: ProcessGuid,
        number: u32,
        new_value: Option<Arc<LrpVersion>>,
    },
    /// An update began or has taken a step. `None` follows the end of its LRP.
    RolloutChanged {
        guid: ProcessGuid,
        new_value: Option<Arc<Rollout>>,
    },
    /// A step of an update, for readers. It changes nothing in State.
    Updated(UpdateNews),
    /// An instance crashes after its only crash was forgotten, so the count in its record stays at 1. For triggers;
    /// it changes nothing in State. Since version 5.
    CrashedAgain {
        key: ActualKey,
        reason: Arc<str>,
        at: Timestamp,
    },
    /// A node has restarted, and kept this instance. Only the incarnation in the record changes.
    Adopted {
        key: ActualKey,
        presence: Presence,
        cell: Incarnation,
    },
    /// A node restarts and keeps its instances, or has returned. `None` if it did not return in time, was
    /// removed, or belongs to an earlier cluster.
    Restarted {
        node: NodeId,
        new_value: Option<Restart>,
    },
    /// An instance is stranded with this record, or no longer. Since version 6.
    Stranded {
        key: ActualKey,
        new_value: Option<Arc<ActualRecord>>,
    },
    /// The cell of an ordinary record has prepared this version. Since version 6.
    Prepared {
        key: ActualKey,
        version: u32,
    },
}
