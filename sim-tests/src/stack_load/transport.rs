//! Carries the calls of the real client over the simulated network.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use capstan_client::{Client, Transport, TransportBody, TransportError};
use futures::{FutureExt, StreamExt, future::BoxFuture, stream};
use http::{Request, Response, Uri};
use rand::{RngExt, SeedableRng, rngs::SmallRng};

use crate::net::{Item, Net, NoResponse, Opened, Place};

/// The client gives up earlier.
const PATIENCE: Duration = Duration::from_secs(600);

struct SimTransport {
    net: Arc<Net>,
    rng: Mutex<SmallRng>,
}

/// A client of all servers, which calls a random one first. The port of an address is the number of its node.
pub(crate) fn client(net: &Arc<Net>, rng: &mut SmallRng) -> Client {
    let mut addresses = Vec::from_iter(net.nodes().map(|node| format!("localhost:{node}")));
    let first = rng.random_range(0..addresses.len());
    addresses.rotate_left(first);
    let transport = SimTransport { net: Arc::clone(net), rng: SmallRng::seed_from_u64(rng.random()).into() };
    Client::new(addresses).expect("the addresses are valid").with_transport(Arc::new(transport))
}

impl Transport for SimTransport {
    fn send(
        &self,
        mut request: Request<Bytes>,
    ) -> BoxFuture<'static, Result<Response<TransportBody>, TransportError>> {
        let node = Place::from(request.uri().port_u16().expect("each address has a port"));
        *request.uri_mut() = request.uri().path_and_query().cloned().map(Uri::from).unwrap_or_default();
        let net = Arc::clone(&self.net);
        let send = async move {
            match net.open(node, request, PATIENCE).await {
                Ok(opened) => Ok(with_body(opened)),
                Err(NoResponse::Refused) => Err(TransportError::NotSent("connection refused".to_owned())),
                Err(NoResponse::Silence) => Err(TransportError::Lost("no response".to_owned())),
            }
        };
        send.boxed()
    }

    fn random(&self) -> u128 {
        self.rng.lock().expect("nothing panics while holding it").random()
    }
}

/// Converts a complete or streamed response of the simulated network into one whose body is a stream of chunks.
fn with_body(opened: Opened) -> Response<TransportBody> {
    let (head, pieces) = match opened {
        Opened::Whole(response) => return response.map(|body| stream::iter([Ok(body)]).boxed()),
        Opened::GoesOn(head, pieces) => (head, pieces),
    };
    let body = stream::try_unfold(pieces, |mut pieces| async move {
        match pieces.next().await {
            Item::Piece(piece) => Ok(Some((piece, pieces))),
            Item::End => Ok(None),
            Item::Broken => Err("the connection has ended".to_owned()),
        }
    });
    head.map(|()| body.boxed())
}
