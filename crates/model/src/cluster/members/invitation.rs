//! Invitations, with which new machines join.

use std::{str::FromStr, time::Duration};

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::{
    auth::token::SecretHash,
    cluster::workers::WorkerTerms,
    ids::{InvalidId, NodeId, from_hex, invalid},
    machine::encoding::added,
    time::Timestamp,
};

/// A used-up invitation expires after this time at the latest. Until then, the machine that used it last can
/// ask again after a lost response.
const USED_UP_KEPT: Duration = Duration::from_secs(3_600);

/// The public part of a join token.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display, derive_more::Debug,
)]
#[display("{:016x}", u64::from_be_bytes(self.0))]
#[debug("InvitationId({})", self)]
pub struct InvitationId(pub [u8; 8]);

/// A join token as State keeps it: with the hash of its secret part.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitation {
    pub id: InvitationId,
    pub hash: SecretHash,
    /// In log time.
    pub expires_at: Timestamp,
    pub uses_left: u32,
    /// Whether nodes that join with it never vote.
    pub learner: bool,
    /// The node that the new one replaces.
    pub replaces: Option<NodeId>,
    /// Set if it admits workers, and no servers.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub worker: Option<WorkerTerms>,
}

impl Invitation {
    pub fn is_expired(&self, now: Timestamp) -> bool {
        self.expires_at <= now
    }

    /// Whether another node may join with a secret of this hash.
    pub(super) fn admits(&self, hash: SecretHash, now: Timestamp) -> bool {
        self.hash.is(&hash) && !self.is_expired(now) && self.uses_left > 0
    }

    /// The invitation after one more node has joined with it.
    pub(crate) fn used(&self, now: Timestamp) -> Self {
        mutant!("token-used-twice", return self.clone());
        let uses_left = self.uses_left - 1;
        let is_used_up = uses_left == 0;
        // A used-up invitation is kept for a while, so that its last user can ask again after a lost response.
        let expires_at =
            if is_used_up { self.expires_at.min(now.after(USED_UP_KEPT)) } else { self.expires_at };
        Self { expires_at, uses_left, ..self.clone() }
    }
}

impl FromStr for InvitationId {
    type Err = InvalidId;

    fn from_str(text: &str) -> Result<Self, InvalidId> {
        let expected = "the id of an invitation: 16 hexadecimal digits";
        from_hex(text).map(Self).ok_or_else(|| invalid(text, expected))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_read_as_it_is_shown() {
        let id = InvitationId([0, 1, 2, 3, 0xfc, 0xfd, 0xfe, 0xff]);
        assert_eq!(id.to_string().parse(), Ok(id));
        for text in ["", "+001020304050607", "0001020304050607ff"] {
            assert!(text.parse::<InvitationId>().is_err(), "{text:?}");
        }
    }
}
