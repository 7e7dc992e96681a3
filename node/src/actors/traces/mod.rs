//! Sends a trace of each finished request to a collector, over OTLP.
//!
//! A request is a trace, and each of its tries is a span. The node that owned the request last builds them
//! from its rows once it has finished. So a running request has no trace data, and a takeover leaves no gap.
//! If that node dies before, the trace is missing.
//!
//! The exporter is a cursor over the events of the cluster, and has no queue. While the collector does not
//! respond, the cursor stays in its place.
//!
//! * `ids`: the ids of traces and spans. `spans`: their form.

pub(crate) mod ids;
mod spans;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use capstan_api::metrics::Metric;
use capstan_model::{
    history::{PublicEvent, RecordedEvent, RequestNews, events_from},
    ids::{NodeId, RequestId},
    machine::{rows::LoadError, state::State},
    requests::{
        archive,
        request::{LiveRequest, RequestState},
    },
};
use capstan_raft_store::handle::{ClusterHandle, View};
use metrics::Counter;
use serde_json::Value;
use tokio::{task::spawn_blocking, time::sleep};
use tracing::warn;

use super::collector::{Collector, ExportOutcome, Signal};

const SPANS: Metric = Metric::counter(
    "capstan_trace_spans_total",
    &["outcome"],
    "Spans of finished requests that the collector took, or refused: sent, refused",
);
pub(crate) const METRICS: &[Metric] = &[SPANS];

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The longest pause while the collector does not respond.
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// The most events of one step.
const EVENTS_MAX: usize = 256;
/// The most spans of one call: less than a mebibyte, usually.
const SPANS_MAX: usize = 1_000;

/// Sends traces to the collector at this address for as long as the node runs.
pub(crate) async fn export(cluster: ClusterHandle, collector: String) {
    let sent = SPANS.as_counter(&["sent"]);
    let refused = SPANS.as_counter(&["refused"]);
    let collector = Collector::new(&collector, Signal::Traces);
    let cursor = EventCursor::after_all(cluster.view().state(), cluster.node_id());
    let mut exporter = Exporter { cluster, collector, cursor, sent, refused };
    loop {
        sleep(POLL_INTERVAL).await;
        if let Err(reason) = exporter.catch_up().await {
            warn!(reason, "cannot read finished requests for traces: trying again");
            sleep(PAUSE_MAX).await;
        }
    }
}

struct Exporter {
    cluster: ClusterHandle,
    collector: Collector,
    cursor: EventCursor,
    sent: Counter,
    refused: Counter,
}

/// A place in the events of the cluster.
#[derive(Debug, Clone, PartialEq)]
struct EventCursor {
    /// The number of the next event.
    next: u64,
    /// The requests that this node owned last, as of that event.
    owned: Arc<BTreeSet<RequestId>>,
}

impl Exporter {
    /// Sends the traces of all requests that have finished by now. After an error, the next call begins with
    /// those that were not sent.
    async fn catch_up(&mut self) -> Result<(), String> {
        let me = self.cluster.node_id();
        loop {
            let view = self.cluster.view();
            let history = view.state().history;
            if self.cursor.next < history.first() {
                warn!("some requests have no trace: the cluster has deleted their events");
                self.cursor = EventCursor::after_all(view.state(), me);
            }
            if self.cursor.next >= history.next() {
                return Ok(());
            }
            let cursor = self.cursor.clone();
            let read = spawn_blocking(move || read_spans(&view, cursor, me)).await;
            let read = read.map_err(|join_error| join_error.to_string())?;
            let (next_cursor, spans) = read.map_err(|load_error| load_error.to_string())?;
            for batch in spans.chunks(SPANS_MAX) {
                self.send(batch).await;
            }
            self.cursor = next_cursor;
        }
    }

    /// Retries with exponential backoff until the collector has taken or refused the spans.
    async fn send(&self, spans: &[Value]) {
        let url = self.collector.url();
        let count = spans.len() as u64;
        let mut pause = POLL_INTERVAL;
        loop {
            let body = spans::body(self.cluster.node_id(), spans).into_bytes();
            match self.collector.post(body, count, &[]).await {
                ExportOutcome::Final { refused, message } => {
                    if refused > 0 {
                        warn!(
                            url,
                            reason = message,
                            spans = refused,
                            "the collector refused spans: they are lost"
                        );
                    } else if !message.is_empty() {
                        warn!(url, warning = message, "the collector took the spans with a warning");
                    }
                    self.sent.increment(count - refused);
                    return self.refused.increment(refused);
                }
                ExportOutcome::Retry { reason, after } => {
                    let is_first_failure = pause == POLL_INTERVAL;
                    if is_first_failure {
                        warn!(url, reason, "cannot send traces: trying again");
                    }
                    pause = (pause * 2).min(PAUSE_MAX);
                    sleep(pause.max(after)).await;
                }
            }
        }
    }
}

