//! One newtype per identifier, so that two of them cannot be swapped.
//!
//! The proposer of a command generates the ids that it needs. Nothing in this crate generates one.

use std::{borrow::Borrow, fmt, ops::RangeInclusive, str::FromStr};

use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use derive_more::{Display, Into};
use serde::{Deserialize, Serialize};
use smol_str::SmolStr;

/// A member of the Raft group, voter or learner. Given in the configuration, never reused for another disk.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display,
)]
pub struct NodeId(pub u64);

/// Identifies one cluster for ever; generated once, by the voter with the lowest id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display)]
#[display("{_0:032x}")]
pub struct ClusterId(pub u128);

/// Identifies one data directory for ever; generated when the directory is first opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display)]
#[display("{_0:032x}")]
pub struct DiskId(pub u128);

/// Identifies a guardian service, the node's process supervisor, for as long as it remembers the tries that it has
/// started. It is the first incarnation that the guardian has served in that time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuardianId(pub Incarnation);

/// One start of a node: the node, the boot count of its data directory, and random bits.
///
/// Ordered by node, then `boot`: only an incarnation with a higher boot count ends another of the same node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display)]
#[display("{node}.{boot}.{nonce:016x}")]
pub struct Incarnation {
    pub node: NodeId,
    /// Counts the starts with this data directory. It is durable before the node sends anything.
    pub boot: u64,
    /// Random bits. A directory that was restored from an old copy repeats a boot count, but not these bits.
    pub nonce: u64,
}

/// Identifies one command for ever.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display)]
#[display("{incarnation}/{seq}")]
pub struct CommandId {
    pub incarnation: Incarnation,
    /// Counts the proposer's commands, from 1.
    pub seq: u64,
}

/// A request: twelve bytes shown as the 20 characters of an xid (`[0-9a-v]`), ordered by creation second.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, derive_more::Debug)]
#[debug("RequestId({})", self)]
pub struct RequestId(pub [u8; 12]);

/// A job within one request: four characters of `[a-zA-Z0-9]`.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display, derive_more::Debug,
)]
#[display("{}", std::str::from_utf8(&self.0).unwrap_or("????"))]
#[debug("JobId({})", self)]
pub struct JobId(pub [u8; 4]);

/// One run of a job, counted from 1 and never repeated within a request.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display,
)]
pub struct TryNo(pub u32);

/// A fencing token that counts the owners of a request, from 1. A command under an older epoch changes nothing.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display,
)]
pub struct Epoch(pub u64);

/// Identifies one try and its owner, as the sender saw them. Apply refuses it if either has changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TryId {
    pub request: RequestId,
    pub job: JobId,
    pub try_no: TryNo,
    /// The request's epoch; for a placed try, that of its host.
    pub epoch: Epoch,
    /// The request's owner; for a placed try, its host.
    pub incarnation: Incarnation,
}

/// A variable's name: 1 to 256 characters of `[A-Za-z0-9._-]`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Into, Display)]
#[serde(try_from = "SmolStr", into = "SmolStr")]
pub struct VariableName(SmolStr);

/// A string that is not an id of the expected kind.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not {expected}")]
pub struct InvalidId {
    /// Cut to 300 characters.
    pub text: String,
    /// The right form.
    pub expected: &'static str,
}

impl VariableName {
    /// In characters.
    pub const LEN_MAX: usize = 256;
    const EXPECTED: &str = "a variable name: 1 to 256 characters of A-Z a-z 0-9 . _ -";

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<SmolStr> for VariableName {
    type Error = InvalidId;

    fn try_from(text: SmolStr) -> Result<Self, InvalidId> {
        let legal = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-');
        if (1..=Self::LEN_MAX).contains(&text.len()) && text.bytes().all(legal) {
            Ok(Self(text))
        } else {
            Err(invalid(&text, Self::EXPECTED))
        }
    }
}

impl FromStr for VariableName {
    type Err = InvalidId;

