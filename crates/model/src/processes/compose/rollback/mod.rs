//! Finds what a rollback would change, and its risks for data. The CLI and the web UI ask the same questions.

mod direct;

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use capstan_types::{
    cluster::{
        ComposeProject, ComposeRelease, ComposeRollback, ReleaseResult, ReleasedService, RollbackPlan,
    },
    spin_cycle::UtcTime,
};

use super::{ComposeRefusal, fingerprint, releases::Project, services::Service};
use crate::{
    auth::projects::ObjectKind,
    blobs::image_users,
    ingress::declared::{self, HOSTS},
    processes::{
        lrp::{
            self, definition::Definition, desired::INSTANCES_MAX, sandbox::MountOrigin,
            validate::HOSTS_BYTES_MAX,
        },
        volumes::VolumeName,
    },
};

/// Plans the rollbacks of one stack.
struct Planner<'a> {
    project: &'a Project<'a>,
    shown: &'a ComposeProject,
    /// The stored versions of each service by fingerprint, for releases without manifests.
    versions: BTreeMap<&'a str, BTreeMap<String, (u32, &'a Definition)>>,
    /// What each service runs, or has run last if the stack is down.
    last_run: BTreeMap<&'a str, &'a Definition>,
    /// What has written to each volume last, according to the releases.
    last_writers: BTreeMap<&'a VolumeName, &'a Definition>,
    /// Whether the rollback returns to stored versions as they are, so that it cannot give them another node.
    is_direct: bool,
}

impl Project<'_> {
    /// Plans a rollback to each successful release in `shown`.
    pub(super) fn rollback_plans(&self, shown: &ComposeProject) -> Vec<RollbackPlan> {
        let is_direct = false;
        let planner = Planner::new(self, shown, is_direct);
        let good = shown.record.releases.iter().filter(|release| release.result == ReleaseResult::Succeeded);
        good.map(|release| planner.plan(release)).collect()
    }

    /// Returns the target of a rollback and its plan, unless it is impossible or lacks consent.
    pub fn check_rollback(
        &self,
        rollback: &ComposeRollback,
    ) -> Result<(ComposeRelease, RollbackPlan), ComposeRefusal> {
        let shown = self.with_releases(usize::MAX);
        let is_direct = false;
        Planner::new(self, &shown, is_direct).check(rollback).map(|(target, plan)| (target.clone(), plan))
    }
}

impl<'a> Planner<'a> {
    /// Indexes the stored versions of each service, what it ran last, and the last writer of each volume.
    fn new(project: &'a Project<'a>, shown: &'a ComposeProject, is_direct: bool) -> Self {
        let mut released = shown.record.releases.iter().flat_map(|release| release.services.values());
        let needs_versions = is_direct || released.any(|service| service.manifest.is_empty());
        let services = project.services.iter().map(|(name, service)| (&**name, service));
        let versions = if needs_versions {
            services.clone().map(|(name, service)| (name, versions_of(service))).collect()
        } else {
            BTreeMap::new()
        };

        let is_in_use = |service: &Service<'_>| service.lrp.instances() > 0 || service.stopped.is_some();
        let in_use = services.filter(|(_, service)| is_in_use(service));
        let mut last_run =
            BTreeMap::from_iter(in_use.map(|(name, service)| (name, &*service.lrp.definition)));
        // A service that was removed since the last release counts with its manifest in that release.
        for (name, service) in shown.record.releases.last().iter().flat_map(|last| &last.services) {
            let is_removed = service.instances != Some(0) && !project.services.contains_key(name);
            if is_removed && let Some(manifest) = project.stack.manifest(&service.manifest) {
                last_run.insert(&**name, &*manifest.definition);
            }
        }
        Self { project, shown, versions, last_run, last_writers: last_writers(project, shown), is_direct }
    }

