//! Bounds the memory of all responses that wait for their clients.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use futures::StreamExt;

use super::response::{Body, Pieces};

/// Above this, only a caller that holds nothing gets more, up to twice as much. So one caller cannot shut out all.
const BUFFERS_BYTES_MAX: usize = 96 * 1024 * 1024;
/// A smaller response, or piece of a stream, fits into the buffer of its socket.
const UNCOUNTED_BYTES: usize = 64 * 1024;

/// The error when the memory for buffered bodies is exhausted.
#[derive(Debug, thiserror::Error)]
#[error("this node holds too many large responses: try again later, or ask for less")]
pub(crate) struct BuffersFull;

/// Tracks the buffered bytes that each caller holds.
#[derive(Debug, Clone, Default)]
pub(crate) struct Buffers(Arc<Mutex<BTreeMap<Arc<str>, usize>>>);

/// A reservation of buffer memory, released on drop.
#[derive(Debug)]
pub(crate) struct Reservation {
    of: Buffers,
    caller: Arc<str>,
    bytes: usize,
}

struct CountedBytes(Bytes, #[expect(dead_code, reason = "it is only dropped")] Reservation);

impl Buffers {
    pub(crate) fn reservation(&self, caller: Arc<str>) -> Reservation {
        Reservation { of: self.clone(), caller, bytes: 0 }
    }

    /// Counts a body until its connection has sent it. A stream ends with an error if a piece finds no room.
    pub(crate) fn count(&self, caller: impl FnOnce() -> Arc<str>, body: Body) -> Result<Body, BuffersFull> {
        match body {
            Body::Whole(bytes) if bytes.len() <= UNCOUNTED_BYTES => Ok(Body::Whole(bytes)),
            Body::Whole(bytes) => self.reservation(caller()).hold(bytes).map(Body::Whole),
            Body::Pieces(pieces) => {
                let (buffers, caller) = (self.clone(), caller());
                Ok(Body::Pieces(Pieces::new(
                    pieces.map(move |piece| Ok(buffers.reservation(caller.clone()).hold(piece?)?)),
                )))
            }
        }
    }
}

impl Reservation {
    /// Only the others count against the bound, so an idle node can send a response of any size.
    pub(crate) fn resize(&mut self, bytes: usize) -> Result<(), BuffersFull> {
        let bytes = if bytes > UNCOUNTED_BYTES { bytes } else { 0 };
        if bytes == self.bytes {
            return Ok(());
        }
        let mut held = self.of.0.lock().expect("no holder panics");
        let own = held.get(&self.caller).map_or(0, |own| own - self.bytes);
        let bytes_max = BUFFERS_BYTES_MAX * if own == 0 { 2 } else { 1 };
        if bytes > self.bytes && held.values().sum::<usize>() - self.bytes >= bytes_max {
            return Err(BuffersFull);
        }
        self.bytes = bytes;
        match own + bytes {
            0 => held.remove(&self.caller),
            own => held.insert(Arc::clone(&self.caller), own),
        };
        Ok(())
    }

    fn hold(mut self, bytes: Bytes) -> Result<Bytes, BuffersFull> {
        self.resize(bytes.len())?;
        Ok(if self.bytes == 0 { bytes } else { Bytes::from_owner(CountedBytes(bytes, self)) })
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.resize(0).expect("only growth fails");
    }
}

impl AsRef<[u8]> for CountedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_caller_leaves_room_for_others_and_a_sent_body_frees_its_share() {
        let (buffers, half) = (Buffers::default(), Bytes::from(vec![0; BUFFERS_BYTES_MAX / 2]));
        let hold = |caller: &str| buffers.count(|| caller.into(), Body::Whole(half.clone())).ok();
        let mut held = ["a", "a", "a", "b", "b", "c", "d"].map(hold);
        assert_eq!(held.each_ref().map(Option::is_some), [true, true, false, true, false, true, false]);
        assert!(buffers.count(|| "a".into(), Body::Whole(half.slice(..UNCOUNTED_BYTES))).is_ok());
        held[3] = None;
        assert!(hold("d").is_some());
        drop(held);
        assert!(buffers.0.lock().unwrap().is_empty());
    }
}
