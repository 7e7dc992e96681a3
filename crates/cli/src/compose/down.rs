//! `capstan compose down`: removes the services, each before those that it depends on.

use std::{collections::BTreeSet, time::Duration};

use capstan_client::{CallError, Client, ReadOptions, words::machine};
use capstan_model::{auth::projects::ObjectKind, processes::volumes::instance};
use serde_json::json;

use super::{
    convert::{VolumeKind, secret_prefix},
    deployed::{self, DeployedLrp},
    load::Selection,
};
use crate::{
    confirm::{self, Consent},
    console::Console,
    failure::{Exit, Failure},
    lrp::wait::{self, Goal, Wait},
    options::{CallOptions, Output},
};

#[derive(Debug, clap::Args)]
pub(super) struct Down {
    /// Also delete the volumes of the file with all their data, except external ones and local directories
    #[arg(short, long)]
    volumes: bool,
    /// Accepted as in Docker; down always removes all services
    #[arg(long = "remove-orphans")]
    _remove_orphans: bool,
    #[command(flatten)]
    consent: Consent,
    /// Time limit for the stop of each service
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = humantime::parse_duration)]
    wait_max: Duration,
}

pub(super) async fn run(
    down: &Down,
    selection: &Selection,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let (client, name) = (options.client()?, super::project_name(selection, console)?);
    let (lrps, tasks) = (deployed::lrps(&client, &name).await?, deployed::tasks(&client, &name).await?);
    let guids = lrps.iter().map(|deployed| &deployed.lrp.process_guid);
    let removed: BTreeSet<String> =
        guids.chain(tasks.iter().map(|(_, task)| &task.manifest.task_guid)).cloned().collect();
    let mounted = lrps.iter().flat_map(|deployed| &deployed.lrp.volumes).map(|mount| mount.name.clone());
    let mut kept: BTreeSet<String> = mounted.filter(|name| !name.is_empty()).collect();
    let all = client.volumes().await?.into_iter().map(|volume| volume.name);
    kept.extend(
        all.filter(|name| instance::owner(name).is_some_and(|owner| removed.contains(owner.guid.as_str()))),
    );
    let doomed = if down.volumes {
        confirmed_volumes(down, selection, &client, &removed, console).await?
    } else {
        vec![]
    };

    for (_, task) in &tasks {
        if !deployed::has_ended(task) {
            unless_gone(client.cancel_task(&task.manifest.task_guid).await)?;
        }
        unless_gone(client.delete_task(&task.manifest.task_guid).await)?;
    }
    remove(&client, &name, lrps, down.wait_max, console).await?;
    for secret in client.secrets(ReadOptions::default()).await?.secrets {
        if secret.name.starts_with(&secret_prefix(&name)) && secret.used_by.is_empty() {
            unless_gone(client.delete_secret(&secret.name).await)?;
        }
    }
    for volume in &doomed {
        unless_gone(client.remove_volume(volume).await)?;
        kept.remove(volume);
    }

    if options.output == Output::Json {
        let shown =
            json!({ "project": name, "removed": removed, "deleted_volumes": doomed, "kept_volumes": kept });
        return Ok(console.json(&shown)?);
    }
    if removed.is_empty() {
        console.note(&format!("{name} has no services"))?;
    }
    let results = [
        ("removed", Vec::from_iter(removed)),
        ("deleted volumes:", doomed),
        ("kept volumes:", Vec::from_iter(kept)),
    ];
    for (result, names) in results.iter().filter(|(_, names)| !names.is_empty()) {
        console.line(format!("{result} {}", names.join(", ")))?;
    }
    Ok(())
}

/// Asks before anything is removed.
async fn confirmed_volumes(
    down: &Down,
    selection: &Selection,
    client: &Client,
    own: &BTreeSet<String>,
    console: &mut Console,
) -> Result<Vec<String>, Failure> {
    let project = super::read_project(&super::with_existing_data(selection, client).await?, false, console);
    if project.is_err() {
        console.note("--volumes reads the file to spare external volumes; without it, use capstan volume rm after down")?;
    }
    let project = project?;
    let is_own =
        |guid: &str| own.contains(guid) || project.services.iter().any(|service| service.guid() == guid);
    let mut volumes = client.volumes().await?;
    volumes.retain(|volume| match project.volumes.get(&volume.name) {
        Some(declared) => !matches!(declared.kind, VolumeKind::External | VolumeKind::Directory),
        None => instance::owner(&volume.name).is_some_and(|owner| is_own(owner.guid.as_str())),
    });
    for volume in &volumes {
        if let Some(other) = volume.lrps.iter().chain(&volume.tasks).find(|user| !own.contains(*user)) {
            let text = format!("the volume {} is also used by {other}", volume.name);
            return Err(Failure::new(
                Exit::Refused,
                text,
                "leave out --volumes, or declare the volume as external",
            ));
        }
    }
    let listed: Vec<_> = volumes
        .iter()
        .map(|volume| format!("{} on {}", volume.name, machine(&volume.cell, volume.cell_name.as_deref())))
        .collect();
    if !listed.is_empty() {
        check_admin(client, volumes.iter().map(|volume| &*volume.name)).await?;
        confirm::ask(
            &format!("Delete the volumes {}, with all their data?", listed.join(", ")),
            down.consent,
            console,
        )?;
    }
    Ok(volumes.into_iter().map(|volume| volume.name).collect())
}

/// The cluster would refuse too, but only after the services are gone.
async fn check_admin(client: &Client, volumes: impl Iterator<Item = &str>) -> Result<(), Failure> {
    let (auth, projects) = (client.auth().await?, crate::project::names(client).await?);
    for volume in volumes.filter(|_| auth.required) {
        let owner = projects.owner(&ObjectKind::Volume.named(volume));
        let scoped = auth.admin_roles.iter().filter_map(|admin| Some(format!("{admin}@{}", owner?)));
        let sufficient: Vec<_> = scoped.chain(auth.admin_roles.iter().cloned()).collect();
        if !sufficient.iter().any(|role| auth.caller.roles.contains(role)) {
            let text = format!("deleting the volume {volume} takes the role {}", sufficient.join(" or "));
            return Err(Failure::new(Exit::Refused, text, "leave out --volumes, or ask an admin"));
        }
    }
    Ok(())
}

/// Removes LRPs in waves, and waits until their instances have stopped.
pub(super) async fn remove(
    client: &Client,
    project: &str,
    mut lrps: Vec<DeployedLrp>,
    wait_max: Duration,
    console: &mut Console,
) -> Result<(), Failure> {
    loop {
        // This includes those of an interrupted run.
        let (actual, desired) =
            (client.actual_lrps(Some(project)).await?, client.desired_lrps(Some(project)).await?);
        let mut stopping: BTreeSet<_> = actual.into_iter().map(|instance| instance.process_guid).collect();
        stopping.retain(|guid| desired.iter().all(|lrp| lrp.manifest.process_guid != *guid));
        for guid in stopping {
            console.note(&format!("stopping {guid}"))?;
            wait::until(Goal::Gone, client, &guid, Wait { no_wait: false, wait_max }, console).await?;
        }
        if lrps.is_empty() {
            return Ok(());
        }
        for deployed in deployed::next_to_stop(&mut lrps) {
            unless_gone(client.remove_lrp(&deployed.lrp.process_guid).await)?;
        }
    }
}

/// What is gone already need not be removed.
pub(super) fn unless_gone(removed: Result<(), CallError>) -> Result<(), CallError> {
    removed.or_else(|error| if error.is_not_found() { Ok(()) } else { Err(error) })
}
