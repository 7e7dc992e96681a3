//! Follows a release that the cluster executes, and says how it has ended.

use std::{collections::BTreeSet, time::Duration};

use capstan_client::{
    Client, LogQuery,
    cluster::{
        ReleaseCancellation, ReleaseFailure, ReleaseFailureKind, ReleaseLineKind, ReleaseProgress,
        ReleaseResult,
    },
};
use capstan_model::processes::compose::guid_of;
use futures::StreamExt;
use tokio::time::sleep;

use crate::{Error, Event, Observer, Signals, event::no_signals, execute::Pace, output, record};

/// Shows the log of one release.
pub(super) struct Follower<'a> {
    client: &'a Client,
    stack: &'a str,
    /// As it was last read.
    progress: ReleaseProgress,
    pub(super) shows_task_output: bool,
}

/// Why a follower has stopped.
#[derive(PartialEq, Eq)]
enum StopReason {
    Ended,
    Interrupted,
    TimedOut,
}

/// `compose wait`: follows the newest release, and fails if that does. It never changes the release.
pub async fn wait(
    stack: &str,
    wait_max: Duration,
    client: &Client,
    observer: &mut dyn Observer,
) -> Result<(), Error> {
    let stack_state = client.compose_project(stack).await?;
    let newest = stack_state.record.releases.last().map(|last| last.number);
    let newest =
        newest.ok_or_else(|| Error::refused(format!("{stack} has no releases"), "capstan compose up"))?;
    if stack_state.running_release.is_none() {
        observer.note(format!("no release of {stack} is running; this is the log of release {newest}"));
    }
    let mut follower = Follower::new(client, stack, newest);
    let stop = follower.follow(wait_max, &mut no_signals(), observer).await?;
    follower.to_result(&stop, wait_max, observer)
}

/// `compose cancel`: ends the running release as SIGTERM would, and waits for its undo.
pub async fn cancel(
    stack: &str,
    wait_max: Duration,
    client: &Client,
    observer: &mut dyn Observer,
) -> Result<(), Error> {
    let Some(number) = client.compose_project(stack).await?.running_release else {
        observer.status(format!("{stack}: no release is running"));
        return Ok(());
    };
    let mut follower = Follower::new(client, stack, number);
    let after_last_line = u64::MAX;
    follower.progress.next_line = client.release_progress(stack, number, after_last_line).await?.next_line;
    follower.cancel(String::new()).await?;
    let stop = follower.follow(wait_max, &mut no_signals(), observer).await?;
    let ReleaseProgress { result, undo, .. } = &follower.progress;
    let is_undone = undo.as_ref().is_none_or(|undo| undo.failure.is_none());
    match follower.to_result(&stop, wait_max, observer) {
        // A cancelled release ends as a failure, which is what this command wants.
        Err(_) if stop == StopReason::Ended && is_undone => Ok(()),
        Ok(()) if *result == ReleaseResult::Succeeded => Err(Error::refused(
            format!("release {number} had succeeded before it could be cancelled"),
            format!("capstan compose -p {stack} rollback"),
        )),
        ended => ended,
    }
}

impl<'a> Follower<'a> {
    pub(super) fn new(client: &'a Client, stack: &'a str, number: u32) -> Self {
        let mut progress = ReleaseProgress::default();
        progress.number = number;
        Self { client, stack, progress, shows_task_output: false }
    }

    /// Follows a release that this command has submitted. A signal cancels the release. A timeout cancels it only if
    /// `is_atomic`, and otherwise leaves it running.
    pub(super) async fn follow_own(
        &mut self,
        is_atomic: bool,
        wait_max: Duration,
        signals: &mut Signals,
        observer: &mut dyn Observer,
    ) -> Result<(), Error> {
        let mut stop = self.follow(wait_max, signals, observer).await?;
        let timeout = self.timeout(wait_max);
        let reason = match stop {
            StopReason::Ended => return self.to_result(&stop, wait_max, observer),
            StopReason::Interrupted => "the command was interrupted".to_owned(),
            StopReason::TimedOut if is_atomic => timeout.to_string(),
            StopReason::TimedOut => {
                if let Err(error) = self.client.abandon_release(self.stack, self.progress.number).await {
                    observer.warn(format!("the next up will wait for this release: {error}"));
                }
                return self.to_result(&stop, wait_max, observer);
            }
        };
        match self.cancel(reason).await {
            Ok(()) => stop = self.follow(wait_max, signals, observer).await?,
            Err(error) => observer.warn(format!("cannot cancel the release: {error}")),
        }
        // If the timeout has cancelled the release, restore its full message: the cluster keeps only the first line.
        if let Some(failure) = &mut self.progress.failure
            && failure.kind == ReleaseFailureKind::Cancelled
            && timeout.to_string().starts_with(&failure.message)
        {
            *failure = timeout.to_failure();
        }
        self.to_result(&stop, wait_max, observer)
    }

