//! The queries of scripts about specs and requests.

use std::fmt::Write;

use capstan_model::{
    ids::{Incarnation, RequestId, TryNo},
    requests::{
        archive::{self, Filter, Page},
        command::{Expire, TryId},
        job::JobPhase,
        outline::{Outline, Waits},
        request::LiveRequest,
        run::{approval::ApprovalPlace, control::Pause},
    },
    time::Timestamp,
};

use super::{Runner, Transcript, describe::name_of};
use crate::common::memory_rows::MemoryRows;

impl Runner {
    pub(crate) fn list(&self) -> String {
        let mut text = String::new();
        for request in self.specs.request_list() {
            writeln!(text, "{}", request.name).unwrap();
            for arg in request.settable_args() {
                writeln!(text, "  {} {:?}, default {:?}: {:?}", arg.name, arg.kind, arg.default, arg.desc)
                    .unwrap();
            }
        }
        text
    }

    pub(crate) fn describe_due(&self, due: Expire) -> String {
        let request = name_of(due.request);
        match due.try_of {
            None => format!("{request}\n"),
            Some((job, try_no)) => {
                let live = self.replica.state.requests.get(&due.request).unwrap();
                format!("{request} {} try {try_no}\n", live.job(job).unwrap().0.name)
            }
        }
    }

    pub(crate) fn show(&self, request: RequestId) -> Transcript {
        let state = &self.replica.state;
        let Some(detail) = archive::request(state, &MemoryRows(&self.replica.rows), request)? else {
            return Ok("no such request\n".to_owned());
        };
        let summary = &detail.summary;
        let secs = |at: Option<Timestamp>| at.map_or("never".to_owned(), |at| format!("{} s", at.as_secs()));
        let mut text = format!(
            "{} {} of {:?}: {}/{} jobs, created {}, started {}, finished {}, owner {}\n",
            name_of(request),
            summary.state.name(),
            summary.request_type,
            summary.finished_jobs,
            summary.total_jobs,
            secs(Some(summary.created_at)),
            secs(summary.started_at),
            secs(summary.finished_at),
            summary.owner.map_or("none".to_owned(), |owner| format!("{}.{}", owner.node, owner.boot)),
        );
        let live = state.requests.get(&request);
        text += &self.describe_beyond(request)?;
        for (spec, outcome) in detail.created.chain.jobs().iter().zip(&detail.jobs) {
            let phase = live.and_then(|live| live.job(spec.id)).map(|(_, job)| job.phase);
            let waits = match phase {
                Some(JobPhase::Ready) => ", waits for a slot".to_owned(),
                Some(JobPhase::RetryWait { until }) => format!(", waits until {}", secs(Some(until))),
                Some(JobPhase::Awaiting { .. }) => ", waits for a decision".to_owned(),
                Some(JobPhase::Overdue { .. }) => ", is out of time".to_owned(),
                _ => String::new(),
            };
            writeln!(text, "  {} {}, try {}{waits}", spec.name, outcome.state.name(), outcome.try_no)?;
        }
        Ok(text)
    }

    /// One line for each step of a live request, with the reason why it does not run yet.
    pub(crate) fn outline(&self, request: RequestId) -> Transcript {
        let live = self.replica.state.requests.get(&request).ok_or("it is not live")?;
        let outline = Outline::of(live.chain());
        let mut text = String::new();
        for (step, waits) in outline.steps.iter().zip(outline.waits(live)) {
            let reason = match waits {
                None => String::new(),
                Some(Waits::Steps(steps)) => {
                    let names: Vec<&str> = steps.iter().map(|at| &*outline.steps[*at].name).collect();
                    format!(" waits for {}", names.join(", "))
                }
                Some(Waits::Retry { until: Some(until) }) => format!(" waits until {} s", until.as_secs()),
                Some(other) => format!(" waits: {other:?}"),
            };
            writeln!(text, "{}{reason}", step.name)?;
        }
        Ok(text)
    }

