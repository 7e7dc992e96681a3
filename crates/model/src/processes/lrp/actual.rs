//! The records of one index of an LRP, their legal changes, and the choice of the record that clients see.

use std::sync::Arc;

use bytes::Bytes;
use capstan_types::{
    cluster::{CrashCause, PlacementError},
    legacy,
};
use derive_more::Display;
use serde::{Deserialize, Serialize};

use super::{
    addresses::Attachment, bindings::Bindings, guid::ProcessGuid, publish::Publish, tag::ModificationTag,
    version,
};
use crate::{
    ids::{Incarnation, NodeId},
    machine::encoding::added,
    processes::volumes::VolumeName,
    time::Timestamp,
};

/// Identifies one index (replica slot) of a long-running process (LRP).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display)]
#[display("{guid}/{index}")]
pub struct ActualKey {
    pub guid: ProcessGuid,
    /// Counts from 0.
    pub index: u32,
}

/// Whether an instance record is the current one of its LRP index, or that of a copy being replaced. An index has at
/// most one record of each kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Presence {
    /// The record that is placed, started and restarted.
    Ordinary,
    /// An instance on a cell that is being drained, or the old copy during an update. It runs until the
    /// ordinary one is healthy, and in an update for a little longer.
    Evacuating,
}

/// The record of one instance, or of an index that has none yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActualRecord {
    /// The domain of the LRP. The record may outlive that LRP.
    pub domain: Arc<str>,
    pub needs: ResourceNeeds,
    pub phase: InstancePhase,
    /// Crashes in a row.
    pub crash_count: u32,
    /// Of the last crash; empty if there was none, or no error.
    pub crash_reason: Arc<str>,
    /// The time at which the index last got a record, became healthy, crashed, lost its cell or could not be
    /// placed. A claim does not change it.
    pub since: Timestamp,
    /// Counts the public changes.
    pub tag: ModificationTag,
    /// The version of the LRP that the instance runs or will run. [`ActualRow`] stores it; events do not.
    #[serde(skip, default = "first_version")]
    pub version: u32,
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub bindings: Option<Arc<Bindings>>,
    /// No reader may see it. Since version 5.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub attachment: Option<Arc<Attachment>>,
    /// The node that caused the last crash. The auction prefers the others. Since version 5.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub crash_cause: Option<(NodeId, CrashCause)>,
    /// Read it with [`Self::placement_error`]. Since version 5.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub placement_cause: Option<Arc<PlacementError>>,
    /// The next version, once the cell of the instance has its image. Since version 6.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub prepared: Option<u32>,
}

fn first_version() -> u32 {
    version::FIRST
}

/// The forms of a record on disk. A released one never changes.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ActualRow<A> {
    /// A record of the first version.
    V1(A),
    V2 {
        actual: A,
        version: u32,
    },
}

/// The lifecycle phase of an LRP instance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum InstancePhase {
    /// The index waits for a cell.
    Unclaimed {
        /// Why the last auction found no cell; empty before the first one.
        placement_error: Arc<str>,
    },
    /// A cell starts the instance, or stops one that no longer gets traffic.
    Claimed {
        instance: InstanceKey,
        /// Set when the cell has to stop the instance. This is not public.
        stopping: Option<StopCause>,
    },
    /// The instance is healthy.
    Running {
        instance: InstanceKey,
        net: Arc<NetInfo>,
        /// Set when the cell has to stop the instance. This is not public.
        stopping: Option<StopCause>,
    },
    /// The instance has crashed so often that its restart waits.
    Crashed,
}

/// Why a cell has to stop an instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum StopCause {
    /// The index is no longer desired.
    Retired,
    /// The owner wants another instance in its place.
    Killed,
    /// An update replaces it, and the new instance may start only after its end.
    Renewed,
}

/// Identifies one instance of an index. Every report has it, so that a late one changes nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct InstanceKey {
    /// Generated when the index was placed; shown as a UUID.
    pub instance_guid: u128,
    /// The incarnation of the cell that received the instance.
    pub cell: Incarnation,
}

/// The resources that an instance or a task takes of a cell, beside one container. Zero means unlimited, and
/// takes no room.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResourceNeeds {
    pub memory_mb: u32,
    pub disk_mb: u32,
}

