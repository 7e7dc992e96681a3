//! Compares the responses to clients of requests with the rows at the end.

use capstan_model::{
    ids::RequestId,
    requests::archive::{self, Filter, Page},
};
use capstan_raft_store::handle::View;

use super::{Asked, Requests, Start, control, listing::Listing};
use crate::oracle::Oracle;

/// Judges all starts, all lists and the remaining rows in the newest view.
pub(crate) fn check(requests: &Requests, oracle: &Oracle, end: &View) {
    super::archive::check(oracle, end);
    if let Err(found) = oracle.with_lifetimes(|lifetimes| lifetimes.check(&list_all(end))) {
        oracle.violated("what is left of requests is what was stored and not trimmed", found);
    }
    for listing in &*requests.listings.borrow() {
        if let Err(found) = oracle.with_lifetimes(|lifetimes| lifetimes.check(listing)) {
            oracle.violated("a list of requests is the state at its index", found);
        }
    }
    control::verdict::check(requests, oracle, end);
    for asked in requests.asked.borrow().iter().filter(|asked| asked.retry_of.is_none()) {
        let stored = oracle.with_lifetimes(|lifetimes| lifetimes.tagged(&asked.tag).to_vec());
        if let Err(found) = check_request_is_stored(asked, &stored) {
            oracle.violated("a request is stored as its client was told, and once", found);
        }
    }
}

/// Checks the ids of the `stored` requests against what the client was told. After a success there must be exactly the
/// returned id, after a rejection none, and after an unknown outcome at most one.
fn check_request_is_stored(asked: &Asked, stored: &[RequestId]) -> Result<(), String> {
    let holds = match (&asked.start, stored) {
        (Start::Done(told), [id]) => *told == id.to_string(),
        (Start::NotDone, []) | (Start::Unknown, [] | [_]) => true,
        _ => false,
    };
    if holds { Ok(()) } else { Err(format!("{stored:?} are stored: {asked:?}")) }
}

/// All requests in a view.
fn list_all(view: &View) -> Listing {
    let all = archive::requests(view.state(), view, &Filter::default(), Page::default());
    let all = all.expect("what nodes store can be read").into_iter();
    let requests = all.map(|summary| (summary.id.to_string(), summary.state.name().to_owned())).collect();
    Listing { index: view.index(), upto: view.index(), requests }
}
