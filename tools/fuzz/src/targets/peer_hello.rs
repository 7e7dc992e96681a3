//! Exchanges the first messages on a connection between nodes, or with a machine that joins.

use std::sync::Arc;

use bytes::BytesMut;
use capstan_model::{
    auth::token::SecretHash,
    cluster::members::{InvitationId, KeyHash},
    ids::{ClusterId, DiskId, Incarnation, NodeId},
    machine::versions,
};
use capstan_node::net::{
    frame::{self, Frames},
    peer::{
        hello::{Caller, ThisNode},
        message::{Message, PeerMessage},
        proof::TlsFacts,
    },
};
use capstan_raft_store::peer::{
    Channel, Introduction, JoinRefusal, JoinRequest, JoinResult, PeerIdentity, PeerRefusal, PeerReply,
    PeerRequest, PeerService,
};
use futures::future::{self, BoxFuture};
use tokio::io::{empty, join};

use super::messages;
use crate::{Seed, Target, Verdict, runtime};

pub(crate) const TARGET: Target = Target { name: "peer_hello", run, seeds };

/// The key of the other end of an encrypted connection.
const KEY: KeyHash = KeyHash([5; 32]);
/// The id of a machine that joins.
const JOINING_NODE: NodeId = NodeId(8);

// The bits of the mode, which is the first byte of an input.
/// The peer has opened the connection. Otherwise node 1 has.
const PEER_DIALS: u8 = 1;
/// The rest of the input is one payload. Otherwise it is a stream of frames.
const PAYLOAD: u8 = 2;
const ENCRYPTED: u8 = 4;

/// Node 1. It admits nodes up to 7, and has made one invitation.
struct FirstNode;

impl PeerService for FirstNode {
    fn identity(&self) -> PeerIdentity {
        PeerIdentity {
            cluster: Some(ClusterId(3)),
            node: NodeId(1),
            disk: DiskId(1),
            incarnation: Incarnation { node: NodeId(1), boot: 1, nonce: 0 },
            cluster_version: 1,
        }
    }

    /// Admits the nodes 1 to 7 as members. Panics if the handshake reports a key that the connection has not shown.
    fn admit(&self, peer: &Introduction) -> Result<(), PeerRefusal> {
        assert!(peer.key.is_none_or(|key| key == KEY), "a key that the connection has not shown");
        let node = peer.identity.node;
        if node.0 <= 7 { Ok(()) } else { Err(PeerRefusal::NoMember { node, me: self.identity().node }) }
    }

    fn address_of(&self, _: NodeId) -> Option<String> {
        None
    }

    fn allows_plain(&self) -> bool {
        true
    }

    fn invitation(&self, id: InvitationId) -> Result<SecretHash, JoinRefusal> {
        let token = messages::join_token();
        if id != token.id {
            return Err(JoinRefusal::Lasting("the join token is unknown".to_owned()));
        }
        Ok(token.hash())
    }

    fn join(&self, request: JoinRequest) -> BoxFuture<'static, Result<JoinResult, JoinRefusal>> {
        // The handshake may pass a request on only with the hash of the known token, and with the connection's key.
        assert_eq!((request.hash == messages::join_token().hash(), request.key), (true, KEY));
        let joined = JoinResult {
            cluster: ClusterId(3),
            node: JOINING_NODE,
            peers: messages::members(),
            learner: false,
        };
        Box::pin(future::ready(Ok(joined)))
    }

    fn handle(&self, _: NodeId, _: PeerRequest) -> BoxFuture<'static, PeerReply> {
        Box::pin(future::ready(PeerReply::Failed("a greeting asks for nothing".to_owned())))
    }
}

/// Runs a handshake in the mode that the first byte selects. The peer sends the rest.
fn run(input: &[u8]) -> Verdict {
    let Some((mode, rest)) = input.split_first() else { return Verdict::Refused };
    let has_dialled = mode & PEER_DIALS == 0;
    let is_payload = mode & PAYLOAD != 0;
    let is_encrypted = mode & ENCRYPTED != 0;
    let stream = if is_payload { messages::framed(rest) } else { rest.to_vec() };
    let tls = is_encrypted.then_some(TlsFacts { peer: KEY, exported: [9; 32] });
    Verdict::of(runtime::block_on(run_handshake(has_dialled, tls.as_ref(), &stream)))
}

/// Runs the handshake as node 1 with a peer that sends `stream`. Checks that only known or joining nodes are admitted,
/// and that they get the right first message. Returns whether the peer was admitted.
async fn run_handshake(dialled: bool, tls: Option<&TlsFacts>, stream: &[u8]) -> bool {
    let this = ThisNode {
        service: Arc::new(FirstNode),
        newest: versions::NEWEST,
        address: "10.0.0.1:8741".into(),
        secret: None,
    };
    let mut sent = Vec::new();
    let mut frames = Frames::default();
    let mut socket = join(stream, &mut sent);
    let admitted = if dialled {
        let peer = Some(messages::INCARNATION.node);
        this.greet(&mut socket, &mut frames, tls, peer, Channel::Raft).await
    } else {
        this.welcome(&mut socket, &mut frames, tls).await.map(|caller| match caller {
            Caller::Node(_, peer) => {
                let node = peer.identity.node;
                assert!(node != NodeId(1) && node.0 <= 7, "an unknown node was admitted");
                assert_eq!(peer.key.is_some(), tls.is_some());
            }
            Caller::NewMember(node) => assert!(node == JOINING_NODE && tls.is_some()),
        })
    };

    let mut responses = Frames::default();
    let mut sent = join(&sent[..], empty());
    match &admitted {
        Ok(()) => {
            let first = responses.receive(&mut sent).await.expect("an admitted node has received a response");
            let PeerMessage::V1(first) = first;
            match tls {
                None => assert!(matches!(first, Message::Hello(_))),
                Some(_) => assert!(matches!(first, Message::Hello2(_) | Message::JoinProof { .. })),
            }
        }
        // Formatting the error must not panic.
        Err(error) => drop(error.to_string()),
    }
    admitted.is_ok()
}

/// Returns a peer's hello for each mode of [`run`], and the messages of a machine that joins.
fn seeds() -> Vec<Seed> {
    let framed = |messages: &[Message]| {
        let mut frames = BytesMut::new();
        for message in messages {
            frame::encode(&PeerMessage::V1(message.clone()), &mut frames).expect("a small message");
        }
        frames
    };
    let payload =
        |message: Message| postcard::to_stdvec(&PeerMessage::V1(message)).expect("messages are serialisable");
    let plain = framed(&[messages::hello()]);
    let encrypted = framed(&[messages::hello_2()]);
    let joins = framed(&[messages::join(), messages::join_request()]);
    let seed = |name, mode: u8, sent: &[u8]| Seed::new(name, [&[mode], sent].concat());
    vec![
        seed("answers", 0, &plain),
        seed("dials", PEER_DIALS, &plain),
        seed("payload-answers", PAYLOAD, &payload(messages::hello())),
        seed("payload-dials", PAYLOAD | PEER_DIALS, &payload(messages::hello())),
        seed("encrypted-answers", ENCRYPTED, &encrypted),
        seed("encrypted-dials", ENCRYPTED | PEER_DIALS, &encrypted),
        seed("encrypted-payload-answers", ENCRYPTED | PAYLOAD, &payload(messages::hello_2())),
        seed("encrypted-payload-dials", ENCRYPTED | PAYLOAD | PEER_DIALS, &payload(messages::hello_2())),
        seed("joins", ENCRYPTED | PEER_DIALS, &joins),
    ]
}
