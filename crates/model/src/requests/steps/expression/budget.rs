//! Bounds the memory and the time of expressions. Each operation takes about linear time, so the sizes of all
//! intermediate values bound both, with the same result on every machine.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use super::Fault;

/// The sum of the intermediate values of all expressions that one scope evaluates.
const WORK_BYTES_MAX: usize = 32 * 1024 * 1024;
/// The work that may run on a thread of the runtime.
const QUICK_BYTES: usize = 64 * 1024;
/// The size of a value without its text and its elements.
pub(super) const ELEMENT_BYTES: usize = 32;

/// Counts the work of evaluating expressions. A copy starts at zero, and all are equal.
#[derive(Debug, Default)]
pub struct Budget(AtomicUsize);

impl Budget {
    pub(super) fn spend(&self, bytes: usize) -> Result<(), Fault> {
        let spent = self.0.fetch_add(bytes, Relaxed) + bytes;
        if spent > WORK_BYTES_MAX {
            return Err(Fault::Invalid(format!(
                "the intermediate values have more than {WORK_BYTES_MAX} bytes; compute the value in a step"
            )));
        }
        Ok(())
    }

    /// Returns a budget with only [`QUICK_BYTES`] left.
    pub(in crate::requests::steps) fn quick() -> Self {
        Self((WORK_BYTES_MAX - QUICK_BYTES).into())
    }

    pub(in crate::requests::steps) fn is_within_limit(&self) -> bool {
        self.0.load(Relaxed) <= WORK_BYTES_MAX
    }

    /// Whether further steps should evaluate their expressions later, each with a budget of its own.
    pub(in crate::requests::steps) fn is_low(&self) -> bool {
        self.0.load(Relaxed) > WORK_BYTES_MAX / 2
    }
}

impl Clone for Budget {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl PartialEq for Budget {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Budget {}
