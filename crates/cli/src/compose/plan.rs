//! `capstan compose plan`: compares a project with the cluster. `up` executes the result.

use std::collections::{BTreeMap, BTreeSet};

use capstan_client::{
    Client, Image, ReadOptions,
    cluster::{LrpPlan, SecretEntry},
};
use capstan_model::lrp::publish::Publish;
use serde_json::json;

use super::{
    convert::{Project, Service},
    deployed::{self, DeployedLrp, Marker},
    due,
    finding::Findings,
    load::Selection,
    place::{Placement, Survey, place},
};
use crate::{
    console::Console,
    failure::{Exit, Failure},
    lrp::apply::{check_room, show_plan},
    options::{CallOptions, Output},
    text::escape,
};

#[derive(Debug, Clone, Copy, clap::Args)]
pub(super) struct Wishes {
    /// Read the tags of the images again; without it, each service keeps its digest
    #[arg(long)]
    pull: bool,
    /// Remove the services that are no longer in the file
    #[arg(long)]
    pub(super) remove_orphans: bool,
}

pub(super) struct ProjectPlan {
    /// With the final manifests.
    pub(super) project: Project,
    pub(super) placement: Placement,
    /// The effect on each LRP, by service.
    pub(super) effects: BTreeMap<String, LrpPlan>,
    /// The services whose tasks must run.
    pub(super) due_tasks: BTreeSet<String>,
    /// The LRPs whose services are no longer in the file.
    pub(super) orphans: Vec<DeployedLrp>,
    /// The deployed markers of the LRPs that keep their versions, by service.
    unchanged: BTreeMap<String, Marker>,
}

impl ProjectPlan {
    /// Finds the due tasks for these revisions of the secrets. `up` repeats this after it has set them.
    pub(super) fn find_due_tasks(&mut self, secrets: &[SecretEntry]) {
        self.due_tasks = due::mark(&mut self.project.services, &self.unchanged, secrets);
        // The marker is no change that people have asked for.
        for service in &self.project.services {
            let Some(effect) = self.effects.get_mut(&service.name) else { continue };
            for manifest in effect.before.iter_mut().chain([&mut effect.after]) {
                manifest.lrp.annotation.clone_from(&service.manifest.lrp.annotation);
            }
        }
    }
}

pub(super) async fn run(
    wishes: Wishes,
    selection: &Selection,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let plan = make(wishes, selection, &options.client()?, console).await?;
    let ProjectPlan { project, placement, effects, due_tasks, orphans, .. } = &plan;
    let secrets: Vec<_> =
        project.secrets.iter().filter_map(|(name, secret)| secret.value.as_ref().and(Some(name))).collect();
    let orphans: Vec<_> = orphans.iter().map(|orphan| &orphan.lrp.process_guid).collect();
    if options.output == Output::Json {
        return Ok(console.json(&json!({
            "project": project.name, "new_volumes": placement.new_volumes, "secrets": secrets,
            "services": effects, "tasks": due_tasks, "orphans": orphans,
        }))?);
    }
    for (volume, cell) in &placement.new_volumes {
        console.line(format!("{volume}: a new volume on {cell}"))?;
    }
    for secret in secrets {
        let effect = "if it differs, up sets it, restarts its services, and runs their tasks again";
        console.line(format!("{secret}: a plan does not compare the value of a secret; {effect}"))?;
    }
    let mut restarting = BTreeSet::new();
    for service in &project.services {
        match effects.get(&service.name) {
            Some(effect) => {
                show_plan(effect, console)?;
                let cause =
                    service.dependencies.iter().find(|on| on.restarts && restarting.contains(&on.service));
                let stays = effect.replaces == Some(effect.version);
                if let Some(cause) = cause.filter(|_| stays) {
                    console.line(format!("  it would restart after {}", cause.service))?;
                }
                if cause.is_some() || !stays {
                    restarting.insert(&service.name);
                }
            }
            None if due_tasks.contains(&service.name) => {
                console.line(format!("{}: the task would run", service.guid()))?;
                restarting.insert(&service.name);
            }
            None => console.line(format!("{}: no change; the task has run", service.guid()))?,
        }
    }
    for orphan in orphans.into_iter().filter(|_| wishes.remove_orphans) {
        console.line(format!("{orphan}: would be removed"))?;
    }
    Ok(())
}

