//! Clients that create requests, and learn of their ends from the event stream.

use std::{cell::RefCell, collections::HashMap, net::SocketAddr, rc::Rc, time::Instant};

use anyhow::{Context, ensure};
use bytes::Bytes;
use capstan_client::cluster::RequestEvent;
use futures::future::{try_join, try_join_all};
use http::Method;
use serde::Deserialize;
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines},
    net::TcpStream,
    sync::Notify,
    time::timeout,
};

use super::TIMEOUT;
use crate::http_client::HttpClient;

/// Runs `requests_each` requests for each client, one after another, with the clients spread over the nodes. Returns
/// the seconds from the first API call until the last request is known to be complete.
pub(super) async fn time(
    nodes: &[SocketAddr],
    body: Bytes,
    clients: usize,
    requests_each: usize,
) -> anyhow::Result<f64> {
    let mut events = Events::follow(nodes[0]).await?;
    // A request may end before its client has the id. `Notify` stores that wakeup until the client waits.
    let ends = RefCell::new(HashMap::<String, Rc<Notify>>::new());
    let end_of = |id| Rc::clone(ends.borrow_mut().entry(id).or_default());

    let client_loops = (0..clients).map(|client| {
        let mut http = HttpClient::json(nodes[client % nodes.len()]);
        let body = &body;
        let end_of = &end_of;
        async move {
            for _ in 0..requests_each {
                let end = end_of(create(&mut http, body.clone()).await?);
                end.notified().await;
            }
            anyhow::Ok(())
        }
    });
    let notify_ends = async {
        for _ in 0..clients * requests_each {
            end_of(events.next_complete().await?).notify_one();
        }
        anyhow::Ok(())
    };

    let begun = Instant::now();
    let all = try_join(try_join_all(client_loops), notify_ends);
    timeout(TIMEOUT, all).await.with_context(|| format!("not all requests ended within {TIMEOUT:?}"))??;
    Ok(begun.elapsed().as_secs_f64())
}

/// Creates a request, and returns its id.
pub(super) async fn create(http: &mut HttpClient, body: Bytes) -> anyhow::Result<String> {
    #[derive(Deserialize)]
    struct Created {
        id: String,
    }
    let response = http.call_expecting_success(Method::POST, "/api/v1/requests", body).await?;
    Ok(serde_json::from_slice::<Created>(&response)?.id)
}

/// The events of all requests.
struct Events(Lines<BufReader<TcpStream>>);

impl Events {
    async fn follow(node: SocketAddr) -> anyhow::Result<Self> {
        let mut socket = TcpStream::connect(node).await?;
        // With HTTP/1.0, the body has no chunks to decode.
        let head = format!("GET /cluster/v1/events?kind=request HTTP/1.0\r\nHost: {node}\r\n\r\n");
        socket.write_all(head.as_bytes()).await?;
        let mut events = Self(BufReader::new(socket).lines());
        let status = events.line().await?;
        ensure!(status.split(' ').nth(1) == Some("200"), "{node} sends no events: {status}");
        Ok(events)
    }

    /// Returns the id of the next request that ends. Fails if it is not complete.
    async fn next_complete(&mut self) -> anyhow::Result<String> {
        while self.line().await? != "event: request_ended" {}
        let line = self.line().await?;
        let data = line.strip_prefix("data: ").with_context(|| format!("an event has no data: {line}"))?;
        let event: RequestEvent = serde_json::from_str(data)?;
        ensure!(event.state.as_deref() == Some("COMPLETE"), "a request did not complete: {data}");
        Ok(event.id)
    }

    async fn line(&mut self) -> anyhow::Result<String> {
        self.0.next_line().await?.context("the node closed the event stream")
    }
}
