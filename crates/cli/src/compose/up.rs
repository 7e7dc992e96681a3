//! `capstan compose up`: executes a plan. Each step can be repeated, so an interrupted `up` can be too.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use capstan_client::{
    Client,
    cluster::{LrpUpdate, SecretEntry, UpdateStage},
    receptor::ActualLrpState,
    words,
};

use super::{
    convert::Service,
    deployed, down, due,
    load::Selection,
    plan::{self, ProjectPlan, Wishes},
    ps,
};
use crate::{
    console::Console,
    failure::{Exit, Failure},
    lrp::{
        last_lines,
        progress::{Done, Progress},
        settle::{check_system_cells, is_settled, look, pulls},
    },
    machines::CellNames,
    options::CallOptions,
    task::create::until_ended,
    text::escape,
};

#[derive(Debug, clap::Args)]
pub(super) struct Up {
    #[command(flatten)]
    wishes: Wishes,
    /// Time limit for all services, with the pulls of their images
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = humantime::parse_duration)]
    wait_max: Duration,
    /// Accepted as in Docker; services always run in the background
    #[arg(short = 'd', long = "detach")]
    _detach: bool,
}

/// One execution of a plan.
struct Starter<'a> {
    client: &'a Client,
    plan: &'a ProjectPlan,
    progress: Progress,
    /// The target version of each LRP that has been applied, by service.
    applied: BTreeMap<&'a str, u32>,
    /// The services that got a new version, or whose tasks have run.
    renewed: BTreeSet<&'a str>,
    /// The services that dependants need not wait for any more.
    ready: BTreeSet<&'a str>,
    /// The present wait in words, and the command that tells more.
    waiting: (String, String),
}

pub(super) async fn run(
    up: &Up,
    selection: &Selection,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let client = options.client()?;
    let mut plan = plan::make(up.wishes, selection, &client, console).await?;
    for (name, secret) in &plan.project.secrets {
        if let Some(value) = secret.value.clone() {
            client.put_secret_if_changed(name, value).await?;
        }
    }
    let secrets = plan::stored_secrets(&plan.project, &client).await?;
    plan.find_due_tasks(&secrets);
    let ProjectPlan { project, placement, orphans, .. } = &plan;
    let mut pinned = BTreeMap::<&str, Vec<&str>>::new();
    for service in &project.services {
        if let Some(cell) = placement.cell_of(service) {
            pinned.entry(cell.as_str()).or_default().push(&service.name);
        }
    }
    let cells: Vec<&str> = pinned.keys().copied().collect();
    let names = CellNames::read(&client, cells).await;
    for (cell, services) in pinned {
        let cell = escape::line(&words::machine(cell, names.get(cell)));
        console.note(&format!("{}: pinned to {cell}: {}", project.name, services.join(", ")))?;
    }
    if up.wishes.remove_orphans {
        down::remove(&client, &project.name, orphans.clone(), up.wait_max, console).await?;
    }
    let mut starter = Starter {
        client: &client,
        plan: &plan,
        progress: Progress::new(console),
        applied: BTreeMap::new(),
        renewed: BTreeSet::new(),
        ready: BTreeSet::new(),
        waiting: ("no node responds".to_owned(), "capstan cluster status".to_owned()),
    };
    let ended = tokio::time::timeout(up.wait_max, starter.start_all(&secrets, console)).await;
    starter.progress.clear();
    let (reason, next) = &starter.waiting;
    let timeout = format!("timed out after {}: {reason}", humantime::format_duration(up.wait_max));
    if let Err(failure) = ended.unwrap_or_else(|_| Err(Failure::new(Exit::Unknown, timeout, next))) {
        let left = project
            .services
            .iter()
            .filter(|service| !service.is_task && !starter.applied.contains_key(&*service.name));
        let left: Vec<&str> = left.map(|service| service.name.as_str()).collect();
        if !left.is_empty() {
            console.note(&format!("not applied yet: {}; another up continues with them", left.join(", ")))?;
        }
        return Err(failure);
    }
    ps::run(&project.name, options, console).await
}

impl<'a> Starter<'a> {
    async fn start_all(&mut self, secrets: &[SecretEntry], console: &mut Console) -> Result<(), Failure> {
        let ProjectPlan { project, placement, due_tasks, .. } = self.plan;
        for (volume, cell) in &placement.new_volumes {
            self.client.create_volume(volume, cell).await?;
        }
        for service in
            project.services.iter().filter(|service| !service.is_task || due_tasks.contains(&service.name))
        {
            let is_awaited =
                |other: &&Service| service.dependencies.iter().any(|on| on.service == other.name);
            for other in project.services.iter().filter(is_awaited) {
                if !other.is_task && self.ready.insert(&other.name) {
                    self.wait(other, Some(service), console).await?;
                }
            }
            if service.is_task {
                self.run_task(service, console).await?;
                self.renewed.insert(&service.name);
            } else {
                self.apply(service, due::has_old_secrets(service, secrets)).await?;
            }
        }
        for service in project.services.iter().filter(|service| !service.is_task) {
            self.wait(service, None, console).await?;
        }
        Ok(())
    }

