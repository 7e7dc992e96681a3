//! Announces which requests changed, to the actors that work on them.
//!
//! An announcement follows the publication of the view that shows the change. Most log entries concern no
//! request and wake no listener.

use std::{collections::BTreeSet, sync::Arc};

use capstan_model::{buggify, ids::RequestId};
use tokio::sync::broadcast::{self, error::RecvError};

/// A listener that is more batches of entries behind gets [`ChangedRequests::All`].
const BACKLOG_MAX: usize = 64;

/// The workflow requests that newly applied log entries have changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChangedRequests {
    Some(BTreeSet<RequestId>),
    /// Any request may have changed: the listener was too far behind.
    All,
}

/// Broadcasts which requests have changed.
pub(crate) struct Announcer(broadcast::Sender<Arc<ChangedRequests>>);

/// A subscription to the announcements of changed workflow requests.
#[derive(Debug)]
pub struct RequestChanges(broadcast::Receiver<Arc<ChangedRequests>>);

impl ChangedRequests {
    fn merge(&mut self, other: &Self) {
        match (&mut *self, other) {
            (Self::Some(known), Self::Some(more)) => known.extend(more),
            (Self::All, _) => {}
            (_, Self::All) => *self = Self::All,
        }
    }
}

impl Announcer {
    pub(crate) fn new() -> Self {
        Self(broadcast::Sender::new(BACKLOG_MAX))
    }

    pub(crate) fn subscribe(&self) -> RequestChanges {
        RequestChanges(self.0.subscribe())
    }

    pub(crate) fn announce(&self, touched: ChangedRequests) {
        if buggify!("buggify: a hint is lost") {
            return;
        }
        let announces_all = buggify!("buggify: a hint names no request");
        let touched = Arc::new(if announces_all { ChangedRequests::All } else { touched });
        if buggify!("buggify: a hint is told twice") {
            drop(self.0.send(Arc::clone(&touched)));
        }
        // An error means that there is no listener.
        drop(self.0.send(touched));
    }
}

impl RequestChanges {
    /// Waits for the next announcement and merges all that have arrived by then; `None` once the node has
    /// stopped. Dropping the future may lose an announcement, so a listener must also check all requests from
    /// time to time.
    pub async fn next(&mut self) -> Option<ChangedRequests> {
        let mut touched = match self.0.recv().await {
            Ok(first) => Arc::unwrap_or_clone(first),
            Err(RecvError::Lagged(_)) => ChangedRequests::All,
            Err(RecvError::Closed) => return None,
        };
        while !self.0.is_empty() {
            match self.0.try_recv() {
                Ok(more) => touched.merge(&more),
                Err(_lagged_or_closed) => touched = ChangedRequests::All,
            }
        }
        Some(touched)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn some(ids: impl IntoIterator<Item = u8>) -> ChangedRequests {
        ChangedRequests::Some(ids.into_iter().map(|id| RequestId([id; 12])).collect())
    }

    #[tokio::test]
    async fn announcements_are_merged() {
        let announcer = Announcer::new();
        announcer.announce(some([9]));
        let mut listener = announcer.subscribe();
        announcer.announce(some([1, 2]));
        announcer.announce(some([2, 3]));
        assert_eq!(listener.next().await, Some(some([1, 2, 3])));
        announcer.announce(some([4]));
        announcer.announce(ChangedRequests::All);
        announcer.announce(some([5]));
        assert_eq!(listener.next().await, Some(ChangedRequests::All));
    }

    #[tokio::test]
    async fn a_listener_far_behind_has_to_look_at_everything() {
        let announcer = Announcer::new();
        let mut listener = announcer.subscribe();
        for _ in 0..=BACKLOG_MAX {
            announcer.announce(some([1]));
        }
        assert_eq!(listener.next().await, Some(ChangedRequests::All));
        drop(announcer);
        assert_eq!(listener.next().await, None);
    }
}
