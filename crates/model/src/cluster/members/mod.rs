//! The members of the cluster, with their keys and the operators' choices.
//!
//! State lists the members of the cluster. Only Raft's membership shows which of them vote. [`plan`] decides
//! which step brings Raft's membership closer to State; the leader's steward executes it. The rows exist from
//! [`crate::machine::versions::MEMBERS`] on.

mod authority;
mod check;
mod command;
mod handle;
mod invitation;
mod join_token;
mod live;
pub mod plan;

pub use self::{
    authority::Authority,
    command::{Admit, Invite, MembersCommand, Raise},
    handle::{SERVERS_MAX, check_room, free_id},
    invitation::{Invitation, InvitationId},
    join_token::JoinToken,
    live::{Member, Members, MembersEvent, PresentMember, RemovedMember, Role},
};
pub(crate) use self::{
    check::check,
    handle::{begin, can_be_sole_member, handle, invite, replace_all},
};

use std::str::FromStr;

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::ids::{InvalidId, from_hex, hex, invalid};

/// Identifies a node's permanent key, or the certificate of an authority: a SHA-256.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display, derive_more::Debug,
)]
#[display("sha256:{}", hex(self.0))]
#[debug("{}", self)]
pub struct KeyHash(pub [u8; 32]);

impl FromStr for KeyHash {
    type Err = InvalidId;

    fn from_str(text: &str) -> Result<Self, InvalidId> {
        let digits = text.strip_prefix("sha256:").unwrap_or(text);
        let expected = "a hash: sha256: and 64 hexadecimal digits";
        from_hex(digits).map(Self).ok_or_else(|| invalid(text, expected))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hash_is_read_as_it_is_shown() {
        let hash = KeyHash([0xab; 32]);
        let text = hash.to_string();
        assert_eq!(text, format!("sha256:{}", "ab".repeat(32)));
        assert_eq!((text.parse(), text[7..].parse()), (Ok(hash), Ok(hash)));
        for wrong in ["", "sha256:", &text[..70], &text.replace("ab", "+b"), &text.replace("ab", "ä")] {
            assert!(wrong.parse::<KeyHash>().is_err(), "{wrong}");
        }
    }
}
