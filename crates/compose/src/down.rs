//! Removes services, each before those that it depends on, and with consent their volumes.

use std::{collections::BTreeSet, time::Duration};

use capstan_client::{
    Client, Poller, ReadOptions, StopSubject, StopWait,
    cluster::{ComposeProject, ComposeRecord, VolumeEntry},
    receptor::Task,
    words::{self, machine},
};
use capstan_model::{auth::projects::ObjectKind, processes::volumes::instance};
use serde::Serialize;

use crate::{
    Error, Event, Observer, Selection, control,
    convert::{Project, VolumeKind, secret_prefix},
    deployed::{self, DeployedLrp},
    files,
    finding::Findings,
    ownership,
    record::{self, ExistingData, or_default},
    removal::{self, Inventory},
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

pub async fn down(
    options: &DownOptions,
    selection: &Selection,
    client: &Client,
    observer: &mut dyn Observer,
) -> Result<DownReport, Error> {
    let name = &files::project_name(selection, observer)?;
    let (lrps, mut tasks) = (deployed::lrps(client, name).await?, deployed::tasks(client, name).await?);
    let (existing, mut record) =
        (ExistingData::read(client).await?, record::read(client, name).await?.record);
    record::adopt(&mut record, &lrps, &existing);
    let is_known = |service: &&String| {
        record.services.contains_key(*service)
            || lrps.iter().any(|it| it.marker.service == **service)
            || tasks.iter().any(|(task, _)| task == *service)
    };
    if let Some(unknown) = options.services.iter().find(|service| !is_known(service)) {
        return Err(deployed::no_service(name, unknown));
    }
    tasks.retain(|(service, _)| options.services.is_empty() || options.services.contains(service));

    let (file, is_file_doubtful) = if options.volumes {
        read_file(options, selection, &record, &existing, observer)?
    } else {
        (None, false)
    };
    let (volumes, projects) = (client.volumes().await?, ownership::projects(client).await?);
    let removal = Inventory {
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
    }
    .removal();
    let guids = removal.lrps.iter().map(|deployed| &deployed.lrp.process_guid);
    let removed: BTreeSet<String> =
        guids.chain(tasks.iter().map(|(_, task)| &task.manifest.task_guid)).cloned().collect();
    removal.notes.iter().for_each(|note| observer.warn(note));
    confirm(&removal.volumes, &(&removed | &stopping(client, name).await?), client, observer).await?;

    // Afterwards no LRP says whose the volumes are. A full state must not keep anybody from making room.
    match record::update(client, name, None, |shown| record::adopt(&mut shown.record, &lrps, &existing)).await
    {
        Err(error) if error.code() == Some("state_full") => {
            observer.warn(format!("cannot record the volumes: {error}"));
        }
        stored => drop(stored?),
    }
    remove_tasks(&tasks, options.wait_max, client, observer).await?;
    if options.timeout.is_some() {
        let counted = Vec::from_iter(removal.lrps.iter().filter(|it| it.lrp.everywhere.is_none()).cloned());
        let stop = async {
            control::stop_all(counted, options.wait_max, client, observer).await?;
            remove(client, name, removal.lrps.clone(), options.wait_max, observer).await
        };
        control::with_timeout(options.timeout, &removal.lrps, client, stop).await?;
    } else {
        remove(client, name, removal.lrps.clone(), options.wait_max, observer).await?;
    }
    let deleted_volumes = BTreeSet::from_iter(removal.volumes.iter().map(|volume| volume.name.clone()));
    clean_up(name, &deleted_volumes, removal.lrps.len() == lrps.len(), client).await?;

    let mounted = lrps.iter().flat_map(|deployed| &deployed.lrp.volumes).map(|mount| &mount.name);
    let own = existing.volumes.iter().filter(|name| {
        instance::owner(name).is_some_and(|owner| removed.contains(owner.guid.as_str()))
            || (options.volumes || options.services.is_empty()) && record.volumes.contains_key(*name)
    });
    let kept_volumes = mounted
        .chain(own)
        .filter(|name| !name.is_empty() && !deleted_volumes.contains(*name))
        .cloned()
        .collect();
    Ok(DownReport { project: name.clone(), removed, deleted_volumes, kept_volumes })
}

/// Returns the stack, and whether it has errors. With `-p`, the record makes up for missing variables or files.
fn read_file(
    options: &DownOptions,
    selection: &Selection,
    record: &ComposeRecord,
    existing: &ExistingData,
    observer: &mut dyn Observer,
) -> Result<(Option<Project>, bool), Error> {
    let unknown = Vec::from_iter(
        record.volumes.iter().filter(|(_, it)| it.kind == VolumeKind::Unknown).map(|(name, _)| &**name),
    );
    let is_recorded = !record.releases.is_empty()
        || unknown.is_empty() && (record.revision > 0 || !record.services.is_empty());
    // `down` spares the volumes of other stacks, so they are not an error.
    let existing = ExistingData { claims: Default::default(), ..existing.clone() };
    let (selection, findings) =
        (&Selection { named: options.services.clone(), existing, ..selection.clone() }, Findings::default());
    let file =
        match files::is_absent(selection)? {
            true if is_recorded
                || !selection.existing.volumes.iter().any(|it| {
                    selection.project_name.iter().any(|name| it.starts_with(&format!("{name}-")))
                }) =>
            {
                None
            }
            _ => Some(files::converted(files::local_loader(selection, &findings)?, selection, false)),
        };
    let is_doubtful = findings.has_errors();
    if is_doubtful
        && !(is_recorded
            && selection.project_name.is_some()
            && file.iter().all(|file| !file.services.is_empty()))
    {
        observer.status(
            "--volumes reads the file to spare external volumes, unless you give -p and up has recorded them",
        );
        findings.report(observer)?;
    }
    if (file.is_none() || is_doubtful) && !unknown.is_empty() {
        observer.warn(format!(
            "these volumes stay, because only their file says whether they are external: {}",
            unknown.join(", ")
        ));
    }
    Ok((file, is_doubtful))
}

/// Asks before anything is removed. `own` has the guids of the work that ends first.
async fn confirm(
    volumes: &[&VolumeEntry],
    own: &BTreeSet<String>,
    client: &Client,
    observer: &mut dyn Observer,
) -> Result<(), Error> {
    // The container of a `run` may have ended since the volumes were listed.
    for volume in client.volumes().await?.iter().filter(|now| volumes.iter().any(|it| it.name == now.name)) {
        if let Some(other) = volume.lrps.iter().chain(&volume.tasks).find(|user| !own.contains(*user)) {
            let text = format!("the volume {} is also used by {other}", volume.name);
            return Err(Error::refused(text, "leave out --volumes, or declare the volume as external"));
        }
    }
    if volumes.is_empty() {
        return Ok(());
    }
    check_admin(client, volumes.iter().map(|volume| &*volume.name)).await?;
    let listed =
        volumes.iter().map(|it| format!("{} on {}", it.name, machine(&it.cell, it.cell_name.as_deref())));
    observer
        .confirm(&format!("Delete the volumes {}, with all their data?", Vec::from_iter(listed).join(", ")))
}

/// The cluster would refuse too, but only after the services are gone.
async fn check_admin(client: &Client, volumes: impl Iterator<Item = &str>) -> Result<(), Error> {
    let (auth, projects) = (client.auth().await?, ownership::projects(client).await?);
    for volume in volumes.filter(|_| auth.required) {
        let owner = projects.owner(&ObjectKind::Volume.named(volume));
        let scoped = auth.admin_roles.iter().filter_map(|admin| Some(format!("{admin}@{}", owner?)));
        let sufficient: Vec<_> = scoped.chain(auth.admin_roles.iter().cloned()).collect();
        if !sufficient.iter().any(|role| auth.caller.roles.contains(role)) {
            let text = format!("deleting the volume {volume} takes the role {}", sufficient.join(" or "));
            return Err(Error::refused(text, "leave out --volumes, or ask an admin"));
        }
    }
    Ok(())
}

async fn clean_up(
    project: &str,
    volumes: &BTreeSet<String>,
    is_last: bool,
    client: &Client,
) -> Result<(), Error> {
    for secret in client.secrets(ReadOptions::default()).await?.secrets {
        if is_last && secret.name.starts_with(&secret_prefix(project)) && secret.used_by.is_empty() {
            or_default(client.delete_secret(&secret.name).await)?;
        }
    }
    for volume in volumes {
        or_default(client.remove_volume(volume).await)?;
    }
    let existing = ExistingData::read(client).await?;
    let forget = |ComposeProject { record, running, .. }: &mut ComposeProject| {
        removal::forget(record, |name| running.contains_key(name), &existing);
    };
    Ok(record::update(client, project, None, forget).await.map(drop)?)
}

/// Deletes each task after its processes have ended, so that a repeated command waits for them too.
async fn remove_tasks(
    tasks: &[(String, Task)],
    wait_max: Duration,
    client: &Client,
    observer: &mut dyn Observer,
) -> Result<(), Error> {
    for (_, task) in tasks.iter().filter(|(_, task)| !deployed::has_ended(task)) {
        or_default(client.cancel_task(&task.manifest.task_guid).await)?;
    }
    for (_, task) in tasks {
        let guid = &task.manifest.task_guid;
        finish(StopWait::begin(client, StopSubject::Task(guid), wait_max).await, observer).await?;
        or_default(client.delete_task(guid).await)?;
    }
    Ok(())
}

/// The removed LRPs of a stack that still have instances.
async fn stopping(client: &Client, project: &str) -> Result<BTreeSet<String>, Error> {
    let (actual, desired) =
        (client.actual_lrps(Some(project)).await?, client.desired_lrps(Some(project)).await?);
    let guids = actual.into_iter().map(|instance| instance.process_guid);
    Ok(guids.filter(|guid| desired.iter().all(|lrp| lrp.manifest.process_guid != *guid)).collect())
}

/// Removes LRPs in waves, and waits until their instances have stopped, and those of an interrupted command.
pub(crate) async fn remove(
    client: &Client,
    project: &str,
    mut lrps: Vec<DeployedLrp>,
    wait_max: Duration,
    observer: &mut dyn Observer,
) -> Result<(), Error> {
    let mut wave = BTreeSet::new();
    loop {
        // An LRP without records may still have processes.
        for guid in &wave | &stopping(client, project).await? {
            until_gone(client, &guid, wait_max, observer).await?;
        }
        if lrps.is_empty() {
            return Ok(());
        }
        wave = deployed::next_to_stop(&mut lrps).into_iter().map(|it| it.lrp.process_guid).collect();
        for guid in &wave {
            or_default(client.remove_lrp(guid).await)?;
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
            Some(instances) if instances.is_empty() => return finish(processes, observer).await,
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

async fn finish(processes: StopWait<'_>, observer: &mut dyn Observer) -> Result<(), Error> {
    let outcome = processes.finish(|line| observer.status(line)).await?;
    for warning in outcome.warnings {
        observer.warn(warning);
    }
    outcome.failure.map_or(Ok(()), |text| Err(Error::timed_out(text, words::AFTER_UNCONFIRMED_STOP)))
}
