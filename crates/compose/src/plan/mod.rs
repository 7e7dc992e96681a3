//! Compares a stack with the cluster. Nothing here changes the cluster.

mod options;
pub(crate) mod planner;
mod preview;
mod stored;

use std::collections::{BTreeMap, BTreeSet};

use capstan_client::{
    Client, ReadOptions,
    cluster::{LrpPlan, SecretEntry, VolumeState},
    words::escape,
};
use capstan_model::machine::versions;

use self::planner::{Planner, digests};
pub use self::{
    options::UpOptions,
    preview::{PlannedService, Preview, preview},
};
use crate::{
    Error, Observer,
    builds::Uploads,
    classic,
    convert::{Project, Service},
    deployed::{DeployedLrp, activity},
    due::{self, Activity, Decisions, Demand, ServiceAction, ServiceFacts},
    files,
    finding::Findings,
    load::Selection,
    ownership,
    place::{Placement, place},
    record::ExistingData,
    survey::Survey,
};

/// The first stage: the files of a stack as manifests, without errors.
pub(crate) struct LoadedStack<'a> {
    options: &'a UpOptions,
    selection: Selection,
    project: Project,
    /// The services that the options select.
    selected: BTreeSet<String>,
    /// Whether the cluster knows only the manifests of 0.3.0.
    is_before_v5: bool,
}

/// The second stage: the changes that `up` or `rollback` would make.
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
    /// The deployed services that stop first, and give up their hosts.
    pub(crate) stops: BTreeSet<String>,
    /// Those that are removed after the success of all others.
    pub(crate) removals: BTreeSet<String>,
    pub(crate) uploads: Uploads,
    facts: BTreeMap<String, ServiceFacts>,
}

impl<'a> LoadedStack<'a> {
    /// Reads the compose files, selects the services, and checks that the caller may deploy them. Reports all findings.
    pub(crate) async fn load(
        options: &'a UpOptions,
        selection: &Selection,
        client: &Client,
        observer: &mut dyn Observer,
    ) -> Result<Self, Error> {
        // A failure of this call is returned only further down, so that errors in the files are reported first.
        let is_before_v5 = client.cluster_status().await.map(|status| status.version < Some(versions::V5));
        let existing = if matches!(is_before_v5, Ok(false)) {
            ExistingData::read(client).await?
        } else {
            ExistingData::default()
        };
        let selection = Selection { named: options.services.clone(), existing, ..selection.clone() };
        let mut project = files::read_project(&selection, matches!(is_before_v5, Ok(true)), observer)?;
        let selected = options.select(&mut project)?;
        let is_before_v5 = is_before_v5?;
        if !is_before_v5 {
            let services =
                project.services.iter().filter(|service| selected.contains(&service.name)).collect();
            ownership::check(&project, services, client, observer).await?;
        }
        Ok(Self { options, selection, project, selected, is_before_v5 })
    }

    /// Places the services, builds their images, and decides the action for each. Reports the problems that only the
    /// cluster can find.
    pub(crate) async fn plan(
        mut self,
        client: &Client,
        observer: &mut dyn Observer,
    ) -> Result<ProjectPlan, Error> {
        let options = self.options;
        let findings = Findings::default();
        let survey = Survey::read(client, &self.project.name, &self.selection.existing).await?;
        if survey.version < versions::V7 {
            for service in &mut self.project.services {
                service.remove_open_marks();
            }
        }
        let untouched = options.services_left_untouched(&self.project, &self.selected, &survey);
        let selected = &self.selected - &untouched;
        let mut placement = place(&mut self.project, &survey, &findings);
        let classic = self.classic_form(&survey)?;
        let mut project = self.project;
        let one_network = classic::keep_classic_network(&mut project, &classic);
        drop_unused_volumes_and_secrets(&mut project, &mut placement, &selected);
        let orphans = orphans(&project, &survey);
        let kept_orphans = if options.remove_orphans { &[][..] } else { &orphans[..] };

        let secrets = stored_secrets(&project, client).await?;
        let planner = Planner {
            client,
            survey: &survey,
            placement: &placement,
            new_secrets: new_secrets(&project, &secrets, &findings),
            kept: kept_orphans,
            pull: options.pull,
            needs_room: true,
            digests: if options.pull { BTreeMap::new() } else { digests(&survey.lrps) },
        };
        // After an error about a cell or a volume, plan no service: the cluster would only repeat that error.
        let is_planned = |service: &&mut Service| selected.contains(&service.name) && !findings.has_errors();
        let mut services = Vec::from_iter(project.services.iter_mut().filter(is_planned));
        let uploads = options.images.prepare(&mut services, options.pull, &survey, client, observer).await?;
        let (effects, mut facts) = plan_services(planner, services, &classic, options, &findings).await?;
        for service_facts in facts.values_mut() {
            service_facts.marker.one_network = one_network;
        }
        // Mention the orphans before any error, because the fixed ports that they still hold may have caused it.
        for orphan in kept_orphans {
            let service = escape::line(&orphan.marker.service);
            let state = if orphan.is_stopped() { "is stopped, and" } else { "still runs, but" };
            observer
                .note(format!("{service} {state} is no service of the file; --remove-orphans removes it"));
        }
        findings.report(observer)?;
        if !self.is_before_v5 {
            classic::report_classic_services(&project, one_network, observer);
        }

        let mut plan = ProjectPlan {
            untouched,
            uploads,
            ..ProjectPlan::new(project, placement, survey, effects, facts)
        };
        if options.remove_orphans {
            for orphan in &orphans {
                let is_removed = true;
                plan.plan_stop_or_removal(orphan, is_removed);
            }
        }
        plan.orphans = orphans;
        plan.decide(&secrets);
        Ok(plan)
    }

