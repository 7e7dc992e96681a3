//! Compares the releases of a compose stack with its LRPs, and plans rollbacks. Only readers use this.

use std::{
    cell::OnceCell,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use capstan_types::cluster::{
    ComposeProject, ComposeRecord, ComposeRelease, ComposeRollback, ReleaseResult, ReleasedService,
    RollbackPlan,
};
use serde::Deserialize;
use xxhash_rust::xxh3::xxh3_64;

use super::{ComposeRefusal, PutCompose};
use crate::{
    auth::projects::ObjectKind,
    blobs::image_users,
    ingress::declared::{self, HOSTS},
    machine::{command::Command, encoding, state::State},
    processes::{
        lrp::{
            self,
            command::{LrpCommand, OfVersion, UpdateDesired},
            definition::{Definition, Update},
            desired::{DesiredRecord, INSTANCES_MAX},
            rollout::{self, RolloutStage},
            sandbox::MountOrigin,
            validate::ROUTES_BYTES_MAX,
            version::{self, LrpVersion},
        },
        volumes::VolumeName,
    },
};

/// The part of an annotation that makes an LRP a service. `capstan-compose` writes it.
#[derive(Deserialize)]
struct Marker {
    compose_service: String,
    /// The number of instances before `compose stop`.
    stopped: Option<u32>,
    #[serde(default)]
    one_off: bool,
}

/// The LRP of a service.
struct Service<'a> {
    state: &'a State,
    lrp: &'a Arc<DesiredRecord>,
    stopped: Option<u32>,
    /// The stored versions by fingerprint. Of equal ones it has the target version, or else the newest.
    versions: OnceCell<BTreeMap<String, (u32, &'a Definition)>>,
}

/// A compose stack in one state.
pub struct Project<'a> {
    state: &'a State,
    name: &'a Arc<str>,
    services: BTreeMap<String, Service<'a>>,
}

/// The wanted projects that have a record or a service, ordered by name.
pub fn projects(state: &State, is_wanted: impl Fn(&str) -> bool) -> Vec<Project<'_>> {
    let recorded = state.compose.iter().filter(|(name, _)| is_wanted(name));
    let mut all: BTreeMap<_, _> = recorded.map(|(name, _)| (name, BTreeMap::new())).collect();
    for lrp in state.lrps.all_desired().filter(|lrp| is_wanted(&lrp.definition.domain)) {
        if let Ok(Marker { compose_service, stopped, one_off: false }) =
            serde_json::from_str(&lrp.changeable.annotation)
        {
            let stopped = stopped.filter(|_| lrp.instances() == 0);
            all.entry(&lrp.definition.domain)
                .or_default()
                .insert(compose_service, Service { state, lrp, stopped, versions: OnceCell::new() });
        }
    }
    all.into_iter().map(|(name, services)| Project { state, name, services }).collect()
}

pub fn project<'a>(state: &'a State, name: &str) -> Result<Project<'a>, ComposeRefusal> {
    projects(state, |other| other == name).pop().ok_or_else(|| ComposeRefusal::NoSuchProject(name.into()))
}

