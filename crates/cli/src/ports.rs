//! Services that the client commands need from the binary that embeds them.

use std::{collections::BTreeMap, io, path::Path, sync::Arc};

use capstan_formats::spec::{JobSignature, SpecFiles};
use capstan_model::requests::build::graph::{CreateCall, CreateResponse};
use futures::future::BoxFuture;

use crate::failure::{Exit, Failure};

/// Why one of the [`SpecTools`] has failed.
#[derive(Debug, thiserror::Error)]
pub enum ToolError {
    #[error(transparent)]
    Specs(Box<dyn std::error::Error + Send + Sync>),
    #[error(transparent)]
    Plugins(Box<dyn std::error::Error + Send + Sync>),
    #[error("cannot run plugins: {0}")]
    Guardian(io::Error),
    #[error("cannot start a temporary node: {0}")]
    Node(io::Error),
}

impl From<ToolError> for Failure {
    fn from(error: ToolError) -> Self {
        let (exit, next) = match error {
            // The exit code is 1, as for wrong specs, because Spin Cycle's linter does the same.
            ToolError::Specs(_) => (Exit::Refused, "name a directory with request specs"),
            ToolError::Plugins(_) | ToolError::Guardian(_) => {
                (Exit::NotFound, "name a directory with job plugins, or leave --jobs out")
            }
            ToolError::Node(_) => (Exit::Unavailable, "check that the temporary directory has room"),
        };
        Self::new(exit, error.to_string(), next)
    }
}

/// Reads spec files and creates jobs as a node does.
pub trait SpecTools: Send + Sync {
    /// Reads every spec file below a directory.
    ///
    /// # Errors
    /// The directory or a directory in it cannot be read.
    fn read(&self, directory: &Path) -> Result<SpecFiles, ToolError>;

    /// The job types of a node with this jobs directory, or of one without plugins.
    ///
    /// # Errors
    /// The directory cannot be used.
    fn job_types(
        &self,
        directory: Option<&Path>,
    ) -> BoxFuture<'static, Result<Box<dyn JobFactory>, ToolError>>;

    /// The JSON Schema of an LRP's manifest, as the node's API describes it.
    fn manifest_schema(&self) -> serde_json::Value {
        serde_json::Value::Bool(true)
    }

    /// Starts a temporary node with the plugins of this directory.
    ///
    /// # Errors
    /// The node cannot be started.
    fn local_node(&self, _jobs: Option<&Path>, _images: bool) -> Result<Box<dyn LocalNode>, ToolError> {
        Err(ToolError::Node(io::ErrorKind::Unsupported.into()))
    }
}

/// A temporary node on this machine, which stops when it is dropped.
pub trait LocalNode {
    /// `host:port` of its HTTP API.
    fn address(&self) -> &str;

    /// The reason why it has ended; `None` while it runs.
    fn failure(&mut self) -> Option<String>;
}

/// Creates and describes jobs for the commands that check specs without a cluster.
pub trait JobFactory: Send + Sync {
    /// Creates the job of each call. The results come in any order.
    fn create(&self, calls: Vec<CreateCall>) -> BoxFuture<'static, Vec<CreateResponse>>;

    /// The args that each job type needs and sets.
    fn signatures(&self) -> BoxFuture<'static, BTreeMap<Arc<str>, JobSignature>>;
}