    /// Returns the target of a rollback and its plan. Fails if the record has changed, if the rollback is impossible,
    /// or if the caller has not accepted its warnings.
    fn check(
        &self,
        rollback: &ComposeRollback,
    ) -> Result<(&'a ComposeRelease, RollbackPlan), ComposeRefusal> {
        let refused = |reason| ComposeRefusal::Rollback { to: rollback.to, reason };
        if rollback.revision != self.shown.record.revision {
            return Err(ComposeRefusal::Changed(Arc::clone(self.project.name)));
        }
        let target = self
            .shown
            .record
            .release(rollback.to)
            .filter(|release| release.result == ReleaseResult::Succeeded);
        let target =
            target.ok_or_else(|| refused("it has not succeeded, or is no longer kept".to_owned()))?;
        let plan = self.plan(target);
        let has_consent =
            rollback.confirmed || plan.warnings.iter().all(|warning| rollback.accepted.contains(warning));
        if !plan.obstacles.is_empty() {
            Err(refused(plan.obstacles.join("; ")))
        } else if !has_consent {
            Err(refused(format!("{}; set confirmed to accept that", plan.warnings.join("; "))))
        } else {
            Ok((target, plan))
        }
    }

    /// Lists the services that a rollback to this release would change or stop, with its warnings and obstacles.
    fn plan(&self, release: &ComposeRelease) -> RollbackPlan {
        // A release that is itself a rollback dates from the release to which it returned.
        let origin = release.rollback_to.unwrap_or(release.number);
        let later_releases = self.shown.record.releases.iter().filter(|other| other.number > origin);
        let mut plan = RollbackPlan::default();
        plan.to = release.number;
        plan.migrations = later_releases.flat_map(|later| later.tasks.clone()).collect();
        plan.secrets = self.secrets_changed_since(self.shown.record.release(origin).unwrap_or(release));

        let mut differing = release.differences(&self.shown.running);
        differing.extend(self.services_with_other_rules(release));
        for name in differing {
            let running = self.shown.running.get(&name);
            let wanted = release.services.get(&name);
            match (running, wanted) {
                // A service without instances is as good as an absent one.
                (None, Some(idle)) | (Some(idle), None) if idle.instances == Some(0) => continue,
                (_, None) => {
                    plan.warnings.extend(self.risk_of_removal(&name));
                    plan.stops.insert(name.clone());
                }
                (_, Some(wanted)) => match self.runnable_definition(&name, wanted) {
                    Ok(definition) => plan.warnings.extend(self.risks(&name, release, definition)),
                    Err(reason) => plan.obstacles.push(reason),
                },
            }
            let hosts = wanted.and_then(|service| service.hosts.as_ref());
            let new_hosts =
                hosts.filter(|json| Some(*json) != running.and_then(|service| service.hosts.as_ref()));
            if let Some(host) = new_hosts.and_then(|json| self.forbidden_host(json)) {
                plan.warnings
                    .push(format!("{name} would get the host {host}, which its project may not use"));
            }
            plan.changes.insert(name);
        }
        plan
    }

    /// The secrets of a release's services that have changed since it began. `up` sets its own secrets before that.
    fn secrets_changed_since(&self, release: &ComposeRelease) -> BTreeSet<String> {
        let Project { state, stack, services, .. } = self.project;
        let mut changed = BTreeSet::new();
        for (name, service) in &release.services {
            let stored = stack.manifest(&service.manifest).map(|manifest| &manifest.definition);
            let deployed = services.get(name).map(|service| &service.lrp.definition);
            let Some(definition) = stored.or(deployed) else {
                continue;
            };
            for secret in definition.secret_refs().names() {
                let changed_at = state
                    .secrets
                    .get(secret.as_str())
                    .map(|secret| UtcTime::from_unix_nanos(secret.changed_at.0));
                if changed_at > release.at {
                    changed.insert(secret.to_string());
                }
            }
        }
        changed
    }

    /// The services whose `update` or `stop` differ from those of a release.
    fn services_with_other_rules(&self, release: &ComposeRelease) -> BTreeSet<String> {
        let Project { stack, services, .. } = self.project;
        let differs = |(name, wanted): &(&String, &ReleasedService)| {
            let both = stack.manifest(&wanted.manifest).zip(services.get(*name));
            both.is_some_and(|(wanted, service)| wanted.rules != service.manifest().rules)
        };
        release.services.iter().filter(differs).map(|(name, _)| name.clone()).collect()
    }

