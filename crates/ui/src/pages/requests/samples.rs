//! Requests for tests, and the comparison of pages with files.

use std::io::Write;

use capstan_types::spin_cycle::{Request, State, UtcTime};
use goldenfile::Mint;

use super::{FailedJob, JobCounts, ListedRequest, RequestFailure};
use crate::page::Page;

/// A name that must stay text.
pub(crate) const ODD: &str = "</a><script>alert(1)</script>\" onfocus=\"x";

/// This many seconds after 02:00.
pub(crate) fn at(seconds: u64) -> UtcTime {
    let start = UtcTime::parse("2026-11-21T02:00:00Z").unwrap().unix_nanos();
    UtcTime::from_unix_nanos(u64::try_from(start).unwrap() + seconds * 1_000_000_000)
}

/// A request with six jobs. The higher its number, the older it is, and the longer it took.
pub(crate) fn listed(number: u8, state: State) -> ListedRequest {
    let created = 1_000 - 10 * u64::from(number);
    let is_over = state.is_final();
    let request = Request {
        id: format!("dc05ckj8di16o61bq7{number:02}"),
        kind: "stop-host".to_owned(),
        state,
        user: "ann".to_owned(),
        args: Vec::new(),
        created_at: at(created),
        started_at: (state != State::Pending).then(|| at(created)),
        finished_at: is_over.then(|| at(created + 5 * u64::from(number) + 1)),
        job_chain: None,
        total_jobs: 18,
        finished_jobs: 12,
        jr_url: String::new(),
        title: None,
    };
    let has_failed = state == State::Fail;
    let complete = match state {
        State::Pending => 0,
        State::Complete => 6,
        _ => 4,
    };
    let failed = u32::from(has_failed);
    let running = u32::from(state == State::Running);
    ListedRequest {
        request,
        args: format!("host=db{number}"),
        jobs: JobCounts { total: 6, complete, failed, running },
        is_paused: false,
        is_queued: false,
        needs_approval: false,
        failure: has_failed.then(failure),
    }
}

fn failure() -> RequestFailure {
    RequestFailure {
        job: Some(FailedJob {
            id: "izp2".to_owned(),
            name: "start-agent".to_owned(),
            element: "web-03".to_owned(),
            try_no: 4,
        }),
        reason: "exit status 1".to_owned(),
        output: "waiting for agentd\ncannot listen on 0.0.0.0:7070".to_owned(),
        deploy: None,
    }
}

/// A request all of whose strings are [`ODD`].
pub(crate) fn odd(number: u8) -> ListedRequest {
    let mut odd = listed(number, State::Fail);
    let text = || ODD.to_owned();
    odd.request.kind = text();
    odd.request.user = text();
    odd.args = text();
    let job = FailedJob { id: "aB3x".to_owned(), name: text(), element: text(), try_no: 1 };
    odd.failure = Some(RequestFailure { job: Some(job), reason: text(), output: text(), deploy: None });
    odd
}

/// Compares a page with its file. Each element has a line of its own there.
pub(crate) fn compare(page: &Page, file: &str) {
    let shown = page.content().into_string().replace("><", ">\n<");
    assert!(!shown.contains("<script") && !shown.contains("style="), "{shown}");
    let mut files = Mint::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden"));
    let mut golden = files.new_goldenfile(file).unwrap();
    writeln!(golden, "{shown}").unwrap();
}
