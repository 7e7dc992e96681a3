//! The lock that admits one command at a time to a stack. Before cluster version 7 there is none.

use std::{convert::Infallible, time::Duration};

use capstan_client::{
    CallError, Client, Poller,
    cluster::{self, ReleaseStage, StackOperation},
};
use capstan_model::processes::compose::LOCK_LIFETIME;
use tokio::time::{sleep, timeout};

use crate::{ALL_SERVICES, Error, Event, NO_REQUEST, Observer, deployed, handover, record};

/// The lock expires by itself, so its release is not worth a long wait.
const UNLOCK_TIME_MAX: Duration = Duration::from_secs(2);

/// A command that stops services notices a rollback within this time.
const STOP_POLL: Duration = Duration::from_secs(1);

/// The lock of one stack, which lasts for as long as [`Self::hold`] runs.
pub(crate) struct StackLock<'a> {
    pub(crate) client: &'a Client,
    stack: &'a str,
    operation: StackOperation,
    ticket: Option<String>,
    /// Whether another command had the stack first.
    pub(crate) has_waited: bool,
}

impl<'a> StackLock<'a> {
    /// Returns a lock that holds nothing, for a command that changes nothing that another one could disturb.
    pub(crate) fn none(client: &'a Client, stack: &'a str) -> Self {
        Self { client, stack, operation: StackOperation::Up, ticket: None, has_waited: false }
    }

    /// Takes the stack's lock, and waits up to `wait_max` while another command holds it. An urgent `operation`
    /// (rollback, stop or down) never waits, and ends a running release.
    pub(crate) async fn acquire(
        client: &'a Client,
        stack: &'a str,
        operation: StackOperation,
        request: Option<&str>,
        wait_max: Duration,
        observer: &mut dyn Observer,
    ) -> Result<Self, Error> {
        let ticket = format!("{:032x}", client.random());
        Self::acquire_as(ticket, client, stack, operation, request, wait_max, observer).await
    }

    /// The same with a ticket that a later attempt can use again.
    pub(crate) async fn acquire_as(
        ticket: String,
        client: &'a Client,
        stack: &'a str,
        operation: StackOperation,
        request: Option<&str>,
        wait_max: Duration,
        observer: &mut dyn Observer,
    ) -> Result<Self, Error> {
        let mut lock = Self { operation, ..Self::none(client, stack) };
        let mut lock_request = cluster::StackLock::default();
        lock_request.operation = operation;
        let mut poller = Poller::new(wait_max);
        let mut holder = String::new();
        while poller.tick().await {
            match client.lock_stack(stack, &ticket, &lock_request, request).await {
                Ok(()) => return Ok(Self { ticket: Some(ticket), ..lock }),
                // The cluster has no locks yet, so the command continues without one.
                Err(error) if error.is_not_found() || error.code() == Some("version_held") => {
                    return Ok(lock);
                }
                Err(CallError::Refused { code: Some(code), message, .. }) if code == "stack_busy" => {
                    holder = message;
                }
                Err(error) => return Err(error.into()),
            }
            lock.has_waited = true;
            observer.event(Event::Waiting(format!("{stack}: waiting, because {holder}")));
            if operation == StackOperation::Up {
                lock_request.supersedes = abandoned_release(client, stack).await?;
            }
        }
        let text = format!(
            "timed out after {}, and changed nothing: {holder}",
            humantime::format_duration(wait_max)
        );
        Err(Error::timed_out(
            text,
            format!("capstan compose -p {stack} wait, or capstan compose -p {stack} cancel"),
        ))
    }

    /// `None` if the cluster has no locks.
    pub(crate) fn ticket(&self) -> Option<&str> {
        self.ticket.as_deref()
    }

    /// Renews the lock while `work` runs, and then unlocks the stack, unless a release has taken the lock over. If
    /// another command takes the lock, `work` is cancelled and this fails.
    pub(crate) async fn hold<T>(&self, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let Some(ticket) = &self.ticket else { return work.await };
        let result = tokio::select! {
            biased;
            result = work => result,
            Err(lost) = self.renew_until_lost() => Err(lost),
        };
        let _ = timeout(UNLOCK_TIME_MAX, self.client.unlock_stack(self.stack, ticket)).await;
        result
    }

    /// Renews the lock. Fails if it has expired, for example while the user was answering a question, and another
    /// command has taken it since.
    pub(crate) async fn renew(&self) -> Result<(), Error> {
        let Some(ticket) = &self.ticket else { return Ok(()) };
        let mut renewal = cluster::StackLock::default();
        renewal.renews = true;
        self.client
            .lock_stack(self.stack, ticket, &renewal, NO_REQUEST)
            .await
            .map_err(|error| explain_lock_loss(error, self.stack))
    }

    /// Renews the lock periodically. It returns only with the error that another command has taken the stack.
    async fn renew_until_lost(&self) -> Result<Infallible, Error> {
        // Two commands that both stop services do not disturb each other, so only a release ends such a command.
        let only_stops = matches!(self.operation, StackOperation::Stop | StackOperation::Down);
        let newest = if only_stops { self.newest_release().await } else { None };
        loop {
            let interval = if only_stops { STOP_POLL } else { LOCK_LIFETIME / 4 };
            sleep(interval).await;
            // Other errors may be transient, and the next renewal tries again.
            if let Err(lost @ Error::Refused { .. }) = self.renew().await
                && (!only_stops || self.newest_release().await > newest)
            {
                return Err(lost);
            }
        }
    }

    async fn newest_release(&self) -> Option<u32> {
        let stack_state = record::read(self.client, self.stack).await.ok()?;
        stack_state.record.releases.last().map(|last| last.number)
    }
}

/// Turns the error `lock_lost` into a message for the user. Other errors stay as they are.
pub(super) fn explain_lock_loss(error: CallError, stack: &str) -> Error {
    if error.code() != Some("lock_lost") {
        return error.into();
    }
    let text = format!("another command has taken the stack {stack} meanwhile, so this one has stopped");
    Error::refused(text, format!("capstan compose -p {stack} history; then run the command again"))
}

/// The running release, if its caller has given up and it waits for nothing that may be converting data.
async fn abandoned_release(client: &Client, stack: &str) -> Result<Option<u32>, Error> {
    let stack_state = record::read(client, stack).await?;
    let Some(number) = stack_state.running_release else { return Ok(None) };
    let after_last_line = u64::MAX;
    let progress = client.release_progress(stack, number, after_last_line).await?;
    if !progress.abandoned || progress.stage == Some(ReleaseStage::Undoing) {
        return Ok(None);
    }
    let lrps = deployed::named(client, stack, ALL_SERVICES).await?;
    let mut starting = lrps.iter().filter(|deployed| stack_state.unready.contains(&deployed.marker.service));
    let has_starting_writer = starting.any(|deployed| handover::keeps_data(&deployed.lrp, &deployed.extras));
    let has_running_task =
        deployed::tasks(client, stack).await?.iter().any(|(_, task)| !deployed::has_ended(task));
    let may_convert_data = has_starting_writer || has_running_task;
    Ok(if may_convert_data { None } else { Some(number) })
}
