//! `capstan compose stop`, `start`, `restart` and `pull`. None of them changes a manifest.

use std::collections::BTreeMap;

use capstan_client::receptor::Task;

use super::{
    classic,
    convert::{Condition, Project},
    deployed::{self, DeployedLrp},
    images::read_unless_built,
    load::Selection,
    ps,
    starter::{self, Start, StartKind},
    up::Patience,
};
use crate::{
    confirm::Consent,
    console::Console,
    failure::{Exit, Failure},
    lrp::{
        wait::{self, Goal, Wait},
        words::image,
    },
    options::{CallOptions, Output},
};

#[derive(Debug, clap::Args)]
pub(super) struct Targets {
    /// Only these services
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
    #[command(flatten)]
    patience: Patience,
    #[command(flatten)]
    consent: Consent,
}

#[derive(Debug, clap::Args)]
pub(super) struct Pull {
    /// Only these services
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
    /// Do not print the digests
    #[arg(short, long)]
    quiet: bool,
}

pub(super) async fn stop(
    targets: &Targets,
    project: &str,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let client = options.client()?;
    let mut lrps = deployed::named(&client, project, &targets.services).await?;
    if let Some(global) = lrps.iter().find(|deployed| deployed.lrp.everywhere.is_some()) {
        let text = format!("{} is global, so it runs as long as it exists", global.marker.service);
        let next = format!("name the other services, or run capstan lrp rm {}", global.lrp.process_guid);
        return Err(Failure::new(Exit::Refused, text, next));
    }
    classic::confirm_loss(&client, &lrps, targets.consent, console).await?;
    let wait = Wait { no_wait: false, wait_max: targets.patience.limit() };
    while !lrps.is_empty() {
        let mut wave = deployed::next_to_stop(&mut lrps);
        for deployed in wave.iter_mut().filter(|deployed| deployed.lrp.instances > 0) {
            deployed.marker.stopped = Some(deployed.lrp.instances);
            deployed.store(&client, Some(0)).await?;
        }
        for deployed in wave {
            console.note(&format!("stopping {}", deployed.lrp.process_guid))?;
            wait::until(Goal::Gone, &client, &deployed.lrp.process_guid, wait, console).await?;
        }
    }
    ps::run(project, options, console).await
}

pub(super) async fn start(
    targets: &Targets,
    restarts: bool,
    project: &str,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let client = options.client()?;
    let named = deployed::named(&client, project, &targets.services).await?;
    if named.is_empty() {
        return Err(Failure::new(Exit::Refused, format!("{project} has no services"), "capstan compose up"));
    }
    let mut wanted: Vec<String> = named.into_iter().map(|lrp| lrp.marker.service).collect();
    let (mut all, mut lrps) = (deployed::lrps(&client, project).await?, Vec::new());
    while !all.is_empty() {
        lrps.extend(deployed::next_to_stop(&mut all));
    }
    if restarts {
        for DeployedLrp { marker, .. } in lrps.iter().rev() {
            if marker.follows.iter().any(|name| wanted.contains(name)) {
                wanted.push(marker.service.clone());
            }
        }
    } else {
        for DeployedLrp { marker, .. } in &lrps {
            if wanted.contains(&marker.service) {
                wanted.extend(marker.depends_on.iter().cloned());
            }
        }
    }
    lrps.retain(|lrp| wanted.contains(&lrp.marker.service));
    if restarts {
        classic::confirm_loss(&client, &lrps, targets.consent, console).await?;
    } else {
        check_tasks(&lrps, &deployed::tasks(&client, project).await?)?;
    }
    let starts = lrps.iter().rev().map(|lrp| {
        let condition =
            |name| if lrp.marker.healthy.contains(name) { Condition::Healthy } else { Condition::Started };
        Start {
            name: &lrp.marker.service,
            guid: &lrp.lrp.process_guid,
            after: lrp.marker.depends_on.iter().map(|name| (name.as_str(), condition(name))).collect(),
            is_classic: lrp.is_classic,
            kind: StartKind::Stored(lrp, restarts),
        }
    });
    let starts: Vec<_> = starts.collect();
    starter::run(&client, &starts, targets.patience.limit(), console).await?;
    ps::run(project, options, console).await
}

/// `start` reads no file, so it cannot run a task that is due.
fn check_tasks(lrps: &[DeployedLrp], tasks: &[(String, Task)]) -> Result<(), Failure> {
    for DeployedLrp { marker, .. } in lrps.iter().filter(|lrp| lrp.marker.stopped.is_some()) {
        for (name, done) in &marker.tasks {
            if done.sha256.is_empty() || tasks.iter().any(|(service, task)| service == name && task.failed) {
                let text = format!("{} needs {name}, which has not succeeded", marker.service);
                return Err(Failure::new(Exit::Refused, text, "capstan compose up"));
            }
        }
    }
    Ok(())
}

/// Records the present digests in the markers. The cells download the layers when `up` needs them.
pub(super) async fn pull(
    pull: &Pull,
    selection: &Selection,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let selection = Selection { named: pull.services.clone(), ..selection.clone() };
    let (client, project) = (options.client()?, super::read_project(&selection, false, console)?);
    pull.services.iter().try_for_each(|name| project.service(name).map(drop))?;
    let (mut digests, mut found) = (BTreeMap::new(), BTreeMap::new());
    for service in project
        .services
        .iter()
        .filter(|service| pull.services.is_empty() || pull.services.contains(&service.name))
    {
        let tag = &service.manifest.lrp.rootfs;
        if !digests.contains_key(tag) {
            digests.insert(tag, read_unless_built(&client, service).await?);
        }
        match &digests[tag] {
            Some(rootfs) => drop(found.insert(&service.name, rootfs.clone())),
            None => console.note(&format!("note: {} has no image to pull; up builds it", service.name))?,
        }
    }
    keep_for_up(&project, found, pull.quiet, options, console).await
}

/// Stores the next `rootfs` of some services in the markers, and shows it.
pub(super) async fn keep_for_up(
    project: &Project,
    found: BTreeMap<&String, String>,
    is_quiet: bool,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let client = options.client()?;
    for mut deployed in deployed::named(&client, &project.name, &[]).await? {
        let marker = &mut deployed.marker;
        for (name, rootfs) in
            marker.tasks.keys().chain([&marker.service]).filter_map(|name| found.get_key_value(name))
        {
            let service = project.service(name)?;
            marker.pulled.retain(|earlier| !service.may_run(earlier));
            marker.pulled.insert(rootfs.clone());
        }
        deployed.store(&client, None).await?;
    }
    if options.output == Output::Json {
        return Ok(console.json(&found)?);
    }
    for (name, rootfs) in found.iter().filter(|_| !is_quiet) {
        console.line(format!("{name}: {}", image(rootfs).unwrap_or_default()))?;
    }
    Ok(())
}
