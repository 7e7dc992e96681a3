//! Real messages between nodes, from which the seeds are made.

use bytes::BufMut;
use capstan_api::ports::{
    JobOutputPiece, JobOutputPlace, JobOutputRead, MeasuredInstance, OutputFrom, OutputLine, OutputPage,
    OutputPlace, OutputStream, ReadJobOutput, ReadOutput, TryStatus,
};
use capstan_model::{
    cluster::members::{InvitationId, JoinToken, KeyHash},
    ids::{ClusterId, CommandId, DiskId, Incarnation, JobId, NodeId, RequestId, TryNo},
    machine::{
        command::{Command, EncodedCommand, SettledMark},
        versions::{self, Upgrade, UpgradeChoice, UpgradeReadiness},
    },
    processes::lrp::actual::ActualKey,
    time::Timestamp,
};
use capstan_node::net::{
    calls::{LIVE_STATUS, MEASURE_INSTANCES, NODE_STATUS, READ_JOB_OUTPUT, READ_OUTPUT},
    peer::message::{Hello, Hello2, JoinApplicant, Message, PROTOCOL, PeerMessage, WorkerApplicant},
};
use capstan_raft_store::peer::{
    Batch, Channel, FetchStep, ForwardError, GivenVote, Heartbeat, HeartbeatReply, JoinResult, KnownPeer,
    NodeFacts, PeerIdentity, PeerReply, PeerRequest, SnapshotStep,
};

/// The incarnation of the sender.
pub(crate) const INCARNATION: Incarnation = Incarnation { node: NodeId(2), boot: 5, nonce: 6 };

/// One message of each kind, with its name.
pub(crate) fn all() -> Vec<(&'static str, PeerMessage)> {
    let joined = JoinResult { cluster: ClusterId(3), node: NodeId(4), peers: members(), learner: true };
    let secret = join_token().secret;
    let newest = versions::NEWEST;
    let worker = WorkerApplicant { secret, name: "db-7".into(), newest, known_as: Some(NodeId(41)) };
    let messages = [
        ("hello", hello()),
        ("refused", Message::Refused { reason: "no".to_owned() }),
        ("hello-2", hello_2()),
        ("join", join()),
        ("join-proof", Message::JoinProof { proof: [7; 32] }),
        ("join-request", join_request()),
        ("joined", Message::Joined(joined)),
        ("removed", Message::Removed { reason: "no".to_owned() }),
        ("not-now", Message::NotNow { reason: "no".to_owned() }),
        ("worker-request", Message::WorkerRequest(worker)),
    ];
    let calls = requests()
        .into_iter()
        .map(|(name, request)| (name, Message::Call { id: 300, deadline_ms: 1_000, request }));
    let responses = replies().into_iter().map(|(name, reply)| (name, Message::Reply { id: 300, reply }));
    messages
        .into_iter()
        .chain(calls)
        .chain(responses)
        .map(|(name, message)| (name, PeerMessage::V1(message)))
        .collect()
}

/// Puts a payload into a frame with a correct header.
pub(crate) fn framed(payload: &[u8]) -> Vec<u8> {
    let mut frame = Vec::with_capacity(payload.len() + 8);
    frame.put_u32_le(u32::try_from(payload.len()).expect("inputs are small"));
    frame.put_u32_le(crc32c::crc32c(payload));
    frame.extend_from_slice(payload);
    frame
}

/// The hello of node 2.
pub(crate) fn hello() -> Message {
    Message::Hello(Box::new(Hello { protocol: PROTOCOL, channel: Channel::Forward, identity: identity() }))
}

/// The hello that node 2 sends on an encrypted connection.
pub(crate) fn hello_2() -> Message {
    Message::Hello2(Box::new(Hello2 {
        protocol: PROTOCOL,
        channel: Channel::Forward,
        identity: identity(),
        newest: versions::NEWEST,
        address: "10.0.0.2:8741".into(),
        proof: Some([7; 32]),
    }))
}

fn identity() -> PeerIdentity {
    PeerIdentity {
        cluster: Some(ClusterId(3)),
        node: INCARNATION.node,
        disk: DiskId(4),
        incarnation: INCARNATION,
        cluster_version: 1,
    }
}

/// The token of a machine that joins.
pub(crate) fn join_token() -> JoinToken {
    JoinToken {
        id: InvitationId([1; 8]),
        secret: [2; 16],
        addresses: vec!["10.0.0.1:8741".to_owned()],
        is_worker: false,
    }
}

/// The first message of that machine.
pub(crate) fn join() -> Message {
    Message::Join { invitation: join_token().id }
}

/// Its second message.
pub(crate) fn join_request() -> Message {
    let address = "10.0.0.4:8741".into();
    Message::JoinRequest(JoinApplicant { secret: join_token().secret, address, newest: versions::NEWEST })
}

pub(crate) fn members() -> Vec<KnownPeer> {
    let key = Some(KeyHash([6; 32]));
    let address = "10.0.0.1:8741".into();
    vec![KnownPeer { node: NodeId(1), key, address }]
}

