//! Returns all services to an earlier release. It is an `up` of stored manifests, and needs no files.

use std::time::Duration;

use capstan_client::{
    Client,
    cluster::{ComposeRelease, RollbackPlan, StackOperation},
};

use super::{follow::comma_separated, lock::StackLock, prepared::PreparedRelease};
use crate::{
    Error, Observer, deployed, handover,
    plan::{ProjectPlan, UpOptions},
    record::ExistingData,
    survey::Survey,
};

/// The options of `compose rollback`.
#[derive(Debug, Clone, Default)]
pub struct RollbackOptions {
    /// The default is the last good release before the present one.
    pub to: Option<u32>,
    /// Lets the local files of that release overwrite what programs have written.
    pub replace_data: bool,
    pub wait_max: Duration,
    pub request: Option<String>,
}

/// The plan of a rollback, with the cluster's view of its risks.
struct PlannedRollback {
    plan: ProjectPlan,
    effect: RollbackPlan,
}

/// `compose rollback`: plans the return to an earlier release, asks about its risks, submits it, and follows it.
pub async fn rollback(
    stack: &str,
    options: &RollbackOptions,
    client: &Client,
    observer: &mut dyn Observer,
) -> Result<(), Error> {
    let RollbackOptions { to, replace_data, wait_max, request } = options.clone();
    let options = &UpOptions { replace_data, wait_max, request, ..UpOptions::default() };
    // This call fails if there is no such stack.
    client.compose_project(stack).await?;
    let planned = PlannedRollback::new(stack, to, client, observer).await?;
    planned.announce(client, observer).await?;
    // Ask before taking the lock, because taking it ends a running release, even if the user then declines.
    let none_accepted: &[String] = &[];
    planned.confirm(none_accepted, observer)?;

    let request = options.request.as_deref();
    let lock =
        StackLock::acquire(client, stack, StackOperation::Rollback, request, wait_max, observer).await?;
    let submit = async {
        let planned = planned.refreshed(client, observer).await?;
        let release = planned.prepare(options, Some(&lock), client, observer).await?;
        let mut signals = observer.signals();
        Ok((release.submit(&lock, options, &mut signals, observer).await?, signals))
    };
    let (submitted, mut signals) = lock.hold(Box::pin(submit)).await?;
    submitted.finish(stack, options, &mut signals, client, observer).await
}

/// Plans and submits a rollback on the leader, as [`rollback`] does in a client. It is for a rollback that was begun
/// without a plan.
pub(super) async fn plan_on_leader(
    stack: &str,
    entry: &ComposeRelease,
    ticket: &str,
    accepted: &[String],
    client: &Client,
    observer: &mut dyn Observer,
) -> Result<(), Error> {
    let options = &UpOptions {
        wait_max: Duration::from_secs(600),
        request: entry.request.clone(),
        ..UpOptions::default()
    };
    let planned = PlannedRollback::new(stack, entry.rollback_to, client, observer).await?;
    planned.confirm(accepted, observer)?;
    let no_lock_to_renew = None;
    let release = planned.prepare(options, no_lock_to_renew, client, observer).await?;
    release.upload(ticket, options, client).await.map(drop)
}

