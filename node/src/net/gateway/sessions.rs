//! The sessions of a gateway, and the mailboxes through which its other tasks reach them.
//!
//! A worker has at most two: one whose heartbeat the leader has acknowledged, and one that waits for that. So
//! neither a flood of connections nor a copy of the worker displaces the one that works.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use capstan_model::{ids::NodeId, sometimes};
use tokio::sync::{Notify, oneshot};

use super::protocol::{Acknowledgement, Closure, NumberedPayload};

/// The open worker sessions of a gateway.
#[derive(Default)]
pub(super) struct Sessions {
    inner: Mutex<Inner>,
    opened: Notify,
}

#[derive(Default)]
struct Inner {
    admitted: BTreeMap<NodeId, Arc<Mailbox>>,
    waiting: BTreeMap<NodeId, Arc<Mailbox>>,
    /// The number of sessions so far.
    serial: u64,
}

/// The mailbox through which other tasks of a gateway reach one session.
pub(super) struct Mailbox {
    pub(super) node: NodeId,
    /// Unique on this gateway.
    pub(super) serial: u64,
    mail: Mutex<Mail>,
    arrived: Notify,
    /// The networks in the worker's assignment.
    networks: Mutex<Vec<Arc<str>>>,
}

/// The pending notifications for the session of one worker on a server. Later mail replaces earlier mail of its kind,
/// except for calls.
#[derive(Default)]
pub(super) struct Mail {
    pub(super) acknowledged: Option<Acknowledgement>,
    /// The assignment or the list of servers may have changed.
    pub(super) is_stale: bool,
    pub(super) closure: Option<Closure>,
    pub(super) calls: Vec<Call>,
}

/// An RPC to a worker, with its timeout and the channel for its reply.
pub(super) struct Call {
    pub(super) request: NumberedPayload,
    pub(super) time_max: Duration,
    pub(super) reply: oneshot::Sender<Result<NumberedPayload, String>>,
}

impl Mailbox {
    pub(super) fn post(&self, write: impl FnOnce(&mut Mail)) {
        write(&mut lock(&self.mail));
        self.arrived.notify_one();
    }

    pub(super) fn mark_stale(&self) {
        self.post(|mail| mail.is_stale = true);
    }

    /// Ends the session. The first reason counts.
    pub(super) fn close(&self, closure: Closure) {
        self.post(|mail| _ = mail.closure.get_or_insert(closure));
    }

    /// Waits for mail. Dropping the future loses nothing.
    pub(super) async fn take(&self) -> Mail {
        self.arrived.notified().await;
        mem::take(&mut lock(&self.mail))
    }

    /// Stores the networks of the worker's assignment. Returns whether they have changed.
    pub(super) fn set_networks(&self, networks: Vec<Arc<str>>) -> bool {
        let mut known = lock(&self.networks);
        let has_changed = *known != networks;
        *known = networks;
        has_changed
    }

    pub(super) fn is_in_any_network(&self, networks: &BTreeSet<Arc<str>>) -> bool {
        lock(&self.networks).iter().any(|network| networks.contains(network))
    }
}

impl Sessions {
    /// Registers a new session of the worker `node`, which waits until the leader admits it. Closes an older session
    /// of that worker that is still waiting.
    pub(super) fn open(&self, node: NodeId) -> Arc<Mailbox> {
        let mut inner = lock(&self.inner);
        inner.serial += 1;
        let (mail, arrived, networks) = Default::default();
        let mailbox = Arc::new(Mailbox { node, serial: inner.serial, mail, arrived, networks });
        displace(inner.waiting.insert(node, Arc::clone(&mailbox)));
        self.opened.notify_one();
        mailbox
    }

    /// Makes a session the one that serves its worker, unless a newer one has displaced it.
    pub(super) fn admit(&self, mailbox: &Mailbox) {
        let mut inner = lock(&self.inner);
        if let Some(waited) = remove(&mut inner.waiting, mailbox) {
            displace(inner.admitted.insert(mailbox.node, waited));
        }
    }

    pub(super) fn end(&self, mailbox: &Mailbox) {
        let mut inner = lock(&self.inner);
        remove(&mut inner.waiting, mailbox);
        remove(&mut inner.admitted, mailbox);
    }

    pub(super) fn get(&self, node: NodeId) -> Option<Arc<Mailbox>> {
        lock(&self.inner).admitted.get(&node).cloned()
    }

    /// The admitted sessions.
    pub(super) fn all(&self) -> Vec<Arc<Mailbox>> {
        lock(&self.inner).admitted.values().cloned().collect()
    }

    /// The number of admitted sessions.
    pub(super) fn count(&self) -> usize {
        lock(&self.inner).admitted.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        let inner = lock(&self.inner);
        inner.admitted.is_empty() && inner.waiting.is_empty()
    }

    /// Waits until there is a session. Only one task may wait.
    pub(super) async fn any(&self) {
        while self.is_empty() {
            self.opened.notified().await;
        }
    }
}

fn displace(older: Option<Arc<Mailbox>>) {
    if let Some(older) = older {
        sometimes!("a connection of a worker displaces an older one");
        older.close(Closure::Retry("the worker has opened another connection".to_owned()));
    }
}

/// Removes the session of this mailbox, but no other session of the same worker.
fn remove(sessions: &mut BTreeMap<NodeId, Arc<Mailbox>>, mailbox: &Mailbox) -> Option<Arc<Mailbox>> {
    if sessions.get(&mailbox.node)?.serial != mailbox.serial {
        return None;
    }
    sessions.remove(&mailbox.node)
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no holder of this lock panics")
}
