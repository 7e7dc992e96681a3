//! Removes services, each before those that it depends on, and with consent their volumes.

use std::{collections::BTreeSet, mem, time::Duration};

use capstan_client::{
    Client, Poller, ReadOptions, StopSubject, StopWait,
    cluster::{ComposeProject, ComposeRecord, StackOperation, VolumeEntry},
    receptor::Task,
    words::{self, machine},
};
use capstan_model::{auth::projects::ObjectKind, processes::volumes::instance};
use futures::{StreamExt, TryStreamExt, stream};
use serde::Serialize;

use crate::{
    CALLS_AT_ONCE, ConsentReply, Error, Event, NO_REQUEST, Observer, Selection, control,
    convert::{Project, VolumeKind, secret_prefix},
    deployed::{self, DeployedLrp},
    files,
    finding::Findings,
    ownership,
    record::{self, ExistingData, ignore_not_found},
    release::lock::StackLock,
    removal::{self, Inventory, Removal},
};

/// The options of `compose down`.
#[derive(Debug, Default)]
pub struct DownOptions {
    /// Empty for all.
    pub services: Vec<String>,
    pub volumes: bool,
    /// Lets `volumes` also select the services that are not in the file.
    pub remove_orphans: bool,
    /// Replaces `stop_grace_period`.
    pub timeout: Option<Duration>,
    pub wait_max: Duration,
    /// Whether only the record says which volumes are the stack's, as in a step.
    pub ignores_files: bool,
    pub request: Option<String>,
}

/// What `compose down` has removed, and the volumes that it has kept.
#[derive(Debug, Serialize)]
pub struct DownReport {
    pub project: String,
    /// The guids of LRPs and tasks.
    pub removed: BTreeSet<String>,
    pub deleted_volumes: BTreeSet<String>,
    pub kept_volumes: BTreeSet<String>,
}

impl DownReport {
    pub fn lines(&self) -> Vec<String> {
        let results = [
            ("removed", &self.removed),
            ("deleted volumes:", &self.deleted_volumes),
            ("kept volumes:", &self.kept_volumes),
        ];
        let listed = results.into_iter().filter(|(_, names)| !names.is_empty());
        listed
            .map(|(result, names)| format!("{result} {}", Vec::from_iter(names.clone()).join(", ")))
            .collect()
    }
}

/// What `down` has found, and what it will remove.
struct DownPlan {
    /// All LRPs of the stack.
    lrps: Vec<DeployedLrp>,
    tasks: Vec<(String, Task)>,
    existing: ExistingData,
    record: ComposeRecord,
    removed_lrps: Vec<DeployedLrp>,
    deleted_volumes: Vec<VolumeEntry>,
    notes: Vec<String>,
}

/// Runs `compose down`: plans the removal, asks before it deletes volumes, and executes the plan under the stack's
/// lock.
pub async fn down(
    options: &DownOptions,
    selection: &Selection,
    client: &Client,
    observer: &mut dyn Observer,
) -> Result<DownReport, Error> {
    let name = &files::project_name(selection, observer)?;
    let first_plan = DownPlan::make(name, options, selection, client, observer).await?;
    for note in &first_plan.notes {
        observer.warn(note);
    }
    // Ask before taking the lock, because taking it ends a running release, even if the user then declines.
    let mut ending_guids = first_plan.guids();
    ending_guids.extend(guids_still_stopping(client, name).await?);
    confirm_volume_deletion(&first_plan.deleted_volumes, &ending_guids, client, observer).await?;

    let request = options.request.as_deref();
    let lock =
        StackLock::acquire(client, name, StackOperation::Down, request, options.wait_max, observer).await?;
    let remove = async {
        // Without a ticket, the cluster has no stack locks, and so it executes no releases either.
        if lock.ticket().is_none() {
            return first_plan.execute(name, options, client, observer).await;
        }
        // Plan again: a release may have added services and volumes meanwhile. Delete only the confirmed volumes.
        let mut plan = DownPlan::make(name, options, selection, client, &mut SilentObserver).await?;
        plan.deleted_volumes.retain(|volume| {
            first_plan.deleted_volumes.iter().any(|confirmed| confirmed.name == volume.name)
        });
        plan.execute(name, options, client, observer).await
    };
    lock.hold(Box::pin(remove)).await
}