impl PlannedRollback {
    /// Plans the return to release `to`, or to the default target. Fails if that release is not kept, has not
    /// succeeded, or has an obstacle.
    async fn new(
        stack: &str,
        to: Option<u32>,
        client: &Client,
        observer: &mut dyn Observer,
    ) -> Result<Self, Error> {
        let survey = Survey::read(client, stack, &ExistingData::read(client).await?).await?;
        let history = format!("capstan compose -p {stack} history");
        let to = to.or(survey.stack_state.rollback_target());
        let to = to.ok_or_else(|| {
            Error::refused(format!("{stack} has no earlier release that has succeeded"), &history)
        })?;
        let refused = |reason: &str| {
            Error::refused(format!("cannot roll {stack} back to release {to}: {reason}"), &history)
        };

        let record = &survey.stack_state.record;
        let Some(release) = record.release(to).cloned() else {
            let has_existed = to > 0 && record.releases.iter().any(|release| release.number > to);
            let reason = if has_existed { "it is no longer kept" } else { "there is no such release" };
            return Err(refused(reason));
        };
        let Some(effect) = survey.stack_state.rollbacks.iter().find(|plan| plan.to == to).cloned() else {
            return Err(refused("it has not succeeded"));
        };
        if !effect.obstacles.is_empty() {
            return Err(refused(&effect.obstacles.join("; ")));
        }
        let mut plan = Box::pin(ProjectPlan::of_release(stack, &release, survey, client, observer)).await?;
        plan.project.commit = release.commit;
        Ok(Self { plan, effect })
    }

    /// Prints what the rollback changes, and warns of what it neither undoes nor waits for.
    async fn announce(&self, client: &Client, observer: &mut dyn Observer) -> Result<(), Error> {
        let stack = &self.plan.project.name;
        let RollbackPlan { to, changes, stops, migrations, secrets, .. } = &self.effect;
        observer.status(format!(
            "{stack}: back to release {to}; services that change: {}",
            comma_separated(changes)
        ));
        if !stops.is_empty() {
            observer.note(format!(
                "these services are not in release {to}, so they stop: {}",
                comma_separated(stops)
            ));
        }
        if !migrations.is_empty() {
            observer.warn(format!(
                "a rollback does not undo the tasks that have run since: {}",
                comma_separated(migrations)
            ));
        }
        if !secrets.is_empty() {
            observer.warn(format!(
                "no rollback restores a secret, and these have changed since: {}; up sets an old value again",
                comma_separated(secrets)
            ));
        }
        for (task, _) in
            deployed::tasks(client, stack).await?.iter().filter(|(_, task)| !deployed::has_ended(task))
        {
            observer.warn(format!("{task} still runs, and the rollback does not wait for it"));
        }
        let unready = &self.plan.survey.stack_state.unready;
        for lrp in self.plan.lrps_to_replace().iter().filter(|lrp| unready.contains(&lrp.marker.service)) {
            if handover::keeps_data(&lrp.lrp, &lrp.extras) {
                observer.warn(format!(
                    "{} is not ready, and may still be converting its data",
                    lrp.marker.service
                ));
            }
        }
        Ok(())
    }

    /// Asks about the risks beyond those that the user has `accepted`.
    fn confirm(&self, accepted: &[String], observer: &mut dyn Observer) -> Result<(), Error> {
        let new_warnings =
            Vec::from_iter(self.effect.warnings.iter().filter(|warning| !accepted.contains(warning)));
        for warning in &new_warnings {
            observer.warn(*warning);
        }
        if new_warnings.is_empty() {
            Ok(())
        } else {
            observer.confirm(&format!("Roll back to release {}?", self.effect.to))
        }
    }

    /// Plans the rollback again if the stack has changed since it was planned, for example because taking the lock has
    /// ended a running release.
    async fn refreshed(self, client: &Client, observer: &mut dyn Observer) -> Result<Self, Error> {
        let stack = &self.plan.project.name;
        if self.plan.survey.is_current(client, stack).await? {
            return Ok(self);
        }
        let fresh = Self::new(stack, Some(self.effect.to), client, observer).await?;
        fresh.confirm(&self.effect.warnings, observer)?;
        Ok(fresh)
    }

    async fn prepare(
        self,
        options: &UpOptions,
        lock: Option<&StackLock<'_>>,
        client: &Client,
        observer: &mut dyn Observer,
    ) -> Result<PreparedRelease, Error> {
        let approved = self.plan.approve(options, lock, client, observer).await?;
        let (release, _) = approved.prepare(options, client, observer).await?;
        Ok(PreparedRelease { rollback_to: Some(self.effect.to), is_release: true, ..release })
    }
}
