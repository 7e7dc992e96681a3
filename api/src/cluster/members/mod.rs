//! The members of the cluster, invitations for servers and workers, their labels, the certificate authority
//! and the cluster version.
//!
//! Members and the authority exist from [`capstan_model::machine::versions::MEMBERS`] on. Handlers store what an
//! operator wants. The leader's steward then moves votes, removes nodes and raises the version.

pub(crate) mod authority;
pub(crate) mod invitations;
pub(crate) mod labels;
pub(crate) mod removal;
pub(crate) mod version;

use capstan_model::machine::{state::State, versions};
use capstan_raft_store::handle::ProposeError;

/// Refuses an HTTP request about members if the cluster version does not support members yet.
///
/// # Errors
/// [`ProposeError::NotYet`], as for a command about members.
fn check_version(state: &State) -> Result<(), ProposeError> {
    if state.allows(versions::MEMBERS) {
        return Ok(());
    }
    Err(ProposeError::NotYet { since: versions::MEMBERS, version: state.version() })
}
