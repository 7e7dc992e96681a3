//! Commands in running instances. Nodes exchange these types, so released fields and variants never change.

use capstan_model::{auth::Author, ids::NodeId};
pub use capstan_types::cluster::{ExecAccepted, ExecInput, ExecOutput, ExecStart};
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};

use crate::http::error::ExecError;

/// The result of a call to the cell of a session.
pub type ExecResult<T> = BoxFuture<'static, Result<T, ExecError>>;

/// Reaches exec sessions (commands in running instances) on any node. Each call returns within a few seconds.
pub trait ExecSessions: Send + Sync + 'static {
    /// Creates a session in the instance with this guid, and returns its number. Starts no process yet.
    fn create(&self, node: NodeId, owner: Author, instance: u128, start: ExecStart) -> ExecResult<u128>;

    fn write(&self, node: NodeId, session: SessionKey, input: ExecInput) -> ExecResult<ExecAccepted>;

    fn read(&self, node: NodeId, session: SessionKey, offset: u64) -> ExecResult<ExecOutput>;
}

/// Identifies an exec session on the node that runs it. Other callers than its owner do not find it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionKey {
    pub number: u128,
    pub caller: Author,
}
