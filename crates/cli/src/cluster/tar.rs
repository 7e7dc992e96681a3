//! Writes tar archives of small files (POSIX.1-1988, `ustar`).

use std::io::{self, Write};

const BLOCK: usize = 512;

/// The longest path, in bytes.
const PATH_BYTES_MAX: usize = 100;

/// Adds a file that only its owner can read. `changed_at` is in Unix seconds.
pub(super) fn add(archive: &mut impl Write, path: &str, content: &[u8], changed_at: u64) -> io::Result<()> {
    debug_assert!(path.len() <= PATH_BYTES_MAX, "{path}");
    let mut header = [0; BLOCK];
    let fields = [
        (0, path.to_owned()),
        (100, "0000600".to_owned()),
        // The ids of user and group.
        (108, "0000000".to_owned()),
        (116, "0000000".to_owned()),
        (124, format!("{:011o}", content.len())),
        (136, format!("{changed_at:011o}")),
        // The checksum counts as blanks in its own sum.
        (148, " ".repeat(8)),
        // A regular file.
        (156, "0".to_owned()),
        (257, "ustar\x0000".to_owned()),
    ];
    for (at, text) in fields {
        header[at..at + text.len()].copy_from_slice(text.as_bytes());
    }
    let sum: u32 = header.iter().copied().map(u32::from).sum();
    header[148..156].copy_from_slice(format!("{sum:06o}\0 ").as_bytes());
    archive.write_all(&header)?;
    archive.write_all(content)?;
    archive.write_all(&[0; BLOCK][..content.len().next_multiple_of(BLOCK) - content.len()])
}

/// Ends the archive.
pub(super) fn end(archive: &mut impl Write) -> io::Result<()> {
    archive.write_all(&[0; 2 * BLOCK])
}

#[cfg(test)]
mod tests {
    use std::{fs, process::Command};

    use super::*;

    #[test]
    fn the_program_tar_unpacks_an_archive() {
        let directory = tempfile::tempdir().unwrap();
        let mut archive = Vec::new();
        let files = [("a/empty", 0), ("a/block", BLOCK), ("a/more", BLOCK + 1)];
        for (path, len) in files {
            add(&mut archive, path, &vec![b'x'; len], 1_795_184_210).unwrap();
        }
        end(&mut archive).unwrap();
        let file = directory.path().join("archive.tar");
        fs::write(&file, archive).unwrap();
        let unpacked = Command::new("tar").arg("-xf").arg(&file).arg("-C").arg(directory.path()).output();
        let unpacked = unpacked.unwrap();
        assert!(unpacked.status.success() && unpacked.stderr.is_empty(), "{unpacked:?}");
        for (path, len) in files {
            let found = fs::read(directory.path().join(path)).unwrap();
            assert_eq!(found, vec![b'x'; len], "{path}");
        }
    }
}
