//! Compares a stack with the cluster. `up` executes the result.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use capstan_client::{
    Client, MachineQuery, ReadOptions,
    cluster::{LrpPlan, SecretEntry, VolumeState},
    words::escape,
};
use capstan_model::machine::versions;

use crate::{
    Error, Observer,
    builds::{BuildOptions, Uploads},
    classic,
    convert::{Project, Service},
    deployed::{self, DeployedLrp, activity},
    due::{self, Activity, Decisions, Demand, ServiceAction, ServiceFacts},
    files,
    finding::Findings,
    load::Selection,
    ownership,
    place::{Placement, Survey, place},
    planner::{Planner, digests},
    record::{self, ExistingData},
};

/// The options of `up` and `plan`.
#[derive(Debug, Clone, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are the flags of a command")]
pub struct UpOptions {
    /// Only these, and those that they depend on.
    pub services: Vec<String>,
    pub no_deps: bool,
    pub force_recreate: bool,
    /// Deployed services and their secrets stay as they are.
    pub no_recreate: bool,
    pub pull: bool,
    pub remove_orphans: bool,
    pub scale: Vec<(String, u32)>,
    pub images: BuildOptions,
    /// Lets local files overwrite what programs have written.
    pub replace_data: bool,
    /// Rolls all services back if one fails.
    pub atomic: bool,
    /// For the release.
    pub message: String,
    pub wait_max: Duration,
    /// The request that the new versions name as their author.
    pub request: Option<String>,
    /// Whether the named services only get their manifests, volumes and secrets, as for `run`.
    pub only_prepares: bool,
}

/// What `up` would do.
pub struct Preview {
    pub project: String,
    /// The id and the name of the cell, by volume.
    pub new_volumes: BTreeMap<String, (String, String)>,
    /// Those that the stack sets.
    pub secrets: Vec<String>,
    pub services: Vec<PlannedService>,
    /// The guids of the services that are no longer in the file.
    pub orphans: Vec<String>,
}

/// One service in the preview of `compose up`, with the planned action.
pub struct PlannedService {
    pub name: String,
    pub guid: String,
    /// `None` for a task.
    pub effect: Option<LrpPlan>,
    pub action: ServiceAction,
}

/// The changes that `up` will make to a stack.
pub(crate) struct ProjectPlan {
    /// The selected services that `no_recreate` leaves as they are.
    pub(crate) untouched: BTreeSet<String>,
    /// With the final manifests.
    pub(crate) project: Project,
    pub(crate) placement: Placement,
    /// The effect of each manifest as an LRP, by service.
    pub(crate) effects: BTreeMap<String, LrpPlan>,
    pub(crate) decisions: Decisions,
    pub(crate) survey: Survey,
    /// The LRPs whose services are no longer in the file.
    pub(crate) orphans: Vec<DeployedLrp>,
    pub(crate) uploads: Uploads,
    /// Those that have got another value, once `up` has set them.
    pub(crate) changed_secrets: Vec<String>,
    facts: BTreeMap<String, ServiceFacts>,
}

impl UpOptions {
    fn demand(&self, name: &String) -> Demand {
        match self.services.contains(name) {
            is_named if self.force_recreate && (is_named || self.services.is_empty()) => Demand::Recreated,
            true if self.only_prepares => Demand::Prepared,
            true => Demand::Named,
            false => Demand::Included,
        }
    }

    /// The selected services that `no_recreate` leaves alone: deployed ones, and tasks that have had their turn.
    pub(crate) fn untouched(
        &self,
        project: &Project,
        selected: &BTreeSet<String>,
        survey: &Survey,
    ) -> BTreeSet<String> {
        let is_deployed = |service: &Service| survey.lrp(service.guid()).is_some();
        let mut left = BTreeSet::new();
        // Dependants come first.
        for service in project.services.iter().rev().filter(|_| self.no_recreate) {
            let name = &service.name;
            let is_awaited = project
                .services
                .iter()
                .any(|it| left.contains(&it.name) && it.dependencies.iter().any(|on| on.service == *name));
            let has_run = survey.record.tasks.get(name).is_some_and(|task| task.failure.is_none())
                && service
                    .dependencies
                    .iter()
                    .flat_map(|on| project.service(&on.service))
                    .all(|on| on.is_task || is_deployed(on));
            let is_known = survey.lrps.iter().any(|lrp| lrp.marker.tasks.contains_key(name));
            if is_deployed(service) || service.is_task && (is_awaited || has_run || is_known) {
                left.insert(name.clone());
            }
        }
        left.retain(|name| selected.contains(name) && self.demand(name) != Demand::Prepared);
        left
    }

