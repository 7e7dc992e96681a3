//! Turns an approved plan into the steps of a release. Only the record, the secrets and the methods of backups change here.

use std::collections::{BTreeMap, BTreeSet};

use capstan_client::{
    Client,
    cluster::{ComposeRecord, LrpManifest, ReleaseAction, ReleasePlan, ReleaseResult, ReleaseStep},
};
use capstan_model::{ingress::declared::HOSTS, machine::versions};
use serde_json::json;

use crate::{
    Error, Observer, backups, classic,
    consent::ApprovedPlan,
    convert::{Project, Service},
    deployed::Marker,
    due::ServiceAction,
    execute::{self, Manifests},
    plan::{self, ProjectPlan, UpOptions},
    record::{self, ExistingData},
};

/// No stop or copy of a release gets less time, however short the wait of its caller is.
const WAIT_SECS_MIN: u64 = 600;

/// The fourth stage: all that it takes to execute a plan, without the files and without the values of secrets.
pub(crate) struct PreparedRelease {
    pub(crate) stack: String,
    pub(crate) plan: ReleasePlan,
    pub(crate) manifests: Manifests,
    pub(crate) commit: String,
    pub(crate) rollback_to: Option<u32>,
    /// Whether it belongs in the history. Starts and restarts of unchanged services do not.
    pub(crate) is_release: bool,
    /// Those that have got another value.
    pub(crate) changed_secrets: BTreeSet<String>,
}

impl ApprovedPlan {
    /// Stores the record, the secrets and the backup policies, and builds the release. Also returns the stack with its
    /// final manifests.
    pub(crate) async fn prepare(
        self,
        options: &UpOptions,
        client: &Client,
        observer: &mut dyn Observer,
    ) -> Result<(PreparedRelease, Project), Error> {
        let Self { mut plan, conflicts, copies } = self;
        // A killed command must leave no volume without an owner, so the record claims them before they exist.
        let existing = ExistingData::read(client).await?;
        let declared =
            record::update(client, &plan.project.name, options.request.as_deref(), |stack_state| {
                plan.add_to_record(&mut stack_state.record, &existing);
            });
        match declared.await {
            // A full state is only a warning here, because a rollback must still work. Other releases fail later.
            Err(error) if error.code() == Some("state_full") => {
                observer.warn(format!("cannot update the record of the stack: {error}"));
            }
            declared => drop(declared?),
        }
        let changed_secrets = plan.set_secrets(options, client, observer).await?;
        if plan.survey.version >= versions::V7 {
            backups::store_policies(&plan.project, client).await?;
        }
        plan.announce(observer);

        let mut release_plan = ReleasePlan::default();
        release_plan.stale_tasks.clone_from(&plan.decisions.fresh);
        release_plan.stops.clone_from(&plan.stops);
        release_plan.new_volumes.clone_from(&plan.placement.new_volumes);
        release_plan.steps = plan.steps(options)?;
        for step in &mut release_plan.steps {
            let step_copies =
                copies.iter().filter(|risk| risk.lrp.process_guid == step.guid && risk.part.has_files());
            step.copies = step_copies.map(|risk| risk.part.mount.clone()).collect();
        }
        release_plan.removals.clone_from(&plan.removals);
        release_plan.wait_secs = options.wait_max.as_secs().max(WAIT_SECS_MIN);
        for risk in conflicts {
            let service = plan
                .actions()
                .find(|(service, _)| service.guid() == risk.lrp.process_guid)
                .map(|(service, _)| service.name.clone());
            release_plan.replaced_data.entry(service.unwrap_or_default()).or_default().push(risk.part.mount);
        }
        let deployed =
            plan.actions().filter(|(service, action)| !service.is_task || **action != ServiceAction::Keep);
        let manifests =
            deployed.map(|(service, _)| (service.name.clone(), service.manifest.clone())).collect();
        let is_release =
            !options.only_prepares && (!changed_secrets.is_empty() || plan.needs_new_release(options));
        let release = PreparedRelease {
            stack: plan.project.name.clone(),
            plan: release_plan,
            manifests,
            commit: plan.project.commit.clone(),
            rollback_to: None,
            is_release,
            changed_secrets,
        };
        Ok((release, plan.project))
    }
}

