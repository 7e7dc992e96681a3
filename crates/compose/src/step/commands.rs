//! The steps that read no files: `run`, `rollback` and `down`.

use std::{io::Write, time::Duration};

use capstan_client::{Client, words::plain};
use tokio::signal::unix::{SignalKind, signal};

use super::{ComposeStep, ComposeStepError, log::StepLog, runtime};
use crate::{
    Error, Observer, Selection,
    down::{DownOptions, down},
    one_off::{OneOffContainer, RunOptions},
    plan::UpOptions,
    release::rollback::{RollbackOptions, rollback},
};

impl ComposeStep {
    /// Runs the command as a task of the deployed service. A stop of the step cancels the task.
    ///
    /// # Errors
    /// The service is not deployed, or the command has failed.
    pub fn run(&self, client: &Client, log: &mut dyn Write) -> Result<(), ComposeStepError> {
        let mut words = self.run.iter().map(plain);
        let has_consent = false;
        let observer = &mut StepLog::new(log, has_consent);
        let options = RunOptions {
            service: words.next().unwrap_or_default(),
            command: words.collect(),
            deployed: true,
            wait_max: Duration::MAX,
            ..RunOptions::default()
        };
        let selection = Selection { project_name: Some(self.project.clone()), ..Selection::default() };
        let run = async {
            let mut terminate = signal(SignalKind::terminate())?;
            let container = OneOffContainer::prepare(&options, &selection, client, observer).await?;
            container.detach(observer).await?;
            tokio::select! {
                ended = container.follow(&options.service, observer) => return ended,
                _ = terminate.recv() => client.cancel_task(container.guid()).await?,
            }
            Err(Error::refused(
                "the step was stopped, and has cancelled its command",
                "check its effects before you run it again",
            ))
        };
        Ok(runtime()?.block_on(run)?)
    }

    /// Rolls the stack back to the release that the step names, or to the default target.
    ///
    /// # Errors
    /// Those of `rollback`.
    pub fn roll_back(&self, client: &Client, log: &mut dyn Write) -> Result<(), ComposeStepError> {
        let UpOptions { replace_data, wait_max, request, .. } = self.options();
        let named_target = self.rollback_target()?;
        let observer = &mut StepLog::new(log, self.hide_data).with_signals(client);
        let run = async {
            // An earlier try may have begun, and this one must not go back a second time.
            let newest = client.compose_project(&self.project).await?.record.releases.pop();
            let earlier_target =
                newest.filter(|release| release.request == request).and_then(|release| release.rollback_to);
            let options =
                RollbackOptions { to: named_target.or(earlier_target), replace_data, wait_max, request };
            rollback(&self.project, &options, client, observer).await
        };
        Ok(runtime()?.block_on(run)?)
    }

    /// Returns the release number in the step's `rollback` key, or `None` if the key is missing or just `true`.
    pub(super) fn rollback_target(&self) -> Result<Option<u32>, ComposeStepError> {
        let Some(text) = self.rollback.as_ref().map(plain).filter(|text| text != "true") else {
            return Ok(None);
        };
        let wrong =
            |_| ComposeStepError(format!("rollback: '{text}' is neither true nor the number of a release"));
        text.parse().map(Some).map_err(wrong)
    }

    /// Runs `compose down`. A step cannot ask for confirmation, so setting its `volumes` key counts as consent to
    /// delete the volumes.
    ///
    /// # Errors
    /// `down` has failed.
    pub fn remove(&self, client: &Client, log: &mut dyn Write) -> Result<(), ComposeStepError> {
        let UpOptions { services, wait_max, request, .. } = self.options();
        let options = DownOptions {
            services,
            volumes: self.volumes,
            wait_max,
            ignores_files: true,
            request,
            ..DownOptions::default()
        };
        let selection = Selection {
            project_name: Some(self.project.clone()),
            profiles: self.profiles.clone(),
            ..Selection::default()
        };
        let observer: &mut dyn Observer = &mut StepLog::new(log, self.volumes);
        let report = runtime()?.block_on(down(&options, &selection, client, observer))?;
        for line in report.lines() {
            observer.status(line);
        }
        if report.removed.is_empty() {
            observer.note(format!("{} has no services", report.project));
        }
        Ok(())
    }
}
