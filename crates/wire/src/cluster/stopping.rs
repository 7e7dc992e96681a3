//! Instances and tasks whose processes outlive their records.

use serde::{Deserialize, Serialize};

/// What one node still stops. `GET …/stopping` of a machine, an LRP or a task returns a list of these.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct StoppingWork {
    /// The node's id.
    pub node: u64,
    /// The node's name.
    pub name: String,
    /// Whether the node has responded.
    pub contact: NodeContact,
    /// The instances and tasks that have no record any more, but still have processes, in words such as `web/0`.
    pub stopping: Vec<String>,
}

impl StoppingWork {
    /// Builds it from all its fields.
    pub fn new(node: u64, name: String, contact: NodeContact, stopping: Vec<String>) -> Self {
        Self { node, name, contact, stopping }
    }

    /// Whether a wait for the processes has to continue.
    pub fn is_pending(&self) -> bool {
        self.contact == NodeContact::Unreachable || !self.stopping.is_empty()
    }
}

/// Whether a node has said which processes it has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum NodeContact {
    /// The node has responded.
    Responded,
    /// The node did not respond, but the cluster still counts on it.
    Unreachable,
    /// The cluster has given the node up. Its processes may still run.
    Down,
    /// The node cannot say, because it or the cluster has a version before 7.
    Unsupported,
    /// A value that this version of the client does not know.
    #[serde(other)]
    Unknown,
}
