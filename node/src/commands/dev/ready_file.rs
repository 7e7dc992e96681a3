//! The file with the addresses and processes of the nodes, for scripts.

use std::{collections::BTreeMap, fs, io, path::Path};

use serde::Serialize;

use super::{
    layout::{self, ClusterLayout},
    node_process::MachineKey,
};

#[derive(Debug, Serialize)]
struct ReadyFile<'a> {
    /// The servers.
    nodes: Vec<ReadyNode<'a>>,
    workers: Vec<ReadyWorker<'a>>,
}

#[derive(Debug, Serialize)]
struct ReadyNode<'a> {
    id: usize,
    url: String,
    /// The node's own process, not its guardian.
    pid: u32,
    data_dir: &'a Path,
}

#[derive(Debug, Serialize)]
struct ReadyWorker<'a> {
    /// Its node id.
    id: u64,
    name: String,
    pid: u32,
    data_dir: &'a Path,
}

pub(super) fn write(path: &Path, layout: &ClusterLayout, pids: &BTreeMap<MachineKey, u32>) -> io::Result<()> {
    let nodes = layout.nodes.iter().filter_map(|place| {
        let pid = *pids.get(&MachineKey::Server(place.id))?;
        Some(ReadyNode { id: place.id, url: place.url(), pid, data_dir: &place.directory })
    });
    let workers = layout.workers.iter().filter_map(|place| {
        let pid = *pids.get(&MachineKey::Worker(place.number))?;
        Some(ReadyWorker { id: place.id()?.0, name: place.name(), pid, data_dir: &place.directory })
    });
    let file = ReadyFile { nodes: nodes.collect(), workers: workers.collect() };
    let text = serde_json::to_vec_pretty(&file).map_err(io::Error::other)?;
    // A rename would replace a symlink, a FIFO or a device such as /dev/stdout.
    if path.symlink_metadata().is_ok_and(|found| !found.is_file()) {
        return fs::write(path, text);
    }
    layout::write_atomically(path, &text, 0o644)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_symlink_is_not_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let link = directory.path().join("link");
        let file = directory.path().join("file");
        symlink(&file, &link).unwrap();
        write(&link, &ClusterLayout::plan(directory.path(), 1, 8641).unwrap(), &BTreeMap::new()).unwrap();
        assert!(link.is_symlink() && fs::read_to_string(file).unwrap().contains("nodes"));
    }
}