impl ProjectPlan {
    /// Adds the volumes and services of the plan to the record, and drops the kept builds that it replaces.
    fn add_to_record(&self, record: &mut ComposeRecord, existing: &ExistingData) {
        record::add_deployed_state(record, &self.survey.lrps, existing);
        for service in self.project.services.iter().filter(|service| self.effects.contains_key(&service.name))
        {
            record::declare_volumes(record, &self.project, service, existing);
            let is_deployed = self.survey.lrp(service.guid()).is_some();
            if !is_deployed || self.decisions.actions.contains_key(&service.name) {
                record::declare_service(record, service, is_deployed);
            }
        }
        for (service, _) in self.actions() {
            if let Some(build) = &service.build {
                let rootfs = &service.manifest.lrp.rootfs;
                record.builds.retain(|name, kept| *name != build.name.repository || kept.rootfs == *rootfs);
            }
        }
    }

    /// Stores the secrets of the stack, and decides the actions again, because a new value restarts further services.
    /// Returns the names of the changed secrets.
    async fn set_secrets(
        &mut self,
        options: &UpOptions,
        client: &Client,
        observer: &mut dyn Observer,
    ) -> Result<BTreeSet<String>, Error> {
        let confirmed = self.lrps_to_replace();
        let stored = plan::stored_secrets(&self.project, client).await?;
        for (name, secret) in &self.project.secrets {
            let stays = options.no_recreate && stored.iter().any(|entry| entry.name == *name);
            if !stays && let Some(value) = &secret.value {
                client.put_secret_if_changed(name, value.clone()).await?;
            }
        }

        // Ask about data loss only for the services that the new values add to those already confirmed.
        let updated = plan::stored_secrets(&self.project, client).await?;
        self.decide(&updated);
        let mut unconfirmed = self.lrps_to_replace();
        let is_confirmed = |service: &str| confirmed.iter().any(|lrp| lrp.marker.service == service);
        unconfirmed.retain(|lrp| !is_confirmed(&lrp.marker.service));
        classic::confirm_loss(client, &unconfirmed, observer).await?;

        let mut changed = BTreeSet::new();
        for old in stored {
            let has_new_revision =
                updated.iter().any(|new| new.name == old.name && new.revision != old.revision);
            if has_new_revision && self.project.secrets.contains_key(&old.name) {
                changed.insert(old.name);
            }
        }
        Ok(changed)
    }

    /// Prints the services that are pinned to each node, and the tasks that do not run again.
    fn announce(&self, observer: &mut dyn Observer) {
        let mut pinned = BTreeMap::<&str, Vec<&str>>::new();
        for (service, _) in self.actions() {
            if let Some(cell) = self.placement.cell_of(service) {
                pinned.entry(cell.as_str()).or_default().push(&service.name);
            }
        }
        for (cell, services) in pinned {
            observer.status(format!(
                "{}: pinned to {}: {}",
                self.project.name,
                self.survey.machine_name(cell),
                services.join(", ")
            ));
        }
        for task in self
            .untouched
            .iter()
            .filter(|name| self.project.service(name).is_ok_and(|service| service.is_task))
        {
            observer.note(format!("{task} does not run again; only up repeats a task"));
        }
    }

