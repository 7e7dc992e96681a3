//! Follows a tar archive that arrives in pieces, to find out whether it is complete and can be restored.

const BLOCK_BYTES: usize = 512;
/// The largest extended header that is parsed for the size of its entry. A longer one is skipped.
const RECORDS_BYTES_MAX: u64 = 64 * 1024;

/// Why a restore would refuse an archive.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ArchiveFault {
    #[error("it is no uncompressed tar archive, or has other output in between")]
    NoArchive,
    #[error("the archive ends too early")]
    Truncated,
    #[error("the archive has an entry that no volume can hold: {0}")]
    Entry(String),
}

#[derive(Debug, Default)]
pub struct ArchiveCheck {
    /// The start of the next header.
    header: Vec<u8>,
    /// The bytes to skip before that, with their padding.
    content_left: u64,
    /// The content of the present extended header.
    records: Option<Vec<u8>>,
    /// The size that an extended header has given the next entry.
    next_size: Option<u64>,
    zero_blocks: u8,
    files: u64,
    first_path: Option<String>,
}

impl ArchiveCheck {
    /// Checks the next bytes of the archive. Ignores all after the two zero blocks that end it.
    pub fn update(&mut self, mut bytes: &[u8]) -> Result<(), ArchiveFault> {
        while !bytes.is_empty() && self.zero_blocks < 2 {
            if self.content_left > 0 {
                let content_left = usize::try_from(self.content_left).unwrap_or(usize::MAX);
                let (content, rest) = bytes.split_at(bytes.len().min(content_left));
                if let Some(records) = &mut self.records {
                    records.extend_from_slice(content);
                }
                self.content_left -= content.len() as u64;
                bytes = rest;
                continue;
            }

            let header_left = BLOCK_BYTES - self.header.len();
            let (header_bytes, rest) = bytes.split_at(bytes.len().min(header_left));
            self.header.extend_from_slice(header_bytes);
            bytes = rest;
            if self.header.len() == BLOCK_BYTES {
                let header = std::mem::take(&mut self.header);
                self.read_header(tar::Header::from_byte_slice(&header))?;
            }
        }
        Ok(())
    }

    /// The path of the first entry, without the slashes at its ends.
    pub fn first_path(&self) -> Option<&str> {
        self.first_path.as_deref().map(|path| path.trim_matches('/'))
    }

    /// Returns the number of entries that are not directories.
    pub fn finish(self) -> Result<u64, ArchiveFault> {
        if self.zero_blocks < 2 { Err(ArchiveFault::Truncated) } else { Ok(self.files) }
    }

    /// Checks one header block, notes how much content follows it, and counts its entry. Rejects entries that a
    /// volume cannot hold.
    fn read_header(&mut self, header: &tar::Header) -> Result<(), ArchiveFault> {
        // The PAX header before this one has lines of `LENGTH KEY=VALUE`, and may override the size of this entry.
        if let Some(records) = self.records.take() {
            let text = String::from_utf8_lossy(&records);
            self.next_size = text.lines().find_map(|line| {
                let (_length, record) = line.split_once(' ')?;
                record.strip_prefix("size=")?.parse().ok()
            });
        }

        if header.as_bytes().iter().all(|byte| *byte == 0) {
            self.zero_blocks += 1;
            return Ok(());
        }
        let mut recomputed = header.clone();
        recomputed.set_cksum();
        let has_wrong_checksum = header.cksum().ok() != recomputed.cksum().ok();
        let follows_zero_block = self.zero_blocks > 0;
        if follows_zero_block || has_wrong_checksum {
            return Err(ArchiveFault::NoArchive);
        }

        let kind = header.entry_type();
        let size = header.entry_size().map_err(|_| ArchiveFault::NoArchive)?;
        let is_extension = kind.is_pax_local_extensions()
            || kind.is_pax_global_extensions()
            || kind.is_gnu_longname()
            || kind.is_gnu_longlink();
        let size = if is_extension { size } else { self.next_size.take().unwrap_or(size) };
        self.content_left =
            size.checked_next_multiple_of(BLOCK_BYTES as u64).ok_or(ArchiveFault::NoArchive)?;
        if is_extension {
            let keeps_records = kind.is_pax_local_extensions() && size <= RECORDS_BYTES_MAX;
            self.records = keeps_records.then(Vec::new);
            return Ok(());
        }

        let path = header.path_bytes();
        // Skip the last part of the path: this field truncates long paths, so that part may be incomplete.
        let leaves_volume = path.split(|byte| *byte == b'/').rev().skip(1).any(|part| part == b"..");
        let has_extended_sparse_map =
            header.as_gnu().is_some_and(|gnu| kind.is_gnu_sparse() && gnu.is_extended());
        if leaves_volume || has_extended_sparse_map || kind.is_block_special() || kind.is_character_special()
        {
            return Err(ArchiveFault::Entry(String::from_utf8_lossy(&path).escape_debug().to_string()));
        }
        self.first_path.get_or_insert_with(|| String::from_utf8_lossy(&path).into_owned());
        self.files += u64::from(!kind.is_dir());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn archive(names: &[&str]) -> Vec<u8> {
        let mut builder = tar::Builder::new(Vec::new());
        for name in names {
            let mut header = tar::Header::new_gnu();
            header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
            header.set_size(700);
            header.set_cksum();
            builder.append(&header, &[0; 700][..]).unwrap();
        }
        builder.into_inner().unwrap()
    }

    fn check(bytes: &[u8], piece_bytes: usize) -> Result<u64, ArchiveFault> {
        let mut check = ArchiveCheck::default();
        bytes.chunks(piece_bytes).try_for_each(|piece| check.update(piece))?;
        check.finish()
    }

    #[test]
    fn an_archive_that_is_cut_anywhere_is_refused() {
        let whole = archive(&["a", "b"]);
        for piece_bytes in [1, 100, 512, 100_000] {
            assert_eq!(check(&whole, piece_bytes), Ok(2));
        }
        for length in 0..whole.len() {
            assert_eq!(check(&whole[..length], 300), Err(ArchiveFault::Truncated), "{length}");
        }
    }

    #[test]
    fn other_output_and_paths_that_leave_the_volume_are_refused() {
        let noisy = [b"tar: removing leading /\n".to_vec(), archive(&["a"])].concat();
        assert_eq!(check(&noisy, 512), Err(ArchiveFault::NoArchive));
        assert_eq!(check(&archive(&["a/../../b"]), 512), Err(ArchiveFault::Entry("a/../../b".to_owned())));
        assert_eq!(check(&archive(&[]), 512), Ok(0));
    }
}