impl Project<'_> {
    /// Without the plans of rollbacks.
    pub fn summary(&self) -> ComposeProject {
        let mut shown = ComposeProject::default();
        shown.name = self.name.to_string();
        shown.record =
            self.state.compose.get(self.name).map(|record| ComposeRecord::clone(record)).unwrap_or_default();
        shown.running =
            self.services.iter().map(|(name, service)| (name.clone(), service.released())).collect();
        shown.unready =
            self.services.iter().filter(|(_, it)| !it.is_ready()).map(|(name, _)| name.clone()).collect();
        shown.stopped = self
            .services
            .iter()
            .filter(|(_, it)| it.lrp.instances() == 0)
            .map(|(name, _)| name.clone())
            .collect();
        if let Some(last) = shown.record.releases.last_mut() {
            shown.differences = last.differences(&shown.running);
            // Nobody waits for a rollback from the web UI. The next write of the record stores this result.
            if last.rollback_to.is_some() && last.result == ReleaseResult::Unfinished {
                let open: BTreeSet<_> = shown.differences.union(&shown.unready).collect();
                if open.is_empty() {
                    last.result = ReleaseResult::Succeeded;
                } else if open.iter().any(|name| self.services.get(*name).is_some_and(Service::has_failed)) {
                    last.result = ReleaseResult::Failed;
                }
            }
        }
        shown
    }

    pub fn detail(&self) -> ComposeProject {
        let mut shown = self.summary();
        let good = shown.record.releases.iter().filter(|release| release.result == ReleaseResult::Succeeded);
        shown.rollbacks = good.map(|release| self.plan(&shown, release)).collect();
        shown
    }

    fn plan(&self, shown: &ComposeProject, release: &ComposeRelease) -> RollbackPlan {
        let mut plan = RollbackPlan::default();
        let later = shown
            .record
            .releases
            .iter()
            .filter(|it| it.number > release.rollback_to.unwrap_or(release.number));
        (plan.to, plan.migrations) = (release.number, later.flat_map(|it| it.tasks.clone()).collect());
        for name in release.differences(&shown.running) {
            match (self.services.get(&name), release.services.get(&name)) {
                (None, Some(wanted)) if wanted.instances == Some(0) => continue,
                (None, _) => plan.obstacles.push(format!("{name} was removed with its versions")),
                (Some(_), None) if shown.running[&name].instances == Some(0) => continue,
                (Some(service), None) => {
                    if service.lrp.is_system() && !service.lrp.definition.sandbox.kept_paths().is_empty() {
                        plan.warnings.push(format!(
                            "{name} is global, so it would be removed, and lose its own volumes"
                        ));
                    }
                    plan.stops.insert(name.clone());
                }
                (Some(service), Some(wanted)) => match service.find(wanted) {
                    Ok((_, definition)) => plan.warnings.extend(self.risks(&name, service, definition)),
                    Err(reason) => plan.obstacles.push(format!("{name}: {reason}")),
                },
            }
            let hosts = |it: Option<&ReleasedService>| it.and_then(|it| it.hosts.clone());
            if let Some(json) = hosts(release.services.get(&name))
                .filter(|json| Some(json) != hosts(shown.running.get(&name)).as_ref())
            {
                plan.warnings.extend(
                    self.foreign_host(&json).map(|host| {
                        format!("{name} would get the host {host}, which its project may not use")
                    }),
                );
            }
            plan.changes.insert(name);
        }
        plan
    }

    /// A member of the project may have written the record, and the caller of a rollback may have more rights.
    fn foreign_host(&self, json: &str) -> Option<String> {
        let projects = &self.state.auth.policy().projects;
        let owner = projects.owner(&ObjectKind::Domain.named(&**self.name))?;
        let mut hosts =
            declared::read(HOSTS, json).into_iter().flatten().map(|route| route.site.host.to_string());
        hosts.find(|host| projects.check_use(owner, &ObjectKind::HostName.named(host)).is_err())
    }

    fn risks(&self, name: &str, service: &Service<'_>, wanted: &Definition) -> Vec<String> {
        let present = &service.lrp.definition;
        let writers = |volume| {
            self.services
                .values()
                .filter(|it| written(&it.lrp.definition).any(|(other, _)| other == volume))
                .count()
        };
        let subpath = |of: &Definition, path: &str| {
            of.sandbox.to_extras().paths.remove(path).unwrap_or_default().subpath
        };
        let keeps = |volume, path| {
            written(wanted).any(|other| other == (volume, path))
                && subpath(wanted, path) == subpath(present, path)
        };
        let named = written(present).map(|(volume, path)| {
            (format!("the volume {volume} at {path}"), keeps(volume, path), writers(volume) == 1)
        });
        let kept = wanted.sandbox.kept_paths();
        let is_same_place =
            (wanted.sandbox.cell, wanted.selector()) == (present.sandbox.cell, present.selector());
        let own =
            present.sandbox.kept_paths().into_iter().map(|path| {
                (format!("its own volume at {path}"), is_same_place && kept.contains(&path), true)
            });
        let risk = |(data, stays, is_alone): (String, bool, bool)| match stays {
            false => Some(format!("{name} would no longer see {data}")),
            true => (is_alone && wanted.rootfs != present.rootfs)
                .then(|| format!("{name} would run another image on {data}, which only it writes")),
        };
        named.chain(own).filter_map(risk).collect()
    }

    /// The commands of a rollback, in order. The first adds the release, and fails if the record has changed.
    pub fn rollback(
        &self,
        wish: &ComposeRollback,
        by: &Arc<str>,
        draw: impl Fn() -> u128,
    ) -> Result<Vec<Command>, ComposeRefusal> {
        let (mut shown, to) = (self.summary(), wish.to);
        let refused = |reason| ComposeRefusal::Rollback { to, reason };
        if wish.revision != shown.record.revision {
            return Err(ComposeRefusal::Changed(Arc::clone(self.name)));
        }
        let target = shown.record.release(to).filter(|release| release.result == ReleaseResult::Succeeded);
        let target =
            target.ok_or_else(|| refused("it has not succeeded, or is no longer kept".to_owned()))?;
        let plan = self.plan(&shown, target);
        if !plan.obstacles.is_empty() {
            return Err(refused(plan.obstacles.join("; ")));
        } else if !plan.warnings.is_empty() && !wish.confirmed {
            return Err(refused(format!("{}; set confirmed to accept that", plan.warnings.join("; "))));
        }

        let (mut release, mut commands) = (ComposeRelease::default(), Vec::new());
        (release.rollback_to, release.commit, release.services) =
            (Some(to), target.commit.clone(), shown.running);
        for name in plan.changes {
            let service = &self.services[&name];
            let mut wanted = target.services.get(&name).cloned().unwrap_or_else(|| service.released());
            if plan.stops.contains(&name) && service.lrp.is_system() {
                release.services.remove(&name);
                commands.push(LrpCommand::Remove { guid: service.lrp.guid.clone(), if_tag: None });
                continue;
            } else if plan.stops.contains(&name) {
                (wanted.instances, wanted.hosts) = (Some(0), None);
            } else {
                wanted.version = service.find(&wanted).map_err(refused)?.0;
            }
            wanted.instances = service.stopped.or(wanted.instances);
            commands.extend(service.change_to(&wanted, by, &draw));
            release.services.insert(name, wanted);
        }
        shown.record.add_release(release);
        let put =
            PutCompose { project: Arc::clone(self.name), by: Arc::clone(by), record: Arc::new(shown.record) };
        Ok([Command::PutCompose(put)].into_iter().chain(commands.into_iter().map(Command::Lrp)).collect())
    }
}