    /// Sets the numbers of instances, and returns the names of the services to plan.
    pub(crate) fn select(&self, project: &mut Project) -> Result<BTreeSet<String>, Error> {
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
                    return Err(Error::refused(format!("{name} runs once"), "leave out --scale"));
                }
                service.manifest.own.instances = Some((*count).into());
            }
        }
        Ok(selected)
    }
}

impl ProjectPlan {
    /// Decides for these revisions of the secrets. `up` repeats this after it has set them.
    pub(crate) fn decide(&mut self, secrets: &[SecretEntry]) {
        self.decisions = due::decide(&mut self.project.services, &self.facts, secrets);
        // A new marker is not a change that the user asked for.
        for service in &self.project.services {
            let Some(effect) = self.effects.get_mut(&service.name) else { continue };
            for manifest in effect.before.iter_mut().chain([&mut effect.after]) {
                manifest.lrp.annotation.clone_from(&service.manifest.lrp.annotation);
            }
        }
    }

    pub(crate) fn actions(&self) -> impl Iterator<Item = (&Service, &ServiceAction)> {
        self.project
            .services
            .iter()
            .filter_map(|service| Some((service, self.decisions.actions.get(&service.name)?)))
    }

    /// The LRPs whose containers `up` ends.
    pub(crate) fn replaced(&self, options: &UpOptions) -> Vec<DeployedLrp> {
        let replaced = self.actions().filter(|(_, action)| **action != ServiceAction::Keep);
        let replaced = replaced.filter_map(|(service, _)| self.survey.lrp(service.guid()));
        replaced.chain(self.orphans.iter().filter(|_| options.remove_orphans)).cloned().collect()
    }

    /// Makes the next [`Self::decide`] restart a service, even if its manifest is unchanged.
    pub(crate) fn recreate(&mut self, guid: &str) {
        let service = self.project.services.iter().find(|service| service.guid() == guid);
        if let Some(facts) = service.and_then(|service| self.facts.get_mut(&service.name)) {
            facts.demand = Demand::Recreated;
        }
    }
}

/// Changes nothing, and so does not ask the cells what programs have written.
pub async fn preview(
    options: &UpOptions,
    selection: &Selection,
    client: &Client,
    observer: &mut dyn Observer,
) -> Result<Preview, Error> {
    let plan = make(options, selection, client, observer).await?;
    classic::warn_of_loss(client, &plan.replaced(options), observer).await?;
    for risk in plan.hidden_parts(options) {
        observer.warn(plan.describe_hidden(&risk));
    }
    let ProjectPlan { project, placement, effects, survey, orphans, .. } = &plan;
    let services = plan.actions().map(|(service, action)| PlannedService {
        name: service.name.clone(),
        guid: service.guid().to_owned(),
        effect: effects.get(&service.name).filter(|_| !service.is_task).cloned(),
        action: action.clone(),
    });
    Ok(Preview {
        project: project.name.clone(),
        new_volumes: placement
            .new_volumes
            .iter()
            .map(|(name, cell)| (name.clone(), (cell.clone(), survey.name_of(cell))))
            .collect(),
        secrets: project
            .secrets
            .iter()
            .filter(|(_, secret)| secret.value.is_some())
            .map(|(name, _)| name.clone())
            .collect(),
        services: services.collect(),
        orphans: orphans.iter().map(|orphan| orphan.lrp.process_guid.clone()).collect(),
    })
}

