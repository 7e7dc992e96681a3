//! The work of one machine, cut out of State.
//!
//! The actors that run instances, tasks and placed tries read only an [`Assignment`], and write only
//! [`HostReport`]s. So they work the same on a server, which has State, and on a worker, which must not see the work
//! of others.
//!
//! * `instances`, `tries`: the parts of an assignment. `difference`: its changes, as a worker receives them.
//! * `changed`: the workers whose assignments differ between two states.
//! * `report`: the reports, and the commands that they become.

mod changed;
mod difference;
mod instances;
mod report;
mod tries;

use std::{collections::BTreeSet, sync::Arc};

use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

pub use self::{
    changed::{changed, changed_networks},
    difference::Difference,
    instances::{Address, AssignedInstance, DesiredState},
    report::{ForeignReport, HostReport, REPORT_BYTES_MAX},
    tries::{AssignedJob, AssignedTry, JobInput},
};
use crate::{
    blobs::{ImageId, image_users},
    forwarding,
    ids::{Incarnation, JobId, NodeId, RequestId},
    machine::{encoding, state::State, versions},
    processes::{
        lrp::{
            guid::{Guid, ProcessGuid},
            network::{self, Members},
            network_policy::{self, NetworkPolicy},
            sandbox::Sandbox,
            version::Program,
        },
        task::Task,
        volumes::{Volume, VolumeName},
    },
    requests::placement::adoption::Adoption,
    secrets::SecretName,
};

/// The members of container networks, by the names of the networks.
pub type Networks = OrdMap<Arc<str>, Arc<Members>>;

/// Everything that one incarnation has to run. Cheap to clone.
///
/// It has [added fields](encoding::added), so only [`encoding`] can encode it, inside an enum.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    /// The log index of the state that it comes from.
    pub index: u64,
    #[serde(rename = "standing")]
    pub status: IncarnationStatus,
    /// The name of the machine, for its jobs.
    pub name: Arc<str>,
    /// By the guid of the instance; without idle ones.
    pub instances: OrdMap<u128, Arc<AssignedInstance>>,
    /// The programs of the instances that need not stop, by LRP and version.
    pub programs: OrdMap<(ProcessGuid, u32), Program>,
    pub tasks: OrdMap<Guid, Arc<Task>>,
    /// Only placed tries. The owner of a request finds its other tries in State.
    pub tries: OrdMap<(RequestId, JobId), Arc<AssignedTry>>,
    /// The requests whose workspaces the machine has to keep.
    pub workspaces: BTreeSet<RequestId>,
    /// Also those of other nodes, during a transfer.
    pub volumes: OrdMap<VolumeName, Volume>,
    /// The networks that the work of a worker joins, also without members. Empty for a server, which reads all from State.
    pub networks: Networks,
    /// `None` for a server, as its networks are. Since version 7.
    #[serde(default, skip_serializing_if = "encoding::added::is_unset", with = "encoding::added")]
    pub policy: Option<Arc<NetworkPolicy>>,
    /// The setting `log_collector`. Since version 7.
    #[serde(default, skip_serializing_if = "encoding::added::is_unset", with = "encoding::added")]
    pub log_collector: Option<Arc<str>>,
}

/// What the cluster knows about an incarnation.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IncarnationStatus {
    /// It is the newest incarnation of its node, and not lost.
    pub is_admitted: bool,
    /// It was declared lost. The node needs a new incarnation.
    pub is_lost: bool,
    /// It has announced its cell.
    pub is_cell: bool,
    /// It has left its instances and tasks to the next incarnation.
    pub is_away: bool,
    #[serde(default, skip_serializing_if = "encoding::added::is_unset", with = "encoding::added")]
    pub adoption: Option<Adoption>,
    /// Whether its new containers get TLS and a filter. Since version 7.
    #[serde(default, skip_serializing_if = "encoding::added::is_unset", with = "encoding::added")]
    pub has_private_network: bool,
}

impl IncarnationStatus {
    pub fn of(state: &State, me: Incarnation) -> Self {
        let record = state.record(me.node).filter(|record| record.incarnation == me);
        Self {
            is_admitted: record.is_some_and(|record| !record.lost),
            is_lost: record.is_some_and(|record| record.lost),
            is_cell: state.lrps.cell_of(me).is_some(),
            is_away: state.lrps.is_away(me),
            adoption: state.adoption(me),
            // A node without a record may be a worker with an old binary, whose admission is not applied here yet.
            has_private_network: record.is_some() && state.allows_on(me.node, versions::V7),
        }
    }
}

impl Assignment {
    pub fn of(state: &State, me: Incarnation) -> Self {
        Self::default().refreshed(state, me)
    }

    /// Returns the same as [`Self::of`], but shares all unchanged parts with `self`, an earlier assignment of the
    /// same incarnation. The cost depends on the amount of work on the machine, not on the size of the cluster.
    pub fn refreshed(&self, state: &State, me: Incarnation) -> Self {
        let mut current = self.clone();
        current.refresh_cell(state, me);
        current.refresh_rest(state, me);
        current
    }

    /// As [`Self::refreshed`], for a caller who knows that no LRP, task, label or cluster version has changed.
    pub fn refreshed_without_cell(&self, state: &State, me: Incarnation) -> Self {
        let mut current = self.clone();
        current.refresh_rest(state, me);
        current
    }

