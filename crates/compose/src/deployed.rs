//! The parts of a stack that are in the cluster. Their annotations mark them, so that other LRPs and tasks of
//! the domain are left alone.

use std::collections::{BTreeMap, BTreeSet};

use capstan_client::{
    CallError, Client, Extended, Extras,
    cluster::{ExplainedRecord, LrpManifest, StartCondition, VolumeEntry, VolumeState},
    receptor::{
        ActualLrp, ActualLrpState, DesiredLrp, DesiredLrpCreate, DesiredLrpUpdate, Routes, Task, TaskState,
    },
};
use capstan_model::processes::volumes::instance;
use serde::{Deserialize, Serialize};

use crate::{Error, data, due::Activity};

/// The annotation that marks a deployed process as a service of a compose stack. It is stored, so its fields never
/// change their meaning.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marker {
    #[serde(rename = "compose_service")]
    pub service: String,
    /// The services that must stop after it.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) depends_on: BTreeSet<String>,
    /// The tasks that have succeeded for it, by service. The cluster forgets a task soon after its end.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) tasks: BTreeMap<String, TaskVersion>,
    /// Those of `depends_on` that must be healthy before it starts.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) healthy: BTreeSet<String>,
    /// Those that it waits for in the same way, but does not require.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) healthy_if_possible: BTreeSet<String>,
    /// Those of `depends_on` whose restart restarts it.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) follows: BTreeSet<String>,
    /// The number of its instances before `stop`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) stopped: Option<i64>,
    /// The images with digests that `pull` has found for the next `up`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) pulled: BTreeSet<String>,
    /// Whether the stack keeps the one network that 0.3.0 gave it, although its file has several.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) one_network: bool,
    /// Whether a `run` has put other local files into one of its volumes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_other_files: bool,
    /// Whether it belongs to a `run`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) one_off: bool,
    /// Whether it belongs to a copy that `restore --as` has made, which gets no backups.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) rehearsal: bool,
}

/// Identifies the image and the manifest with which a task has succeeded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TaskVersion {
    /// With the digest.
    pub(crate) rootfs: String,
    /// Of the manifest; empty if the task must run again.
    pub(crate) sha256: String,
}

/// The LRP of a service, as the cluster has it.
#[derive(Debug, Clone)]
pub struct DeployedLrp {
    pub marker: Marker,
    pub lrp: DesiredLrpCreate,
    /// Whether it has a manifest of 0.3.0.
    pub(crate) is_classic: bool,
    pub(crate) extras: Extras,
}

/// Changes the marker of an LRP and its number of instances, which restarts nothing. It never undoes a concurrent change.
pub(crate) async fn edit_lrp(
    client: &Client,
    guid: &str,
    mut edit: impl FnMut(&mut Marker, &mut i64),
) -> Result<(), CallError> {
    edit_lrp_with_routes(client, guid, |marker, count, _| edit(marker, count)).await
}

/// As [`edit_lrp`], but the edit may also remove routes. It starts again if the LRP has changed since it was read.
pub(crate) async fn edit_lrp_with_routes(
    client: &Client,
    guid: &str,
    mut edit: impl FnMut(&mut Marker, &mut i64, &mut Routes),
) -> Result<(), CallError> {
    loop {
        let current = client.desired_lrp(guid).await?;
        let Some(old_marker) = Marker::of(&current.manifest.annotation) else { return Ok(()) };
        let mut marker = old_marker.clone();
        let mut count = current.manifest.instances;
        let mut routes = current.manifest.routes.clone();
        edit(&mut marker, &mut count, &mut routes);

        // Send the routes and the count only if they have changed. An edit may only remove routes, so count them.
        let routes = if routes.len() == current.manifest.routes.len() { None } else { Some(routes) };
        // The undo of a release restores only the counts that the release has sent. A stopped service keeps its count in
        // the marker, so a change there must send the count too.
        let keeps_count = count == current.manifest.instances && marker.stopped == old_marker.stopped;
        let instances = if keeps_count { None } else { Some(count) };
        if marker == old_marker && instances.is_none() && routes.is_none() {
            return Ok(());
        }
        let update = DesiredLrpUpdate { instances, annotation: Some(marker.annotation()), routes };
        match client.update_unchanged_lrp(&current, &update).await {
            // The LRP has changed since it was read.
            Err(error) if error.status() == Some(412) => {}
            updated => return updated,
        }
    }
}

