//! The index rows of a finished request. Finds read them, and a trim removes them.
//!
//! Every key ends with the time of creation, inverted, and the id, except in `Table::ByEnd`. So each index
//! is sorted newest first, and several can be merged without reading other rows. Every row begins with the
//! request's [`Fingerprint`]. Only the oldest rows are empty, so their requests may match any filter.

use std::{collections::BTreeSet, sync::Arc};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3;

use super::{Fingerprint, command::RequestArg, request::RequestState};
use crate::{
    ids::RequestId,
    machine::rows::{Key, RowSink, Table},
    time::Timestamp,
};

/// Args of a request that have an index row each. Further args are read from the request's own row.
pub const ARGS_INDEXED_MAX: usize = 32;
/// The index row of an arg has its name and value up to this length together, and their hash beyond.
pub const ARG_TEXT_BYTES_MAX: usize = 64;

/// The values in the index rows of a finished request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexValues {
    pub id: RequestId,
    /// The name of its spec.
    pub request_type: Arc<str>,
    /// The caller that created it.
    pub user: Arc<str>,
    pub state: RequestState,
    pub created_at: Timestamp,
    pub finished_at: Timestamp,
    /// The args by which it is found.
    pub args: BTreeSet<ArgTerm>,
}

/// An arg by which requests are found.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ArgTerm {
    Text(Arc<str>, Arc<str>),
    /// The hash of a name and a value that are too long for a key.
    Hash(u128),
    /// All args of a request after the first [`ARGS_INDEXED_MAX`].
    More,
}

/// An index of finished requests: newest first among those that share a value.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Index<'a> {
    /// All requests.
    Creation,
    Type(&'a str),
    /// Case does not matter.
    User(&'a str),
    State(RequestState),
    /// Requests with a similar duration, see [`length_class`]; the rows also have the time of the end.
    Length(u8),
    Arg(&'a ArgTerm),
}

impl Index<'_> {
    /// The start of its keys.
    pub(crate) fn prefix(self) -> Key {
        match self {
            Self::Creation => Key::new(Table::ByCreation),
            Self::Type(request_type) => Key::new(Table::ByType).text(request_type),
            Self::User(user) => Key::new(Table::ByUser).text(&user.to_lowercase()),
            Self::State(state) => Key::new(Table::ByState).u8(state.number()),
            Self::Length(class) => Key::new(Table::ByLength).u8(class),
            Self::Arg(ArgTerm::Text(name, value)) => Key::new(Table::ByArg).u8(0).text(name).text(value),
            Self::Arg(ArgTerm::Hash(hash)) => Key::new(Table::ByArg).u8(1).fixed(&hash.to_be_bytes()),
            Self::Arg(ArgTerm::More) => Key::new(Table::ByArg).u8(2),
        }
    }
}

impl ArgTerm {
    pub(crate) fn of(name: &str, value: &str) -> Self {
        if name.len() + value.len() <= ARG_TEXT_BYTES_MAX {
            Self::Text(name.into(), value.into())
        } else {
            Self::Hash(xxh3::xxh3_128_with_seed(value.as_bytes(), xxh3::xxh3_64(name.as_bytes())))
        }
    }

    /// The terms for the args that a caller gave as strings.
    pub(crate) fn all_of(args: &[RequestArg]) -> BTreeSet<Self> {
        let given = args.iter().filter(|arg| arg.given);
        let mut texts = given.filter_map(|arg| arg.value.to_text().map(|value| (&arg.name, value)));
        let mut terms: BTreeSet<Self> =
            texts.by_ref().take(ARGS_INDEXED_MAX).map(|(name, value)| Self::of(name, &value)).collect();
        if texts.next().is_some() {
            terms.insert(Self::More);
        }
        terms
    }
}

impl IndexValues {
    /// The number of its index rows.
    pub(crate) fn rows(&self) -> usize {
        5 + self.args.len()
    }

    /// Writes one row for each index. Each has the request's fingerprint, and that of the duration index also the
    /// time of its end.
    pub(super) fn write(&self, sink: &mut RowSink) {
        let fingerprint = Fingerprint::of(self.state, &self.request_type, &self.user);
        for index in self.indexes() {
            if matches!(index, Index::State(_)) && mutant!("archive-index-missed") {
                continue;
            }
            let key = self.key(index);
            match index {
                Index::Length(_) => sink.archive(&key, &(fingerprint, self.finished_at)),
                _ => sink.archive(&key, &fingerprint),
            }
        }
    }

    pub(crate) fn remove(&self, sink: &mut RowSink) {
        for index in self.indexes() {
            if matches!(index, Index::User(_)) && mutant!("trimmed-index-left") {
                continue;
            }
            sink.remove_archived(&self.key(index));
        }
    }

    fn key(&self, index: Index<'_>) -> Key {
        newest_first(index.prefix(), self.created_at).fixed(&self.id.0)
    }

    fn indexes(&self) -> impl Iterator<Item = Index<'_>> {
        let fixed = [
            Index::Creation,
            Index::Type(&self.request_type),
            Index::User(&self.user),
            Index::State(self.state),
            Index::Length(length_class(self.created_at, self.finished_at)),
        ];
        fixed.into_iter().chain(self.args.iter().map(Index::Arg))
    }
}

pub(crate) const LENGTH_CLASSES: u8 = 19;

/// Returns the duration class of a request. A request of class `n` took less than 4ⁿ seconds.
///
/// A search for the requests that ended after some moment scans each class only back to 4ⁿ seconds before that
/// moment. So it reads at most a few times as many rows as needed, whether requests take milliseconds or months.
pub(crate) fn length_class(created_at: Timestamp, finished_at: Timestamp) -> u8 {
    let secs = finished_at.since(created_at).as_secs();
    let bits = u64::BITS - secs.leading_zeros();
    u8::try_from(bits.div_ceil(2)).expect("a number of bits is small")
}

/// Appends a time to an index key so that later times come first.
pub(crate) fn newest_first(prefix: Key, at: Timestamp) -> Key {
    prefix.u64(!at.0)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_request_of_a_class_took_less_than_its_power_of_four() {
        let start = Timestamp(5);
        for (secs, class) in [(0, 0), (1, 1), (3, 1), (4, 2), (15, 2), (16, 3), (86_400, 9)] {
            let took = Duration::from_secs(secs);
            assert_eq!(length_class(start, start.after(took)), class, "{secs} s");
            assert!(secs < 4_u64.pow(class.into()));
        }
        assert_eq!(length_class(start, Timestamp::ZERO), 0, "an end before the start is no length");
        let longest = length_class(Timestamp::ZERO, Timestamp(u64::MAX));
        assert_eq!(longest + 1, LENGTH_CLASSES);
    }

    #[test]
    fn a_long_arg_is_hashed_with_its_name() {
        let fits = "v".repeat(ARG_TEXT_BYTES_MAX - 1);
        assert!(matches!(ArgTerm::of("n", &fits), ArgTerm::Text(..)));
        let long = "v".repeat(ARG_TEXT_BYTES_MAX);
        let one = ArgTerm::of("n", &long);
        let other = ArgTerm::of("m", &long);
        assert!(matches!((&one, &other), (ArgTerm::Hash(_), ArgTerm::Hash(_))));
        assert_ne!(one, other);
    }
}