/// Reports all findings about the files, and then all that only the cluster can find. Changes nothing.
pub(super) async fn make(
    wishes: Wishes,
    selection: &Selection,
    client: &Client,
    console: &mut Console,
) -> Result<ProjectPlan, Failure> {
    let mut project = super::read_project(selection, console)?;
    let (cells, volumes, lrps) = (
        client.cell_statuses().await?,
        client.volumes().await?,
        deployed::lrps(client, &project.name).await?,
    );
    let (survey, findings) = (Survey { cells, volumes, lrps }, Findings::default());
    let placement = place(&mut project, &survey, &findings);
    let secrets = stored_secrets(&project, client).await?;
    let new_secrets = new_secrets(&project, &secrets, &findings);
    let is_wanted = |name: &String| {
        project.inactive.contains(name)
            || project.services.iter().any(|service| service.name == *name && !service.is_task)
    };
    let orphans: Vec<_> = survey.lrps.iter().filter(|lrp| !is_wanted(&lrp.marker.service)).cloned().collect();
    let kept = if wishes.remove_orphans { &[][..] } else { &orphans[..] };
    let mut planner = Planner {
        client,
        survey: &survey,
        placement: &placement,
        new_secrets,
        kept,
        pull: wishes.pull,
        digests: if wishes.pull { BTreeMap::new() } else { digests(&survey.lrps) },
        effects: BTreeMap::new(),
        unchanged: BTreeMap::new(),
    };
    // The cluster would only repeat the errors about cells and volumes.
    let services = if findings.has_errors() { &mut [][..] } else { &mut project.services[..] };
    for service in services {
        match planner.add(service).await {
            Err(Failure::Message(message)) if matches!(message.exit, Exit::Refused | Exit::NotFound) => {
                findings.add(service.at.error(message.text, message.next));
            }
            other => other?,
        }
    }
    let Planner { effects, unchanged, .. } = planner;
    // An orphan may explain an error: it keeps its fixed ports.
    for orphan in kept {
        let service = escape::line(&orphan.marker.service);
        console.note(&format!(
            "note: {service} still runs, but is no service of the file; --remove-orphans removes it"
        ))?;
    }
    findings.report(console)?;
    let mut plan =
        ProjectPlan { project, placement, effects, due_tasks: BTreeSet::new(), orphans, unchanged };
    plan.find_due_tasks(&secrets);
    Ok(plan)
}

/// The secrets of the cluster; none if the project uses none.
pub(super) async fn stored_secrets(project: &Project, client: &Client) -> Result<Vec<SecretEntry>, Failure> {
    if project.secrets.is_empty() {
        return Ok(Vec::new());
    }
    Ok(client.secrets(ReadOptions::default()).await?.secrets)
}

fn new_secrets(project: &Project, stored: &[SecretEntry], findings: &Findings) -> BTreeSet<String> {
    let mut missing: BTreeSet<String> = project.secrets.keys().cloned().collect();
    for existing in stored {
        missing.remove(&existing.name);
    }
    for (name, secret) in
        project.secrets.iter().filter(|(name, secret)| secret.value.is_none() && missing.contains(*name))
    {
        let text = format!("the secret {name} is external, but does not exist");
        findings.add(secret.at.error(text, format!("capstan secret put {name}")));
    }
    missing
}

/// The stored `rootfs` of each tag that the project uses.
fn digests(lrps: &[DeployedLrp]) -> BTreeMap<String, String> {
    let of_tasks = lrps.iter().flat_map(|lrp| lrp.marker.tasks.values()).map(|task| &task.rootfs);
    let all = of_tasks.chain(lrps.iter().map(|deployed| &deployed.lrp.rootfs));
    all.filter_map(|rootfs| Some((without_digest(rootfs)?, rootfs.clone()))).collect()
}

fn without_digest(rootfs: &str) -> Option<String> {
    Some(Image::from_rootfs(rootfs)?.ok()?.without_digest().rootfs())
}

