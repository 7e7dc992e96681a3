//! Finds the requests with work for this node as their owner, and has an actor for each of them.

pub mod request;

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use actix::{Actor, Addr, AsyncContext, Context, Handler, Message};
use capstan_model::{failpoint, ids::RequestId, requests::request::LiveRequest};
use capstan_raft_store::{changed_requests::ChangedRequests, handle::ClusterHandle};

use self::request::{Request, RequestMessage};
use super::{
    Alarm, Tools,
    host::HostTools,
    mailbox::{deliver, is_full},
    sequence::{TryTools, WorkSource},
};
use crate::{
    net::link::ServerLink,
    work::executor::{Outcome, ProcessKey, TryKey},
};

/// The time between polls without a hint. A full mailbox drops hints, and in an idle cluster no other hint
/// follows.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A message to the actor that manages the requests assigned to this node.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub enum OwnerMessage {
    /// These requests may have changed. Losing this message does no harm.
    Changed(ChangedRequests),
    /// A try has ended.
    Ended(TryKey, Arc<Outcome>),
}

/// The actor that starts one actor for each request that this node owns (coordinates). State has everything that it
/// needs to know.
pub struct Owner {
    cluster: ClusterHandle,
    link: Arc<ServerLink>,
    tools: Rc<TryTools>,
    _alarm: Alarm,
    requests: BTreeMap<RequestId, Addr<Request>>,
}

/// Tells the owner which requests have changed, until the store has ended.
pub(super) async fn wake(owner: &Addr<Owner>, cluster: &ClusterHandle) {
    let mut hints = cluster.request_changes();
    while let Some(touched) = hints.next().await {
        // `send` waits until the owner has handled the message, so all changes meanwhile are merged into the next one.
        if owner.send(OwnerMessage::Changed(touched)).await.is_err() {
            return;
        }
    }
}

impl Owner {
    pub(super) fn new(host: HostTools, tools: Tools, link: Arc<ServerLink>) -> Self {
        let cluster = tools.cluster.clone();
        let _alarm = tools.alarm.clone();
        let tools = Rc::new(TryTools::new(host, WorkSource::Owner(Box::new(tools), Default::default())));
        Self { cluster, link, tools, _alarm, requests: BTreeMap::new() }
    }

    /// Starts, notifies or dismisses the actor of each touched request, depending on whether it has work for this node.
    fn reconcile(&mut self, touched: &ChangedRequests) {
        failpoint!("actor: the owner looks");
        let view = self.cluster.view();
        self.link.announce_request_changes(view.state());
        self.tools.remove_unused_inputs();
        let requests = &view.state().requests;
        let me = self.cluster.incarnation();
        let has_work = |id: &RequestId| requests.get(id).is_some_and(|live| live.has_work_for(me));
        match touched {
            ChangedRequests::Some(touched) => {
                for id in touched {
                    self.forward(*id, has_work(id), RequestMessage::JobsChanged);
                }
            }
            ChangedRequests::All => {
                let owned = requests.owned_by(me).map(LiveRequest::id);
                let all: BTreeSet<RequestId> = self.requests.keys().copied().chain(owned).collect();
                for id in all {
                    self.forward(id, has_work(&id), RequestMessage::AnythingChanged);
                }
            }
        }
    }

    /// Passes a change to the actor of a request, or starts one if there is work. An actor without work gets
    /// a last message, and then stops the tries that the state no longer wants.
    fn forward(&mut self, id: RequestId, has_work: bool, change: RequestMessage) {
        match self.requests.entry(id) {
            Entry::Occupied(actor) if has_work => drop(actor.get().try_send(change)),
            Entry::Occupied(actor) => {
                // If the mailbox is full, the actor stays in the map, and the next poll repeats the message.
                if !is_full(&actor.get().try_send(RequestMessage::NothingLeft)) {
                    actor.remove();
                }
            }
            Entry::Vacant(place) if has_work => {
                place.insert(Request::new(id, self.cluster.clone(), Rc::clone(&self.tools)).start());
            }
            Entry::Vacant(_) => {}
        }
    }
}

impl Actor for Owner {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.reconcile(&ChangedRequests::All);
        ctx.run_interval(POLL_INTERVAL, |owner, _ctx| owner.reconcile(&ChangedRequests::All));
    }
}

impl Handler<OwnerMessage> for Owner {
    type Result = ();

    fn handle(&mut self, message: OwnerMessage, _ctx: &mut Self::Context) {
        match message {
            OwnerMessage::Changed(touched) => self.reconcile(&touched),
            OwnerMessage::Ended(key, outcome) => {
                match self.requests.get(&key.request) {
                    Some(request) => deliver(request, RequestMessage::Ended(key, outcome)),
                    // The state no longer wants it, and would refuse its report.
                    None => self.tools.host.executor.forget(ProcessKey::Try(key)),
                }
            }
        }
    }
}
