//! Starts each service as soon as its conditions hold, and waits until all have stayed healthy. No wait blocks
//! another one, because a service may become healthy only after a later one has started.

mod calls;

use std::{collections::BTreeMap, time::Duration};

use capstan_client::{Client, Poller, cluster::ComposeTask, last_lines, words::escape};

use self::calls::{apply, finish, review};
use crate::{
    Error, Event, Observer,
    convert::{Service, StartCondition},
    deployed::{self, DeployedLrp, activity},
    due::{Activity, ServiceAction},
    output,
    plan::UpOptions,
    record::or_default,
    watch::Watch,
};

/// A compose service to start, with the dependencies that it waits for.
pub(crate) struct Start<'a> {
    pub(crate) name: &'a str,
    pub(crate) guid: &'a str,
    /// Only services that come earlier in the list count.
    pub(crate) after: Vec<(&'a str, StartCondition)>,
    /// The names of a classic service lead only to healthy instances.
    pub(crate) is_classic: bool,
    pub(crate) kind: StartKind<'a>,
}

/// How the starter brings up one service.
pub(crate) enum StartKind<'a> {
    Apply(&'a Service, &'a ServiceAction, Precondition<'a>),
    /// Only waits for this version.
    Follow(u32),
    Task(&'a Service),
    /// Starts a stored LRP, and restarts it if it runs and the flag is set.
    Stored(&'a DeployedLrp, bool),
    /// A task that has run.
    Nothing,
    /// Ends the wait for all services.
    Return,
}

/// What a plan has assumed about an LRP.
#[derive(Clone, Copy)]
pub(crate) struct Precondition<'a> {
    pub(crate) deployed: Option<&'a DeployedLrp>,
    pub(crate) options: &'a UpOptions,
}

/// The finished runs of a stack's run-to-completion services (tasks), by service.
pub(crate) type FinishedTasks = BTreeMap<String, ComposeTask>;

struct Starter<'a> {
    client: &'a Client,
    starts: &'a [Start<'a>],
    finished: &'a mut FinishedTasks,
    /// Of the services that have begun.
    watches: BTreeMap<&'a str, Watch>,
    /// The first present wait in words, and the command that tells more.
    waiting: (String, String),
}

