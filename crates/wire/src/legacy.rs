//! Reads facts out of the messages of Capstan 0.3.0 and 0.4.0, where a row, a response or a protocol has no field for them.
//!
//! The strings here are frozen. Apply calls [`placement_error`], so another result would make replicas differ.

pub mod copied;
pub mod output;

use crate::spin_cycle::JobLogEntry;

use crate::cluster::{PlacementError, PlacementErrorKind, UpdateFailure};

/// Reads a `placement_error`.
pub fn placement_error(message: &str) -> PlacementError {
    let kind = match message {
        _ if message.starts_with("insufficient resources") => PlacementErrorKind::Resources,
        _ if message.starts_with("found no compatible cell: no machine") => PlacementErrorKind::Labels,
        _ => PlacementErrorKind::Other,
    };
    let names = message.strip_prefix("insufficient resources: ").into_iter().flat_map(|all| all.split(", "));
    PlacementError::new(kind, names.map(str::to_owned).collect())
}

/// Parses the message about why an update has failed or waits. Returns `None` if it names no instance.
pub(crate) fn update_failure(reason: &str, guid: &str) -> Option<UpdateFailure> {
    // Only a reason that begins with `no cell` is about placement. A lack of resources is rewritten into the form
    // that `placement_error` reads.
    let placement = if let Some(rest) = reason.strip_prefix("no cell has enough ") {
        Some(placement_error(&format!("insufficient resources: {}", rest.split(" for ").next()?)))
    } else {
        let error = reason.split_once(": ").map_or("", |(_, error)| error);
        reason.starts_with("no cell ").then(|| placement_error(error))
    };
    let has_old_copy = reason.contains(" beside its old copy");
    Some(UpdateFailure::new(index(reason, guid)?, placement, has_old_copy))
}

/// Reads the index of the instance that a reason names, as `GUID/4` or `index 4`.
pub(crate) fn index(reason: &str, guid: &str) -> Option<u32> {
    let (_, rest) = reason.split_once(&format!("{guid}/")).or_else(|| reason.split_once("index "))?;
    rest.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
}

/// The node that lacks the key of a secret, according to a `crash_reason`.
pub fn node_without_key(reason: &str) -> Option<u64> {
    let (node, _) = reason.strip_prefix("cannot be placed on node ")?.split_once(':')?;
    node.parse().ok()
}

/// The words of an audit record's description, each with whether it is the id of a request.
pub fn audit_words(what: &str) -> impl Iterator<Item = (&str, bool)> {
    let is_id = |word: &str| word.len() == 20 && word.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'v'));
    let previous = std::iter::once("").chain(what.split(' '));
    what.split(' ').zip(previous).map(move |(word, previous)| (word, previous == "request" && is_id(word)))
}

/// Whether this is the error of a try that was lost with its node.
pub fn is_lost_try(error: &str) -> bool {
    error.starts_with("node ") && error.contains(" was lost while the job ran")
}

/// Whether the try of a group only repeats the result of the try `inner`: it has the same state, and its error quotes
/// that of `inner`. Only the first 100 characters of a long error have to match.
pub fn quotes_try(group: &JobLogEntry, inner: &JobLogEntry) -> bool {
    let is_quoted = match inner.error.char_indices().nth(100) {
        Some((end, _)) => group.error.contains(&inner.error[..end]),
        None => group.error.ends_with(&inner.error),
    };
    inner.state == group.state && is_quoted
}

/// Whether a response refuses plain HTTP. It is plain text, because the node has not read the request.
pub fn demands_https(body: &str) -> bool {
    body.contains("; use https://")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reasons_of_old_updates_have_causes() {
        use PlacementErrorKind::{Labels, Other, Resources};
        let unplaced = |kind, lacking: &[&str], has_old_copy| {
            let error = PlacementError::new(kind, lacking.iter().map(ToString::to_string).collect());
            Some(UpdateFailure::new(4, Some(error), has_old_copy))
        };
        let cases = [
            (
                "no cell has enough disk, memory for web/4 beside its old copy",
                unplaced(Resources, &["disk", "memory"], true),
            ),
            ("no cell takes web/4: insufficient resources", unplaced(Resources, &[], false)),
            (
                "no cell takes web/4: found no compatible cell: no machine matches a=b",
                unplaced(Labels, &[], false),
            ),
            ("no cell takes web/4: pinned to cell-2, which is down", unplaced(Other, &[], false)),
            (
                "web/4 crashed once with version 8 (died beside its old copy)",
                Some(UpdateFailure::new(4, None, false)),
            ),
            ("no further instance became healthy", None),
        ];
        for (reason, expected) in cases {
            assert_eq!(update_failure(reason, "web"), expected, "{reason}");
        }
    }
}