/// Reports all findings about the files, and then all that only the cluster can find. Changes nothing.
pub(crate) async fn make(
    options: &UpOptions,
    selection: &Selection,
    client: &Client,
    observer: &mut dyn Observer,
) -> Result<ProjectPlan, Error> {
    let findings = Findings::default();
    let is_old = client.cluster_status().await.map(|status| status.version < Some(versions::V5));
    let existing =
        if matches!(is_old, Ok(false)) { ExistingData::read(client).await? } else { ExistingData::default() };
    let selection = &Selection { named: options.services.clone(), existing, ..selection.clone() };
    let mut project = files::read_project(selection, matches!(is_old, Ok(true)), observer)?;
    let (selected, is_old) = (options.select(&mut project)?, is_old?);
    if !is_old {
        let services = project.services.iter().filter(|service| selected.contains(&service.name)).collect();
        ownership::check(&project, services, client, observer).await?;
    }
    let survey = survey(client, &project.name, &selection.existing).await?;
    let untouched = options.untouched(&project, &selected, &survey);
    let selected = &selected - &untouched;
    let mut placement = place(&mut project, &survey, &findings);
    let is_wanted = |name: &String| {
        project.inactive.contains(name) || project.service(name).is_ok_and(|service| !service.is_task)
    };
    let orphans: Vec<_> = survey.lrps.iter().filter(|lrp| !is_wanted(&lrp.marker.service)).cloned().collect();
    let kept = if options.remove_orphans { &[][..] } else { &orphans[..] };

    let mut classic = Project::default();
    let is_carried_over = |lrp: &DeployedLrp| {
        (lrp.is_classic || lrp.marker.one_network) && options.demand(&lrp.marker.service) != Demand::Recreated
    };
    if !is_old && survey.lrps.iter().any(is_carried_over) {
        classic = files::classic_project(selection)?;
        options.select(&mut classic)?;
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
        pull: options.pull,
        digests: if options.pull { BTreeMap::new() } else { digests(&survey.lrps) },
    };
    // The cluster would only repeat the errors about cells and volumes.
    let services = project
        .services
        .iter_mut()
        .filter(|service| selected.contains(&service.name) && !findings.has_errors());
    let mut services: Vec<&mut Service> = services.collect();
    let uploads = options.images.prepare(&mut services, options.pull, &survey, client, observer).await?;
    let (effects, mut facts) = examine(planner, services, &classic, options, &findings).await?;
    for own in facts.values_mut() {
        own.marker.one_network = one_network;
    }
    // An orphan may explain an error: it keeps its fixed ports.
    for orphan in kept {
        let service = escape::line(&orphan.marker.service);
        observer.note(format!(
            "{service} still runs, but is no service of the file; --remove-orphans removes it"
        ));
    }
    findings.report(observer)?;
    if !is_old {
        classic::explain(&project, one_network, observer);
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
        untouched,
        changed_secrets: Vec::new(),
    };
    plan.decide(&secrets);
    Ok(plan)
}

pub(crate) async fn survey(client: &Client, project: &str, existing: &ExistingData) -> Result<Survey, Error> {
    let (cells, volumes) = (client.cell_statuses().await?, client.volumes().await?);
    let mut lrps = deployed::lrps(client, project).await?;
    lrps.retain(|lrp| !lrp.marker.one_off);
    let mut records = BTreeMap::new();
    for DeployedLrp { lrp, .. } in &lrps {
        records.insert(lrp.process_guid.clone(), client.explain_lrp(&lrp.process_guid).await?.records);
    }
    let machines = client.machines(&MachineQuery::default(), ReadOptions::default()).await?.machines;
    let (version, mut record) = (
        client.cluster_status().await?.version.unwrap_or_default(),
        record::read(client, project).await?.record,
    );
    record::adopt(&mut record, &lrps, existing);
    Ok(Survey { cells, version, record, machines, volumes, lrps, records })
}

/// Completes the manifests, and returns their effects and the facts for [`due::decide`].
async fn examine(
    mut planner: Planner<'_>,
    mut services: Vec<&mut Service>,
    classic: &Project,
    options: &UpOptions,
    findings: &Findings,
) -> Result<(BTreeMap<String, LrpPlan>, BTreeMap<String, ServiceFacts>), Error> {
    let (survey, mut effects, mut facts) = (planner.survey, BTreeMap::new(), BTreeMap::new());
    // A task keeps the form of 0.3.0 while one of its dependants does.
    services.sort_by_key(|service| service.is_task);
    let mut classic_tasks = BTreeSet::new();
    for service in services {
        let (name, deployed) = (service.name.clone(), survey.lrp(service.guid()));
        let demand = options.demand(&name);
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
            Err(error) if error.is_refusal() => {
                findings.add(service.at.error(error.to_string(), error.next_step()));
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
        true => "after down, or if it moves because its cell is drained, or stays away for minutes",
        false => "after down, or if you move it to another cell",
    };
    if !paths.is_empty() {
        findings.add(service.at.note(format!(
            "each instance keeps the image's VOLUME {paths} through crashes and updates. It starts empty {lost}; \
             a named volume prevents that"
        )));
    }
}

/// The secrets of the cluster; none if the stack uses none.
pub(crate) async fn stored_secrets(project: &Project, client: &Client) -> Result<Vec<SecretEntry>, Error> {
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
