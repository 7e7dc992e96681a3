//! The file with the addresses and processes of the nodes, for scripts.

use std::{fs, io, path::Path};

use serde::Serialize;

use super::{layout, layout::NodeLayout};

#[derive(Debug, Serialize)]
struct ReadyFile<'a> {
    nodes: Vec<ReadyNode<'a>>,
}

#[derive(Debug, Serialize)]
struct ReadyNode<'a> {
    id: usize,
    url: String,
    /// The node's own process, not its guardian.
    pid: u32,
    data_dir: &'a Path,
}

pub(super) fn write<'a>(path: &Path, nodes: impl Iterator<Item = (&'a NodeLayout, u32)>) -> io::Result<()> {
    let nodes = nodes
        .map(|(place, pid)| ReadyNode { id: place.id, url: place.url(), pid, data_dir: &place.directory })
        .collect();
    let text = serde_json::to_vec_pretty(&ReadyFile { nodes }).map_err(io::Error::other)?;
    // A rename would replace a symlink, a FIFO or a device such as /dev/stdout.
    if path.symlink_metadata().is_ok_and(|found| !found.is_file()) {
        return fs::write(path, text);
    }
    layout::write_whole(path, &text, 0o644)
}

#[cfg(test)]
mod tests {
    use std::{iter, os::unix::fs::symlink};

    use super::*;

    #[test]
    fn a_symlink_is_not_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let (link, file) = (folder.path().join("link"), folder.path().join("file"));
        symlink(&file, &link).unwrap();
        write(&link, iter::empty()).unwrap();
        assert!(link.is_symlink() && fs::read_to_string(file).unwrap().contains("nodes"));
    }
}
