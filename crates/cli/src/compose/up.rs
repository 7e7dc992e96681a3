//! `capstan compose up`: executes a plan. Each step can be repeated, so an interrupted `up` can be too.

use std::{collections::BTreeMap, mem, time::Duration};

use capstan_client::Client;

use super::{
    certificates, classic, down,
    due::ServiceAction,
    load::Selection,
    plan::{self, ProjectPlan, Wishes},
    ps,
    starter::{self, Start, StartKind},
};
use crate::{
    confirm::{self, Consent},
    console::Console,
    failure::Failure,
    options::CallOptions,
};

#[derive(Debug, clap::Args)]
pub(super) struct Up {
    #[command(flatten)]
    wishes: Wishes,
    #[command(flatten)]
    patience: Patience,
    #[command(flatten)]
    consent: Consent,
    /// Accepted as in Docker; services always run in the background
    #[arg(short = 'd', long = "detach")]
    _detach: bool,
    /// Accepted as in Docker; up always waits
    #[arg(long = "wait")]
    _wait: bool,
}

#[derive(Debug, Clone, Copy, clap::Args)]
pub(super) struct Patience {
    /// Time limit for all services, with the pulls of their images
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = humantime::parse_duration)]
    wait_max: Duration,
    /// The same in seconds, as in Docker
    #[arg(long, value_name = "SECONDS", conflicts_with = "wait_max")]
    wait_timeout: Option<u64>,
}

impl Patience {
    pub(super) fn limit(self) -> Duration {
        self.wait_timeout.filter(|seconds| *seconds > 0).map_or(self.wait_max, Duration::from_secs)
    }
}

pub(super) async fn run(
    up: &Up,
    selection: &Selection,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let client = options.client()?;
    let plan = execute(&up.wishes, up.patience.limit(), up.consent, selection, &client, console).await?;
    let certified = certificates::wait(&plan, up.patience.limit(), &client, console).await;
    certified.and(ps::run(&plan.project.name, options, console).await)
}

pub(super) async fn execute(
    wishes: &Wishes,
    wait_max: Duration,
    consent: Consent,
    selection: &Selection,
    client: &Client,
    console: &mut Console,
) -> Result<ProjectPlan, Failure> {
    let mut plan = plan::make(wishes, selection, client, console).await?;
    let confirmed = plan.replaced(wishes);
    classic::confirm_loss(client, &confirmed, consent, console).await?;
    if plan.warn_of_left_data(console)? {
        confirm::ask("Start without this data?", consent, console)?;
    }
    mem::take(&mut plan.uploads).push(client, console).await?;
    for (name, secret) in &plan.project.secrets {
        if let Some(value) = secret.value.clone() {
            client.put_secret_if_changed(name, value).await?;
        }
    }
    let secrets = plan::stored_secrets(&plan.project, client).await?;
    plan.decide(&secrets);
    let mut further = plan.replaced(wishes);
    further.retain(|lrp| confirmed.iter().all(|other| other.marker.service != lrp.marker.service));
    classic::confirm_loss(client, &further, consent, console).await?;
    let ProjectPlan { project, placement, orphans, .. } = &plan;
    let mut pinned = BTreeMap::<&str, Vec<&str>>::new();
    for (service, _) in plan.actions() {
        if let Some(cell) = placement.cell_of(service) {
            pinned.entry(cell.as_str()).or_default().push(&service.name);
        }
    }
    for (cell, services) in pinned {
        let cell = plan.survey.name_of(cell);
        console.note(&format!("{}: pinned to {cell}: {}", project.name, services.join(", ")))?;
    }
    for mut deployed in plan.survey.lrps.iter().cloned() {
        if deployed.marker.forget(|task| plan.decisions.fresh.contains(task)) {
            deployed.store(client, None).await?;
        }
    }
    if wishes.remove_orphans {
        down::remove(client, &project.name, orphans.clone(), wait_max, console).await?;
    }
    for (volume, cell) in &placement.new_volumes {
        client.create_volume(volume, cell).await?;
    }
    let starts = plan.actions().map(|(service, action)| Start {
        name: &service.name,
        guid: service.guid(),
        after: service.dependencies.iter().map(|on| (&*on.service, on.condition)).collect(),
        is_classic: service.manifest.extras.is_empty(),
        kind: match action {
            ServiceAction::Keep if service.is_task => StartKind::Nothing,
            _ if service.is_task => StartKind::Task(service),
            _ => StartKind::Apply(service, action, wishes.request.as_deref()),
        },
    });
    let mut starts: Vec<Start<'_>> = starts.collect();
    // The command of `run` waits only as its service would.
    for name in wishes.services.iter().filter(|_| wishes.only_prepares) {
        let after =
            project.service(name)?.dependencies.iter().map(|on| (&*on.service, on.condition)).collect();
        starts.push(Start { name, guid: name, after, is_classic: false, kind: StartKind::Return });
    }
    starter::run(client, &starts, wait_max, console).await?;
    Ok(plan)
}