/// For a second plan, whose notes the first one has shown.
struct SilentObserver;

impl Observer for SilentObserver {
    fn event(&mut self, _: Event) {}

    fn ask(&mut self, _: &str) -> ConsentReply {
        ConsentReply::Absent
    }
}

impl DownPlan {
    /// Reads the stack from the cluster, and decides which services, tasks and volumes `down` removes. Fails for an
    /// unknown service.
    async fn make(
        name: &str,
        options: &DownOptions,
        selection: &Selection,
        client: &Client,
        observer: &mut dyn Observer,
    ) -> Result<Self, Error> {
        let lrps = deployed::lrps(client, name).await?;
        let mut tasks = deployed::tasks(client, name).await?;
        let existing = ExistingData::read(client).await?;
        let mut record = record::read(client, name).await?.record;
        record::add_deployed_state(&mut record, &lrps, &existing);
        let is_known = |service: &&String| {
            record.services.contains_key(*service)
                || lrps.iter().any(|lrp| lrp.marker.service == **service)
                || tasks.iter().any(|(task, _)| task == *service)
        };
        if let Some(unknown) = options.services.iter().find(|service| !is_known(service)) {
            return Err(deployed::no_service(name, unknown));
        }
        tasks.retain(|(service, _)| options.services.is_empty() || options.services.contains(service));

        let (file, is_file_doubtful) = match options.volumes && !options.ignores_files {
            true => read_file(options, selection, &record, &existing, observer)?,
            false => (None, false),
        };
        let volumes = client.volumes().await?;
        let projects = ownership::projects(client).await?;
        let inventory = Inventory {
            options,
            name,
            file: file.as_ref(),
            is_file_doubtful,
            profiles: &selection.profiles,
            record: &record,
            lrps: &lrps,
            volumes: &volumes,
            existing: &existing,
            projects: &projects,
        };
        let Removal { lrps: removed_lrps, volumes: deleted, mut notes } = inventory.removal();
        let deleted_volumes = Vec::from_iter(deleted.into_iter().cloned());

        // Warn about instance volumes that stay, because the next `up` does not use them again.
        for DeployedLrp { marker, lrp, extras, .. } in removed_lrps.iter().filter(|lrp| !lrp.marker.one_off) {
            let paths = Vec::from_iter(extras.kept_paths(&lrp.volumes, lrp.container.as_ref())).join(", ");
            if paths.is_empty() {
                continue;
            }
            for volume in deployed::used_instance_volumes(lrp, extras, &volumes) {
                if !deleted_volumes.contains(volume) {
                    notes.push(format!(
                        "{} has no named volume at {paths}, so the next up starts it without the data in the volume {}",
                        marker.service, volume.name
                    ));
                }
            }
        }
        Ok(Self { lrps, tasks, existing, record, removed_lrps, deleted_volumes, notes })
    }

    /// Returns the guids of the LRPs and tasks to remove.
    fn guids(&self) -> BTreeSet<String> {
        let lrps = self.removed_lrps.iter().map(|deployed| &deployed.lrp.process_guid);
        lrps.chain(self.tasks.iter().map(|(_, task)| &task.manifest.task_guid)).cloned().collect()
    }

