//! The keys that need cluster version 5. Before it, the cluster refuses a file that has one. After it, no worker of
//! 0.3.0 hosts a step or a workspace that has one.

use super::{COMPOSE_FILES, Frame, Step};
use crate::{
    machine::{state::State, versions},
    requests::{build::graph::BuildError, spec::Sequence},
};

impl Sequence {
    /// # Errors
    /// It has a key that this cluster does not know yet.
    pub fn check_version(&self, state: &State) -> Result<(), BuildError> {
        let key = self.frame.as_deref().filter(|_| !state.allows(versions::V5)).and_then(Frame::v5_key);
        key.map_or(Ok(()), |key| Err(BuildError::NeedsVersion { request_type: self.name.clone(), key }))
    }
}

impl Frame {
    pub(crate) fn v5_key(&self) -> Option<&'static str> {
        first_set([("title", self.title.is_some())]).or_else(|| self.all_steps().find_map(Step::v5_key))
    }
}

impl Step {
    /// Without those of inner steps.
    pub(super) fn v5_key(&self) -> Option<&'static str> {
        first_set([
            ("compose", self.has_job_type(COMPOSE_FILES)),
            ("build", self.action.is_build()),
            ("cache", !self.caches.is_empty()),
            ("grace", self.grace.is_some()),
            ("artifacts", self.transfers.is_some()),
            ("services", !self.services.is_empty()),
        ])
        .or_else(|| Some(self.resources.as_ref()?.key()))
    }
}

fn first_set<const N: usize>(keys: [(&'static str, bool); N]) -> Option<&'static str> {
    keys.into_iter().find_map(|(key, is_set)| is_set.then_some(key))
}
