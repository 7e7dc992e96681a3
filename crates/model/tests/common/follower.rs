//! A reader of public events. They alone must be enough to know the state.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use capstan_model::{
    history::{
        EventId, JobNews, NodeNews, NodeStep, PublicEvent, RequestNews, TaskNews, TaskState, VariableNews,
        events_from,
    },
    ids::{Incarnation, JobId, NodeId, RequestId, TryNo, VariableName},
    machine::state::State,
    processes::{
        lrp::{
            actual::{ActualKey, ActualRecord, Presence},
            desired::DesiredRecord,
            event::LrpEvent,
            guid::Guid,
            tag::ModificationTag,
        },
        task,
    },
    requests::{job, request::RequestState},
};

use super::memory_rows::MemoryRows;

#[derive(Debug, Default)]
pub(crate) struct Follower {
    /// The number of the next event.
    next: u64,
    last: Option<EventId>,
    known: Known,
}

#[derive(Debug, Default, PartialEq)]
struct Known {
    desired: BTreeMap<Guid, Arc<DesiredRecord>>,
    /// Only the tags, because no public event reports an order to stop an instance.
    actual: BTreeMap<(ActualKey, Presence), ModificationTag>,
    tasks: BTreeMap<Guid, TaskState>,
    requests: BTreeMap<RequestId, RequestState>,
    /// The caller that paused each request.
    paused: BTreeMap<RequestId, Arc<str>>,
    running: BTreeSet<(RequestId, JobId, TryNo)>,
    nodes: BTreeMap<NodeId, KnownNode>,
    variables: BTreeMap<VariableName, u64>,
}

#[derive(Debug, PartialEq)]
struct KnownNode {
    incarnation: Incarnation,
    is_over: bool,
    draining: bool,
    leaving: bool,
}

impl Follower {
    /// Behaves like a client that has missed removed events: it reads the state, and continues with the next
    /// event.
    pub(crate) fn begin_anew(&mut self, state: &State) {
        self.next = state.history.next();
        self.known = Known::of(state);
    }

    /// Reads new events, and compares the result with the state.
    pub(crate) fn follow(&mut self, state: &State, rows: &BTreeMap<Bytes, Bytes>) {
        let from = self.next.max(state.history.first());
        for recorded in events_from(&MemoryRows(rows), from, usize::MAX).expect("rows of events") {
            assert_eq!(recorded.number, self.next, "events are numbered without a gap");
            let ordinal = match self.last {
                Some(last) if last.index == recorded.id.index => last.ordinal + 1,
                last => {
                    assert!(last.is_none_or(|last| last.index < recorded.id.index), "{:?}", recorded.id);
                    0
                }
            };
            assert_eq!(recorded.id.ordinal, ordinal, "{:?}", recorded.id);
            self.next += 1;
            self.last = Some(recorded.id);
            self.known.learn(recorded.event);
        }
        assert_eq!(self.next, state.history.next(), "every event has a row");
        // Like the removal of a server, that of a worker has no public event.
        self.known.nodes.retain(|node, known| !(known.is_over && state.is_forgotten(*node)));
        assert_eq!(self.known, Known::of(state), "the state according to events alone");
    }
}

impl Known {
    fn learn(&mut self, event: PublicEvent) {
        match event {
            PublicEvent::Lrp(event) => self.learn_of_lrp(event),
            PublicEvent::Task(news) => self.learn_of_task(news),
            PublicEvent::Trigger(_) | PublicEvent::Secret(_) | PublicEvent::VolumeLeft(_) => {}
            PublicEvent::Request(news) => self.learn_of_request(news),
            PublicEvent::Job(JobNews::Started(job)) => {
                assert!(self.running.insert((job.request, job.job, job.try_no)), "{job:?}");
            }
            PublicEvent::Job(JobNews::Ended { job, .. }) => {
                self.running.remove(&(job.request, job.job, job.try_no));
            }
            PublicEvent::Job(JobNews::Decided { job, .. }) => {
                assert!(self.running.contains(&(job.request, job.job, job.try_no)), "{job:?}");
            }
            PublicEvent::Node(news) => self.learn_of_node(news),
            PublicEvent::Variable(VariableNews::Set { name, revision }) => {
                self.variables.insert(name, revision);
            }
            PublicEvent::Variable(VariableNews::Deleted { name }) => {
                assert!(self.variables.remove(&name).is_some(), "{name:?}");
            }
        }
    }

    fn learn_of_lrp(&mut self, event: LrpEvent) {
        match event {
            LrpEvent::DesiredCreated(desired) => {
                assert_eq!(self.desired.insert(desired.guid.clone(), desired), None);
            }
            LrpEvent::DesiredChanged { before, after } => {
                assert_eq!(self.desired.insert(before.guid.clone(), after), Some(before));
            }
            LrpEvent::DesiredRemoved(desired) => {
                assert_eq!(self.desired.remove(&desired.guid), Some(desired));
            }
            LrpEvent::ActualCreated { key, presence, actual } => {
                assert_eq!(self.actual.insert((key, presence), actual.tag), None);
            }
            LrpEvent::ActualChanged { key, presence, before, after } => {
                assert_eq!(self.actual.insert((key, presence), after.tag), Some(before.tag));
            }
            LrpEvent::ActualRemoved { key, presence, actual } => {
                assert_eq!(self.actual.remove(&(key, presence)), Some(actual.tag));
            }
            // The events of the LRP and its records describe the same.
            LrpEvent::Updated(_) => {}
            other => panic!("no public event: {other:?}"),
        }
    }