    /// Removes the planned tasks, LRPs and volumes, and reports them together with the volumes that stay.
    async fn execute(
        &self,
        name: &str,
        options: &DownOptions,
        client: &Client,
        observer: &mut dyn Observer,
    ) -> Result<DownReport, Error> {
        // Record the volumes first, because after the removal no LRP names their owner. A full state is only a
        // warning, because `down` must still be able to make room.
        let record_volumes = record::update(client, name, NO_REQUEST, |stack| {
            record::add_deployed_state(&mut stack.record, &self.lrps, &self.existing);
        });
        match record_volumes.await {
            Err(error) if error.code() == Some("state_full") => {
                observer.warn(format!("cannot record the volumes: {error}"));
            }
            stored => drop(stored?),
        }

        remove_tasks(&self.tasks, options.wait_max, client, observer).await?;
        // With a timeout, services stop before they are removed. A global one cannot stop.
        let stopped_first = self
            .removed_lrps
            .iter()
            .filter(|deployed| options.timeout.is_some() && deployed.lrp.everywhere.is_none());
        let stop = async {
            control::stop_all(stopped_first.cloned().collect(), options.wait_max, client, observer).await?;
            remove(client, name, self.removed_lrps.clone(), options.wait_max, observer).await
        };
        control::with_timeout(options.timeout, &self.removed_lrps, client, stop).await?;
        let deleted_volumes =
            BTreeSet::from_iter(self.deleted_volumes.iter().map(|volume| volume.name.clone()));
        let removes_all_services = self.removed_lrps.len() == self.lrps.len();
        clean_up(name, &deleted_volumes, removes_all_services, options.volumes, client).await?;

        let removed = self.guids();
        let mounted = self.lrps.iter().flat_map(|deployed| &deployed.lrp.volumes).map(|mount| &mount.name);
        let lists_recorded = options.volumes || options.services.is_empty();
        let stack_volumes = self.existing.volumes.iter().filter(|name| {
            let belongs_to_removed_lrp =
                instance::owner(name).is_some_and(|owner| removed.contains(owner.guid.as_str()));
            let is_recorded = self.record.volumes.contains_key(*name);
            belongs_to_removed_lrp || (lists_recorded && is_recorded)
        });
        let kept =
            mounted.chain(stack_volumes).filter(|name| !name.is_empty() && !deleted_volumes.contains(*name));
        let kept_volumes = kept.cloned().collect();
        Ok(DownReport { project: name.to_owned(), removed, deleted_volumes, kept_volumes })
    }
}

/// Reads the compose file for `down --volumes`. Returns the stack, if there is a file, and whether it has errors. With
/// `-p`, the record makes up for missing variables or files.
fn read_file(
    options: &DownOptions,
    selection: &Selection,
    record: &ComposeRecord,
    existing: &ExistingData,
    observer: &mut dyn Observer,
) -> Result<(Option<Project>, bool), Error> {
    let unknown_volumes = Vec::from_iter(
        record
            .volumes
            .iter()
            .filter(|(_, volume)| volume.kind == VolumeKind::Unknown)
            .map(|(name, _)| &**name),
    );
    let has_record = record.revision > 0 || !record.services.is_empty();
    // Whether the record can replace the file in telling which volumes are external.
    let is_recorded = !record.releases.is_empty() || (has_record && unknown_volumes.is_empty());
    // `down` spares the volumes of other stacks, so they are not an error.
    let existing = ExistingData { claims: Default::default(), ..existing.clone() };
    let selection = &Selection { named: options.services.clone(), existing, ..selection.clone() };
    let findings = Findings::default();

    let prefix = selection.project_name.as_ref().map(|name| format!("{name}-"));
    let has_prefix = |volume: &String| prefix.as_ref().is_some_and(|prefix| volume.starts_with(prefix));
    let needs_file = !is_recorded && selection.existing.volumes.iter().any(has_prefix);
    let file = if files::has_only_stack_name(selection)? && !needs_file {
        None
    } else {
        let is_classic = false;
        Some(files::converted(files::local_loader(selection, &findings)?, selection, is_classic))
    };

    let has_errors = findings.has_errors();
    let is_file_empty = file.as_ref().is_some_and(|file| file.services.is_empty());
    let record_suffices = is_recorded && selection.project_name.is_some() && !is_file_empty;
    if has_errors && !record_suffices {
        observer.status(
            "--volumes reads the file to spare external volumes, unless you give -p and up has recorded them",
        );
        findings.report(observer)?;
    }
    if (file.is_none() || has_errors) && !unknown_volumes.is_empty() {
        observer.warn(format!(
            "these volumes stay, because only their file says whether they are external: {}",
            unknown_volumes.join(", ")
        ));
    }
    Ok((file, has_errors))
}

