//! The events that streams must have, derived from the committed log. The rows that nodes read play no part.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use capstan_client::spin_cycle::UtcTime;
use capstan_model::{
    history::EventId,
    ids::{Incarnation, NodeId, RequestId, TryNo},
    machine::event::Event,
    processes::{lrp::event::LrpEvent, task::TaskEvent, volumes::VolumeEvent},
    requests::{
        build::chain::JobPlace, command::CreateRequest, event::WorkflowEvent, triggers::TriggerEvent,
    },
    secrets::SecretsEvent,
    sometimes,
};
use serde_json::{Value, json};

use super::TailPlace;
use crate::{ledger::Committed, net::Place};

/// Stands for the kind of the stream `/v1/events`, which has only the events that Diego knows.
pub(super) const OF_DIEGO: &str = "diego";
const VOLUME_LEFT: &str = "lrp_volume_left";

/// An event that streams must have.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Told {
    id: EventId,
    kind: &'static str,
    name: &'static str,
    /// Enough of its data to recognise it.
    data: Value,
}

/// All events that streams must have, in order.
#[derive(Debug, Default)]
pub struct EventLog {
    told: Vec<Told>,
    /// The number of deleted events at the start, by the index from which on it holds.
    floors: BTreeMap<u64, usize>,
    /// The newest index in any response to a client.
    acknowledged: u64,
    /// Every request, with its jobs.
    requests: BTreeMap<RequestId, Arc<CreateRequest>>,
    /// The root of each child request.
    roots: BTreeMap<RequestId, RequestId>,
    /// The newest incarnation of each node.
    incarnations: BTreeMap<NodeId, Incarnation>,
    /// Incarnations that stop in an orderly way.
    leaving: BTreeSet<Incarnation>,
    /// The index of the newest snapshot that each node installed.
    installed: BTreeMap<Place, u64>,
}

/// The kind, the name and the data of an event.
type StreamEvent = (&'static str, &'static str, Value);

impl Told {
    pub(crate) fn id(&self) -> EventId {
        self.id
    }

    /// Whether a stream of these kinds has it. No kinds mean all.
    fn is_of_kinds(&self, kinds: &[&str]) -> bool {
        let is_diego_event = self.kind == "lrp" && self.name != VOLUME_LEFT;
        kinds.is_empty() || kinds.contains(&self.kind) || (kinds == [OF_DIEGO] && is_diego_event)
    }

    /// Whether a received event has the name of this event and all fields of its data. It may have additional fields.
    pub(crate) fn matches_received(&self, name: &str, data: &Value) -> bool {
        // Under `/v1` events have no time.
        let is_left_out = |key: &str| key == "at" && self.kind == "lrp" && data.get(key).is_none();
        let is_there = |(key, value): (&String, &Value)| data.get(key) == Some(value) || is_left_out(key);
        self.name == name && self.data.as_object().is_some_and(|wanted| wanted.iter().all(is_there))
    }
}

impl EventLog {
    /// Appends the events that streams must have for the next committed entry, and notes how many old events it
    /// deletes.
    pub(crate) fn heed(&mut self, committed: &Committed) {
        let index = committed.index;
        let at = json!(UtcTime::from_unix_nanos(committed.after.log_time().0));
        let mut ordinal = 0;
        for event in &committed.events {
            if let Event::HistoryTrimmed { below } = event {
                sometimes!("old events are removed");
                let below = usize::try_from(*below).expect("what is counted fits");
                self.floors.insert(index, below);
            }
            let Some((kind, name, mut data)) =
                volume_left_event(event, committed).or_else(|| self.translate(event))
            else {
                continue;
            };
            if let Some(data) = data.as_object_mut() {
                data.insert("at".to_owned(), at.clone());
            }
            self.told.push(Told { id: EventId { index, ordinal }, kind, name, data });
            ordinal += 1;
        }
    }

    /// Notes the index in a response to a client.
    pub(crate) fn acknowledge(&mut self, index: u64) {
        self.acknowledged = self.acknowledged.max(index);
    }

    /// Notes that a node has installed a snapshot.
    pub(crate) fn install(&mut self, node: Place, index: u64) {
        self.installed.insert(node, index);
    }

    /// The newest index in any response to a client.
    pub(crate) fn acknowledged(&self) -> u64 {
        self.acknowledged
    }

    /// Whether a node got this event from a snapshot.
    pub(crate) fn is_installed(&self, node: Place, id: EventId) -> bool {
        self.installed.get(&node).is_some_and(|index| *index >= id.index)
    }