    fn from_str(text: &str) -> Result<Self, InvalidId> {
        SmolStr::from(text).try_into()
    }
}

/// Orders and compares like its text, so that maps can be searched by text.
impl Borrow<str> for VariableName {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl JobId {
    /// Encodes `number` as four base-62 digits. For numbers below 62^4, the ids sort in the same order as the numbers.
    pub fn numbered(number: u32) -> Self {
        const DIGITS: &[u8; 62] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
        Self([3, 2, 1, 0].map(|power| {
            let digit = number / 62_u32.pow(power) % 62;
            DIGITS[digit as usize]
        }))
    }
}

const XID_DIGITS: &[u8; 32] = b"0123456789abcdefghijklmnopqrstuv";

impl RequestId {
    /// Builds an id from the parts of an xid: a Unix time in seconds and eight random bytes.
    pub fn from_parts(unix_secs: u32, random: [u8; 8]) -> Self {
        let mut bytes = [0; 12];
        bytes[..4].copy_from_slice(&unix_secs.to_be_bytes());
        bytes[4..].copy_from_slice(&random);
        Self(bytes)
    }

    /// The ids that begin with these characters; `None` if there can be none.
    pub fn beginning_with(text: &str) -> Option<RangeInclusive<Self>> {
        let padded = |padding: &str| {
            let rest = padding.get(text.len()..)?;
            format!("{text}{rest}").parse::<Self>().ok()
        };
        let lowest = padded("00000000000000000000")?;
        // The last digit carries only one bit, so it is `g` at most.
        let highest = padded("vvvvvvvvvvvvvvvvvvvg")?;
        Some(lowest..=highest)
    }
}

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // 96 bits in twenty digits of five bits; the last digit carries the last bit and four zeros.
        let mut text = [0_u8; 20];
        for (position, digit) in text.iter_mut().enumerate() {
            let value = (0..5).fold(0_usize, |acc, bit| {
                let bit_index = position * 5 + bit;
                let is_set = bit_index < 96 && self.0[bit_index / 8] & (0x80 >> (bit_index % 8)) != 0;
                acc << 1 | usize::from(is_set)
            });
            *digit = XID_DIGITS[value];
        }
        f.write_str(std::str::from_utf8(&text).expect("xid digits are ASCII"))
    }
}

impl FromStr for RequestId {
    type Err = InvalidId;

    fn from_str(text: &str) -> Result<Self, InvalidId> {
        const EXPECTED: &str = "a request id: 20 characters of 0-9 a-v";
        let refused = || invalid(text, EXPECTED);
        if text.len() != 20 {
            return Err(refused());
        }

        // Each digit carries five bits, the highest first. The four bits beyond the 96 of an id must be zero.
        let mut bytes = [0_u8; 12];
        for (position, digit) in text.bytes().enumerate() {
            let value = XID_DIGITS.iter().position(|d| *d == digit).ok_or_else(refused)?;
            for bit in 0..5 {
                let bit_index = position * 5 + bit;
                let is_set = value & (0x10 >> bit) != 0;
                if bit_index < 96 {
                    bytes[bit_index / 8] |= if is_set { 0x80 >> (bit_index % 8) } else { 0 };
                } else if is_set {
                    return Err(refused());
                }
            }
        }
        Ok(Self(bytes))
    }
}

impl FromStr for JobId {
    type Err = InvalidId;

    fn from_str(text: &str) -> Result<Self, InvalidId> {
        match <[u8; 4]>::try_from(text.as_bytes()) {
            Ok(bytes) if bytes.iter().all(u8::is_ascii_alphanumeric) => Ok(Self(bytes)),
            _ => Err(invalid(text, "a job id: 4 characters of a-z A-Z 0-9")),
        }
    }
}

pub fn invalid(text: &str, expected: &'static str) -> InvalidId {
    InvalidId { text: text.chars().take(300).collect(), expected }
}