    /// Returns the stack in its classic form, which is how release 0.3.0 converted it. Returns an empty project unless
    /// some deployed service may stay in that form.
    fn classic_form(&self, survey: &Survey) -> Result<Project, Error> {
        let is_carried_over = |lrp: &DeployedLrp| {
            let has_classic_parts = lrp.is_classic || lrp.marker.one_network;
            has_classic_parts && self.options.demand(&lrp.marker.service) != Demand::Recreated
        };
        if self.is_before_v5 || !survey.lrps.iter().any(is_carried_over) {
            return Ok(Project::default());
        }
        let mut classic = files::classic_project(&self.selection)?;
        self.options.select(&mut classic)?;
        place(&mut classic, survey, &Findings::default());
        Ok(classic)
    }
}

impl ProjectPlan {
    /// Creates a plan that has no decisions yet. [`Self::decide`] makes them.
    fn new(
        project: Project,
        placement: Placement,
        survey: Survey,
        effects: BTreeMap<String, LrpPlan>,
        facts: BTreeMap<String, ServiceFacts>,
    ) -> Self {
        Self {
            untouched: BTreeSet::new(),
            project,
            placement,
            effects,
            decisions: Decisions::default(),
            survey,
            orphans: Vec::new(),
            stops: BTreeSet::new(),
            removals: BTreeSet::new(),
            uploads: Uploads::default(),
            facts,
        }
    }

    /// Plans to stop a deployed service, and to remove it if `is_removed`. A global service, which runs on every node,
    /// cannot be scaled to zero, so it is always removed. It joins `stops`, which run first, only if it has ports or
    /// routes that other services may need.
    fn plan_stop_or_removal(&mut self, outgoing: &DeployedLrp, is_removed: bool) {
        let lrp = &outgoing.lrp;
        let is_global = lrp.everywhere.is_some();
        if !is_global || !lrp.publish.is_empty() || !lrp.routes.is_empty() {
            self.stops.insert(outgoing.marker.service.clone());
        }
        if is_global || is_removed {
            self.removals.insert(outgoing.marker.service.clone());
        }
    }