    pub(crate) fn len(&self) -> usize {
        self.told.len()
    }

    /// The number of the first event after this one.
    pub(crate) fn behind(&self, id: EventId) -> usize {
        self.told.partition_point(|told| told.id <= id)
    }

    /// The number of the first event after this index.
    pub(crate) fn number_after_index(&self, index: u64) -> usize {
        self.told.partition_point(|told| told.id.index <= index)
    }

    /// The number of the first event of a stream.
    pub(crate) fn first_of_stream(&self, beginning: &super::Beginning) -> usize {
        beginning.behind.map_or_else(|| self.number_after_index(beginning.index), |id| self.behind(id))
    }

    /// The number of deleted events at the start, at this index.
    pub(crate) fn deleted_count_at(&self, index: u64) -> usize {
        self.floors.range(..=index).next_back().map_or(0, |(_, floor)| *floor)
    }

    pub(crate) fn find(&self, id: EventId) -> Option<&Told> {
        self.told.binary_search_by_key(&id, |told| told.id).ok().map(|number| &self.told[number])
    }

    /// The first event of these kinds, counted from a number on.
    pub(crate) fn next(&self, from: usize, kinds: &[&str]) -> Option<&Told> {
        self.told.get(from..)?.iter().find(|told| told.is_of_kinds(kinds))
    }

    /// Whether another event of the same entry follows.
    pub(crate) fn has_next_in_same_entry(&self, id: EventId) -> bool {
        self.told.get(self.behind(id)).is_some_and(|next| next.id.index == id.index)
    }

    /// Returns the first event below the number `upto` that a tailer still has to receive. A tailer that follows no
    /// stream counts as lacking the newest event.
    pub(crate) fn first_unreceived(&self, place: &TailPlace, upto: usize) -> Option<EventId> {
        if !place.follows {
            return self.told.last().map(|last| last.id);
        }
        self.told
            .get(place.told..upto)?
            .iter()
            .find(|told| told.is_of_kinds(&place.kinds))
            .map(|told| told.id)
    }

    /// Translates an event of the model to that of the streams; `None` if streams do not have it.
    fn translate(&mut self, event: &Event) -> Option<StreamEvent> {
        Some(match event {
            Event::VariablePut { name, revision, .. } => {
                ("variable", "variable_set", json!({ "name": name.as_str(), "revision": revision }))
            }
            Event::VariableDeleted { name } => {
                ("variable", "variable_deleted", json!({ "name": name.as_str() }))
            }
            Event::NodeJoined(joined) => {
                self.incarnations.insert(joined.incarnation.node, joined.incarnation);
                node_event("node_joined", joined.incarnation)
            }
            Event::NodeLost { incarnation } => {
                let was_leaving = self.leaving.contains(incarnation);
                let name = if was_leaving { "node_left" } else { "node_lost" };
                node_event(name, *incarnation)
            }
            Event::NodeLeaving { incarnation } => {
                self.leaving.insert(*incarnation);
                node_event("node_leaving", *incarnation)
            }
            Event::NodeDrained { node, draining } => {
                let name = if *draining { "node_drained" } else { "node_undrained" };
                node_event(name, *self.incarnations.get(node)?)
            }
            Event::Workflow(event) => return self.workflow_event(event),
            Event::Task(event) => return task_event(event),
            Event::Lrp(event) => return lrp_event(event),
            Event::Secrets(SecretsEvent::Put { name, secret }) => {
                ("secret", "secret_changed", json!({ "name": name.as_str(), "revision": secret.revision }))
            }
            Event::Secrets(SecretsEvent::Deleted { name }) => {
                ("secret", "secret_changed", json!({ "name": name.as_str() }))
            }
            Event::Trigger(TriggerEvent::Fired { name, request }) => {
                ("trigger", "trigger_fired", json!({ "trigger": &**name, "request_id": request.to_string() }))
            }
            Event::Trigger(TriggerEvent::Missed { name, missed, .. }) => {
                ("trigger", "trigger_missed", json!({ "trigger": &**name, "count": missed.count }))
            }
            Event::Secrets(_)
            | Event::Certificate(_)
            | Event::Compose(_)
            | Event::Backups(_)
            | Event::Trigger(_)
            | Event::Volume(_)
            | Event::Blob(_)
            | Event::ClusterFounded(_)
            | Event::SessionEnded { .. }
            | Event::SettingChanged(_)
            | Event::HistoryTrimmed { .. }
            | Event::RequestsTrimmed(_)
            | Event::Auth(_)
            | Event::SpecsPushed { .. }
            | Event::SpecsDropped { .. }
            | Event::VersionRaised { .. }
            | Event::NewCluster { .. }
            | Event::BudgetReported { .. }
            | Event::NodeImpaired { .. }
            | Event::GuardianChanged { .. }
            | Event::Released { .. }
            | Event::WorkerChanged { .. }
            | Event::LabelsChanged { .. }
            | Event::AuditForwarded { .. }
            | Event::Members(_) => return None,
        })
    }

