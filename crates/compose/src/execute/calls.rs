//! The API calls that begin the step of an LRP, and review its start.

use std::collections::BTreeSet;

use capstan_client::{
    Extended,
    cluster::{LrpManifest, ReleaseAction, ReleaseStep},
    legacy::output::host_path_warning,
    receptor::OutputLine,
};
use capstan_model::processes::compose::run::Progress;

use super::{Execution, watch::Watch};
use crate::{
    ANY_VERSION, Error, Event, NEWEST_ONLY, Observer,
    convert::host_paths,
    deployed::{self, activity},
    due::Activity,
    output,
    record::ignore_not_found,
};

impl Execution<'_> {
    /// Applies, resumes or restarts the LRP of a step, unless an earlier attempt has done so. Returns its target
    /// version.
    pub(super) async fn begin(&self, step: &ReleaseStep, progress: &mut Progress) -> Result<u32, Error> {
        // A restart is still due while the LRP has the version that the plan has seen.
        let needs_restart = |version| step.action == ReleaseAction::Restart && Some(version) == step.version;
        let (version, must_restart) = match (progress.version(&step.service), self.manifest(step)) {
            // An earlier attempt has begun this step.
            (Some(version), _) => (version, needs_restart(version)),
            (None, Some(manifest)) => {
                // A global service cannot stop, so the release has removed it to hand its volume over.
                let was_removed = progress.changes.get(&step.service).is_some_and(|change| change.is_removed);
                let expected = if was_removed { None } else { step.version };
                let version = self.apply(step, manifest, expected).await?;
                let change = progress.change(&step.service);
                change.version = Some(version);
                change.instances = manifest.own.instances.and_then(|count| count.try_into().ok());
                (version, needs_restart(version))
            }
            (None, None) => self.resume(step, progress).await?,
        };
        progress.has_begun = true;

        if !must_restart {
            return Ok(version);
        }
        let version = match self.client.restart_lrp(&step.guid, Some(version)).await {
            Err(error) if error.code() == Some("version_changed") => {
                return Err(Error::overtaken(&step.service, "it has another version now"));
            }
            restarted => restarted?.version,
        };
        progress.change(&step.service).version = Some(version);
        Ok(version)
    }

    /// Applies a manifest if the LRP has the `expected` version, and returns the new target version. After a version
    /// conflict it retries, unless another deployment has changed the LRP since the plan.
    async fn apply(
        &self,
        step: &ReleaseStep,
        manifest: &Extended<LrpManifest>,
        mut expected: Option<u32>,
    ) -> Result<u32, Error> {
        let mut manifest = manifest.clone();
        if step.gives_up_volume {
            // Turn reverts off: the earlier version would write to the volume that another service takes over.
            manifest.own.update.get_or_insert_default().on_failure = Some("stop".to_owned());
        }
        if expected.is_none() {
            expected = self.check_unchanged(step, &manifest).await?;
        }
        loop {
            match self.put(&manifest, expected).await {
                Err(Error::Call(error)) if error.code() == Some("version_changed") => {}
                Err(Error::Call(error))
                    if error.is_not_found() && self.client.desired_lrp(&step.guid).await.is_err() =>
                {
                    return Err(Error::overtaken(&step.service, "it was removed"));
                }
                applied => return applied,
            }
            expected = self.check_unchanged(step, &manifest).await?;
        }
    }

    /// Fails if another deployment has changed the LRP since the plan. It counts as unchanged if it has the planned
    /// version, was reverted from that, or has this manifest already. Returns its target version, or `None` if there is
    /// no LRP.
    async fn check_unchanged(
        &self,
        step: &ReleaseStep,
        manifest: &Extended<LrpManifest>,
    ) -> Result<Option<u32>, Error> {
        let update =
            self.client.lrp_versions(&step.guid, NEWEST_ONLY).await.map(|versions| Some(versions.update));
        let Some(update) = ignore_not_found(update)? else { return Ok(None) };
        let reverted_version = update.failed.map(|failed| failed.version);
        if step.version.is_some_and(|planned| planned == update.version || Some(planned) == reverted_version)
        {
            return Ok(Some(update.version));
        }
        let effect = self.client.plan_extended_lrp(manifest, ANY_VERSION).await?;
        let has_this_manifest = effect.replaces == Some(effect.version);
        if has_this_manifest {
            return Ok(effect.replaces);
        }
        Err(Error::overtaken(&step.service, "it has another version now"))
    }

    /// Restores the update rules of a service that has given up a volume. [`Self::apply`] has turned its reverts off,
    /// and they are safe again now that its new version is the good one.
    pub(super) async fn allow_reverts(&self, step: &ReleaseStep, version: u32) -> Result<(), Error> {
        let Some(manifest) = self.manifest(step) else { return Ok(()) };
        match self.put(manifest, Some(version)).await {
            Err(Error::Call(error)) if error.code() == Some("version_changed") => {
                Err(Error::overtaken(&step.service, "it has another version now"))
            }
            applied => applied.map(drop),
        }
    }

    async fn put(&self, manifest: &Extended<LrpManifest>, if_version: Option<u32>) -> Result<u32, Error> {
        let no_job = None;
        let origin = self.request.map(|id| (id, no_job));
        let (applied, _) = self.client.apply_extended_lrp(manifest, if_version, origin).await?;
        Ok(applied.version)
    }

    /// Starts an LRP with its deployed manifest. It gets the step's instance count, or else the count from before
    /// `stop`. Returns its target version, and whether it needs a restart.
    async fn resume(&self, step: &ReleaseStep, progress: &mut Progress) -> Result<(u32, bool), Error> {
        let mut was_stopped = false;
        let mut instances = None;
        let started = deployed::edit_lrp(self.client, &step.guid, |marker, count| {
            was_stopped = *count == 0;
            let count_before_stop = marker.stopped.take();
            let resumed = if was_stopped { count_before_stop } else { None };
            instances = step.instances.map(i64::from).or(resumed);
            *count = instances.unwrap_or(*count);
        });
        started.await?;
        if let Some(count) = instances {
            progress.change(&step.service).instances = count.try_into().ok();
        }

        let has_ended = activity(&self.client.explain_lrp(&step.guid).await?.records) != Activity::Runs;
        let version = self.client.lrp_versions(&step.guid, NEWEST_ONLY).await?.update.version;
        let was_or_will_be_stopped = was_stopped || step.instances == Some(0);
        let wants_restart = step.action == ReleaseAction::Restart || has_ended;
        Ok((version, wants_restart && !was_or_will_be_stopped))
    }

    /// Reports the warnings about host paths in the output of a new version, and any crash that it has recovered from.
    pub(super) async fn report_start_warnings(
        &self,
        step: &ReleaseStep,
        manifest: &Extended<LrpManifest>,
        watch: &Watch,
        observer: &mut dyn Observer,
    ) {
        let ReleaseStep { service, guid, .. } = step;
        if host_paths(&manifest.lrp).next().is_some() {
            let warning = |line: OutputLine| host_path_warning(&line.text).map(str::to_owned);
            let first_index = 0;
            let warnings =
                output::find_in_stderr(warning, self.client, guid, first_index, Some(watch.version)).await;
            for line in BTreeSet::from_iter(warnings) {
                observer.status(format!("{service}: {line}"));
            }
        }
        // Warn even after a recovery: a database whose setup crashed halfway skips the rest of it at its next start.
        if let Some(record) = &watch.recovered {
            observer.warn(format!("{service} runs, but has crashed first: {}", record.crash_reason));
            for line in output::before_crash(self.client, guid, record.index).await {
                observer.event(Event::Excerpt(line));
            }
        }
    }
}
