//! Compares the responses to decisions and retries with the rows at the end.

use std::collections::{BTreeMap, BTreeSet};

use capstan_model::{ids::RequestId, requests::archive};
use capstan_raft_store::handle::View;

use super::Decided;
use crate::{
    oracle::Oracle,
    requests::{Requests, Start},
};

/// Judges all decisions and retries in the newest view. Those of deleted requests are gone.
pub(in crate::requests) fn check(requests: &Requests, oracle: &Oracle, end: &View) {
    let is_trimmed = |id: &str| oracle.with_lifetimes(|lifetimes| lifetimes.is_trimmed(id));
    for decided in requests.decided.borrow().iter().filter(|decided| !is_trimmed(&decided.request)) {
        if let Err(found) = check_decision_is_stored(decided, end) {
            oracle.violated("a decision is stored as its client was told, and once", found);
        }
    }

    // Compare the retries that clients asked for with those in the log.
    let stored = oracle.with_lifetimes(|lifetimes| lifetimes.retries().clone());
    let mut starts_by_original = BTreeMap::<&str, Vec<&Start>>::new();
    let all_asked = requests.asked.borrow();
    for asked in all_asked.iter() {
        if let Some(original) = asked.retry_of.as_deref() {
            starts_by_original.entry(original).or_default().push(&asked.start);
        }
    }
    for (original, starts) in starts_by_original {
        let original: RequestId = original.parse().expect("clients were told ids");
        let stored = stored.get(&original).map_or(&[][..], Vec::as_slice);
        if let Err(found) = check_retries_are_stored(&starts, stored) {
            let found = format!("of {original}: {found}");
            oracle.violated("a retry is stored as its client was told, and once", found);
        }
    }

    // Each remaining request must name exactly its remaining retries.
    for (original, stored) in stored.iter().filter(|(original, _)| !is_trimmed(&original.to_string())) {
        let extras = archive::extras(end.state(), end, *original).expect("what nodes store can be read");
        let retried_by = extras.retried_by;
        let remaining_retries = stored.iter().filter(|id| !is_trimmed(&id.to_string()));
        if retried_by.iter().collect::<BTreeSet<_>>() != remaining_retries.collect() {
            let found = format!("{original} is gone on with by {stored:?}, and says {retried_by:?}");
            oracle.violated("a request names those that go on with it", found);
        }
    }
}

/// Checks that a successful decision is stored once, a refused one never, and one with an unknown outcome at most
/// once. Its unique comment identifies it.
fn check_decision_is_stored(decided: &Decided, end: &View) -> Result<(), String> {
    let id = decided.request.parse().expect("clients were told ids");
    let stored = archive::extras(end.state(), end, id).expect("what nodes store can be read").decisions;
    let with_same_comment: Vec<_> =
        stored.iter().filter(|(.., decision)| *decision.comment == *decided.comment).collect();
    let has_same_fields = with_same_comment.iter().all(|(job, try_no, decision)| {
        let is_of_named_try = decided.try_no.is_none_or(|named| named == try_no.0);
        is_of_named_try && job.to_string() == decided.job && decision.approved == decided.approved
    });
    let holds = match (decided.is_done, with_same_comment.len()) {
        (Some(true), 1) | (Some(false), 0) | (None, 0 | 1) => has_same_fields,
        _ => false,
    };
    if holds { Ok(()) } else { Err(format!("{with_same_comment:?} are stored: {decided:?}")) }
}

/// Checks that each acknowledged retry is stored under an id of its own. Only calls with an unknown outcome may have
/// stored more.
fn check_retries_are_stored(starts: &[&Start], stored: &[RequestId]) -> Result<(), String> {
    let done: BTreeSet<&str> = starts
        .iter()
        .filter_map(|start| match start {
            Start::Done(id) => Some(id.as_str()),
            Start::NotDone | Start::Unknown => None,
        })
        .collect();
    let unknown = starts.iter().filter(|start| ***start == Start::Unknown).count();
    let ids: BTreeSet<String> = stored.iter().map(ToString::to_string).collect();
    let acknowledged = starts.iter().filter(|start| matches!(start, Start::Done(_))).count();
    let are_all_stored = done.iter().all(|id| ids.contains(*id));
    let are_ids_distinct = done.len() == acknowledged;
    if are_all_stored && are_ids_distinct && ids.len() <= acknowledged + unknown {
        Ok(())
    } else {
        Err(format!("{stored:?} are stored: {starts:?}"))
    }
}
