//! The newest applied state of this node, and the readers that wait for it.

use std::{
    collections::BTreeSet,
    sync::{
        Arc, RwLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use capstan_model::{
    buggify, failpoint,
    ids::{CommandId, RequestId},
    machine::{event::Event, rejection::Rejection, reply::Reply},
    sometimes,
};
use tokio::sync::watch;

use crate::{
    handle::{ReadError, View},
    write::{
        changed_requests::{Announcer, ChangedRequests, RequestChanges},
        outbox::Outbox,
    },
};

/// The delay of a late wake-up, in simulations.
const WOKEN_LATE: Duration = Duration::from_millis(10);

/// Holds the published view. Only apply writes it, after the rows of a batch.
pub(crate) struct Publisher {
    view: RwLock<View>,
    index: watch::Sender<u64>,
    /// As `index`, without the batches that only change variables and requests.
    nodes: watch::Sender<u64>,
    requests: Announcer,
    outbox: Arc<Outbox>,
    bugs: AtomicU64,
}

/// The effects of a batch of entries, for callers and actors that wait for them.
#[derive(Debug, Default)]
pub(crate) struct Effects {
    pub(crate) replies: Vec<(CommandId, Reply)>,
    /// The requests that changed.
    pub(crate) requests: BTreeSet<RequestId>,
    /// Set if a node was drained, is leaving or was lost. Then the tries of its requests must stop.
    pub(crate) owner_changed: bool,
    /// Set if anything but variables, blobs and requests changed.
    pub(crate) nodes_changed: bool,
}

impl Effects {
    /// Records which listeners an event concerns.
    pub(crate) fn note(&mut self, event: &Event) {
        match event {
            Event::Workflow(event) => {
                self.requests.insert(event.request());
            }
            Event::VariablePut { .. } | Event::VariableDeleted { .. } | Event::Blob(_) => {}
            Event::NodeDrained { .. } | Event::NodeLeaving { .. } | Event::NodeLost { .. } => {
                self.owner_changed = true;
                self.nodes_changed = true;
            }
            _ => self.nodes_changed = true,
        }
    }
}

impl Publisher {
    pub(crate) fn new(view: View, outbox: Arc<Outbox>) -> Self {
        let index = watch::Sender::new(view.index());
        let nodes = watch::Sender::new(view.index());
        let requests = Announcer::new();
        let bugs = AtomicU64::new(0);
        Self { view: RwLock::new(view), index, nodes, requests, outbox, bugs }
    }

    pub(crate) fn view(&self) -> View {
        self.view.read().expect("no holder of this lock panics").clone()
    }

    pub(crate) fn watch(&self) -> watch::Receiver<u64> {
        self.index.subscribe()
    }

    /// As [`Self::watch`], without the batches that only change variables and requests.
    pub(crate) fn watch_nodes(&self) -> watch::Receiver<u64> {
        self.nodes.subscribe()
    }

    pub(crate) fn changes(&self) -> RequestChanges {
        self.requests.subscribe()
    }

    /// Waits until `index` is published.
    pub(crate) async fn wait_for_index(&self, index: u64, timeout: Duration) -> Result<View, ReadError> {
        let view = self.view();
        if view.index() >= index {
            return Ok(view);
        }
        let mut published = self.index.subscribe();
        let reached = async { published.wait_for(|at| *at >= index).await.map(drop) };
        let reached = tokio::time::timeout(timeout, reached).await;
        if buggify!("buggify: a reader wakes up late") {
            tokio::time::sleep(WOKEN_LATE).await;
        }
        match reached {
            Ok(Ok(())) => Ok(self.view()),
            Ok(Err(_closed)) => Err(ReadError::ShuttingDown),
            Err(_elapsed) => {
                sometimes!("a read does not reach its index");
                Err(ReadError::NotReached { index, applied: self.view().index() })
            }
        }
    }

    /// Commands that have panicked in apply since this node started.
    pub(crate) fn bugs(&self) -> u64 {
        self.bugs.load(Ordering::Relaxed)
    }

    fn publish(&self, view: View) {
        let index = view.index();
        // Dropping the last view of a replaced database closes it and removes its files. Readers must not
        // wait for the lock meanwhile.
        let old = std::mem::replace(&mut *self.view.write().expect("no holder of this lock panics"), view);
        drop(old);
        self.index.send_replace(index);
    }

    /// Logs the replies of a batch, and counts those of commands that panicked. Then publishes the view, responds to
    /// the commands of this node, and announces the changed requests.
    pub(crate) fn applied(&self, view: View, effects: Effects) {
        let Effects { replies, requests, owner_changed, nodes_changed } = effects;
        let index = view.index();
        for (id, reply) in &replies {
            // The macros create a span only for a line that is logged.
            let span = || tracing::error_span!("command", %id);
            match reply {
                Ok(_) => tracing::debug!(parent: &span(), index, "applied"),
                Err(Rejection::Bug { message }) => {
                    tracing::error!(parent: &span(), message, "a command panicked in apply and was contained");
                    self.bugs.fetch_add(1, Ordering::Relaxed);
                }
                Err(rejection) => tracing::debug!(parent: &span(), index, %rejection, "rejected"),
            }
        }

        self.publish(view);
        if nodes_changed {
            self.nodes.send_replace(index);
        }
        failpoint!("publish: not announced");
        self.outbox.applied(index, replies);
        if owner_changed {
            self.requests.announce(ChangedRequests::All);
        } else if !requests.is_empty() {
            self.requests.announce(ChangedRequests::Some(requests));
        }
    }

    /// Publishes the state of an installed snapshot. It may contain commands of this node whose replies never
    /// arrived.
    pub(crate) fn installed(&self, view: View) {
        self.publish(view.clone());
        self.nodes.send_replace(view.index());
        self.outbox.installed(view.state());
        self.requests.announce(ChangedRequests::All);
    }
}

#[cfg(test)]
mod tests {
    use capstan_model::{
        ids::{Incarnation, NodeId},
        machine::state::State,
        requests::event::WorkflowEvent,
        time::Timestamp,
    };

    use super::*;
    use crate::{
        ports::FatalSink,
        storage::{
            engine::{Disk, Health, volatile::VolatileDisk},
            generation::{self, GenerationPointer},
        },
    };

    struct Ignored;

    impl FatalSink for Ignored {
        fn fatal(&self, _reason: &str) {}
    }

    #[test]
    fn variables_and_requests_wake_no_follower_of_nodes() {
        let disk: Arc<dyn Disk> = Arc::new(VolatileDisk::default());
        let generation = Arc::new(generation::open(&disk, GenerationPointer::Nothing).unwrap());
        let health = Health::new(Arc::new(Ignored));
        let view = || {
            View::new(State::default(), Arc::clone(&generation), health.clone(), tokio::time::Instant::now())
        };
        let incarnation = Incarnation { node: NodeId(1), boot: 1, nonce: 1 };
        let publisher = Publisher::new(view(), Arc::new(Outbox::new(incarnation)));
        let mut all = publisher.watch();
        let mut nodes = publisher.watch_nodes();

        let stopped = WorkflowEvent::RequestStopped { request: RequestId([1; 12]), at: Timestamp(1) };
        let cases = [
            (Event::VariableDeleted { name: "a".parse().unwrap() }, false),
            (Event::Workflow(stopped), false),
            (Event::NodeLeaving { incarnation }, true),
            (Event::SessionEnded { incarnation }, true),
        ];
        for (event, wakes) in cases {
            let mut effects = Effects::default();
            effects.note(&event);
            publisher.applied(view(), effects);
            let woken = [&mut all, &mut nodes].map(|follower| {
                let is_woken = follower.has_changed().unwrap();
                follower.borrow_and_update();
                is_woken
            });
            assert_eq!(woken, [true, wakes], "{event:?}");
        }
    }
}
