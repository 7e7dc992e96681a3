//! Checks the permission of a command's author again at the time of apply. The node that read the call
//! checked it first, but a token may have expired or been revoked since.

use super::{Decision, entry::Run};
use crate::{
    auth,
    machine::{
        command::{Command, DecodedCommand},
        rejection::Rejection,
        reply::Reply,
        state::State,
    },
    time::Timestamp,
};

impl<D> Run<'_, D>
where
    D: Fn(&State, Timestamp, &Command) -> Decision,
{
    /// Executes a command if its author has the permission for it.
    pub(super) fn execute_if_authorised(&mut self, decoded: &DecodedCommand) -> Reply {
        self.authorise(decoded)?;
        self.execute_catching_panic(decoded)
    }

    /// Checks the author's permission. Commands of the cluster itself have no author and are always allowed.
    pub(super) fn authorise(&self, decoded: &DecodedCommand) -> Result<(), Rejection> {
        let Some(author) = &decoded.author else { return Ok(()) };
        mutant!("author-not-checked-in-apply", return Ok(()));
        auth::admit(self.state, author, &decoded.command)
    }
}
