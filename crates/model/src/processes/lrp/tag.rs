//! Modification tags, with which readers recognise stale copies.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3;

use super::{actual::Presence, guid::Guid};

/// Orders the versions of one record by their index. Another epoch means another record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ModificationTag {
    /// Generated when the record is created; shown as a UUID.
    pub epoch: u128,
    /// Counts the changes of the record, from 0.
    pub index: u64,
}

/// The LRP record for which a modification tag is made, so that the records of one command get different epochs.
#[derive(Debug, Clone, Copy)]
pub(super) enum Purpose {
    Desired,
    Record { index: u32, presence: Presence },
}

impl ModificationTag {
    #[must_use]
    pub fn next(self) -> Self {
        Self { index: self.index + 1, ..self }
    }

    /// Creates the tag of a new record. `draw` is the random number of the command, which may create many records, so
    /// it is hashed with the guid and the purpose to give each record its own epoch.
    pub(super) fn drawn(draw: u128, guid: &Guid, purpose: Purpose) -> Self {
        let (kind, index) = match purpose {
            Purpose::Desired => (0, 0),
            Purpose::Record { index, presence: Presence::Ordinary } => (1, index),
            Purpose::Record { index, presence: Presence::Evacuating } => (2, index),
        };
        let mut bytes = Vec::with_capacity(32 + guid.as_str().len());
        bytes.extend_from_slice(&draw.to_be_bytes());
        bytes.push(kind);
        bytes.extend_from_slice(&index.to_be_bytes());
        bytes.extend_from_slice(guid.as_str().as_bytes());
        Self { epoch: as_uuid_v4(xxh3::xxh3_128(&bytes)), index: 0 }
    }
}

/// Sets the bits that mark a random UUID (RFC 9562, 5.4).
pub fn as_uuid_v4(random: u128) -> u128 {
    let version_and_variant_mask: u128 = (0xf << 76) | (0b11 << 62);
    let version_and_variant: u128 = (0x4 << 76) | (0b10 << 62);
    (random & !version_and_variant_mask) | version_and_variant
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_draw_makes_different_random_uuids() {
        let guid = |text: &str| text.parse::<Guid>().unwrap();
        let record = |index, presence| Purpose::Record { index, presence };
        let drawn = [
            ModificationTag::drawn(1, &guid("a"), Purpose::Desired),
            ModificationTag::drawn(2, &guid("a"), Purpose::Desired),
            ModificationTag::drawn(1, &guid("b"), Purpose::Desired),
            ModificationTag::drawn(1, &guid("a"), record(0, Presence::Ordinary)),
            ModificationTag::drawn(1, &guid("a"), record(1, Presence::Ordinary)),
            ModificationTag::drawn(1, &guid("a"), record(1, Presence::Evacuating)),
        ];
        let epochs: std::collections::BTreeSet<u128> = drawn.iter().map(|tag| tag.epoch).collect();
        assert_eq!(epochs.len(), drawn.len());
        for epoch in epochs {
            let text = format!("{epoch:032x}");
            assert_eq!(&text[12..13], "4", "{text}");
            assert!("89ab".contains(&text[16..17]), "{text}");
        }
    }
}
