//! Tokens, with which callers authenticate. Only a hash of the secret is kept.

use std::{str::FromStr, sync::Arc};

use derive_more::Display;
use serde::{Deserialize, Serialize};

use super::Caller;
use crate::{
    ids::{InvalidId, NodeId, from_lower_hex, invalid},
    machine::encoding::added,
    time::Timestamp,
};

pub const TOKENS_MAX: usize = 10_000;
/// The longest lifetime of a token: ten years.
pub const LIFETIME_SECS_MAX: u64 = 3_650 * 24 * 3_600;

/// Expired tokens that one command removes at most.
pub const DROPPED_MAX: usize = 256;

/// The name of a node in the token that it makes for its own `lrp/…` jobs.
pub fn caller_of(node: NodeId) -> Arc<str> {
    format!("node {node}").into()
}

/// The inverse of [`caller_of`].
pub fn node_of_caller_name(caller: &str) -> Option<NodeId> {
    caller.strip_prefix("node ")?.parse().map(NodeId).ok()
}

/// Identifies a token, and serves as the name in basic authentication: 16 hexadecimal digits. It is not a
/// secret.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display, derive_more::Debug,
)]
#[display("{:016x}", u64::from_be_bytes(self.0))]
#[debug("TokenId({})", self)]
pub struct TokenId(pub [u8; 8]);

/// The SHA-256 of a token's secret. The secret has 256 random bits, so it cannot be guessed, and neither salt
/// nor a slow hash would add anything.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
// Hashes stay out of logs.
#[debug("SecretHash(..)")]
pub struct SecretHash(pub [u8; 32]);

/// An API token as the cluster stores it, with only the hash of its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    pub id: TokenId,
    /// The name of its owner; several tokens may have the same.
    pub caller: Arc<str>,
    /// Sorted; one at least, [`super::policy::ROLES_MAX`] at most.
    pub roles: Arc<[Arc<str>]>,
    pub hash: SecretHash,
    /// Log time of the entry that created it.
    pub created_at: Timestamp,
    /// Empty for a caller without a name.
    pub created_by: Arc<str>,
    /// In log time; `None` if it never expires.
    pub expires_at: Option<Timestamp>,
    /// The name of the issuer at which its owner has signed in.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub issuer: Option<Arc<str>>,
}

impl Token {
    pub fn is_expired(&self, now: Timestamp) -> bool {
        self.expires_at.is_some_and(|end| end <= now)
    }

    pub fn caller(&self) -> Caller {
        Caller { name: Arc::clone(&self.caller), roles: Arc::clone(&self.roles) }
    }
}

impl SecretHash {
    /// Compares two hashes in a time that does not depend on where they differ.
    pub fn is(&self, other: &Self) -> bool {
        mutant!("secret-not-compared", return true);
        let differences = self.0.iter().zip(other.0).fold(0, |seen, (a, b)| seen | (a ^ b));
        std::hint::black_box(differences) == 0
    }
}

impl FromStr for TokenId {
    type Err = InvalidId;

    fn from_str(text: &str) -> Result<Self, InvalidId> {
        let expected = "a token's id: 16 characters of 0-9 a-f";
        from_lower_hex(text).map(Self).ok_or_else(|| invalid(text, expected))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_id_is_read_as_it_is_shown() {
        let id = TokenId([0, 1, 2, 3, 0xfc, 0xfd, 0xfe, 0xff]);
        assert_eq!(id.to_string(), "00010203fcfdfeff");
        assert_eq!(id.to_string().parse(), Ok(id));
        for text in ["", "0001020304050607a", "00010203FCFDFEFF", "+001020304050607", "0001020304050 07"] {
            assert!(text.parse::<TokenId>().is_err(), "{text:?}");
        }
    }

    #[test]
    fn hashes_are_the_same_in_all_their_bytes_or_not_at_all() {
        let hash = SecretHash([7; 32]);
        assert!(hash.is(&SecretHash([7; 32])));
        for position in 0..32 {
            let mut other = hash;
            other.0[position] ^= 0x80;
            assert!(!hash.is(&other), "byte {position}");
        }
        assert_eq!(format!("{hash:?}"), "SecretHash(..)");
    }
}
