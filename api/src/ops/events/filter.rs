//! The filters of `/cluster/v1/events`, for streams and for past events.

use capstan_model::{
    auth::projects::ObjectKind,
    history::{JobNews, PublicEvent, RequestNews, TaskNews, TriggerNews, VariableNews},
    ids::{NodeId, RequestId},
    machine::state::State,
    processes::lrp::{actual::ActualRecord, event::LrpEvent},
    time::Timestamp,
};
use capstan_raft_store::handle::View;
use capstan_types::cluster::ALL_EVENT_KINDS;

use crate::{
    context::VisibleObjects,
    http::{error::InputError, query},
    ops::nodes,
};

/// Selects events. Every filter that is given must match.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct EventFilter {
    pub(crate) kinds: Kinds,
    /// The events of the request and of its jobs.
    pub(crate) request: Option<RequestId>,
    /// The guid of an LRP: its events and those of its instances.
    pub(crate) process: Option<String>,
    /// The events of the node, and of work that it gets, runs or loses. Events of jobs do not name a node.
    pub(crate) node: Option<NodeId>,
    /// The earliest time of past events. Streams ignore it.
    pub(crate) since: Option<Timestamp>,
}

/// The event kinds that a filter accepts, by their index in [`ALL_EVENT_KINDS`]. The default is all.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Kinds([bool; ALL_EVENT_KINDS.len()]);

impl EventFilter {
    /// Reads the parameters `kind`, `request`, `process`, `node` and `since`. `kind` may be repeated, and may
    /// list several kinds with commas. Of each other parameter, only the first value counts. An
    /// empty value has no effect.
    ///
    /// # Errors
    /// [`InputError::Query`].
    pub(crate) fn of(state: &State, query: &str) -> Result<Self, InputError> {
        let given = |name| query::non_empty(query, name);
        let request = given("request").map(|id| {
            let parsed = id.parse::<RequestId>();
            parsed.map_err(|_| query::refused("request", &id, "is not the id of a request"))
        });
        let node = given("node").map(|node| nodes::in_query(state, &node));
        let since = given("since").map(|text| query::time("since", &text));
        Ok(Self {
            kinds: Kinds::of(query)?,
            request: request.transpose()?,
            process: given("process").map(String::from),
            node: node.transpose()?,
            since: since.transpose()?,
        })
    }

    /// Whether an event passes the filters by kind, request, process and node. `since` is not checked here.
    pub(crate) fn matches(&self, event: &PublicEvent) -> bool {
        self.kinds.has(event)
            && self.request.is_none_or(|request| request_of(event) == Some(request))
            && self.process.as_deref().is_none_or(|process| process_of(event) == Some(process))
            && self.node.is_none_or(|node| names_node(event, node))
    }
}

impl Default for Kinds {
    fn default() -> Self {
        Self([true; ALL_EVENT_KINDS.len()])
    }
}

impl Kinds {
    /// Reads all `kind` parameters, each a list with commas. Without any, all kinds are accepted.
    fn of(query: &str) -> Result<Self, InputError> {
        let mut wanted = [false; ALL_EVENT_KINDS.len()];
        for (_, list) in query::parameters(query).filter(|(name, _)| name == "kind") {
            for kind in list.split(',') {
                let position = ALL_EVENT_KINDS.iter().position(|known| *known == kind);
                wanted[position.ok_or_else(|| unknown(kind))?] = true;
            }
        }
        Ok(if wanted.contains(&true) { Self(wanted) } else { Self::default() })
    }

    fn has(self, event: &PublicEvent) -> bool {
        let kind = match event {
            PublicEvent::Request(_) => "request",
            PublicEvent::Job(_) => "job",
            PublicEvent::Node(_) => "node",
            PublicEvent::Variable(_) => "variable",
            PublicEvent::Task(_) => "task",
            PublicEvent::Trigger(_) => "trigger",
            PublicEvent::Secret(_) => "secret",
            PublicEvent::Lrp(LrpEvent::Updated(_)) => "lrp_update",
            PublicEvent::VolumeLeft(_) | PublicEvent::Lrp(_) => "lrp",
        };
        ALL_EVENT_KINDS.iter().zip(self.0).any(|(known, wanted)| wanted && *known == kind)
    }
}

