//! Sends the messages of a worker to a gateway. No command may panic, and no other worker may change.

use std::{sync::Arc, time::Duration};

use capstan_model::{
    auth::token::SecretHash,
    blobs::BlobId,
    cluster::{
        members::{InvitationId, KeyHash},
        workers::{AdmitWorker, InviteWorkers, WorkersCommand},
    },
    ids::{DiskId, Incarnation, NodeId, RequestId},
    machine::{
        command::{Command, NodeJoined},
        versions,
    },
    placement::assignment::{Assignment, HostReport},
    processes::lrp::{
        actual::ActualKey,
        cell::{Capacity, RootfsProviders},
    },
    time::Timestamp,
};
use capstan_node::net::{
    blobs::{BlobCall, BlobStore, CHUNK_BYTES},
    gateway::{
        Gateway, GatewayParts,
        protocol::{FromWorker, Heartbeat, Hello, Request},
    },
};
use capstan_raft_store::{
    handle::{ClusterHandle, ProposeOptions},
    peer::NodeFacts,
    runtime::spawn,
    timing::Timing,
};
use capstan_testing::{
    VolatileDisk,
    alone::{self, FixedEntropy, NoPeers, VirtualClock},
    api::FixedKeys,
};
use tokio::io::duplex;

use super::worker_wire::{self, BUFFER_BYTES, facts};
use crate::{Seed, Target, Verdict, runtime};

pub(crate) const TARGET: Target = Target { name: "from_worker", run, seeds };

const SENDER: Incarnation = Incarnation { node: NodeId(2), boot: 1, nonce: 7 };
const OTHER: Incarnation = Incarnation { node: NodeId(3), ..SENDER };

/// Sends the input to the gateway of a one-node cluster, as the frames of the worker [`SENDER`]. Checks that no command
/// panics, and that the worker [`OTHER`] does not change.
fn run(input: &[u8]) -> Verdict {
    runtime::block_on(async {
        let clock = Arc::new(VirtualClock::default());
        let cluster = alone::start(Arc::new(VolatileDisk::default()), Arc::clone(&clock) as _, &[]).await;
        admit_both(&cluster).await;
        let gateway = Gateway::start(GatewayParts {
            cluster: cluster.clone(),
            transport: Arc::new(NoPeers),
            secret_keys: Arc::new(FixedKeys::default()),
            blobs: BlobStore::new(
                cluster.clone(),
                Arc::new(NoPeers),
                Arc::new(VolatileDisk::default()),
                CHUNK_BYTES,
            ),
            clock,
            entropy: Arc::new(FixedEntropy::default()),
            timing: Timing::default(),
        });

        let other_worker_state = || {
            let view = cluster.view();
            (view.state().workers.get(OTHER.node).cloned(), Assignment::of(view.state(), OTHER).hash())
        };
        let before = other_worker_state();
        let (mut worker_end, gateway_end) = duplex(BUFFER_BYTES);
        let serving = gateway.clone();
        spawn(async move { serving.serve(Box::new(gateway_end), key(SENDER)).await });
        worker_wire::send(input, &mut worker_end).await;

        assert_eq!(cluster.status().bugs, 0, "a command has panicked");
        assert_eq!(other_worker_state(), before, "another worker has changed");
        Verdict::of(gateway.connections() == 1)
    })
}

fn key(worker: Incarnation) -> KeyHash {
    KeyHash([worker.node.0 as u8; 32])
}

/// Raises the cluster version, and lets the workers [`SENDER`] and [`OTHER`] join with one invitation.
async fn admit_both(cluster: &ClusterHandle) {
    capstan_testing::raise(cluster, None).await;
    let invitation = InvitationId([1; 8]);
    let hash = SecretHash([2; 32]);
    let newest = versions::NEWEST;
    let invite =
        InviteWorkers { id: invitation, hash, lifetime_secs: 60, uses: 2, terms: Default::default() };
    let mut commands = vec![WorkersCommand::Invite(Box::new(invite))];
    for incarnation in [SENDER, OTHER] {
        let admit = AdmitWorker { invitation, hash, key: key(incarnation), name: "w".into(), newest };
        let NodeFacts { peer_address, http_address, slots, job_types } = facts();
        let joined =
            NodeJoined { incarnation, disk: DiskId(1), peer_address, http_address, slots, job_types };
        commands.extend([
            WorkersCommand::Admit(admit.into()),
            WorkersCommand::Joined { joined: joined.into(), newest },
        ]);
    }

    for command in commands {
        let committed = cluster.propose(Command::Workers(command), ProposeOptions::progress()).await;
        committed.expect("the only voter commits").reply.expect("the invitation admits both");
    }
}

fn seeds() -> Vec<Seed> {
    let heartbeat = Heartbeat { sent: Duration::from_secs(1), has_alarm: true };
    let disk = DiskId(1);
    let release = "0.1.0".into();
    let hello = Hello { incarnation: SENDER, disk, facts: facts(), newest: 4, release, index: 0, hash: 0 };
    let session = |name, requests: Vec<Request>| {
        let mut messages =
            vec![FromWorker::Hello(hello.clone().into(), heartbeat), FromWorker::Heartbeat(heartbeat)];
        messages.extend((1..).zip(requests).map(|(id, request)| FromWorker::Request(id, request.into())));
        Seed::new(name, worker_wire::input(&messages))
    };
    let guid = "web".parse().expect("a guid");
    let key = ActualKey::new(&guid, 0);
    let reports = [
        HostReport::Announce {
            zone: "z".into(),
            capacity: Capacity { memory_mb: 1_024, disk_mb: 1_024, containers: 9 },
            rootfs: RootfsProviders { preloaded: vec!["host".into()], schemes: vec![] },
            isolation: Default::default(),
            kept: vec![5],
            network: None,
        },
        HostReport::Running { key: key.clone(), instance_guid: 5, net: Arc::default() },
        HostReport::Crashed { key, instance_guid: 5, reason: "exit 1".into(), cause: None },
        HostReport::TaskEnded { guid, created_at: Timestamp(1), outcome: Default::default() },
        HostReport::Away,
        HostReport::Guardian(None),
        HostReport::Restarting,
        HostReport::Leaving,
    ];
    let reads = vec![
        Request::Secret("db".parse().expect("a name")),
        Request::Endpoints("web".into()),
        Request::Blob(BlobCall::Read { blob: BlobId::of(RequestId([1; 12]), b"a"), offset: 0 }),
    ];
    vec![session("reports", reports.map(Request::Report).into()), session("reads", reads)]
}
