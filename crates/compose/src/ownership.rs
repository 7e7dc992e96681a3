//! Checks a stack against the projects of the cluster, before anything is built or stored.

use std::sync::Arc;

use capstan_client::{CallError, Client, cluster::ProjectEntry};
use capstan_model::auth::projects::{self, ObjectKind, Projects};

use crate::{
    ANY_VERSION, Error, Observer,
    convert::{Project, Service, VolumeKind},
    finding::Findings,
    image::stored_name,
};

/// Reports generated names that belong to another project, and selected services that the caller may not deploy.
pub(crate) async fn check(
    project: &Project,
    selected: Vec<&Service>,
    client: &Client,
    observer: &mut dyn Observer,
) -> Result<(), Error> {
    let projects = projects(client).await?;
    let findings = Findings::default();
    if projects.is_empty() {
        return Ok(());
    }
    check_generated(project, &projects, &findings);
    for service in selected {
        // Plan with a dummy image, only to get permission errors, which the cluster checks first. Later plans would
        // miss them, because they omit the volumes and secrets that the caller cannot see.
        let mut probe = service.manifest.clone();
        let mut image = stored_name(service.guid());
        image.digest = Some(format!("sha256:{:064}", 0));
        probe.lrp.rootfs = image.rootfs();
        probe.extras.paths.clear();
        if let Err(error) = client.plan_extended_lrp(&probe, ANY_VERSION).await
            && error.code() == Some("denied")
        {
            let next = "change the service, choose your project with -p, or ask an admin";
            findings.add(service.at.error(error.to_string(), next));
        }
    }
    findings.report(observer)
}

/// Reports generated names that fall into another project. For example, the service `staging-db` of the stack `shop`
/// would belong to the project `shop-staging`.
pub(crate) fn check_generated(project: &Project, projects: &Projects, findings: &Findings) {
    let stack_owner = projects.owner(&ObjectKind::Domain.named(&project.name));
    let services =
        project.services.iter().map(|service| (ObjectKind::Lrp.named(service.guid()), &service.at));
    let volumes = project
        .volumes
        .iter()
        .filter(|(_, volume)| !matches!(volume.kind, VolumeKind::Named | VolumeKind::External));
    let volumes = volumes.map(|(name, volume)| (ObjectKind::Volume.named(name), &volume.at));
    for (object, at) in services.chain(volumes) {
        if let Some(other) = projects.owner(&object).filter(|owner| Some(*owner) != stack_owner) {
            let text = format!("gets the name {}, which belongs to project {other}", object.name);
            findings.add(at.error(text, "rename it"));
        }
    }
}

/// The projects that the caller may read, without their hosts and sources. Nodes of 0.3.0 have none.
pub async fn projects(client: &Client) -> Result<Projects, CallError> {
    match client.projects().await {
        Err(error) if error.is_not_found() => Ok(Projects::default()),
        listed => Ok(listed?.into_iter().map(with_permissions).collect()),
    }
}

fn with_permissions(entry: ProjectEntry) -> (Arc<str>, projects::Project) {
    let ProjectEntry { name, allow_host, allow_volume_removal, .. } = entry;
    (name.into(), projects::Project { allow_host, allow_volume_removal, ..projects::Project::default() })
}
