//! Checks messages to old binaries against the schema. A simulated old binary has today's decoders, so it would not
//! notice a field or a variant that the real one cannot read.

use bytes::Bytes;
use capstan_model::machine::{
    schema::{Root, SCHEMA},
    versions::{NEWEST, RELEASED},
};
use capstan_node::net::{
    frame::Frames,
    gateway::wire::{GatewayFrame, Piece},
};
use capstan_raft_store::peer::{PeerReply, PeerRequest};
use futures::FutureExt;

/// The name of the invariant.
pub(super) const READABLE: &str = "an old program gets only messages that it can read";

/// Fails unless a binary that knows versions up to `known` can read the request.
pub(super) fn check_request(request: &PeerRequest, bytes: &[u8], known: u32) -> Result<(), String> {
    match request {
        PeerRequest::Application(call) => check_call(Root::CallRequest(call.number), &call.content, known),
        _ => check(Root::PeerRequest, bytes, known),
    }
}

/// Fails unless a binary that knows versions up to `known` can read the reply. A node that has sent a request of a
/// later version can also read its reply.
pub(super) fn check_reply(request: &[u8], reply: &PeerReply, bytes: &[u8], known: u32) -> Result<(), String> {
    match reply {
        _ if known >= NEWEST => Ok(()),
        PeerReply::Application(call) => check_call(Root::CallReply(call.number), &call.content, known),
        _ => {
            let request_version =
                SCHEMA.requirement(Root::PeerRequest, request).map_or(known, |required| required.version);
            check(Root::PeerReply, bytes, known.max(request_version))
        }
    }
}

/// Fails unless a binary that knows versions up to `known` can read the content of a call. A released call is checked
/// against at least the version that introduced it: an older node refuses a call that it does not know, and some
/// callers rely on that.
fn check_call(root: Root, content: &[u8], known: u32) -> Result<(), String> {
    let released_in =
        SCHEMA.roots.get(&root.to_string()).map(|call| call.since).filter(|since| *since <= RELEASED);
    check(root, content, known.max(released_in.unwrap_or(known)))
}

/// Fails unless a binary that knows versions up to `known` can decode `bytes` as a message of type `root`.
fn check(root: Root, bytes: &[u8], known: u32) -> Result<(), String> {
    if known >= NEWEST {
        return Ok(());
    }
    match SCHEMA.requirement(root, bytes) {
        Ok(requirement) if requirement.version > known => {
            Err(format!("{requirement}, but the receiver knows only version {known}"))
        }
        Ok(_) => Ok(()),
        Err(mismatch) => Err(format!("{root}: {mismatch}")),
    }
}

/// Reads the messages in one direction of a worker's connection to an old binary. It skips the content of calls, because
/// simulated workers serve none of the real ones.
pub(super) struct Tap {
    root: Root,
    /// The newest version that the receiver knows.
    known: u32,
    frames: Frames,
    /// The pieces of an incomplete message.
    partial: Vec<u8>,
}

impl Tap {
    /// Creates a tap for messages of the type `root`, whose receiver knows versions up to `known`. Returns `None` if
    /// the receiver has the newest binary, because there is nothing to check then.
    pub(super) fn new(root: Root, known: u32) -> Option<Self> {
        let mut frames = Frames::with_limits(0, 4_096);
        frames.trust();
        (known < NEWEST).then_some(Self { root, known, frames, partial: Vec::new() })
    }

    /// Checks the messages that these bytes complete.
    pub(super) fn check(&mut self, mut bytes: &[u8]) -> Result<(), String> {
        while !bytes.is_empty() {
            self.frames.read(&mut bytes).now_or_never().and_then(Result::ok).expect("a slice can be read");
        }
        // A lying worker also sends bytes that are not frames. Every binary refuses those alike.
        while let Ok(Some(GatewayFrame::V1(piece, content))) = self.frames.take_as() {
            if let Some(message) = self.assemble(&piece, content) {
                check(self.root, &message, self.known)?;
            }
        }
        Ok(())
    }

    /// Takes the next piece, and returns the message that it completes, if any.
    fn assemble(&mut self, piece: &Piece, content: Bytes) -> Option<Bytes> {
        if matches!(piece, Piece::Urgent) {
            return Some(content);
        }
        self.partial.extend_from_slice(&content);
        matches!(piece, Piece::Last).then(|| std::mem::take(&mut self.partial).into())
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use capstan_model::{machine::encoding, placement::assignment::HostReport};
    use capstan_node::net::{
        calls::READ_JOB_OUTPUT,
        frame,
        gateway::protocol::{FromWorker, Request},
    };
    use capstan_raft_store::peer::Opaque;

    use super::{super::encode, *};

    #[test]
    fn a_request_of_the_store_needs_its_version_and_a_call_needs_its_shape() {
        let is_readable =
            |request: PeerRequest, known| check_request(&request, &encode(&request), known).is_ok();
        assert!(!is_readable(PeerRequest::GivenVote, 2) && is_readable(PeerRequest::GivenVote, 3));
        let (number, _) = READ_JOB_OUTPUT.numbers();
        assert!(!is_readable(PeerRequest::Application(Opaque { number, content: "?".into() }), RELEASED));
    }

    #[test]
    fn a_tap_checks_a_message_when_its_last_piece_has_arrived() {
        let message = FromWorker::Request(1, Box::new(Request::Report(HostReport::Restarting)));
        let mut message = Bytes::from(encoding::encode(&message));
        let mut stream = BytesMut::new();
        frame::encode(&GatewayFrame::V1(Piece::More, message.split_to(2)), &mut stream).unwrap();
        frame::encode(&GatewayFrame::V1(Piece::Last, message), &mut stream).unwrap();
        let (first, last) = stream.split_at(stream.len() - 1);
        for (known, is_readable) in [(4, false), (5, true)] {
            let mut tap = Tap::new(Root::FromWorker, known).unwrap();
            assert_eq!(tap.check(first), Ok(()));
            assert_eq!(tap.check(last).is_ok(), is_readable);
        }
    }
}
