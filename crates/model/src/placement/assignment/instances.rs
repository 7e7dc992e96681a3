//! The instances in an assignment.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{
    machine::{encoding::added, state::State, versions},
    processes::lrp::{
        KeyedRecord,
        actual::{ActualKey, InstancePhase, NetInfo, Presence},
        bindings::Bindings,
        guid::ProcessGuid,
        rollout,
    },
};

/// Whether the cluster wants a node to start, keep or stop an instance or a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DesiredState {
    /// It has to run. The cell starts it if needed.
    Run,
    /// It has to keep running. The cell must not start it again.
    Keep,
    /// It has to stop.
    End,
}

/// An instance that the cluster lists on a cell.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignedInstance {
    pub key: ActualKey,
    pub version: u32,
    #[serde(rename = "wish")]
    pub desired: DesiredState,
    /// The address under which the cluster lists it as healthy.
    pub net: Option<Arc<NetInfo>>,
    pub bindings: Option<Arc<Bindings>>,
    /// `stop.after` and `stop.within`, in milliseconds; `None` for an LRP without rules.
    pub stop_ms: Option<(u64, u64)>,
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub address: Address,
    /// Whether the cell stores its output with versions and events, which 0.3.0 cannot read.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub tags_output: bool,
    /// Its crashes in a row. Only with them may the cell restart it in place. Since version 6.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub crash_count: Option<u32>,
    /// The next version, which the cell has to prepare. Since version 6.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub upcoming: Option<u32>,
}

/// The [address](crate::processes::lrp::addresses) of an instance.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Address {
    /// It is in no network, or the cluster gives out no addresses yet.
    #[default]
    None,
    /// The cell has to ask for one before the start.
    Missing,
    Granted(u32),
}

impl AssignedInstance {
    /// The guid of a record's instance, and what its cell has to do for it; `None` if that is nothing.
    pub(super) fn of(
        state: &State,
        KeyedRecord { key, actual, .. }: KeyedRecord<'_>,
    ) -> Option<(u128, Self)> {
        let (instance, desired, net) = match &actual.phase {
            // An idle instance has exited, so its cell has nothing to do for it.
            InstancePhase::Running { stopping: None, .. } if actual.is_idle() => return None,
            InstancePhase::Claimed { instance, stopping: None } => (instance, DesiredState::Run, None),
            InstancePhase::Running { instance, stopping: None, net } => {
                (instance, DesiredState::Keep, Some(net.clone()))
            }
            InstancePhase::Claimed { instance, .. } | InstancePhase::Running { instance, .. } => {
                (instance, DesiredState::End, None)
            }
            InstancePhase::Unclaimed { .. } | InstancePhase::Crashed => return None,
        };

        let lrps = &state.lrps;
        let knows_v5 = state.allows_on(instance.cell.node, versions::V5);
        let knows_v6 = state.allows_on(instance.cell.node, versions::V6);
        let is_ordinary =
            || lrps.group(key).and_then(|group| group.presence_of(*instance)) == Some(Presence::Ordinary);
        let joins_network = || {
            lrps.program(&key.guid, actual.version)
                .is_some_and(|program| program.definition.sandbox.network.is_some())
        };
        let address = match &actual.attachment {
            Some(attachment) if knows_v5 => Address::Granted(attachment.address),
            None if knows_v5 && desired == DesiredState::Run && joins_network() => Address::Missing,
            _ => Address::None,
        };
        let stop_ms = lrps.rollout(key.guid.as_str()).map(|rollout| rollout.rules.stop_ms());
        let upcoming = rollout::version_to_prepare(state, key, actual).filter(|_| is_ordinary());

        let assigned = Self {
            key: key.clone(),
            version: actual.version,
            desired,
            net,
            bindings: actual.bindings.clone(),
            stop_ms,
            address,
            tags_output: knows_v5,
            crash_count: knows_v6.then_some(actual.crash_count),
            upcoming,
        };
        Some((instance.instance_guid, assigned))
    }

    /// Its key in [`super::Assignment::programs`].
    pub fn program_key(&self) -> (ProcessGuid, u32) {
        (self.key.guid.clone(), self.version)
    }

    /// Whether no other cell may run it.
    pub fn is_pinned(&self) -> bool {
        self.bindings.as_ref().is_some_and(|bindings| bindings.is_pinned())
    }
}
