//! Sends the messages of a gateway to a worker. Its assignment never goes back.

use std::{
    io,
    sync::{Arc, Mutex},
    time::Duration,
};

use capstan_model::{
    cluster::members::KeyHash,
    ids::{DiskId, Incarnation, NodeId},
    machine::versions,
    placement::assignment::{Assignment, HostReport, IncarnationStatus},
    processes::task::{Task, TaskPhase},
    time::Timestamp,
};
use capstan_node::net::{
    gateway::{
        Stream,
        protocol::{Acknowledgement, Closure, Response, ToWorker},
    },
    link::{Link, ReportOutcome},
    worker::connection::{Dialer, WorkerLink, WorkerParts},
};
use capstan_raft_store::{
    peer::{KnownPeer, PeerReply},
    runtime::spawn,
    timing::Timing,
};
use capstan_testing::alone::{FixedEntropy, VirtualClock};
use futures::future::{BoxFuture, FutureExt, ready};
use tokio::io::duplex;

use super::worker_wire::{self, BUFFER_BYTES, facts};
use crate::{Seed, Target, Verdict, runtime};

pub(crate) const TARGET: Target = Target { name: "to_worker", run, seeds };

const KEY: KeyHash = KeyHash([1; 32]);

/// Has one connection.
struct SingleUseDialer(Mutex<Option<Box<dyn Stream>>>);

impl Dialer for SingleUseDialer {
    fn dial(&self, _: &str) -> BoxFuture<'static, io::Result<(Box<dyn Stream>, KeyHash)>> {
        let stream = self.0.lock().expect("no holder panics").take();
        ready(stream.map(|stream| (stream, KEY)).ok_or_else(|| io::Error::other("it is down"))).boxed()
    }
}

/// Sends the input to a worker as the frames of its gateway, and checks that the index of the worker's assignment never
/// decreases. The input counts as understood if the worker gets a lease and an assignment.
fn run(input: &[u8]) -> Verdict {
    runtime::block_on(async {
        let (mut gateway_end, worker_end) = duplex(BUFFER_BYTES);
        let (link, connection) = WorkerLink::new(WorkerParts {
            dialer: Arc::new(SingleUseDialer(Mutex::new(Some(Box::new(worker_end))))),
            incarnation: Incarnation { node: NodeId(2), boot: 1, nonce: 7 },
            disk: DiskId(1),
            facts: facts(),
            newest: versions::NEWEST,
            servers: servers(),
            seeds: vec![],
            clock: Arc::new(VirtualClock::default()),
            entropy: Arc::new(FixedEntropy::default()),
            timing: Timing::default(),
        });
        spawn(connection.run(Arc::new(|call| ready(PeerReply::Application(call)).boxed())));
        spawn(link.report(HostReport::Away));

        let watch = async {
            let mut changes = link.changes();
            let mut index = 0;
            while changes.changed().await.is_ok() {
                let assignment = link.assignment();
                assert!(assignment.index >= index, "the assignment has gone back");
                index = assignment.index;
                // Hashing must not panic.
                assignment.hash();
            }
        };
        tokio::select! {
            () = worker_wire::send(input, &mut gateway_end) => {}
            () = watch => {}
        }
        Verdict::of(link.lease().borrow().is_some() && link.assignment().index > 0)
    })
}

fn servers() -> Vec<KnownPeer> {
    vec![KnownPeer { node: NodeId(1), key: Some(KEY), address: "server:8841".into() }]
}

fn seeds() -> Vec<Seed> {
    let timing = Timing::default().workers();
    let wall = Timestamp(1);
    let status = IncarnationStatus { is_admitted: true, ..IncarnationStatus::default() };
    let first = Assignment { index: 5, status, ..Assignment::default() };
    let mut second = Assignment { index: 6, ..first.clone() };
    let guid = "t".parse().expect("a guid");
    let definition = Arc::default();
    let task = Task { guid, definition, created_at: wall, updated_at: wall, phase: TaskPhase::Pending };
    second.tasks.insert(task.guid.clone(), Arc::new(task));
    let messages = [
        ToWorker::Acknowledged(Acknowledgement { sent: Duration::ZERO, timing, wall, workers: 1 }),
        ToWorker::Servers(servers()),
        ToWorker::Assignment(first.clone().into()),
        ToWorker::Difference(first.difference(&second).into()),
        ToWorker::Response(1, Response::Reported(ReportOutcome::Accepted, 6).into()),
        ToWorker::Call(1, (9, vec![0].into()), Duration::from_secs(1)),
        ToWorker::Closed(Closure::Retry("it has too many workers".to_owned())),
    ];
    vec![Seed::new("session", worker_wire::input(&messages))]
}
