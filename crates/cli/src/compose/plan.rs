//! `capstan compose plan`: compares a project with the cluster. `up` executes the result.

use std::collections::{BTreeMap, BTreeSet};

use capstan_client::{
    Client, MachineQuery, ReadOptions,
    cluster::{LrpPlan, SecretEntry, VolumeState},
};
use capstan_model::machine::versions;
use serde_json::json;

use super::{
    classic,
    convert::{Project, Service},
    deployed::{self, DeployedLrp},
    due::{self, Activity, Decisions, Demand, ServiceAction, ServiceFacts},
    finding::Findings,
    images::{BuildWishes, Uploads},
    load::Selection,
    place::{Placement, Survey, place},
    planner::{Planner, digests},
    watch::activity,
};
use crate::{
    console::Console,
    failure::{Exit, Failure},
    lrp::apply::show_plan,
    options::{CallOptions, Output},
    text::{escape, quoted},
};

#[derive(Debug, Clone, Default, clap::Args)]
pub(super) struct Wishes {
    /// Only these services, and those that they depend on
    #[arg(value_name = "SERVICE")]
    pub(super) services: Vec<String>,
    /// Leave out the services that they depend on
    #[arg(long)]
    pub(super) no_deps: bool,
    /// Restart the services even if nothing has changed
    #[arg(long)]
    pub(super) force_recreate: bool,
    /// Read the tags of the images again; without it, each service keeps its digest
    #[arg(long)]
    pub(super) pull: bool,
    /// Remove the services that are no longer in the file
    #[arg(long)]
    pub(super) remove_orphans: bool,
    /// Number of instances of a service; may be repeated
    #[arg(long, value_name = "SERVICE=N", value_parser = parse_scale)]
    pub(super) scale: Vec<(String, u32)>,
    #[command(flatten)]
    pub(super) images: BuildWishes,
    /// Whether the named services only get their manifests, volumes and secrets, as for `run`.
    #[arg(skip)]
    pub(super) only_prepares: bool,
    /// The request that the new versions name as their author.
    #[arg(skip)]
    pub(super) request: Option<String>,
}

pub(super) struct ProjectPlan {
    /// With the final manifests.
    pub(super) project: Project,
    pub(super) placement: Placement,
    /// The effect of each manifest as an LRP, by service.
    pub(super) effects: BTreeMap<String, LrpPlan>,
    pub(super) decisions: Decisions,
    pub(super) survey: Survey,
    /// The LRPs whose services are no longer in the file.
    pub(super) orphans: Vec<DeployedLrp>,
    pub(super) uploads: Uploads,
    facts: BTreeMap<String, ServiceFacts>,
}

fn parse_scale(text: &str) -> Result<(String, u32), &'static str> {
    let parsed = text.split_once('=').and_then(|(name, count)| Some((name.to_owned(), count.parse().ok()?)));
    parsed.ok_or("write SERVICE=N, such as web=3")
}

impl Wishes {
    fn demand(&self, name: &String) -> Demand {
        match self.services.contains(name) {
            is_named if self.force_recreate && (is_named || self.services.is_empty()) => Demand::Recreated,
            true if self.only_prepares => Demand::Prepared,
            true => Demand::Named,
            false => Demand::Included,
        }
    }

    /// Sets the numbers of instances, and returns the names of the services to plan.
    fn select(&self, project: &mut Project) -> Result<BTreeSet<String>, Failure> {
        for name in self.services.iter().chain(self.scale.iter().map(|(name, _)| name)) {
            project.service(name)?;
        }
        let mut selected: BTreeSet<String> = self.services.iter().cloned().collect();
        for service in project.services.iter_mut().rev() {
            if self.services.is_empty() {
                selected.insert(service.name.clone());
            } else if !self.no_deps && selected.contains(&service.name) {
                selected.extend(service.dependencies.iter().map(|on| on.service.clone()));
            }
            if let Some((name, count)) = self.scale.iter().rfind(|(name, _)| *name == service.name) {
                if service.is_task {
                    return Err(Failure::new(
                        Exit::Refused,
                        format!("{name} runs once"),
                        "leave out --scale",
                    ));
                }
                service.manifest.own.instances = Some((*count).into());
            }
        }
        Ok(selected)
    }
}

