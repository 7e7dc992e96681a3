//! The request specs of this node's directory, for a new cluster.
//!
//! The first node that reaches a cluster without specs pushes its own. Later changes need `capstan spec
//! push`, and the directory has no effect any more. Until the first push, a node builds requests from its
//! directory.

pub mod directory;
pub mod seed;

use std::{
    path::PathBuf,
    sync::{Arc, Mutex},
};

use capstan_api::ports::Workflows;
use capstan_model::requests::{spec::Specs, spec_store::SpecFile};
use capstan_raft_store::handle::ClusterHandle;
use tokio::signal::unix::Signal;

use crate::server::specs::directory::{SpecsDir, SpecsDirError};

/// The request specs in this node's directory. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(super) struct OwnSpecs {
    specs: Arc<Specs>,
    files: Arc<Vec<SpecFile>>,
    /// The reason that the cluster refused them.
    refusal: Arc<Mutex<Option<String>>>,
}

impl OwnSpecs {
    /// Loads the specs in `directory`, and logs ignored files and warnings. Without a directory, there are no specs.
    pub(super) fn load(directory: Option<PathBuf>) -> Result<Self, SpecsDirError> {
        let Some(directory) = directory else { return Ok(Self::default()) };
        let SpecsDir { specs, files, passed_over, left_out } = directory::load(&directory)?;
        if !passed_over.is_empty() {
            tracing::info!(files = passed_over.join(", "), "ignoring files that are not *.yaml or *.yml");
        }
        if let Some(reason) = left_out {
            tracing::warn!("request specs: {reason}");
        }
        for warning in specs.warnings() {
            tracing::warn!("request specs: {warning}");
        }
        // The package installs an empty directory, which needs no warning.
        let is_empty = files.is_empty() && passed_over.is_empty();
        if specs.sequences().next().is_none() && !is_empty {
            tracing::warn!("the directory of request specs defines no sequences");
        }

        let file = |(path, text): (String, String)| SpecFile { path: path.into(), text: text.into() };
        let files = Arc::new(files.into_iter().map(file).collect());
        Ok(Self { specs: Arc::new(specs), files, refusal: Arc::default() })
    }

    /// Pushes this node's spec files to the cluster if it has no specs yet. Logs and records a refusal.
    pub(super) async fn seed(self, cluster: ClusterHandle) {
        if self.files.is_empty() {
            return;
        }
        if let Err(rejection) = seed::seed(&self.files, &cluster).await {
            tracing::error!(%rejection, "the cluster refused the request specs");
            *self.refusal.lock().expect("no holder of this lock panics") = Some(rejection.to_string());
        }
    }

    pub(super) fn alarm(&self) -> Option<String> {
        let refusal = self.refusal.lock().expect("no holder of this lock panics").clone()?;
        Some(format!("the cluster refused the request specs of this node's directory: {refusal}"))
    }
}

/// Logs that SIGHUP has no effect.
pub(super) async fn warn_on_sighup(mut signal: Signal) {
    while signal.recv().await.is_some() {
        tracing::warn!("SIGHUP has no effect: push new request specs with capstan spec push");
    }
}

impl Workflows for OwnSpecs {
    fn specs(&self) -> Arc<Specs> {
        Arc::clone(&self.specs)
    }
}