/// Returns the newest instance volume of each index of an LRP, if an instance has used it. The cluster numbers the
/// volumes of an index upwards.
pub fn used_instance_volumes<'a>(
    lrp: &DesiredLrpCreate,
    extras: &Extras,
    all: &'a [VolumeEntry],
) -> Vec<&'a VolumeEntry> {
    if data::instance_volume_paths(lrp, extras).next().is_none() {
        return Vec::new();
    }
    let mut own = Vec::new();
    for volume in all {
        let Some(owner) = instance::owner(&volume.name) else { continue };
        // Index 0 counts also while the service is stopped.
        let is_index_wanted = i64::from(owner.index) < lrp.instances.max(1) || lrp.everywhere.is_some();
        if owner.guid.as_str() == lrp.process_guid && is_index_wanted {
            own.push((owner, volume));
        }
    }
    // The map keeps the last volume of each index, which is the newest.
    own.sort_by_key(|(_, volume)| (volume.name.len(), &volume.name));
    BTreeMap::from_iter(own).into_values().filter(|volume| volume.state == VolumeState::Used).collect()
}

/// Whether a service has instances that have neither exited nor failed for good.
pub fn is_running(records: &[ExplainedRecord]) -> bool {
    activity(records) == Activity::Runs
}

pub fn has_given_up(record: &ExplainedRecord) -> bool {
    record.state == ActualLrpState::Crashed && record.restart_at.is_none()
}

pub(crate) fn activity(records: &[ExplainedRecord]) -> Activity {
    if records.iter().all(has_given_up) {
        Activity::Stopped
    } else if records.iter().all(|record| record.idle) {
        Activity::Exited
    } else {
        Activity::Runs
    }
}

impl DeployedLrp {
    /// Whether it has no instances, and no count saved by `stop` that `start` could restore, as after a rename.
    pub(crate) fn is_scaled_to_zero(&self) -> bool {
        self.is_stopped() && self.marker.stopped.is_none()
    }

    /// Returns the command that starts this stopped service. `start` works only if `stop` has saved an instance count.
    pub fn how_to_start(&self) -> String {
        let stack = &self.lrp.domain;
        if self.is_scaled_to_zero() {
            format!("capstan compose up with a file that runs it, or capstan compose -p {stack} rollback")
        } else {
            format!("capstan compose -p {stack} start")
        }
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.lrp.instances == 0 && self.lrp.everywhere.is_none()
    }
}

impl Marker {
    /// The annotation of a container that is not a service.
    pub(crate) fn one_off_annotation(name: String) -> String {
        Self { service: name, one_off: true, ..Self::default() }.annotation()
    }

    /// Clears the hashes of the tasks that `is_stale` selects, so that the next `up` runs them again.
    pub(crate) fn mark_tasks_due(&mut self, is_stale: impl Fn(&String) -> bool) {
        for (_, task) in self.tasks.iter_mut().filter(|(name, _)| is_stale(name)) {
            task.sha256.clear();
        }
    }

    /// Copies the fields that track runtime state, and so are not part of a release, from `present`, the marker of the
    /// deployed LRP. If there is no such LRP, it marks all tasks to run again.
    pub(crate) fn copy_runtime_state_from(&mut self, present: Option<&Self>) {
        let Some(present) = present else { return self.mark_tasks_due(|_| true) };
        self.tasks.clone_from(&present.tasks);
        self.pulled.clone_from(&present.pulled);
        self.has_other_files = present.has_other_files;
    }

    /// Maps each dependency of the service to the condition that it must reach before the service starts.
    pub(crate) fn conditions(&self) -> BTreeMap<String, StartCondition> {
        let condition = |name| match (self.healthy.contains(name), self.healthy_if_possible.contains(name)) {
            (true, _) => StartCondition::Healthy,
            (_, true) => StartCondition::HealthyIfPossible,
            _ => StartCondition::Started,
        };
        self.depends_on.iter().map(|name| (name.clone(), condition(name))).collect()
    }