    fn learn_of_task(&mut self, news: TaskNews) {
        match news {
            TaskNews::Created(task) => {
                assert_eq!(self.tasks.insert(task.guid, TaskState::Pending), None);
            }
            TaskNews::Changed { task, state, .. } => {
                assert!(self.tasks.insert(task.guid, state).is_some_and(|before| before != state));
            }
            TaskNews::Removed(task) => assert!(self.tasks.remove(&task.guid).is_some()),
        }
    }

    fn learn_of_request(&mut self, news: RequestNews) {
        match news {
            RequestNews::Created { request, .. } => {
                assert_eq!(self.requests.insert(request, RequestState::Pending), None);
            }
            RequestNews::Owned { request, .. } => {
                assert!(self.requests.insert(request, RequestState::Running).is_some());
            }
            RequestNews::Suspended { request } => {
                assert!(self.requests.insert(request, RequestState::Suspended).is_some());
            }
            RequestNews::Ended { request, state, .. } => {
                assert!(state.is_end(), "{state:?}");
                assert!(self.requests.remove(&request).is_some());
                self.paused.remove(&request);
            }
            RequestNews::Paused { request, by } => {
                assert_eq!(self.paused.insert(request, by), None);
            }
            RequestNews::Resumed { request, .. } => {
                assert!(self.paused.remove(&request).is_some());
            }
            RequestNews::TimedOut { request } => assert!(self.requests.contains_key(&request)),
        }
    }

    fn learn_of_node(&mut self, NodeNews { incarnation, step }: NodeNews) {
        if step == NodeStep::Joined {
            let draining = self.nodes.get(&incarnation.node).is_some_and(|known| known.draining);
            self.nodes.insert(
                incarnation.node,
                KnownNode { incarnation, is_over: false, draining, leaving: false },
            );
            return;
        }
        let known = self.nodes.get_mut(&incarnation.node).expect("it had joined");
        assert_eq!(known.incarnation, incarnation);
        match step {
            NodeStep::Joined => unreachable!("seen above"),
            NodeStep::Drained => known.draining = true,
            NodeStep::Undrained => known.draining = false,
            NodeStep::Leaving => known.leaving = true,
            NodeStep::Lost | NodeStep::Left => {
                assert_eq!(known.leaving, step == NodeStep::Left, "a node leaves only after it said so");
                known.is_over = true;
            }
        }
    }

    /// The part of the state that events describe.
    fn of(state: &State) -> Self {
        let records = state.lrps.groups().flat_map(|(key, group)| {
            let of = |presence, actual: &Option<Arc<ActualRecord>>| {
                actual.as_ref().map(|actual| ((key.clone(), presence), actual.tag))
            };
            [of(Presence::Ordinary, &group.instance), of(Presence::Evacuating, &group.evacuating)]
        });
        let tasks = state.tasks.iter().map(|task| {
            let known = match task.phase {
                task::TaskPhase::Pending => TaskState::Pending,
                task::TaskPhase::Running { .. } => TaskState::Running,
                task::TaskPhase::Completed(_) => TaskState::Completed,
                task::TaskPhase::Resolving(_) => TaskState::Resolving,
            };
            (task.guid.clone(), known)
        });
        let running = state.requests.iter().flat_map(|request| {
            let is_begun = |job: &job::Job| {
                job.phase.runs()
                    || matches!(job.phase, job::JobPhase::Awaiting { .. } | job::JobPhase::Delegated { .. })
            };
            let running = request.jobs().filter(move |(_, job)| is_begun(job));
            running.map(|(spec, job)| (request.root(), spec.id, job.try_no))
        });
        // Children have no events of their own.
        let roots = || state.requests.iter().filter(|request| request.policy.parent.is_none());
        let paused = roots().filter_map(|request| {
            request.control.paused.as_ref().map(|pause| (request.id(), pause.by.clone()))
        });
        let nodes = state.records().map(|record| {
            let incarnation = record.incarnation;
            let is_over = record.lost;
            let known =
                KnownNode { incarnation, is_over, draining: record.draining, leaving: record.leaving };
            (incarnation.node, known)
        });
        Self {
            desired: state
                .lrps
                .all_desired()
                .map(|desired| (desired.guid.clone(), desired.clone()))
                .collect(),
            actual: records.flatten().collect(),
            tasks: tasks.collect(),
            requests: roots().map(|request| (request.id(), request.state())).collect(),
            paused: paused.collect(),
            running: running.collect(),
            nodes: nodes.collect(),
            variables: state.variables.iter().map(|(name, it)| (name.clone(), it.revision)).collect(),
        }
    }
}
