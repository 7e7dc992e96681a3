//! What every handler works with: the cluster, the ports of its node, and the rights of its caller.

pub(crate) mod access;
pub(crate) mod archive;
pub(crate) mod auth;
pub(crate) mod build;
pub(crate) mod busy;
pub(crate) mod endpoints;
pub(crate) mod metric;
pub(crate) mod output_query;
pub(crate) mod plain_callers;
pub mod ports;
pub(crate) mod present_output;
pub(crate) mod providers;
pub(crate) mod proxy_config;
mod proxy_polls;
pub(crate) mod read;
pub(crate) mod specs_in_use;
pub(crate) mod streams;

use std::{sync::Arc, time::Duration};

use capstan_model::{
    cluster::labels::MachineNames,
    machine::{command::Command, state::State},
};
use capstan_raft_store::{
    handle::{ClusterHandle, ProposeOptions},
    ports::{Clock, Entropy},
};
use serde_json::Value;

pub(crate) use self::auth::visible::VisibleObjects;
use crate::{
    context::{
        auth::rates::Rates,
        plain_callers::PlainCallers,
        ports::{
            Authorities, InstanceOutput, InstanceUsage, JobOutput, JobTypes, LiveStatus, LogLines,
            MetricsPage, NodeHealth, OtherNodes, Workflows,
        },
        proxy_config::ProxyConfigs,
        proxy_polls::ProxyPolls,
        specs_in_use::{SpecsInUse, VersionedSpecs},
        streams::StreamRegistry,
    },
    http::{error::ApiError, memory::Memory},
};

/// The parts of a node that [`Api`](crate::Api) uses.
pub struct ApiParts {
    pub cluster: ClusterHandle,
    /// The specs of this node, used until the cluster has its own.
    pub workflows: Arc<dyn Workflows>,
    pub job_types: Arc<dyn JobTypes>,
    /// Reads the status of running jobs on any node.
    pub live_status: Arc<dyn LiveStatus>,
    /// Reads the output of instances on any node.
    pub output: Arc<dyn InstanceOutput>,
    /// Reads the output of running tries on any node.
    pub job_output: Arc<dyn JobOutput>,
    /// Measures instances on any node.
    pub instance_usage: Arc<dyn InstanceUsage>,
    /// Runs commands in instances on any node.
    pub exec: Arc<dyn ports::ExecSessions>,
    pub repositories: Arc<dyn ports::Repositories>,
    pub captures: Arc<dyn ports::VolumeCaptures>,
    pub image_tags: Arc<dyn ports::ImageTags>,
    pub providers: Arc<dyn ports::ProviderCalls>,
    /// Reads the status of other nodes.
    pub other_nodes: Arc<dyn OtherNodes>,
    pub health: Arc<dyn NodeHealth>,
    pub metrics: Arc<dyn MetricsPage>,
    pub log_lines: Arc<dyn LogLines>,
    /// The configuration of this node without secrets, for the support bundle.
    pub configuration: Value,
    /// Makes the certificate authority that replaces the present one.
    pub authorities: Arc<dyn Authorities>,
    pub secret_keys: Arc<dyn ports::SecretKeys>,
    pub blobs: Arc<dyn ports::BlobTransfers>,
    /// The source of the time in new request ids.
    pub clock: Arc<dyn Clock>,
    /// The source of new ids and secrets.
    pub entropy: Arc<dyn Entropy>,
    /// The time without events after which a stream sends a heartbeat;
    /// [`HEARTBEAT_AFTER`](crate::HEARTBEAT_AFTER) suits every client.
    pub heartbeat_after: Duration,
}

/// The state that all HTTP handlers of a node share.
pub(crate) struct Context {
    pub(crate) parts: ApiParts,
    pub(crate) streams: StreamRegistry,
    providers: providers::Providers,
    pub(crate) endpoints: endpoints::EndpointCache,
    pub(crate) plain_callers: PlainCallers,
    pub(crate) rates: Rates,
    pub(crate) memory: Memory,
    pub(crate) proxy_configs: ProxyConfigs,
    pub(crate) proxy_polls: ProxyPolls,
    /// Held while the node records a webhook call without a proof.
    pub(crate) unauthenticated_hook_lock: tokio::sync::Mutex<()>,
    specs: SpecsInUse,
}

impl Context {
    pub(crate) fn new(parts: ApiParts) -> Self {
        Self {
            streams: StreamRegistry::new(),
            providers: providers::Providers::default(),
            endpoints: endpoints::EndpointCache::default(),
            plain_callers: PlainCallers::new(),
            rates: Rates::default(),
            memory: Memory::default(),
            proxy_configs: ProxyConfigs::default(),
            proxy_polls: ProxyPolls::new(),
            unauthenticated_hook_lock: tokio::sync::Mutex::new(()),
            specs: SpecsInUse::default(),
            parts,
        }
    }

    /// The names of the machines, as far as this node has applied the log.
    pub(crate) fn names(&self) -> MachineNames {
        self.parts.cluster.view().state().names()
    }

    /// Proposes a command, and returns the log index of its entry. A rejection is an error.
    pub(crate) async fn commit(&self, command: Command, options: ProposeOptions) -> Result<u64, ApiError> {
        let committed = self.parts.cluster.propose(command, options).await?;
        committed.reply?;
        Ok(committed.index)
    }

    /// The specs that new requests are built from.
    ///
    /// # Errors
    /// As [`SpecsInUse::of`].
    pub(crate) async fn specs_in_use(&self, state: &State) -> Result<VersionedSpecs, ApiError> {
        self.specs.of(state, &*self.parts.workflows).await
    }
}