/// Whether the reader may see the object of an event. Nodes belong to no project.
pub(crate) fn is_visible(view: &View, visible: &VisibleObjects, event: &PublicEvent) -> bool {
    match event {
        _ if visible.is_all() => true,
        PublicEvent::Request(_) | PublicEvent::Job(_) | PublicEvent::Trigger(TriggerNews::Fired { .. }) => {
            request_of(event).is_some_and(|request| visible.has_request(view, request))
        }
        PublicEvent::Trigger(TriggerNews::Missed { trigger, .. }) => {
            // A trigger from the cluster's own specs belongs to no project, whatever its name.
            let is_of_cluster = view.state().triggers.get(trigger).is_some_and(|record| record.is_of_cluster);
            !is_of_cluster && visible.has(ObjectKind::Trigger, trigger)
        }
        PublicEvent::VolumeLeft(_) | PublicEvent::Lrp(_) => {
            process_of(event).is_some_and(|guid| visible.has(ObjectKind::Lrp, guid))
        }
        PublicEvent::Task(
            TaskNews::Created(task) | TaskNews::Changed { task, .. } | TaskNews::Removed(task),
        ) => visible.has(ObjectKind::Task, task.guid.as_str()),
        PublicEvent::Variable(VariableNews::Set { name, .. } | VariableNews::Deleted { name }) => {
            visible.has(ObjectKind::Variable, name.as_str())
        }
        PublicEvent::Secret(news) => visible.has(ObjectKind::Secret, news.name.as_str()),
        PublicEvent::Node(_) => false,
    }
}

fn unknown(kind: &str) -> InputError {
    query::refused("kind", kind, &format!("is none of {}", ALL_EVENT_KINDS.join(", ")))
}

fn request_of(event: &PublicEvent) -> Option<RequestId> {
    match event {
        PublicEvent::Request(news) => Some(match news {
            RequestNews::Created { request, .. }
            | RequestNews::Owned { request, .. }
            | RequestNews::Suspended { request }
            | RequestNews::Ended { request, .. }
            | RequestNews::Paused { request, .. }
            | RequestNews::Resumed { request, .. }
            | RequestNews::TimedOut { request } => *request,
        }),
        PublicEvent::Job(
            JobNews::Started(job) | JobNews::Ended { job, .. } | JobNews::Decided { job, .. },
        ) => Some(job.request),
        PublicEvent::Trigger(TriggerNews::Fired { request, .. }) => Some(*request),
        PublicEvent::Trigger(_)
        | PublicEvent::Secret(_)
        | PublicEvent::Node(_)
        | PublicEvent::Variable(_)
        | PublicEvent::Task(_)
        | PublicEvent::VolumeLeft(_)
        | PublicEvent::Lrp(_) => None,
    }
}

/// The guid of the LRP that an event is about.
fn process_of(event: &PublicEvent) -> Option<&str> {
    let event = match event {
        PublicEvent::Lrp(event) => event,
        PublicEvent::VolumeLeft(news) => return Some(news.guid.as_str()),
        _ => return None,
    };
    let guid = match event {
        LrpEvent::DesiredCreated(desired)
        | LrpEvent::DesiredChanged { after: desired, .. }
        | LrpEvent::DesiredRemoved(desired) => &desired.guid,
        LrpEvent::ActualCreated { key, .. }
        | LrpEvent::ActualChanged { key, .. }
        | LrpEvent::ActualRemoved { key, .. }
        | LrpEvent::StopAsked { key, .. }
        | LrpEvent::Attached { key, .. }
        | LrpEvent::CrashedAgain { key, .. }
        | LrpEvent::Adopted { key, .. } => &key.guid,
        LrpEvent::Updated(news) => &news.guid,
        LrpEvent::VersionChanged { guid, .. } | LrpEvent::RolloutChanged { guid, .. } => guid,
        LrpEvent::DomainFresh { .. }
        | LrpEvent::DomainExpired { .. }
        | LrpEvent::CellChanged(_)
        | LrpEvent::CellEnded { .. }
        | LrpEvent::Stranded { .. }
        | LrpEvent::Prepared { .. }
        | LrpEvent::Restarted { .. } => return None,
    };
    Some(guid.as_str())
}

fn names_node(event: &PublicEvent, node: NodeId) -> bool {
    node_of(event) == Some(node)
        || matches!(event, PublicEvent::Lrp(LrpEvent::ActualChanged { before, .. }) if host(before) == Some(node))
}

fn host(actual: &ActualRecord) -> Option<NodeId> {
    actual.instance().map(|instance| instance.cell.node)
}

