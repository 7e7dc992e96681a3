//! Completes manifests with the cluster's help: it resolves their tags, and finds their effects.

use std::collections::{BTreeMap, BTreeSet};

use capstan_client::{
    CallError, Client, Image,
    cluster::{LrpManifest, LrpPlan, OwnMembers},
    receptor::DesiredLrpCreate,
};

use crate::{
    ANY_VERSION, Error,
    convert::{Service, fixed_ports},
    deployed::DeployedLrp,
    place::Placement,
    survey::Survey,
};

/// Maps each image tag that the deployed stack uses to its `rootfs` with a digest.
pub(crate) fn digests(lrps: &[DeployedLrp]) -> BTreeMap<String, String> {
    let task_images = lrps.iter().flat_map(|lrp| lrp.marker.tasks.values()).map(|task| &task.rootfs);
    let lrp_images = lrps.iter().map(|deployed| &deployed.lrp.rootfs);
    let pulled_images = lrps.iter().flat_map(|lrp| &lrp.marker.pulled);
    // For each tag the last one wins, so a pulled image takes precedence.
    let images = task_images.chain(lrp_images).chain(pulled_images);
    images
        .filter(|rootfs| rootfs.contains('@'))
        .filter_map(|rootfs| Some((without_digest(rootfs)?, rootfs.clone())))
        .collect()
}

pub(crate) fn without_digest(rootfs: &str) -> Option<String> {
    Some(Image::from_rootfs(rootfs)?.ok()?.without_digest().rootfs())
}

/// Resolves the service's image tag at the registry, and returns the `rootfs` with the current digest. It plans a
/// minimal manifest, because the full one could get an older digest from a cell.
pub(crate) async fn read_tag(client: &Client, service: &Service) -> Result<String, CallError> {
    let DesiredLrpCreate { process_guid, domain, rootfs, everywhere, .. } = service.manifest.lrp.clone();
    let lrp = DesiredLrpCreate { process_guid, domain, rootfs, everywhere, ..DesiredLrpCreate::default() };
    Ok(client.plan_lrp(&LrpManifest { lrp, own: OwnMembers::default() }, ANY_VERSION).await?.after.lrp.rootfs)
}

/// Resolves the image tags of services, and asks the cluster for the effect of their manifests.
pub(crate) struct Planner<'a> {
    pub(crate) client: &'a Client,
    pub(crate) survey: &'a Survey,
    pub(crate) placement: &'a Placement,
    pub(crate) new_secrets: BTreeSet<String>,
    /// The orphans that stay.
    pub(crate) kept: &'a [DeployedLrp],
    pub(crate) pull: bool,
    /// Whether a service without a cell is an error. It is not in a rollback, whose manifests are fixed, and whose
    /// outgoing services make room.
    pub(crate) needs_room: bool,
    /// Services with one tag get one digest, so that a migration fits its application.
    pub(crate) digests: BTreeMap<String, String>,
}

