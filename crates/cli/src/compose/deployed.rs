//! The parts of a project that are in the cluster. Their annotations mark them, so that other LRPs and tasks of
//! the domain are left alone.

use std::collections::{BTreeMap, BTreeSet};

use capstan_client::{
    Client,
    receptor::{DesiredLrp, DesiredLrpCreate, DesiredLrpUpdate, Task, TaskState},
};
use serde::{Deserialize, Serialize};

use crate::failure::{Exit, Failure};

/// The annotation of a service. It is stored, so its fields never change their meaning.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Marker {
    #[serde(rename = "compose_service")]
    pub(super) service: String,
    /// The services that must stop after it.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) depends_on: BTreeSet<String>,
    /// The tasks that have succeeded for it, by service. The cluster forgets a task soon after its end.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) tasks: BTreeMap<String, TaskVersion>,
    /// Those of `depends_on` that must be healthy before it starts.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) healthy: BTreeSet<String>,
    /// Those of `depends_on` whose restart restarts it.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) follows: BTreeSet<String>,
    /// The number of its instances before `stop`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) stopped: Option<i64>,
    /// The images with digests that `pull` has found for the next `up`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) pulled: BTreeSet<String>,
    /// Whether the project keeps the one network that 0.3.0 gave it, although its file has several.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) one_network: bool,
    /// Whether it belongs to a `run`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) one_off: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TaskVersion {
    /// With the digest.
    pub(super) rootfs: String,
    /// Of the manifest; empty if the task must run again.
    pub(super) sha256: String,
}

#[derive(Debug, Clone)]
pub(super) struct DeployedLrp {
    pub(super) marker: Marker,
    pub(super) lrp: DesiredLrpCreate,
    /// Whether it has a manifest of 0.3.0.
    pub(super) is_classic: bool,
}

/// Where local paths have their data already. A change of the file must not cover that.
#[derive(Debug, Clone, Default)]
pub(super) struct ExistingData {
    pub(super) volumes: BTreeSet<String>,
    /// The files that LRPs copy into their volumes, by guid and path.
    pub(super) copied: BTreeSet<(String, String)>,
    /// Each mounted volume with the projects that mount it, and whose names begin its own.
    pub(super) owners: BTreeSet<(String, String)>,
}

impl ExistingData {
    pub(super) async fn read(client: &Client) -> Result<Self, Failure> {
        let mut found = Self::default();
        for DesiredLrp { manifest: lrp, extras, .. } in client.desired_lrps(None).await? {
            let is_copied = |path: &String| {
                let mut volumes = lrp.volumes.iter().filter(|it| !it.name.is_empty());
                volumes.any(|it| path.starts_with(&format!("{}/", it.path)))
                    && extras.paths.get(path).is_none_or(|options| options.mount.is_empty())
            };
            let paths = lrp.files.into_iter().map(|file| file.path).filter(is_copied);
            found.copied.extend(paths.map(|path| (lrp.process_guid.clone(), path)));
            let own =
                lrp.volumes.into_iter().filter(|mount| mount.name.starts_with(&format!("{}-", lrp.domain)));
            found.owners.extend(own.map(|mount| (mount.name, lrp.domain.clone())));
        }
        Ok(Self { volumes: client.volumes().await?.into_iter().map(|volume| volume.name).collect(), ..found })
    }
}

impl DeployedLrp {
    /// Stores the marker, which restarts nothing, and a new number of instances.
    pub(super) async fn store(&self, client: &Client, instances: Option<i64>) -> Result<(), Failure> {
        let update = DesiredLrpUpdate { instances, annotation: Some(self.marker.annotation()), routes: None };
        Ok(client.update_lrp(&self.lrp.process_guid, &update).await?)
    }
}

impl Marker {
    /// Makes these tasks due, and returns whether it has one of them.
    pub(super) fn forget(&mut self, is_stale: impl Fn(&String) -> bool) -> bool {
        self.tasks.iter_mut().filter(|(name, _)| is_stale(name)).for_each(|(_, task)| task.sha256.clear());
        self.tasks.keys().any(is_stale)
    }

    fn of(annotation: &str) -> Option<Self> {
        serde_json::from_str(annotation).ok()
    }

    pub(super) fn annotation(&self) -> String {
        serde_json::json!(self).to_string()
    }
}

pub(super) async fn lrps(client: &Client, project: &str) -> Result<Vec<DeployedLrp>, Failure> {
    let deployed = |DesiredLrp { manifest: lrp, extras, .. }| {
        Some(DeployedLrp { marker: Marker::of(&lrp.annotation)?, lrp, is_classic: extras.is_empty() })
    };
    Ok(client.desired_lrps(Some(project)).await?.into_iter().filter_map(deployed).collect())
}

/// The LRPs of these services, or of all.
pub(super) async fn named(
    client: &Client,
    project: &str,
    names: &[String],
) -> Result<Vec<DeployedLrp>, Failure> {
    let mut all = lrps(client, project).await?;
    all.retain(|lrp| names.contains(&lrp.marker.service) || (names.is_empty() && !lrp.marker.one_off));
    match names.iter().find(|name| all.iter().all(|lrp| lrp.marker.service != **name)) {
        Some(name) => Err(no_service(project, name)),
        None => Ok(all),
    }
}

pub(super) fn no_service(project: &str, name: &str) -> Failure {
    Failure::new(
        Exit::Refused,
        format!("{project} runs no service {name}"),
        format!("capstan compose -p {project} ps"),
    )
}

/// Takes the LRPs that none of the others depends on.
pub(super) fn next_to_stop(lrps: &mut Vec<DeployedLrp>) -> Vec<DeployedLrp> {
    let needed: BTreeSet<String> = lrps.iter().flat_map(|lrp| lrp.marker.depends_on.clone()).collect();
    let is_free = |lrp: &DeployedLrp| !needed.contains(&lrp.marker.service);
    // Markers of different runs of `up` can form a cycle.
    let is_cycle = !lrps.iter().any(is_free);
    lrps.extract_if(.., |lrp| is_cycle || is_free(lrp)).collect()
}

/// The tasks, each with the name of its service.
pub(super) async fn tasks(client: &Client, project: &str) -> Result<Vec<(String, Task)>, Failure> {
    let all = client.tasks(Some(project)).await?.into_iter();
    Ok(all.filter_map(|task| Some((Marker::of(&task.manifest.annotation)?.service, task))).collect())
}

pub(super) fn has_ended(task: &Task) -> bool {
    matches!(task.state, TaskState::Completed | TaskState::Resolving)
}
