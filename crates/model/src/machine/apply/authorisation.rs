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
    pub(super) fn authorised(&mut self, opened: &DecodedCommand) -> Reply {
        self.authorise(opened)?;
        self.contained(opened)
    }

    /// Checks the author's permission. Commands of the cluster itself have no author and are always allowed.
    pub(super) fn authorise(&self, opened: &DecodedCommand) -> Result<(), Rejection> {
        let Some(author) = &opened.author else { return Ok(()) };
        mutant!("author-not-checked-in-apply", return Ok(()));
        auth::admit(self.state, author, &opened.command)
    }
}
