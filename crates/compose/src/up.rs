//! Executes a plan. Each step can be repeated, so an interrupted `up` can be too.

use std::{collections::BTreeMap, mem};

use capstan_client::Client;
use capstan_model::ingress::declared::HOSTS;

use crate::{
    Error, Observer, Selection, classic,
    consent::{Inspector, Risk},
    control, deployed, down,
    due::ServiceAction,
    plan::{self, ProjectPlan, UpOptions},
    record,
    releases::Release,
    starter::{self, FinishedTasks, Precondition, Start, StartKind},
};

/// A stack whose services are healthy.
pub struct UpReport {
    pub project: String,
    /// The guids of the services with hosts, whose [certificates](crate::certificates) may still be pending.
    pub sites: Vec<String>,
}

pub async fn up(
    options: &UpOptions,
    selection: &Selection,
    client: &Client,
    observer: &mut dyn Observer,
) -> Result<UpReport, Error> {
    let plan = Box::pin(execute(options, selection, client, observer)).await?;
    let sites = plan.actions().filter(|(it, _)| !it.is_task && it.manifest.lrp.routes.contains_key(HOSTS));
    Ok(UpReport {
        sites: sites.map(|(service, _)| service.guid().to_owned()).collect(),
        project: plan.project.name,
    })
}

pub(crate) async fn execute(
    options: &UpOptions,
    selection: &Selection,
    client: &Client,
    observer: &mut dyn Observer,
) -> Result<ProjectPlan, Error> {
    let mut plan = plan::make(options, selection, client, observer).await?;
    classic::confirm_loss(client, &plan.replaced(options), observer).await?;
    mem::take(&mut plan.uploads).push(client, observer).await?;
    let conflicts = plan.check_data(options, client, observer).await?;

    // Nothing above has changed a service, a secret or a volume.
    let (release, mut tasks) = (Release::begin(&plan, options, client).await?, FinishedTasks::new());
    let deployed = async {
        set_secrets(&mut plan, options, client, observer).await?;
        prepare(&plan, &conflicts, options, client, observer).await?;
        starter::run(client, &starts(&plan, options)?, options.wait_max, &mut tasks, observer).await?;
        if options.remove_orphans && options.atomic {
            down::remove(client, &plan.project.name, plan.orphans.clone(), options.wait_max, observer)
                .await?;
        }
        Ok(())
    };
    let result = deployed.await;
    release.finish(&plan, &tasks, result, observer).await.map(|()| plan)
}

/// A new value restarts further services.
async fn set_secrets(
    plan: &mut ProjectPlan,
    options: &UpOptions,
    client: &Client,
    observer: &mut dyn Observer,
) -> Result<(), Error> {
    let (confirmed, stored) = (plan.replaced(options), plan::stored_secrets(&plan.project, client).await?);
    for (name, secret) in &plan.project.secrets {
        let stays = options.no_recreate && stored.iter().any(|it| it.name == *name);
        if let Some(value) = secret.value.clone().filter(|_| !stays) {
            client.put_secret_if_changed(name, value).await?;
        }
    }
    let now = plan::stored_secrets(&plan.project, client).await?;
    let changed = stored
        .into_iter()
        .filter(|old| now.iter().any(|new| new.name == old.name && new.revision != old.revision));
    plan.changed_secrets =
        changed.map(|secret| secret.name).filter(|name| plan.project.secrets.contains_key(name)).collect();
    plan.decide(&now);
    let mut further = plan.replaced(options);
    further.retain(|lrp| confirmed.iter().all(|other| other.marker.service != lrp.marker.service));
    classic::confirm_loss(client, &further, observer).await
}

async fn prepare(
    plan: &ProjectPlan,
    conflicts: &[Risk],
    options: &UpOptions,
    client: &Client,
    observer: &mut dyn Observer,
) -> Result<(), Error> {
    let ProjectPlan { project, placement, orphans, survey, decisions, .. } = plan;
    let mut pinned = BTreeMap::<&str, Vec<&str>>::new();
    for (service, _) in plan.actions() {
        if let Some(cell) = placement.cell_of(service) {
            pinned.entry(cell.as_str()).or_default().push(&service.name);
        }
    }
    for (cell, services) in pinned {
        observer.status(format!(
            "{}: pinned to {}: {}",
            project.name,
            survey.name_of(cell),
            services.join(", ")
        ));
    }
    for task in
        plan.untouched.iter().filter(|name| project.service(name).is_ok_and(|service| service.is_task))
    {
        observer.note(format!("{task} does not run again; only up repeats a task"));
    }
    for deployed in
        survey.lrps.iter().filter(|it| it.marker.tasks.keys().any(|task| decisions.fresh.contains(task)))
    {
        deployed::change(client, &deployed.lrp.process_guid, |marker, _| {
            marker.forget(|task| decisions.fresh.contains(task));
        })
        .await?;
    }
    if options.remove_orphans && !orphans.is_empty() && !survey.record.releases.is_empty() {
        observer
            .note("no later rollback brings a removed service back; compose stop would keep its versions");
    }
    if options.remove_orphans && options.atomic {
        // They free their ports, but keep the versions that a rollback needs.
        for orphan in orphans.iter().filter(|orphan| orphan.lrp.everywhere.is_none()) {
            record::or_default(
                deployed::change(client, &orphan.lrp.process_guid, |_, count| *count = 0).await,
            )?;
            down::until_gone(client, &orphan.lrp.process_guid, options.wait_max, observer).await?;
        }
    } else if options.remove_orphans {
        down::remove(client, &project.name, orphans.clone(), options.wait_max, observer).await?;
    }
    for (volume, cell) in &placement.new_volumes {
        client.create_volume(volume, cell).await?;
    }
    for (name, count) in options.scale.iter().filter(|(name, _)| plan.untouched.contains(name)) {
        deployed::change(client, project.service(name)?.guid(), |marker, old| {
            (marker.stopped, *old) = (None, (*count).into());
        })
        .await?;
    }
    control::stop_all(plan.other_writers(conflicts), options.wait_max, client, observer).await?;
    Inspector { client, survey, wait_max: options.wait_max }.allow_replacing(conflicts, observer).await
}

fn starts<'a>(plan: &'a ProjectPlan, options: &'a UpOptions) -> Result<Vec<Start<'a>>, Error> {
    let start = |name: &str, kind| {
        let service = plan.project.service(name)?;
        let after = service.dependencies.iter().map(|on| (&*on.service, on.condition)).collect();
        let is_classic =
            matches!(kind, StartKind::Stored(lrp, _) if lrp.is_classic) || service.manifest.extras.is_empty();
        Ok(Start { name: &service.name, guid: service.guid(), after, is_classic, kind })
    };
    let planned = plan.project.services.iter().filter_map(|service| {
        let deployed = plan.survey.lrp(service.guid());
        let kind = match plan.decisions.actions.get(&service.name) {
            Some(ServiceAction::Keep) if service.is_task => StartKind::Nothing,
            Some(_) if service.is_task => StartKind::Task(service),
            Some(action) => StartKind::Apply(service, action, Precondition { deployed, options }),
            None if !plan.untouched.contains(&service.name) => return None,
            None => deployed
                .filter(|_| !service.is_task)
                .map_or(StartKind::Nothing, |lrp| StartKind::Stored(lrp, false)),
        };
        Some(start(&service.name, kind))
    });
    // The command of `run` waits only as its service would.
    planned
        .chain(
            options
                .services
                .iter()
                .filter(|_| options.only_prepares)
                .map(|name| start(name, StartKind::Return)),
        )
        .collect()
}