/// Asks whether to delete `volumes`, before anything is removed. Fails if an LRP or a task outside `ending` uses one.
async fn confirm_volume_deletion(
    volumes: &[VolumeEntry],
    ending: &BTreeSet<String>,
    client: &Client,
    observer: &mut dyn Observer,
) -> Result<(), Error> {
    let is_deleted = |name: &str| volumes.iter().any(|volume| volume.name == name);
    // List the volumes again, because the container of a `run` may have stopped using one meanwhile.
    for volume in client.volumes().await?.iter().filter(|volume| is_deleted(&volume.name)) {
        if let Some(other) = volume.lrps.iter().chain(&volume.tasks).find(|user| !ending.contains(*user)) {
            let text = format!("the volume {} is also used by {other}", volume.name);
            return Err(Error::refused(text, "keep the volumes, or declare the volume as external"));
        }
    }
    if volumes.is_empty() {
        return Ok(());
    }
    check_permission(client, volumes.iter().map(|volume| &*volume.name)).await?;
    let listed = volumes
        .iter()
        .map(|volume| format!("{} on {}", volume.name, machine(&volume.cell, volume.cell_name.as_deref())));
    observer
        .confirm(&format!("Delete the volumes {}, with all their data?", Vec::from_iter(listed).join(", ")))
}

/// Fails if the caller may not delete one of the volumes. The cluster would refuse too, but only after the services are
/// gone.
async fn check_permission(client: &Client, volumes: impl Iterator<Item = &str>) -> Result<(), Error> {
    let auth = client.auth().await?;
    let projects = ownership::projects(client).await?;
    if !auth.required {
        return Ok(());
    }
    for volume in volumes {
        let owner = projects.owner(&ObjectKind::Volume.named(volume));
        let project_allows_removal =
            owner.and_then(|name| projects.get(name)).is_some_and(|project| project.allow_volume_removal);
        let mut sufficient_roles = Vec::new();
        if let Some(owner) = owner {
            sufficient_roles.extend(auth.admin_roles.iter().map(|admin| format!("{admin}@{owner}")));
        }
        sufficient_roles.extend(auth.admin_roles.iter().cloned());
        if !project_allows_removal && !sufficient_roles.iter().any(|role| auth.caller.roles.contains(role)) {
            let text =
                format!("deleting the volume {volume} takes the role {}", sufficient_roles.join(" or "));
            let remedy = owner.map(|name| format!(" for capstan project set {name} --allow-volume-removal"));
            return Err(Error::refused(
                text,
                format!("keep the volumes, or ask an admin{}", remedy.unwrap_or_default()),
            ));
        }
    }
    Ok(())
}

/// Deletes `volumes`, and drops what no longer exists from the record. If no service remains, it also
/// deletes the stack's unused secrets.
async fn clean_up(
    project: &str,
    volumes: &BTreeSet<String>,
    removes_all_services: bool,
    forgets_releases: bool,
    client: &Client,
) -> Result<(), Error> {
    for secret in client.secrets(ReadOptions::default()).await?.secrets {
        if removes_all_services
            && secret.name.starts_with(&secret_prefix(project))
            && secret.used_by.is_empty()
        {
            ignore_not_found(client.delete_secret(&secret.name).await)?;
        }
    }
    let removals = volumes.iter().map(async |volume| ignore_not_found(client.remove_volume(volume).await));
    stream::iter(removals).buffer_unordered(CALLS_AT_ONCE).try_collect::<()>().await?;

    let existing = ExistingData::read(client).await?;
    let prune = |ComposeProject { record, running, .. }: &mut ComposeProject| {
        record.forget_volumes(|name| volumes.contains(name));
        // Keep the releases if they have stored manifests, because a rollback can then restore removed services.
        let has_manifests = record
            .releases
            .iter()
            .flat_map(|release| release.services.values())
            .any(|service| !service.manifest.is_empty());
        let kept_releases =
            if has_manifests && !forgets_releases { mem::take(&mut record.releases) } else { Vec::new() };
        removal::prune_record(record, |name| running.contains_key(name), &existing);
        record.releases.extend(kept_releases);
    };
    Ok(record::update(client, project, NO_REQUEST, prune).await.map(drop)?)
}

