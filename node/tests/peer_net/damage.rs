//! Invalid and damaged bytes, and programs between two nodes that read their messages.

use std::{
    net::SocketAddr,
    sync::{Arc, Mutex},
};

use capstan_raft_store::peer::PeerReply;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

use crate::peer_net::ends::{A, B, End, is_no_response, pair, raft};

#[tokio::test(flavor = "multi_thread")]
async fn an_invalid_frame_closes_only_its_connection() {
    let (a, b) = pair().await;
    let oversized = [&u32::MAX.to_le_bytes()[..], &[0; 4]].concat();
    let truncated = [&100_u32.to_le_bytes()[..], &[0; 20]].concat();
    let wrong_sum = [&4_u32.to_le_bytes()[..], &[1; 8]].concat();
    let not_a_message = {
        let payload = [9; 4];
        [&4_u32.to_le_bytes()[..], &crc32c::crc32c(&payload).to_le_bytes(), &payload].concat()
    };
    let cases: [&[u8]; 8] = [
        b"",
        b"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
        &oversized,
        &truncated,
        &wrong_sum,
        &not_a_message,
        b"\x16\x03",
        b"\x16\x03\x01\0\x05hello, this is no TLS",
    ];
    for bytes in cases {
        let mut socket = TcpStream::connect(b.address).await.unwrap();
        socket.write_all(bytes).await.unwrap();
        socket.shutdown().await.unwrap();
        let mut rest = Vec::new();
        // The node sends a reason and closes, or resets the connection because it left bytes unread.
        let _ = socket.read_to_end(&mut rest).await;
        assert!(rest.len() < 200, "{bytes:?}");
        assert_eq!(a.append(B, "x").await, raft(b"x"), "after {bytes:?}");
    }
}

/// Passes bytes between A and B, and damages one that A sends.
async fn damaging_proxy(to: SocketAddr, damage_at: usize) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        let mut damage_at = Some(damage_at);
        while let Ok((mut near, _)) = listener.accept().await {
            let mut far = TcpStream::connect(to).await.unwrap();
            let damage = damage_at.take();
            tokio::spawn(async move {
                let (mut near_read, mut near_write) = near.split();
                let (mut far_read, mut far_write) = far.split();
                let there = async {
                    let mut passed = 0;
                    let mut buffer = [0; 1024];
                    while let Ok(bytes @ 1..) = near_read.read(&mut buffer).await {
                        if let Some(at) =
                            damage.and_then(|at| at.checked_sub(passed)).filter(|at| *at < bytes)
                        {
                            buffer[at] ^= 0xff;
                        }
                        passed += bytes;
                        far_write.write_all(&buffer[..bytes]).await.unwrap();
                    }
                };
                tokio::select! { () = there => {}, _ = tokio::io::copy(&mut far_read, &mut near_write) => {} }
            });
        }
    });
    address
}

#[tokio::test(flavor = "multi_thread")]
async fn a_byte_damaged_on_the_way_costs_the_connection_and_nothing_else() {
    let mut b = End::start(B, "127.0.0.1:0", &[]).await;
    // This byte is in the first call: the handshakes before it are much shorter.
    let proxy = damaging_proxy(b.address, 10_000).await;
    let a = End::start(A, "127.0.0.1:0", &[(B, proxy)]).await;
    let response = a.append(B, vec![b'x'; 20_000]).await;
    assert!(is_no_response(&response), "{response:?}");
    assert!(b.seen.try_recv().is_err(), "a damaged call is not served");
    assert_eq!(a.append_until_answered(B, b"y").await, PeerReply::Raft("y".into()));
}

/// Passes bytes between A and B, and keeps a copy of all.
async fn recording_proxy(to: SocketAddr) -> (SocketAddr, Arc<Mutex<Vec<u8>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let copy = Arc::new(Mutex::new(Vec::new()));
    let kept = Arc::clone(&copy);
    tokio::spawn(async move {
        while let Ok((near, _)) = listener.accept().await {
            let far = TcpStream::connect(to).await.unwrap();
            let (near_read, near_write) = near.into_split();
            let (far_read, far_write) = far.into_split();
            for (mut from, mut into) in [(near_read, far_write), (far_read, near_write)] {
                let copy = Arc::clone(&copy);
                tokio::spawn(async move {
                    let mut buffer = [0; 1024];
                    while let Ok(bytes @ 1..) = from.read(&mut buffer).await {
                        copy.lock().unwrap().extend_from_slice(&buffer[..bytes]);
                        if into.write_all(&buffer[..bytes]).await.is_err() {
                            break;
                        }
                    }
                });
            }
        }
    });
    (address, kept)
}

#[tokio::test(flavor = "multi_thread")]
async fn nobody_between_two_nodes_can_read_their_messages() {
    const MARKED: &[u8] = b"a text that nobody else should read";
    let b = End::start(B, "127.0.0.1:0", &[]).await;
    let (proxy, copy) = recording_proxy(b.address).await;
    let a = End::start(A, "127.0.0.1:0", &[(B, proxy)]).await;
    assert_eq!(a.append(B, MARKED).await, raft(MARKED));
    let copy = copy.lock().unwrap();
    assert!(copy.len() > 2 * MARKED.len(), "both directions passed here");
    let found = |text: &[u8]| copy.windows(text.len()).any(|part| part == text);
    assert!(!found(MARKED) && !found(b.address.to_string().as_bytes()));
}