    async fn apply(&mut self, service: &'a Service, has_old_secrets: bool) -> Result<(), Failure> {
        let (mut applied, _) = self.client.apply_lrp(&service.manifest, None).await?;
        let follows =
            service.dependencies.iter().any(|on| on.restarts && self.renewed.contains(&*on.service));
        if !applied.created && (has_old_secrets || follows) {
            applied = self.client.restart_lrp(service.guid(), Some(applied.version)).await?;
        }
        self.applied.insert(&service.name, applied.version);
        self.renewed.extend(applied.created.then_some(service.name.as_str()));
        Ok(())
    }

    /// Never cancels the task of an earlier `up`: it may be a migration.
    async fn run_task(&mut self, service: &Service, console: &mut Console) -> Result<(), Failure> {
        let (client, task, guid) = (self.client, service.task(), service.guid());
        self.waiting = (format!("{} runs as a task", service.name), format!("capstan task logs {guid}"));
        self.progress.say_once(self.waiting.0.clone(), console)?;
        let earlier =
            deployed::tasks(client, &task.domain).await?.into_iter().find(|(name, _)| *name == service.name);
        if let Some((_, earlier)) = earlier {
            let is_same = !deployed::has_ended(&earlier) && earlier.manifest.annotation == task.annotation;
            if !until_ended(client, guid).await?.failed && is_same {
                return Ok(());
            }
            down::unless_gone(client.delete_task(guid).await)?;
        }
        client.create_task(&task).await?;
        let ended = until_ended(client, guid).await?;
        if ended.failed {
            let mut text = format!("{} has failed: {}", service.name, escape::line(&ended.failure_reason));
            last_lines::append(&mut text, client.task_logs(guid, last_lines::query(None))).await;
            return Err(Failure::new(Exit::Refused, text, &self.waiting.1));
        }
        Ok(())
    }

    /// A dependant waits until all instances are healthy. The end of `up` also waits until they have stayed so.
    async fn wait(
        &mut self,
        service: &Service,
        dependant: Option<&Service>,
        console: &mut Console,
    ) -> Result<(), Failure> {
        let (guid, version) = (service.guid(), self.applied[&*service.name]);
        let waiter = dependant.map_or_else(String::new, |dependant| format!("{} waits for ", dependant.name));
        let is_healthy = |update: &LrpUpdate| {
            update.version == version
                && update.stage == UpdateStage::Rolling
                && update.updated >= update.instances
        };
        loop {
            match look(self.client, guid, version).await {
                Ok(update)
                    if is_settled(&update, version) || (dependant.is_some() && is_healthy(&update)) =>
                {
                    if update.instances == 0 {
                        check_system_cells(self.client, guid).await?;
                    }
                    return Ok(());
                }
                Ok(update) => {
                    let reason = format!("{waiter}{}: {}", service.name, self.reason(service, &update).await);
                    let done = Done { count: update.updated, of: update.instances, doing: "starting" };
                    if console.terminal.err {
                        self.progress.say_once(reason.clone(), console)?;
                    }
                    self.progress.show(reason.clone(), &done, console)?;
                    self.waiting =
                        (reason, format!("capstan lrp explain {guid}, and capstan lrp logs {guid}"));
                }
                Err(failure) if failure.is_unavailable() => self.progress.show_silence(console)?,
                Err(failure) => return Err(failure),
            }
            self.progress.pause().await;
        }
    }

    async fn reason(&self, service: &Service, update: &LrpUpdate) -> String {
        let instances = self.client.instances_of(service.guid()).await.unwrap_or_default();
        let late = instances.iter().find(|instance| instance.state != ActualLrpState::Running);
        let has_check = service.manifest.own.health.as_ref().is_some_and(|health| health.every.is_some());
        match (late, pulls(self.client, service.guid()).await.pop()) {
            (Some(late), _) if !late.placement_error.is_empty() => {
                format!("no cell: {}", late.placement_error)
            }
            (_, Some(pull)) => pull,
            (Some(late), _) if !late.crash_reason.is_empty() => {
                format!("starts again after: {}", late.crash_reason)
            }
            (Some(_), _) if has_check => "its health check has not passed yet".to_owned(),
            (Some(_), _) => "it is starting".to_owned(),
            (None, _) if update.updated >= update.instances => "it runs, and must stay healthy".to_owned(),
            (None, _) => update.to_string(),
        }
    }
}
