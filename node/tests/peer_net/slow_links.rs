//! Calls that take longer than their deadline, because the link is slow.

use std::{net::SocketAddr, time::Duration};

use bytes::Bytes;
use capstan_raft_store::peer::{Channel, PeerReply, PeerRequest, Transport};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{
        TcpListener, TcpStream,
        tcp::{OwnedReadHalf, OwnedWriteHalf},
    },
    time::sleep,
};

use crate::peer_net::ends::{A, B, End, raft};

/// The link carries so many bytes, and then pauses.
const BURST_BYTES: usize = 16 * 1024;
const PAUSE: Duration = Duration::from_millis(50);
const DEADLINE: Duration = Duration::from_secs(2);
/// The link needs at least three seconds for this, in each direction.
const CALL_BYTES: usize = 60 * BURST_BYTES;

/// Returns the address of a slow link to `target`, for one connection.
async fn slow_link(target: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        let (near_reader, near_writer) = listener.accept().await.unwrap().0.into_split();
        let (far_reader, far_writer) = TcpStream::connect(target).await.unwrap().into_split();
        tokio::join!(copy_slowly(near_reader, far_writer), copy_slowly(far_reader, near_writer));
    });
    address
}

async fn copy_slowly(mut from: OwnedReadHalf, mut to: OwnedWriteHalf) {
    let mut burst = vec![0; BURST_BYTES];
    while let Ok(bytes @ 1..) = from.read(&mut burst).await {
        if to.write_all(&burst[..bytes]).await.is_err() {
            return;
        }
        sleep(PAUSE).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_call_its_reply_and_the_call_behind_it_outlast_their_deadline() {
    let b = End::start(B, "127.0.0.1:0", &[]).await;
    let a = End::start(A, "127.0.0.1:0", &[(B, slow_link(b.address).await)]).await;
    assert_eq!(a.append(B, "connect").await, raft(b"connect"));
    let call = |bytes: Bytes| a.net.call(B, Channel::Raft, PeerRequest::Append(bytes), DEADLINE);
    let content = Bytes::from(vec![b'x'; CALL_BYTES]);
    let (large, small) = futures::join!(call(content.clone()), call("x".into()));
    assert!(large.unwrap() == PeerReply::Raft(content), "the reply has the bytes of the call");
    assert_eq!(small, raft(b"x"));
}
