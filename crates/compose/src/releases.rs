//! Records what each `up` deploys, and returns to an earlier release.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use capstan_client::{
    Client,
    cluster::{
        ComposeProject, ComposeRecord, ComposeRelease, ComposeRollback, ReleaseResult, ReleasedService,
    },
};
use capstan_model::machine::versions;

use crate::{
    Error, Observer, control,
    deployed::{self, DeployedLrp},
    down,
    due::ServiceAction,
    plan::{ProjectPlan, UpOptions},
    record::{self, ExistingData},
    starter::{self, FinishedTasks, Start, StartKind},
};

/// A release keeps so many characters of its message.
const MESSAGE_CHARS: usize = 500;

/// The record of one `up`, or of the dependencies of a `run`.
pub(crate) struct Release<'a> {
    client: &'a Client,
    options: &'a UpOptions,
    /// `None` if the plan changes no version.
    number: Option<u32>,
    before: BTreeMap<String, ReleasedService>,
}

/// The options of `compose rollback`.
#[derive(Debug, Clone, Default)]
pub struct RollbackOptions {
    /// The default is the last good release before the present one.
    pub to: Option<u32>,
    /// Whether the risks for data need no question.
    pub is_confirmed: bool,
    pub wait_max: Duration,
    pub request: Option<String>,
}

impl ProjectPlan {
    fn declare(&self, record: &mut ComposeRecord, lrps: &[DeployedLrp], existing: &ExistingData) {
        record::adopt(record, lrps, existing);
        for service in self.project.services.iter().filter(|service| self.effects.contains_key(&service.name))
        {
            record::declare_volumes(record, &self.project, service);
            let is_deployed = lrps.iter().any(|lrp| lrp.marker.service == service.name);
            if !is_deployed || self.decisions.actions.contains_key(&service.name) {
                record::declare_service(record, service, is_deployed);
            }
        }
        for (service, _) in self.actions() {
            if let Some(build) = &service.build {
                record.builds.retain(|name, kept| {
                    *name != build.name.repository || kept.rootfs == service.manifest.lrp.rootfs
                });
            }
        }
    }
}

impl<'a> Release<'a> {
    /// Claims the volumes before they exist, so that a killed command leaves none without an owner.
    pub(crate) async fn begin(
        plan: &ProjectPlan,
        options: &'a UpOptions,
        client: &'a Client,
    ) -> Result<Self, Error> {
        if options.atomic && plan.survey.version < versions::V6 {
            return Err(Error::refused(
                "--atomic needs cluster version 6",
                "upgrade all servers, and run capstan cluster finalize",
            ));
        }
        let mut release = Self { client, options, number: None, before: BTreeMap::new() };
        let changes = plan.actions().any(|(_, action)| *action == ServiceAction::Renew)
            || options.remove_orphans && !plan.orphans.is_empty();
        let existing = ExistingData::read(client).await?;
        let begun = record::update(client, &plan.project.name, options.request.as_deref(), |shown| {
            plan.declare(&mut shown.record, &plan.survey.lrps, &existing);
            release.before.clone_from(&shown.running);
            (changes && !options.only_prepares).then(|| {
                adopt(shown, options.atomic);
                shown.record.add_release(release.entry(plan))
            })
        });
        release.number = begun.await?.flatten();
        Ok(release)
    }

    fn entry(&self, plan: &ProjectPlan) -> ComposeRelease {
        let mut entry = ComposeRelease::default();
        entry.message =
            self.options.message.lines().next().unwrap_or_default().chars().take(MESSAGE_CHARS).collect();
        (entry.commit, entry.services, entry.request) =
            (plan.project.commit.clone(), self.before.clone(), self.options.request.clone());
        entry
    }