    async fn cancel(&self, reason: String) -> Result<(), Error> {
        let mut cancellation = ReleaseCancellation::default();
        cancellation.reason = reason;
        Ok(self.client.cancel_release(self.stack, self.progress.number, &cancellation).await?)
    }

    /// Shows the release until it ends, a signal arrives or `wait_max` passes, and returns which of these came first.
    async fn follow(
        &mut self,
        wait_max: Duration,
        signals: &mut Signals,
        observer: &mut dyn Observer,
    ) -> Result<StopReason, Error> {
        let stop = tokio::select! {
            biased;
            ended = self.until_end(observer) => ended.map(|()| StopReason::Ended),
            Some(()) = signals.next() => Ok(StopReason::Interrupted),
            () = sleep(wait_max) => Ok(StopReason::TimedOut),
        };
        observer.event(Event::Idle);
        stop
    }

    /// Polls the release and shows its progress until it ends. Keeps polling while the cluster is unavailable.
    async fn until_end(&mut self, observer: &mut dyn Observer) -> Result<(), Error> {
        let mut pace = Pace::new();
        loop {
            match self
                .client
                .release_progress(self.stack, self.progress.number, self.progress.next_line)
                .await
            {
                Err(error) if error.is_unavailable() => observer.event(Event::Unreachable),
                Err(error) => return Err(error.into()),
                Ok(progress) => {
                    self.show(progress, observer).await;
                    let has_ended = self.progress.stage.is_none();
                    if has_ended {
                        return Ok(());
                    }
                }
            }
            pace.pause().await;
        }
    }

    /// Stores the result of a poll, and reports its log lines, a new failure and the status of the steps.
    async fn show(&mut self, progress: ReleaseProgress, observer: &mut dyn Observer) {
        let had_failed = self.progress.failure.is_some();
        self.progress = progress;
        for line in &self.progress.lines {
            if line.kind == ReleaseLineKind::TaskEnded && self.shows_task_output {
                self.show_task_output(&line.text, observer).await;
            }
            observer.event(line.clone().into());
        }
        if !had_failed {
            announce_failure(self.stack, &self.progress, observer);
        }
        if self.progress.status.steps > 0 {
            observer.event(Event::Steps(self.progress.status.clone()));
        }
    }

    async fn show_task_output(&self, service: &str, observer: &mut dyn Observer) {
        let guid = guid_of(self.stack, service);
        let run = record::read(self.client, self.stack)
            .await
            .ok()
            .and_then(|mut stack_state| stack_state.record.tasks.remove(service));
        let query = LogQuery { since: run.and_then(|run| run.output_since), ..LogQuery::default() };
        let read = output::for_each(self.client.task_logs(&guid, query), |line| {
            observer.event(Event::TaskOutput { service: service.to_owned(), text: line.text });
        });
        if let Err(error) = record::ignore_not_found(read.await) {
            observer.warn(format!("cannot read the output of {service}: {error}"));
        }
    }

    /// The error of a wait that has lasted too long.
    fn timeout(&self, wait_max: Duration) -> Error {
        let unknown = ReleaseFailure::new(
            ReleaseFailureKind::Slow,
            "the release has not reported yet",
            "capstan cluster status",
        );
        Error::of_timeout(wait_max, self.progress.status.obstacle.as_ref().unwrap_or(&unknown))
    }

