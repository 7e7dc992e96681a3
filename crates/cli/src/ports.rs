//! Services that the client commands need from the program that embeds them.

use std::{collections::BTreeMap, path::Path, sync::Arc};

use capstan_model::{
    spec::JobSignature,
    text_file::Malformed,
    workflow::graph::{CreateCall, Created},
};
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
