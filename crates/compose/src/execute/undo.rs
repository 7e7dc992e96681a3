//! Takes back what a failed release has changed, by executing a plan with the manifests from before it.

use std::collections::{BTreeMap, BTreeSet};

use capstan_client::{
    Extended,
    cluster::{
        LrpManifest, LrpVersions, ReleaseAction, ReleaseFailure, ReleasePlan, ReleaseStep, StartCondition,
    },
};
use capstan_model::processes::compose::run::{Progress, ServiceChange, TaskRun};
use serde_json::json;

use super::{Execution, Manifests, Pace, watch::Watch};
use crate::{
    Error, Event, NEWEST_ONLY, Observer,
    deployed::{self, Marker},
    handover::{self, Writers, writable_volumes},
    record::ignore_not_found,
};

/// A service as a release has found it.
pub(crate) struct EarlierService {
    pub(crate) guid: String,
    pub(crate) version: u32,
    pub(crate) manifest: Extended<LrpManifest>,
}

/// A release that has failed, with all that its undo needs.
pub(crate) struct FailedRelease<'a> {
    pub(crate) execution: Execution<'a>,
    pub(crate) deployed: &'a Progress,
    pub(crate) failure: &'a ReleaseFailure,
    /// By service.
    pub(crate) before: &'a BTreeMap<String, EarlierService>,
}

impl FailedRelease<'_> {
    pub(crate) async fn undo(
        &self,
        progress: &mut Progress,
        observer: &mut dyn Observer,
    ) -> Result<(), Error> {
        if !progress.has_begun {
            self.wait_for_data_writers(observer).await?;
        }
        if self.before.is_empty() {
            observer.note("there is no good release to return to, so the new services stop");
        }
        let (plan, manifests) = self.plan(progress, observer).await?;
        Execution { plan: &plan, manifests: &manifests, ..self.execution }.run(progress, observer).await
    }

    /// Waits for the failed release's running tasks, and for its services that keep data and are still starting, each
    /// until its deadline. Any of them may be in the middle of converting data.
    async fn wait_for_data_writers(&self, observer: &mut dyn Observer) -> Result<(), Error> {
        capstan_model::mutant!("undo-does-not-wait", return Ok(()));
        let steps = self.execution.plan.steps.iter().filter(|step| step.service != self.failure.service);
        let mut waits = Vec::from_iter(steps.filter_map(|step| Some((step, self.watch_of(step)?))));
        let mut pace = Pace::new();
        loop {
            let mut busy = Vec::new();
            for (step, mut watch) in waits {
                if self.is_busy(step, &mut watch).await? {
                    let text = format!("the undo waits for {}: {}", step.service, watch.reason);
                    observer.event(Event::Waiting(text.clone()));
                    observer.report_obstacle(0, 0, self.execution.slow_failure(&step.service, text));
                    busy.push((step, watch));
                }
            }
            if busy.is_empty() {
                return Ok(());
            }
            waits = busy;
            pace.pause().await;
        }
    }

    /// Returns a watch if the undo must wait for this step: a started task, or a changed service that keeps data.
    fn watch_of(&self, step: &ReleaseStep) -> Option<Watch> {
        if self.deployed.tasks.get(&step.service) == Some(&TaskRun::Started) {
            return Some(Watch::new(step, Watch::NO_VERSION));
        }
        if step.action == ReleaseAction::Keep {
            return None;
        }
        let manifest = self.execution.manifest(step)?;
        let version = self.deployed.version(&step.service)?;
        handover::keeps_data(&manifest.lrp, &manifest.extras).then(|| Watch::new(step, version))
    }

    /// Polls a step, and returns whether its task is still running or its service is still starting.
    async fn is_busy(&self, step: &ReleaseStep, watch: &mut Watch) -> Result<bool, Error> {
        if step.action == ReleaseAction::Run {
            "it runs as a task".clone_into(&mut watch.reason);
            let task = ignore_not_found(self.execution.client.task(&step.guid).await.map(Some))?;
            return Ok(task.is_some_and(|task| !deployed::has_ended(&task)) && !watch.is_overdue());
        }
        let is_alone = true;
        match watch.poll(&self.execution, step, is_alone).await {
            Err(error) if error.is_transient() => Err(error),
            // A service that has failed or missed its deadline is not worth waiting for.
            Err(_) => Ok(false),
            Ok(()) => Ok(watch.crash.is_none() && watch.reached < Some(StartCondition::Healthy)),
        }
    }

    /// Builds the plan that restores the earlier manifests. A repeated attempt makes the same plan, because it knows
    /// its own changes from `progress`.
    async fn plan(
        &self,
        progress: &Progress,
        observer: &mut dyn Observer,
    ) -> Result<(ReleasePlan, Manifests), Error> {
        let mut plan = ReleasePlan::default();
        plan.wait_secs = self.execution.plan.wait_secs;
        let mut versions = BTreeMap::new();
        let mut restored = Vec::new();
        let mut left_alone = Vec::new();
        for (name, change) in &self.deployed.changes {
            let before = self.before.get(name);
            let step = self.execution.plan.steps.iter().find(|step| step.service == *name);
            let Some(guid) = before.map(|before| &before.guid).or(step.map(|step| &step.guid)) else {
                continue;
            };
            let present =
                ignore_not_found(self.execution.client.lrp_versions(guid, NEWEST_ONLY).await.map(Some))?;
            let has_undo_begun = progress.changes.contains_key(name);
            if !has_undo_begun && !is_unchanged_since_release(change, before, present.as_ref()) {
                observer.warn(format!("{name} stays as it is, because another command has changed it"));
                if let Some(newest) = present.and_then(|present| present.versions.into_iter().next()) {
                    left_alone.push((name, newest.manifest));
                }
                continue;
            }
            versions.insert(name, present.as_ref().map(|present| present.update.version));
            match before {
                Some(before) => {
                    restored.extend(restored_manifest(change, before, present.as_ref(), has_undo_begun));
                }
                None => {
                    // The release has added this service.
                    plan.stops.insert(name.clone());
                }
            }
        }

        let mut manifests = Manifests::new();
        for (marker, manifest) in deployed::in_start_order(restored) {
            let mut step = super::step(
                &marker.service,
                ReleaseAction::Start,
                &manifest,
                self.execution.stop_and_copy_timeout(),
            );
            step.version = versions.get(&marker.service).copied().flatten();
            step.after = marker.conditions();
            plan.steps.push(step);
            manifests.insert(marker.service, manifest);
        }
        for (name, manifest) in &left_alone {
            self.check_no_writer_conflict(name, manifest, &manifests)?;
        }
        self.mark_volume_handovers(&mut plan, &manifests);
        Ok((plan, manifests))
    }

    /// Fails if a restored service would write to a volume that the service `name` has taken over. That service keeps
    /// the manifest `stays`, because another command has changed it.
    fn check_no_writer_conflict(
        &self,
        name: &str,
        stays: &LrpManifest,
        restored: &Manifests,
    ) -> Result<(), Error> {
        let earlier_volumes =
            self.before.get(name).map(|before| writable_volumes(&before.manifest.lrp)).unwrap_or_default();
        let taken_volumes = &writable_volumes(&stays.lrp) - &earlier_volumes;
        let runs = |manifest: &LrpManifest| manifest.own.instances != Some(0);
        if !runs(stays) {
            return Ok(());
        }
        for (other, manifest) in restored {
            if runs(manifest) && !writable_volumes(&manifest.lrp).is_disjoint(&taken_volumes) {
                return Err(Error::overtaken(name, &format!("it keeps the volume that {other} needs")));
            }
        }
        Ok(())
    }

    /// Sets `gives_up_volume` on each step whose service leaves a volume to another one in the undo.
    fn mark_volume_handovers(&self, plan: &mut ReleasePlan, restored: &Manifests) {
        fn writers<'a>(
            manifests: impl Iterator<Item = (&'a String, &'a Extended<LrpManifest>)>,
        ) -> Writers<'a> {
            let volumes = |manifest: &'a Extended<LrpManifest>| match manifest.own.instances {
                Some(0) => BTreeSet::new(),
                _ => writable_volumes(&manifest.lrp),
            };
            manifests.map(|(name, manifest)| (&**name, volumes(manifest))).collect()
        }
        let earlier = || self.before.iter().map(|(name, before)| (name, &before.manifest));
        let applied =
            self.execution.manifests.iter().filter(|(name, _)| self.deployed.version(name).is_some());
        let has_kept_running =
            |name: &String| self.deployed.changes.get(name).is_none_or(|change| change.instances != Some(0));
        // Within each chain, a later manifest replaces the earlier one of the same service.
        let after = writers(earlier().filter(|(name, _)| has_kept_running(name)).chain(applied));
        let later = writers(earlier().chain(restored));
        for step in &mut plan.steps {
            let reachable = after.get(&*step.service).cloned().unwrap_or_default();
            step.gives_up_volume = handover::gives_up_volume(&step.service, &reachable, &after, &later);
        }
    }
}

