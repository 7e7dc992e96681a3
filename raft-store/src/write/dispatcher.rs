//! Carries batches from this node's outbox to the leader.
//!
//! It sends a batch when fewer than four are in flight, after it has let commands [gather](super::gather). A
//! batch that no leader took goes out again under the same ids.

use std::{sync::Arc, time::Duration};

use capstan_model::{buggify, failpoint, ids::NodeId, sometimes};
use tokio::sync::{Semaphore, watch};

use crate::{
    handle::ProposeError,
    membership::new_leader,
    peer::{Batch, Channel, ForwardError, PeerError, PeerReply, PeerRequest, Transport, network},
    runtime, timing,
    write::{
        gather::BatchDelay,
        outbox::{BATCHES_IN_FLIGHT, Outbox},
        sequencer::Sequencer,
    },
};

/// The time limit for the commit of a small batch.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause before a refused batch is sent again.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// After this time without a response, the commands of a batch are sent again under the same ids.
pub(crate) fn forward_timeout(batch: &Batch) -> Duration {
    FORWARD_TIMEOUT + timing::transfer_max(batch.bytes())
}

/// Sends batches from this node's outbox to the leader.
#[derive(Clone)]
pub(crate) struct Dispatcher {
    pub(crate) outbox: Arc<Outbox>,
    pub(crate) sequencer: Arc<Sequencer>,
    /// The leader as far as this node knows.
    pub(crate) leader: watch::Receiver<Option<NodeId>>,
    pub(crate) node: NodeId,
    pub(crate) transport: Arc<dyn Transport>,
}

impl Dispatcher {
    /// Sends batches, a few at a time, until the node stops.
    pub(crate) async fn run(self) {
        let permits = Arc::new(Semaphore::new(BATCHES_IN_FLIGHT));
        let mut gathering = BatchDelay::default();
        loop {
            self.outbox.ready.notified().await;
            gathering.expect(self.outbox.expected());
            gathering.wait(|| self.outbox.queued(), &self.outbox.ready).await;
            loop {
                let permit =
                    Arc::clone(&permits).acquire_owned().await.expect("the semaphore is never closed");
                let Some(batch) = self.outbox.take_batch() else { break };
                let dispatcher = self.clone();
                runtime::spawn(async move {
                    if buggify!("buggify: a batch leaves late") {
                        tokio::time::sleep(RETRY_PAUSE).await;
                    }
                    dispatcher.deliver(batch).await;
                    drop(permit);
                });
            }
        }
    }

    /// Sends a batch to the leader. If the leader has no room, the client commands fail. After other errors the batch
    /// goes back to the outbox.
    async fn deliver(&self, batch: Batch) {
        // The replies come from the local apply, so an accepted batch needs nothing more.
        let Err(error) = self.send(&batch).await else {
            if buggify!("buggify: a batch that was taken is sent again") {
                drop(self.send(&batch).await);
            }
            return;
        };
        match error {
            ForwardError::QueueFull => self.refuse_clients(batch, &error, ProposeError::QueueFull).await,
            ForwardError::DiskNearlyFull => {
                capstan_model::sometimes!("client refused because a disk is nearly full");
                self.refuse_clients(batch, &error, ProposeError::DiskNearlyFull).await;
            }
            ForwardError::NotLeader { .. } | ForwardError::Unknown { .. } => {
                self.retry_later(batch, &error).await;
            }
        }
    }

    /// Refuses the client commands of a batch, and sends the others at once in a batch of their own. In the
    /// queue, new client commands would join them, and the leader would refuse them again.
    async fn refuse_clients(&self, mut batch: Batch, error: &ForwardError, refusal: ProposeError) {
        let progress_batch = self.outbox.refuse_client(&mut batch, &refusal);
        let send_progress = async {
            if !progress_batch.progress.is_empty()
                && let Err(error) = self.send(&progress_batch).await
            {
                self.retry_later(progress_batch, &error).await;
            }
        };
        // `batch` keeps the client commands that an earlier send may have appended. They must not be refused.
        tokio::join!(send_progress, self.retry_later(batch, error));
    }

    /// Returns a refused batch to the outbox. It keeps its permit during the pause, which limits the number
    /// of attempts in a cluster without a leader.
    async fn retry_later(&self, batch: Batch, error: &ForwardError) {
        tracing::debug!(%error, "the leader did not accept a batch");
        self.outbox.send_failed(&batch, error);
        let is_late = buggify!("buggify: a batch that came back goes out late");
        tokio::time::sleep(if is_late { RETRY_PAUSE * 10 } else { RETRY_PAUSE }).await;
        self.outbox.put_back(batch);
    }

