//! The archive of a simulated volume. Its one file says under which conditions it was made.

use std::io::Read;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct VolumeCopy {
    /// The start of the copy, in microseconds of virtual time.
    pub(crate) began_us: u64,
    /// The random number of the pause in which it was made.
    pub(crate) pause: Option<u64>,
    /// Whether a process could write to the volume meanwhile.
    pub(crate) is_torn: bool,
    /// Whether a release of the stack was running at its start.
    pub(crate) is_during_release: bool,
    /// Whether a fault has replaced it in the repository.
    pub(crate) is_damaged: bool,
}

impl VolumeCopy {
    pub(super) fn to_archive(self) -> Bytes {
        let json = serde_json::to_vec(&self).expect("it is plain data");
        let mut header = tar::Header::new_gnu();
        header.set_size(json.len() as u64);
        let mut builder = tar::Builder::new(Vec::new());
        builder.append_data(&mut header, "copy.json", &json[..]).expect("memory takes all bytes");
        builder.into_inner().expect("memory takes all bytes").into()
    }

    /// Decodes the first file of a tar archive. Returns `None` if the archive is truncated or damaged, which shows when
    /// the decoded value encodes to other bytes.
    pub(crate) fn from_archive(bytes: &[u8]) -> Option<Self> {
        let mut json = Vec::new();
        tar::Archive::new(bytes).entries().ok()?.next()?.ok()?.read_to_end(&mut json).ok()?;
        serde_json::from_slice(&json).ok().filter(|copy: &Self| copy.to_archive() == bytes)
    }
}
