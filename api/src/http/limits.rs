//! Bounds on the size of calls, and on their number at a time.

use std::{
    pin::pin,
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use bytes::{Buf, Bytes, BytesMut};
use futures::{FutureExt, Stream, StreamExt};
use http::{
    HeaderMap,
    header::{CONTENT_ENCODING, CONTENT_LENGTH, TRANSFER_ENCODING},
};
use tokio::time::timeout;

use crate::http::{
    body_lease::BodyLease, encoding::Encoding, error::InputError, memory::SMALL_BYTES_MAX,
    request::RequestHead,
};

/// The longest path with its query, in bytes.
const URI_BYTES_MAX: usize = 8 * 1024;
/// The largest body of an HTTP request about a request, an LRP or a task, in bytes.
pub(crate) const REQUEST_BYTES_MAX: usize = 1024 * 1024;
/// The longest wait for a whole body.
const BODY_WAIT_MAX: Duration = Duration::from_secs(30);

/// # Errors
/// [`InputError::UriTooLong`].
pub(crate) fn check_uri(head: &RequestHead<'_>) -> Result<(), InputError> {
    if head.path.len() + head.query.len() > URI_BYTES_MAX {
        return Err(InputError::UriTooLong { bytes_max: URI_BYTES_MAX });
    }
    Ok(())
}

/// Whether a body may exceed [`SMALL_BYTES_MAX`], on a route that accepts up to `bytes_max` bytes. The headers do not
/// tell the final size of a chunked or compressed body.
pub(crate) fn may_be_large(headers: &HeaderMap, bytes_max: usize) -> bool {
    if bytes_max <= SMALL_BYTES_MAX {
        return false;
    }
    let is_unknown = headers.contains_key(TRANSFER_ENCODING) || headers.contains_key(CONTENT_ENCODING);
    is_unknown || content_length(headers).is_some_and(|bytes| bytes > SMALL_BYTES_MAX)
}

fn content_length(headers: &HeaderMap) -> Option<usize> {
    headers.get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

/// Reads and decompresses a whole body. When it is refused halfway, the connection still delivers the
/// response ([`crate::server`]).
///
/// # Errors
/// [`InputError::BodyTooLarge`] as soon as it is known to exceed `bytes_max`, compressed or not,
/// [`InputError::BodyTimeout`], [`InputError::BodyBroken`], [`InputError::MemoryFull`], and those of [`Encoding`].
pub(crate) async fn read_body<S, B, E>(
    headers: &HeaderMap,
    body: S,
    bytes_max: usize,
    mut lease: Option<Box<BodyLease<'_>>>,
) -> Result<Bytes, InputError>
where
    S: Stream<Item = Result<B, E>>,
    B: Buf,
{
    let encoding = Encoding::of(headers)?;
    if content_length(headers).is_some_and(|bytes| bytes > bytes_max) {
        return Err(InputError::BodyTooLarge { bytes_max });
    }
    let body = {
        let body = pin!(body);
        let mut reading = pin!(collect(body, bytes_max, lease.as_deref_mut()));
        // Most bodies have arrived together with their head, and need no timer.
        match reading.as_mut().now_or_never() {
            Some(read) => read?,
            None => timeout(BODY_WAIT_MAX, reading).await.unwrap_or(Err(InputError::BodyTimeout))?,
        }
    };
    match lease {
        // In a box, so that the future of a small call stays small.
        Some(lease) => Box::pin(lease.finish(body, encoding, bytes_max)).await,
        None => encoding.unpack(body, bytes_max),
    }
}

/// Reads a body of at most `bytes_max` bytes into one buffer, and charges it to `lease` as it arrives.
async fn collect<S, B, E>(
    mut body: S,
    bytes_max: usize,
    mut lease: Option<&mut BodyLease<'_>>,
) -> Result<Bytes, InputError>
where
    S: Stream<Item = Result<B, E>> + Unpin,
    B: Buf,
{
    // Small bodies arrive in one piece, which needs no copy.
    let mut first_chunk = Bytes::new();
    let mut later_chunks = BytesMut::new();
    let to_bytes = |chunk: Result<B, E>| chunk.ok().map(|mut chunk| chunk.copy_to_bytes(chunk.remaining()));
    while let Some(chunk) = body.next().await.map(to_bytes) {
        let chunk = chunk.ok_or(InputError::BodyBroken)?;
        let total_bytes = first_chunk.len() + later_chunks.len() + chunk.len();
        if total_bytes > bytes_max {
            return Err(InputError::BodyTooLarge { bytes_max });
        }
        if let Some(lease) = &mut lease {
            Box::pin(lease.grow(total_bytes, bytes_max)).await?;
        }
        if first_chunk.is_empty() {
            first_chunk = chunk;
        } else {
            later_chunks.extend_from_slice(&chunk);
        }
    }
    if later_chunks.is_empty() {
        return Ok(first_chunk);
    }
    let mut whole = BytesMut::with_capacity(first_chunk.len() + later_chunks.len());
    whole.extend_from_slice(&first_chunk);
    whole.extend_from_slice(&later_chunks);
    Ok(whole.freeze())
}

/// The number of calls being served.
#[derive(Debug)]
pub(crate) struct InFlight {
    count: AtomicUsize,
    count_max: usize,
}

/// Counts an HTTP request until it is dropped.
#[derive(Debug)]
pub(crate) struct AdmissionGuard<'a>(&'a AtomicUsize);

impl InFlight {
    pub(crate) fn new(count_max: usize) -> Self {
        Self { count: AtomicUsize::new(0), count_max }
    }

    /// # Errors
    /// [`InputError::TooManyCalls`] at the bound.
    pub(crate) fn admit(&self) -> Result<AdmissionGuard<'_>, InputError> {
        // On a refusal, dropping the guard undoes the increment.
        let guard = AdmissionGuard(&self.count);
        if self.count.fetch_add(1, Ordering::Relaxed) < self.count_max {
            return Ok(guard);
        }
        Err(InputError::TooManyCalls { calls_max: self.count_max })
    }
}

