//! Releases: from an approved plan to its result.
//!
//! A command takes the [`lock`] of its stack, and turns its plan into a `prepared` release. The cluster executes that
//! in [`attempt`]s, while the command [`follow`]s it. Before cluster version 7 the command executes it itself
//! (`local`), as it does whatever changes no manifest. A [`rollback`] takes the same way with stored manifests.

pub mod attempt;
pub mod follow;
mod local;
pub(crate) mod lock;
pub(crate) mod prepared;
pub mod rollback;

use capstan_client::{Client, cluster::ReleaseSubmission};
use futures::{FutureExt, StreamExt, TryStreamExt, stream};

use self::{follow::Follower, lock::StackLock, prepared::PreparedRelease};
use crate::{CALLS_AT_ONCE, Error, Observer, Signals, plan::UpOptions};

/// What is left to do when a command no longer needs the lock.
pub(crate) enum Submitted {
    /// The cluster executes the release with this number.
    Running(u32),
    Done,
}

impl PreparedRelease {
    /// Passes the lock on to the cluster, or executes the plan under it.
    pub(crate) async fn submit(
        &self,
        lock: &StackLock<'_>,
        options: &UpOptions,
        signals: &mut Signals,
        observer: &mut dyn Observer,
    ) -> Result<Submitted, Error> {
        let is_interrupted = signals.next().now_or_never().is_some();
        if is_interrupted {
            return Err(Error::refused(
                "the command was interrupted before it had changed a service",
                "run it again",
            ));
        }
        if self.is_release
            && let Some(ticket) = lock.ticket()
        {
            let number = self.upload(ticket, options, lock.client).await?;
            return Ok(Submitted::Running(number));
        }
        Box::pin(self.execute_locally(options, signals, lock.client, observer)).await?;
        Ok(Submitted::Done)
    }

    /// Uploads the manifests, and submits the release to the cluster. Returns its number.
    pub(crate) async fn upload(
        &self,
        ticket: &str,
        options: &UpOptions,
        client: &Client,
    ) -> Result<u32, Error> {
        let mut submission = ReleaseSubmission::default();
        submission.plan = self.plan.clone();
        submission.atomic = options.atomic;
        submission.rollback_to = self.rollback_to;
        submission.message.clone_from(&options.message);
        submission.commit.clone_from(&self.commit);
        let uploads = submission.plan.steps.iter_mut().map(async |step| {
            if let Some(manifest) = self.manifests.get(&step.service) {
                step.manifest = client.upload_manifest(&self.stack, ticket, manifest).await?;
            }
            Ok::<_, Error>(())
        });
        stream::iter(uploads).buffer_unordered(CALLS_AT_ONCE).try_collect::<()>().await?;
        let submitted =
            client.submit_release(&self.stack, ticket, &submission, options.request.as_deref()).await;
        Ok(submitted.map_err(|error| lock::explain_lock_loss(error, &self.stack))?.number)
    }
}

impl Submitted {
    /// Follows a running release to its end.
    pub(crate) async fn finish(
        self,
        stack: &str,
        options: &UpOptions,
        signals: &mut Signals,
        client: &Client,
        observer: &mut dyn Observer,
    ) -> Result<(), Error> {
        let Self::Running(number) = self else { return Ok(()) };
        let mut follower = Follower::new(client, stack, number);
        follower.shows_task_output = options.request.is_some();
        follower.follow_own(options.atomic, options.wait_max, signals, observer).await
    }
}
