//! Times of the model in wire types, and back.

use capstan_model::time::Timestamp;
use capstan_types::spin_cycle::UtcTime;

pub(crate) fn utc(at: Timestamp) -> UtcTime {
    UtcTime::from_unix_nanos(at.0)
}

/// For fields that Diego and Spin Cycle define as signed Unix nanoseconds.
pub(crate) fn unix_nanos(at: Timestamp) -> i64 {
    i64::try_from(at.0).unwrap_or(i64::MAX)
}

/// The nearest timestamp that the model can hold.
pub(crate) fn timestamp(time: UtcTime) -> Timestamp {
    Timestamp(u64::try_from(time.unix_nanos().max(0)).unwrap_or(u64::MAX))
}
