//! The permissions that calls need.

use std::fmt;

use capstan_model::{
    auth::{Author, Caller, Denial, DeniedBecause, Operation, authorise, projects::authorise_somewhere},
    machine::state::State,
};

use super::scoped::ProjectAccess;
use crate::http::error::InputError;

/// The permission that an HTTP request needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Permission {
    /// None. The node does not read credentials.
    Open,
    /// A valid token. If the cluster does not require auth, calls without one pass too.
    Known,
    /// A role that grants the operation.
    Granted(Operation),
    /// The ACL in the spec of the request. The handler checks it, once it knows the type of the request.
    BySpec(Operation),
}

/// The text for `docs/reference/routes.md` and the OpenAPI document.
impl fmt::Display for Permission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Open => f.write_str("nothing"),
            Self::Known | Self::Granted(Operation::ReadRequests) => f.write_str("any token"),
            Self::Granted(Operation::Administer) => f.write_str("an admin role"),
            Self::Granted(operation) => write!(f, "role `{operation}`"),
            Self::BySpec(Operation::Stop) => f.write_str("`stop` in the spec"),
            Self::BySpec(_) => f.write_str("`start` in the spec"),
        }
    }
}

/// Checks a permission before the body is read, and leaves [`Permission::BySpec`] to the handler.
///
/// # Errors
/// [`InputError::Denied`].
pub(crate) fn check(
    state: &State,
    caller: &Caller,
    permission: Permission,
    scoped: ProjectAccess,
) -> Result<(), InputError> {
    let policy = state.auth.policy();
    let accepts_scoped = scoped != ProjectAccess::Denied;
    match permission {
        Permission::Granted(operation) if accepts_scoped => {
            Ok(authorise_somewhere(policy, caller, operation)?)
        }
        // This route is closed to scoped roles, so a scoped caller needs the right to read the whole cluster.
        Permission::Known | Permission::BySpec(_) if !accepts_scoped && policy.is_scoped(caller) => {
            Ok(authorise(policy, caller, Operation::Read, None)?)
        }
        Permission::Open | Permission::Known | Permission::BySpec(_) => Ok(()),
        Permission::Granted(operation) => Ok(authorise(policy, caller, operation, None)?),
    }
}

/// Checks that the reader of a stream still has the role that let it begin.
///
/// # Errors
/// The caller has lost the role.
pub(crate) fn may_continue(
    state: &State,
    author: &Author,
    operation: Operation,
    accepts_scoped: bool,
) -> Result<(), Denial> {
    let caller = state.caller(author).map_err(|_| Denial {
        caller: author.name.clone().into(),
        operation,
        because: DeniedBecause::Anonymous,
    })?;
    let policy = state.auth.policy();
    if accepts_scoped {
        authorise_somewhere(policy, &caller, operation)
    } else {
        authorise(policy, &caller, operation, None)
    }
}
