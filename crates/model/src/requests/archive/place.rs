//! Places in the order of lists: newest first, and by id within the same moment.

use std::{cmp::Reverse, str::FromStr};

use derive_more::Display;

use crate::{
    ids::RequestId,
    machine::rows::{Key, KeyReader, LoadError},
    requests::newest_first,
    time::Timestamp,
};

/// A position in the newest-first list of requests, whether or not a request is there. It stays valid when requests end
/// or are trimmed.
///
/// Clients see it as a cursor, `NANOS-ID`: the time of creation in nanoseconds, and the id of the request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Display)]
#[display("{}-{}", self.created_at.0.0, self.id)]
pub struct ArchiveCursor {
    created_at: Reverse<Timestamp>,
    id: RequestId,
}

/// The length of a place at the end of an index key.
const KEY_BYTES: usize = 8 + 12;

impl ArchiveCursor {
    /// Before every other place.
    pub(super) const FIRST: Self = Self { created_at: Reverse(Timestamp(u64::MAX)), id: RequestId([0; 12]) };

    pub fn of(created_at: Timestamp, id: RequestId) -> Self {
        Self { created_at: Reverse(created_at), id }
    }

    /// The first place of requests created before a moment; `None` if there can be none.
    pub(super) fn before(moment: Timestamp) -> Option<Self> {
        let newest = moment.0.checked_sub(1)?;
        Some(Self::of(Timestamp(newest), RequestId([0; 12])))
    }

    /// The place directly after this one; `None` after the last.
    pub(super) fn next(self) -> Option<Self> {
        // Increments the id as a big-endian number. After the highest id, the next older moment begins.
        let mut id = self.id;
        for byte in id.0.iter_mut().rev() {
            *byte = byte.wrapping_add(1);
            if *byte != 0 {
                return Some(Self { id, ..self });
            }
        }
        Self::before(self.created_at.0)
    }

    /// The place directly before this one; `None` before the first.
    pub fn previous(self) -> Option<Self> {
        // Decrements the id as a big-endian number. Before the lowest id comes the highest of the next later moment.
        let mut id = self.id;
        for byte in id.0.iter_mut().rev() {
            *byte = byte.wrapping_sub(1);
            if *byte != 0xff {
                return Some(Self { id, ..self });
            }
        }
        let Timestamp(nanos) = self.created_at();
        let later = nanos.checked_add(1)?;
        Some(Self::of(Timestamp(later), RequestId([0xff; 12])))
    }

    /// The nanoseconds by which a request at this place is younger than one at `other`; 0 if it is not.
    pub(super) fn nanos_after(self, other: Self) -> u64 {
        self.created_at().0.saturating_sub(other.created_at().0)
    }

    pub fn id(self) -> RequestId {
        self.id
    }

    /// When a request at this place was created.
    pub fn created_at(self) -> Timestamp {
        self.created_at.0
    }

    /// The key of live requests in the same order.
    pub(crate) fn as_pair(self) -> (Reverse<Timestamp>, RequestId) {
        (self.created_at, self.id)
    }

    /// Its key in the index with this prefix.
    pub(super) fn key(self, prefix: &Key) -> Key {
        newest_first(prefix.clone(), self.created_at.0).fixed(&self.id.0)
    }

    /// Decodes the cursor from the end of an index key. Fails if the key is too short.
    pub(super) fn of_key(key: &[u8]) -> Result<Self, LoadError> {
        // Start one byte early, because `KeyReader` skips the first byte as that of the table.
        let at = key.len().checked_sub(KEY_BYTES + 1).ok_or_else(|| LoadError::unknown_key(key))?;
        let mut parts = KeyReader::new(&key[at..]);
        // The key holds the inverted time, so that newer requests sort first.
        let created_at = Timestamp(!parts.u64()?);
        Ok(Self::of(created_at, RequestId(parts.fixed()?)))
    }
}

/// A string that is not a pagination cursor for lists of requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a place in a list is a whole number, a hyphen and a request id")]
pub struct InvalidPlace;

impl FromStr for ArchiveCursor {
    type Err = InvalidPlace;

    fn from_str(text: &str) -> Result<Self, InvalidPlace> {
        let (nanos, id) = text.split_once('-').ok_or(InvalidPlace)?;
        if nanos.starts_with('+') {
            return Err(InvalidPlace);
        }
        let nanos = nanos.parse().map_err(|_| InvalidPlace)?;
        Ok(Self::of(Timestamp(nanos), id.parse().map_err(|_| InvalidPlace)?))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::machine::rows::Table;

    fn any_place() -> impl Strategy<Value = ArchiveCursor> {
        let nanos = prop_oneof![0..3_u64, any::<u64>()];
        let id = prop_oneof![Just([0; 12]), Just([0xff; 12]), any::<[u8; 12]>()];
        (nanos, id).prop_map(|(nanos, id)| ArchiveCursor::of(Timestamp(nanos), RequestId(id)))
    }

    proptest! {
        #[test]
        fn places_are_ordered_as_their_keys_and_read_as_they_are_shown(left in any_place(), right in any_place()) {
            let prefix = Key::new(Table::ByUser).text("u");
            prop_assert_eq!(left.key(&prefix).cmp(&right.key(&prefix)), left.cmp(&right));
            prop_assert_eq!(ArchiveCursor::of_key(&left.key(&prefix)), Ok(left));
            prop_assert_eq!(left.to_string().parse(), Ok(left));
        }

        #[test]
        fn nothing_is_between_a_place_and_the_next(place in any_place(), other in any_place()) {
            match place.next() {
                Some(next) => {
                    prop_assert!(place < next && !(place < other && other < next));
                    prop_assert_eq!(next.previous(), Some(place));
                }
                None => prop_assert!(other <= place),
            }
            match place.previous() {
                Some(previous) => prop_assert_eq!(previous.next(), Some(place)),
                None => prop_assert_eq!(place, ArchiveCursor::FIRST),
            }
        }
    }

    #[test]
    fn the_first_place_is_first_and_nothing_is_before_the_epoch() {
        assert_eq!(ArchiveCursor::before(Timestamp::ZERO), None);
        assert!(ArchiveCursor::FIRST <= ArchiveCursor::of(Timestamp(u64::MAX), RequestId([0; 12])));
        let before = ArchiveCursor::before(Timestamp(7)).unwrap();
        assert!(ArchiveCursor::of(Timestamp(7), RequestId([0xff; 12])) < before);
        assert!(before <= ArchiveCursor::of(Timestamp(6), RequestId([0; 12])));
    }

    #[test]
    fn texts_without_a_place_are_refused() {
        for text in [
            "",
            "7",
            "-",
            "7-",
            "-9m4e2mr0ui3e8a215n4g",
            "+7-9m4e2mr0ui3e8a215n4g",
            "7-9m4e2mr0ui3e8a215n4",
            "18446744073709551616-9m4e2mr0ui3e8a215n4g",
            "7-9m4e2mr0ui3e8a215n4g-",
            " 7-9m4e2mr0ui3e8a215n4g",
        ] {
            assert_eq!(text.parse::<ArchiveCursor>(), Err(InvalidPlace), "{text:?}");
        }
    }
}
