//! Permissions: tokens, the policy, and the one rule that decides.
//!
//! The node that reads a call authenticates it, and sends the result, an [`Author`], with the command. Apply
//! looks up the author again in the tokens of State and calls [`authorise()`] again. So a token that was
//! revoked or has expired by log time changes nothing from that entry on, on every node. Reads are checked
//! against the state that the called node has applied.
//!
//! * [`Caller`], [`Author`] and [`Credential`]: the client, and its way to authenticate. [`Operation`]: the
//!   operations that take a permission. [`Acl`]: the permissions in a spec.
//! * [`policy`]: the rules that the cluster sets for callers. [`token`]: tokens, of which only a hash is
//!   kept. `handle` decides on commands about both. [`sign_in`]: tokens of browsers.
//! * [`projects`]: roles that apply only to the names of one project.
//! * [`issuers`]: OpenID providers. [`id_token`] verifies their tokens, and [`exchange`] turns them into ours.
//! * [`audit`]: records of the changes that callers make, as rows.

mod acl;
pub mod audit;
mod authorise;
mod caller;
mod check;
mod command;
pub mod exchange;
mod handle;
pub mod id_token;
pub mod issuers;
mod live;
mod operation;
pub mod policy;
pub mod projects;
pub mod sign_in;
mod subject;
pub mod token;

pub use self::{
    acl::{Acl, AclEntry, AclOperation},
    audit::RecordDenial,
    authorise::{Denial, DeniedBecause, authorise, sufficient_roles},
    caller::{Author, Caller, Credential, NotAuthenticated},
    command::{AuthCommand, CreateToken, RecordExec},
    live::{Auth, AuthEvent},
    operation::{Operation, roles_that_grant},
    policy::{AuthPolicy, PolicyChange},
};
pub(crate) use self::{
    check::check,
    handle::{admit, handle},
    subject::{request_of, subject},
};