/// The address and the ports at which an instance is reachable.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetInfo {
    /// The address at which other machines reach the cell.
    pub address: Arc<str>,
    /// In the order of the ports in the definition.
    pub ports: Vec<PortMapping>,
    /// Only for the member of a [network](super::network). No reader may see it.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    #[serde(rename = "door")]
    pub tunnel_port: Option<TunnelPort>,
    /// The instance has exited with 0, and its [policy](super::definition::RestartPolicy) wants no restart. It
    /// has no process, ports or tunnel port. Its record stays until it is stopped or loses its cell.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub is_idle: bool,
    /// Only for a container with a TCP port. No reader but the proxies may see it. Since version 7.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub proxy_port: Option<Arc<ProxyPort>>,
    /// Whether it is a container whose launcher follows the [policy](super::network_policy). Since version 7.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub has_filter: bool,
}

/// A port of the cell at which the proxies of the ingress reach the ports of a container, with TLS.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
pub struct ProxyPort {
    pub port: u16,
    /// In DER, signed by itself. Both sides of a connection show it.
    #[debug(skip)]
    pub certificate: Bytes,
    /// Its private key, in PKCS #8.
    #[debug(skip)]
    pub key: Bytes,
}

impl ProxyPort {
    /// The certificate covers the names below this one. Their first label is a port of the container, or `first`.
    pub const DOMAIN: &str = "instance.capstan";

    /// The TLS server name for a port of the container; `None` stands for the first.
    pub fn server_name(port: Option<u16>) -> String {
        format!("{}.{}", port.map_or_else(|| "first".to_owned(), |port| port.to_string()), Self::DOMAIN)
    }
}

/// A port of the cell that leads into a container, for callers with the token.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
pub struct TunnelPort {
    pub port: u16,
    #[serde(rename = "ticket")]
    #[debug(skip)] // Keeps the token out of logs.
    pub token: [u8; 16],
    /// Callers derive their TLS key from it. Since version 7.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    #[debug(skip)]
    pub secret: Option<[u8; 32]>,
}

/// Maps a port of an instance to a port of its node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortMapping {
    /// The port that the instance listens on.
    pub container_port: u16,
    /// The port of the cell that leads there.
    pub host_port: u16,
}

/// The records of one index. There is at least one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Group {
    /// A desired index always has this one.
    pub instance: Option<Arc<ActualRecord>>,
    pub evacuating: Option<Arc<ActualRecord>>,
}

impl<'a> From<&'a ActualRecord> for ActualRow<&'a ActualRecord> {
    fn from(actual: &'a ActualRecord) -> Self {
        match actual.version {
            version::FIRST => Self::V1(actual),
            version => Self::V2 { actual, version },
        }
    }
}

impl From<ActualRow<Self>> for ActualRecord {
    fn from(row: ActualRow<Self>) -> Self {
        match row {
            ActualRow::V1(actual) => actual,
            ActualRow::V2 { actual, version } => Self { version, ..actual },
        }
    }
}

impl ActualKey {
    pub fn new(guid: &ProcessGuid, index: u32) -> Self {
        Self { guid: guid.clone(), index }
    }
}

impl ActualRecord {
    /// Why the last auction found no cell; `None` unless the record still waits for one.
    pub fn placement_error(&self) -> Option<PlacementError> {
        let InstancePhase::Unclaimed { placement_error: message } = &self.phase else { return None };
        let stored = self.placement_cause.as_deref().cloned();
        if stored.is_some() || message.is_empty() {
            return stored;
        }
        // A failure from before cluster version 5 has only its message.
        Some(legacy::placement_error(message))
    }

    /// The instance of the record; `None` while the index waits for a cell or for its restart.
    pub fn instance(&self) -> Option<InstanceKey> {
        match self.phase {
            InstancePhase::Claimed { instance, .. } | InstancePhase::Running { instance, .. } => {
                Some(instance)
            }
            InstancePhase::Unclaimed { .. } | InstancePhase::Crashed => None,
        }
    }

    pub fn stopping(&self) -> Option<StopCause> {
        match self.phase {
            InstancePhase::Claimed { stopping, .. } | InstancePhase::Running { stopping, .. } => stopping,
            InstancePhase::Unclaimed { .. } | InstancePhase::Crashed => None,
        }
    }

