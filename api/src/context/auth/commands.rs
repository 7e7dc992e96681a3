//! Checks the objects of a command before it is proposed, so that a denial does not reach the log.

use capstan_model::{
    auth::{Acl, Operation, projects::authorise_command},
    machine::command::Command,
};
use capstan_raft_store::handle::{Consistency, View};

use crate::{
    context::Context,
    http::{
        error::{ApiError, InputError},
        request::RequestHead,
    },
};

/// Checks that a caller with scoped roles may change the objects of a command. For other callers, the check
/// of the route was enough.
///
/// # Errors
/// [`InputError::Denied`], or a failed read.
pub(crate) async fn check(
    api: &Context,
    head: &RequestHead<'_>,
    command: &Command,
    acl: Option<&Acl>,
) -> Result<(), ApiError> {
    let cluster = &api.parts.cluster;
    let scoped_identity =
        head.by.filter(|identity| cluster.view().state().auth.policy().has_scoped_role(&identity.caller));
    let (Some(identity), Some(operation)) = (scoped_identity, Operation::of(command)) else { return Ok(()) };
    let decide = |view: View| authorise_command(view.state(), &identity.caller, operation, acl, command);
    if decide(cluster.view()).is_err() {
        // This node may not have applied a change of the project yet.
        let newest = cluster.read(Consistency::Linearizable).await?;
        decide(newest).map_err(InputError::from)?;
    }
    Ok(())
}