impl Drop for AdmissionGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use futures::stream;
    use http::HeaderValue;

    use super::*;

    fn chunks(sizes: &[usize]) -> impl Stream<Item = Result<Bytes, Infallible>> {
        stream::iter(sizes.iter().map(|n| Ok(Bytes::from(vec![b'x'; *n]))).collect::<Vec<_>>())
    }

    #[tokio::test]
    async fn a_body_is_read_up_to_its_bound() {
        for sizes in [&[][..], &[10], &[4, 6], &[3, 3, 3, 1]] {
            let body = read_body(&HeaderMap::new(), chunks(sizes), 10, None).await.unwrap();
            assert_eq!(body.len(), sizes.iter().sum::<usize>());
        }
        for sizes in [&[11][..], &[4, 7], &[1; 11]] {
            let refused = read_body(&HeaderMap::new(), chunks(sizes), 10, None).await;
            assert!(matches!(refused, Err(InputError::BodyTooLarge { bytes_max: 10 })), "{sizes:?}");
        }
    }

    #[tokio::test]
    async fn a_body_announced_too_large_is_refused_unread() {
        let headers = HeaderMap::from_iter([(CONTENT_LENGTH, HeaderValue::from(11))]);
        let body = stream::pending::<Result<Bytes, Infallible>>();
        assert!(matches!(read_body(&headers, body, 10, None).await, Err(InputError::BodyTooLarge { .. })));
    }

    #[tokio::test]
    async fn a_body_without_end_is_given_up() {
        let endless = stream::repeat_with(|| Ok::<_, Infallible>(Bytes::from_static(&[b'x'; 1024])));
        assert!(matches!(
            read_body(&HeaderMap::new(), endless, 10, None).await,
            Err(InputError::BodyTooLarge { .. })
        ));
    }

    #[tokio::test(start_paused = true)]
    async fn a_body_that_stops_arriving_times_out() {
        let stuck = chunks(&[5]).chain(stream::pending());
        assert!(matches!(read_body(&HeaderMap::new(), stuck, 10, None).await, Err(InputError::BodyTimeout)));
    }

    #[tokio::test]
    async fn a_body_that_breaks_off_is_refused() {
        let broken = chunks(&[5]).map(|c| c.map_err(|_| ())).chain(stream::iter([Err(())]));
        assert!(matches!(read_body(&HeaderMap::new(), broken, 10, None).await, Err(InputError::BodyBroken)));
    }

    #[test]
    fn places_are_released() {
        let in_flight = InFlight::new(2);
        let first = in_flight.admit().unwrap();
        let _second = in_flight.admit().unwrap();
        assert!(in_flight.admit().is_err());
        drop(first);
        assert!(in_flight.admit().is_ok());
    }
}