    /// Stores the result. After a failure it says what runs now, and with `atomic` it rolls back.
    pub(crate) async fn finish(
        self,
        plan: &ProjectPlan,
        tasks: &FinishedTasks,
        result: Result<(), Error>,
        observer: &mut dyn Observer,
    ) -> Result<(), Error> {
        if result.is_err() && !plan.changed_secrets.is_empty() {
            observer.warn(format!(
                "no rollback restores a secret; run up with the old value of {}",
                listed(&plan.changed_secrets)
            ));
        }
        let (name, stored) = (&plan.project.name, self.store(plan, tasks, result.is_ok()).await);
        let (error, (number, shown)) = match (result, stored) {
            (Err(error), Ok(Some(stored))) => (error, stored),
            (Err(error), Err(unstored)) => {
                observer.warn(format!("cannot record the failure, so nothing was rolled back: {unstored}"));
                return Err(error);
            }
            (result, stored) => {
                stored?.inspect(|(number, _)| observer.status(format!("{name}: release {number}")));
                return result;
            }
        };
        let is_old = |name: &&String| {
            self.before.get(*name).is_some_and(|old| old.fingerprint == shown.running[*name].fingerprint)
        };
        let (old, new): (Vec<_>, Vec<_>) = shown.running.keys().partition(is_old);
        observer.status(format!(
            "{name}: release {number} has failed; new: {}; as before: {}",
            listed(&new),
            listed(&old)
        ));
        let good = shown.record.good_before(number).filter(|_| !self.before.is_empty());
        // `atomic` is consent only to undo this command.
        let is_confirmed =
            good.is_some_and(|good| fingerprints(&good.services) == fingerprints(&self.before));
        let good = good.map(|good| good.number);
        let UpOptions { wait_max, request, atomic, .. } = self.options.clone();
        let is_newest = shown.record.releases.last().is_some_and(|last| last.number == number);
        let undone = match good {
            _ if matches!(error, Error::Overtaken { .. }) => Ok(()),
            _ if atomic && !is_newest => Err(Error::overtaken(name, "it has made a newer release")),
            Some(_) if atomic => {
                rollback(
                    name,
                    &RollbackOptions { to: good, is_confirmed, wait_max, request },
                    self.client,
                    observer,
                )
                .await
            }
            None if atomic => self.stop_new(name, observer).await,
            Some(good) if !new.is_empty() => {
                observer.status(format!(
                    "capstan compose -p {name} rollback returns all services to release {good}"
                ));
                Ok(())
            }
            _ => Ok(()),
        };
        match (undone, error) {
            (Err(second), error) => Err(Error::refused(
                format!("{error}\nthe rollback has failed too: {second}"),
                second.next_step(),
            )),
            // The outcome is known now.
            (Ok(()), Error::TimedOut { text, next }) if atomic => Err(Error::Refused { text, next }),
            (Ok(()), error) => Err(error),
        }
    }

    /// Returns the number of the release and the stack, unless nothing has changed.
    async fn store(
        &self,
        plan: &ProjectPlan,
        tasks: &FinishedTasks,
        has_succeeded: bool,
    ) -> Result<Option<(u32, ComposeProject)>, Error> {
        let (Self { client, options, .. }, name) = (self, &plan.project.name);
        let (lrps, existing) = (deployed::lrps(client, name).await?, ExistingData::read(client).await?);
        let stored = record::update(client, name, options.request.as_deref(), |shown| {
            let record = &mut shown.record;
            plan.declare(record, &lrps, &existing);
            record.tasks.retain(|name, _| !shown.running.contains_key(name));
            record.tasks.extend(tasks.clone());
            if options.only_prepares {
                return None;
            }
            let is_settled = record
                .releases
                .last()
                .is_some_and(|last| last.result == ReleaseResult::Succeeded || !options.services.is_empty());
            let has_news = !plan.changed_secrets.is_empty()
                || !tasks.is_empty()
                || !shown.differences.is_empty()
                || has_succeeded && !is_settled;
            let Some(number) = self.number.or_else(|| has_news.then(|| record.add_release(self.entry(plan))))
            else {
                let last =
                    record.releases.last_mut().filter(|_| has_succeeded && options.request.is_some())?;
                last.request.clone_from(&options.request);
                return None;
            };
            let entry = record.releases.iter_mut().find(|entry| entry.number == number)?;
            entry.result = if has_succeeded { ReleaseResult::Succeeded } else { ReleaseResult::Failed };
            (entry.services, entry.tasks) = (shown.running.clone(), tasks.keys().cloned().collect());
            Some((number, shown.clone()))
        });
        Ok(stored.await?.flatten())
    }

    /// Undoes a first release. Stopped services keep their data and their output.
    async fn stop_new(&self, project: &str, observer: &mut dyn Observer) -> Result<(), Error> {
        observer.note("there is no good release to return to, so the new services stop");
        let mut lrps = deployed::named(self.client, project, &[]).await?;
        lrps.retain(|it| !self.before.contains_key(&it.marker.service));
        let (global, others) = lrps.into_iter().partition(|it| it.lrp.everywhere.is_some());
        down::remove(self.client, project, global, self.options.wait_max, observer).await?;
        control::stop_all(others, self.options.wait_max, self.client, observer).await
    }
}

fn fingerprints(services: &BTreeMap<String, ReleasedService>) -> Vec<&String> {
    services.values().map(|service| &service.fingerprint).collect()
}

/// Gives healthy versions that another program has deployed a release, to which a rollback can return. An atomic `up`
/// returns to what it finds, so there the remains of a failed release count too.
fn adopt(ComposeProject { record, running, unready, .. }: &mut ComposeProject, is_atomic: bool) {
    let is_good = |good: &ComposeRelease| fingerprints(&good.services) == fingerprints(running);
    let is_unknown = record.releases.last().is_none_or(|last| {
        (is_atomic || last.result == ReleaseResult::Succeeded)
            && unready.is_empty()
            && !record.good_before(u32::MAX).is_some_and(is_good)
    });
    if is_unknown && !running.is_empty() {
        let mut found = ComposeRelease::default();
        (found.result, found.services, found.message) =
            (ReleaseResult::Succeeded, running.clone(), "found running".to_owned());
        record.add_release(found);
    }
}

