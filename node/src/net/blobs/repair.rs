//! Keeps the files of a server and the rows of the state equal. Each round compares both from scratch, so it also
//! corrects a late report, a restore, and files that an operator has deleted or brought back.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use capstan_model::{
    blobs::{self, BATCH_BLOBS, BlobCommand, BlobError, BlobId},
    machine::state::State,
    mutant, sometimes,
};
use capstan_raft_store::{handle::Consistency, ports::Clock};
use futures::{FutureExt, future::BoxFuture};
use tokio::time::{Instant, sleep_until};

use super::{
    BlobStore,
    files::{BlobFiles, BlobListing},
};

const ROUND: Duration = Duration::from_secs(5);

impl BlobStore {
    /// Repairs until the node stops.
    pub fn follow(self, clock: Arc<dyn Clock>) -> BoxFuture<'static, ()> {
        async move {
            let mut last_round_failed = false;
            let mut last_sweep = Instant::now();
            loop {
                let round_end = Instant::now() + ROUND;
                let sweep_result = self.sweep_images(&*clock, &mut last_sweep).await;
                let repair_result = self.repair(&*clock, round_end).await;
                let repaired = sweep_result.and(repair_result);
                // Warn only once for a series of failures.
                if !last_round_failed && let Err(error) = &repaired {
                    tracing::warn!(%error, "cannot bring the blobs of this server up to date: retrying");
                }
                last_round_failed = repaired.is_err();
                sleep_until(round_end).await;
            }
        }
        .boxed()
    }

    /// Runs one round of repair, and returns its first error. A step that fails does not stop the later ones, because
    /// garbage must still be deleted when a full disk causes the failure.
    async fn repair(&self, clock: &dyn Clock, until: Instant) -> Result<(), BlobError> {
        let state = self.cluster.view().state().clone();
        let expired = self.expire(&state, clock).await;
        let listing = self.with_files(BlobFiles::list).await?;
        let deleted = self.delete_garbage(&state, &listing).await;
        let reported = self.report(&state, &listing.complete).await;
        let fetched = self.fetch_missing(&state, &listing.complete, until).await;
        expired.and(deleted).and(reported).and(fetched)
    }

    /// On the leader, proposes to expire the blobs that are due. It also consults the wall clock, because log time
    /// does not advance in an idle cluster. The state machine checks again which blobs are due when it applies the
    /// command.
    async fn expire(&self, state: &State, clock: &dyn Clock) -> Result<(), BlobError> {
        let leads = self.cluster.leadership().borrow().is_some();
        let now = clock.wall().max(state.log_time());
        let is_due = leads && blobs::expired(state, now).next().is_some();
        if is_due { self.propose(BlobCommand::Expire).await } else { Ok(()) }
    }

    /// Deletes the local blobs that the state does not know. Continues after a failed deletion, and returns the first
    /// error.
    async fn delete_garbage(&self, state: &State, listing: &BlobListing) -> Result<(), BlobError> {
        let all = listing.complete.union(&listing.partial).copied();
        let garbage: Vec<BlobId> = all.filter(|blob| is_garbage(state, *blob)).collect();
        let mut must_catch_up = !garbage.is_empty();
        mutant!("lagging-server-deletes-blobs", must_catch_up = false);
        if must_catch_up {
            // After a restart, the state may be older than the files.
            self.cluster.read(Consistency::Linearizable).await.map_err(BlobError::unavailable)?;
        }
        let mut deleted = Ok(());
        for blob in garbage {
            let cluster = self.cluster.clone();
            let is_still_garbage = move || is_garbage(cluster.view().state(), blob);
            let result = self.with_files(move |files| files.remove_if(blob, is_still_garbage)).await;
            deleted = deleted.and(result);
        }
        deleted
    }

    /// Reports the blobs for which the state is wrong about the copy of this server. `complete` was listed after
    /// `state` was taken.
    async fn report(&self, state: &State, complete: &BTreeSet<BlobId>) -> Result<(), BlobError> {
        let node = self.cluster.node_id();
        let (held, missing): (Vec<BlobId>, Vec<BlobId>) = state
            .blobs
            .iter()
            .filter(|(id, blob)| blob.is_committed && blob.holders.contains(&node) != complete.contains(id))
            .map(|(id, _)| id)
            .take(BATCH_BLOBS)
            .partition(|id| complete.contains(id));
        if held.is_empty() && missing.is_empty() {
            return Ok(());
        }
        if !held.is_empty() {
            // A listed name may not be durable yet.
            self.with_files(BlobFiles::sync_names).await?;
        }
        self.propose(BlobCommand::Report { node, held, missing }).await
    }

    /// Copies the blobs that this server lacks, those with the fewest copies first. It skips those that only lost
    /// servers have, which would hold up the others.
    async fn fetch_missing(
        &self,
        state: &State,
        complete: &BTreeSet<BlobId>,
        until: Instant,
    ) -> Result<(), BlobError> {
        mutant!("blobs-not-repaired", return Ok(()));
        if state.is_leaving(self.cluster.node_id()) {
            return Ok(());
        }
        let missing_by_copies: BTreeSet<(usize, BlobId)> = state
            .blobs
            .iter()
            .filter(|(id, _)| !complete.contains(id))
            .filter(|(_, blob)| {
                blob.holders.iter().filter_map(|node| state.record(*node)).any(|record| !record.lost)
            })
            .map(|(id, blob)| (blob.holders.len(), id))
            .collect();
        let mut outcome = Ok(());
        for (_, blob) in missing_by_copies {
            let Ok(sources) = self.sources(blob) else { continue };
            let copied = self.copy(blob, &sources, until).await;
            sometimes!("a server fetches a blob that it lacks", copied == Ok(true));
            outcome = outcome.and(copied.map(drop));
            if Instant::now() >= until {
                break;
            }
        }
        outcome
    }
}

/// Whether the state has no row for a blob. A restored cluster deletes nothing before its release, because the operator
/// may still choose a newer backup.
fn is_garbage(state: &State, blob: BlobId) -> bool {
    state.blobs.get(blob).is_none() && !state.is_held()
}
