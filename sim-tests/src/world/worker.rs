//! One incarnation of a worker: its real link and actors on a simulated machine, and the tasks that observe it.

use std::sync::{Arc, Mutex};

use capstan_api::ports::SecretError;
use capstan_model::{
    blobs::BlobError,
    ids::{Incarnation, NodeId},
    placement::assignment::{Assignment, HostReport},
    secrets::SecretName,
    sometimes,
};
use capstan_node::{
    actors::{self, Alarm, host::HostTools},
    config::worker_identity::WorkerIdentity,
    net::{
        blobs::{BlobCall, BlobReply},
        link::{Link, LinkError, ReportOutcome},
        worker::connection::{CallHandler, Connection, DisconnectReason, WorkerLink, WorkerParts},
    },
    rpc::tries::TryList,
    work::executor::{Executor, lease},
};
use capstan_raft_store::{
    peer::{NodeFacts, Opaque, PeerReply},
    ports::{Clock, Entropy},
    runtime,
};
use futures::future::{BoxFuture, FutureExt, ready};
use tokio::sync::{mpsc, watch};

use super::{Ground, Machines, NodeParts, SimEntropy, World, node::Watcher};
use crate::{
    disk::Loss,
    net::{Job, Place, SimDialer},
    oracle::Observation,
};

/// The nonce of every incarnation that runs on the copy of a data directory.
const NONCE_OF_COPIES: u64 = 0xc0_91ed;

/// Whether an incarnation runs on the copy of a worker's data directory.
pub(crate) fn is_copy(incarnation: Incarnation) -> bool {
    incarnation.nonce == NONCE_OF_COPIES
}

impl NodeParts {
    /// Starts the worker, and runs the work that arrives, until its tasks are dropped.
    pub(super) async fn run_worker(self, mut jobs: mpsc::UnboundedReceiver<Job>) {
        let watcher = self.watcher();
        let machine = self.machines.machine(self.node);
        let identity = machine.change_identity(|identity| identity.boot += 1);
        let entropy = SimEntropy::new(self.entropy_seed);
        let (link, connection) = self.machines.new_link(&self.ground, &identity, entropy.u64(), entropy);
        let executor: Arc<dyn Executor> = Arc::new(self.executor.with_kept_units(self.has_service));
        if executor.begin(link.incarnation()).await.is_err() || self.drivers.take_over().await.is_err() {
            return; // The machine has lost its power.
        }

        let watched =
            Arc::new(WatchedLink { link: link.clone(), watcher: watcher.clone(), seen: Mutex::default() });
        runtime::spawn(lease::follow(link.lease(), Arc::clone(&executor)));
        runtime::spawn(watch_link(Arc::clone(&watched)));
        let tools = HostTools {
            link: watched,
            executor,
            jobs: self.ground.job_types(self.node),
            clock: self.clock,
            cell: Some(self.ground.cell(self.node, self.drivers)),
            alarm: Alarm::default(),
        };

        let tries = machine.tries(TryList::Assignment(link.clone()), &tools.executor, &tools.jobs);
        // The worker serves calls for output, and echoes all others.
        let echo = echo(self.node);
        let serve: CallHandler =
            Arc::new(move |call: Opaque| tries.serve_output(&call).unwrap_or_else(|| echo(call)));

        self.machines.links.lock().expect("nothing panics while holding it").insert(self.node, link);
        tokio::task::spawn_local(watcher.clone().run_actors(actors::host::run(tools)));
        runtime::spawn(connection.run(serve).map(move |ended| end_when_rejected(&watcher, &ended)));
        while let Some(job) = jobs.recv().await {
            runtime::spawn(job());
        }
    }
}

impl Machines {
    /// Opens connections with the key of a worker.
    pub(crate) fn dialer(&self, worker: Place) -> SimDialer {
        let machine = self.machine(worker);
        let net = Arc::clone(&self.net);
        let clock = Arc::clone(&machine.clock);
        let endpoint = machine.setup().endpoint;
        SimDialer { net, worker, key: endpoint.key, newest: endpoint.newest, clock }
    }

    /// Creates a worker's link to the servers, and the connection that the caller must run. `nonce` tells this
    /// incarnation from others with the same boot number.
    fn new_link(
        &self,
        ground: &Ground,
        identity: &WorkerIdentity,
        nonce: u64,
        entropy: SimEntropy,
    ) -> (WorkerLink, Connection) {
        let worker = identity.node.0;
        let machine = self.machine(identity.node.0);
        WorkerLink::new(WorkerParts {
            dialer: Arc::new(self.dialer(worker)),
            incarnation: Incarnation { node: identity.node, boot: identity.boot, nonce },
            disk: identity.disk,
            facts: NodeFacts {
                peer_address: "".into(),
                http_address: "".into(),
                slots: ground.slots,
                job_types: ground.job_types(worker).names().map(Into::into).collect(),
            },
            newest: machine.setup().endpoint.newest,
            servers: identity.servers.clone(),
            seeds: identity.seeds.clone(),
            clock: Arc::clone(&machine.clock) as _,
            entropy: Arc::new(entropy),
            timing: ground.timing.clone(),
        })
    }
}

