//! The list of a snapshot's files, with a hash for each.

use std::io;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3;

use crate::{
    storage::{
        engine::{Disk, is_table_file, join, read_file},
        rows::{self, MembersAt, StoredLogId},
    },
    type_config::{LogId, SnapshotMeta, StoredMembership},
};

/// The size of one read of a file.
const READ_BYTES: usize = 1 << 20;

/// The metadata of a Raft snapshot, with the list of its files.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Manifest {
    /// The last entry in it.
    pub(crate) last_log_id: LogId,
    /// The membership as of that entry.
    pub(crate) membership: StoredMembership,
    /// The checksum of its live rows.
    pub(crate) checksum: u128,
    /// Sorted by name.
    pub(crate) files: Vec<SnapshotFile>,
}

/// One file in the manifest of a Raft snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SnapshotFile {
    /// Without a directory.
    pub(crate) name: String,
    /// In bytes.
    pub(crate) len: u64,
    /// The XXH3-128 of its content.
    pub(crate) hash: u128,
}

#[derive(Serialize, Deserialize)]
enum StoredManifest {
    V1 { last: StoredLogId, membership: MembersAt, checksum: u128, files: Vec<SnapshotFile> },
}

impl Manifest {
    pub(crate) fn encode(&self) -> Bytes {
        let stored = StoredManifest::V1 {
            last: self.last_log_id.into(),
            membership: (&self.membership).into(),
            checksum: self.checksum,
            files: self.files.clone(),
        };
        rows::seal(&stored, &[])
    }

    /// Fails if the bytes are damaged, of an unknown version, or name a file outside the snapshot's directory.
    pub(crate) fn decode(bytes: &Bytes) -> io::Result<Self> {
        let StoredManifest::V1 { last, membership, checksum, files } = rows::decode(bytes)?;
        if let Some(file) = files.iter().find(|file| !is_bare_file_name(&file.name)) {
            let name = file.name.escape_debug();
            return Err(corrupt(format!("the manifest has an invalid file name: \"{name}\"")));
        }
        Ok(Self { last_log_id: last.into(), membership: membership.into(), checksum, files })
    }

    /// Reads a stored manifest. The error names it.
    pub(super) fn read(disk: &dyn Disk, path: &str) -> io::Result<Self> {
        Self::decode(&read_file(disk, path)?)
            .map_err(|error| io::Error::new(error.kind(), format!("{path}: {error}")))
    }

    /// The snapshot's metadata for openraft.
    pub(crate) fn meta(&self) -> SnapshotMeta {
        SnapshotMeta { last_log_id: Some(self.last_log_id), last_membership: self.membership.clone() }
    }

    /// Checks that every file exists and has its length, without reading it.
    pub(super) fn check_lengths(&self, disk: &dyn Disk, directory: &str) -> io::Result<()> {
        for file in &self.files {
            let len = disk.file_len(&join(directory, &file.name))?;
            if len != file.len {
                return Err(corrupt(format!(
                    "file {} of the snapshot has {len} bytes, not {}",
                    file.name, file.len
                )));
            }
        }
        Ok(())
    }

    /// Checks that a directory holds exactly these files.
    pub(crate) fn check_files(&self, disk: &dyn Disk, directory: &str) -> io::Result<()> {
        let found = list_files(disk, directory, &[])?;
        capstan_model::mutant!("snapshot-not-compared", return Ok(()));
        if found == self.files {
            return Ok(());
        }
        let different = found.iter().find(|file| !self.files.contains(file)).map(|file| &file.name);
        let missing = || self.files.iter().find(|file| !found.contains(file)).map(|file| &file.name);
        let name = different.or_else(missing).map_or("?", String::as_str);
        Err(corrupt(format!("file {name} of the snapshot differs from the manifest")))
    }
}

/// Returns the length and the hash of each file in a directory. `earlier` lists the files of an earlier checkpoint of
/// the same open engine, sorted by name. Table files never change, so their hashes are taken from that list. Otherwise
/// each snapshot would read the whole state.
pub(crate) fn list_files(
    disk: &dyn Disk,
    directory: &str,
    earlier: &[SnapshotFile],
) -> io::Result<Vec<SnapshotFile>> {
    let describe = |name: String| match earlier.binary_search_by(|file| file.name.cmp(&name)) {
        Ok(place) if is_table_file(&name) => Ok(earlier[place].clone()),
        _ => hash_file(disk, directory, name),
    };
    disk.list(directory)?.into_iter().map(describe).collect()
}

fn hash_file(disk: &dyn Disk, directory: &str, name: String) -> io::Result<SnapshotFile> {
    let path = join(directory, &name);
    let mut hasher = Xxh3::new();
    let mut len = 0;
    loop {
        let bytes = disk.read(&path, len, READ_BYTES)?;
        if bytes.is_empty() {
            return Ok(SnapshotFile { name, len, hash: hasher.digest128() });
        }
        hasher.update(&bytes);
        len += bytes.len() as u64;
    }
}

fn is_bare_file_name(name: &str) -> bool {
    !name.is_empty() && name != "." && name != ".." && !name.contains('/')
}

pub(crate) fn corrupt(reason: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::engine::RocksDisk;

    #[test]
    fn only_the_hashes_of_known_table_files_are_reused() {
        let directory = tempfile::tempdir().unwrap();
        let disk = RocksDisk::open(directory.path()).unwrap();
        let write_all =
            |names: &[&str], content| names.iter().for_each(|name| disk.write(name, content).unwrap());
        write_all(&["1.sst", "CURRENT"], b"old");
        let earlier = list_files(&disk, "", &[]).unwrap();
        write_all(&["1.sst", "2.sst", "CURRENT"], b"newer");
        let lengths =
            |earlier| list_files(&disk, "", earlier).unwrap().iter().map(|file| file.len).collect::<Vec<_>>();
        assert_eq!(lengths(&earlier), [3, 5, 5]);
        assert_eq!(lengths(&[]), [5, 5, 5]);
    }
}
