//! Executes a plan in the process of its command. At cluster version 6 the command also records the release.

use std::collections::BTreeMap;

use capstan_client::{
    Client,
    cluster::{
        ComposeProject, ComposeRelease, ReleaseFailure, ReleaseFailureKind, ReleaseProgress, ReleaseResult,
        ReleaseUndo,
    },
};
use capstan_model::processes::compose::run::Progress;
use futures::StreamExt;

use super::{follow, prepared::PreparedRelease};
use crate::{
    DEFAULT_LIMIT, Error, Observer, Signals,
    execute::{
        Execution,
        undo::{EarlierService, FailedRelease},
    },
    plan::UpOptions,
    record,
};

/// The entry of a running release in the record.
struct Entry<'a> {
    execution: Execution<'a>,
    number: u32,
    /// The stack at its beginning.
    before: ComposeProject,
}

impl PreparedRelease {
    /// Executes the plan in this process, records it in the history if it is a release, and undoes it if it is atomic
    /// and fails.
    pub(super) async fn execute_locally(
        &self,
        options: &UpOptions,
        signals: &mut Signals,
        client: &Client,
        observer: &mut dyn Observer,
    ) -> Result<(), Error> {
        let execution = Execution {
            client,
            stack: &self.stack,
            plan: &self.plan,
            manifests: &self.manifests,
            request: options.request.as_deref(),
            wait_max: options.wait_max,
        };
        let mut release = ComposeRelease::default();
        release.describe(&options.message, &self.commit);
        release.rollback_to = self.rollback_to;
        let entry =
            if self.is_release { Entry::begin(execution, release, options.atomic).await? } else { None };
        let before = match &entry {
            Some(entry) if options.atomic => entry.read_manifests().await?,
            _ => BTreeMap::new(),
        };

        let mut deployed = Progress::default();
        let result = unless_interrupted(execution.run(&mut deployed, observer), signals).await;
        let Some(entry) = entry else {
            if result.is_ok() && !options.only_prepares {
                link_request_to_newest_release(&execution).await?;
            }
            return result;
        };
        let mut progress = match entry.end(&deployed, result.as_ref().err()).await {
            Ok(progress) => progress,
            Err(record_error) if result.is_ok() => return Err(record_error),
            Err(record_error) => {
                observer
                    .warn(format!("cannot record the failure, so nothing was rolled back: {record_error}"));
                return result;
            }
        };
        progress.atomic = options.atomic;
        follow::announce_failure(&self.stack, &progress, observer);
        if options.atomic
            && let Some(failure) = &progress.failure
            && failure.kind != ReleaseFailureKind::Overtaken
        {
            let failed = FailedRelease { execution, deployed: &deployed, failure, before: &before };
            progress.undo = Some(entry.undo(&failed, signals, observer).await?);
        }
        let concluded = follow::report_result(&self.stack, &progress, observer);
        // After a timeout without an undo, the outcome is still unknown.
        if progress.undo.is_none() { result.and(concluded) } else { concluded }
    }
}

impl<'a> Entry<'a> {
    /// Adds a running release to the record. Returns `None` before cluster version 6, which has no record.
    async fn begin(
        execution: Execution<'a>,
        entry: ComposeRelease,
        is_atomic: bool,
    ) -> Result<Option<Self>, Error> {
        let begun = record::update(execution.client, execution.stack, execution.request, |stack_state| {
            // If the services run something that no release describes, record that first as a release of its own.
            if entry.rollback_to.is_none() && stack_state.has_unknown_release(is_atomic) {
                let mut found_running = ComposeRelease::default();
                found_running.describe(ComposeRelease::FOUND_RUNNING, "");
                found_running.result = ReleaseResult::Succeeded;
                found_running.services.clone_from(&stack_state.running);
                stack_state.record.add_release(found_running);
            }
            let mut entry = entry.clone();
            entry.request = execution.request.map(str::to_owned);
            entry.services.clone_from(&stack_state.running);
            Self { execution, number: stack_state.record.add_release(entry), before: stack_state.clone() }
        });
        Ok(begun.await?)
    }