    pub(crate) fn of(annotation: &str) -> Option<Self> {
        serde_json::from_str(annotation).ok()
    }

    pub(crate) fn annotation(&self) -> String {
        serde_json::json!(self).to_string()
    }
}

pub async fn lrps(client: &Client, project: &str) -> Result<Vec<DeployedLrp>, Error> {
    let deployed = |DesiredLrp { manifest: lrp, extras, .. }| {
        Some(DeployedLrp { marker: Marker::of(&lrp.annotation)?, lrp, is_classic: extras.is_empty(), extras })
    };
    Ok(client.desired_lrps(Some(project)).await?.into_iter().filter_map(deployed).collect())
}

/// Returns the LRPs of the named services, and fails if one is not deployed. Without names, returns all LRPs of the
/// stack except those of `run`.
pub async fn named(client: &Client, project: &str, names: &[String]) -> Result<Vec<DeployedLrp>, Error> {
    let mut selected = lrps(client, project).await?;
    if names.is_empty() {
        selected.retain(|lrp| !lrp.marker.one_off);
        return Ok(selected);
    }
    selected.retain(|lrp| names.contains(&lrp.marker.service));
    for name in names {
        if !selected.iter().any(|lrp| lrp.marker.service == *name) {
            return Err(no_service(project, name));
        }
    }
    Ok(selected)
}

pub fn no_service(project: &str, name: &str) -> Error {
    Error::refused(format!("{project} runs no service {name}"), format!("capstan compose -p {project} ps"))
}

/// Takes the LRPs that none of the others depends on.
pub(crate) fn take_next_stop_wave(lrps: &mut Vec<DeployedLrp>) -> Vec<DeployedLrp> {
    take_without_dependants(lrps, |lrp| &lrp.marker)
}

/// The manifests of services with their markers, each after its dependencies.
pub(crate) fn in_start_order(manifests: Vec<Extended<LrpManifest>>) -> Vec<(Marker, Extended<LrpManifest>)> {
    let marked =
        manifests.into_iter().filter_map(|manifest| Some((Marker::of(&manifest.lrp.annotation)?, manifest)));
    let mut waiting = Vec::from_iter(marked);
    let mut ordered = Vec::new();
    while !waiting.is_empty() {
        // These start after all that are still waiting, and before those that were taken earlier.
        let wave = take_without_dependants(&mut waiting, |(marker, _)| marker);
        ordered.splice(..0, wave);
    }
    ordered
}

/// Removes and returns the services that no other service depends on. If there are none, it takes all services.
fn take_without_dependants<T>(services: &mut Vec<T>, marker: fn(&T) -> &Marker) -> Vec<T> {
    let needed: BTreeSet<String> =
        services.iter().flat_map(|service| marker(service).depends_on.clone()).collect();
    let has_no_dependant = |service: &T| !needed.contains(&marker(service).service);
    // Markers of different runs of `up` can form a cycle. Take all services then, so that callers make progress.
    let is_cycle = !services.iter().any(has_no_dependant);
    services.extract_if(.., |service| is_cycle || has_no_dependant(service)).collect()
}

/// The instances of a stack's removed LRPs, which are still stopping.
pub(crate) async fn instances_of_removed_lrps(
    client: &Client,
    project: &str,
) -> Result<Vec<ActualLrp>, Error> {
    let mut instances = client.actual_lrps(Some(project)).await?;
    let desired = client.desired_lrps(Some(project)).await?;
    let desired = BTreeSet::from_iter(desired.iter().map(|lrp| &lrp.manifest.process_guid));
    instances.retain(|instance| !desired.contains(&instance.process_guid));
    Ok(instances)
}

/// The tasks, each with the name of its service.
pub async fn tasks(client: &Client, project: &str) -> Result<Vec<(String, Task)>, Error> {
    let all = client.tasks(Some(project)).await?.into_iter();
    Ok(all.filter_map(|task| Some((Marker::of(&task.manifest.annotation)?.service, task))).collect())
}

pub fn has_ended(task: &Task) -> bool {
    matches!(task.state, TaskState::Completed | TaskState::Resolving)
}
