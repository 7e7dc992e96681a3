//! Starts each service as soon as its conditions hold, and waits until all have stayed healthy. No wait blocks
//! another one, because a service may become healthy only after a later one has started.

use std::collections::BTreeMap;

use capstan_client::{
    cluster::{ReleaseAction, ReleaseFailure, ReleaseFailureKind, ReleaseStep, StartCondition},
    words::escape,
};
use capstan_model::processes::compose::run::Progress;
use futures::future::join_all;

use super::{Execution, Pace, watch::Watch};
use crate::{CALLS_AT_ONCE, Error, Event, Observer};

struct Starter<'a> {
    execution: &'a Execution<'a>,
    steps: &'a [ReleaseStep],
    progress: &'a mut Progress,
    /// Of the steps that have begun, by service.
    watches: BTreeMap<&'a str, Watch>,
    /// The crash or the wait that holds the release up most.
    obstacle: ReleaseFailure,
}

impl Execution<'_> {
    /// Runs the steps of the plan within `wait_max`. Afterwards, also after a failure, it reports the warnings of the
    /// started services, and names those that were not applied.
    pub(crate) async fn start(
        &self,
        progress: &mut Progress,
        observer: &mut dyn Observer,
    ) -> Result<(), Error> {
        // This is the obstacle until the first poll finds another one.
        let obstacle =
            ReleaseFailure::new(ReleaseFailureKind::Slow, "no node responds", "capstan cluster status");
        let mut starter = Starter {
            execution: self,
            steps: &self.plan.steps,
            progress,
            watches: BTreeMap::new(),
            obstacle,
        };
        let result = tokio::time::timeout(self.wait_max, starter.start_all(observer)).await;
        let result = result.unwrap_or_else(|_| Err(Error::of_timeout(self.wait_max, &starter.obstacle)));
        observer.event(Event::Idle);

        // After a transient error, skip the summary below: the next attempt reports it.
        if result.as_ref().is_err_and(Error::is_transient) {
            return result;
        }
        let mut not_applied = Vec::new();
        for step in self.plan.steps.iter().filter(|step| step.action != ReleaseAction::Run) {
            let Some(manifest) = self.manifest(step) else { continue };
            match starter.watches.get(&*step.service) {
                None => not_applied.push(&*step.service),
                Some(_) if step.action == ReleaseAction::Keep => {}
                Some(watch) => self.report_start_warnings(step, manifest, watch, observer).await,
            }
        }
        if !not_applied.is_empty() {
            observer.status(format!(
                "not applied yet: {}; this command has not deployed them",
                not_applied.join(", ")
            ));
        }
        result
    }
}

impl<'a> Starter<'a> {
    /// Polls the running steps and begins the due ones, until all are over. Fails if a service has crashed and not
    /// recovered.
    async fn start_all(&mut self, observer: &mut dyn Observer) -> Result<(), Error> {
        let mut pace = Pace::new();
        loop {
            self.poll_all(observer).await?;
            let due = self.due_steps()?;
            self.begin_all(&due).await?;
            // An `Await` step starts nothing. It ends the release as soon as its service could start.
            if due.iter().any(|step| step.action == ReleaseAction::Await) {
                return Ok(());
            }
            if !due.is_empty() {
                // Poll the new steps without a pause.
                pace.begin_round();
                continue;
            }
            if self.watches.values().all(Watch::is_over) {
                return self.first_crash().map_or(Ok(()), |crash| Err(Error::Release(crash)));
            }
            self.report_waits(observer);
            pace.pause().await;
        }
    }