/// Whether an LRP is as the release has left it, or as the cluster has reverted it since.
fn is_unchanged_since_release(
    change: &ServiceChange,
    before: Option<&EarlierService>,
    present: Option<&LrpVersions>,
) -> bool {
    let Some(LrpVersions { update, .. }) = present else { return change.is_removed };
    let Some(left_version) = change.version.or(before.map(|earlier| earlier.version)) else { return false };
    let was_reverted = update.failed.as_ref().is_some_and(|failed| failed.version == left_version);
    left_version == update.version || was_reverted
}

/// Returns the earlier manifest, but keeps the present state of the marker and any scaling by another command. Returns
/// `None` if there is nothing to undo.
fn restored_manifest(
    change: &ServiceChange,
    before: &EarlierService,
    present: Option<&LrpVersions>,
    has_undo_begun: bool,
) -> Option<Extended<LrpManifest>> {
    let mut manifest = before.manifest.clone();
    // Any version will do here: the unversioned fields, such as `instances`, have their current values in all.
    let Some(current) = present.and_then(|lrp| lrp.versions.first()).map(|version| &version.manifest) else {
        return Some(manifest);
    };
    let mut marker = Marker::of(&manifest.lrp.annotation)?;
    marker.copy_runtime_state_from(Marker::of(&current.lrp.annotation).as_ref());
    manifest.lrp.annotation = marker.annotation();
    let was_scaled = current.own.instances != change.instances.map(i64::from);
    if was_scaled && !has_undo_begun {
        manifest.own.instances = current.own.instances;
    }

    let unversioned_fields = |manifest: &LrpManifest| {
        json!([
            manifest.own.instances,
            manifest.own.update,
            manifest.own.stop,
            manifest.lrp.routes,
            manifest.lrp.annotation
        ])
    };
    let has_new_version = change.version.is_some_and(|version| version != before.version);
    let differs =
        has_undo_begun || has_new_version || unversioned_fields(&manifest) != unversioned_fields(current);
    differs.then_some(manifest)
}