    /// Translates a workflow event; `None` if streams do not have it. Remembers each new request and its root, which
    /// the events of its jobs need.
    fn workflow_event(&mut self, event: &WorkflowEvent) -> Option<StreamEvent> {
        if let WorkflowEvent::RequestCreated { request, policy, .. } = event {
            self.requests.insert(request.id, Arc::clone(request));
            if let Some(parent) = policy.parent {
                self.roots.insert(request.id, parent.root);
            }
        }
        // Of a child request, streams have only the jobs.
        let is_child = self.roots.contains_key(&event.request());
        self.request_event(event).filter(|(kind, ..)| !is_child || *kind == "job")
    }

    /// Returns the kind, name and data that streams show for a workflow event; `None` if they do not have it.
    fn request_event(&self, event: &WorkflowEvent) -> Option<StreamEvent> {
        let id = event.request().to_string();
        Some(match event {
            WorkflowEvent::RequestCreated { request, .. } => {
                let data = json!({ "id": id, "type": &*request.request_type, "state": "PENDING" });
                ("request", "request_created", data)
            }
            WorkflowEvent::RequestOwned { owner, .. } => {
                let data = json!({ "id": id, "state": "RUNNING", "node": owner.node.0 });
                ("request", "request_changed", data)
            }
            WorkflowEvent::RequestSuspended { .. } => {
                ("request", "request_changed", json!({ "id": id, "state": "SUSPENDED" }))
            }
            WorkflowEvent::RequestEnded { state, .. } => {
                ("request", "request_ended", json!({ "id": id, "state": state.name() }))
            }
            WorkflowEvent::TryStarted { request, job, try_no, .. } => {
                ("job", "job_started", self.job_data(*request, *job, *try_no, "RUNNING")?)
            }
            WorkflowEvent::TryEnded(ended) => {
                let state = ended.report.end.state().name();
                ("job", "job_ended", self.job_data(ended.request, ended.job, ended.try_no, state)?)
            }
            WorkflowEvent::ApprovalDecided { request, job, try_no, decision } => {
                let mut data = self.job_data(*request, *job, *try_no, "RUNNING")?;
                let approved = decision.approved;
                let comment = &*decision.comment;
                data["decision"] = json!({ "approved": approved, "by": &*decision.by, "comment": comment });
                ("job", "job_decided", data)
            }
            WorkflowEvent::RequestPaused { by, .. } => {
                ("request", "request_paused", json!({ "id": id, "by": &**by }))
            }
            WorkflowEvent::RequestResumed { by, .. } => {
                ("request", "request_resumed", json!({ "id": id, "by": &**by }))
            }
            WorkflowEvent::RequestTimedOut { .. } => ("request", "request_timed_out", json!({ "id": id })),
            _ => return None,
        })
    }

    fn job_data(&self, request: RequestId, job: JobPlace, try_no: TryNo, state: &str) -> Option<Value> {
        let spec = self.requests.get(&request)?.chain.job(job);
        Some(json!({
            "request_id": self.roots.get(&request).unwrap_or(&request).to_string(),
            "id": spec.id.to_string(),
            "name": &*spec.name,
            "try": try_no.0,
            "state": state,
        }))
    }
}

fn node_event(name: &'static str, incarnation: Incarnation) -> StreamEvent {
    ("node", name, json!({ "id": incarnation.node.0, "incarnation": incarnation.boot }))
}

fn task_event(event: &TaskEvent) -> Option<StreamEvent> {
    let (name, task) = match event {
        TaskEvent::Created(task) => ("task_created", task),
        TaskEvent::Changed { after, .. } => ("task_changed", after),
        TaskEvent::Removed(task) => ("task_removed", task),
        TaskEvent::Adopted { .. } => return None,
    };
    let data = json!({ "task_guid": task.guid.to_string(), "domain": &*task.definition.domain });
    Some(("task", name, data))
}