    /// Builds a release step, in start order, for each service that has an action or that `no_recreate` leaves alone.
    fn steps(&self, options: &UpOptions) -> Result<Vec<ReleaseStep>, Error> {
        let givers = self.services_giving_up_volumes();
        let new_step = |service: &Service, action| {
            let mut step = execute::step(&service.name, action, &service.manifest, options.wait_max);
            step.after = service.conditions();
            if !service.is_task {
                step.version = self.effects.get(&service.name).and_then(|effect| effect.replaces);
                step.gives_up_volume = givers.contains(&*service.name);
            }
            step
        };
        let mut steps = Vec::new();
        for service in &self.project.services {
            let action = match self.decisions.actions.get(&service.name) {
                Some(ServiceAction::Keep) if service.is_task => ReleaseAction::Skip,
                Some(_) if service.is_task => ReleaseAction::Run,
                Some(ServiceAction::Keep) => ReleaseAction::Keep,
                Some(ServiceAction::Renew | ServiceAction::Start) => ReleaseAction::Start,
                Some(ServiceAction::Restart(_)) => ReleaseAction::Restart,
                None if !self.untouched.contains(&service.name) => continue,
                None if service.is_task => ReleaseAction::Skip,
                None => ReleaseAction::Start,
            };
            let mut step = new_step(service, action);
            if self.untouched.contains(&service.name)
                && let Some(deployed) = self.survey.lrp(service.guid())
            {
                step.is_classic |= deployed.is_classic;
                step.instances =
                    options.scale.iter().rfind(|(name, _)| *name == service.name).map(|(_, count)| *count);
            }
            steps.push(step);
        }
        // `run` does not start its service, but waits for that service's dependencies.
        if options.only_prepares {
            for name in &options.services {
                steps.push(new_step(self.project.service(name)?, ReleaseAction::Await));
            }
        }
        Ok(steps)
    }

    /// Whether the stack will differ from its newest release, or that has not succeeded.
    fn needs_new_release(&self, options: &UpOptions) -> bool {
        let stack_state = &self.survey.stack_state;
        let Some(newest) = stack_state.record.releases.last() else { return true };
        let retries_failed_release = newest.result != ReleaseResult::Succeeded && options.services.is_empty();
        let stops_services = !self.stops.is_empty() || !self.removals.is_empty();
        let is_renewed = |(service, action): (&Service, &ServiceAction)| {
            *action == ServiceAction::Renew || self.has_new_rules(service)
        };

        // Predict the instance counts and hosts after this plan, to compare them with the newest release.
        let mut running = stack_state.running.clone();
        for (name, service) in &mut running {
            if self.untouched.contains(name)
                && let Some((_, count)) = options.scale.iter().rfind(|(other, _)| other == name)
            {
                service.instances = Some(*count);
            }
            if !self.decisions.actions.contains_key(name) {
                continue;
            }
            let Some(effect) = self.effects.get(name) else { continue };
            if service.instances.is_some() {
                service.instances = effect.after.own.instances.and_then(|count| count.try_into().ok());
            }
            service.hosts = effect.after.lrp.routes.get(HOSTS).map(|json| json.get().to_owned());
        }
        retries_failed_release
            || stops_services
            || self.actions().any(is_renewed)
            || !newest.differences(&running).is_empty()
    }

    /// Whether the plan changes the update rules, the stop rules or the dependencies of a deployed service. Such a
    /// change creates no new LRP version, but a rollback must still restore the old values.
    fn has_new_rules(&self, service: &Service) -> bool {
        let Some(deployed) = self.survey.lrp(service.guid()) else { return false };
        let Some(effect) = self.effects.get(&service.name) else { return false };
        let rules = |manifest: &LrpManifest| json!([manifest.own.update, manifest.own.stop]);
        let has_other_rules =
            effect.before.as_ref().is_none_or(|before| rules(before) != rules(&effect.after));
        let dependencies = |marker: &Marker| BTreeSet::from_iter(marker.conditions().into_keys());
        let planned = Marker::of(&service.manifest.lrp.annotation).unwrap_or_default();
        let has_new_order = dependencies(&planned) != dependencies(&deployed.marker)
            || !deployed.marker.healthy.is_subset(&planned.healthy)
            || !service.awaited_healthy().all(|name| deployed.marker.healthy.contains(name));
        !service.is_task && (has_other_rules || has_new_order)
    }
}