    /// Describes the use of features that Spin Cycle lacks. The text is empty if the request uses none.
    pub(crate) fn describe_beyond(&self, request: RequestId) -> Transcript {
        let state = &self.replica.state;
        let beyond = archive::extras(state, &MemoryRows(&self.replica.rows), request)?;
        let mut text = String::new();
        if let Some(deadline) = state.requests.get(&request).and_then(LiveRequest::deadline) {
            writeln!(text, "  out of time at {} s", deadline.as_secs())?;
        }
        if let Some(at) = beyond.control.timed_out_at {
            writeln!(text, "  timed out at {} s", at.as_secs())?;
        }
        if let Some(Pause { by, since }) = &beyond.control.paused {
            writeln!(text, "  paused by {by:?} since {} s", since.as_secs())?;
        }
        if let Some(retry_of) = &beyond.policy.retry_of {
            writeln!(text, "  retry of {}: {} kept", name_of(retry_of.request), retry_of.kept.len())?;
        }
        for retry in beyond.retried_by {
            writeln!(text, "  retried by {}", name_of(retry))?;
        }
        Ok(text)
    }

    pub(crate) fn awaiting(&self, limit: usize) -> String {
        let mut text = String::new();
        let mut after = None::<ApprovalPlace>;
        loop {
            let before = after;
            for (place, live, awaited) in self.replica.state.requests.awaiting_after(before).take(limit) {
                let name = &awaited.spec.name;
                let since = awaited.since.as_secs();
                writeln!(text, "{name} of {}, since {since} s", name_of(live.id())).unwrap();
                after = Some(place);
                assert_eq!(place.to_string().parse(), Ok(place), "a place is read as it is shown");
            }
            if after == before {
                return text;
            }
            text += "--\n";
        }
    }

    pub(crate) fn log(&self, request: RequestId, job: Option<&str>) -> Transcript {
        let rows = MemoryRows(&self.replica.rows);
        let logs = match job {
            Some(job) => {
                archive::newest_job_log(&rows, request, self.job_id(request, job)?)?.into_iter().collect()
            }
            None => archive::job_logs(&rows, request)?,
        };
        let mut text = String::new();
        for log in logs {
            write!(text, "{} try {}", log.name, log.try_no)?;
            if log.sequence_try > TryNo(1) {
                write!(text, " in sequence try {}", log.sequence_try)?;
            }
            write!(text, ": {}, exit {}", log.state.name(), log.exit)?;
            write!(text, ", {} to {} s", log.started_at.as_secs(), log.finished_at.as_secs())?;
            for (what, found) in [("error", &*log.error), ("stdout", &*log.stdout.text())] {
                if !found.is_empty() {
                    write!(text, ", {what} {found:?}")?;
                }
            }
            writeln!(text)?;
        }
        Ok(text)
    }

    pub(crate) fn bound(&self, owner: Incarnation) -> String {
        let state = &self.replica.state;
        let names = state.requests.bound_to(state, owner).map(|live| format!("{}\n", name_of(live.id())));
        let text: String = names.collect();
        if text.is_empty() { "none\n".to_owned() } else { text }
    }

    pub(crate) fn todo(&self, owner: Incarnation) -> String {
        let requests = &self.replica.state.requests;
        let mut text = format!("{} slots taken\n", requests.slots_taken(owner));
        for running in self.replica.state.running_under(owner) {
            let TryId { request, try_no, epoch, .. } = running.id;
            let verb = if running.stop_requested { "stop" } else { "run" };
            writeln!(
                text,
                "{verb} {} of {}, try {try_no}, epoch {epoch}",
                running.spec.name,
                name_of(request)
            )
            .unwrap();
        }
        for wait in requests.retries_under(owner) {
            let spec = requests.get(&wait.id.request).unwrap().job(wait.id.job).unwrap().0;
            let name = &spec.name;
            let request = name_of(wait.id.request);
            writeln!(
                text,
                "wake {name} of {request} at {} s, after try {}",
                wait.until.as_secs(),
                wait.id.try_no
            )
            .unwrap();
        }
        for live in requests.owned_by(owner).filter(|live| live.control.paused.is_none()) {
            for (spec, _) in live.jobs().filter(|(_, job)| job.phase == JobPhase::Ready) {
                writeln!(text, "{} of {} waits for a slot", spec.name, name_of(live.id())).unwrap();
            }
        }
        text
    }

    pub(crate) fn find(&self, filter: &Filter, page: Page) -> Transcript {
        let found = archive::requests(&self.replica.state, &MemoryRows(&self.replica.rows), filter, page)?;
        Ok(found.iter().map(|found| format!("{} {}\n", name_of(found.id), found.state.name())).collect())
    }
}