    /// Sends a batch to the current leader, and returns the index of its entry. If another node becomes the
    /// leader meanwhile, the outcome is unknown.
    async fn send(&self, batch: &Batch) -> Result<u64, ForwardError> {
        failpoint!("dispatcher: batch not sent");
        let Some(leader) = *self.leader.borrow() else {
            return Err(ForwardError::NotLeader { leader: None });
        };
        tokio::select! {
            biased;
            answer = self.send_to(leader, batch.clone()) => answer,
            () = new_leader::other_than(self.leader.clone(), leader) => {
                sometimes!("leader deposed with a forwarded batch in flight");
                Err(ForwardError::Unknown { reason: "another node leads now".into() })
            }
        }
    }

    /// Submits a batch to the local sequencer if this node leads, or else forwards it. Returns the index of its entry.
    async fn send_to(&self, leader: NodeId, batch: Batch) -> Result<u64, ForwardError> {
        if leader == self.node {
            if buggify!("buggify: a leader takes no batch of its own") {
                return Err(ForwardError::NotLeader { leader: None });
            }
            if !batch.client.is_empty() && buggify!("buggify: a leader has no room for its own clients") {
                return Err(ForwardError::QueueFull);
            }
            return self.sequencer.submit(batch).await;
        }
        let timeout = forward_timeout(&batch);
        match self.transport.call(leader, Channel::Forward, PeerRequest::Forward(batch), timeout).await {
            Ok(PeerReply::Forwarded(result)) => result,
            Ok(other) => Err(ForwardError::Unknown { reason: network::unexpected(&other) }),
            // The batch was not delivered, so the outcome is known.
            Err(PeerError::Unreachable { .. }) => Err(ForwardError::NotLeader { leader: None }),
            Err(error @ PeerError::NoAnswer { .. }) => {
                capstan_model::sometimes!("forwarded batch had no answer");
                Err(ForwardError::Unknown { reason: error.to_string() })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::VecDeque, sync::Mutex};

    use capstan_model::{
        ids::{ClusterId, Incarnation},
        machine::{
            command::{Command, WriteCondition},
            reply::{CommandOutput, Reply},
        },
    };
    use futures::future::BoxFuture;

    use super::*;
    use crate::{
        handle::ProposeOptions,
        peer::{KnownPeer, SeedError},
    };

    const ME: Incarnation = Incarnation { node: NodeId(1), boot: 1, nonce: 9 };
    const DONE: Reply = Ok(CommandOutput::Done);

    /// The response of a scripted node to a batch.
    #[derive(Debug, Clone)]
    enum Reaction {
        /// Accepts it. This node has applied all of it when the call returns.
        Take,
        Refuse(ForwardError),
        /// Accepts a batch only if it has no client commands, like a leader with a nearly full disk.
        RefuseClients,
        /// Never responds.
        Hang,
    }

    /// Other nodes. Each follows a script and repeats its last line.
    struct Nodes {
        outbox: Arc<Outbox>,
        scripts: Mutex<Vec<(NodeId, VecDeque<Reaction>)>>,
        /// For each batch that arrived: its receiver, the number of progress commands, and that of client
        /// commands.
        received: Mutex<Vec<(u64, usize, usize)>>,
    }

    impl Transport for Nodes {
        fn call(
            &self,
            to: NodeId,
            _channel: Channel,
            request: PeerRequest,
            deadline: Duration,
        ) -> BoxFuture<'static, Result<PeerReply, PeerError>> {
            let PeerRequest::Forward(batch) = request else { unreachable!("only batches are sent") };
            self.received.lock().unwrap().push((to.0, batch.progress.len(), batch.client.len()));
            let reaction = {
                let mut scripts = self.scripts.lock().unwrap();
                let (_, script) = scripts.iter_mut().find(|(node, _)| *node == to).expect("a known node");
                if script.len() > 1 { script.pop_front() } else { script.front().cloned() }
            };
            let outbox = Arc::clone(&self.outbox);
            Box::pin(async move {
                match reaction.expect("a script has lines") {
                    Reaction::RefuseClients if !batch.client.is_empty() => {
                        Ok(PeerReply::Forwarded(Err(ForwardError::DiskNearlyFull)))
                    }
                    Reaction::Take | Reaction::RefuseClients => {
                        let ids = batch.progress.iter().chain(&batch.client).map(|sealed| sealed.id);
                        outbox.applied(7, ids.map(|id| (id, DONE)).collect());
                        Ok(PeerReply::Forwarded(Ok(7)))
                    }
                    Reaction::Refuse(error) => Ok(PeerReply::Forwarded(Err(error))),
                    Reaction::Hang => {
                        tokio::time::sleep(deadline).await;
                        Err(PeerError::NoAnswer { node: to, reason: "silence".to_owned() })
                    }
                }
            })
        }

        fn members_at(&self, _: &str) -> BoxFuture<'static, Result<Vec<KnownPeer>, SeedError>> {
            unreachable!("only batches are sent")
        }
    }

