//! Checks the rows of finished requests: every list has them, and every try has its log.

use std::collections::BTreeSet;

use capstan_model::{
    ids::RequestId,
    machine::rows::LoadError,
    requests::{
        archive::{self, Filter, JobLog, Page},
        job::{JobState, is_noop},
        request::RequestState,
        view::RequestSummary,
    },
};
use capstan_raft_store::handle::View;

use crate::oracle::Oracle;

/// Judges the archive in the newest view.
pub(crate) fn check(oracle: &Oracle, end: &View) {
    let all = list(end, Filter::default());
    for found in missing_in_lists(end, &all) {
        oracle.violated("every list has each request that belongs into it", found);
    }
    for summary in all.iter().filter(|summary| summary.state.is_end()) {
        if let Some(found) = wrong_logs(end, summary.id).expect("what nodes store can be read") {
            oracle.violated("each try of a finished request has its log", found);
        }
    }
}

fn list(view: &View, filter: Filter) -> Vec<RequestSummary> {
    archive::requests(view.state(), view, &filter, Page::default()).expect("what nodes store can be read")
}

/// Compares the list of all requests with the lists that are filtered by state and by type. Returns a description of
/// each difference.
fn missing_in_lists(view: &View, all: &[RequestSummary]) -> Vec<String> {
    let ids = |summaries: &mut dyn Iterator<Item = &RequestSummary>| -> BTreeSet<RequestId> {
        summaries.map(|summary| summary.id).collect()
    };
    let mut differences = Vec::new();
    let mut compare = |list_name: String, filter: Filter, belongs: &dyn Fn(&RequestSummary) -> bool| {
        let listed = ids(&mut list(view, filter).iter());
        let expected = ids(&mut all.iter().filter(|summary| belongs(summary)));
        if listed != expected {
            let differing_ids: Vec<_> = listed.symmetric_difference(&expected).collect();
            differences.push(format!("the list of {list_name} and that of all differ in {differing_ids:?}"));
        }
    };

    for state in RequestState::ALL {
        let filter = Filter { states: vec![state], ..Filter::default() };
        compare(format!("{state:?}"), filter, &|summary| summary.state == state);
    }
    let kinds: BTreeSet<&str> = all.iter().map(|summary| &*summary.request_type).collect();
    for kind in kinds {
        let filter = Filter { request_type: Some(kind.to_owned()), ..Filter::default() };
        compare(kind.to_owned(), filter, &|summary| &*summary.request_type == kind);
    }
    differences
}

/// Describes what is wrong with the logs of a request, or returns `None`. They must have all tries, numbered from one.
fn wrong_logs(view: &View, id: RequestId) -> Result<Option<String>, LoadError> {
    let Some(detail) = archive::request(view.state(), view, id)? else {
        return Ok(Some(format!("request {id} is listed and not there")));
    };
    let logs = archive::job_logs(view, id)?;
    for (spec, job) in detail.created.chain.jobs().iter().zip(&detail.jobs) {
        let logged: Vec<u32> = logs.iter().filter(|log| log.job == spec.id).map(|log| log.try_no.0).collect();
        if logged != (1..=job.try_no.0).collect::<Vec<u32>>() {
            let found = format!("request {id}: {} was tried {} times", spec.name, job.try_no.0);
            return Ok(Some(format!("{found}, and has logs of {logged:?}")));
        }
    }
    wrong_tries(view, id, &logs)
}

/// Describes how the list of tries differs from their logs, or returns `None` if they agree.
fn wrong_tries(view: &View, id: RequestId, logs: &[JobLog]) -> Result<Option<String>, LoadError> {
    // The list of tries leaves out no-op jobs that have completed.
    let is_listed = |log: &&JobLog| !is_noop(&log.job_type) || log.state != JobState::Complete;
    let logged: Vec<_> =
        logs.iter().filter(is_listed).map(|log| (log.job, log.try_no, log.state, log.exit)).collect();
    let tries = archive::tries(view.state(), view, id)?.unwrap_or_default();
    let mut listed: Vec<_> =
        tries.iter().map(|tried| (tried.job, tried.try_no, tried.state, tried.exit)).collect();
    listed.sort();
    if listed == logged {
        return Ok(None);
    }
    Ok(Some(format!("request {id}: its list of tries is {listed:?}, and its logs are {logged:?}")))
}