/// Encodes bytes as hexadecimal digits in lower case.
pub fn hex(bytes: impl AsRef<[u8]>) -> String {
    HEXLOWER.encode(bytes.as_ref())
}

/// The bytes of exactly `2 * N` hexadecimal digits, in either case.
pub fn from_hex<const N: usize>(digits: &str) -> Option<[u8; N]> {
    if digits.len() != 2 * N {
        return None;
    }
    let mut bytes = [0; N];
    HEXLOWER_PERMISSIVE.decode_mut(digits.as_bytes(), &mut bytes).ok()?;
    Some(bytes)
}

/// As [`from_hex`], but refuses capital letters, so that an id has only one text.
pub fn from_lower_hex<const N: usize>(digits: &str) -> Option<[u8; N]> {
    let bytes = from_hex(digits)?;
    let has_capitals = digits.bytes().any(|digit| digit.is_ascii_uppercase());
    if has_capitals { None } else { Some(bytes) }
}

impl ClusterId {
    /// The first eight digits, which are enough for people.
    pub fn short(self) -> String {
        format!("{:08x}", self.0 >> 96)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_ids_read_as_xids() {
        // The example of rs/xid's README.
        let bytes = [0x4d, 0x88, 0xe1, 0x5b, 0x60, 0xf4, 0x86, 0xe4, 0x28, 0x41, 0x2d, 0xc9];
        assert_eq!(RequestId(bytes).to_string(), "9m4e2mr0ui3e8a215n4g");
        assert_eq!("9m4e2mr0ui3e8a215n4g".parse(), Ok(RequestId(bytes)));
    }

    #[test]
    fn the_first_characters_of_an_id_lead_to_a_range() {
        let id: RequestId = "9m4e2mr0ui3e8a215n4g".parse().unwrap();
        for len in 0..=20 {
            let range = RequestId::beginning_with(&id.to_string()[..len]).unwrap();
            assert!(range.contains(&id), "{range:?}");
            assert_eq!(range.start() == range.end(), len == 20, "{range:?}");
        }
        let range = RequestId::beginning_with("9m4e3").unwrap();
        assert!(id < *range.start());
        assert_eq!(range.end().to_string(), "9m4e3vvvvvvvvvvvvvvg");
        for text in ["9M", "z", "é", "9m4e2mr0ui3e8a215n4g0", "9m4e2mr0ui3e8a215n4h"] {
            assert_eq!(RequestId::beginning_with(text), None, "{text}");
        }
    }

    #[test]
    fn hexadecimal_digits_are_read_in_pairs() {
        assert_eq!(from_hex("00a9Ff"), Some([0, 0xa9, 0xff]));
        assert_eq!((from_lower_hex("00a9ff"), from_lower_hex::<3>("00a9Ff")), (Some([0, 0xa9, 0xff]), None));
        for text in ["", "00a9f", "00a9ff0", "+0a9ff", "00a9fg", "00a9é"] {
            assert_eq!(from_hex::<3>(text), None, "{text:?}");
        }
    }

    #[test]
    fn malformed_ids_are_refused() {
        for text in [
            "",
            "9m4e2mr0ui3e8a215n4",
            "9m4e2mr0ui3e8a215n4z",
            "9m4e2mr0ui3e8a215n4h",
            "9M4e2mr0ui3e8a215n4g",
        ] {
            assert!(text.parse::<RequestId>().is_err(), "{text:?}");
        }
        for text in ["", "abc", "abcde", "ab-d", "äb"] {
            assert!(text.parse::<JobId>().is_err(), "{text:?}");
        }
        for text in ["", "a/b", "a b", "ä", &"x".repeat(257)] {
            assert!(text.parse::<VariableName>().is_err(), "{text:?}");
        }
        assert!("x".repeat(256).parse::<VariableName>().is_ok());
    }
}
