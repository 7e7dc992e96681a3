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
    turn: u64,
}

struct Entry<S> {
    session: Weak<S>,
    task: AbortHandle,
    last_turn: u64,
}

impl<K: Eq + Hash, S> Sessions<K, S> {
    pub(super) fn new(capacity: usize) -> Self {
        Self { entries: HashMap::new(), capacity, turn: 0 }
    }

    /// The session of a sender. A new one comes from `open`, and is given to `pass_replies`.
    pub(super) fn get_or_open<F: Future<Output = ()> + Send + 'static>(
        &mut self,
        sender: K,
        open: impl FnOnce() -> io::Result<S>,
        pass_replies: impl FnOnce(Arc<S>) -> F,
    ) -> io::Result<Arc<S>> {
        self.turn += 1;
        if let Some(entry) = self.entries.get_mut(&sender)
            && let Some(session) = entry.session.upgrade()
        {
            entry.last_turn = self.turn;
            return Ok(session);
        }
        if self.entries.len() >= self.capacity {
            self.end_quieter_half();
        }
        let session = Arc::new(open()?);
        let task = tokio::spawn(pass_replies(Arc::clone(&session))).abort_handle();
        self.entries.insert(sender, Entry { session: Arc::downgrade(&session), task, last_turn: self.turn });
        Ok(session)
    }

    fn end_quieter_half(&mut self) {
        let mut turns = Vec::from_iter(self.entries.values().map(|entry| entry.last_turn));
        turns.sort_unstable();
        let Some(median) = turns.get(turns.len() / 2) else { return };
        for (_, entry) in self.entries.extract_if(|_, entry| entry.last_turn <= *median) {
            entry.task.abort();
        }
    }
}
