//! `capstan compose stop`, `start`, `restart` and `pull`. None of them changes a manifest.

use std::{collections::BTreeMap, mem, time::Duration};

use capstan_client::{
    Client,
    cluster::{LrpVersion, LrpVersions, ReleaseAction, ReleasePlan, ReleaseStep, StackOperation},
    receptor::Task,
};

use capstan_model::processes::compose::run::Progress;

use crate::{
    ALL_SERVICES, DEFAULT_LIMIT, Error, NO_REQUEST, Observer,
    builds::read_unless_built,
    classic,
    convert::Project,
    deployed::{self, DeployedLrp, Marker},
    down,
    execute::{Execution, Manifests},
    files,
    load::Selection,
    record,
    release::lock::StackLock,
};

/// The options of `stop`, `start` and `restart`.
#[derive(Debug, Default)]
pub struct Targets {
    pub services: Vec<String>,
    /// If `services` is empty, selects the services that are active in these profiles. If both are empty, selects all.
    pub profiles: Vec<String>,
    /// Replaces `stop_grace_period` for this command.
    pub timeout: Option<Duration>,
    pub wait_max: Duration,
}

impl Targets {
    async fn select(&self, client: &Client, project: &str) -> Result<Vec<DeployedLrp>, Error> {
        let mut lrps = deployed::named(client, project, &self.services).await?;
        if self.services.is_empty() && !self.profiles.is_empty() {
            let record = record::read(client, project).await?.record;
            lrps.retain(|lrp| record::is_active(&record, &lrp.marker.service, &self.profiles));
        }
        Ok(lrps)
    }
}

/// Gives LRPs another stop timeout while `work` runs, and restores theirs afterwards. The timeout belongs to no
/// version, so changing it restarts nothing.
pub(crate) async fn with_timeout(
    timeout: Option<Duration>,
    lrps: &[DeployedLrp],
    client: &Client,
    work: impl Future<Output = Result<(), Error>>,
) -> Result<(), Error> {
    // Sets the stop timeout in the manifest of an LRP's target version, and returns the old timeout.
    let swap_timeout = async |guid: &str, within: Option<String>| {
        let LrpVersions { update, versions, .. } = client.lrp_versions(guid, DEFAULT_LIMIT).await?;
        let Some(mut manifest) =
            versions.iter().find(|stored| stored.version == update.version).map(LrpVersion::extended)
        else {
            return Ok(None);
        };
        let old_timeout = mem::replace(&mut manifest.own.stop.get_or_insert_default().within, within);
        // Without a count, the LRP keeps its number of instances.
        manifest.own.instances = None;
        let no_origin = None;
        client.apply_extended_lrp(&manifest, Some(update.version), no_origin).await.map(|_| old_timeout)
    };

    let mut old_timeouts = Vec::new();
    let change_and_work = async {
        if let Some(timeout) = timeout {
            for DeployedLrp { lrp, .. } in lrps {
                let within = format!("{}s", timeout.as_secs().max(1));
                let old_timeout = swap_timeout(&lrp.process_guid, Some(within)).await?;
                old_timeouts.push((&lrp.process_guid, old_timeout));
            }
        }
        work.await
    };
    let mut result = change_and_work.await;

    // After a failure too, each service must get its own timeout back.
    for (guid, within) in old_timeouts {
        let restored = record::ignore_not_found(swap_timeout(guid, within).await);
        result = result.and(restored.map(drop).map_err(Error::from));
    }
    result
}

/// Runs `compose stop`: scales the selected services to zero while it holds the stack's lock. Refuses global services.
pub async fn stop(
    targets: &Targets,
    project: &str,
    client: &Client,
    observer: &mut dyn Observer,
) -> Result<(), Error> {
    let lrps = targets.select(client, project).await?;
    if let Some(global) = lrps.iter().find(|deployed| deployed.lrp.everywhere.is_some()) {
        let text = format!("{} is global, so it runs as long as it exists", global.marker.service);
        let next = format!("name the other services, or run capstan lrp rm {}", global.lrp.process_guid);
        return Err(Error::refused(text, next));
    }
    classic::confirm_loss(client, &lrps, observer).await?;
    let lock =
        StackLock::acquire(client, project, StackOperation::Stop, NO_REQUEST, targets.wait_max, observer)
            .await?;
    let stop = async {
        // Select again, because a release may have added services before the lock was acquired.
        let mut lrps = targets.select(client, project).await?;
        lrps.retain(|deployed| deployed.lrp.everywhere.is_none());
        with_timeout(
            targets.timeout,
            &lrps,
            client,
            stop_all(lrps.clone(), targets.wait_max, client, observer),
        )
        .await
    };
    lock.hold(Box::pin(stop)).await
}