pub(crate) async fn run(
    client: &Client,
    starts: &[Start<'_>],
    wait_max: Duration,
    finished: &mut FinishedTasks,
    observer: &mut dyn Observer,
) -> Result<(), Error> {
    let waiting = ("no node responds".to_owned(), "capstan cluster status".to_owned());
    let mut starter = Starter { client, starts, finished, watches: BTreeMap::new(), waiting };
    let ended = tokio::time::timeout(wait_max, starter.start_all(observer)).await;
    observer.event(Event::Idle);
    let (mut left, mut skipped) = (Vec::new(), Vec::new());
    for start in starts {
        if let StartKind::Follow(version) = start.kind {
            skipped.extend(
                output::skipped_copy(client, start.guid, version)
                    .await
                    .map(|line| format!("the cell of {} {line}", start.guid)),
            );
        }
        let StartKind::Apply(service, action, _) = start.kind else { continue };
        match starter.watches.get(start.name) {
            None => left.push(start.name),
            Some(watch) if *action != ServiceAction::Keep => {
                skipped.extend(review(service, watch, client, observer).await);
            }
            Some(_) => {}
        }
    }
    if !left.is_empty() {
        observer.status(format!("not applied yet: {}; this command has not deployed them", left.join(", ")));
    }
    ended.unwrap_or_else(|_| {
        starter.first_crash()?;
        let (reason, next) = &starter.waiting;
        let text =
            format!("timed out after {}: {}", humantime::format_duration(wait_max), escape::line(reason));
        Err(Error::timed_out(text, next))
    })?;
    if skipped.is_empty() { Ok(()) } else { Err(Error::Conflicts(skipped)) }
}

impl Starter<'_> {
    async fn start_all(&mut self, observer: &mut dyn Observer) -> Result<(), Error> {
        // The caller has the time limit, because a start may hang too.
        let (starts, mut poller) = (self.starts, Poller::new(Duration::MAX));
        loop {
            poller.tick().await;
            for (index, start) in starts.iter().enumerate() {
                if !self.watches.contains_key(start.name) {
                    if starts[..index].iter().any(|other| self.holds_up(other, start)) {
                        continue;
                    }
                    self.check_dependencies(start)?;
                    if matches!(start.kind, StartKind::Return) {
                        return Ok(());
                    }
                    let version = self.begin(start).await?;
                    self.watches.insert(start.name, Watch::of_version(version));
                }
                match self.poll(start, observer).await {
                    Err(failure) if failure.is_unavailable() => observer.event(Event::Unreachable),
                    other => other?,
                }
            }
            if self.watches.values().all(Watch::is_over) {
                return self.first_crash();
            }
            self.show(observer);
        }
    }

    fn first_crash(&mut self) -> Result<(), Error> {
        self.starts
            .iter()
            .find_map(|start| self.watches.get_mut(start.name)?.crash.take())
            .map_or(Ok(()), Err)
    }

    fn holds_up(&self, other: &Start<'_>, dependant: &Start<'_>) -> bool {
        let watch = self.watches.get(other.name);
        let is_early =
            matches!(dependant.kind, StartKind::Task(_)) && watch.is_some_and(Watch::is_warming_up);
        let least =
            if other.is_classic || is_early { StartCondition::Healthy } else { StartCondition::Started };
        let is_late = watch.is_some_and(Watch::is_late);
        let reached =
            watch.and_then(|watch| watch.reached).max(is_late.then_some(StartCondition::HealthyIfPossible));
        dependant
            .after
            .iter()
            .any(|(name, condition)| *name == other.name && reached < Some(least.max(*condition)))
    }

    /// An instance that has exited with 0 counts as done, but serves nobody.
    fn check_dependencies(&self, start: &Start<'_>) -> Result<(), Error> {
        let is_dead = |other: &&Start<'_>| {
            start.after.contains(&(other.name, StartCondition::Healthy))
                && self.watches.get(other.name).is_some_and(|watch| watch.has_exited)
        };
        let Some(dead) = self.starts.iter().find(is_dead) else { return Ok(()) };
        let text = format!("{} must be healthy for {}, but has exited with 0", dead.name, start.name);
        Err(Error::refused(text, format!("capstan lrp logs {}", dead.guid)))
    }

    /// Returns the target version of an LRP.
    async fn begin(&mut self, start: &Start<'_>) -> Result<u32, Error> {
        let (client, guid) = (self.client, start.guid);
        let (version, restarts) = match start.kind {
            StartKind::Apply(service, action, assumed) => {
                let (version, is_new) = apply(service, assumed, client).await?;
                (version, !is_new && matches!(action, ServiceAction::Restart(_)))
            }
            StartKind::Follow(version) => return Ok(version),
            StartKind::Stored(deployed, restarts) => {
                let is_stopped = deployed.lrp.instances == 0;
                deployed::change(client, guid, |marker, count| {
                    *count = marker.stopped.take().filter(|_| *count == 0).unwrap_or(*count);
                })
                .await?;
                let has_ended = activity(&client.explain_lrp(guid).await?.records) != Activity::Runs;
                (
                    client.lrp_versions(guid, Some(1)).await?.update.version,
                    !is_stopped && (restarts || has_ended),
                )
            }
            StartKind::Task(service) => return self.create_task(service).await.map(|()| 0),
            StartKind::Nothing | StartKind::Return => return Ok(0),
        };
        if !restarts {
            return Ok(version);
        }
        match client.restart_lrp(guid, Some(version)).await {
            Err(error) if error.code() == Some("version_changed") => {
                Err(Error::overtaken(guid, "it has another version now"))
            }
            restarted => Ok(restarted?.version),
        }
    }

    /// Never cancels the task of an earlier `up`: it may be a migration.
    async fn create_task(&mut self, service: &Service) -> Result<(), Error> {
        let (client, task, guid) = (self.client, service.task(), service.guid());
        self.waiting = (format!("{} runs as a task", service.name), format!("capstan task logs {guid}"));
        let earlier =
            deployed::tasks(client, &task.domain).await?.into_iter().find(|(name, _)| *name == service.name);
        if let Some((_, earlier)) = earlier {
            let is_same = !deployed::has_ended(&earlier) && earlier.manifest.annotation == task.annotation;
            if !output::until_ended(client, guid, Duration::MAX).await?.failed && is_same {
                return Ok(());
            }
            or_default(client.delete_task(guid).await)?;
        }
        match client.create_extended_task(&task).await {
            Err(error)
                if error.status() == Some(409)
                    && client.task(guid).await.is_ok_and(|it| it.manifest.domain == task.domain) =>
            {
                Err(Error::overtaken(guid, "it has started this task"))
            }
            created => Ok(created?),
        }
    }

    async fn poll(&mut self, start: &Start<'_>, observer: &mut dyn Observer) -> Result<(), Error> {
        let (client, Start { name, guid, .. }) = (self.client, start);
        let is_quiet = |start: &Start<'_>| {
            matches!(start.kind, StartKind::Nothing | StartKind::Apply(_, ServiceAction::Keep, _))
        };
        let is_alone = self.starts.iter().all(|other| other.name == *name || is_quiet(other));
        let is_slow = |watch: &Watch| watch.reached < Some(StartCondition::Healthy) && watch.crash.is_none();
        let has_excuse = self.watches.iter().any(|(other, watch)| {
            let is_dependant =
                |start: &Start<'_>| start.name == *other && start.after.iter().any(|(on, _)| on == name);
            is_slow(watch) && !self.starts.iter().any(is_dependant)
        });
        let Some(watch) = self.watches.get_mut(*name).filter(|watch| !watch.is_over()) else { return Ok(()) };
        match start.kind {
            StartKind::Nothing | StartKind::Return => watch.reached = Some(StartCondition::Completed),
            StartKind::Task(_) => {
                let mut task = client.task(guid).await?;
                if task.cell_id.is_empty() {
                    task.cell_id.clone_from(&watch.cell_id);
                }
                watch.cell_id.clone_from(&task.cell_id);
                if deployed::has_ended(&task) {
                    self.finished.insert((*name).to_owned(), finish(name, &task, client, observer).await);
                }
                if let Some(reason) = self.finished.get(*name).and_then(|run| run.failure.as_ref()) {
                    let mut text = format!("{name} has failed: {}", escape::line(reason));
                    last_lines::append(&mut text, client.task_logs(guid, last_lines::query(None))).await;
                    return Err(Error::refused(text, format!("capstan task logs {guid}")));
                }
                "it runs as a task".clone_into(&mut watch.reason);
                watch.reached = deployed::has_ended(&task).then_some(StartCondition::Completed);
            }
            StartKind::Apply(..) | StartKind::Stored(..) | StartKind::Follow(_) => {
                // Crashes do not count while a service that it may need is still starting.
                watch.crashes_since.take_if(|_| has_excuse);
                watch.poll(client, guid, is_alone).await?;
            }
        }
        Ok(())
    }

    fn show(&mut self, observer: &mut dyn Observer) {
        let mut waits = Vec::new();
        for start in self.starts {
            let Some(watch) = self.watches.get(start.name).filter(|watch| !watch.is_over()) else { continue };
            let waiter = self
                .starts
                .iter()
                .find(|other| !self.watches.contains_key(other.name) && self.holds_up(start, other));
            let waiter = waiter.map_or_else(String::new, |other| format!("{} waits for ", other.name));
            let reason = format!("{waiter}{}: {}", start.name, watch.reason);
            observer.event(Event::Waiting(reason.clone()));
            let next = match start.kind {
                StartKind::Task(_) => format!("capstan task logs {}", start.guid),
                _ => format!("capstan lrp explain {0}, and capstan lrp logs {0}", start.guid),
            };
            waits.push((watch.reached, (reason, next)));
        }
        let (count, of) = ((self.watches.len() - waits.len()) as u32, self.starts.len() as u32);
        if let Some((_, slowest)) = waits.into_iter().min_by_key(|(reached, _)| *reached) {
            self.waiting = slowest;
        }
        observer.event(Event::Ready { count, of });
    }
}
