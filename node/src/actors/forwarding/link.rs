//! What the forwarder needs from the cluster. A server reads it from its state, and a worker asks its gateway.

use std::sync::Arc;

use capstan_api::ports::SecretError;
use capstan_model::{
    forwarding::{OutputOrigin, ResourceAttributes, headers_secret},
    placement::assignment::{Assignment, IncarnationStatus},
};
use capstan_raft_store::handle::ClusterHandle;
use futures::future::{BoxFuture, FutureExt, ready};
use tokio::sync::watch;

use crate::net::{
    gateway::{Gateway, forwarding::ForwardingReport},
    link::{Link, LinkError},
    worker::connection::WorkerLink,
};

/// The setting `log_collector`, as a node knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Forwarding {
    /// The node has just started. Its stored positions must stay.
    Unknown,
    Off,
    To(Arc<str>),
}

impl Forwarding {
    /// Derives the mode from the cluster's collector setting. Without a collector, the mode stays `Unknown` until the
    /// node is admitted, so that a node that has just started keeps its stored positions.
    fn of(status: IncarnationStatus, collector: Option<&Arc<str>>) -> Self {
        match collector {
            Some(url) => Self::To(Arc::clone(url)),
            None if status.is_admitted => Self::Off,
            None => Self::Unknown,
        }
    }
}

pub(crate) trait ForwardingLink: Send + Sync {
    fn setting(&self) -> Forwarding;

    /// Changes when the setting may have changed.
    fn changes(&self) -> watch::Receiver<u64>;

    fn node_name(&self) -> Arc<str>;

    fn assignment(&self) -> Arc<Assignment>;

    /// The value of the secret with the headers.
    fn headers(&self) -> BoxFuture<'static, Result<Vec<u8>, SecretError>>;

    /// The attributes of each origin, in their order.
    fn describe(
        &self,
        origins: Vec<OutputOrigin>,
    ) -> BoxFuture<'static, Result<Vec<ResourceAttributes>, LinkError>>;

    /// One attempt. The next report repeats the health.
    fn report(&self, report: ForwardingReport) -> BoxFuture<'static, ()>;

    /// `None` on a worker.
    fn cluster(&self) -> Option<&ClusterHandle> {
        None
    }
}

pub(crate) struct ServerForwarding {
    pub(crate) cluster: ClusterHandle,
    pub(crate) link: Arc<dyn Link>,
    pub(crate) gateway: Gateway,
}

impl ForwardingLink for ServerForwarding {
    fn setting(&self) -> Forwarding {
        let view = self.cluster.view();
        let status = IncarnationStatus::of(view.state(), self.cluster.incarnation());
        Forwarding::of(status, view.state().settings.log_collector())
    }

    fn changes(&self) -> watch::Receiver<u64> {
        self.cluster.watch_nodes()
    }

    fn node_name(&self) -> Arc<str> {
        self.cluster.view().state().name(self.cluster.node_id())
    }

    fn assignment(&self) -> Arc<Assignment> {
        self.link.assignment()
    }

    fn headers(&self) -> BoxFuture<'static, Result<Vec<u8>, SecretError>> {
        self.link.secret(headers_secret())
    }

    fn describe(
        &self,
        origins: Vec<OutputOrigin>,
    ) -> BoxFuture<'static, Result<Vec<ResourceAttributes>, LinkError>> {
        self.gateway.describe_output(origins).map(|described| described.map_err(LinkError::Failed)).boxed()
    }

    fn report(&self, report: ForwardingReport) -> BoxFuture<'static, ()> {
        self.gateway.forwarding().note(self.cluster.node_id(), report);
        ready(()).boxed()
    }

    fn cluster(&self) -> Option<&ClusterHandle> {
        Some(&self.cluster)
    }
}

impl ForwardingLink for WorkerLink {
    fn setting(&self) -> Forwarding {
        let assignment = Link::assignment(self);
        Forwarding::of(assignment.status, assignment.log_collector.as_ref())
    }

    fn changes(&self) -> watch::Receiver<u64> {
        Link::changes(self)
    }

    fn node_name(&self) -> Arc<str> {
        Link::assignment(self).name.clone()
    }

    fn assignment(&self) -> Arc<Assignment> {
        Link::assignment(self)
    }

    fn headers(&self) -> BoxFuture<'static, Result<Vec<u8>, SecretError>> {
        self.secret(headers_secret())
    }

    fn describe(
        &self,
        origins: Vec<OutputOrigin>,
    ) -> BoxFuture<'static, Result<Vec<ResourceAttributes>, LinkError>> {
        self.clone().describe_output(origins).boxed()
    }

    fn report(&self, report: ForwardingReport) -> BoxFuture<'static, ()> {
        self.clone().report_forwarding(report).boxed()
    }
}
