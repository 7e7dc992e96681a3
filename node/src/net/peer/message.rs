//! The messages between two nodes: a hello each way, then calls in one direction and replies in the other.
//!
//! On an encrypted connection the hello is a [`Hello2`]. A machine that is not a member yet sends a
//! [`Message::Join`] instead; the module `join` describes the messages after it.

use std::{mem, sync::Arc};

use bytes::{Bytes, BytesMut};
use capstan_model::{cluster::members::InvitationId, ids::NodeId};
use capstan_raft_store::peer::{Channel, JoinResult, PeerIdentity, PeerReply, PeerRequest};
use serde::{Deserialize, Serialize};
use tokio::io::AsyncRead;

use crate::net::frame::{self, Frames, MessageTooLarge, ReadError};

/// The version of this protocol. Both ends must have the same one.
pub const PROTOCOL: u32 = 1;

/// The versioned envelope of a message between two nodes. A released version never changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PeerMessage {
    V1(Message),
}

/// A message in version 1 of the protocol between nodes. New variants go at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// The first frame each way on a plain connection.
    Hello(Box<Hello>),
    /// Comes instead of a hello, or right after it. Then the sender closes the connection.
    Refused {
        /// With the remedy.
        reason: String,
    },
    /// From the node that has dialled.
    Call {
        /// Unique on this connection.
        id: u64,
        /// The time for which the caller waits from now on.
        deadline_ms: u32,
        request: PeerRequest,
    },
    Reply {
        /// That of the call.
        id: u64,
        reply: PeerReply,
    },
    /// The first frame each way on an encrypted connection.
    Hello2(Box<Hello2>),
    /// From a machine that wants to become a member.
    Join { invitation: InvitationId },
    /// The member knows the invitation.
    JoinProof { proof: [u8; 32] },
    /// The machine trusts the member from now on.
    JoinRequest(JoinApplicant),
    /// The machine is a member. The connection ends.
    Joined(JoinResult),
    /// Comes instead of a hello on an encrypted connection: the cluster has removed the node that dialled.
    Removed {
        /// With the remedy.
        reason: String,
    },
    /// Comes instead of a proof or an admission: a machine may ask again later.
    NotNow { reason: String },
    /// Comes instead of a `JoinRequest`, from a machine that wants to become a worker.
    WorkerRequest(WorkerApplicant),
}

/// The handshake message that each node sends first on an unencrypted peer connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// [`PROTOCOL`] of the sender.
    pub protocol: u32,
    /// The node that dials chooses it, and the other end repeats it.
    pub channel: Channel,
    pub identity: PeerIdentity,
}

/// The hello of binaries that know [`capstan_model::machine::versions::MEMBERS`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello2 {
    /// [`PROTOCOL`] of the sender.
    pub protocol: u32,
    /// The node that dials chooses it, and the other end repeats it.
    pub channel: Channel,
    pub identity: PeerIdentity,
    /// The newest cluster version that the sender's program knows.
    pub newest: u32,
    /// `host:port` at which the sender listens to its peers.
    pub address: Arc<str>,
    /// Shows that the sender has the same `peer.secret`; `None` if it has none.
    pub proof: Option<[u8; 32]>,
}

/// A machine that wants to become a member.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
// The secret stays out of logs.
#[debug("Applicant({address}, version {newest})")]
pub struct JoinApplicant {
    /// That of the invitation.
    pub secret: [u8; 16],
    /// `host:port` at which it will listen to its peers.
    pub address: Arc<str>,
    /// The newest cluster version that its program knows.
    pub newest: u32,
}

/// A machine that wants to become a worker.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
// The secret stays out of logs.
#[debug("WorkerApplicant({name:?}, version {newest})")]
pub struct WorkerApplicant {
    /// That of the invitation.
    pub secret: [u8; 16],
    pub name: Arc<str>,
    /// The newest cluster version that its binary knows.
    pub newest: u32,
    /// The id of a machine that has joined before, and only asks for the servers.
    pub known_as: Option<NodeId>,
}

/// Serde would copy the content of a call or a reply byte by byte, because that has no length. These copy it at once, and
/// have the same bytes on the wire.
impl PeerMessage {
    /// More than what comes before such a content.
    const HEAD_BYTES: usize = 32;

    pub(super) fn encode(mut self, out: &mut BytesMut) -> Result<(), MessageTooLarge> {
        let content = self.trailing_bytes().map(mem::take).unwrap_or_default();
        frame::encode_with(&self, &content, out)
    }

    /// Decodes a message. Some messages end with a field of raw bytes that extends to the end of the payload. For
    /// those, only the head is decoded, and the field is then filled with a single copy.
    fn decode(payload: &[u8]) -> Result<Self, ReadError> {
        if let Some(head) = payload.get(..Self::HEAD_BYTES)
            && let Ok(mut message) = postcard::from_bytes::<Self>(head)
            && let Some(content) = message.trailing_bytes()
        {
            // So far, `content` has only the bytes that were within the head.
            let content_start = head.len() - content.len();
            *content = Bytes::copy_from_slice(&payload[content_start..]);
            return Ok(message);
        }
        frame::decode(payload)
    }

