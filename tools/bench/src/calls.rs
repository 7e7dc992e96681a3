//! The measured calls of Capstan's HTTP API.

use std::{net::SocketAddr, ops::Range};

use bytes::Bytes;
use http::Method;

use crate::{
    http_client::HttpClient,
    load::{Caller, Rotating},
    workload::{self, Workload},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// `PUT /cluster/v1/variables/{name}`
    Write,
    /// `GET /cluster/v1/variables/{name}`, which is linearizable by default
    Read,
}

pub(crate) struct NodeCaller {
    http: HttpClient,
    workload: Workload,
    kind: Kind,
}

impl NodeCaller {
    /// Spreads `clients` clients over all nodes.
    pub(crate) async fn spread(
        kind: Kind,
        clients: usize,
        nodes: &[SocketAddr],
    ) -> anyhow::Result<Vec<Rotating<Self>>> {
        Self::spread_over(workload::KEYS, kind, clients, nodes).await
    }

    /// As [`Self::spread`], with another number of keys.
    pub(crate) async fn spread_over(
        keys: usize,
        kind: Kind,
        clients: usize,
        nodes: &[SocketAddr],
    ) -> anyhow::Result<Vec<Rotating<Self>>> {
        let mut caller_number = 0;
        Rotating::spread(clients, nodes.len(), async |node| {
            caller_number += 1;
            Ok(Self {
                http: HttpClient::new(nodes[node]),
                workload: Workload::new(caller_number).over(keys),
                kind,
            })
        })
        .await
    }
}

impl Caller for NodeCaller {
    async fn call(&mut self) -> anyhow::Result<()> {
        let path = path(&self.workload.key());
        let response = match self.kind {
            Kind::Write => self.http.call_expecting_success(Method::PUT, &path, self.workload.value()).await,
            Kind::Read => {
                let value = self.http.call_expecting_success(Method::GET, &path, Bytes::new()).await;
                value.inspect(|value| capstan_model::dev_assert!(value.len() == workload::VALUE_BYTES))
            }
        };
        response.map(drop)
    }
}

/// The path of a variable.
pub(crate) fn path(name: &str) -> String {
    format!("/cluster/v1/variables/{name}")
}

/// Writes each of these keys once, so that each read finds a value.
pub(crate) async fn fill(nodes: &[SocketAddr], keys: Range<usize>) -> anyhow::Result<()> {
    const WRITERS: usize = 64;
    let mut writers = tokio::task::JoinSet::new();
    for writer in 0..WRITERS {
        let mut http = HttpClient::new(nodes[writer % nodes.len()]);
        let mut workload = Workload::new(writer as u64);
        let keys = keys.clone().skip(writer).step_by(WRITERS);
        writers.spawn(async move {
            for key in keys {
                http.call_expecting_success(Method::PUT, &path(&workload::name(key)), workload.value())
                    .await?;
            }
            anyhow::Ok(())
        });
    }
    while let Some(writer) = writers.join_next().await {
        let written = writer?;
        written?;
    }
    Ok(())
}
