//! A summary of a finished request in each of its index rows. With it a find can skip most requests that its
//! other filters exclude. The row is read anyway, while a lookup in another index costs about as much as
//! fifty rows.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3;

use super::request::RequestState;

/// The end state of a request, and a few bits of the hashes of its type and its user. Requests that differ
/// may have equal fingerprints, so a fingerprint can exclude a request, but never confirm it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fingerprint {
    state: u8,
    request_type: u8,
    user: [u8; 2],
}

/// The fingerprints to accept. Absent values are not compared.
#[derive(Debug, Clone, Default)]
pub(crate) struct WantedFingerprint {
    /// Empty for any.
    states: Vec<u8>,
    request_type: Option<u8>,
    user: Option<[u8; 2]>,
}

impl Fingerprint {
    pub(crate) fn of(state: RequestState, request_type: &str, user: &str) -> Self {
        Self { state: state.number(), request_type: of_type(request_type), user: of_user(user) }
    }
}

impl WantedFingerprint {
    /// The fingerprints of requests in one of these states (empty for any), of this type, of this user.
    pub(crate) fn of(states: &[RequestState], request_type: Option<&str>, user: Option<&str>) -> Self {
        Self {
            states: states.iter().map(|state| state.number()).collect(),
            request_type: request_type.map(of_type),
            user: user.map(of_user),
        }
    }

    /// Whether a request with this fingerprint may match.
    pub(crate) fn may_match(&self, fingerprint: Fingerprint) -> bool {
        (self.states.is_empty() || self.states.contains(&fingerprint.state))
            && self.request_type.is_none_or(|wanted| wanted == fingerprint.request_type)
            && self.user.is_none_or(|wanted| wanted == fingerprint.user)
    }
}

fn of_type(request_type: &str) -> u8 {
    xxh3::xxh3_64(request_type.as_bytes()).to_le_bytes()[0]
}

/// Case does not matter.
fn of_user(user: &str) -> [u8; 2] {
    let [first, second, ..] = xxh3::xxh3_64(user.to_lowercase().as_bytes()).to_le_bytes();
    [first, second]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_are_accepted_and_most_others_are_not() {
        let failed = Fingerprint::of(RequestState::Failed, "stop-host", "Ann");
        let wanted =
            |state, request_type, user| WantedFingerprint::of(state, request_type, user).may_match(failed);
        assert!(wanted(&[], None, None));
        assert!(wanted(&[RequestState::Complete, RequestState::Failed], Some("stop-host"), Some("aNN")));
        assert!(!wanted(&[RequestState::Complete], Some("stop-host"), Some("ann")));
        assert!(!wanted(&[], Some("start-host"), None));
        assert!(!wanted(&[], None, Some("bob")));
    }
}
