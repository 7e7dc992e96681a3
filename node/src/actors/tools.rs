//! The dependencies of all actors of a node.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use capstan_api::{
    Api, SpecsInUse,
    ports::{Authorities, SecretKeys},
};
use capstan_model::cluster::settings::PlainHttp;
use capstan_raft_store::{
    handle::ClusterHandle,
    ports::{Clock, Entropy},
};

use super::alarm::Alarm;
use crate::{
    actors::callbacks::Callbacks,
    net::{blobs::BlobStore, gateway::Roster, tls::issuer::Issuer},
    work::{cell::CellTools, executor::Executor, jobs::JobTypes},
};

/// Makes a backup before a change that cannot be undone.
pub trait BackupFirst: Send + Sync {
    /// Whether the backup is made. The first call begins it.
    fn is_made(&self) -> bool;
}

/// The dependencies that all actors of a node share.
#[derive(Clone)]
pub struct Tools {
    pub cluster: ClusterHandle,
    pub executor: Arc<dyn Executor>,
    pub jobs: JobTypes,
    /// For child requests and triggers.
    pub specs: Arc<SpecsInUse>,
    pub secret_keys: Arc<dyn SecretKeys>,
    pub blobs: BlobStore,
    /// Finds problems and serves the calls of releases, once this node serves HTTP.
    pub api: Arc<OnceLock<Api>>,
    /// Set together with `api`.
    pub backups: Arc<OnceLock<super::leader::backups::BackupTools>>,
    /// For waits, and for the times in reports.
    pub clock: Arc<dyn Clock>,
    /// `None` if this node is not a cell.
    pub cell: Option<CellTools>,
    pub callbacks: Arc<dyn Callbacks>,
    /// For the certificates of the ingress.
    pub issuer: Arc<dyn Issuer>,
    /// For new ids.
    pub entropy: Arc<dyn Entropy>,
    /// Time without heartbeats after which a node's requests go to other nodes; see `Timing::owner_lost_after`.
    pub owner_lost_after: Duration,
    /// The time that a guardian takes to kill a job; see `Timing::kill`.
    pub kill: Duration,
    /// Time without heartbeats after which the instances of a cell are placed elsewhere; see
    /// [`super::leader::liveness::cell_silent_after`].
    pub cell_silent_after: Duration,
    /// The heartbeats of workers, and the brake.
    pub workers: Roster,
    /// Makes the first certificate authority.
    pub authorities: Arc<dyn Authorities>,
    /// The callers that may use plain HTTP once the cluster has an authority.
    pub plain_http: PlainHttp,
    /// `None` if this node makes no scheduled backups.
    pub backup_first: Option<Arc<dyn BackupFirst>>,
    /// The most state that this node can hold; see [`capstan_model::machine::budget`].
    pub state_bytes_max: u64,
    /// The name that this server proposes for itself.
    pub name: Arc<str>,
    /// Ends all actors when one of them panics.
    pub alarm: Alarm,
}
