//! Decides which tasks of a project must run. The [`Marker`] of each LRP lists the tasks that have succeeded
//! for it.

use std::collections::{BTreeMap, BTreeSet};

use capstan_client::{cluster::SecretEntry, receptor::EnvironmentVariable};
use serde_json::json;
use sha2::{Digest, Sha256};

use super::{
    convert::Service,
    deployed::{Marker, TaskVersion},
};

/// A variable of a task whose secrets have changed. It makes a new value of a secret a change of the manifest.
const REVISIONS: &str = "COMPOSE_SECRET_REVISIONS";

/// Sets the annotations of the services, which come in the order of their dependencies, and returns the names
/// of the tasks that must run. `unchanged` has the deployed markers of the LRPs that keep their versions.
pub(super) fn mark(
    services: &mut [Service],
    unchanged: &BTreeMap<String, Marker>,
    secrets: &[SecretEntry],
) -> BTreeSet<String> {
    // What each service adds to the markers of its dependants.
    let mut markers: BTreeMap<String, Marker> = BTreeMap::new();
    let mut due = BTreeSet::new();
    for service in services {
        let mut marker = Marker { service: service.name.clone(), ..Marker::default() };
        for inherited in service.dependencies.iter().filter_map(|on| markers.get(&on.service)) {
            marker.depends_on.extend(inherited.depends_on.clone());
            marker.tasks.extend(inherited.tasks.clone());
        }
        service.manifest.lrp.annotation = marker.annotation();
        if service.is_task {
            set_revisions(service, secrets);
            let sha256 = format!("{:x}", Sha256::digest(json!(service.task()).to_string()));
            let rootfs = service.manifest.lrp.rootfs.clone();
            marker.tasks.insert(service.name.clone(), TaskVersion { rootfs, sha256 });
            service.manifest.lrp.annotation = marker.annotation();
        } else {
            let stays = unchanged.get(&service.name).filter(|_| !has_old_secrets(service, secrets));
            let open = marker
                .tasks
                .iter()
                .filter(|(name, task)| stays.and_then(|done| done.tasks.get(*name)) != Some(*task));
            due.extend(open.map(|(name, _)| name.clone()));
            marker = Marker { depends_on: [service.name.clone()].into(), ..Marker::default() };
        }
        markers.insert(service.name.clone(), marker);
    }
    due
}

/// Whether instances of the service started before one of their secrets got its value.
pub(super) fn has_old_secrets(service: &Service, secrets: &[SecretEntry]) -> bool {
    secrets.iter().flat_map(|secret| &secret.outdated).any(|old| old.process_guid == service.guid())
}

fn set_revisions(task: &mut Service, secrets: &[SecretEntry]) {
    let lrp = &mut task.manifest.lrp;
    let changed: Vec<String> = secrets
        .iter()
        .filter(|secret| secret.revision > 1 && lrp.secret_files.values().any(|name| *name == secret.name))
        .map(|secret| format!("{}={}", secret.name, secret.revision))
        .collect();
    if !changed.is_empty() {
        lrp.env.retain(|variable| variable.name != REVISIONS);
        lrp.env.push(EnvironmentVariable { name: REVISIONS.to_owned(), value: changed.join(",") });
    }
}