/// Stops each service before those that it depends on.
pub(crate) async fn stop_all(
    mut lrps: Vec<DeployedLrp>,
    wait_max: Duration,
    client: &Client,
    observer: &mut dyn Observer,
) -> Result<(), Error> {
    while !lrps.is_empty() {
        let wave = deployed::take_next_stop_wave(&mut lrps);
        for DeployedLrp { lrp, .. } in &wave {
            deployed::edit_lrp(client, &lrp.process_guid, |marker, count| {
                if *count > 0 {
                    // Scale to zero, and save the count for `start`.
                    marker.stopped = Some(mem::take(count));
                }
            })
            .await?;
        }
        for DeployedLrp { lrp, .. } in &wave {
            down::until_gone(client, &lrp.process_guid, wait_max, observer).await?;
        }
    }
    Ok(())
}

/// Runs `compose start`, or `compose restart` if `restarts` is set, while it holds the stack's lock.
pub async fn start(
    targets: &Targets,
    restarts: bool,
    project: &str,
    client: &Client,
    observer: &mut dyn Observer,
) -> Result<(), Error> {
    let operation = if restarts { StackOperation::Restart } else { StackOperation::Start };
    let lock = StackLock::acquire(client, project, operation, NO_REQUEST, targets.wait_max, observer).await?;
    lock.hold(Box::pin(start_locked(targets, restarts, project, client, observer))).await
}

/// Starts the selected services with their dependencies, or restarts them with the services that follow their restarts.
/// The caller holds the stack's lock.
async fn start_locked(
    targets: &Targets,
    restarts: bool,
    project: &str,
    client: &Client,
    observer: &mut dyn Observer,
) -> Result<(), Error> {
    let named = targets.select(client, project).await?;
    if named.is_empty() {
        return Err(Error::refused(format!("{project} has no services"), "capstan compose up"));
    }
    for idle in named.iter().filter(|lrp| lrp.is_scaled_to_zero()) {
        let text = format!("the last release has left {} without instances", idle.marker.service);
        if targets.services.is_empty() {
            observer.note(format!("{text}, so it does not start"));
        } else {
            return Err(Error::refused(text, idle.how_to_start()));
        }
    }

    let names = named.into_iter().map(|lrp| lrp.marker.service).collect();
    let mut unordered = deployed::lrps(client, project).await?;
    let mut lrps = Vec::new();
    while !unordered.is_empty() {
        lrps.extend(deployed::take_next_stop_wave(&mut unordered));
    }
    let wanted = if restarts { with_followers(names, &lrps) } else { with_dependencies(names, &lrps) };
    lrps.retain(|lrp| wanted.contains(&lrp.marker.service));
    if restarts {
        classic::confirm_loss(client, &lrps, observer).await?;
    } else {
        check_tasks(&lrps, &deployed::tasks(client, project).await?)?;
    }

    // `lrps` is in the order of stopping, so its reverse starts dependencies first.
    let mut plan = ReleasePlan::default();
    for DeployedLrp { marker, lrp, is_classic, .. } in lrps.iter().rev() {
        let mut step = ReleaseStep::default();
        step.service.clone_from(&marker.service);
        step.guid.clone_from(&lrp.process_guid);
        step.action = if restarts { ReleaseAction::Restart } else { ReleaseAction::Start };
        step.after = marker.conditions();
        step.deadline_secs = u64::MAX;
        step.is_classic = *is_classic;
        plan.steps.push(step);
    }
    let manifests = &Manifests::new();
    let execution = Execution {
        client,
        stack: project,
        plan: &plan,
        manifests,
        request: None,
        wait_max: targets.wait_max,
    };
    with_timeout(targets.timeout, &lrps, client, execution.start(&mut Progress::default(), observer)).await
}