/// Reads the next events, and makes the spans of the requests that finished under this node.
fn read_spans(
    view: &View,
    mut cursor: EventCursor,
    me: NodeId,
) -> Result<(EventCursor, Vec<Value>), LoadError> {
    let events = events_from(view, cursor.next, EVENTS_MAX)?;
    let mut new_spans = Vec::new();
    for request in cursor.advance(&events, me) {
        // The cluster may have deleted it since.
        let Some(finished) = archive::finished_request(view, request)? else { continue };
        let parent = finished.created.trace_parent;
        new_spans.push(spans::of_request(&finished.summary, parent));
        let logs = archive::job_logs(view, request)?;
        new_spans.extend(logs.iter().map(|log| spans::of_try(&finished.summary, log, parent)));
    }
    Ok((cursor, new_spans))
}

impl EventCursor {
    /// Returns a cursor positioned after the newest event, with the running requests that the node `me` owns.
    fn after_all(state: &State, me: NodeId) -> Self {
        let running = state.requests.in_state(RequestState::Running);
        let is_mine = |live: &&LiveRequest| live.progress.owner.is_some_and(|owner| owner.node == me);
        let owned = running.filter(is_mine).map(LiveRequest::id).collect();
        Self { next: state.history.next(), owned: Arc::new(owned) }
    }

    /// Advances the cursor past these events, and tracks which requests the node `me` owns. Returns the requests that
    /// have finished while it was their owner.
    fn advance(&mut self, events: &[RecordedEvent], me: NodeId) -> Vec<RequestId> {
        let mut finished = Vec::new();
        for recorded in events {
            self.next = recorded.number + 1;
            match &recorded.event {
                PublicEvent::Request(RequestNews::Owned { request, owner }) if *owner == me => {
                    Arc::make_mut(&mut self.owned).insert(*request);
                }
                PublicEvent::Request(RequestNews::Owned { request, .. }) => {
                    self.forget(request);
                }
                PublicEvent::Request(RequestNews::Ended { request, .. }) => {
                    let was_owned = self.forget(request);
                    if was_owned {
                        finished.push(*request);
                    }
                }
                _ => {}
            }
        }
        finished
    }

    /// Removes a request from the owned ones. Returns whether it was among them. The first check avoids a needless copy
    /// of the shared set.
    fn forget(&mut self, request: &RequestId) -> bool {
        self.owned.contains(request) && Arc::make_mut(&mut self.owned).remove(request)
    }
}

#[cfg(test)]
mod tests {
    use capstan_model::{history::EventId, time::Timestamp};

    use super::*;

    #[test]
    fn the_last_owner_sends_the_trace() {
        let id = |number: u8| RequestId([number; 12]);
        let owned = |request, node| RequestNews::Owned { request: id(request), owner: NodeId(node) };
        let ended =
            |request| RequestNews::Ended { request: id(request), state: RequestState::Complete, error: None };
        let news = [
            owned(1, 1),
            owned(2, 1),
            owned(3, 2),
            // It changes its owner.
            RequestNews::Suspended { request: id(2) },
            owned(2, 2),
            // It is stopped while it has none.
            owned(4, 1),
            RequestNews::Suspended { request: id(4) },
            ended(4),
            ended(3),
            ended(2),
            ended(1),
        ];
        let recorded = |(number, news): (usize, RequestNews)| {
            let number = number as u64 + 5;
            let id = EventId { index: 1, ordinal: 0 };
            RecordedEvent { number, id, at: Timestamp::ZERO, event: PublicEvent::Request(news) }
        };
        let events: Vec<RecordedEvent> = news.into_iter().enumerate().map(recorded).collect();
        let pass = |node| {
            let mut cursor = EventCursor { next: 5, owned: Arc::default() };
            let finished = cursor.advance(&events, NodeId(node));
            assert_eq!((cursor.next, cursor.owned.len()), (16, 0));
            finished
        };
        assert_eq!((pass(1), pass(2)), (vec![id(4), id(1)], vec![id(3), id(2)]));
    }
}
