//! The local files that a release brings into volumes with data. A program may write to one of them between the
//! comparison and the start. Then its cell copies none, and the release must not look like a success.

use capstan_client::cluster::{ComposeMount, ReleaseStep};
use capstan_model::processes::compose::run::Progress;

use super::Execution;
use crate::{
    Error, Observer,
    consent::{Inspector, Risk},
    data, output,
    record::ExistingData,
    survey::Survey,
};

impl Execution<'_> {
    /// Prepares the volumes whose data conflicts with local files: stops their other writers, backs each volume up, and
    /// allows the next start to overwrite the conflicting files.
    pub(super) async fn replace_data(
        &self,
        progress: &mut Progress,
        observer: &mut dyn Observer,
    ) -> Result<(), Error> {
        let survey = self.survey().await?;
        let replaced = self.plan.replaced_data.iter();
        let conflicts =
            Vec::from_iter(replaced.flat_map(|(service, mounts)| self.risks(service, mounts, &survey)));
        let removes = false;
        self.stop(survey.other_writers(&conflicts), removes, progress, observer).await?;
        self.inspector(&survey).allow_replacing(&conflicts, observer).await
    }

    /// Fails the release with a conflict if a cell has not copied the local files of a step into its volumes.
    pub(super) async fn check_copies(&self, progress: &Progress) -> Result<(), Error> {
        let steps = Vec::from_iter(self.plan.steps.iter().filter(|step| !step.copies.is_empty()));
        if steps.is_empty() {
            return Ok(());
        }
        let survey = self.survey().await?;
        let mut skipped = Vec::new();
        for step in steps {
            if let Some(reason) = self.why_skipped(step, &survey, progress).await? {
                skipped.push((&step.service, reason));
            }
        }
        let Some((first_service, _)) = skipped.first() else { return Ok(()) };
        let lines = skipped
            .iter()
            .map(|(service, reason)| format!("{service} has its new version, but its node {reason}"));
        Err(Error::Release(Error::Conflicts(lines.collect()).to_failure().of(first_service)))
    }

    /// Returns the reason why the cell of a step has not copied its local files, or `None` if it has.
    async fn why_skipped(
        &self,
        step: &ReleaseStep,
        survey: &Survey,
        progress: &Progress,
    ) -> Result<Option<String>, Error> {
        let inspector = self.inspector(survey);
        let mut conflicts = Vec::new();
        for risk in self.risks(&step.service, &step.copies, survey) {
            if !inspector.can_compare(&risk) {
                // Before cluster version 6 a cell cannot compare, so look for the warning in the instance's output.
                let version = progress.version(&step.service).unwrap_or_default();
                return Ok(output::find_skipped_copy_warning(self.client, &step.guid, version).await);
            }
            conflicts.extend(inspector.compare(&risk).await?.conflicts);
        }
        if conflicts.is_empty() {
            return Ok(None);
        }
        Ok(Some(format!(
            "copied no local files, because a program has also changed {}",
            conflicts.join(", ")
        )))
    }

    fn risks(&self, service: &str, mounts: &[ComposeMount], survey: &Survey) -> Vec<Risk> {
        let Some(manifest) = self.manifests.get(service) else { return Vec::new() };
        let mut parts = data::parts(&manifest.lrp, &manifest.extras, survey);
        parts.retain(|part| mounts.contains(&part.mount));
        parts.into_iter().map(|part| Risk { lrp: manifest.lrp.clone(), part }).collect()
    }

    async fn survey(&self) -> Result<Survey, Error> {
        Survey::read(self.client, self.stack, &ExistingData::default()).await
    }

    fn inspector<'a>(&'a self, survey: &'a Survey) -> Inspector<'a> {
        Inspector { client: self.client, survey, wait_max: self.stop_and_copy_timeout() }
    }
}
