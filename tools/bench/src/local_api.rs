//! The HTTP API over a single store, without sockets and without the rest of a node.

use std::sync::Arc;

use anyhow::ensure;
use bytes::Bytes;
use capstan_api::Api;
use capstan_node::os::{clock::SystemClock, entropy::SystemEntropy};
use capstan_raft_store::handle::ClusterHandle;
use capstan_testing::api;
use http::{Request, Response};

pub(crate) fn new(cluster: &ClusterHandle) -> Api {
    Api::new(api::parts(cluster, Arc::new(SystemClock), Arc::new(SystemEntropy)))
}

/// Any status except a success is an error.
pub(crate) async fn call(api: &Api, request: Request<Bytes>) -> anyhow::Result<Response<Bytes>> {
    let response = api.call(request).await;
    ensure!(
        response.status().is_success(),
        "answered {}: {}",
        response.status(),
        String::from_utf8_lossy(response.body())
    );
    Ok(response)
}