/// Returns the stream event for a volume that an instance has left behind by moving to another cell, if `event` shows
/// that.
fn volume_left_event(event: &Event, committed: &Committed) -> Option<StreamEvent> {
    let Event::Volume(VolumeEvent { name, new_value: Some(new_value) }) = event else { return None };
    let was_attached = committed.before.volumes.get(name.as_str()).is_some_and(|before| before.is_attached);
    (new_value.was_left && was_attached).then(|| ("lrp", VOLUME_LEFT, json!({ "volume": name.as_str() })))
}

fn lrp_event(event: &LrpEvent) -> Option<StreamEvent> {
    let name = match event {
        LrpEvent::DesiredCreated(_) => "desired_lrp_created",
        LrpEvent::DesiredChanged { .. } => "desired_lrp_changed",
        LrpEvent::DesiredRemoved(_) => "desired_lrp_removed",
        LrpEvent::ActualCreated { .. } => "actual_lrp_created",
        LrpEvent::ActualChanged { .. } => "actual_lrp_changed",
        LrpEvent::ActualRemoved { .. } => "actual_lrp_removed",
        LrpEvent::Updated(news) => {
            let data = json!({ "process_guid": news.guid.to_string(), "version": news.version });
            return Some(("lrp_update", "lrp_update", data));
        }
        _ => return None,
    };
    Some(("lrp", name, json!({})))
}

#[cfg(test)]
impl EventLog {
    /// A log of these events, each with its index and kind. Events of one index belong to one entry.
    pub(crate) fn of(events: &[(u64, &'static str)]) -> Self {
        let mut log = Self::default();
        for (index, kind) in events {
            let newest = log.told.last().filter(|last| last.id.index == *index);
            let ordinal = newest.map_or(0, |last| last.id.ordinal + 1);
            let id = EventId { index: *index, ordinal };
            log.told.push(Told { id, kind, name: kind, data: json!({ "number": log.told.len() }) });
        }
        log
    }

    /// The same log, without its first `below` events from `index` on.
    pub(crate) fn trimmed(mut self, index: u64, below: usize) -> Self {
        self.floors.insert(index, below);
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn id(index: u64, ordinal: u32) -> EventId {
        EventId { index, ordinal }
    }

    #[test]
    fn a_place_in_the_log_is_found_by_event_and_by_index() {
        let log = EventLog::of(&[(3, "a"), (3, "b"), (3, "a"), (7, "b")]);
        assert_eq!(
            [id(2, 9), id(3, 0), id(3, 2), id(5, 0), id(7, 0)].map(|id| log.behind(id)),
            [0, 1, 3, 3, 4]
        );
        assert_eq!([2, 3, 6, 7].map(|index| log.number_after_index(index)), [0, 3, 3, 4]);
        assert_eq!(
            [id(3, 0), id(3, 2), id(7, 0)].map(|id| log.has_next_in_same_entry(id)),
            [true, false, false]
        );
        let next = |from, kinds: &[&str]| log.next(from, kinds).map(Told::id);
        assert_eq!(next(1, &[]), Some(id(3, 1)));
        assert_eq!(next(1, &["a"]), Some(id(3, 2)));
        assert_eq!(next(3, &["a"]), None);
    }

    #[test]
    fn a_floor_holds_from_its_index_on() {
        let log = EventLog::of(&[(3, "a"), (4, "a"), (7, "b")]).trimmed(5, 1).trimmed(8, 2);
        assert_eq!([4, 5, 7, 8].map(|index| log.deleted_count_at(index)), [0, 1, 1, 2]);
    }

    #[test]
    fn a_tailer_waits_for_what_it_asks_for_and_was_not_told() {
        let log = EventLog::of(&[(3, "a"), (4, "b"), (7, "a")]);
        let place = |told, follows| TailPlace { tailer: 1, kinds: vec!["a"], told, follows };
        assert_eq!(log.first_unreceived(&place(1, true), 3), Some(id(7, 0)));
        assert_eq!(log.first_unreceived(&place(1, true), 2), None, "what happened later is not waited for");
        assert_eq!(log.first_unreceived(&place(3, true), 3), None);
        assert_eq!(
            log.first_unreceived(&place(3, false), 3),
            Some(id(7, 0)),
            "nor was it told of anything yet"
        );
    }

    #[test]
    fn an_event_is_known_by_name_and_data() {
        let log = EventLog::of(&[(3, "a")]);
        let told = log.find(id(3, 0)).expect("it is there");
        assert!(told.matches_received("a", &json!({ "number": 0, "more": 1 })));
        assert!(
            !told.matches_received("b", &json!({ "number": 0 }))
                && !told.matches_received("a", &json!({ "number": 1 }))
        );
        assert!(log.find(id(3, 1)).is_none());
    }
}