/// Completes the manifests, in the order of their dependencies.
struct Planner<'a> {
    client: &'a Client,
    survey: &'a Survey,
    placement: &'a Placement,
    new_secrets: BTreeSet<String>,
    /// The orphans that stay.
    kept: &'a [DeployedLrp],
    pull: bool,
    /// Services with one tag get one digest, so that a migration fits its application.
    digests: BTreeMap<String, String>,
    effects: BTreeMap<String, LrpPlan>,
    unchanged: BTreeMap<String, Marker>,
}

impl Planner<'_> {
    async fn add(&mut self, service: &mut Service) -> Result<(), Failure> {
        let (deployed, lrp) = (self.survey.lrp(service.guid()), &mut service.manifest.lrp);
        let tag = lrp.rootfs.clone();
        let own = deployed.map(|deployed| &deployed.lrp.rootfs);
        let own = own.filter(|own| !self.pull && without_digest(own).as_ref() == Some(&tag));
        lrp.rootfs.clone_from(own.or_else(|| self.digests.get(&tag)).unwrap_or(&tag));

        let effect = self.ask_cluster(service).await?;
        let rootfs = effect.after.lrp.rootfs.clone();
        self.digests.entry(tag).or_insert_with(|| rootfs.clone());
        service.manifest.lrp.rootfs = rootfs;
        if !service.is_task {
            let stays = deployed.filter(|_| effect.replaces == Some(effect.version));
            self.unchanged.extend(stays.map(|deployed| (service.name.clone(), deployed.marker.clone())));
            self.effects.insert(service.name.clone(), effect);
        }
        Ok(())
    }

    /// The cluster refuses a manifest with a missing volume or secret, so it plans one without them. It plans a
    /// task as an LRP too, for the digest.
    async fn ask_cluster(&self, service: &Service) -> Result<LrpPlan, Failure> {
        let (mut probe, real) = (service.manifest.clone(), &service.manifest.lrp);
        probe.lrp.volumes.retain(|mount| !self.placement.new_volumes.contains_key(&mount.name));
        probe.lrp.secret_files.retain(|_, name| !self.new_secrets.contains(name));
        if probe.lrp.volumes != real.volumes {
            probe.lrp.cell = self.placement.cell_of(service).cloned().unwrap_or_default();
        }
        let mut plan = self.client.plan_lrp(&probe, None).await?;
        if let Some(other) = plan.before.as_ref().filter(|before| before.lrp.domain != real.domain) {
            let text = format!("the LRP {} exists in the domain {}", service.guid(), other.lrp.domain);
            return Err(Failure::new(Exit::Refused, text, "rename the service, or the project with -p"));
        }
        if !service.is_task && !self.takes_over_a_port(service) {
            let next = "capstan cell ls shows the cells; x-capstan: {cell: NAME} chooses one";
            check_room(&plan).map_err(|failure| failure.suggesting(next))?;
        }
        if probe.lrp.volumes != real.volumes || probe.lrp.secret_files != real.secret_files {
            let after = &mut plan.after.lrp;
            (after.volumes, after.secret_files, after.cell) =
                (real.volumes.clone(), real.secret_files.clone(), real.cell.clone());
            plan.version += u32::from(plan.replaces == Some(plan.version));
        }
        Ok(plan)
    }

    /// Whether another service of the project has one of its fixed ports now, and may give it up.
    fn takes_over_a_port(&self, service: &Service) -> bool {
        let stays = |guid: &str| {
            guid == service.guid() || self.kept.iter().any(|orphan| orphan.lrp.process_guid == guid)
        };
        let others =
            self.survey.lrps.iter().map(|deployed| &deployed.lrp).filter(|lrp| !stays(&lrp.process_guid));
        let wanted: Vec<Publish> =
            service.manifest.lrp.publish.iter().filter_map(|port| port.parse().ok()).collect();
        let mut held = others.flat_map(|lrp| &lrp.publish).filter_map(|port| port.parse::<Publish>().ok());
        held.any(|held| wanted.iter().any(|port| port.collides_with(&held)))
    }
}