impl ProjectPlan {
    /// Decides for these revisions of the secrets. `up` repeats this after it has set them.
    pub(super) fn decide(&mut self, secrets: &[SecretEntry]) {
        self.decisions = due::decide(&mut self.project.services, &self.facts, secrets);
        // The marker is no change that people have asked for.
        for service in &self.project.services {
            let Some(effect) = self.effects.get_mut(&service.name) else { continue };
            for manifest in effect.before.iter_mut().chain([&mut effect.after]) {
                manifest.lrp.annotation.clone_from(&service.manifest.lrp.annotation);
            }
        }
    }

    pub(super) fn actions(&self) -> impl Iterator<Item = (&Service, &ServiceAction)> {
        self.project
            .services
            .iter()
            .filter_map(|service| Some((service, self.decisions.actions.get(&service.name)?)))
    }

    /// The LRPs whose containers `up` ends.
    pub(super) fn replaced(&self, wishes: &Wishes) -> Vec<DeployedLrp> {
        let replaced = self.actions().filter(|(_, action)| **action != ServiceAction::Keep);
        let replaced = replaced.filter_map(|(service, _)| self.survey.lrp(service.guid()));
        replaced.chain(self.orphans.iter().filter(|_| wishes.remove_orphans)).cloned().collect()
    }

    /// Warns of each `VOLUME` whose data a new manifest leaves behind. Returns whether there is one.
    pub(super) fn warn_of_left_data(&self, console: &mut Console) -> Result<bool, Failure> {
        let mut has_warned = false;
        for (service, _) in self.actions().filter(|(service, _)| !service.is_task) {
            let Some(LrpPlan { before: Some(before), before_extras, .. }) = self.effects.get(&service.name)
            else {
                continue;
            };
            let (old, new, guid) = (&before.lrp, &service.manifest.lrp, service.guid());
            let kept = service.manifest.extras.kept_paths(&new.volumes, new.container.as_ref());
            for path in before_extras.kept_paths(&old.volumes, old.container.as_ref()) {
                if !kept.contains(&path) {
                    console.note(&escape::line(&format!(
                        "warning: {guid} would no longer see its data in the image's VOLUME {path}; \
                         to save it: capstan exec {guid} -- tar -c {} > {guid}.tar",
                        quoted(path)
                    )))?;
                    has_warned = true;
                }
            }
        }
        Ok(has_warned)
    }
}

pub(super) async fn run(
    wishes: &Wishes,
    selection: &Selection,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let client = options.client()?;
    let plan = make(wishes, selection, &client, console).await?;
    classic::warn_of_loss(&client, &plan.replaced(wishes), console).await?;
    plan.warn_of_left_data(console)?;
    let ProjectPlan { project, placement, effects, orphans, .. } = &plan;
    let secrets: Vec<_> =
        project.secrets.iter().filter_map(|(name, secret)| secret.value.as_ref().and(Some(name))).collect();
    let orphans: Vec<_> = orphans.iter().map(|orphan| &orphan.lrp.process_guid).collect();
    if options.output == Output::Json {
        let (mut services, mut tasks, mut restarts) = (BTreeMap::new(), BTreeSet::new(), BTreeSet::new());
        for (Service { name, is_task, .. }, action) in plan.actions() {
            services.extend(effects.get_key_value(name).filter(|_| !is_task));
            tasks.extend((*is_task && *action == ServiceAction::Renew).then_some(name));
            restarts
                .extend(matches!(action, ServiceAction::Start | ServiceAction::Restart(_)).then_some(name));
        }
        return Ok(console.json(&json!({
            "project": project.name, "new_volumes": placement.new_volumes, "secrets": secrets,
            "services": services, "tasks": tasks, "restarts": restarts, "orphans": orphans,
        }))?);
    }
    for (volume, cell) in &placement.new_volumes {
        console.line(format!("{volume}: a new volume on {}", plan.survey.name_of(cell)))?;
    }
    for secret in secrets {
        let effect = "if it differs, up sets it, restarts its services, and runs their tasks again";
        console.line(format!("{secret}: a plan does not compare the value of a secret; {effect}"))?;
    }
    for (service, action) in plan.actions() {
        let guid = service.guid();
        if !service.is_task {
            show_plan(&effects[&service.name], &client, console).await?;
        }
        match action {
            ServiceAction::Keep if service.is_task => {
                console.line(format!("{guid}: no change; the task has run"))?;
            }
            ServiceAction::Renew if service.is_task => console.line(format!("{guid}: the task would run"))?,
            ServiceAction::Restart(reason) => console.line(format!("  it would restart {reason}"))?,
            ServiceAction::Start => console.line("  it would start again")?,
            ServiceAction::Keep | ServiceAction::Renew => {}
        }
    }
    for orphan in orphans.into_iter().filter(|_| wishes.remove_orphans) {
        console.line(format!("{orphan}: would be removed"))?;
    }
    Ok(())
}

