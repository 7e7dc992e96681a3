//! An instance as another version of this binary gets it (`service/state.rs`).

use std::{collections::BTreeMap, fs::File, io, os::fd::AsFd, path::PathBuf};

use serde::{Deserialize, Serialize};

use super::{
    Instance, Main, Steps,
    streams::{InstanceStreams, SavedStreams},
};
use crate::{
    cgroup::Cgroup,
    recorder::{RecordedStream, Recorder},
    service::handover::{Handle, InheritedFiles, OutgoingFiles},
};

/// A running instance, serialized for a live upgrade of the guardian (the process supervisor).
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedInstance {
    note: Vec<u8>,
    processes: Vec<(u32, Main)>,
    last_number: u32,
    steps: Steps,
    streams: SavedStreams,
    outputs: Vec<PathBuf>,
    cgroup: Option<Cgroup>,
    network: Option<Handle>,
    ended_cpu_ms: u64,
    lost_keeper: bool,
    is_ending: bool,
}

impl Instance {
    /// Returns the state of the instance for a live upgrade, and adds its descriptors to `files`. `written` has the
    /// state of its output files, from [`Recorder::flush`].
    pub(crate) fn save<'a>(
        &'a self,
        written: &BTreeMap<u64, RecordedStream>,
        files: &mut OutgoingFiles<'a>,
    ) -> SavedInstance {
        SavedInstance {
            note: self.note.clone(),
            processes: self.processes.iter().map(|(number, main)| (*number, main.clone())).collect(),
            last_number: self.last_number,
            steps: self.steps.clone(),
            streams: self.streams.save(written, files),
            outputs: self.outputs.iter().cloned().collect(),
            cgroup: self.cgroup.clone(),
            network: self.network.as_ref().map(|network| files.add(network.as_fd())),
            ended_cpu_ms: self.ended_cpu_ms,
            lost_keeper: self.lost_keeper,
            is_ending: self.end_requests.is_some(),
        }
    }

    /// Rebuilds an instance after a live upgrade, and takes its descriptors out of `files`.
    ///
    /// # Errors
    /// A file was not handed over.
    pub(crate) fn restore(
        saved: SavedInstance,
        recorder: &mut Recorder,
        files: &mut InheritedFiles,
    ) -> io::Result<Self> {
        let network = saved.network.map(|network| files.take(network)).transpose()?;
        Ok(Self {
            note: saved.note,
            processes: saved.processes.into_iter().collect(),
            last_number: saved.last_number,
            steps: saved.steps,
            streams: InstanceStreams::restore(saved.streams, recorder, files)?,
            outputs: saved.outputs.into_iter().collect(),
            cgroup: saved.cgroup,
            network: network.map(File::from),
            ended_cpu_ms: saved.ended_cpu_ms,
            lost_keeper: saved.lost_keeper,
            // No request is pending: the node that asked to end the instance is gone.
            end_requests: saved.is_ending.then(Vec::new),
            kill_at: None,
        })
    }
}