impl<'a> Service<'a> {
    fn target(&self) -> u32 {
        self.state.lrps.rollout(self.lrp.guid.as_str()).map_or(version::FIRST, |rollout| rollout.wanted)
    }

    fn released(&self) -> ReleasedService {
        let (lrp, mut released) = (self.lrp, ReleasedService::default());
        (released.process_guid, released.version) = (lrp.guid.to_string(), self.target());
        let stored = self.state.lrps.versions_of(&lrp.guid).find(|(number, _)| *number == released.version);
        released.fingerprint = stored.map(|(_, version)| fingerprint(version)).unwrap_or_default();
        released.rootfs = lrp.definition.rootfs.to_string();
        released.instances = (!lrp.is_system()).then(|| self.stopped.unwrap_or(lrp.instances()));
        released.hosts = lrp.changeable.routes.get(HOSTS).map(ToString::to_string);
        released
    }

    fn is_ready(&self) -> bool {
        let is_complete = self
            .state
            .lrps
            .rollout(self.lrp.guid.as_str())
            .is_some_and(|it| it.stage == RolloutStage::Complete);
        let status = rollout::status(self.state, self.lrp, self.state.log_time());
        self.lrp.instances() == 0
            || is_complete && status.is_some_and(|status| status.updated >= self.lrp.instances())
    }

