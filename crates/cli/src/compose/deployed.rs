//! The parts of a project that are in the cluster. Their annotations mark them, so that other LRPs and tasks of
//! the domain are left alone.

use std::collections::{BTreeMap, BTreeSet};

use capstan_client::{
    Client,
    receptor::{DesiredLrpCreate, Task, TaskState},
};
use serde::{Deserialize, Serialize};

use crate::failure::Failure;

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
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TaskVersion {
    /// With the digest.
    pub(super) rootfs: String,
    /// Of the manifest.
    pub(super) sha256: String,
}

#[derive(Debug, Clone)]
pub(super) struct DeployedLrp {
    pub(super) marker: Marker,
    pub(super) lrp: DesiredLrpCreate,
}

impl Marker {
    fn of(annotation: &str) -> Option<Self> {
        serde_json::from_str(annotation).ok()
    }

    pub(super) fn annotation(&self) -> String {
        serde_json::json!(self).to_string()
    }
}

pub(super) async fn lrps(client: &Client, project: &str) -> Result<Vec<DeployedLrp>, Failure> {
    let all = client.desired_lrps(Some(project)).await?.into_iter().map(|desired| desired.manifest);
    Ok(all.filter_map(|lrp| Some(DeployedLrp { marker: Marker::of(&lrp.annotation)?, lrp })).collect())
}

/// The tasks, each with the name of its service.
pub(super) async fn tasks(client: &Client, project: &str) -> Result<Vec<(String, Task)>, Failure> {
    let all = client.tasks(Some(project)).await?.into_iter();
    Ok(all.filter_map(|task| Some((Marker::of(&task.manifest.annotation)?.service, task))).collect())
}

pub(super) fn has_ended(task: &Task) -> bool {
    matches!(task.state, TaskState::Completed | TaskState::Resolving)
}
