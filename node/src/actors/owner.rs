//! Finds the requests with work for this node, and has an actor for each of them.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    sync::Arc,
    time::Duration,
};

use actix::{Actor, Addr, AsyncContext, Context, Handler, Message};
use capstan_model::{buggify, failpoint, ids::RequestId, sometimes, workflow::request::LiveRequest};
use capstan_raft_store::changed_requests::ChangedRequests;
use tokio::sync::broadcast::error::RecvError;

use super::{
    Tools,
    mailbox::{deliver, is_full},
    request::{Request, RequestMessage},
};
use crate::executor::{ExecEvent, Outcome, ProcessKey, Standing, TryKey};

/// The time between looks without a hint. A full mailbox drops hints, and in an idle cluster no other hint
/// follows.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// The delay of late ends in simulations.
const LATE_BY: Duration = Duration::from_millis(50);

#[derive(Debug, Message)]
#[rtype(result = "()")]
pub enum OwnerMessage {
    /// These requests may have changed. Losing this message does no harm.
    Changed(ChangedRequests),
    /// A try has ended.
    Ended(TryKey, Arc<Outcome>),
}

/// Starts the request actors of a node. State has everything that it needs to know.
pub struct Owner {
    tools: Tools,
    requests: BTreeMap<RequestId, Addr<Request>>,
}

/// Runs the owner and passes events to it.
pub async fn run(tools: Tools) {
    let owner = Owner { tools: tools.clone(), requests: BTreeMap::new() }.start();
    let mut hints = tools.cluster.request_changes();
    let mut events = tools.executor.events();
    loop {
        tokio::select! {
            touched = hints.next() => {
                let Some(touched) = touched else { return };
                // This waits until the look has ended. So all changes meanwhile lead to one more look.
                if owner.send(OwnerMessage::Changed(touched)).await.is_err() {
                    return;
                }
            }
            event = events.recv() => {
                if buggify!("buggify: ends of processes are heard late") {
                    tokio::time::sleep(LATE_BY).await;
                }
                let ended = match event {
                    Ok(ExecEvent::Ended { key: ProcessKey::Try(key), outcome }) => vec![(key, outcome)],
                    Ok(ExecEvent::Ended { key: ProcessKey::Call(_), .. }) => vec![],
                    Err(RecvError::Lagged(_)) if capstan_model::mutant!("missed-ends-ignored") => vec![],
                    Err(RecvError::Lagged(missed)) => {
                        sometimes!("ends of processes are missed");
                        tracing::warn!(missed, "missed the ends of processes: reading them from the register");
                        ended_tries(&tools).await
                    }
                    Ok(ExecEvent::Gone) | Err(RecvError::Closed) => return,
                };
                for (key, outcome) in ended {
                    if owner.send(OwnerMessage::Ended(key, outcome)).await.is_err() {
                        return;
                    }
                }
            }
        }
    }
}

async fn ended_tries(tools: &Tools) -> Vec<(TryKey, Arc<Outcome>)> {
    let register = tools.executor.register().await.unwrap_or_default();
    let ended = register.into_iter().filter_map(|entry| match (entry.key, entry.standing) {
        (ProcessKey::Try(key), Standing::Ended(outcome)) => Some((key, outcome)),
        _ => None,
    });
    ended.collect()
}

impl Owner {
    fn look(&mut self, touched: &ChangedRequests) {
        failpoint!("actor: the owner looks");
        let view = self.tools.cluster.view();
        let (requests, me) = (&view.state().requests, self.tools.cluster.incarnation());
        let has_work = |id: &RequestId| requests.get(id).is_some_and(|live| live.has_work_for(me));
        match touched {
            ChangedRequests::Some(touched) => {
                for id in touched {
                    self.pass_on(*id, has_work(id), RequestMessage::JobsChanged);
                }
            }
            ChangedRequests::All => {
                self.tools.executor.keep_workspaces(&|id| {
                    requests.get(&id).is_some_and(|live| live.progress.owner == Some(me))
                });
                let owned = requests.owned_by(me).map(LiveRequest::id);
                let all: BTreeSet<RequestId> = self.requests.keys().copied().chain(owned).collect();
                for id in all {
                    self.pass_on(id, has_work(&id), RequestMessage::AnythingChanged);
                }
            }
        }
    }

    /// Passes a change to the actor of a request, or starts one if there is work. An actor without work gets
    /// a last message, and then stops the tries that the state no longer wants.
    fn pass_on(&mut self, id: RequestId, has_work: bool, change: RequestMessage) {
        match self.requests.entry(id) {
            Entry::Occupied(actor) if has_work => drop(actor.get().try_send(change)),
            Entry::Occupied(actor) => {
                if !is_full(&actor.get().try_send(RequestMessage::NothingLeft)) {
                    actor.remove();
                }
            }
            Entry::Vacant(place) if has_work => {
                place.insert(Request::new(id, self.tools.clone()).start());
            }
            Entry::Vacant(_) => {}
        }
    }
}

impl Actor for Owner {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.look(&ChangedRequests::All);
        ctx.run_interval(LOOK_EVERY, |owner, _ctx| owner.look(&ChangedRequests::All));
    }
}

impl Handler<OwnerMessage> for Owner {
    type Result = ();

    fn handle(&mut self, message: OwnerMessage, _ctx: &mut Self::Context) {
        match message {
            OwnerMessage::Changed(touched) => self.look(&touched),
            OwnerMessage::Ended(key, outcome) => {
                match self.requests.get(&key.request) {
                    Some(request) => deliver(request, RequestMessage::Ended(key, outcome)),
                    // The state no longer wants it, and would refuse its report.
                    None => self.tools.executor.forget(ProcessKey::Try(key)),
                }
            }
        }
    }
}
