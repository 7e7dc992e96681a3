//! Lists of finished requests from index rows: one index, the union of several, or their intersection.
//!
//! All are in the order of lists, and callers choose where to start. An intersection jumps: it seeks in each
//! list from the farthest place that any other has reached. A list without a match in one page of rows
//! returns the end of that page, and the others jump there. So the list with the fewest rows around the
//! current place sets the pace, and most rows of the others are never read.

use super::{index_list::IndexList, place::ArchiveCursor};
use crate::machine::rows::LoadError;

/// The result of a search for the first request at or after a place.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SeekResult {
    Candidate(Candidate),
    /// There is none before this place, which is after the given one. Another call continues from there.
    NotBefore(ArchiveCursor),
    Nothing,
}

/// A request that may belong to the list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Candidate {
    pub(super) place: ArchiveCursor,
    /// Whether it does for sure. Otherwise its own row decides.
    pub(super) is_certain: bool,
}

/// A list of finished requests in the order of lists.
pub(super) enum SortedList<'a> {
    /// One index.
    Index(Box<IndexList<'a>>),
    /// The union.
    Any(Vec<Self>),
    /// The intersection; at least one list.
    All(Vec<Self>),
}

impl SortedList<'_> {
    /// Seeks the first request at or after `from`. Reads at most one page of each index, so the result may only be a
    /// lower bound. `from` must not move backwards between calls.
    pub(super) fn seek(&mut self, from: ArchiveCursor) -> Result<SeekResult, LoadError> {
        match self {
            Self::Index(list) => list.seek(from),
            Self::Any(lists) => seek_any(lists, from),
            Self::All(lists) => seek_all(lists, from),
        }
    }
}

/// Seeks in a union. The earliest candidate wins, unless another list has not been read that far.
fn seek_any(lists: &mut [SortedList<'_>], from: ArchiveCursor) -> Result<SeekResult, LoadError> {
    let mut first: Option<Candidate> = None;
    let mut not_before: Option<ArchiveCursor> = None;
    for list in lists {
        match list.seek(from)? {
            SeekResult::Nothing => {}
            SeekResult::NotBefore(place) => {
                not_before = Some(not_before.map_or(place, |other| other.min(place)));
            }
            SeekResult::Candidate(candidate) => match &mut first {
                Some(first) if first.place < candidate.place => {}
                Some(first) if first.place == candidate.place => first.is_certain |= candidate.is_certain,
                _ => first = Some(candidate),
            },
        }
    }
    Ok(match (first, not_before) {
        (Some(candidate), Some(place)) if place <= candidate.place => SeekResult::NotBefore(place),
        (Some(candidate), _) => SeekResult::Candidate(candidate),
        (None, Some(place)) => SeekResult::NotBefore(place),
        (None, None) => SeekResult::Nothing,
    })
}

/// Seeks in an intersection. Seeks each list once, from the furthest place that the lists before it have reached. The
/// result is a candidate only if all lists contain it, and otherwise a lower bound for the next call.
fn seek_all(lists: &mut [SortedList<'_>], from: ArchiveCursor) -> Result<SeekResult, LoadError> {
    let mut common = Candidate { place: from, is_certain: true };
    // The number of consecutive lists that contain `common`.
    let mut agreed = 0;
    for list in &mut *lists {
        match list.seek(common.place)? {
            SeekResult::Nothing => return Ok(SeekResult::Nothing),
            SeekResult::NotBefore(place) => {
                common = Candidate { place, is_certain: true };
                agreed = 0;
            }
            SeekResult::Candidate(next) if next.place > common.place => {
                common = next;
                agreed = 1;
            }
            SeekResult::Candidate(same) => {
                common.is_certain &= same.is_certain;
                agreed += 1;
            }
        }
    }
    let all_agree = agreed == lists.len();
    Ok(if all_agree { SeekResult::Candidate(common) } else { SeekResult::NotBefore(common.place) })
}
