//! The newest checksums of the live rows. Nodes compare them to notice that their states differ.

use std::{collections::VecDeque, sync::Mutex};

use capstan_model::machine::state::State;

/// A checksum is kept at every index divisible by this, so that nodes have indexes in common.
const EVERY: u64 = 1_024;
/// Checksums kept. A node that lags by more than 16 × 1,024 entries finds no common index.
const KEPT_MAX: usize = 16;

/// Checksums of the state at the newest log indexes divisible by 1,024, which nodes compare to detect divergence.
#[derive(Debug, Default)]
pub(crate) struct Checksums(Mutex<VecDeque<(u64, u128)>>);

impl Checksums {
    /// Records the checksum of the state after the entry at `index`, if that is divisible by 1,024.
    pub(crate) fn applied(&self, index: u64, state: &State) {
        if index == 0 || !index.is_multiple_of(EVERY) {
            return;
        }
        let mut kept = self.0.lock().expect("nothing panics while holding it");
        kept.push_back((index, state.checksum()));
        if kept.len() > KEPT_MAX {
            kept.pop_front();
        }
    }

    /// Index and checksum, oldest first.
    pub(crate) fn all(&self) -> Vec<(u64, u128)> {
        self.0.lock().expect("nothing panics while holding it").iter().copied().collect()
    }
}
