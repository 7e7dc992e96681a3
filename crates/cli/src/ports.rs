//! Services that the client commands need from the program that embeds them.

use std::{collections::BTreeMap, path::Path, sync::Arc};

use capstan_formats::{spec::JobSignature, text_file::Malformed};
use capstan_model::requests::build::graph::{CreateCall, Created};
use futures::future::BoxFuture;

/// Reads spec files and creates jobs as a node does.
pub trait SpecTools: Send + Sync {
    /// Reads every spec file below a directory.
    ///
    /// # Errors
    /// A message: the directory or a folder in it cannot be read.
    fn read(&self, directory: &Path) -> Result<SpecFiles, String>;

    /// The job types of a node with this jobs directory, or of one without plugins.
    ///
    /// # Errors
    /// A message: the directory cannot be used.
    fn job_types(&self, directory: Option<&Path>) -> BoxFuture<'static, Result<Box<dyn JobFactory>, String>>;

    /// The JSON Schema of an LRP's manifest, as the node's API describes it.
    fn manifest_schema(&self) -> serde_json::Value {
        serde_json::Value::Bool(true)
    }

    /// Starts a temporary node with the plugins of this directory.
    ///
    /// # Errors
    /// A message: the node cannot be started.
    fn local_node(&self, _jobs: Option<&Path>, _images: bool) -> Result<Box<dyn LocalNode>, String> {
        Err("this program has no node".to_owned())
    }
}

/// A node that ends when it is dropped.
pub trait LocalNode {
    /// `host:port` of its HTTP API.
    fn address(&self) -> &str;

    /// The reason why it has ended; `None` while it runs.
    fn failure(&mut self) -> Option<String>;
}

#[derive(Debug, Default)]
pub struct SpecFiles {
    /// The spec files, sorted by path.
    pub files: Vec<SpecFile>,
    /// The paths of all other files, hidden ones apart.
    pub passed_over: Vec<String>,
}

/// The path within the directory, and the text or the reason why it cannot be read.
pub type SpecFile = (String, Result<String, Malformed>);

pub trait JobFactory: Send + Sync {
    /// Creates the job of each call. The results come in any order.
    fn create(&self, calls: Vec<CreateCall>) -> BoxFuture<'static, Vec<Created>>;

    /// The args that each job type needs and sets.
    fn signatures(&self) -> BoxFuture<'static, BTreeMap<Arc<str>, JobSignature>>;
}
