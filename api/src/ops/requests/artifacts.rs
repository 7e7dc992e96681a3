//! The artifacts of a request.

use capstan_model::{
    ids::{RequestId, hex},
    machine::{rows::LoadError, state::State},
    requests::archive::{self, Artifact},
};
use capstan_raft_store::handle::View;
use capstan_types::cluster::ArtifactEntry;

/// By name. `None` for an unknown request.
pub(crate) fn artifacts(view: &View, request: RequestId) -> Result<Option<Vec<ArtifactEntry>>, LoadError> {
    let found = archive::artifacts(view.state(), view, request)?;
    Ok(found.map(|found| found.into_iter().map(|artifact| to_wire(view.state(), artifact)).collect()))
}

fn to_wire(state: &State, artifact: Artifact) -> ArtifactEntry {
    let mut entry = ArtifactEntry::default();
    entry.name = artifact.name;
    entry.step = artifact.step.to_string();
    entry.request = artifact.request.to_string();
    entry.job = artifact.job.to_string();
    entry.try_no = artifact.try_no.0;
    entry.superseded = artifact.is_superseded;
    entry.bytes = artifact.blob.bytes;
    entry.sha256 = hex(artifact.blob.sha256);
    entry.available = state.blobs.stored(artifact.blob).is_ok();
    entry
}
