//! The last stage: executes the plan of a release, on the leader or in the client.
//!
//! `prepare` makes room, `starter` starts the services in their order, and [`undo`] takes a failed release back by
//! executing another plan. Each part continues from the stored [`Progress`], so that a later attempt repeats nothing.

mod calls;
mod copies;
mod prepare;
mod starter;
mod tasks;
pub(crate) mod undo;
mod watch;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use capstan_client::{
    Client, Extended,
    cluster::{ComposeProject, LrpManifest, ReleaseAction, ReleasePlan, ReleaseStep},
};
use capstan_model::{
    processes::{compose::run::Progress, lrp::rollout::Rules},
    requests::spec::Wait,
};
use tokio::time::{Instant, sleep};

use crate::{
    ALL_SERVICES, Error, Observer, deployed,
    record::{self, ExistingData},
};

/// The deadline of a task without `healthy_within`.
const TASK_DEADLINE: Duration = Duration::from_secs(3_600);

/// The manifests of a plan, by service.
pub(crate) type Manifests = BTreeMap<String, Extended<LrpManifest>>;

/// A plan with all that it takes to execute it.
#[derive(Clone, Copy)]
pub(crate) struct Execution<'a> {
    pub(crate) client: &'a Client,
    pub(crate) stack: &'a str,
    pub(crate) plan: &'a ReleasePlan,
    pub(crate) manifests: &'a Manifests,
    /// The request that the new versions name as their author.
    pub(crate) request: Option<&'a str>,
    /// The time limit of a client for all steps. The leader has only their deadlines.
    pub(crate) wait_max: Duration,
}

impl Execution<'_> {
    /// Executes the plan: prepares, starts the services, checks that their files were copied, and finishes. A repeated
    /// attempt skips the preparation once a step has begun.
    pub(crate) async fn run(
        &self,
        progress: &mut Progress,
        observer: &mut dyn Observer,
    ) -> Result<(), Error> {
        if !progress.has_begun {
            Box::pin(self.prepare(progress, observer)).await?;
        }
        Box::pin(self.start(progress, observer)).await?;
        Box::pin(self.check_copies(progress)).await?;
        Box::pin(self.finish(progress, observer)).await
    }

    /// Updates the record, checks that no other command has interfered, and removes the services that leave.
    async fn finish(&self, progress: &mut Progress, observer: &mut dyn Observer) -> Result<(), Error> {
        let lrps = deployed::named(self.client, self.stack, ALL_SERVICES).await?;
        let existing = ExistingData::read(self.client).await?;
        // Record the volumes before the removals below, because afterwards no LRP names their owner.
        let record_and_check = self.edit_record(observer, |stack_state| {
            record::add_deployed_state(&mut stack_state.record, &lrps, &existing);
            // Forget the last run of a task whose name belongs to a running service, unless that is being removed.
            stack_state.record.tasks.retain(|name, _| {
                !stack_state.running.contains_key(name) || self.plan.removals.contains(name)
            });
            self.check_services(stack_state, progress)
        });
        record_and_check.await?.transpose()?;
        let removed = lrps.into_iter().filter(|lrp| self.plan.removals.contains(&lrp.marker.service));
        let removes = true;
        self.stop(removed.collect(), removes, progress, observer).await
    }

    /// Fails if another command has replaced, stopped or removed a service after its step had ended.
    fn check_services(&self, stack_state: &ComposeProject, progress: &Progress) -> Result<(), Error> {
        for (name, change) in &progress.changes {
            let Some(version) = change.version else { continue };
            let was_stopped = stack_state.stopped.contains(name) && change.instances > Some(0);
            let interference = match stack_state.running.get(name) {
                None => "it was removed",
                Some(running) if running.version != version => "it has replaced your version",
                // A global service has no instance count, and cannot be stopped.
                Some(running) if was_stopped && running.instances.is_some() => "it was stopped",
                Some(_) => continue,
            };
            return Err(Error::overtaken(name, interference));
        }
        Ok(())
    }

    /// Edits the record of the stack, and returns `None` if it cannot be stored. If the cluster's state has reached its
    /// size limit, this only warns, because that must not stop a rollback.
    async fn edit_record<T>(
        &self,
        observer: &mut dyn Observer,
        edit: impl FnMut(&mut ComposeProject) -> T,
    ) -> Result<Option<T>, Error> {
        match record::update(self.client, self.stack, self.request, edit).await {
            Err(error) if error.code() == Some("state_full") => {
                observer.warn(format!("cannot update the record of the stack: {error}"));
                Ok(None)
            }
            edited => Ok(edited?),
        }
    }

    fn manifest(&self, step: &ReleaseStep) -> Option<&Extended<LrpManifest>> {
        self.manifests.get(&step.service)
    }

    /// Whether a client executes the plan. The leader instead begins a new attempt after a failed call.
    fn is_local(&self) -> bool {
        self.wait_max != Duration::MAX
    }

    /// The time limit of each stop and each copy.
    fn stop_and_copy_timeout(&self) -> Duration {
        Duration::from_secs(self.plan.wait_secs)
    }
}

/// Builds the release step of a service, without its dependencies. The deadline is the service's `healthy_within` or
/// the default, raised to `wait_max`. An LRP whose `healthy_within` is shorter than the default keeps that deadline.
pub(crate) fn step(
    service: &str,
    action: ReleaseAction,
    manifest: &Extended<LrpManifest>,
    wait_max: Duration,
) -> ReleaseStep {
    let within = manifest.own.update.as_ref().and_then(|rules| duration(rules.within.as_ref()?));
    let default_within = Rules::default().within();
    let deadline = match (action, within) {
        (ReleaseAction::Run, within) => within.unwrap_or(TASK_DEADLINE).max(wait_max),
        (_, Some(within)) if within < default_within => within,
        (_, within) => within.unwrap_or(default_within).max(wait_max),
    };
    let mut step = ReleaseStep::default();
    service.clone_into(&mut step.service);
    step.guid.clone_from(&manifest.lrp.process_guid);
    step.action = action;
    step.deadline_secs = deadline.as_secs();
    step.is_classic = manifest.extras.is_empty();
    step
}

fn duration(text: &str) -> Option<Duration> {
    Wait::try_from(Arc::from(text)).ok().map(|wait| wait.duration())
}

/// Spaces polls so that they delay a wait by a small part of its length.
pub(crate) struct Pace {
    began: Instant,
    round_began: Instant,
}

impl Pace {
    const PAUSE_MIN: Duration = Duration::from_millis(25);
    const PAUSE_MAX: Duration = Duration::from_secs(1);
    /// A pause lasts this fraction of the wait so far.
    const SHARE: u32 = 60;

    pub(crate) fn new() -> Self {
        Self { began: Instant::now(), round_began: Instant::now() }
    }

    /// Sleeps until the next poll. The pause grows with the time waited so far, and is at least as long as the last
    /// round of API calls took, within fixed bounds.
    pub(crate) async fn pause(&mut self) {
        let pause = (self.began.elapsed() / Self::SHARE).max(self.round_began.elapsed());
        sleep(pause.clamp(Self::PAUSE_MIN, Self::PAUSE_MAX)).await;
        self.begin_round();
    }

    pub(crate) fn begin_round(&mut self) {
        self.round_began = Instant::now();
    }
}
