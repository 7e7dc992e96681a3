//! The sockets that a relay of datagrams keeps, one for each sender.

use std::{
    collections::HashMap,
    hash::Hash,
    io,
    sync::{Arc, Weak},
    time::Duration,
};

use tokio::task::AbortHandle;

/// The largest datagram.
pub(super) const DATAGRAM_BYTES: usize = 65_535;
/// A session ends after this time without a datagram in either direction.
pub(super) const IDLE_WAIT: Duration = Duration::from_secs(120);
/// With this many sessions, the quieter half ends.
pub(super) const SESSIONS_MAX: usize = 8_192;

/// A bounded table of sessions. Each has a task for its replies, and ends with that.
pub(super) struct Sessions<K, S> {
    entries: HashMap<K, Entry<S>>,
    capacity: usize,
    use_count: u64,
}

struct Entry<S> {
    session: Weak<S>,
    task: AbortHandle,
    last_use: u64,
}

impl<K: Eq + Hash, S> Sessions<K, S> {
    pub(super) fn new(capacity: usize) -> Self {
        Self { entries: HashMap::new(), capacity, use_count: 0 }
    }

    /// The session of a sender. A new one comes from `open`, and is given to `pass_replies`.
    pub(super) fn get_or_open<F: Future<Output = ()> + Send + 'static>(
        &mut self,
        sender: K,
        open: impl FnOnce() -> io::Result<S>,
        pass_replies: impl FnOnce(Arc<S>) -> F,
    ) -> io::Result<Arc<S>> {
        self.use_count += 1;
        if let Some(entry) = self.entries.get_mut(&sender)
            && let Some(session) = entry.session.upgrade()
        {
            entry.last_use = self.use_count;
            return Ok(session);
        }
        if self.entries.len() >= self.capacity {
            self.evict_least_recently_used_half();
        }
        let session = Arc::new(open()?);
        let task = tokio::spawn(pass_replies(Arc::clone(&session))).abort_handle();
        self.entries
            .insert(sender, Entry { session: Arc::downgrade(&session), task, last_use: self.use_count });
        Ok(session)
    }

    fn evict_least_recently_used_half(&mut self) {
        let mut last_uses = Vec::from_iter(self.entries.values().map(|entry| entry.last_use));
        last_uses.sort_unstable();
        let Some(median) = last_uses.get(last_uses.len() / 2) else { return };
        for (_, entry) in self.entries.extract_if(|_, entry| entry.last_use <= *median) {
            entry.task.abort();
        }
    }
}