    /// Turns the reason why following has stopped into the result of the command.
    fn to_result(
        &self,
        stop: &StopReason,
        wait_max: Duration,
        observer: &mut dyn Observer,
    ) -> Result<(), Error> {
        let Self { stack, progress, .. } = self;
        let reason = match stop {
            StopReason::Ended => return report_result(stack, progress, observer),
            StopReason::Interrupted => "the command was interrupted".to_owned(),
            StopReason::TimedOut => self.timeout(wait_max).to_string(),
        };
        let (verb, next_step) = match &progress.failure {
            Some(_) => ("undoes", format!("capstan compose -p {stack} wait")),
            None => (
                "continues",
                format!("capstan compose -p {stack} wait, or capstan compose -p {stack} cancel"),
            ),
        };
        let text = format!("{reason}\n  the cluster {verb} release {}", progress.number);
        // `Error::of_timeout` gives a failure, and not a timeout, if a service keeps crashing.
        let keeps_crashing =
            *stop == StopReason::TimedOut && matches!(self.timeout(wait_max), Error::Release(_));
        Err(if keeps_crashing { Error::refused(text, next_step) } else { Error::timed_out(text, next_step) })
    }
}

/// Reports which services a failed release has changed, stopped and left alone, and announces the undo of an atomic
/// release.
pub(super) fn announce_failure(stack: &str, progress: &ReleaseProgress, observer: &mut dyn Observer) {
    let Some(failure) = &progress.failure else { return };
    let ReleaseProgress { number, changed, stopped, unchanged, .. } = progress;
    let stopped =
        if stopped.is_empty() { String::new() } else { format!("; stopped: {}", comma_separated(stopped)) };
    observer.status(format!(
        "{stack}: release {number} has failed; new: {}{stopped}; as before: {}",
        comma_separated(changed),
        comma_separated(unchanged)
    ));
    if progress.atomic && failure.kind != ReleaseFailureKind::Overtaken {
        observer.status(format!("{stack}: undoing release {number}: {}", failure.headline()));
    }
}

/// Reports the result of a release that has ended, and fails unless the release succeeded. After a failure, it tells
/// the user how to continue or to roll back.
pub(super) fn report_result(
    stack: &str,
    progress: &ReleaseProgress,
    observer: &mut dyn Observer,
) -> Result<(), Error> {
    let number = progress.number;
    let history = format!("capstan compose -p {stack} history");
    let failure = match (&progress.failure, progress.result) {
        (Some(failure), _) => failure,
        (None, ReleaseResult::Succeeded) => {
            let origin = progress.rollback_to.map(|to| format!(" runs what release {to} ran"));
            observer.status(format!("{stack}: release {number}{}", origin.unwrap_or_default()));
            return Ok(());
        }
        (None, result) => {
            let text = format!(
                "release {number} is {}; only the client that has executed it knows more",
                result.name()
            );
            return Err(Error::refused(text, history));
        }
    };
    let Some(undo) = &progress.undo else {
        if failure.kind == ReleaseFailureKind::Cancelled {
            let command = if progress.rollback_to.is_some() { "rollback" } else { "up" };
            observer.status(format!("another {command} deploys the rest"));
        }
        let has_changes = !progress.changed.is_empty() || !progress.stopped.is_empty();
        let is_partly_deployed = has_changes && progress.rollback_to.is_none();
        if is_partly_deployed
            && failure.kind != ReleaseFailureKind::Overtaken
            && let Some(good) = progress.previous
        {
            observer.status(format!(
                "capstan compose -p {stack} rollback returns all services to release {good}"
            ));
        }
        return Err(Error::Release(failure.clone()));
    };
    if let Some(undo_failure) = &undo.failure {
        return Err(Error::refused(
            format!("{}\nthe rollback has failed too: {}", failure.message, undo_failure.message),
            &undo_failure.next,
        ));
    }
    observer.status(match undo.number.zip(undo.to) {
        Some((undo, to)) => format!("{stack}: release {undo} runs what release {to} ran"),
        None if progress.previous.is_some() => format!(
            "{stack}: the rollback has undone release {number}, but the services ran no complete release before it"
        ),
        None => format!("{stack}: the rollback has undone release {number}"),
    });
    Err(Error::Release(failure.clone()))
}

pub(crate) fn comma_separated(names: &BTreeSet<String>) -> String {
    if names.is_empty() {
        "none".to_owned()
    } else {
        Vec::from_iter(names.iter().map(String::as_str)).join(", ")
    }
}
