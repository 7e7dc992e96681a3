//! Reads the index of a backup in a repository, and follows the archive of a volume.

use capstan_backup::{archive_check::ArchiveCheck, index::Index};
use capstan_model::{
    backups::catalog::{Part, PartKind, SnapshotId},
    time::Timestamp,
};

use crate::{Seed, Target, Verdict};

pub(crate) const TARGET: Target = Target { name: "backup_index", run, seeds };

/// Reads the input both as the archive of a volume and as an index. Checks that the archive's file count is
/// independent of the chunk size, and that no path in the index leaves its directory.
fn run(input: &[u8]) -> Verdict {
    let files = count_files(input, input.len().max(1));
    assert_eq!(files, count_files(input, 100), "the size of the pieces changes the result");

    let Ok(index) = Index::decode(input) else { return Verdict::of(files.is_some()) };
    for part in &index.parts {
        // This must not panic for a decoded index.
        part.snapshot_id();
        assert!(!part.file.contains('/'), "the name of a file has a directory");
        assert!(!part.directory.starts_with('/'), "a directory is absolute");
        assert!(part.directory.split('/').all(|name| name != ".."), "a directory leaves its volume");
    }
    Verdict::of(true)
}

/// Checks an archive in pieces of `piece_bytes`. Returns the number of its files, or `None` if it is invalid.
fn count_files(archive: &[u8], piece_bytes: usize) -> Option<u64> {
    let mut check = ArchiveCheck::default();
    for piece in archive.chunks(piece_bytes) {
        check.update(piece).ok()?;
    }
    check.finish().ok()
}

fn seeds() -> Vec<Seed> {
    let part = Part {
        kind: PartKind::Volume,
        name: "shop-data".into(),
        snapshot: SnapshotId([1; 32]),
        bytes: 1_024,
        sha256: [2; 32],
        taken_at: Timestamp::ZERO,
        source: None,
    };
    let mut index = Index::new("stack/shop".parse().expect("it is a subject"), Timestamp::ZERO, 7, &[part]);
    index.parts[0].directory = "18/docker".to_owned();
    // The version of the binary would change the seed with each release.
    let json = String::from_utf8_lossy(&index.encode()).replace(env!("CARGO_PKG_VERSION"), "0.6.0");
    vec![Seed::new("index", json.into_bytes()), Seed::new("empty-archive", vec![0; 1_024])]
}