fn requests() -> Vec<(&'static str, PeerRequest)> {
    let heartbeat = Heartbeat {
        incarnation: INCARNATION,
        disk: DiskId(4),
        facts: NodeFacts {
            peer_address: "10.0.0.2:8741".into(),
            http_address: "10.0.0.2:8641".into(),
            slots: 4,
            job_types: vec!["noop".into(), "sleep".into()],
        },
        wall: Timestamp(1_700_000_000_000_000_001),
        checksum: Some((1_024, 7)),
        applied: 1_100,
        disk_nearly_full: false,
        unused: Some(8),
    };
    let command =
        EncodedCommand::new(CommandId { incarnation: INCARNATION, seq: 9 }, None, Command::TakeOver);
    let command = command.expect("a small command");
    let batch = Batch {
        settled: SettledMark { incarnation: INCARNATION, below: 9 },
        progress: vec![command.clone()],
        client: vec![command],
    };
    let step = |step| PeerRequest::Snapshot(step);
    let read_output = ReadOutput {
        key: ActualKey::new(&"p".parse().expect("a guid"), 3),
        from: OutputFrom::Lines { since: Some(Timestamp(1)), tail: Some(2) },
        stream: Some(OutputStream::Stdout),
        grep: None,
        version: None,
    };
    let read_job_output = ReadJobOutput {
        request: RequestId([7; 12]),
        job: JobId(*b"a0B1"),
        try_no: TryNo(2),
        after: JobOutputPlace { stdout: 300, stderr: 0 },
        index: 12,
    };
    let ready = UpgradeReadiness {
        node: NodeId(2),
        newest: versions::NEWEST,
        since: Timestamp(1),
        choice: UpgradeChoice::default(),
        without: vec![NodeId(3)],
    };
    vec![
        ("append", PeerRequest::Append("append".into())),
        ("vote", PeerRequest::Vote("vote".into())),
        ("snapshot-begin", step(SnapshotStep::Begin { transfer: 1, manifest: "manifest".into() })),
        ("snapshot-chunk", step(SnapshotStep::Chunk { transfer: 1, file: 2, offset: 3, bytes: "db".into() })),
        ("snapshot-end", step(SnapshotStep::End { transfer: 1, vote_and_meta: "meta".into() })),
        ("forward", PeerRequest::Forward(batch)),
        ("read-index", PeerRequest::ReadIndex),
        ("read-index-with", PeerRequest::ReadIndexWith(GivenVote { term: 3, candidate: NodeId(2) })),
        ("given-vote", PeerRequest::GivenVote),
        ("heartbeat", PeerRequest::Heartbeat(Box::new(heartbeat))),
        ("live-status", LIVE_STATUS.request(&Some(RequestId([7; 12])))),
        ("read-output", READ_OUTPUT.request(&read_output)),
        ("read-job-output", READ_JOB_OUTPUT.request(&read_job_output)),
        ("node-status", NODE_STATUS.request(&())),
        ("measure", MEASURE_INSTANCES.request(&vec![7, 300])),
        ("ready", PeerRequest::Ready(ready)),
        ("members", PeerRequest::Members),
        ("lead", PeerRequest::Lead(NodeId(2))),
        ("fetch-begin", PeerRequest::FetchSnapshot(FetchStep::Begin { index: 300 })),
        ("fetch-chunk", PeerRequest::FetchSnapshot(FetchStep::Chunk { transfer: 1, file: 2, offset: 3 })),
    ]
}

fn replies() -> Vec<(&'static str, PeerReply)> {
    let acknowledged =
        HeartbeatReply::Acknowledged { median: Some(Timestamp(1)), checksum: Some((1_024, 7)) };
    let status = TryStatus {
        request: RequestId([7; 12]),
        job: JobId(*b"a0B1"),
        try_no: TryNo(2),
        status: "half done".to_owned(),
    };
    let line = OutputLine {
        at: Timestamp(1),
        stream: OutputStream::Stderr,
        source: "APP".to_owned(),
        text: "ready".to_owned(),
        version: None,
        event: None,
    };
    let output = OutputPage {
        lines: vec![line],
        next: OutputPlace { file: 1, offset: 2 },
        is_last: false,
        is_known: true,
    };
    let piece = JobOutputPiece {
        at: Timestamp(1),
        stream: OutputStream::Stdout,
        start: 300,
        bytes: b"half of a li".as_slice().into(),
    };
    let measured = MeasuredInstance { instance_guid: 7, memory_bytes: 300, cpu_ms: 5 };
    let upgrade = Upgrade {
        to: versions::NEWEST,
        at: Some(Timestamp(1)),
        missing: vec![NodeId(3)],
        held_by: vec![],
        without: vec![NodeId(4)],
    };
    let chunk = SnapshotStep::Chunk { transfer: 1, file: 2, offset: 3, bytes: "db".into() };
    vec![
        ("raft-reply", PeerReply::Raft("reply".into())),
        ("snapshot-reply", PeerReply::Snapshot(Some("reply".into()))),
        ("forwarded", PeerReply::Forwarded(Ok(12))),
        ("forward-refused", PeerReply::Forwarded(Err(ForwardError::NotLeader { leader: Some(NodeId(1)) }))),
        ("read-index-reply", PeerReply::ReadIndex(Err(ForwardError::Unknown { reason: "late".to_owned() }))),
        ("acknowledged", PeerReply::Heartbeat(acknowledged)),
        ("is-empty", PeerReply::IsEmpty(true)),
        ("failed", PeerReply::Failed("no".to_owned())),
        ("statuses", LIVE_STATUS.reply(&vec![status])),
        ("output", READ_OUTPUT.reply(&Ok(output))),
        ("job-output", READ_JOB_OUTPUT.reply(&JobOutputRead::Written(vec![piece]))),
        ("job-output-ended", READ_JOB_OUTPUT.reply(&JobOutputRead::Ended { index: 13 })),
        ("status-of-node", NODE_STATUS.reply(&b"{}".to_vec())),
        ("measured", MEASURE_INSTANCES.reply(&vec![measured])),
        ("upgrade", PeerReply::Ready(Ok(Some(upgrade)))),
        ("known-members", PeerReply::Members(members())),
        ("not-fit", PeerReply::Lead(Err("its clock is wrong".to_owned()))),
        ("fetched", PeerReply::FetchedSnapshot(Ok(chunk))),
    ]
}
