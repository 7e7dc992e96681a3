//! The greeting at a guardian that runs as a service.
//!
//! The two programs may have any versions, so this format never changes. The node sends [`HELLO_BYTES`]
//! bytes: [`MAGIC`], and then the device, the inode and the change time (seconds and nanoseconds) of its
//! program file, as four numbers of 8 bytes. The guardian responds with a byte, the length of a string in 2
//! bytes, and the text. The byte is 0 if the guardian is ready, and frames follow. It is 1 if the guardian
//! refuses the node for the reason in the text. All numbers are little endian.

use std::{
    fs::{self, Metadata},
    io::{self, Read, Write},
    os::unix::fs::MetadataExt,
    path::Path,
};

pub(crate) const HELLO_BYTES: usize = 40;
const MAGIC: [u8; 8] = *b"capstan1";
const READY: u8 = 0;
const REFUSED: u8 = 1;

/// Identifies the file of a program for as long as a process runs it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ProgramId {
    device: u64,
    inode: u64,
    /// Seconds and nanoseconds.
    changed: (i64, i64),
}

/// The response of a guardian.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum HelloReply {
    Ready,
    Refused(String),
}

impl ProgramId {
    /// The file that this process runs, even if another one has its path by now.
    pub(crate) fn running() -> io::Result<Self> {
        Self::at(Path::new("/proc/self/exe"))
    }

    pub(crate) fn at(path: &Path) -> io::Result<Self> {
        Ok(Self::of(&fs::metadata(path)?))
    }

    pub(crate) fn of(file: &Metadata) -> Self {
        Self { device: file.dev(), inode: file.ino(), changed: (file.ctime(), file.ctime_nsec()) }
    }

    pub(crate) fn to_hello(self) -> Vec<u8> {
        let Self { device, inode, changed: (seconds, nanos) } = self;
        let file = [device.to_le_bytes(), inode.to_le_bytes(), seconds.to_le_bytes(), nanos.to_le_bytes()];
        [MAGIC].into_iter().chain(file).flatten().collect()
    }

    /// `None` if the bytes are not a greeting.
    pub(crate) fn from_hello(hello: &[u8]) -> Option<Self> {
        let (numbers, []) = hello.strip_prefix(&MAGIC)?.as_chunks::<8>() else { return None };
        let &[device, inode, seconds, nanos] = numbers else { return None };
        Some(Self {
            device: u64::from_le_bytes(device),
            inode: u64::from_le_bytes(inode),
            changed: (i64::from_le_bytes(seconds), i64::from_le_bytes(nanos)),
        })
    }
}

impl HelloReply {
    /// Writes the reply: a byte for its kind, the length of the reason in 2 bytes, and the reason, cut to that length.
    pub(crate) fn write(&self, mut writer: impl Write) -> io::Result<()> {
        let (kind, text) = match self {
            Self::Ready => (READY, ""),
            Self::Refused(reason) => (REFUSED, reason.as_str()),
        };
        let length = u16::try_from(text.len()).unwrap_or(u16::MAX);
        let mut bytes = vec![kind];
        bytes.extend(length.to_le_bytes());
        bytes.extend(text.bytes().take(length.into()));
        writer.write_all(&bytes)
    }

    /// Reads a reply: a byte for its kind, the length of the reason in 2 bytes, and the reason.
    pub(crate) fn read(mut reader: impl Read) -> io::Result<Self> {
        let mut head = [0; 3];
        reader.read_exact(&mut head)?;
        let [kind, length @ ..] = head;
        let mut text = vec![0; u16::from_le_bytes(length).into()];
        reader.read_exact(&mut text)?;
        Ok(match kind {
            READY => Self::Ready,
            _ => Self::Refused(String::from_utf8_lossy(&text).into_owned()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_greeting_never_changes() {
        let id = ProgramId { device: 0x0102, inode: 3, changed: (-1, 4) };
        let hello = id.to_hello();
        let expected = [
            &b"capstan1"[..],
            &[2, 1, 0, 0, 0, 0, 0, 0],
            &[3, 0, 0, 0, 0, 0, 0, 0],
            &[0xff; 8],
            &[4, 0, 0, 0, 0, 0, 0, 0],
        ];
        assert_eq!((&hello, hello.len()), (&expected.concat(), HELLO_BYTES));
        assert_eq!(ProgramId::from_hello(&hello), Some(id));
        assert_eq!(ProgramId::from_hello(&[b'x'; HELLO_BYTES]), None);
        assert_eq!(ProgramId::from_hello(&hello[..39]), None);

        let refused = HelloReply::Refused("no".to_owned());
        let cases: [(HelloReply, &[u8]); 2] =
            [(HelloReply::Ready, &[0, 0, 0]), (refused, &[1, 2, 0, b'n', b'o'])];
        for (response, bytes) in cases {
            let mut written = Vec::new();
            response.write(&mut written).unwrap();
            assert_eq!(written, bytes);
            assert_eq!(HelloReply::read(&*written).unwrap(), response);
        }
    }

    #[test]
    fn files_differ_and_links_to_a_file_do_not() {
        let directory = tempfile::tempdir().unwrap();
        let [one, other, link] = ["one", "other", "link"].map(|name| directory.path().join(name));
        fs::write(&one, "same").unwrap();
        fs::write(&other, "same").unwrap();
        std::os::unix::fs::symlink(&one, &link).unwrap();
        let [one, other, link] = [one, other, link].map(|path| ProgramId::at(&path).unwrap());
        assert_ne!(one, other);
        assert_eq!(one, link);
    }
}
