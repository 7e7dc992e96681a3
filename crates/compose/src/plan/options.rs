//! The options of `up`, and the services that they select.

use std::{collections::BTreeSet, time::Duration};

use crate::{
    Error,
    builds::BuildOptions,
    convert::{Project, Service},
    due::Demand,
    survey::Survey,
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

impl UpOptions {
    /// Returns what the command line asks for one service, from whether it names the service, and from its flags.
    pub(super) fn demand(&self, name: &String) -> Demand {
        let is_named = self.services.contains(name);
        if self.force_recreate && (is_named || self.services.is_empty()) {
            Demand::Recreated
        } else if !is_named {
            Demand::Included
        } else if self.only_prepares {
            Demand::Prepared
        } else {
            Demand::Named
        }
    }

    /// The selected services that `no_recreate` leaves alone: deployed ones, and tasks that have already run.
    pub(crate) fn services_left_untouched(
        &self,
        project: &Project,
        selected: &BTreeSet<String>,
        survey: &Survey,
    ) -> BTreeSet<String> {
        if !self.no_recreate {
            return BTreeSet::new();
        }
        let is_deployed = |service: &Service| survey.lrp(service.guid()).is_some();
        let mut untouched = BTreeSet::new();
        // Dependants come first.
        for service in project.services.iter().rev() {
            let name = &service.name;
            let untouched_services = project.services.iter().filter(|other| untouched.contains(&other.name));
            let has_untouched_dependant =
                untouched_services.flat_map(|other| &other.dependencies).any(|dep| dep.service == *name);
            let has_succeeded = survey.record.tasks.get(name).is_some_and(|task| task.failure.is_none());
            let mut dependencies =
                service.dependencies.iter().filter_map(|dep| project.service(&dep.service).ok());
            let has_run = has_succeeded && dependencies.all(|dep| dep.is_task || is_deployed(dep));
            let is_in_marker = survey.lrps.iter().any(|lrp| lrp.marker.tasks.contains_key(name));
            let is_finished_task = service.is_task && (has_untouched_dependant || has_run || is_in_marker);
            if is_deployed(service) || is_finished_task {
                untouched.insert(name.clone());
            }
        }
        untouched.retain(|name| selected.contains(name) && self.demand(name) != Demand::Prepared);
        untouched
    }

    /// Sets the numbers of instances, and returns the names of the services to plan.
    pub(crate) fn select(&self, project: &mut Project) -> Result<BTreeSet<String>, Error> {
        // Fail if the options name an unknown service.
        for name in self.services.iter().chain(self.scale.iter().map(|(name, _)| name)) {
            project.service(name)?;
        }
        let mut selected: BTreeSet<String> = self.services.iter().cloned().collect();
        // Dependants come first, so one pass also selects the indirect dependencies.
        for service in project.services.iter_mut().rev() {
            if self.services.is_empty() {
                selected.insert(service.name.clone());
            } else if !self.no_deps && selected.contains(&service.name) {
                selected.extend(service.dependencies.iter().map(|dep| dep.service.clone()));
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
