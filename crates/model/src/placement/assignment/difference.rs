//! The changes from one assignment to a later one.

use std::{collections::BTreeSet, sync::Arc};

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use super::{AssignedInstance, AssignedTry, Assignment, DesiredState, IncarnationStatus};
use crate::{
    ids::{JobId, RequestId},
    machine::{
        encoding::added,
        maps::{diff, set_or_remove},
    },
    processes::{
        lrp::{
            guid::{Guid, ProcessGuid},
            network::Members,
            network_policy::NetworkPolicy,
            version::Program,
        },
        task::Task,
        volumes::{Volume, VolumeName},
    },
};

/// New and changed entries of a map. `None` removes one.
type Changes<K, V> = Vec<(K, Option<V>)>;

/// A change of an assignment. Its fields are those of [`Assignment`], and it is encoded in the same way.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Difference {
    /// That of the later assignment.
    pub index: u64,
    #[serde(rename = "standing")]
    status: Option<IncarnationStatus>,
    name: Option<Arc<str>>,
    instances: Changes<u128, Arc<AssignedInstance>>,
    programs: Changes<(ProcessGuid, u32), Program>,
    tasks: Changes<Guid, Arc<Task>>,
    tries: Changes<(RequestId, JobId), Arc<AssignedTry>>,
    workspaces: Option<BTreeSet<RequestId>>,
    volumes: Changes<VolumeName, Volume>,
    networks: Changes<Arc<str>, Arc<Members>>,
    /// A worker never loses its policy within one incarnation.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    policy: Option<Arc<NetworkPolicy>>,
    /// The new value, which is empty if the forwarding ends.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    log_collector: Option<Arc<str>>,
}

impl Difference {
    /// Whether at most the index changes.
    pub fn is_empty(&self) -> bool {
        *self == Self { index: self.index, ..Self::default() }
    }
}

impl Assignment {
    /// The changes from this assignment to a newer one. Skips the parts that both share, so it is cheap after
    /// [`Self::refreshed`].
    pub fn difference(&self, newer: &Self) -> Difference {
        // An empty URL says that the forwarding of logs ends.
        let log_collector = (self.log_collector != newer.log_collector)
            .then(|| newer.log_collector.clone().unwrap_or_default());
        let mut difference = Difference {
            index: newer.index,
            status: (self.status != newer.status).then_some(newer.status),
            name: (self.name != newer.name).then(|| newer.name.clone()),
            instances: changes(&self.instances, &newer.instances),
            programs: changes(&self.programs, &newer.programs),
            tasks: changes(&self.tasks, &newer.tasks),
            tries: changes(&self.tries, &newer.tries),
            workspaces: (self.workspaces != newer.workspaces).then(|| newer.workspaces.clone()),
            volumes: changes(&self.volumes, &newer.volumes),
            networks: changes(&self.networks, &newer.networks),
            policy: if self.policy == newer.policy { None } else { newer.policy.clone() },
            log_collector,
        };
        if mutant!("stop-not-in-difference") {
            difference.instances.retain(|(_, new_value)| {
                new_value.as_ref().is_none_or(|new_value| new_value.desired != DesiredState::End)
            });
            difference.tries.retain(|(_, new_value)| {
                new_value.as_ref().is_none_or(|new_value| !new_value.stop_requested)
            });
        }
        difference
    }

    /// Applies a difference, which turns this assignment into the later one.
    pub fn apply(&mut self, difference: Difference) {
        self.index = difference.index;
        self.status = difference.status.unwrap_or(self.status);
        apply(&mut self.instances, difference.instances);
        apply(&mut self.programs, difference.programs);
        apply(&mut self.tasks, difference.tasks);
        apply(&mut self.tries, difference.tries);
        apply(&mut self.volumes, difference.volumes);
        apply(&mut self.networks, difference.networks);
        self.policy = difference.policy.or(self.policy.take());
        if let Some(url) = difference.log_collector {
            // An empty URL ends the forwarding of logs.
            self.log_collector = Some(url).filter(|url| !url.is_empty());
        }
        if let Some(name) = difference.name {
            self.name = name;
        }
        if let Some(workspaces) = difference.workspaces {
            self.workspaces = workspaces;
        }
    }

    /// The jobs whose tries differ in a later assignment, in order.
    pub fn changed_tries<'a>(&'a self, newer: &'a Self) -> impl Iterator<Item = (RequestId, JobId)> {
        diff(&self.tries, &newer.tries).map(|(key, ..)| *key)
    }
}

fn changes<K: Ord + Clone, V: Clone + PartialEq>(
    before: &OrdMap<K, V>,
    after: &OrdMap<K, V>,
) -> Changes<K, V> {
    diff(before, after).map(|(key, _, new_value)| (key.clone(), new_value.cloned())).collect()
}

fn apply<K: Ord + Clone, V: Clone>(map: &mut OrdMap<K, V>, changes: Changes<K, V>) {
    for (key, new_value) in changes {
        set_or_remove(map, key, new_value);
    }
}