/// Reports all findings about the files, and then all that only the cluster can find. Changes nothing.
pub(super) async fn make(
    wishes: &Wishes,
    selection: &Selection,
    client: &Client,
    console: &mut Console,
) -> Result<ProjectPlan, Failure> {
    let (mut wishes, findings) = (wishes.clone(), Findings::default());
    // Docker's `--pull always`.
    if wishes.pull {
        wishes.services.retain(|name| name != "always");
    }
    let selection = &Selection { named: wishes.services.clone(), ..selection.clone() };
    let is_old = client.cluster_status().await.map(|status| status.version < Some(versions::V5));
    let informed = match is_old {
        Ok(false) => Some(super::with_existing_data(selection, client).await?),
        _ => None,
    };
    let selection = informed.as_ref().unwrap_or(selection);
    let mut project = super::read_project(selection, matches!(is_old, Ok(true)), console)?;
    let (selected, is_old) = (wishes.select(&mut project)?, is_old?);
    if !is_old {
        let services = project.services.iter().filter(|service| selected.contains(&service.name)).collect();
        super::ownership::check(&project, services, client, console).await?;
    }
    let survey = survey(client, &project.name).await?;
    let mut placement = place(&mut project, &survey, &findings);
    let is_wanted = |name: &String| {
        project.inactive.contains(name) || project.service(name).is_ok_and(|service| !service.is_task)
    };
    let orphans: Vec<_> = survey.lrps.iter().filter(|lrp| !is_wanted(&lrp.marker.service)).cloned().collect();
    let kept = if wishes.remove_orphans { &[][..] } else { &orphans[..] };

    let mut classic = Project::default();
    let is_carried_over = |lrp: &DeployedLrp| {
        (lrp.is_classic || lrp.marker.one_network) && wishes.demand(&lrp.marker.service) != Demand::Recreated
    };
    if !is_old && survey.lrps.iter().any(is_carried_over) {
        classic = super::classic_project(selection)?;
        wishes.select(&mut classic)?;
        place(&mut classic, &survey, &Findings::default());
    }
    let one_network = classic::keep_network(&mut project, &classic);

    let chosen = || project.services.iter().filter(|service| selected.contains(&service.name));
    placement.new_volumes.retain(|name, _| chosen().flat_map(Service::volumes).any(|used| used == name));
    project.secrets.retain(|name, _| {
        chosen().flat_map(|service| service.manifest.lrp.secret_files.values()).any(|used| used == name)
    });
    let secrets = stored_secrets(&project, client).await?;
    let planner = Planner {
        client,
        survey: &survey,
        placement: &placement,
        new_secrets: new_secrets(&project, &secrets, &findings),
        kept,
        pull: wishes.pull,
        digests: if wishes.pull { BTreeMap::new() } else { digests(&survey.lrps) },
    };
    // The cluster would only repeat the errors about cells and volumes.
    let services = project
        .services
        .iter_mut()
        .filter(|service| selected.contains(&service.name) && !findings.has_errors());
    let mut services: Vec<&mut Service> = services.collect();
    let uploads = wishes.images.prepare(&mut services, wishes.pull, &survey, client, console).await?;
    let (effects, mut facts) = examine(planner, services, &classic, &wishes, &findings).await?;
    for own in facts.values_mut() {
        own.marker.one_network = one_network;
    }
    // An orphan may explain an error: it keeps its fixed ports.
    for orphan in kept {
        let service = escape::line(&orphan.marker.service);
        console.note(&format!(
            "note: {service} still runs, but is no service of the file; --remove-orphans removes it"
        ))?;
    }
    findings.report(console)?;
    if !is_old {
        classic::explain(&project, one_network, console)?;
    }
    let mut plan = ProjectPlan {
        project,
        placement,
        effects,
        decisions: Decisions::default(),
        survey,
        orphans,
        uploads,
        facts,
    };
    plan.decide(&secrets);
    Ok(plan)
}