    pub fn is_running(&self) -> bool {
        matches!(self.phase, InstancePhase::Running { .. })
    }

    /// Whether it is healthy, has a process, and need not stop.
    pub fn is_serving(&self) -> bool {
        self.is_running() && !self.is_idle() && self.stopping().is_none()
    }

    /// Whether the instance has a process, and a tunnel port without the secret that TLS needs.
    pub fn has_plain_tunnel(&self) -> bool {
        let of_phase = || match &self.phase {
            InstancePhase::Running { net, .. } => net.tunnel_port,
            _ => None,
        };
        let tunnel_port = self.attachment.as_ref().map(|attachment| attachment.tunnel_port).or_else(of_phase);
        let has_process = self.instance().is_some() && !self.is_idle();
        has_process && tunnel_port.is_some_and(|port| port.secret.is_none())
    }

    /// Whether a copy on another cell would not be equivalent.
    pub(super) fn has_data_or_pin(&self) -> bool {
        self.bindings.as_ref().is_some_and(|it| it.is_pinned() || it.has_local_data())
    }

    /// See [`NetInfo::is_idle`].
    pub fn is_idle(&self) -> bool {
        matches!(&self.phase, InstancePhase::Running { net, .. } if net.is_idle)
    }

    /// Whether only one cell may run the instance.
    pub fn is_pinned(&self) -> bool {
        self.bindings.as_ref().is_some_and(|bindings| bindings.is_pinned())
    }

    /// See [`Bindings::overlaps`].
    pub fn overlaps(&self) -> bool {
        self.bindings.as_ref().is_some_and(|bindings| bindings.overlaps)
    }

    pub fn volumes(&self) -> &[VolumeName] {
        self.bindings.as_ref().map_or(&[], |bindings| &bindings.volumes)
    }

    pub fn fixed_ports(&self) -> &[Publish] {
        self.bindings.as_ref().map_or(&[], |bindings| &bindings.ports)
    }

    /// The record after its cell was asked to stop the instance.
    pub(super) fn asked_to_stop(&self, cause: StopCause) -> Self {
        let mut asked = self.clone();
        match &mut asked.phase {
            InstancePhase::Claimed { stopping, .. } | InstancePhase::Running { stopping, .. } => {
                *stopping = Some(cause);
            }
            InstancePhase::Unclaimed { .. } | InstancePhase::Crashed => {
                panic!("only an instance on a cell can be stopped")
            }
        }
        asked
    }

    /// The record after its node has restarted and kept the instance.
    pub(super) fn adopted_by(&self, cell: Incarnation) -> Self {
        let mut adopted = self.clone();
        match &mut adopted.phase {
            InstancePhase::Claimed { instance, .. } | InstancePhase::Running { instance, .. } => {
                instance.cell = cell;
            }
            InstancePhase::Unclaimed { .. } | InstancePhase::Crashed => {
                panic!("only an instance on a cell can be adopted")
            }
        }
        adopted
    }
}

impl InstancePhase {
    /// The phase of an index that was in no auction yet.
    pub(super) fn unclaimed() -> Self {
        Self::Unclaimed { placement_error: "".into() }
    }

    /// Whether a record in this phase may enter the next one.
    pub fn may_become(&self, next: &Self) -> bool {
        match (self, next) {
            // Placed; could not be placed.
            (Self::Unclaimed { .. }, Self::Claimed { .. } | Self::Unclaimed { .. }) => true,
            // Healthy; or reachable in another way.
            (
                Self::Claimed { instance, .. } | Self::Running { instance, .. },
                Self::Running { instance: same, .. },
            ) => instance == same,
            // Withdrawn from routers before its stop.
            (Self::Running { instance, .. }, Self::Claimed { instance: same, stopping: Some(_) }) => {
                instance == same
            }
            // Crashed; or taken back from a cell that is drained.
            (Self::Claimed { .. } | Self::Running { .. }, Self::Unclaimed { .. } | Self::Crashed) => true,
            // The wait is over.
            (Self::Crashed, Self::Unclaimed { .. }) => true,
            (Self::Unclaimed { .. }, Self::Running { .. } | Self::Crashed)
            | (Self::Claimed { .. } | Self::Running { .. } | Self::Crashed, Self::Claimed { .. })
            | (Self::Crashed, Self::Running { .. } | Self::Crashed) => false,
        }
    }
}

