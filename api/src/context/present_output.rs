//! Never asks a removed node for output. Another machine may have its address now.

use std::{future::ready, sync::Arc};

use capstan_model::ids::NodeId;
use capstan_raft_store::handle::ClusterHandle;
use futures::future::{BoxFuture, FutureExt};

use super::ports::{InstanceOutput, OutputError, OutputPage, ReadOutput};

pub(crate) struct OfPresentNodes {
    pub(crate) output: Arc<dyn InstanceOutput>,
    pub(crate) cluster: ClusterHandle,
}

impl InstanceOutput for OfPresentNodes {
    fn read(
        &self,
        node: NodeId,
        selection: ReadOutput,
    ) -> BoxFuture<'static, Result<OutputPage, OutputError>> {
        if self.cluster.view().state().is_gone(node) {
            return ready(Err(OutputError::Removed { node })).boxed();
        }
        self.output.read(node, selection)
    }
}
