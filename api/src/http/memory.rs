//! The one bound on the memory of large API calls. Small calls never use it.
//!
//! Two things count, for each caller:
//!
//! * *Buffers* are bodies that are still arriving, and responses that wait for their clients. Their size is known.
//!   They already exist, so they cannot wait for room.
//! * [`Work`] parses a body or builds a response. It reserves an estimate before it starts, and waits for room.
//!
//! Slow clients can keep their buffers for long. So one call of each kind of work may always run, and work does not
//! count against buffers: it would otherwise displace the response that it has just built.

use std::{
    collections::{BTreeMap, VecDeque},
    mem,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use bytes::Bytes;
use futures::StreamExt;
use tokio::{sync::oneshot, time::timeout};

use super::response::{Body, Pieces, Response};

/// Above this, only a caller that holds nothing gets more, up to twice as much. So one caller cannot shut out all.
pub(crate) const MEMORY_BYTES_MAX: usize = 96 * 1024 * 1024;
/// The share of all calls that need no token.
const OPEN_BYTES_MAX: usize = 48 * 1024 * 1024;
/// A buffer of this size does not count. It fits into the buffer of its socket.
pub(crate) const SMALL_BYTES_MAX: usize = 64 * 1024;
/// Work with this estimate needs no reservation if it runs on a thread of the runtime. There are only few of these.
pub(crate) const SMALL_WORK_BYTES_MAX: usize = 2 * 1024 * 1024;
/// The longest wait for room. The refusal must arrive before a client gives up its attempt, after 5 s.
const WAIT_MAX: Duration = Duration::from_secs(3);

/// The error when the memory for large calls is exhausted.
#[derive(Debug, thiserror::Error)]
#[error("this node has no memory left for large calls: try again later, or ask for less")]
pub(crate) struct MemoryFull;

/// The account that a reservation is charged to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Account {
    Caller(Arc<str>),
    /// All calls of routes that need no token.
    Open,
}

/// The kinds of work that need much memory. No kind can block another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Work {
    /// Parses a body, and keeps the result until the call ends.
    Body,
    /// The same for a route that needs no token.
    OpenBody,
    /// Builds a response, and waits for nothing else meanwhile.
    Response,
    /// Reads and renders a page of the web UI, which may wait for other nodes.
    Page,
    /// Builds the configuration of the proxies.
    Ingress,
}

/// The memory that the large calls of a node use. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct Memory(Arc<Mutex<Ledger>>);

/// Memory for a buffer, released on drop.
#[derive(Debug)]
pub(crate) struct Reservation {
    memory: Memory,
    account: Account,
    bytes: usize,
}

/// Memory for work, released on drop. Work on another thread must own it, because it outlives a cancelled call.
#[derive(Debug)]
pub(crate) struct WorkPermit {
    memory: Memory,
    claim: Claim,
}

#[derive(Debug)]
struct Claim {
    account: Account,
    work: Work,
    bytes: usize,
}

#[derive(Debug, Default)]
struct Ledger {
    buffers: Usage,
    work: Usage,
    /// The number of permits of each kind.
    running: BTreeMap<Work, usize>,
    /// In the order of arrival.
    waiting: VecDeque<(Claim, oneshot::Sender<WorkPermit>)>,
}

/// Reserved bytes.
#[derive(Debug, Default)]
struct Usage {
    total: usize,
    by_account: BTreeMap<Account, usize>,
}

struct GuardedBytes<G> {
    bytes: Bytes,
    _guard: G,
}

impl Memory {
    /// An empty reservation.
    pub(crate) fn reservation(&self, account: Account) -> Reservation {
        Reservation { memory: self.clone(), account, bytes: 0 }
    }

    /// Charges the body of a response to an account until the connection has sent it. A streamed body is charged chunk
    /// by chunk, and ends with an error if a chunk finds no room.
    pub(crate) fn count(
        &self,
        account: impl FnOnce() -> Account,
        response: Response,
    ) -> Result<Response, MemoryFull> {
        let (parts, body) = response.into_parts();
        let body = match body {
            Body::Whole(bytes) if bytes.len() <= SMALL_BYTES_MAX => Body::Whole(bytes),
            Body::Whole(bytes) => Body::Whole(self.reservation(account()).hold(bytes)?),
            Body::Pieces(pieces) => {
                let memory = self.clone();
                let account = account();
                let counted =
                    pieces.map(move |piece| Ok(memory.reservation(account.clone()).hold(piece?)?));
                Body::Pieces(Pieces::new(counted))
            }
        };
        Ok(Response::from_parts(parts, body))
    }

    /// Waits briefly for room for work that takes about `bytes`.
    pub(crate) async fn admit(
        &self,
        account: Account,
        work: Work,
        bytes: usize,
    ) -> Result<WorkPermit, MemoryFull> {
        timeout(WAIT_MAX, self.wait(account, work, bytes)).await.map_err(|_| MemoryFull)
    }