impl Group {
    pub fn get(&self, presence: Presence) -> Option<&Arc<ActualRecord>> {
        match presence {
            Presence::Ordinary => self.instance.as_ref(),
            Presence::Evacuating => self.evacuating.as_ref(),
        }
    }

    pub fn records(&self) -> impl Iterator<Item = (Presence, &Arc<ActualRecord>)> {
        let with = |presence| self.get(presence).map(|actual| (presence, actual));
        [with(Presence::Ordinary), with(Presence::Evacuating)].into_iter().flatten()
    }

    /// The kind of the record about this instance; `None` if the instance is not current.
    pub fn presence_of(&self, instance: InstanceKey) -> Option<Presence> {
        self.records().find(|(_, actual)| actual.instance() == Some(instance)).map(|(presence, _)| presence)
    }

    /// Returns the record that clients see for the index. That is the ordinary one, unless there is an evacuating one
    /// and the ordinary one is not healthy, or is the only one that has to stop. If `domain` is given, records of other
    /// domains do not count.
    ///
    /// Diego shows an ordinary record that has crashed, because it ends the evacuating instance then. Here that
    /// instance still runs, and routers can reach it.
    pub fn resolved(&self, domain: Option<&str>) -> Option<(Presence, &Arc<ActualRecord>)> {
        let mut records =
            self.records().filter(|(_, actual)| domain.is_none_or(|domain| *actual.domain == *domain));
        let (presence, first) = records.next()?;
        // With two records, the first is the ordinary one.
        if let Some((second_presence, second)) = records.next() {
            let only_first_stops = first.stopping().is_some() && second.stopping().is_none();
            if !first.is_running() || only_first_stops {
                return Some((second_presence, second));
            }
        }
        Some((presence, first))
    }

    pub(super) fn slot(&mut self, presence: Presence) -> &mut Option<Arc<ActualRecord>> {
        match presence {
            Presence::Ordinary => &mut self.instance,
            Presence::Evacuating => &mut self.evacuating,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.instance.is_none() && self.evacuating.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::NodeId;

    fn record(phase: InstancePhase) -> Arc<ActualRecord> {
        Arc::new(ActualRecord {
            domain: "d".into(),
            needs: ResourceNeeds::default(),
            phase,
            crash_count: 0,
            crash_reason: "".into(),
            crash_cause: None,
            placement_cause: None,
            prepared: None,
            since: Timestamp(1),
            tag: ModificationTag { epoch: 1, index: 0 },
            version: version::FIRST,
            bindings: None,
            attachment: None,
        })
    }

    #[test]
    fn the_evacuating_record_stands_for_an_index_until_the_other_runs() {
        let instance =
            InstanceKey { instance_guid: 1, cell: Incarnation { node: NodeId(1), boot: 1, nonce: 0 } };
        let net = Arc::new(NetInfo { address: "10.0.0.1".into(), ..NetInfo::default() });
        let running = InstancePhase::Running { instance, net, stopping: None };
        let cases = [
            (InstancePhase::unclaimed(), Presence::Evacuating),
            (InstancePhase::Claimed { instance, stopping: None }, Presence::Evacuating),
            (running.clone(), Presence::Ordinary),
            (InstancePhase::Crashed, Presence::Evacuating),
        ];
        for (phase, expected) in cases {
            let instance = Some(record(phase));
            let alone = Group { instance: instance.clone(), evacuating: None };
            assert_eq!(alone.resolved(None).map(|found| found.0), Some(Presence::Ordinary));
            let both = Group { instance, evacuating: Some(record(running.clone())) };
            assert_eq!(both.resolved(None).map(|found| found.0), Some(expected), "{both:?}");
            assert_eq!(both.resolved(Some("d")), both.resolved(None));
            assert_eq!(both.resolved(Some("other")), None);
        }
        let evacuating = Group { instance: None, evacuating: Some(record(running)) };
        assert_eq!(evacuating.resolved(None).map(|found| found.0), Some(Presence::Evacuating));
    }
}
