//! The keys and values of the load: variables of 256 bytes, with keys chosen uniformly from 10,000.

use bytes::Bytes;
use rand::{RngExt, SeedableRng, rngs::SmallRng};

pub(crate) const VALUE_BYTES: usize = 256;
/// Number of keys, unless [`Workload::over`] has changed it.
pub(crate) const KEYS: usize = 10_000;
/// Values are slices of a pool of random bytes. It is large enough that values differ, and small enough for
/// the cache of the processor.
const POOL_BYTES: usize = 16 * 1024;

/// The keys and values of one client. Its number is the seed, so each run draws the same ones.
pub(crate) struct Workload {
    random: SmallRng,
    pool: Bytes,
    keys: usize,
}

impl Workload {
    pub(crate) fn new(client: u64) -> Self {
        let mut random = SmallRng::seed_from_u64(client);
        let mut pool = vec![0; POOL_BYTES];
        random.fill(&mut pool[..]);
        Self { random, pool: pool.into(), keys: KEYS }
    }

    /// The same client, with another number of keys.
    pub(crate) fn over(self, keys: usize) -> Self {
        Self { keys, ..self }
    }

    /// Draws a key. By default, these are `key-00000` to `key-09999`.
    pub(crate) fn key(&mut self) -> String {
        name(self.random.random_range(0..self.keys))
    }

    /// Draws a value, which shares its bytes with the pool.
    pub(crate) fn value(&mut self) -> Bytes {
        let start = self.random.random_range(0..=POOL_BYTES - VALUE_BYTES);
        self.pool.slice(start..start + VALUE_BYTES)
    }
}

pub(crate) fn name(number: usize) -> String {
    format!("key-{number:05}")
}