async fn survey(client: &Client, project: &str) -> Result<Survey, Failure> {
    let (cells, volumes) = (client.cell_statuses().await?, client.volumes().await?);
    let mut lrps = deployed::lrps(client, project).await?;
    lrps.retain(|lrp| !lrp.marker.one_off);
    let mut records = BTreeMap::new();
    for DeployedLrp { lrp, .. } in &lrps {
        records.insert(lrp.process_guid.clone(), client.explain_lrp(&lrp.process_guid).await?.records);
    }
    let machines = client.machines(&MachineQuery::default(), ReadOptions::default()).await?.machines;
    Ok(Survey { cells, machines, volumes, lrps, records })
}

/// Completes the manifests, and returns their effects and the facts for [`due::decide`].
async fn examine(
    mut planner: Planner<'_>,
    mut services: Vec<&mut Service>,
    classic: &Project,
    wishes: &Wishes,
    findings: &Findings,
) -> Result<(BTreeMap<String, LrpPlan>, BTreeMap<String, ServiceFacts>), Failure> {
    let (survey, mut effects, mut facts) = (planner.survey, BTreeMap::new(), BTreeMap::new());
    // A task keeps the form of 0.3.0 while one of its dependants does.
    services.sort_by_key(|service| service.is_task);
    let mut classic_tasks = BTreeSet::new();
    for service in services {
        let (name, deployed) = (service.name.clone(), survey.lrp(service.guid()));
        let demand = wishes.demand(&name);
        let is_prepared = demand == Demand::Prepared;
        let was_classic = deployed.map_or(classic_tasks.contains(&name), |lrp| lrp.is_classic);
        let classic = classic
            .service(&name)
            .ok()
            .filter(|classic| was_classic && !classic.has_errors && demand != Demand::Recreated)
            .filter(|classic| classic.manifest.lrp.rootfs == service.manifest.lrp.rootfs)
            .cloned();
        let planned =
            if is_prepared { planner.complete(service).await } else { planner.add(service, classic).await };
        let effect = match planned {
            Err(Failure::Message(message)) if matches!(message.exit, Exit::Refused | Exit::NotFound) => {
                findings.add(service.at.error(message.text, message.next));
                continue;
            }
            other => other?,
        };
        let changes = effect.replaces != Some(effect.version);
        effects.insert(name.clone(), effect);
        if changes && !service.is_task && !is_prepared {
            note_image_volumes(service, findings);
        }
        let marker = deployed.map(|lrp| lrp.marker.clone()).unwrap_or_default();
        if service.manifest.extras.is_empty() {
            classic_tasks.extend(marker.tasks.keys().cloned());
        }
        let is_wanted = service.manifest.own.instances != Some(0);
        let is_used = |name: &String| {
            survey.volumes.iter().any(|volume| volume.name == *name && volume.state != VolumeState::New)
        };
        let has_new_volume = is_wanted && !service.volumes().all(is_used);
        let records = survey.records.get(service.guid()).filter(|_| is_wanted);
        let activity = records.map_or(Activity::Runs, |records| activity(records));
        facts.insert(name, ServiceFacts { marker, changes, demand, has_new_volume, activity });
    }
    Ok((effects, facts))
}

fn note_image_volumes(service: &Service, findings: &Findings) {
    let lrp = &service.manifest.lrp;
    let paths = service.manifest.extras.kept_paths(&lrp.volumes, lrp.container.as_ref()).join(", ");
    let lost = match lrp.cell.is_empty() && service.volumes().next().is_none() {
        true => "after down, or if it moves because its cell is drained, stopped or lost",
        false => "after down, or if you move it to another cell",
    };
    if !paths.is_empty() {
        findings.add(service.at.note(format!(
            "each instance keeps the image's VOLUME {paths} through crashes and updates. It starts empty {lost}; \
             a named volume prevents that"
        )));
    }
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