/// Adds the services that must restart when one of `services` does, also indirectly. `lrps` is in stop order, so in
/// reverse each service comes after its dependencies, and one pass is enough.
fn with_followers(mut services: Vec<String>, lrps: &[DeployedLrp]) -> Vec<String> {
    for DeployedLrp { marker, .. } in lrps.iter().rev() {
        if marker.follows.iter().any(|name| services.contains(name)) {
            services.push(marker.service.clone());
        }
    }
    services
}

/// Adds the direct and indirect dependencies of `services`. `lrps` is in stop order, in which each service comes before
/// its dependencies, so one pass is enough.
fn with_dependencies(mut services: Vec<String>, lrps: &[DeployedLrp]) -> Vec<String> {
    for DeployedLrp { marker, .. } in lrps {
        if services.contains(&marker.service) {
            services.extend(marker.depends_on.iter().cloned());
        }
    }
    services
}

/// Fails if a stopped service needs a task that is due or has failed. `start` reads no file, so it cannot run one.
fn check_tasks(lrps: &[DeployedLrp], tasks: &[(String, Task)]) -> Result<(), Error> {
    for DeployedLrp { marker, .. } in lrps.iter().filter(|lrp| lrp.marker.stopped.is_some()) {
        for (name, task_version) in &marker.tasks {
            // The marker has an empty hash for a task that must run again.
            let is_due = task_version.sha256.is_empty();
            let has_failed = tasks.iter().any(|(service, task)| service == name && task.failed);
            if is_due || has_failed {
                let text = format!("{} needs {name}, which has not succeeded", marker.service);
                return Err(Error::refused(text, "capstan compose up"));
            }
        }
    }
    Ok(())
}

/// Runs `compose pull`: resolves the image tag of each service to a digest, and records it in the markers for the next
/// `up`. It downloads no layers. Returns the `rootfs` of each service.
pub async fn pull(
    services: &[String],
    selection: &Selection,
    client: &Client,
    observer: &mut dyn Observer,
) -> Result<BTreeMap<String, String>, Error> {
    let selection = Selection { named: services.to_vec(), ..selection.clone() };
    let is_classic = false;
    let project = files::read_project(&selection, is_classic, observer)?;
    for name in services {
        // Fails for an unknown service.
        project.service(name)?;
    }

    let mut rootfs_by_tag = BTreeMap::new();
    let mut rootfs_by_service = BTreeMap::new();
    for service in
        project.services.iter().filter(|service| services.is_empty() || services.contains(&service.name))
    {
        let tag = &service.manifest.lrp.rootfs;
        if !rootfs_by_tag.contains_key(tag) {
            rootfs_by_tag.insert(tag, read_unless_built(client, service).await?);
        }
        match &rootfs_by_tag[tag] {
            Some(rootfs) => {
                rootfs_by_service.insert(service.name.clone(), rootfs.clone());
            }
            None => observer.note(format!("{} has no image to pull; up builds it", service.name)),
        }
    }
    save_images_for_next_up(&project, rootfs_by_service, client).await
}

/// Records the given images in the markers of the deployed LRPs, so that the next `up` uses them. A task has no LRP, so
/// its image goes into the markers of the services that need it. Returns `rootfs_by_service` unchanged.
pub(crate) async fn save_images_for_next_up(
    project: &Project,
    rootfs_by_service: BTreeMap<String, String>,
    client: &Client,
) -> Result<BTreeMap<String, String>, Error> {
    let record_images = |marker: &mut Marker, _: &mut i64| {
        for name in marker.tasks.keys().chain([&marker.service]) {
            if let Ok(service) = project.service(name)
                && let Some(rootfs) = rootfs_by_service.get(name)
            {
                marker.pulled.retain(|earlier| !service.is_own_image(earlier));
                marker.pulled.insert(rootfs.clone());
            }
        }
    };
    for DeployedLrp { lrp, .. } in deployed::named(client, &project.name, ALL_SERVICES).await? {
        deployed::edit_lrp(client, &lrp.process_guid, record_images).await?;
    }
    Ok(rootfs_by_service)
}