    /// Returns the definition that the service `name` had in a release, or the reason why it cannot run again.
    fn runnable_definition(&self, name: &str, wanted: &ReleasedService) -> Result<&'a Definition, String> {
        let Project { state, stack, .. } = self.project;
        let definition = match stack.manifest(&wanted.manifest) {
            Some(manifest) => &*manifest.definition,
            None => {
                let (_, definition) = self.find_version(name, wanted)?;
                definition
            }
        };
        let of_service = |reason: String| format!("{name}: {reason}");
        for image in image_users::named_by(&definition.rootfs, &definition.sandbox).into_iter().flatten() {
            state.blobs.whole_image(&image).map_err(|error| of_service(error.to_string()))?;
        }
        let guid =
            wanted.process_guid.parse().map_err(|_| of_service("the release has no guid".to_owned()))?;
        // A missing volume is no obstacle, because the rollback creates it with consent. Then check only the secrets.
        let has_all_volumes =
            definition.sandbox.volume_names().all(|volume| state.volumes.get(volume.as_str()).is_some());
        // Ignore a pin to a removed node: the release pins the service to its present node instead.
        let mut placeable = Cow::Borrowed(definition);
        if !self.is_direct && definition.sandbox.cell.is_some_and(|node| state.is_gone(node)) {
            placeable.to_mut().sandbox.cell = None;
        }
        let checked = if has_all_volumes {
            lrp::check_definition(state, &guid, &placeable, wanted.instances.unwrap_or(0))
        } else {
            state.secrets.require(&definition.secret_refs())
        };
        checked.map_err(|rejection| of_service(rejection.message(&state.names())))?;
        Ok(definition)
    }

    /// The number and the definition of the stored version with the wanted fingerprint, or why there is none.
    fn find_version(&self, name: &str, wanted: &ReleasedService) -> Result<(u32, &'a Definition), String> {
        let versions =
            self.versions.get(name).ok_or_else(|| format!("{name} was removed with its versions"))?;
        // Validate the release, because any caller may have written the record.
        let is_valid_hosts_json = |json: &str| {
            json.len() <= HOSTS_BYTES_MAX && serde_json::from_str::<serde_json::Value>(json).is_ok()
        };
        if wanted.instances > Some(INSTANCES_MAX) || !wanted.hosts.as_deref().is_none_or(is_valid_hosts_json)
        {
            return Err(format!("{name}: the release has invalid hosts, or too many instances"));
        }
        let found = versions.get(&wanted.fingerprint).copied();
        found.ok_or_else(|| format!("{name}: its manifest is no longer kept"))
    }

    /// Returns the first host in `json`, a value of `routes.hosts`, that the stack's project may not use. Without
    /// this check, a member of the project could write any host into the record, and a caller with more rights would
    /// apply it in a rollback.
    fn forbidden_host(&self, json: &str) -> Option<String> {
        let projects = &self.project.state.auth.policy().projects;
        let owner = projects.owner(&ObjectKind::Domain.named(&**self.project.name))?;
        let mut hosts =
            declared::read(HOSTS, json).into_iter().flatten().map(|route| route.site.host.to_string());
        hosts.find(|host| projects.check_use(owner, &ObjectKind::HostName.named(host)).is_err())
    }

    fn risk_of_removal(&self, name: &str) -> Option<String> {
        let lrp = self.project.services.get(name)?.lrp;
        let loses_data = lrp.is_system() && !lrp.definition.sandbox.kept_paths().is_empty();
        loses_data.then(|| format!("{name} is global, so it would be removed, and lose its own volumes"))
    }

    /// The warnings about the data of a service if it returns to the `wanted` definition of a release.
    fn risks(&self, name: &str, release: &ComposeRelease, wanted: &Definition) -> Vec<String> {
        let present = self.last_run.get(name).copied();
        let mut risks =
            present.map(|present| self.risks_of_update(name, present, wanted)).unwrap_or_default();
        if release.services[name].instances == Some(0) {
            return risks;
        }
        for (volume, path) in writable_volumes(wanted) {
            let is_empty =
                self.project.state.volumes.get(volume.as_str()).is_none_or(|stored| !stored.was_used);
            if is_empty {
                risks.push(format!("{name} would start on the empty volume {volume} at {path}"));
            } else if !allows_overlap(wanted)
                && self.earlier_writers(name, volume).any(|writer| writer.rootfs != wanted.rootfs)
            {
                risks.push(format!("{name} would run another image on the volume {volume} at {path}"));
            }
        }
        risks
    }

    /// Returns the definitions that wrote to a volume last. That is the one of the service `name`, if it writes there.
    /// Otherwise it is those of the other services that do. If none does, it is the last writer in the releases.
    fn earlier_writers<'b>(
        &'b self,
        name: &'b str,
        volume: &'b VolumeName,
    ) -> impl Iterator<Item = &'a Definition> + 'b {
        let is_own = self.last_run.get(name).is_some_and(|present| writes(present, volume));
        let writers = self.last_run.iter().filter(move |(service, definition)| {
            let is_candidate = !is_own || **service == name;
            is_candidate && writes(definition, volume)
        });
        let has_writer = self.last_run.values().any(|definition| writes(definition, volume));
        let former = if has_writer { None } else { self.last_writers.get(volume) };
        writers.map(|(_, definition)| definition).chain(former).copied()
    }

    /// The warnings about a change from `present` to `wanted`: volumes that the service would no longer see, and
    /// per-instance volumes on which it would run another image.
    fn risks_of_update(&self, name: &str, present: &Definition, wanted: &Definition) -> Vec<String> {
        let subpath = |definition: &Definition, path: &str| {
            definition.sandbox.to_extras().paths.remove(path).unwrap_or_default().subpath
        };
        let mut risks = Vec::new();
        for (volume, path) in writable_volumes(present) {
            let is_mounted = writable_volumes(wanted).any(|other| other == (volume, path));
            if !is_mounted || subpath(wanted, path) != subpath(present, path) {
                risks.push(format!("{name} would no longer see the volume {volume} at {path}"));
            }
        }

        // The rest is about per-instance volumes, so it applies only to a service that still has its LRP.
        if !self.project.services.contains_key(name) {
            return risks;
        }
        let is_same_place =
            wanted.sandbox.cell == present.sandbox.cell && wanted.selector() == present.selector();
        for path in present.sandbox.kept_paths() {
            if !is_same_place || !wanted.sandbox.kept_paths().contains(&path) {
                risks.push(format!("{name} would no longer see its own volume at {path}"));
            } else if wanted.rootfs != present.rootfs && !allows_overlap(wanted) {
                risks.push(format!("{name} would run another image on its own volume at {path}"));
            }
        }
        risks
    }
}