fn listed(names: impl IntoIterator<Item = impl ToString>) -> String {
    let names = Vec::from_iter(names.into_iter().map(|name| name.to_string()));
    if names.is_empty() { "none".to_owned() } else { names.join(", ") }
}

/// Returns all services to a release, and waits until they are healthy. It needs no files.
pub async fn rollback(
    project: &str,
    options: &RollbackOptions,
    client: &Client,
    observer: &mut dyn Observer,
) -> Result<(), Error> {
    let (shown, history) =
        (client.compose_project(project).await?, format!("capstan compose -p {project} history"));
    // After a deployment by another program, the newest release is the previous one.
    let is_replaced = |last: &&ComposeRelease| {
        last.result == ReleaseResult::Succeeded
            && shown.running.iter().any(|(name, now)| {
                last.services.get(name).is_some_and(|it| it.fingerprint != now.fingerprint)
            })
    };
    let to = options.to.or(shown
        .record
        .releases
        .last()
        .filter(is_replaced)
        .or(shown.record.previous())
        .map(|release| release.number));
    let to = to.ok_or_else(|| {
        Error::refused(format!("{project} has no earlier release that has succeeded"), &history)
    })?;
    let refused = |reason: &str| {
        Error::refused(format!("cannot roll {project} back to release {to}: {reason}"), &history)
    };
    let plan = shown
        .rollbacks
        .iter()
        .find(|plan| plan.to == to)
        .ok_or_else(|| refused("it has not succeeded, or is not kept"))?;
    if !plan.obstacles.is_empty() {
        return Err(refused(&plan.obstacles.join("; ")));
    }
    observer
        .status(format!("{project}: back to release {to}; services that change: {}", listed(&plan.changes)));
    if !plan.stops.is_empty() {
        observer
            .note(format!("these services are not in release {to}, so they stop: {}", listed(&plan.stops)));
    }
    if !plan.migrations.is_empty() {
        observer.warn(format!(
            "a rollback does not undo the tasks that have run since: {}",
            listed(&plan.migrations)
        ));
    }
    plan.warnings.iter().for_each(|warning| observer.warn(warning));
    if !plan.warnings.is_empty() && !options.is_confirmed {
        observer.confirm(&format!("Roll back to release {to}?"))?;
    }

    let number = shown.record.clone().add_release(ComposeRelease::default());
    let wish = ComposeRollback::new(to, shown.record.revision, !plan.warnings.is_empty());
    let called = client.roll_back_compose_project(project, &wish, options.request.as_deref()).await;
    let mut begun = client.compose_project(project).await?;
    // The node may have failed after it had stored the release.
    if called.is_err()
        && begun
            .record
            .releases
            .last()
            .is_some_and(|last| (last.number, last.rollback_to) == (number, Some(to)))
    {
        if !begun.differences.is_empty() {
            let again = ComposeRollback::new(to, begun.record.revision, wish.confirmed);
            client.roll_back_compose_project(project, &again, options.request.as_deref()).await?;
            begun = client.compose_project(project).await?;
        }
    } else {
        called?;
    }
    let release = begun
        .record
        .releases
        .iter()
        .rfind(|it| it.rollback_to == Some(to))
        .ok_or_else(|| refused("the stack was removed"))?;
    let result = follow(release, &(&plan.changes | &shown.unready), options.wait_max, client, observer).await;
    let outcome = match result {
        Ok(()) => ReleaseResult::Succeeded,
        Err(Error::Refused { .. }) => ReleaseResult::Failed,
        Err(_) => return result,
    };
    let note = |shown: &mut ComposeProject| {
        shown
            .record
            .releases
            .iter_mut()
            .filter(|it| it.number == release.number)
            .for_each(|it| it.result = outcome);
    };
    record::update(client, project, None, note).await?;
    result.inspect(|()| {
        observer.status(format!("{project}: release {} runs what release {to} ran", release.number));
    })
}

async fn follow(
    release: &ComposeRelease,
    names: &BTreeSet<String>,
    wait_max: Duration,
    client: &Client,
    observer: &mut dyn Observer,
) -> Result<(), Error> {
    let mut starts = Vec::new();
    for (name, service) in release.services.iter().filter(|(name, _)| names.contains(*name)) {
        let guid = &service.process_guid;
        if service.instances == Some(0) {
            down::until_gone(client, guid, wait_max, observer).await?;
        } else {
            starts.push(Start {
                name,
                guid,
                after: Vec::new(),
                is_classic: false,
                kind: StartKind::Follow(service.version),
            });
        }
    }
    starter::run(client, &starts, wait_max, &mut FinishedTasks::new(), observer).await
}