    struct World {
        nodes: Arc<Nodes>,
        leader: watch::Sender<Option<NodeId>>,
    }

    impl World {
        fn new(scripts: impl IntoIterator<Item = (u64, Vec<Reaction>)>) -> Self {
            let outbox = Arc::new(Outbox::new(ME));
            let scripts = scripts.into_iter().map(|(node, script)| (NodeId(node), script.into())).collect();
            let nodes = Arc::new(Nodes {
                outbox: Arc::clone(&outbox),
                scripts: Mutex::new(scripts),
                received: Mutex::default(),
            });
            let (leader, leaders) = watch::channel(Some(NodeId(2)));
            let dispatcher = Dispatcher {
                outbox,
                sequencer: Arc::new(Sequencer::new()),
                leader: leaders,
                node: ME.node,
                transport: Arc::clone(&nodes) as Arc<dyn Transport>,
            };
            tokio::spawn(dispatcher.run());
            Self { nodes, leader }
        }

        async fn put(&self) -> Result<u64, ProposeError> {
            let name = "a".parse().expect("a valid name");
            let put = Command::PutVariable { name, value: "v".into(), condition: WriteCondition::Any };
            let committed = self.nodes.outbox.propose(put, ProposeOptions::client()).await?;
            Ok(committed.index)
        }

        async fn report(&self) -> Result<u64, ProposeError> {
            let report = Command::FoundCluster { cluster: ClusterId(1) };
            let committed = self.nodes.outbox.propose(report, ProposeOptions::progress()).await?;
            Ok(committed.index)
        }
    }

    #[tokio::test(start_paused = true)]
    async fn progress_gets_through_while_clients_are_refused() {
        let world = Arc::new(World::new([(2, vec![Reaction::RefuseClients])]));
        for _ in 0..8 {
            let world = Arc::clone(&world);
            tokio::spawn(async move { while world.put().await == Err(ProposeError::DiskNearlyFull) {} });
        }
        let start = tokio::time::Instant::now();
        assert_eq!(world.report().await, Ok(7));
        // In the queue, the next client command would join it and get it refused again.
        assert!(start.elapsed() < RETRY_PAUSE, "it was not taken at once");
    }

    #[tokio::test(start_paused = true)]
    async fn a_refused_batch_is_sent_to_the_next_leader() {
        let world = World::new([
            (2, vec![Reaction::Refuse(ForwardError::NotLeader { leader: None })]),
            (3, vec![Reaction::Take]),
        ]);
        let elected = async {
            tokio::time::sleep(Duration::from_millis(500)).await;
            world.leader.send_replace(Some(NodeId(3)));
        };
        let (put, ()) = tokio::join!(world.put(), elected);
        assert_eq!(put, Ok(7));
        let received = world.nodes.received.lock().unwrap().len();
        assert!((20..30).contains(&received), "sent every 20 ms and not more often, {received} times");
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_for_a_deposed_leader_ends() {
        let world = World::new([(2, vec![Reaction::Hang]), (3, vec![Reaction::Take])]);
        let deposed = async {
            tokio::time::sleep(Duration::from_millis(500)).await;
            world.leader.send_replace(None);
            tokio::time::sleep(Duration::from_millis(100)).await;
            world.leader.send_replace(Some(NodeId(3)));
        };
        let start = tokio::time::Instant::now();
        let (put, ()) = tokio::join!(world.put(), deposed);
        assert_eq!(put, Ok(7));
        assert!(start.elapsed() < Duration::from_secs(1), "after {:?}", start.elapsed());
    }

    #[tokio::test(start_paused = true)]
    async fn without_a_leader_a_command_is_refused_and_not_appended() {
        let world = World::new([]);
        world.leader.send_replace(None);
        assert!(matches!(world.put().await, Err(ProposeError::NoLeader { .. })));
    }
}