    /// Refreshes the instances, their programs, and the tasks.
    fn refresh_cell(&mut self, state: &State, me: Incarnation) {
        let stranded = state
            .lrps
            .stranded_on(me.node)
            .filter(|record| record.actual.instance().is_some_and(|instance| instance.cell == me));
        let instances =
            state.lrps.on_cell(me).chain(stranded).filter_map(|record| AssignedInstance::of(state, record));
        replace_entries(&mut self.instances, instances.map(|(guid, assigned)| (guid, Arc::new(assigned))));

        // Stopping instances get no program: their LRP may be gone, and a new one may have its guid.
        let running = self.instances.values().filter(|assigned| assigned.desired != DesiredState::End);
        let upcoming = self
            .instances
            .values()
            .filter_map(|assigned| Some((assigned.key.guid.clone(), assigned.upcoming?)));
        let versions: BTreeSet<_> = running.map(|assigned| assigned.program_key()).chain(upcoming).collect();
        let with_program = |(guid, version): (ProcessGuid, u32)| {
            let program = state.lrps.program(&guid, version)?;
            Some(((guid, version), program))
        };
        replace_entries(&mut self.programs, versions.into_iter().filter_map(with_program));

        replace_entries(
            &mut self.tasks,
            state.tasks.on_cell(me).map(|task| (task.guid.clone(), task.clone())),
        );
    }

    /// Refreshes everything except the instances, their programs, and the tasks.
    fn refresh_rest(&mut self, state: &State, me: Incarnation) {
        self.index = state.index();
        self.status = IncarnationStatus::of(state, me);
        self.name = state.name(me.node);
        // A node without a record may be a worker with an old binary, whose admission is not applied here yet.
        let can_forward = state.record(me.node).is_some() && state.allows_on(me.node, versions::V7);
        self.log_collector = if can_forward { state.settings.log_collector().cloned() } else { None };

        let previous_tries = self.tries.clone();
        let tries = state.placed_under(me).map(|running| {
            let key = (running.id.request, running.id.job);
            (key, AssignedTry::refreshed(previous_tries.get(&key), state, &running))
        });
        replace_entries(&mut self.tries, tries);

        self.workspaces = state.workspaces_of(me).collect();
        let volumes = state.volumes.assigned_to(me.node);
        replace_entries(&mut self.volumes, volumes.map(|(name, volume)| (name.clone(), *volume)));

        // A server reads the networks and their policy from State.
        if state.is_worker(me.node) {
            self.refresh_networks(state, me.node);
        } else {
            self.networks.clear();
            self.policy = None;
        }
    }

    /// Refreshes the members of the networks that the work of a worker joins, and its network policy.
    fn refresh_networks(&mut self, state: &State, me: NodeId) {
        let of_instances_and_tasks =
            self.sandboxes().flat_map(Sandbox::networks).map(|(network, _)| network.into());
        let of_tries = self.tries.values().filter_map(|assigned| assigned.job.network.clone());
        let joined: BTreeSet<Arc<str>> = of_instances_and_tasks.chain(of_tries).collect();
        let networks = joined.into_iter().map(|name| {
            let members = network::members_for(state, &name, me);
            (name, Arc::new(members))
        });
        replace_entries(&mut self.networks, networks);
        let policy = network_policy::of(state, me, self);
        if policy.as_ref() != self.policy.as_deref() {
            self.policy = policy.map(Arc::new);
        }
    }

    fn sandboxes(&self) -> impl Iterator<Item = &Sandbox> {
        let of_instances = self.programs.values().map(|program| &program.definition.sandbox);
        of_instances.chain(self.tasks.values().map(|task| &task.definition.sandbox))
    }

    /// Whether any of its work, or the forwarding of its logs, uses a secret. A worker may read no other.
    pub fn has_secret(&self, name: &SecretName) -> bool {
        if self.log_collector.is_some() && name.as_str() == forwarding::HEADERS_SECRET {
            return true;
        }
        let of_instances = self.programs.values().map(|program| program.definition.secret_refs());
        let of_tasks = self.tasks.values().map(|task| task.definition.secret_refs());
        let of_tries = self.tries.values().filter_map(|assigned| assigned.job.secret_refs().cloned());
        of_instances.chain(of_tasks).chain(of_tries).any(|refs| refs.names().any(|used| used == name))
    }

    /// Whether any work in the assignment may need this stored image. A worker may read only such images. A build may
    /// need any image, because only its Dockerfile names its base images.
    pub fn has_image(&self, image: &ImageId) -> bool {
        let of_instances =
            self.programs.values().map(|program| (&program.definition.rootfs, &program.definition.sandbox));
        let of_tasks = self.tasks.values().map(|task| (&task.definition.rootfs, &task.definition.sandbox));
        let named =
            of_instances.chain(of_tasks).flat_map(|(rootfs, sandbox)| image_users::named_by(rootfs, sandbox));
        if named.flatten().any(|named| named == *image) {
            return true;
        }
        let mentions_digest = |job: &AssignedJob| {
            let input = encoding::encode(&job.input);
            image_users::hashes_in(&input).any(|hash| hash == image.sha256)
        };
        self.tries.values().any(|assigned| assigned.job.pushes_images() || mentions_digest(&assigned.job))
    }

    /// A hash of everything but the index.
    pub fn hash(&self) -> u128 {
        xxh3_128(&encoding::encode(&Self { index: 0, ..self.clone() }))
    }
}

/// Gives a map these entries, and no others. Entries that are equal stay, so the map shares them with its
/// earlier versions.
fn replace_entries<K: Ord + Clone, V: Clone + PartialEq>(
    map: &mut OrdMap<K, V>,
    entries: impl Iterator<Item = (K, V)>,
) {
    let mut keys = Vec::new();
    for (key, value) in entries {
        if map.get(&key) != Some(&value) {
            map.insert(key.clone(), value);
        }
        keys.push(key);
    }
    keys.sort_unstable();
    let gone: Vec<K> = map.keys().filter(|key| keys.binary_search(key).is_err()).cloned().collect();
    for key in &gone {
        map.remove(key);
    }
}