    /// Decides the action of each service, given the current revisions of the secrets.
    pub(crate) fn decide(&mut self, secrets: &[SecretEntry]) {
        self.decisions = due::decide(&mut self.project.services, &self.facts, secrets);
        // Give both sides of each diff the new marker, so that it does not show up as a change by the user.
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

    /// The LRPs whose containers end.
    pub(crate) fn lrps_to_replace(&self) -> Vec<DeployedLrp> {
        let is_replaced = |name: &String| {
            let action = self.decisions.actions.get(name);
            action.is_some_and(|action| *action != ServiceAction::Keep)
                || self.stops.contains(name)
                || self.removals.contains(name)
        };
        self.survey.lrps.iter().filter(|lrp| is_replaced(&lrp.marker.service)).cloned().collect()
    }

    /// Makes the next [`Self::decide`] restart a service, even if its manifest is unchanged.
    pub(crate) fn recreate(&mut self, guid: &str) {
        let service = self.project.services.iter().find(|service| service.guid() == guid);
        if let Some(facts) = service.and_then(|service| self.facts.get_mut(&service.name)) {
            facts.demand = Demand::Recreated;
        }
    }
}

/// Leaves out the new volumes and the secrets that no selected service uses.
fn drop_unused_volumes_and_secrets(
    project: &mut Project,
    placement: &mut Placement,
    selected: &BTreeSet<String>,
) {
    let mut used_volumes = BTreeSet::new();
    let mut used_secrets = BTreeSet::new();
    for service in project.services.iter().filter(|service| selected.contains(&service.name)) {
        used_volumes.extend(service.volumes());
        used_secrets.extend(service.manifest.lrp.secret_files.values());
    }
    placement.new_volumes.retain(|name, _| used_volumes.contains(name));
    project.secrets.retain(|name, _| used_secrets.contains(name));
}

/// Returns the LRPs whose service has left the file or has become a task. Those of inactive profiles are not orphans.
fn orphans(project: &Project, survey: &Survey) -> Vec<DeployedLrp> {
    let is_wanted = |name: &String| {
        project.inactive.contains(name) || project.service(name).is_ok_and(|service| !service.is_task)
    };
    survey.lrps.iter().filter(|lrp| !is_wanted(&lrp.marker.service)).cloned().collect()
}

/// Completes the manifests, and returns their effects and the facts for [`due::decide`].
async fn plan_services(
    mut planner: Planner<'_>,
    mut services: Vec<&mut Service>,
    classic: &Project,
    options: &UpOptions,
    findings: &Findings,
) -> Result<(BTreeMap<String, LrpPlan>, BTreeMap<String, ServiceFacts>), Error> {
    let survey = planner.survey;
    let mut effects = BTreeMap::new();
    let mut facts = BTreeMap::new();
    // Tasks come last, because a task keeps the form of 0.3.0 while one of its dependants does.
    services.sort_by_key(|service| service.is_task);
    let mut classic_tasks = BTreeSet::new();
    for service in services {
        let name = service.name.clone();
        let deployed = survey.lrp(service.guid());
        let demand = options.demand(&name);
        let is_run_target = demand == Demand::Prepared;

        // The service may keep the manifest of 0.3.0 ("classic") if it has one, and its image is the same.
        let was_classic = deployed.map_or(classic_tasks.contains(&name), |lrp| lrp.is_classic);
        let may_stay_classic = was_classic && demand != Demand::Recreated;
        let has_same_image = |other: &Service| other.manifest.lrp.rootfs == service.manifest.lrp.rootfs;
        let classic = match classic.service(&name) {
            Ok(classic) if may_stay_classic && !classic.has_errors && has_same_image(classic) => {
                Some(classic.clone())
            }
            _ => None,
        };

        let planned = if is_run_target {
            planner.resolve_and_plan(service).await
        } else {
            planner.add(service, classic).await
        };
        let effect = match planned {
            Err(error) if error.is_refusal() => {
                findings.add(service.at.error(error.to_string(), error.next_step()));
                continue;
            }
            other => other?,
        };
        let changes = effect.replaces != Some(effect.version);
        effects.insert(name.clone(), effect);
        if changes && !service.is_task && !is_run_target && service.stored_marker.is_none() {
            note_image_volumes(service, findings);
        }

        // Collect the facts from which `due::decide` chooses the action.
        let marker = deployed.map(|lrp| lrp.marker.clone()).unwrap_or_default();
        if service.manifest.extras.is_empty() {
            classic_tasks.extend(marker.tasks.keys().cloned());
        }
        let wants_instances = service.manifest.own.instances != Some(0);
        let is_used = |name: &String| {
            survey.volumes.iter().any(|volume| volume.name == *name && volume.state != VolumeState::New)
        };
        let has_new_volume = wants_instances && !service.volumes().all(is_used);
        let activity = match survey.records.get(service.guid()) {
            Some(records) if wants_instances => activity(records),
            _ => Activity::Runs,
        };
        facts.insert(name, ServiceFacts { marker, changes, demand, has_new_volume, activity });
    }
    Ok((effects, facts))
}

/// Adds a note that says when the data in the `VOLUME` paths of the service's image is lost, if it has such paths.
fn note_image_volumes(service: &Service, findings: &Findings) {
    let lrp = &service.manifest.lrp;
    let paths = service.manifest.extras.kept_paths(&lrp.volumes, lrp.container.as_ref()).join(", ");
    let can_move = lrp.cell.is_empty() && service.volumes().next().is_none();
    let when_lost = if can_move {
        "after down, or if it moves because its node is drained, or stays away for minutes"
    } else {
        "after down, or if you move it to another node"
    };
    if !paths.is_empty() {
        findings.add(service.at.note(format!(
            "each instance keeps the image's VOLUME {paths} through crashes and updates. It starts empty {when_lost}; \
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

/// Returns the secrets of the stack that the cluster lacks, and reports the external ones among them.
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