/// Cancels the running tasks, and deletes each task once its processes have ended. Deleting it last means that a
/// repeated `down` still finds the task, and waits for it.
async fn remove_tasks(
    tasks: &[(String, Task)],
    wait_max: Duration,
    client: &Client,
    observer: &mut dyn Observer,
) -> Result<(), Error> {
    for (_, task) in tasks.iter().filter(|(_, task)| !deployed::has_ended(task)) {
        ignore_not_found(client.cancel_task(&task.manifest.task_guid).await)?;
    }
    for (_, task) in tasks {
        let guid = &task.manifest.task_guid;
        wait_for_processes(StopWait::begin(client, StopSubject::Task(guid), wait_max).await, observer)
            .await?;
        ignore_not_found(client.delete_task(guid).await)?;
    }
    Ok(())
}

/// The removed LRPs of a stack that still have instances.
async fn guids_still_stopping(client: &Client, project: &str) -> Result<BTreeSet<String>, Error> {
    let instances = deployed::instances_of_removed_lrps(client, project).await?;
    Ok(instances.into_iter().map(|instance| instance.process_guid).collect())
}

/// Removes LRPs in waves, each before those that it depends on, and waits until their instances have stopped. It also
/// waits for the instances of LRPs that an interrupted command has removed.
async fn remove(
    client: &Client,
    project: &str,
    mut lrps: Vec<DeployedLrp>,
    wait_max: Duration,
    observer: &mut dyn Observer,
) -> Result<(), Error> {
    let mut wave = BTreeSet::new();
    loop {
        // Wait for the last wave even if it has no instance records left, because its processes may still run.
        let awaited = &wave | &guids_still_stopping(client, project).await?;
        for guid in awaited {
            until_gone(client, &guid, wait_max, observer).await?;
        }
        if lrps.is_empty() {
            return Ok(());
        }
        wave = deployed::take_next_stop_wave(&mut lrps)
            .into_iter()
            .map(|deployed| deployed.lrp.process_guid)
            .collect();
        for guid in &wave {
            ignore_not_found(client.remove_lrp(guid).await)?;
        }
    }
}

/// Waits until all processes of an LRP have ended, also those of instances that were replaced earlier.
pub(crate) async fn until_gone(
    client: &Client,
    guid: &str,
    wait_max: Duration,
    observer: &mut dyn Observer,
) -> Result<(), Error> {
    observer.status(format!("stopping {guid}"));
    let processes = StopWait::begin(client, StopSubject::Lrp(guid), wait_max).await;
    let mut poller = Poller::new(wait_max);
    while poller.tick().await {
        match poller.read(client.instances_of(guid)).await? {
            Some(instances) if instances.is_empty() => return wait_for_processes(processes, observer).await,
            Some(_) if client.desired_lrp(guid).await.is_ok_and(|lrp| lrp.manifest.instances > 0) => {
                return Err(Error::overtaken(guid, "it has started it again"));
            }
            Some(_) => {}
            None => observer.event(Event::Unreachable),
        }
    }
    let text = format!(
        "{guid}: timed out after {} while it stops; the cluster keeps trying",
        humantime::format_duration(wait_max)
    );
    Err(Error::timed_out(text, format!("capstan lrp explain {guid}")))
}

async fn wait_for_processes(processes: StopWait<'_>, observer: &mut dyn Observer) -> Result<(), Error> {
    let outcome = processes.finish(|line| observer.status(line)).await?;
    for warning in outcome.warnings {
        observer.warn(warning);
    }
    outcome.failure.map_or(Ok(()), |text| Err(Error::timed_out(text, words::AFTER_UNCONFIRMED_STOP)))
}
