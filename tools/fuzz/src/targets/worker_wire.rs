//! What the two targets of the protocol between workers and gateways share.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use capstan_model::machine::encoding;
use capstan_node::net::{
    frame,
    gateway::wire::{GatewayFrame, Piece},
};
use capstan_raft_store::peer::NodeFacts;
use serde::Serialize;
use tokio::{
    io::{AsyncWriteExt, DuplexStream},
    time::sleep,
};

/// The room in a connection. Nobody reads the far end, so it has to hold every input.
pub(super) const BUFFER_BYTES: usize = 1 << 20;
const FRAMES_MAX: usize = 20;
/// The pause after each frame, in which the other end acts on it.
const PAUSE: Duration = Duration::from_millis(300);

/// Sends an input. It is a sequence of frames: a byte for the kind, a byte for the length, and the content.
/// They get correct headers, so that mutations pass the checksum.
pub(super) async fn send(mut input: &[u8], stream: &mut DuplexStream) {
    for _ in 0..FRAMES_MAX {
        let [kind, length, rest @ ..] = input else { return };
        let content_bytes = rest.len().min(usize::from(*length));
        let (content, remaining) = rest.split_at(content_bytes);
        input = remaining;
        let piece = match kind % 3 {
            0 => Piece::Last,
            1 => Piece::More,
            _ => Piece::Urgent,
        };
        let mut out = BytesMut::new();
        frame::encode(&GatewayFrame::V1(piece, Bytes::copy_from_slice(content)), &mut out)
            .expect("a small frame");
        if stream.write_all(&out).await.is_err() {
            return;
        }
        sleep(PAUSE).await;
    }
}

/// Encodes messages as an input for [`send`]. Each is split into frames of at most 255 bytes, whose kind is 1 if more
/// follow, and 0 for the last.
pub(super) fn input(messages: &[impl Serialize]) -> Vec<u8> {
    let mut input = Vec::new();
    for message in messages {
        let bytes = encoding::encode(message);
        let mut pieces = bytes.chunks(u8::MAX.into()).peekable();
        while let Some(piece) = pieces.next() {
            let has_more = pieces.peek().is_some();
            input.extend([u8::from(has_more), piece.len() as u8]);
            input.extend(piece);
        }
    }
    input
}

pub(super) fn facts() -> NodeFacts {
    NodeFacts { peer_address: "".into(), http_address: "".into(), slots: 4, job_types: vec!["noop".into()] }
}
