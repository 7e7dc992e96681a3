//! `compose up`: takes a stack through the stages load, plan, consent and execute.

use std::{collections::BTreeSet, mem};

use capstan_client::{Client, cluster::StackOperation};
use capstan_model::{ingress::declared::HOSTS, machine::versions};

use crate::{
    Error, Observer, Selection, backups,
    convert::Project,
    deployed,
    due::ServiceAction,
    event::no_signals,
    plan::{LoadedStack, ProjectPlan, UpOptions},
    release::{follow::comma_separated, lock::StackLock},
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
    Box::pin(deploy(options, selection, client, observer)).await.map(|(report, _)| report)
}

/// Runs `up`, and also returns the stack with its final manifests.
pub(crate) async fn deploy(
    options: &UpOptions,
    selection: &Selection,
    client: &Client,
    observer: &mut dyn Observer,
) -> Result<(UpReport, Project), Error> {
    let mut plan = plan_and_push(options, selection, client, observer).await?;
    let stack = &plan.project.name.clone();
    let request = options.request.as_deref();
    let needs_lock = !options.only_prepares || plan.starts_anything();
    let lock = if needs_lock {
        StackLock::acquire(client, stack, StackOperation::Up, request, options.wait_max, observer).await?
    } else {
        StackLock::none(client, stack)
    };

    let has_backups = plan.survey.version >= versions::V7 && !plan.project.volumes.is_empty();
    let mut changed_secrets = BTreeSet::new();
    let submit = async {
        // The plan is older than the lock, so plan again if another command may have changed the stack.
        let is_locked = lock.ticket().is_some();
        let is_stale = lock.has_waited || (is_locked && !plan.survey.is_current(client, stack).await?);
        if is_stale {
            plan = plan_and_push(options, selection, client, observer).await?;
        }
        let approved = plan.approve(options, Some(&lock), client, observer).await?;
        let (release, project) = approved.prepare(options, client, observer).await?;
        changed_secrets.clone_from(&release.changed_secrets);
        // `run` handles its own signals.
        let mut signals = if options.only_prepares { no_signals() } else { observer.signals() };
        let submitted = release.submit(&lock, options, &mut signals, observer).await?;
        let sites = release.manifests.values().filter(|manifest| manifest.lrp.routes.contains_key(HOSTS));
        let report = UpReport {
            project: stack.clone(),
            sites: sites.map(|site| site.lrp.process_guid.clone()).collect(),
        };
        Ok((submitted, signals, (report, project)))
    };
    let result = match lock.hold(Box::pin(submit)).await {
        Ok((submitted, mut signals, deployed)) => {
            submitted.finish(stack, options, &mut signals, client, observer).await.map(|()| deployed)
        }
        Err(error) => Err(error),
    };

    if result.is_ok() && has_backups && !options.only_prepares {
        backups::show_methods(stack, client, observer).await;
    }
    if result.is_err() && !changed_secrets.is_empty() {
        observer.warn(format!(
            "no rollback restores a secret; run up with the old value of {}",
            comma_separated(&changed_secrets)
        ));
    }
    result
}

/// Loads and plans the stack, and uploads its images. That needs neither lock nor consent, as it changes no service.
async fn plan_and_push(
    options: &UpOptions,
    selection: &Selection,
    client: &Client,
    observer: &mut dyn Observer,
) -> Result<ProjectPlan, Error> {
    let loaded = LoadedStack::load(options, selection, client, observer).await?;
    let mut plan = Box::pin(loaded.plan(client, observer)).await?;
    if options.atomic && plan.survey.version < versions::V6 {
        let next = "upgrade all servers, and run capstan cluster finalize";
        return Err(Error::refused("--atomic needs cluster version 6", next));
    }
    backups::check_version(&plan.project, plan.survey.version)?;
    mem::take(&mut plan.uploads).push(client, observer).await?;
    Ok(plan)
}

impl ProjectPlan {
    /// Whether a service that the plan selects does not run yet.
    fn starts_anything(&self) -> bool {
        let mut untouched =
            self.survey.lrps.iter().filter(|lrp| self.untouched.contains(&lrp.marker.service));
        untouched.any(|service| !deployed::is_running(&self.survey.records[&service.lrp.process_guid]))
            || self.actions().any(|(_, action)| *action != ServiceAction::Keep)
    }
}