    fn trailing_bytes(&mut self) -> Option<&mut Bytes> {
        match self {
            Self::V1(Message::Call { request, .. }) => request.trailing_bytes(),
            Self::V1(Message::Reply { reply, .. }) => reply.trailing_bytes(),
            Self::V1(_) => None,
        }
    }
}

impl Frames {
    /// Takes the next message; `None` if it was not read completely yet.
    ///
    /// # Errors
    /// The next bytes are not a valid frame.
    pub fn take(&mut self) -> Result<Option<PeerMessage>, ReadError> {
        self.take_with(PeerMessage::decode)
    }

    /// Waits for the next message.
    ///
    /// # Errors
    /// As [`Self::take`] and [`Self::read`].
    pub async fn receive(&mut self, socket: &mut (impl AsyncRead + Unpin)) -> Result<PeerMessage, ReadError> {
        loop {
            if let Some(message) = self.take()? {
                return Ok(message);
            }
            self.read(socket).await?;
        }
    }
}

#[cfg(test)]
mod tests {
    use capstan_api::ports::{
        JobOutputPiece, JobOutputPlace, JobOutputRead, OutputFrom, OutputLine, OutputPage, OutputPlace,
        OutputStream, ReadJobOutput, ReadOutput, TryStatus,
    };
    use capstan_model::{
        cluster::members::KeyHash,
        ids::{ClusterId, DiskId, Incarnation, JobId, RequestId, TryNo},
        processes::lrp::actual::ActualKey,
        time::Timestamp,
    };
    use capstan_raft_store::peer::KnownPeer;

    use super::*;
    use crate::net::calls::{LIVE_STATUS, READ_JOB_OUTPUT, READ_OUTPUT};

    fn identity() -> PeerIdentity {
        PeerIdentity {
            cluster: Some(ClusterId(3)),
            node: NodeId(2),
            disk: DiskId(4),
            incarnation: Incarnation { node: NodeId(2), boot: 5, nonce: 6 },
            cluster_version: 1,
        }
    }

    #[test]
    fn a_content_that_is_copied_at_once_has_the_same_bytes() {
        for (number, length) in
            [19, 45].into_iter().flat_map(|number| (0..300).map(move |length| (number, length)))
        {
            let content = Bytes::from_iter((0..length).map(|byte: u16| byte as u8));
            let opaque = capstan_raft_store::peer::Opaque { number, content };
            let request = PeerRequest::Application(opaque.clone());
            let call = Message::Call { id: u64::MAX, deadline_ms: u32::MAX, request };
            for message in
                [call, Message::Reply { id: 1, reply: PeerReply::Application(opaque) }].map(PeerMessage::V1)
            {
                let mut by_serde = BytesMut::new();
                frame::encode(&message, &mut by_serde).unwrap();
                let mut at_once = BytesMut::new();
                message.clone().encode(&mut at_once).unwrap();
                assert_eq!(at_once, by_serde);
                assert_eq!(Frames::after(&at_once).take().unwrap(), Some(message));
            }
        }
    }

    fn hello() -> Message {
        Message::Hello(Box::new(Hello { protocol: 1, channel: Channel::Forward, identity: identity() }))
    }

    fn check(cases: &[(Message, &[u8])]) {
        for (message, bytes) in cases {
            let message = PeerMessage::V1(message.clone());
            assert_eq!(postcard::to_stdvec(&message).unwrap(), *bytes, "{message:?}");
            assert_eq!(postcard::from_bytes::<PeerMessage>(bytes).unwrap(), message);
        }
    }

    /// Nodes of the first release read and write exactly these.
    #[test]
    fn shipped_messages_keep_their_bytes() {
        let status = TryStatus {
            request: RequestId([1; 12]),
            job: JobId(*b"jobA"),
            try_no: TryNo(2),
            status: "half".to_owned(),
        };
        let query = ReadOutput {
            key: ActualKey::new(&"p".parse().unwrap(), 3),
            from: OutputFrom::Lines { since: Some(Timestamp(5)), tail: Some(9) },
            stream: Some(OutputStream::Stderr),
            grep: None,
            version: None,
        };
        let line = OutputLine {
            at: Timestamp(5),
            stream: OutputStream::Stderr,
            source: "APP".to_owned(),
            text: "hi".to_owned(),
            version: None,
            event: None,
        };
        let page = OutputPage {
            lines: vec![line],
            next: OutputPlace { file: 2, offset: 7 },
            is_last: true,
            is_known: true,
        };
        let cases: [(Message, &[u8]); 8] = [
            (hello(), &[0, 0, 1, 2, 1, 3, 2, 4, 2, 5, 6, 1]),
            (Message::Refused { reason: "no".into() }, &[0, 1, 2, b'n', b'o']),
            (
                Message::Call { id: 7, deadline_ms: 300, request: PeerRequest::ReadIndex },
                &[0, 2, 7, 172, 2, 6],
            ),
            (Message::Reply { id: 7, reply: PeerReply::IsEmpty(true) }, &[0, 3, 7, 5, 1]),
            (
                Message::Call { id: 7, deadline_ms: 300, request: LIVE_STATUS.request(&None) },
                &[0, 2, 7, 172, 2, 9, 0],
            ),
            (
                Message::Reply { id: 7, reply: LIVE_STATUS.reply(&vec![status]) },
                b"\0\x03\x07\x07\x01\x01\x01\x01\x01\x01\x01\x01\x01\x01\x01\x01\x01jobA\x02\x04half",
            ),
            (
                Message::Call { id: 7, deadline_ms: 300, request: READ_OUTPUT.request(&query) },
                &[0, 2, 7, 172, 2, 10, 1, b'p', 3, 0, 1, 5, 1, 9, 1, 1],
            ),
            (
                Message::Reply { id: 7, reply: READ_OUTPUT.reply(&Ok(page)) },
                b"\0\x03\x07\x08\0\x01\x05\x01\x03APP\x02hi\x02\x07\x01\x01",
            ),
        ];
        check(&cases);
    }

