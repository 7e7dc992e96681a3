//! Piggybacks the commit index on the next entry, for followers that do not wait for it.
//!
//! After each commit, openraft sends every follower an append without entries. So a client that writes in a loop
//! causes two messages to each follower for each write. The leader holds such an append for a moment, and drops it
//! if the next one comes first: that has the same previous entry, and at least the same commit index.

use std::time::Duration;

use capstan_model::sometimes;
use futures::{Stream, StreamExt, stream};
use openraft::raft::AppendEntriesRequest;
use tokio::time::timeout;

use super::gather::WaitBackoff;
use crate::type_config::TypeConfig;

/// The longest that a follower learns of a commit later. A client on the same network calls again within it.
const DELAY: Duration = Duration::from_millis(2);

type Append = AppendEntriesRequest<TypeConfig>;

/// The appends to one follower, without those that the next one replaces. `is_waiting` says whether the follower has
/// proposed commands, whose callers would notice a delay.
pub(crate) fn coalesce(
    appends: impl Stream<Item = Append> + Unpin,
    is_waiting: impl Fn() -> bool,
) -> impl Stream<Item = Append> {
    let state = (appends.fuse(), WaitBackoff::default(), is_waiting);
    stream::unfold(state, |(mut appends, mut backoff, is_waiting)| async move {
        let mut append = appends.next().await?;
        let may_delay = append.entries.is_empty() && !is_waiting();
        if may_delay && !backoff.skips_wait() {
            let next = timeout(DELAY, appends.next()).await.ok().flatten();
            sometimes!("a commit travels with the next entry", next.is_some());
            backoff.record(next.is_some());
            // The next append carries at least the same commit index, so it replaces the empty one.
            append = next.unwrap_or(append);
        }
        Some((append, (appends, backoff, is_waiting)))
    })
}

#[cfg(test)]
mod tests {
    use openraft::entry::RaftEntry as _;
    use tokio::time::{Instant, sleep};

    use super::*;
    use crate::type_config::{LogId, RaftEntry, Vote};

    /// Offers appends, each after a pause in milliseconds and with a number of entries. Returns those that are sent,
    /// each with its time.
    async fn sent(offers: &[(u64, usize)], is_waiting: bool) -> Vec<(u128, usize)> {
        let began = Instant::now();
        let offers = stream::iter(offers).then(async |&(pause, entries)| {
            sleep(Duration::from_millis(pause)).await;
            let vote = Vote::new_committed(1, 1);
            let entry = RaftEntry::new_blank(LogId::new(1.into(), 1));
            Append { vote, prev_log_id: None, leader_commit: None, entries: vec![entry; entries] }
        });
        let appends = coalesce(Box::pin(offers), || is_waiting);
        appends.map(|append| (began.elapsed().as_millis(), append.entries.len())).collect().await
    }

    #[tokio::test(start_paused = true)]
    async fn the_next_entry_replaces_a_commit() {
        assert_eq!(sent(&[(0, 1), (0, 0), (1, 2), (0, 0)], false).await, [(0, 1), (1, 2), (1, 0)]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_waiting_follower_gets_each_commit_at_once() {
        assert_eq!(sent(&[(0, 1), (0, 0), (1, 2)], true).await, [(0, 1), (0, 0), (1, 2)]);
    }

    #[tokio::test(start_paused = true)]
    async fn after_a_delay_in_vain_the_next_commits_go_at_once() {
        let offers = [(0, 0), (10, 0), (10, 0), (10, 0), (10, 1)];
        assert_eq!(sent(&offers, false).await, [(2, 0), (10, 0), (20, 0), (32, 0), (40, 1)]);
    }
}
