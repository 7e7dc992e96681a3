//! Nodes of the first release, which cannot encrypt.

use std::{net::SocketAddr, sync::atomic::Ordering};

use bytes::BytesMut;
use capstan_model::{ids::NodeId, machine::versions};
use capstan_node::net::{
    frame::{self, Frames},
    peer::message::{Hello, Message, PROTOCOL, PeerMessage},
};
use capstan_raft_store::peer::{Channel, PeerReply, PeerRequest};
use tokio::{
    io::AsyncWriteExt,
    net::{TcpListener, TcpStream},
};

use crate::peer_net::ends::{A, B, End, identity, is_unreachable, raft};

async fn send(socket: &mut TcpStream, message: Message) {
    let mut out = BytesMut::new();
    frame::encode(&PeerMessage::V1(message), &mut out).unwrap();
    socket.write_all(&out).await.unwrap();
}

fn old_hello(node: NodeId, channel: Channel) -> Message {
    Message::Hello(Box::new(Hello { protocol: PROTOCOL, channel, identity: identity(node) }))
}

/// B with the program of the first release: it closes a connection that begins with anything but a plain
/// hello. It serves one connection at a time.
async fn old_program() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut socket, _)) = listener.accept().await {
            let mut frames = Frames::default();
            let Ok(PeerMessage::V1(Message::Hello(hello))) = frames.receive(&mut socket).await else {
                continue;
            };
            frames.trust();
            send(&mut socket, old_hello(B, hello.channel)).await;
            while let Ok(PeerMessage::V1(Message::Call { id, request: PeerRequest::Append(bytes), .. })) =
                frames.receive(&mut socket).await
            {
                send(&mut socket, Message::Reply { id, reply: PeerReply::Raft(bytes) }).await;
            }
        }
    });
    address
}

#[tokio::test(flavor = "multi_thread")]
async fn an_older_program_is_called_without_encryption_while_that_is_allowed() {
    let address = old_program().await;
    let a = End::start(A, "127.0.0.1:0", &[(B, address)]).await;
    assert_eq!(a.append(B, "x").await, raft(b"x"));
    let met = a.service.met.lock().unwrap()[0].clone();
    assert_eq!((met.key, met.newest, met.address), (None, versions::FIRST, None));

    let later = End::start(A, "127.0.0.1:0", &[(B, address)]).await;
    later.service.refuses_plain.store(true, Ordering::Relaxed);
    let with_secret = End::start_with(A, "127.0.0.1:0", &[(B, address)], Some("s")).await;
    a.net.close();
    for end in [later, with_secret] {
        let response = end.append(B, "x").await;
        assert!(is_unreachable(&response, "it may run an older binary"), "{response:?}");
        assert!(end.service.met.lock().unwrap().is_empty());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_older_program_may_call_while_that_is_allowed() {
    let a = End::start(A, "127.0.0.1:0", &[]).await;
    let with_secret = End::start_with(A, "127.0.0.1:0", &[], Some("s")).await;
    let greet = async |end: &End| {
        let mut socket = TcpStream::connect(end.address).await.unwrap();
        let mut frames = Frames::default();
        send(&mut socket, old_hello(B, Channel::Raft)).await;
        let PeerMessage::V1(response) = frames.receive(&mut socket).await.unwrap();
        (socket, frames, response)
    };
    let (mut socket, mut frames, response) = greet(&a).await;
    assert_eq!(response, old_hello(A, Channel::Raft));
    let request = PeerRequest::Append("x".into());
    send(&mut socket, Message::Call { id: 7, deadline_ms: 10_000, request }).await;
    let reply = Message::Reply { id: 7, reply: PeerReply::Raft("x".into()) };
    assert_eq!(frames.receive(&mut socket).await.unwrap(), PeerMessage::V1(reply));

    a.service.refuses_plain.store(true, Ordering::Relaxed);
    for end in [&a, &with_secret] {
        let (_, _, response) = greet(end).await;
        let Message::Refused { reason } = response else { panic!("{response:?}") };
        assert!(reason.contains("accepts only encrypted connections"), "{reason}");
    }
}