    /// Waits without a deadline until there is room for work that takes about `bytes`, and returns its permit.
    pub(crate) async fn wait(&self, account: Account, work: Work, bytes: usize) -> WorkPermit {
        // The largest work still leaves room for another caller.
        let claim = Claim { account, work, bytes: bytes.min(MEMORY_BYTES_MAX) };
        let (sender, receiver) = oneshot::channel();
        {
            let mut ledger = self.lock();
            if ledger.try_start(&claim) {
                return WorkPermit { memory: self.clone(), claim };
            }
            ledger.waiting.push_back((claim, sender));
        }
        receiver.await.expect("a claim stays in the queue while its caller waits")
    }

    /// Starts the waiting work that now has room.
    fn wake(&self, mut ledger: MutexGuard<'_, Ledger>) {
        let mut started = Vec::new();
        for (claim, sender) in mem::take(&mut ledger.waiting) {
            if sender.is_closed() {
                continue;
            }
            if ledger.try_start(&claim) {
                started.push((claim, sender));
            } else {
                ledger.waiting.push_back((claim, sender));
            }
        }
        // Unlock before sending: a failed send drops its permit, which takes the lock.
        drop(ledger);
        for (claim, sender) in started {
            let _ = sender.send(WorkPermit { memory: self.clone(), claim });
        }
    }

    fn lock(&self) -> MutexGuard<'_, Ledger> {
        self.0.lock().expect("no holder panics")
    }
}

impl Account {
    /// Whether this account may reserve more, if it holds `own` of the `total` reserved bytes. The new bytes do not
    /// count, so an idle node serves a call of any size. The reserve above `MEMORY_BYTES_MAX` is for callers that hold
    /// nothing, and for calls without a token within their share.
    fn has_room(&self, own: usize, total: usize) -> bool {
        let may_use_reserve = match self {
            Self::Open if own >= OPEN_BYTES_MAX => return false,
            Self::Open => true,
            Self::Caller(_) => own == 0,
        };
        let total_max = if may_use_reserve { 2 * MEMORY_BYTES_MAX } else { MEMORY_BYTES_MAX };
        total < total_max
    }
}

impl Ledger {
    /// Charges a claim if there is room, or if no work of its kind runs. Returns whether it did.
    fn try_start(&mut self, Claim { account, work, bytes }: &Claim) -> bool {
        let account_bytes = self.buffers.of(account) + self.work.of(account);
        let has_room = account.has_room(account_bytes, self.buffers.total + self.work.total);
        let running = self.running.entry(*work).or_default();
        if *running > 0 && !has_room {
            return false;
        }
        *running += 1;
        self.work.replace(account, 0, *bytes);
        true
    }
}

impl Usage {
    fn of(&self, account: &Account) -> usize {
        self.by_account.get(account).copied().unwrap_or(0)
    }

    /// Changes a charge to `account` from `old` to `new` bytes. An account that drops to zero is removed.
    fn replace(&mut self, account: &Account, old: usize, new: usize) {
        self.total = self.total - old + new;
        match self.of(account) - old + new {
            0 => self.by_account.remove(account),
            remaining => self.by_account.insert(account.clone(), remaining),
        };
    }
}

impl Reservation {
    /// Changes the reservation to `bytes`; a small buffer counts as 0. Growing fails if the account has no room.
    /// Shrinking starts waiting work.
    pub(crate) fn resize(&mut self, bytes: usize) -> Result<(), MemoryFull> {
        let bytes = if bytes > SMALL_BYTES_MAX { bytes } else { 0 };
        if bytes == self.bytes {
            return Ok(());
        }
        let mut ledger = self.memory.lock();
        let grows = bytes > self.bytes;
        let other_buffers = ledger.buffers.of(&self.account) - self.bytes;
        if grows && !self.account.has_room(other_buffers, ledger.buffers.total - self.bytes) {
            return Err(MemoryFull);
        }
        ledger.buffers.replace(&self.account, self.bytes, bytes);
        self.bytes = bytes;
        if !grows {
            self.memory.wake(ledger);
        }
        Ok(())
    }

    pub(crate) fn release(&mut self) {
        self.resize(0).expect("only growth fails");
    }

    fn hold(mut self, bytes: Bytes) -> Result<Bytes, MemoryFull> {
        self.resize(bytes.len())?;
        Ok(if self.bytes == 0 { bytes } else { guarded(bytes, self) })
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.release();
    }
}

impl Drop for WorkPermit {
    fn drop(&mut self) {
        let Claim { account, work, bytes } = &self.claim;
        let mut ledger = self.memory.lock();
        *ledger.running.entry(*work).or_default() -= 1;
        ledger.work.replace(account, *bytes, 0);
        self.memory.wake(ledger);
    }
}

/// The same bytes, which keep `guard` until their last clone is dropped.
pub(crate) fn guarded(bytes: Bytes, guard: impl Send + 'static) -> Bytes {
    Bytes::from_owner(GuardedBytes { bytes, _guard: guard })
}

impl<G> AsRef<[u8]> for GuardedBytes<G> {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests;