    fn has_failed(&self) -> bool {
        self.state.lrps.rollout(self.lrp.guid.as_str()).is_some_and(|rollout| rollout.failed.is_some())
    }

    /// The stored version that a release ran, or why it cannot run again.
    fn find(&self, wanted: &ReleasedService) -> Result<(u32, &'a Definition), String> {
        let (state, lrp) = (self.state, self.lrp);
        // Any caller may have written the record.
        let are_hosts = |json: &str| {
            json.len() <= ROUTES_BYTES_MAX && serde_json::from_str::<serde_json::Value>(json).is_ok()
        };
        if wanted.instances > Some(INSTANCES_MAX) || !wanted.hosts.as_deref().is_none_or(are_hosts) {
            return Err("the release has invalid hosts, or too many instances".to_owned());
        }
        let versions = self.versions.get_or_init(|| {
            let mut all = Vec::from_iter(state.lrps.versions_of(&lrp.guid));
            all.sort_by_key(|(number, _)| (*number == self.target(), *number));
            all.into_iter()
                .map(|(number, version)| (fingerprint(version), (number, &*version.definition)))
                .collect()
        });
        let found = versions.get(&wanted.fingerprint);
        let (number, definition) =
            *found.ok_or_else(|| format!("version {} is no longer kept", wanted.version))?;
        for image in image_users::named_by(&definition.rootfs, &definition.sandbox).into_iter().flatten() {
            state.blobs.whole_image(&image).map_err(|error| error.to_string())?;
        }
        lrp::check_definition(state, &lrp.guid, definition, wanted.instances.unwrap_or(0))
            .map_err(|rejection| rejection.message(&state.names()))?;
        Ok((number, definition))
    }

    fn change_to(&self, wanted: &ReleasedService, by: &Arc<str>, draw: impl Fn() -> u128) -> Vec<LrpCommand> {
        let (lrp, mut routes) = (self.lrp, self.lrp.changeable.routes.clone());
        routes.remove(HOSTS);
        routes.extend(wanted.hosts.as_deref().map(|hosts| (HOSTS.into(), hosts.into())));
        let update = |instances, routes| {
            let update = Update { instances, routes, annotation: None };
            LrpCommand::Update(Box::new(UpdateDesired {
                guid: lrp.guid.clone(),
                update,
                draw: draw(),
                if_tag: None,
            }))
        };
        let of = OfVersion { guid: lrp.guid.clone(), if_version: None, by: Arc::clone(by), draw: draw() };
        let revert =
            (wanted.version != self.target()).then_some(LrpCommand::Revert { of, to: Some(wanted.version) });
        // A version with a volume allows only one instance.
        let instances = wanted.instances.filter(|_| self.stopped.is_none());
        let shrink =
            instances.filter(|count| *count < lrp.instances()).map(|count| update(Some(count), None));
        shrink.into_iter().chain(revert).chain([update(instances, Some(routes))]).collect()
    }
}

/// A value has the same encoding in every later binary (ADR 34).
fn fingerprint(version: &LrpVersion) -> String {
    format!("{:016x}", xxh3_64(&encoding::encode(&(&version.definition, &version.health))))
}

/// The volumes that a definition may write to, with their paths.
fn written(definition: &Definition) -> impl Iterator<Item = (&VolumeName, &str)> {
    definition.sandbox.volumes.iter().filter_map(|mount| match &mount.source {
        MountOrigin::Volume(name) if !mount.read_only => Some((name, &*mount.path)),
        _ => None,
    })
}