    /// Reads the manifest that each service ran before this release, for an undo. Skips versions that are gone.
    async fn read_manifests(&self) -> Result<BTreeMap<String, EarlierService>, Error> {
        let mut earlier_services = BTreeMap::new();
        for (name, service) in &self.before.running {
            let guid = service.process_guid.clone();
            let versions = self.execution.client.lrp_versions(&guid, DEFAULT_LIMIT).await?.versions;
            if let Some(version) = versions.iter().find(|candidate| candidate.version == service.version) {
                earlier_services.insert(
                    name.clone(),
                    EarlierService { guid, version: service.version, manifest: version.extended() },
                );
            }
        }
        Ok(earlier_services)
    }

    /// Stores the result, and returns it as the cluster would.
    async fn end(&self, deployed: &Progress, error: Option<&Error>) -> Result<ReleaseProgress, Error> {
        let Execution { client, stack, request, .. } = self.execution;
        let mut progress = ReleaseProgress::default();
        progress.number = self.number;
        progress.result = if error.is_some() { ReleaseResult::Failed } else { ReleaseResult::Succeeded };
        progress.failure = error.map(Error::to_failure);
        progress.previous = self.before.record.good_before(self.number).map(|good| good.number);
        let ended = record::update(client, stack, request, |stack_state| {
            let is_unchanged = |name: &String| {
                self.before
                    .running
                    .get(name)
                    .is_some_and(|old| old.fingerprint == stack_state.running[name].fingerprint)
            };
            (progress.unchanged, progress.changed) =
                stack_state.running.keys().cloned().partition(is_unchanged);
            for entry in stack_state.record.releases.iter_mut().filter(|entry| entry.number == self.number) {
                progress.rollback_to = entry.rollback_to;
                entry.result = progress.result;
                entry.services.clone_from(&stack_state.running);
                entry.tasks = deployed.tasks.keys().cloned().collect();
            }
            stack_state.record.releases.last().is_some_and(|last| last.number == self.number)
        });
        let is_newest = ended.await?.unwrap_or_default();
        if !is_newest && let Some(failure) = &mut progress.failure {
            failure.kind = ReleaseFailureKind::Overtaken;
        }
        Ok(progress)
    }

    /// Undoes a failed release. The history shows that as a rollback to the release that ran before.
    async fn undo(
        &self,
        failed: &FailedRelease<'_>,
        signals: &mut Signals,
        observer: &mut dyn Observer,
    ) -> Result<ReleaseUndo, Error> {
        let ComposeProject { record, running, .. } = &self.before;
        let ran_before = |release: &&ComposeRelease| {
            release.result == ReleaseResult::Succeeded && release.has_versions(running)
        };
        let mut undo = ReleaseUndo::default();
        let mut recorded = None;
        if !running.is_empty()
            && let Some(origin) = record.releases.iter().rfind(ran_before)
        {
            let mut entry = ComposeRelease::default();
            entry.describe("", &origin.commit);
            entry.rollback_to = Some(origin.number);
            let is_atomic = false;
            recorded = Self::begin(self.execution, entry, is_atomic).await?;
            undo.to = Some(origin.number);
        }
        let mut progress = Progress::default();
        let result = unless_interrupted(failed.undo(&mut progress, observer), signals).await;
        if let Some(entry) = recorded {
            undo.number = Some(entry.end(&progress, result.as_ref().err()).await?.number);
        }
        undo.failure = result.err().as_ref().map(Error::to_failure);
        Ok(undo)
    }
}

async fn unless_interrupted(
    work: impl Future<Output = Result<(), Error>>,
    signals: &mut Signals,
) -> Result<(), Error> {
    let failure = ReleaseFailure::new(
        ReleaseFailureKind::Cancelled,
        "the command was interrupted",
        "capstan compose ps",
    );
    tokio::select! {
        biased;
        result = work => result,
        Some(()) = signals.next() => Err(Error::Release(failure)),
    }
}

/// Records the calling request in the stack's newest release. This is for a request that found that release already
/// deployed.
async fn link_request_to_newest_release(execution: &Execution<'_>) -> Result<(), Error> {
    let Some(request) = execution.request else { return Ok(()) };
    let noted = record::update(execution.client, execution.stack, Some(request), |stack_state| {
        if let Some(newest) = stack_state.record.releases.last_mut() {
            newest.request = Some(request.to_owned());
        }
    });
    Ok(noted.await.map(drop)?)
}