    /// Returns the steps to begin: those that are not watched yet, and whose dependencies are ready or that an earlier
    /// attempt has begun. Fails if a dependency can never become healthy.
    fn due_steps(&self) -> Result<Vec<&'a ReleaseStep>, Error> {
        let mut due = Vec::new();
        for (index, step) in self.steps.iter().enumerate() {
            if self.watches.contains_key(&*step.service) {
                continue;
            }
            if !self.has_begun(step) {
                if self.steps[..index].iter().any(|other| self.blocks(other, step)) {
                    continue;
                }
                self.check_dependencies(step)?;
            }
            due.push(step);
        }
        Ok(due)
    }

    /// Begins the due steps and starts to watch them. Each step takes a commit, so they begin concurrently.
    async fn begin_all(&mut self, due: &[&'a ReleaseStep]) -> Result<(), Error> {
        for group in due.chunks(CALLS_AT_ONCE) {
            let mut first_error = None;
            let begun = join_all(group.iter().map(|step| self.begin(step))).await;
            for (step, (version, progress)) in group.iter().zip(begun) {
                self.progress.has_begun |= progress.has_begun;
                self.progress.changes.extend(progress.changes);
                match version {
                    Ok(_) if step.action == ReleaseAction::Await => {}
                    Ok(version) => {
                        self.watches.insert(&step.service, Watch::new(step, version));
                    }
                    Err(error) => {
                        // Fail only after the loop, so that the progress of the other steps is recorded.
                        first_error.get_or_insert(error.attributed_to(&step.service));
                    }
                }
            }
            if let Some(error) = first_error {
                return Err(error);
            }
        }
        Ok(())
    }

    /// Begins one step, and returns its target version and its progress. It works on its own copy of the progress,
    /// because several steps begin concurrently.
    async fn begin(&self, step: &ReleaseStep) -> (Result<u32, Error>, Progress) {
        let mut progress = Progress::default();
        if let Some(change) = self.progress.changes.get(&step.service) {
            *progress.change(&step.service) = *change;
        }
        let version = match step.action {
            ReleaseAction::Run | ReleaseAction::Skip | ReleaseAction::Await => Ok(Watch::NO_VERSION),
            _ => self.execution.begin(step, &mut progress).await,
        };
        (version, progress)
    }

    /// Whether an earlier attempt has begun a step.
    fn has_begun(&self, step: &ReleaseStep) -> bool {
        self.progress.version(&step.service).is_some() || self.progress.tasks.contains_key(&step.service)
    }

    /// Polls each step once. While no node responds, a client keeps waiting, whereas the leader fails this attempt and
    /// begins another.
    async fn poll_all(&mut self, observer: &mut dyn Observer) -> Result<(), Error> {
        for step in self.steps {
            match self.poll(step, observer).await {
                Err(error) if error.is_unavailable() && self.execution.is_local() => {
                    observer.event(Event::Unreachable);
                }
                polled => polled.map_err(|error| error.attributed_to(&step.service))?,
            }
        }
        Ok(())
    }

    fn first_crash(&self) -> Option<ReleaseFailure> {
        self.steps.iter().find_map(|step| self.watches.get(&*step.service)?.crash.clone())
    }

    /// Whether `dependant` must still wait for `other` to reach a start condition.
    fn blocks(&self, other: &ReleaseStep, dependant: &ReleaseStep) -> bool {
        let Some(condition) = dependant.after.get(&other.service) else { return false };
        capstan_model::mutant!("dependencies-ignored", return false);
        let watch = self.watches.get(&*other.service);
        let task_awaits_warm_up =
            dependant.action == ReleaseAction::Run && watch.is_some_and(Watch::is_warming_up);
        // A task has only one try, so it waits for the health check of a dependency that is warming up.
        let minimum = if other.is_classic || task_awaits_warm_up {
            StartCondition::Healthy
        } else {
            StartCondition::Started
        };
        let required = minimum.max(*condition);
        let mut reached = watch.and_then(|watch| watch.reached);
        if watch.is_some_and(Watch::is_crashed_or_slow) {
            // Dependants with `required: false` stop waiting for it.
            reached = reached.max(Some(StartCondition::HealthyIfPossible));
        }
        reached < Some(required)
    }

    /// Fails if a dependency must be healthy, but has exited with 0 and so never will be.
    fn check_dependencies(&self, step: &ReleaseStep) -> Result<(), Error> {
        let has_exited = |name: &str| self.watches.get(name).is_some_and(|watch| watch.has_exited);
        let exited = step
            .after
            .iter()
            .find(|(name, condition)| **condition == StartCondition::Healthy && has_exited(name));
        let Some((exited, _)) = exited else { return Ok(()) };
        let text = format!("{exited} must be healthy for {}, but has exited with 0", step.service);
        Err(Error::refused(text, format!("capstan compose -p {} logs {exited}", self.execution.stack))
            .attributed_to(exited))
    }

    /// Polls the task or the LRP of one step, and updates its watch. Does nothing if the step has not begun, or is
    /// over.
    async fn poll(&mut self, step: &ReleaseStep, observer: &mut dyn Observer) -> Result<(), Error> {
        let name = &*step.service;
        if self.watches.get(name).is_none_or(Watch::is_over) {
            return Ok(());
        }
        let starts_nothing =
            |other: &ReleaseStep| matches!(other.action, ReleaseAction::Skip | ReleaseAction::Keep);
        let is_alone = self.steps.iter().all(|other| other.service == name || starts_nothing(other));
        let is_starting =
            |watch: &Watch| watch.reached < Some(StartCondition::Healthy) && watch.crash.is_none();
        let mut independent = self.steps.iter().filter(|other| !other.after.contains_key(name));
        let is_other_starting =
            independent.any(|other| self.watches.get(&*other.service).is_some_and(is_starting));

        let Some(watch) = self.watches.get_mut(name) else { return Ok(()) };
        match step.action {
            ReleaseAction::Skip => watch.reached = Some(StartCondition::Completed),
            ReleaseAction::Run => self.execution.poll_task(step, watch, self.progress, observer).await?,
            _ => {
                // Crashes do not count while a service that it may need is still starting.
                if is_other_starting {
                    watch.crashes_since = None;
                }
                watch.poll(self.execution, step, is_alone).await?;
                if step.gives_up_volume && watch.reached == Some(StartCondition::Completed) {
                    self.execution.allow_reverts(step, watch.version).await?;
                }
            }
        }
        Ok(())
    }

    /// Reports what each unfinished step waits for, and updates the main obstacle of the release.
    fn report_waits(&mut self, observer: &mut dyn Observer) {
        let mut waits = Vec::new();
        for step in self.steps {
            let Some(watch) = self.watches.get(&*step.service).filter(|watch| !watch.is_over()) else {
                continue;
            };
            let is_waiter = |other: &&ReleaseStep| {
                !self.watches.contains_key(&*other.service) && self.blocks(step, other)
            };
            let waiter =
                self.steps.iter().find(is_waiter).map(|other| format!("{} waits for ", other.service));
            let reason = format!("{}{}: {}", waiter.unwrap_or_default(), step.service, watch.reason);
            observer.event(Event::Waiting(reason.clone()));
            waits.push((watch.reached, self.execution.slow_failure(&step.service, escape::line(&reason))));
        }
        let ready = self.watches.len().saturating_sub(waits.len());
        // The slowest step is the one that has reached the earliest start condition, or none.
        let slowest = waits.into_iter().min_by_key(|(reached, _)| *reached).map(|(_, wait)| wait);
        if let Some(obstacle) = self.first_crash().or(slowest) {
            self.obstacle = obstacle;
        }
        observer.report_obstacle(ready, self.steps.len(), self.obstacle.clone());
    }
}