/// For each volume, the definition that writes to it in the newest release in which any does.
fn last_writers<'a>(
    project: &'a Project<'a>,
    shown: &ComposeProject,
) -> BTreeMap<&'a VolumeName, &'a Definition> {
    // The deployed definitions count only for releases without stored manifests.
    let deployed = project.services.values().map(|service| &*service.lrp.definition);
    let released = shown.record.releases.iter().flat_map(|release| release.services.values());
    let running = released.filter(|service| service.instances != Some(0));
    let stored = running.filter_map(|service| Some(&*project.stack.manifest(&service.manifest)?.definition));
    // A later entry replaces an earlier one in the map.
    deployed
        .chain(stored)
        .flat_map(|definition| writable_volumes(definition).map(move |(volume, _)| (volume, definition)))
        .collect()
}

/// The stored versions of a service by fingerprint. Of equal versions, it keeps the target version, or else the newest.
fn versions_of<'a>(service: &Service<'a>) -> BTreeMap<String, (u32, &'a Definition)> {
    let mut all = Vec::from_iter(service.state.lrps.versions_of(&service.lrp.guid));
    all.sort_by_key(|(number, _)| (*number == service.target_version(), *number));
    let keyed = all.into_iter().map(|(number, version)| {
        (fingerprint(&version.definition, version.health.as_ref()), (number, &*version.definition))
    });
    keyed.collect()
}

/// Whether two versions of a service may share its volumes.
fn allows_overlap(definition: &Definition) -> bool {
    definition.sandbox.extras.as_ref().is_some_and(|extras| extras.overlap)
}

fn writes(definition: &Definition, volume: &VolumeName) -> bool {
    writable_volumes(definition).any(|(other, _)| other == volume)
}

/// The volumes that a definition may write to, with their paths.
fn writable_volumes(definition: &Definition) -> impl Iterator<Item = (&VolumeName, &str)> {
    definition.sandbox.volumes.iter().filter_map(|mount| match &mount.source {
        MountOrigin::Volume(name) if !mount.read_only => Some((name, &*mount.path)),
        _ => None,
    })
}
