//! Has an actor for each sequence of one request with work for this node.

use std::{collections::BTreeMap, rc::Rc, sync::Arc};

use actix::{Actor, ActorContext, Addr, Context, Handler, Message};
use capstan_model::{
    failpoint,
    ids::{JobId, RequestId},
    requests::{
        build::chain::{JobPlace, SequencePlace},
        request::LiveRequest,
    },
};
use capstan_raft_store::handle::ClusterHandle;
use tracing::{Span, error_span};

use crate::{
    actors::{
        Alarm,
        mailbox::deliver,
        sequence::{Sequence, SequenceMessage, TryTools},
    },
    work::executor::{Outcome, TryKey},
};

/// A message to the actor that runs one request.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub enum RequestMessage {
    /// The request has changed. Losing this message does no harm.
    JobsChanged,
    /// Anything may have changed, for example because a node leaves. Losing this message does no harm.
    AnythingChanged,
    Ended(TryKey, Arc<Outcome>),
    /// This request has no more work for this node.
    NothingLeft,
}

/// The actor that runs one request on its owner, the server that coordinates it.
pub struct Request {
    id: RequestId,
    span: Span,
    cluster: ClusterHandle,
    tools: Rc<TryTools>,
    _alarm: Alarm,
    /// The version of the request that the sequences know. They only check jobs that differ from it, since
    /// a request may have thousands that run.
    known: Option<LiveRequest>,
    sequences: BTreeMap<SequencePlace, Addr<Sequence>>,
}

impl Request {
    pub(super) fn new(id: RequestId, cluster: ClusterHandle, tools: Rc<TryTools>) -> Self {
        Self {
            id,
            span: error_span!(parent: None, "request", %id),
            cluster,
            _alarm: tools.host.alarm.clone(),
            tools,
            known: None,
            sequences: BTreeMap::new(),
        }
    }

    /// Tells each sequence which of its jobs have changed since the last call. Checks all jobs if the changes are
    /// unknown.
    fn reconcile(&mut self) {
        failpoint!("actor: a request looks");
        let view = self.cluster.view();
        let live = view.state().requests.get(&self.id);
        // Without work, the owner is about to dismiss this actor.
        let Some(live) = live.filter(|live| live.has_work_for(self.cluster.incarnation())) else {
            return;
        };
        let known = self.known.replace(live.clone());
        match known.and_then(|known| live.work_changed_since(&known)) {
            Some(changed) => {
                for (sequence, jobs) in by_sequence(live, changed) {
                    self.forward(sequence, SequenceMessage::JobsChanged(jobs));
                }
            }
            None => self.reconcile_all(live),
        }
    }

    /// Dismisses the sequences without work, and has each of the others check all of its jobs.
    fn reconcile_all(&mut self, live: &LiveRequest) {
        let work = by_sequence(live, live.work());
        self.sequences.retain(|sequence, actor| {
            let keep = work.contains_key(sequence);
            if !keep {
                deliver(actor, SequenceMessage::NothingLeft);
            }
            keep
        });
        for (sequence, jobs) in work {
            self.forward(sequence, SequenceMessage::AnythingChanged(jobs));
        }
    }

    /// Passes a change to the actor of a sequence. Starts the actor if there is none.
    fn forward(&mut self, sequence: SequencePlace, change: SequenceMessage) {
        let start = || self.span.in_scope(|| Sequence::new(self.id, Rc::clone(&self.tools))).start();
        deliver(self.sequences.entry(sequence).or_insert_with(start), change);
    }

    /// Passes the outcome of a try that has ended to the sequence actor of its job.
    fn ended(&self, key: TryKey, outcome: Arc<Outcome>) {
        let view = self.cluster.view();
        let sequence = view.state().requests.get(&self.id).and_then(|live| {
            let (spec, _) = live.job(key.job)?;
            self.sequences.get(&spec.sequence)
        });
        if let Some(sequence) = sequence {
            deliver(sequence, SequenceMessage::Ended(key, outcome));
        }
    }
}

/// The ids of jobs, by their sequences.
fn by_sequence(live: &LiveRequest, jobs: Vec<JobPlace>) -> BTreeMap<SequencePlace, Vec<JobId>> {
    let mut sequences = BTreeMap::<SequencePlace, Vec<JobId>>::new();
    for place in jobs {
        let spec = live.chain().job(place);
        sequences.entry(spec.sequence).or_default().push(spec.id);
    }
    sequences
}

impl Actor for Request {
    type Context = Context<Self>;

    fn started(&mut self, _ctx: &mut Self::Context) {
        self.reconcile();
    }
}

impl Handler<RequestMessage> for Request {
    type Result = ();

    fn handle(&mut self, message: RequestMessage, ctx: &mut Self::Context) {
        match message {
            RequestMessage::JobsChanged => self.reconcile(),
            RequestMessage::AnythingChanged => {
                self.known = None;
                self.reconcile();
            }
            RequestMessage::Ended(key, outcome) => self.ended(key, outcome),
            RequestMessage::NothingLeft => {
                for sequence in self.sequences.values() {
                    deliver(sequence, SequenceMessage::NothingLeft);
                }
                ctx.stop();
            }
        }
    }
}
