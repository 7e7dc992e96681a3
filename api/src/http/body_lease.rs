//! Charges the large body of a call to the node's [`Memory`].
//!
//! A body that is still arriving is a buffer, so a slow caller holds only what it has sent. A complete body needs a
//! permit for work, because it grows when it is decompressed and parsed. So does one that finds no room: bodies that
//! waited for each other's bytes would deadlock.

use bytes::Bytes;
use capstan_formats::spec::ALIAS_BYTES_MAX;

use super::{
    encoding::Encoding,
    error::InputError,
    memory::{
        self, Account, Memory, MemoryFull, Reservation, SMALL_BYTES_MAX, SMALL_WORK_BYTES_MAX, Work,
        WorkPermit,
    },
};

/// How the handler of a route parses its body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BodyFormat {
    /// It copies or decodes the body as a whole.
    Raw,
    Json,
    /// JSON that contains files of YAML.
    Specs,
}

/// The memory reserved for the body of one HTTP request. Dropping it frees that.
pub(crate) struct BodyLease<'a> {
    memory: &'a Memory,
    account: Account,
    format: BodyFormat,
    buffer: Reservation,
    permit: Option<WorkPermit>,
}

impl BodyFormat {
    /// Estimates the memory for handling a body of this size. Short values, as in `[0,0]`, grow the most.
    pub(crate) fn work_bytes(self, bytes: usize, may_have_aliases: bool) -> usize {
        match self {
            Self::Raw => bytes.saturating_mul(4),
            Self::Json => bytes.saturating_mul(32),
            Self::Specs if may_have_aliases => bytes.saturating_mul(128).max(2 * ALIAS_BYTES_MAX),
            Self::Specs => bytes.saturating_mul(128),
        }
    }
}

impl<'a> BodyLease<'a> {
    pub(crate) fn new(memory: &'a Memory, account: Account, format: BodyFormat) -> Self {
        Self { memory, buffer: memory.reservation(account.clone()), account, format, permit: None }
    }

    /// Reserves `bytes` for a body that is still arriving. If there is no room, waits instead for a work permit that
    /// covers a body of `bytes_max`.
    pub(super) async fn grow(&mut self, bytes: usize, bytes_max: usize) -> Result<(), MemoryFull> {
        if self.permit.is_none() && self.buffer.resize(bytes).is_err() {
            self.admit(self.format.work_bytes(bytes_max, true)).await?;
        }
        Ok(())
    }

    /// Decompresses the complete body, and waits until it may be parsed. The result owns the lease, so work on another
    /// thread still counts after its caller has left.
    pub(super) async fn finish(
        mut self,
        body: Bytes,
        encoding: Encoding,
        bytes_max: usize,
    ) -> Result<Bytes, InputError> {
        // A small body is decompressed without a permit. A larger one first needs a permit for the worst case.
        let body = match encoding.unpack(body.clone(), SMALL_BYTES_MAX.min(bytes_max)) {
            Err(InputError::BodyTooLarge { .. }) => {
                self.admit(self.format.work_bytes(bytes_max, true)).await?;
                encoding.unpack(body, bytes_max)?
            }
            unpacked => unpacked?,
        };
        let has_aliases = self.format == BodyFormat::Specs && may_have_aliases(&body);
        let work_bytes = self.format.work_bytes(body.len(), has_aliases);
        if work_bytes > SMALL_WORK_BYTES_MAX {
            self.admit(work_bytes).await?;
        }
        Ok(memory::guarded(body, (self.buffer, self.permit)))
    }

    /// Exchanges the buffer's reservation for a work permit of `bytes`, unless the lease has one already.
    async fn admit(&mut self, bytes: usize) -> Result<(), MemoryFull> {
        if self.permit.is_none() {
            let work = if self.account == Account::Open { Work::OpenBody } else { Work::Body };
            self.permit = Some(self.memory.admit(self.account.clone(), work, bytes).await?);
            self.buffer.release();
        }
        Ok(())
    }
}

