//! One attempt of the leader to execute the present stage of a release.

use std::{cell::RefCell, collections::BTreeMap, mem, sync::Arc, time::Duration};

use capstan_client::{
    Client,
    cluster::{
        ReleaseFailure, ReleaseFailureKind, ReleaseLine, ReleaseLineKind, ReleaseStage, ReleaseStatus,
    },
};
use capstan_model::{
    machine::state::State,
    processes::compose::{Release, Stack, run::Run},
};

use super::rollback;
use crate::{
    ConsentReply, Error, Event, Observer,
    consent::HIDE_QUESTION,
    execute::{
        Execution, Manifests,
        undo::{EarlierService, FailedRelease},
    },
};

/// A line of the log keeps so many characters.
const LINE_CHARS_MAX: usize = 2_000;

/// A release as an attempt has claimed it.
pub struct Attempt {
    name: Arc<str>,
    stack: Stack,
    run: Run,
    release: Release,
    is_restored: bool,
}

/// Collects the log and the status of an attempt between two reports.
pub struct Journal(RefCell<JournalState>);

struct JournalState {
    lines: Vec<ReleaseLine>,
    status: ReleaseStatus,
    has_new_status: bool,
    /// The newest lines, also those of earlier attempts. Polls and attempts repeat theirs.
    recent: Vec<ReleaseLine>,
}

/// Writes to a journal. Nobody can answer a new question there.
struct JournalObserver<'a> {
    journal: &'a Journal,
    /// Whether the caller has accepted the warnings of a rollback, which name all volumes that it hides.
    may_hide: bool,
}

impl Attempt {
    /// Returns the attempt with this id, or `None` if it may not execute any release.
    pub fn of(state: &State, id: u128) -> Option<Self> {
        let (name, run) = state.compose.run_of(id)?;
        let stack = state.compose.get(name)?.clone();
        let release = stack.release(run.number)?.clone();
        Some(Self {
            name: Arc::clone(name),
            stack,
            run: run.clone(),
            release,
            is_restored: run.is_restored(state),
        })
    }

    pub fn number(&self) -> u32 {
        self.run.number
    }

    /// Starts the journal of this attempt. It knows the lines of earlier attempts, so that it does not repeat them.
    pub fn journal(&self) -> Journal {
        // An undo repeats many lines of the deployment, which must not be dropped as duplicates.
        let is_new_stage = self.run.stage == ReleaseStage::Undoing && !self.run.progress.has_begun;
        let recent = if is_new_stage { Vec::new() } else { self.release.lines().to_vec() };
        Journal(RefCell::new(JournalState {
            lines: Vec::new(),
            status: ReleaseStatus::default(),
            has_new_status: false,
            recent,
        }))
    }

    /// Executes the present stage of the release to its end. `client` must have the identity of this attempt.
    pub async fn execute(&self, client: &Client, journal: &Journal) -> Result<(), Error> {
        let observer = &mut JournalObserver { journal, may_hide: !self.run.accepted.is_empty() };
        let entry = self.release.entry();
        if self.is_restored {
            let text = "the cluster was restored from a backup that was taken during this release";
            return Err(Error::Release(ReleaseFailure::new(
                ReleaseFailureKind::Overtaken,
                text,
                "capstan compose up",
            )));
        }
        let manifests = self.manifests();
        let execution = Execution {
            client,
            stack: &self.name,
            plan: &self.run.plan,
            manifests: &manifests,
            request: entry.request.as_deref(),
            wait_max: Duration::MAX,
        };
        let progress = &mut self.run.progress.clone();
        match (self.run.stage, &entry.failure) {
            (ReleaseStage::Planning, _) => {
                let ticket = self.stack.holder().map_or("", |holder| &holder.ticket);
                rollback::plan_on_leader(&self.name, entry, ticket, &self.run.accepted, client, observer)
                    .await
            }
            (ReleaseStage::Undoing, Some(failure)) => {
                let failed = FailedRelease {
                    execution,
                    deployed: &self.run.deployed,
                    failure,
                    before: &self.before(),
                };
                failed.undo(progress, observer).await
            }
            _ => execution.run(progress, observer).await,
        }
    }

    fn manifests(&self) -> Manifests {
        let steps = self.run.plan.steps.iter();
        steps
            .filter_map(|step| Some((step.service.clone(), self.stack.manifest(&step.manifest)?.to_wire())))
            .collect()
    }

    /// Returns the version and the manifest that each service had before the release, which an undo returns to.
    fn before(&self) -> BTreeMap<String, EarlierService> {
        let earlier = self.run.before.iter().filter_map(|(name, service)| {
            let manifest = self.stack.manifest(&service.manifest)?.to_wire();
            Some((
                name.clone(),
                EarlierService { guid: service.process_guid.clone(), version: service.version, manifest },
            ))
        });
        earlier.collect()
    }
}

impl Journal {
    /// So many lines count as recent. Each service has a few reasons to wait.
    const RECENT_MAX: usize = 2_048;

    /// The new lines and the status; `None` if nothing is new, unless `is_forced`.
    pub fn take_news(&self, is_forced: bool) -> Option<(Vec<ReleaseLine>, ReleaseStatus)> {
        let state = &mut *self.0.borrow_mut();
        let has_news = mem::take(&mut state.has_new_status) || !state.lines.is_empty();
        if !has_news && !is_forced {
            return None;
        }
        Some((mem::take(&mut state.lines), state.status.clone()))
    }

    /// Appends a line, unless it repeats a recent one. Excerpts of output may repeat.
    fn write(&self, mut line: ReleaseLine) {
        let state = &mut *self.0.borrow_mut();
        line.text = line.text.chars().take(LINE_CHARS_MAX).collect();
        if line.kind != ReleaseLineKind::Excerpt && state.recent.contains(&line) {
            return;
        }
        state.recent.drain(..state.recent.len().saturating_sub(Self::RECENT_MAX));
        state.recent.push(line.clone());
        state.lines.push(line);
    }
}

impl Observer for JournalObserver<'_> {
    fn event(&mut self, event: Event) {
        if let Event::Steps(status) = event {
            let state = &mut *self.journal.0.borrow_mut();
            state.has_new_status |= state.status != status;
            state.status = status;
        } else if let Some(line) = event.into_release_line() {
            self.journal.write(line);
        }
    }

    fn ask(&mut self, question: &str) -> ConsentReply {
        if self.may_hide && question.starts_with(HIDE_QUESTION) {
            ConsentReply::Yes
        } else {
            ConsentReply::Absent
        }
    }
}
