//! Bounds the memory for the large bodies of calls.
//!
//! A body that is still arriving takes its bytes from a shared buffer, so a slow caller holds only what it has
//! sent. A complete body needs one of a few permits, because it grows when it is decompressed and parsed. So
//! does one that finds the buffer full: bodies that waited for each other's bytes would deadlock.

use tokio::sync::{Semaphore, SemaphorePermit};

const BUFFER_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The permits for callers without a token, and for all others.
pub(crate) const LARGE_OPEN_CALLS_MAX: usize = 4;
pub(crate) const LARGE_CALLS_MAX: usize = 32;

/// Semaphores that bound the memory and the concurrency of HTTP requests with large bodies.
pub(crate) struct LargeBodies {
    buffer: Semaphore,
    calls: Semaphore,
}

/// The memory reserved for one large HTTP request body. Dropping it frees that.
pub(crate) struct BodyLease<'a> {
    of: &'a LargeBodies,
    buffered: Option<SemaphorePermit<'a>>,
    call: Option<SemaphorePermit<'a>>,
}

impl LargeBodies {
    pub(crate) fn new(calls_max: usize) -> Self {
        Self { buffer: Semaphore::new(BUFFER_BYTES_MAX), calls: Semaphore::new(calls_max) }
    }

    pub(crate) fn lease(&self) -> BodyLease<'_> {
        BodyLease { of: self, buffered: self.buffer.try_acquire_many(0).ok(), call: None }
    }
}

impl BodyLease<'_> {
    /// Waits until the body may have this many more bytes.
    pub(super) async fn grow(&mut self, bytes: usize) {
        let Some(buffered) = &mut self.buffered else { return };
        match u32::try_from(bytes).ok().and_then(|bytes| self.of.buffer.try_acquire_many(bytes).ok()) {
            Some(more) => buffered.merge(more),
            None => self.grow_fully().await,
        }
    }

    /// Waits until the body may have any size that its route allows.
    pub(super) async fn grow_fully(&mut self) {
        if self.call.is_none() {
            self.call = self.of.calls.acquire().await.ok();
            self.buffered = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures::{FutureExt, StreamExt, stream};
    use http::HeaderMap;

    use super::*;
    use crate::http::limits::read_body;

    #[tokio::test]
    async fn slow_callers_delay_others_only_once_they_have_filled_the_buffer() {
        let (bodies, headers) = (LargeBodies::new(LARGE_OPEN_CALLS_MAX), HeaderMap::new());
        let chunk = || stream::iter([Ok::<_, ()>(Bytes::from(vec![0; 1 << 20]))]);
        let is_read =
            || read_body(&headers, chunk(), usize::MAX, Some(&mut bodies.lease())).now_or_never().is_some();
        let mut slow = Vec::new();
        for _ in 0..(BUFFER_BYTES_MAX >> 20) + LARGE_OPEN_CALLS_MAX {
            assert!(is_read(), "beside {} slow callers", slow.len());
            let (mut lease, stuck) = (bodies.lease(), chunk().chain(stream::pending()));
            assert!(read_body(&headers, stuck, usize::MAX, Some(&mut lease)).now_or_never().is_none());
            slow.push(lease);
            // Renews the task's budget, without which a semaphore is never ready.
            tokio::task::yield_now().await;
        }
        assert!(!is_read());
        slow.clear();
        assert!(is_read());
    }
}