/// Returns the node that an event is about. For an event about a request, task or instance, this is the node that it is
/// assigned to.
pub(super) fn node_of(event: &PublicEvent) -> Option<NodeId> {
    match event {
        PublicEvent::Node(news) => Some(news.incarnation.node),
        PublicEvent::VolumeLeft(news) => Some(news.node),
        PublicEvent::Request(RequestNews::Owned { owner, .. }) => Some(*owner),
        PublicEvent::Task(TaskNews::Changed { cell, .. }) => *cell,
        PublicEvent::Lrp(LrpEvent::ActualCreated { actual, .. } | LrpEvent::ActualRemoved { actual, .. }) => {
            host(actual)
        }
        PublicEvent::Lrp(LrpEvent::ActualChanged { after, .. }) => host(after),
        PublicEvent::Request(_)
        | PublicEvent::Job(_)
        | PublicEvent::Variable(_)
        | PublicEvent::Task(_)
        | PublicEvent::Trigger(_)
        | PublicEvent::Secret(_)
        | PublicEvent::Lrp(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use capstan_model::{
        history::{JobTry, NodeNews, NodeStep, TaskHead, TaskState, VariableNews},
        ids::{Incarnation, JobId, TryNo},
        processes::lrp::{
            actual::{ActualKey, InstanceKey, InstancePhase, Presence, ResourceNeeds},
            rollout::{UpdateNews, UpdateStep},
            tag::ModificationTag,
        },
    };

    use super::*;

    #[test]
    fn kinds_are_named_or_all_of_them() {
        let of = |query: &str| {
            let kinds = EventFilter::of(&State::default(), query).unwrap().kinds;
            let wanted = ALL_EVENT_KINDS.iter().copied().zip(kinds.0).filter(|(_, wanted)| *wanted);
            wanted.map(|(kind, _)| kind).collect::<Vec<_>>()
        };
        assert_eq!(of(""), ALL_EVENT_KINDS);
        assert_eq!(of("x=y"), ALL_EVENT_KINDS);
        assert_eq!(of("kind=job"), ["job"]);
        assert_eq!(of("kind=lrp,request&kind=node"), ["request", "node", "lrp"]);
        for query in ["kind", "kind=", "kind=jobs", "kind=Job", "kind=job,"] {
            let refused = EventFilter::of(&State::default(), query).unwrap_err().to_string();
            assert!(refused.contains("request, job, node, variable, task, lrp, lrp_update"), "{refused}");
        }
    }

    const CELL: Incarnation = Incarnation { node: NodeId(2), boot: 1, nonce: 0 };

    /// A record of `web/0`, which runs on node 2 or has crashed there.
    fn record(phase: InstancePhase) -> Arc<ActualRecord> {
        Arc::new(ActualRecord {
            domain: "d".into(),
            needs: ResourceNeeds::default(),
            phase,
            crash_count: 0,
            crash_reason: "".into(),
            crash_cause: None,
            placement_cause: None,
            prepared: None,
            since: Timestamp(1),
            tag: ModificationTag { epoch: 1, index: 0 },
            version: 1,
            bindings: None,
            attachment: None,
        })
    }

    #[test]
    fn events_are_found_by_their_request_process_and_node() {
        let request = RequestId([1; 12]);
        let job = JobTry { request, job: JobId(*b"jobA"), name: "a".into(), try_no: TryNo(1) };
        let task = TaskHead { guid: "t".parse().unwrap(), domain: "d".into() };
        let instance = InstanceKey { instance_guid: 1, cell: CELL };
        let crashed = LrpEvent::ActualChanged {
            key: ActualKey::new(&"web".parse().unwrap(), 0),
            presence: Presence::Ordinary,
            before: record(InstancePhase::Claimed { instance, stopping: None }),
            after: record(InstancePhase::Crashed),
        };
        let placed =
            TaskNews::Changed { task, state: TaskState::Running, cell: Some(NodeId(3)), failed: false };
        let update = UpdateNews {
            label: "".into(),
            guid: "web".parse().unwrap(),
            domain: "d".into(),
            version: 8,
            step: UpdateStep::Complete,
        };
        let events = [
            ("owned", PublicEvent::Request(RequestNews::Owned { request, owner: NodeId(2) })),
            ("timed out", PublicEvent::Request(RequestNews::TimedOut { request: RequestId([2; 12]) })),
            ("job", PublicEvent::Job(JobNews::Started(job))),
            ("node", PublicEvent::Node(NodeNews { incarnation: CELL, step: NodeStep::Lost })),
            ("task", PublicEvent::Task(placed)),
            ("crash", PublicEvent::Lrp(crashed)),
            ("update", PublicEvent::Lrp(LrpEvent::Updated(update))),
            ("variable", PublicEvent::Variable(VariableNews::Deleted { name: "web".parse().unwrap() })),
        ];
        let cases: [(&str, &[&str]); 11] = [
            (
                "request=&process=&node=",
                &["owned", "timed out", "job", "node", "task", "crash", "update", "variable"],
            ),
            (&format!("request={request}"), &["owned", "job"]),
            (&format!("request={request}&kind=job"), &["job"]),
            ("process=web", &["crash", "update"]),
            ("process=web&kind=lrp_update", &["update"]),
            ("kind=lrp", &["crash"]),
            ("process=we", &[]),
            ("node=2", &["owned", "node", "crash"]),
            ("node=3", &["task"]),
            ("node=2&process=web", &["crash"]),
            (&format!("request={request}&process=web"), &[]),
        ];
        for (query, expected) in cases {
            let filter = EventFilter::of(&State::default(), query).unwrap();
            let found = events.iter().filter(|(_, event)| filter.matches(event)).map(|(name, _)| *name);
            assert_eq!(found.collect::<Vec<_>>(), expected, "{query}");
        }
        for query in ["request=x", "node=x", "node=-1", "since=x"] {
            assert!(
                matches!(EventFilter::of(&State::default(), query), Err(InputError::Query { .. })),
                "{query}"
            );
        }
    }
}