/// Whether the YAML inside this JSON may have an alias. An alias begins with `*`, which JSON may escape.
fn may_have_aliases(json: &[u8]) -> bool {
    json.contains(&b'*') || json.windows(6).any(|escape| escape.eq_ignore_ascii_case(br"\u002a"))
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::{Compression, write::GzEncoder};
    use futures::{FutureExt, Stream, StreamExt, stream};
    use http::{HeaderMap, HeaderValue, header::CONTENT_ENCODING};

    use super::*;
    use crate::http::{limits::read_body, memory::MEMORY_BYTES_MAX};

    const MIB: usize = 1024 * 1024;

    async fn read(
        memory: &Memory,
        format: BodyFormat,
        headers: &HeaderMap,
        body: impl Stream<Item = Result<Bytes, ()>>,
    ) -> Result<Bytes, InputError> {
        let lease = BodyLease::new(memory, Account::Caller("a".into()), format);
        read_body(headers, body, 8 * MIB, Some(Box::new(lease))).await
    }

    fn chunk(bytes: impl Into<Bytes>) -> impl Stream<Item = Result<Bytes, ()>> {
        stream::iter([Ok(bytes.into())])
    }

    fn packed(bytes: usize) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(&vec![0; bytes]).unwrap();
        encoder.finish().unwrap()
    }

    #[tokio::test]
    async fn slow_callers_delay_others_only_once_they_have_filled_the_memory() {
        let memory = Memory::default();
        let headers = HeaderMap::new();
        let is_read =
            || read(&memory, BodyFormat::Json, &headers, chunk(vec![0; MIB])).now_or_never().is_some();
        let mut slow = Vec::new();
        for _ in 0..=MEMORY_BYTES_MAX / MIB {
            assert!(is_read(), "beside {} slow callers", slow.len());
            let stuck = chunk(vec![0; MIB]).chain(stream::pending());
            let mut reading = Box::pin(read(&memory, BodyFormat::Json, &headers, stuck));
            assert!(reading.as_mut().now_or_never().is_none());
            slow.push(reading);
            // Renews the task's budget, without which a channel is never ready.
            tokio::task::yield_now().await;
        }
        assert!(!is_read());
        slow.clear();
        assert!(is_read());
    }

    #[tokio::test(start_paused = true)]
    async fn only_bodies_that_grow_large_wait_for_a_body_that_is_in_use() {
        let memory = Memory::default();
        let plain = HeaderMap::new();
        let gzip = HeaderMap::from_iter([(CONTENT_ENCODING, HeaderValue::from_static("gzip"))]);
        let in_use = read(&memory, BodyFormat::Json, &plain, chunk(vec![0; 4 * MIB])).await.unwrap();
        let cases = [
            (BodyFormat::Json, &plain, vec![0; SMALL_BYTES_MAX], false),
            (BodyFormat::Json, &plain, vec![0; SMALL_BYTES_MAX + 1], true),
            (BodyFormat::Json, &gzip, packed(SMALL_BYTES_MAX), false),
            (BodyFormat::Json, &gzip, packed(SMALL_BYTES_MAX + 1), true),
            (BodyFormat::Raw, &plain, vec![0; MIB], true),
            (BodyFormat::Specs, &plain, b"a: b".to_vec(), false),
            (BodyFormat::Specs, &plain, b"a: *b".to_vec(), true),
            (BodyFormat::Specs, &plain, br"a: \u002Ab".to_vec(), true),
        ];
        for (number, (format, headers, body, is_large)) in cases.iter().enumerate() {
            let outcome = read(&memory, *format, headers, chunk(body.clone())).await;
            assert_eq!(matches!(outcome, Err(InputError::MemoryFull(_))), *is_large, "case {number}");
        }
        drop(in_use);
        for (format, headers, body, _) in cases {
            read(&memory, format, headers, chunk(body)).await.unwrap();
        }
    }
}
