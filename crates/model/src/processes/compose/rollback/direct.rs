//! The rollback of the CLI of 0.5.0, which returns all LRPs to stored versions at once.

use std::sync::Arc;

use capstan_types::cluster::{ComposeRelease, ComposeRollback, ReleasedService, RollbackPlan};

use super::{Planner, writable_volumes, writes};
use crate::{
    ingress::declared::HOSTS,
    machine::command::Command,
    processes::{
        compose::{ComposeRefusal, PutCompose, releases::Project, services::Service},
        lrp::{
            command::{LrpCommand, OfVersion, UpdateDesired},
            definition::Update,
        },
    },
};

const NEWER_CLIENT: &str = "a CLI after 0.5.0 or the web UI can roll back";

impl Project<'_> {
    /// The commands of a rollback, in order. The first adds the release, and fails if the record has changed.
    pub fn direct_rollback(
        &self,
        rollback: &ComposeRollback,
        by: &Arc<str>,
        draw: impl Fn() -> u128,
    ) -> Result<Vec<Command>, ComposeRefusal> {
        let refused = |reason| ComposeRefusal::Rollback {
            to: rollback.to,
            reason: format!("{reason}; {NEWER_CLIENT}"),
        };
        let shown = self.with_releases(usize::MAX);
        let is_direct = true;
        let planner = Planner::new(self, &shown, is_direct);
        let (target, plan) = planner.check(rollback)?;

        let mut release = ComposeRelease::default();
        release.rollback_to = Some(rollback.to);
        release.commit.clone_from(&target.commit);
        release.services.clone_from(&shown.running);
        let mut commands = Vec::new();
        for name in &plan.changes {
            let mut wanted = match target.services.get(name) {
                Some(wanted) => planner.with_version(name, wanted, target, &plan).map_err(refused)?,
                None => stopped(&shown.running[name]),
            };
            let service = &self.services[name];
            if plan.stops.contains(name) && service.lrp.is_system() {
                release.services.remove(name);
                commands.push(LrpCommand::Remove { guid: service.lrp.guid.clone(), if_tag: None });
                continue;
            }
            // A service that `compose stop` has stopped keeps the count that it had before.
            wanted.instances = service.stopped.or(wanted.instances);
            commands.extend(change_to(service, &wanted, by, &draw));
            release.services.insert(name.clone(), wanted);
        }

        let mut record = shown.record.clone();
        record.add_release(release);
        let put = PutCompose::of(self.state, Arc::clone(self.name), Arc::clone(by), record);
        Ok([Command::PutCompose(put)].into_iter().chain(commands.into_iter().map(Command::Lrp)).collect())
    }
}

impl Planner<'_> {
    /// Returns `wanted` with the number of its stored version. Fails if the version is gone, or if a volume would change
    /// hands: nothing here could wait for its old writer.
    fn with_version(
        &self,
        name: &str,
        wanted: &ReleasedService,
        target: &ComposeRelease,
        plan: &RollbackPlan,
    ) -> Result<ReleasedService, String> {
        let (version, definition) = self.find_version(name, wanted)?;
        let running = || self.project.services.iter().filter(|(_, service)| service.lrp.instances() > 0);
        let will_run = wanted.instances != Some(0);
        let volumes = if will_run { Vec::from_iter(writable_volumes(definition)) } else { Vec::new() };
        for (volume, _) in volumes {
            let keeps_writing = |other: &String| {
                let in_target = target.services.get(other).filter(|service| service.instances != Some(0));
                let target_version = in_target.and_then(|service| self.find_version(other, service).ok());
                !plan.changes.contains(other)
                    || target_version.is_some_and(|(_, definition)| writes(definition, volume))
            };
            let writing = running().filter(|(_, service)| writes(&service.lrp.definition, volume));
            let writers = Vec::from_iter(writing.map(|(writer, _)| writer));
            let is_new_writer = writers.iter().all(|writer| *writer != name);
            if is_new_writer
                && let Some(old_writer) = writers.into_iter().find(|writer| !keeps_writing(writer))
            {
                return Err(format!(
                    "{name} would start while {old_writer} still writes to the volume {volume}"
                ));
            }
        }
        let mut wanted = wanted.clone();
        wanted.version = version;
        wanted.manifest.clear();
        Ok(wanted)
    }
}

/// Returns a service with no instances and no hosts. A rollback uses this for a service that its target release
/// lacks.
fn stopped(running: &ReleasedService) -> ReleasedService {
    let mut stopped = running.clone();
    stopped.instances = Some(0);
    stopped.hosts = None;
    stopped
}

/// The commands that give the LRP of a service the wanted version, instances and hosts.
fn change_to(
    service: &Service<'_>,
    wanted: &ReleasedService,
    by: &Arc<str>,
    draw: impl Fn() -> u128,
) -> Vec<LrpCommand> {
    let lrp = service.lrp;
    let mut routes = lrp.changeable.routes.clone();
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
    // A service that `compose stop` has stopped stays stopped.
    let instances = if service.stopped.is_some() { None } else { wanted.instances };
    let mut commands = Vec::new();
    // Shrink first, because a version with a volume allows only one instance.
    if instances.is_some_and(|count| count < lrp.instances()) {
        commands.push(update(instances, None));
    }
    if wanted.version != service.target_version() {
        commands.push(LrpCommand::Revert { of, to: Some(wanted.version) });
    }
    commands.push(update(instances, Some(routes)));
    commands
}