impl Planner<'_> {
    /// Completes the manifest of `service`, and returns the cluster's plan for it. `classic` is the same service as
    /// release 0.3.0 converted it. That form replaces `service` if it is the one deployed, so that an upgrade restarts
    /// nothing. It also does if only that form finds a cell, as on a worker of 0.3.0.
    pub(crate) async fn add(
        &mut self,
        service: &mut Service,
        classic: Option<Service>,
    ) -> Result<LrpPlan, Error> {
        let mut fallback = None;
        if let Some(mut classic) = classic {
            match self.resolve_and_plan(&mut classic).await {
                Ok(effect) if classic.is_task || effect.replaces == Some(effect.version) => {
                    *service = classic;
                    return self.require_placement(service, effect);
                }
                Ok(effect) if effect.unplaced.is_none() => fallback = Some((classic, effect)),
                Ok(_) => {}
                Err(error) if error.is_refusal() => {}
                Err(failure) => return Err(failure),
            }
        }
        let effect = self.resolve_and_plan(service).await?;
        if effect.unplaced.is_some()
            && let Some((classic, classic_effect)) = fallback
        {
            *service = classic;
            return self.require_placement(service, classic_effect);
        }
        self.require_placement(service, effect)
    }

    /// Returns `effect`, but fails if an instance that needs a cell finds none.
    fn require_placement(&self, service: &Service, effect: LrpPlan) -> Result<LrpPlan, Error> {
        if let Some(index) = effect.unplaced
            && self.needs_room
            && !service.is_task
            && !self.takes_over_a_port(service)
        {
            let text = format!("{}/{index} finds no node: {}", service.guid(), effect.placement_error);
            let next = "capstan cell ls shows the nodes; x-capstan: {node: NAME} chooses one";
            return Err(Error::refused(text, next));
        }
        Ok(effect)
    }

    /// Resolves the image of a service to a digest, and returns the effect of its manifest.
    pub(crate) async fn resolve_and_plan(&mut self, service: &mut Service) -> Result<LrpPlan, Error> {
        let tag = service.manifest.lrp.rootfs.clone();
        if self.pull && !self.digests.contains_key(&tag) {
            self.digests.insert(tag.clone(), read_tag(self.client, service).await?);
        }
        // Without a pull, a deployed service keeps the digest that it has for this tag.
        let deployed_rootfs = match self.survey.lrp(service.guid()) {
            Some(old) if !self.pull => {
                let mut candidates = old.marker.pulled.iter().chain([&old.lrp.rootfs]);
                candidates.find(|rootfs| without_digest(rootfs).as_ref() == Some(&tag))
            }
            _ => None,
        };
        let resolved = deployed_rootfs.or_else(|| self.digests.get(&tag));
        service.manifest.lrp.rootfs.clone_from(resolved.unwrap_or(&tag));

        let effect = self.ask_cluster(service).await?;
        let rootfs = effect.after.lrp.rootfs.clone();
        self.digests.entry(tag).or_insert_with(|| rootfs.clone());
        service.manifest.lrp.rootfs = rootfs;
        service.manifest.extras.image_volumes.clone_from(&effect.after_extras.image_volumes);
        Ok(effect)
    }

    /// Asks the cluster for the effect of a manifest. It leaves out new volumes and secrets, because the cluster
    /// refuses missing ones. A task is planned as an LRP too, to get its digest.
    async fn ask_cluster(&self, service: &Service) -> Result<LrpPlan, Error> {
        let mut probe = service.manifest.clone();
        let real = &service.manifest.lrp;
        probe.lrp.volumes.retain(|mount| !self.placement.new_volumes.contains_key(&mount.name));
        probe.lrp.secret_files.retain(|_, name| !self.new_secrets.contains(name));
        if probe.lrp.volumes != real.volumes {
            probe.lrp.cell = self.placement.cell_of(service).cloned().unwrap_or_default();
        }
        let is_partial = probe.lrp.volumes != real.volumes || probe.lrp.secret_files != real.secret_files;
        if is_partial {
            probe.extras.paths.clear();
        }
        let mut plan = self.client.plan_extended_lrp(&probe, ANY_VERSION).await?;
        if let Some(other) = plan.before.as_ref().filter(|before| before.lrp.domain != real.domain) {
            let text = format!("the LRP {} exists in the domain {}", service.guid(), other.lrp.domain);
            return Err(Error::refused(text, "rename the service, or the stack with -p"));
        }

        // Put back what the probe has left out.
        if is_partial {
            plan.after_extras.paths.clone_from(&service.manifest.extras.paths);
            let after = &mut plan.after.lrp;
            after.volumes = real.volumes.clone();
            after.secret_files = real.secret_files.clone();
            after.cell = real.cell.clone();
            // The probe changes nothing, but the new volumes or secrets need a new version.
            if plan.replaces == Some(plan.version) {
                plan.version += 1;
            }
        }
        Ok(plan)
    }

    /// Whether another service of the stack has one of its fixed ports now, and may give it up.
    fn takes_over_a_port(&self, service: &Service) -> bool {
        let stays = |guid: &str| {
            guid == service.guid() || self.kept.iter().any(|orphan| orphan.lrp.process_guid == guid)
        };
        let others =
            self.survey.lrps.iter().map(|deployed| &deployed.lrp).filter(|lrp| !stays(&lrp.process_guid));
        let mut held_ports = others.flat_map(fixed_ports);
        held_ports.any(|held| fixed_ports(&service.manifest.lrp).any(|port| port.collides_with(&held)))
    }
}
