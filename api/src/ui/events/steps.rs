//! The jobs of events as the authors of their requests wrote them: named with their elements, and without the
//! `noop`s that the builder adds around others.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use capstan_model::{
    history::{JobNews, PublicEvent},
    ids::{JobId, RequestId},
    requests::{
        archive,
        command::CreateRequest,
        outline::{Outline, StepKind},
    },
};
use capstan_raft_store::handle::View;
use capstan_types::cluster::PastEvent;
use serde_json::Value;

use crate::ui::listed;

/// A cache of the steps of requests, with which the web UI names the jobs in events. Each request is read once.
pub(super) struct Steps<'a> {
    view: &'a View,
    /// `None` for a request that cannot be read.
    requests: RefCell<BTreeMap<RequestId, Option<AuthoredRequest>>>,
}

/// A request as its author wrote it.
struct AuthoredRequest {
    created: Arc<CreateRequest>,
    outline: Outline,
    jobs: BTreeSet<JobId>,
}

impl<'a> Steps<'a> {
    pub(super) fn new(view: &'a View) -> Self {
        Self { view, requests: RefCell::default() }
    }

    /// Whether to show an event. Only events of jobs that the builder added are left out.
    pub(super) fn should_show(&self, event: &PublicEvent) -> bool {
        let PublicEvent::Job(JobNews::Ended { job, .. }) = event else { return true };
        // Only a job with such a name can be one that the builder added. Others need no scan of the job chain.
        if !job.name.ends_with("_begin") && !job.name.ends_with("_end") {
            return true;
        }
        // If the request cannot be read, show the event.
        self.inspect(job.request, |authored| authored.jobs.contains(&job.job)).unwrap_or(true)
    }

    /// Extends the job name in each job event by the list element that the job runs for, as in `start-agent for
    /// web-03`.
    pub(super) fn name_elements(&self, events: &mut [PastEvent]) {
        for event in events.iter_mut().filter(|event| event.event.starts_with("job_")) {
            let Some(element) = self.element(&event.data).filter(|element| !element.is_empty()) else {
                continue;
            };
            if let Some(Value::String(name)) = event.data.get_mut("name") {
                name.extend([" for ", &*element]);
            }
        }
    }

    /// Returns the list elements that the job of an event runs for, joined by commas. The string is empty if the job
    /// was not expanded from a list. Returns `None` if the job cannot be found.
    fn element(&self, data: &Value) -> Option<String> {
        let request = data.get("request_id")?.as_str()?.parse::<RequestId>().ok()?;
        let job = data.get("id")?.as_str()?.parse::<JobId>().ok()?;
        let element = |written: &AuthoredRequest| {
            let place = written.created.chain.place(job)?;
            Some(listed::element(&written.outline, place))
        };
        self.inspect(request, element)?
    }

    /// Calls `extract` on a request, which is read on first use and then cached. Returns `None` if it cannot be read.
    fn inspect<T>(&self, request: RequestId, extract: impl FnOnce(&AuthoredRequest) -> T) -> Option<T> {
        let mut cache = self.requests.borrow_mut();
        let authored = cache.entry(request).or_insert_with(|| self.read(request));
        authored.as_ref().map(extract)
    }

    fn read(&self, request: RequestId) -> Option<AuthoredRequest> {
        let created = match self.view.state().requests.get(&request) {
            Some(live) => Arc::clone(&live.created),
            None => archive::finished_request(self.view, request).ok().flatten()?.created,
        };
        let outline = Outline::of(&created.chain);
        let written = outline.steps.iter().filter(|step| step.kind == StepKind::Job);
        let jobs = written.map(|step| created.chain.job(step.first).id).collect();
        Some(AuthoredRequest { created, outline, jobs })
    }
}