impl World {
    /// Runs a second process on a copy of a worker's data directory, until the cluster refuses it. It has no
    /// guardian, and so starts nothing.
    pub async fn run_copy(&self, worker: Place) -> DisconnectReason {
        let machine = self.machines.machine(worker);
        machine.note_copy();
        let identity = machine.worker_identity();
        let copy = WorkerIdentity { boot: identity.boot + 1, ..identity };
        let (_link, connection) =
            self.machines.new_link(&self.ground, &copy, NONCE_OF_COPIES, SimEntropy::new(worker));
        connection.run(echo(worker)).await
    }
}

/// Replies to every call with its content, under the id of the worker.
fn echo(worker: Place) -> CallHandler {
    let number = u32::try_from(worker).expect("a run has few machines");
    Arc::new(move |call: Opaque| ready(PeerReply::Application(Opaque { number, ..call })).boxed())
}

/// Ends an incarnation that the cluster refuses, as a real worker does.
fn end_when_rejected(Watcher { node, incarnation_no, machines }: &Watcher, reason: &DisconnectReason) {
    if !machines.is_current(*node, *incarnation_no) {
        return;
    }
    machines.trace.event(*node, "refused", &[*incarnation_no], format!("{reason:?}").as_bytes());
    let is_removed =
        machines.oracle.committed_state().workers.get(NodeId(*node)).is_none_or(|worker| worker.is_revoked);
    match reason {
        DisconnectReason::Revoked if is_removed => {
            sometimes!("a worker learns that it was removed, and ends");
            machines.remove_from_world(*node);
        }
        DisconnectReason::Lost => machines.crash_and_restart(*node, Loss::Process),
        // The copy has taken its place. Its supervisor starts it again.
        DisconnectReason::Refused { .. } if machines.machine(*node).was_copied() => {
            machines.crash_and_restart(*node, Loss::Process);
        }
        _ => machines.stopped(
            *node,
            *incarnation_no,
            "the cluster refuses no honest worker",
            &reason.to_string(),
        ),
    }
}

/// Shows each assignment to the oracle before an actor gets it.
struct WatchedLink {
    link: WorkerLink,
    watcher: Watcher,
    seen: Mutex<Arc<Assignment>>,
}

impl Link for WatchedLink {
    fn incarnation(&self) -> Incarnation {
        self.link.incarnation()
    }

    /// Returns the worker's assignment, and shows it to the oracle if it has changed since the last call.
    fn assignment(&self) -> Arc<Assignment> {
        let current = self.link.assignment();
        let Watcher { node, incarnation_no, machines } = &self.watcher;
        let previous = std::mem::replace(
            &mut *self.seen.lock().expect("nothing panics while holding it"),
            current.clone(),
        );
        let is_new = current.index > 0 && !Arc::ptr_eq(&previous, &current);
        if is_new && machines.is_current(*node, *incarnation_no) {
            machines.oracle.assigned(self.incarnation(), &current);
        }
        current
    }

    fn changes(&self) -> watch::Receiver<u64> {
        self.link.changes()
    }

    fn report(&self, report: HostReport) -> BoxFuture<'static, Result<ReportOutcome, LinkError>> {
        self.link.report(report)
    }

    fn secret(&self, name: SecretName) -> BoxFuture<'static, Result<Vec<u8>, SecretError>> {
        self.link.secret(name)
    }

    fn blob(&self, call: BlobCall) -> BoxFuture<'static, Result<BlobReply, BlobError>> {
        self.link.blob(call)
    }
}

/// Shows the leases of a worker to the oracle, and stores its lists of servers.
async fn watch_link(watched: Arc<WatchedLink>) {
    let WatchedLink { link, watcher: Watcher { node, incarnation_no, machines }, .. } = &*watched;
    let machine = machines.machine(*node);
    let timing = machines.timing;
    let mut lease = link.lease();
    let mut servers = link.servers();
    // The link has the senders, so no wait fails.
    loop {
        tokio::select! {
            biased;
            _ = servers.changed() => {
                let servers = servers.borrow_and_update().clone();
                machine.change_identity(|identity| identity.servers = servers);
            }
            _ = lease.changed() => {
                let until = *lease.borrow_and_update();
                if let Some(until) = until && machines.is_current(*node, *incarnation_no) {
                    machines.oracle.observe(&Observation::LeaseRenewed {
                        worker: link.incarnation(),
                        since: until.saturating_sub(timing.lease),
                        heard: machines.net.last_heard(*node),
                        now: machine.clock.monotonic(),
                        timing,
                    });
                }
            }
        }
    }
}
