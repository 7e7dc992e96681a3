//! Reads frames between nodes, and the application messages in them.

use bytes::BytesMut;
use capstan_node::net::{
    calls::{
        HOST_NAME, LIVE_STATUS, MEASURE_INSTANCES, NODE_STATUS, PRUNE_JOB_LOGS, READ_JOB_LOG,
        READ_JOB_OUTPUT, READ_OUTPUT, USAGE_HISTORY,
    },
    frame::{self, Frames, ReadError},
    gateway::{CALL_WORKER, WORKER_HEARTBEATS},
    peer::message::{Message, PeerMessage},
};
use capstan_raft_store::peer::PeerRequest;
use futures::FutureExt;

use super::messages;
use crate::{Seed, Target, Verdict};

pub(crate) const TARGET: Target = Target { name: "peer_frame", run, seeds };

/// Checks that the messages of a stream do not depend on the size of the reads, and that each survives a round trip.
///
/// The first byte selects the size of the reads, and whether the rest is a stream of frames or a payload. A
/// payload gets a correct header, so that mutations pass the checksum.
fn run(input: &[u8]) -> Verdict {
    let Some((mode, rest)) = input.split_first() else { return Verdict::Refused };
    let stream = if mode & 1 == 0 { rest.to_vec() } else { messages::framed(rest) };
    let (decoded, error) = read(&stream, stream.len());
    let (decoded_in_portions, error_in_portions) = read(&stream, usize::from(mode >> 1) + 1);
    assert_eq!(decoded, decoded_in_portions, "the size of the reads changes the messages");
    assert_eq!(error.to_string(), error_in_portions.to_string(), "the size of the reads changes the error");
    for message in &decoded {
        let mut out = BytesMut::new();
        frame::encode(message, &mut out).expect("a message from a frame fits into one");
        let (again, _) = read(&out, out.len());
        assert_eq!(
            again,
            std::slice::from_ref(message),
            "a message changes when it is written and read again"
        );
        decode_application_message(message);
    }
    Verdict::of(!decoded.is_empty())
}

/// Feeds an application message to the decoder of each kind of call. Errors are expected; only a panic is a failure.
/// The store passes these messages on without reading them.
fn decode_application_message(PeerMessage::V1(message): &PeerMessage) {
    match message {
        Message::Call { request: PeerRequest::Application(call), .. } => {
            drop((LIVE_STATUS.read_request(call), READ_OUTPUT.read_request(call)));
            let _ = (READ_JOB_OUTPUT.read_request(call), NODE_STATUS.read_request(call));
            drop((READ_JOB_LOG.read_request(call), PRUNE_JOB_LOGS.read_request(call)));
            drop(MEASURE_INSTANCES.read_request(call));
            let _ = USAGE_HISTORY.read_request(call);
            drop((WORKER_HEARTBEATS.read_request(call), CALL_WORKER.read_request(call)));
        }
        Message::Reply { reply, .. } => {
            drop((LIVE_STATUS.read_reply(reply.clone()), READ_OUTPUT.read_reply(reply.clone())));
            drop((READ_JOB_OUTPUT.read_reply(reply.clone()), NODE_STATUS.read_reply(reply.clone())));
            drop((READ_JOB_LOG.read_reply(reply.clone()), PRUNE_JOB_LOGS.read_reply(reply.clone())));
            drop(MEASURE_INSTANCES.read_reply(reply.clone()));
            drop((USAGE_HISTORY.read_reply(reply.clone()), HOST_NAME.read_reply(reply.clone())));
            drop((WORKER_HEARTBEATS.read_reply(reply.clone()), CALL_WORKER.read_reply(reply.clone())));
        }
        Message::Hello(_)
        | Message::Refused { .. }
        | Message::Call { .. }
        | Message::Hello2(_)
        | Message::Join { .. }
        | Message::JoinProof { .. }
        | Message::JoinRequest(_)
        | Message::Joined(_)
        | Message::Removed { .. }
        | Message::WorkerRequest(_)
        | Message::NotNow { .. } => {}
    }
}

/// Reads all messages of a stream, `portion` bytes at a time. Also returns the error that ended it.
fn read(stream: &[u8], portion: usize) -> (Vec<PeerMessage>, ReadError) {
    let mut frames = Frames::default();
    // A trusted connection accepts frames of the full size.
    frames.trust();
    let mut messages = Vec::new();
    let mut portions = stream.chunks(portion.max(1));
    loop {
        match frames.take() {
            Ok(Some(message)) => messages.push(message),
            Ok(None) => {
                let mut portion = portions.next().unwrap_or_default();
                let arrived = frames.read(&mut portion).now_or_never();
                if let Err(end) = arrived.expect("reading from memory never waits") {
                    return (messages, end);
                }
            }
            Err(end) => return (messages, end),
        }
    }
}

/// Returns each sample message as a payload, and all of them as one stream of frames.
fn seeds() -> Vec<Seed> {
    // `run` reads a stream after an even first byte, and a payload after an odd one.
    let mut stream = BytesMut::from(&[6_u8][..]);
    for (_, message) in messages::all() {
        frame::encode(&message, &mut stream).expect("small messages");
    }
    let payload = |message: &PeerMessage| {
        let encoded = postcard::to_stdvec(message).expect("messages are serialisable");
        [&[0xff][..], &encoded].concat()
    };
    let one_each = messages::all().into_iter().map(|(name, message)| Seed::new(name, payload(&message)));
    one_each.chain([Seed::new("stream", stream.to_vec())]).collect()
}