    #[test]
    fn messages_about_running_jobs_keep_their_bytes() {
        let selection = ReadJobOutput {
            request: RequestId([1; 12]),
            job: JobId(*b"jobA"),
            try_no: TryNo(2),
            after: JobOutputPlace { stdout: 5, stderr: 300 },
            index: 9,
        };
        let piece = JobOutputPiece {
            at: Timestamp(5),
            stream: OutputStream::Stderr,
            start: 7,
            bytes: b"hi".as_slice().into(),
        };
        let reply = |read| Message::Reply { id: 7, reply: READ_JOB_OUTPUT.reply(&read) };
        check(&[
            (
                Message::Call { id: 7, deadline_ms: 300, request: READ_JOB_OUTPUT.request(&selection) },
                &[b"\0\x02\x07\xac\x02\x0d".as_slice(), &[1; 12], b"jobA\x02\x05\xac\x02\x09"].concat(),
            ),
            (reply(JobOutputRead::Written(vec![piece])), b"\0\x03\x07\x0b\0\x01\x05\x01\x07\x02hi"),
            (reply(JobOutputRead::Ended { index: 9 }), b"\0\x03\x07\x0b\x01\x09"),
        ]);
    }

    #[test]
    fn messages_of_encrypted_connections_keep_their_bytes() {
        let hello = Hello2 {
            protocol: 1,
            channel: Channel::Raft,
            identity: identity(),
            newest: 2,
            address: "a:1".into(),
            proof: None,
        };
        let proven = Hello2 { proof: Some([9; 32]), ..hello.clone() };
        let start = [0, 4, 1, 0, 1, 3, 2, 4, 2, 5, 6, 1, 2, 3, b'a', b':', b'1'];
        let invitation = InvitationId([8; 8]);
        let applicant = JoinApplicant { secret: [7; 16], address: "a:1".into(), newest: 2 };
        let member = KnownPeer { node: NodeId(1), key: Some(KeyHash([6; 32])), address: "b:2".into() };
        let joined =
            JoinResult { cluster: ClusterId(3), node: NodeId(4), peers: vec![member], learner: true };
        check(&[
            (Message::Hello2(hello.into()), &[&start[..], &[0]].concat()),
            (Message::Hello2(proven.into()), &[&start[..], &[1], &[9; 32]].concat()),
            (Message::Join { invitation }, &[&[0, 5][..], &[8; 8]].concat()),
            (Message::JoinProof { proof: [9; 32] }, &[&[0, 6][..], &[9; 32]].concat()),
            (Message::JoinRequest(applicant), &[&[0, 7][..], &[7; 16], b"\x03a:1\x02"].concat()),
            (Message::Joined(joined), &[&[0, 8, 3, 4, 1, 1, 1][..], &[6; 32], b"\x03b:2\x01"].concat()),
            (Message::Removed { reason: "no".into() }, &[0, 9, 2, b'n', b'o']),
            (Message::NotNow { reason: "no".into() }, &[0, 10, 2, b'n', b'o']),
            (
                Message::WorkerRequest(WorkerApplicant {
                    secret: [2; 16],
                    name: "a".into(),
                    newest: 4,
                    known_as: Some(NodeId(7)),
                }),
                &[0, 11, 2, 2, 2, 2, 2, 2, 2, 2, 2, 2, 2, 2, 2, 2, 2, 2, 1, b'a', 4, 1, 7],
            ),
        ]);
    }

    #[test]
    fn the_secret_of_an_invitation_is_never_shown() {
        let applicant = JoinApplicant { secret: [0xab; 16], address: "a:1".into(), newest: 2 };
        let text = format!("{:?}", Message::JoinRequest(applicant));
        assert!(text.contains("a:1") && !text.contains("171") && !text.contains("ab"), "{text}");
    }
}
