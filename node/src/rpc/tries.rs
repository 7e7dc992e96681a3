//! The running tries that `live_status` and `job_output` read.

use std::sync::Arc;

use capstan_model::ids::NodeId;
use capstan_raft_store::{handle::ClusterHandle, peer::Transport};

use super::job_logs::JobLogs;
use crate::{
    net::worker::connection::WorkerLink,
    work::{executor::Executor, jobs::JobTypes},
};

/// Reads the live status and the output of the jobs that run on this node.
#[derive(Clone)]
pub struct Tries {
    pub list: TryList,
    pub executor: Arc<dyn Executor>,
    pub jobs: JobTypes,
    pub logs: Arc<dyn JobLogs>,
}

/// Where a node finds its tries.
#[derive(Clone)]
pub enum TryList {
    State(ClusterHandle),
    Assignment(WorkerLink),
}

/// Reads the live status and the output of jobs on any node, locally or by RPC.
pub struct AllTries {
    pub own: Tries,
    pub me: NodeId,
    pub transport: Arc<dyn Transport>,
}
