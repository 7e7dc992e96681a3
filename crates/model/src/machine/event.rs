//! The events that apply returns.
//!
//! Only events change State. They show actors which requests have changed, and public events are made from
//! them.

use std::sync::Arc;

use bytes::Bytes;

use crate::{
    auth::AuthEvent,
    backups::BackupsEvent,
    blobs::BlobEvent,
    certificates::CertificateEvent,
    cluster::{
        Cluster, labels::Labels, members::MembersEvent, new_cluster::ClusterHold, settings::Setting,
        workers::Worker,
    },
    ids::{Incarnation, NodeId, VariableName},
    machine::command::NodeJoined,
    processes::{compose::ComposeEvent, lrp::event::LrpEvent, task::TaskEvent, volumes::VolumeEvent},
    requests::{
        archive::TrimRequests,
        event::WorkflowEvent,
        placement::adoption::NodeGuardian,
        spec_store::{TextHash, VersionNumber, VersionRecord},
        triggers::TriggerEvent,
    },
    secrets::SecretsEvent,
    time::Timestamp,
};

/// One change of the replicated state, produced by applying a command.
#[derive(Debug, Clone, PartialEq)]
pub enum Event {
    /// The cluster got its id.
    ClusterFounded(Cluster),
    /// A node began a new incarnation, and the session of a server opened.
    NodeJoined(NodeJoined),
    NodeLost {
        /// The newest incarnation of its node.
        incarnation: Incarnation,
    },
    NodeLeaving {
        /// The newest incarnation of its node, which is shutting down.
        incarnation: Incarnation,
    },
    NodeDrained {
        node: NodeId,
        draining: bool,
    },
    GuardianChanged {
        node: NodeId,
        new_value: Option<NodeGuardian>,
    },
    NodeImpaired {
        node: NodeId,
        is_impaired: bool,
    },
    /// A node can hold this many bytes of State.
    BudgetReported {
        node: NodeId,
        bytes_max: u64,
    },
    /// The session of an earlier or lost incarnation ended. Its commands are refused from this entry on.
    SessionEnded {
        incarnation: Incarnation,
    },
    VariablePut {
        name: VariableName,
        value: Bytes,
        revision: u64,
    },
    VariableDeleted {
        name: VariableName,
    },
    SettingChanged(Setting),
    /// The log collector needs no audit record before this one.
    AuditForwarded {
        next: u64,
    },
    Workflow(WorkflowEvent),
    Lrp(LrpEvent),
    Task(TaskEvent),
    /// The oldest public events were removed.
    HistoryTrimmed {
        /// The number of the first event that is kept.
        below: u64,
    },
    /// The oldest finished requests were removed.
    RequestsTrimmed(Box<TrimRequests>),
    Auth(AuthEvent),
    /// Request specs were pushed, or older ones made current again.
    SpecsPushed {
        version: Arc<VersionRecord>,
        /// Only the texts that were not stored before.
        texts: Vec<(TextHash, Arc<str>)>,
    },
    /// An old version of the request specs was removed.
    SpecsDropped {
        number: VersionNumber,
    },
    /// The cluster got a newer version.
    VersionRaised {
        to: u32,
    },
    Members(MembersEvent),
    /// A new cluster took over the content of another one. The next events of the entry end the nodes of the
    /// old cluster, and their work.
    NewCluster {
        cluster: Cluster,
        /// Set while nothing may run.
        unreleased: Option<ClusterHold>,
    },
    /// A restored cluster may run its work.
    Released {
        /// In log time.
        at: Timestamp,
    },
    Secrets(SecretsEvent),
    Certificate(CertificateEvent),
    Trigger(TriggerEvent),
    Volume(VolumeEvent),
    Compose(ComposeEvent),
    Backups(BackupsEvent),
    Blob(BlobEvent),
    /// A worker was admitted, changed, or forgotten (`None`). The events of nodes change its record.
    WorkerChanged {
        node: NodeId,
        new_value: Option<Arc<Worker>>,
    },
    /// A machine got another name or other labels, or was removed (`None`).
    LabelsChanged {
        node: NodeId,
        new_value: Option<Arc<Labels>>,
    },
}
