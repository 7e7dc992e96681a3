//! Reads specs and creates jobs for `capstan spec`, as a node does.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    process,
    sync::Arc,
};

use capstan_api::ports::JobTypes as _;
use capstan_cli::ports::{JobFactory, LocalNode, SpecTools, ToolError};
use capstan_formats::spec::{JobSignature, SpecFiles};
use capstan_guardian::Guardian;
use capstan_model::{
    ids::{Incarnation, NodeId},
    requests::build::graph::{CreateCall, CreateResponse},
};
use futures::future::{BoxFuture, FutureExt};

use crate::{
    commands::local_node::TemporaryNode,
    server::specs::directory,
    work::{
        executor::{Executor, local::HostExecutor},
        jobs::{JobTypes, plugin},
    },
};

/// The incarnation for the plugins that a command runs. No node has it.
const NO_NODE: Incarnation = Incarnation { node: NodeId(0), boot: 0, nonce: 0 };

/// The node's spec reader and job factory, provided to the `capstan spec` commands.
#[derive(Debug, Clone, Copy)]
pub struct NodeTools;

impl SpecTools for NodeTools {
    fn read(&self, directory: &Path) -> Result<SpecFiles, ToolError> {
        directory::read(directory).map_err(|error| ToolError::Specs(error.into()))
    }

    fn manifest_schema(&self) -> serde_json::Value {
        capstan_api::manifest_schema()
    }

    fn local_node(&self, jobs: Option<&Path>, images: bool) -> Result<Box<dyn LocalNode>, ToolError> {
        Ok(Box::new(TemporaryNode::start(jobs, images).map_err(ToolError::Node)?))
    }

    fn job_types(
        &self,
        directory: Option<&Path>,
    ) -> BoxFuture<'static, Result<Box<dyn JobFactory>, ToolError>> {
        let directory = directory.map(Path::to_owned);
        async move {
            let mut types = JobTypes::built_in();
            let Some(directory) = directory else {
                return Ok(Box::new(Factory { types, _plugins: None }) as Box<dyn JobFactory>);
            };
            let guardian = TemporaryGuardian::open().await.map_err(ToolError::Guardian)?;
            let executor = Arc::clone(&guardian.executor) as Arc<dyn Executor>;
            plugin::discover(&directory, &executor, &mut types)
                .map_err(|error| ToolError::Plugins(error.into()))?;
            Ok(Box::new(Factory { types, _plugins: Some(guardian) }) as _)
        }
        .boxed()
    }
}

/// Job types, and the guardian that runs the plugins among them.
struct Factory {
    types: JobTypes,
    _plugins: Option<TemporaryGuardian>,
}

impl JobFactory for Factory {
    fn create(&self, calls: Vec<CreateCall>) -> BoxFuture<'static, Vec<CreateResponse>> {
        self.types.create(calls)
    }

    fn signatures(&self) -> BoxFuture<'static, BTreeMap<Arc<str>, JobSignature>> {
        self.types.signatures()
    }
}

/// A guardian in a temporary directory.
struct TemporaryGuardian {
    executor: Arc<HostExecutor>,
    directory: PathBuf,
}

impl TemporaryGuardian {
    async fn open() -> io::Result<Self> {
        let directory = std::env::temp_dir().join(format!("capstan-spec-{}", process::id()));
        fs::create_dir(&directory)?;
        let executor = Arc::new(HostExecutor::connect(Guardian::launch(&directory)?)?);
        executor.begin(NO_NODE).await.map_err(io::Error::other)?;
        Ok(Self { executor, directory })
    }
}

impl Drop for TemporaryGuardian {
    fn drop(&mut self) {
        // On an error a few empty directories stay in the system's temporary directory.
        let _ = fs::remove_dir_all(&self.directory);
    }
}
