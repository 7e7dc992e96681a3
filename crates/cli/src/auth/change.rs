//! `capstan auth require` and `capstan auth set`.

use capstan_client::{CallError, cluster::AuthChange};

use super::show;
use crate::{
    console::Console,
    failure::{Exit, Failure},
    options::CallOptions,
};

#[derive(Debug, clap::Args)]
pub struct Set {
    /// Require a token from every caller
    #[arg(long, value_name = "BOOL", required_unless_present_any = ["strict", "admin_roles", "confine_monitoring"])]
    required: Option<bool>,
    /// Reserve requests without an ACL in their spec for admin roles
    #[arg(long, value_name = "BOOL")]
    strict: Option<bool>,
    /// Roles that may do everything, separated by commas; they replace the present ones
    #[arg(long = "admin-role", value_name = "ROLE", value_delimiter = ',')]
    admin_roles: Option<Vec<String>>,
    /// Deny access to requests for tokens that have only the roles metrics and endpoints
    #[arg(long, value_name = "BOOL")]
    confine_monitoring: Option<bool>,
}

pub(super) async fn require(options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    change(AuthChange { required: Some(true), ..AuthChange::default() }, options, console).await
}

pub(super) async fn set(set: Set, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let Set { required, strict, admin_roles, confine_monitoring } = set;
    change(AuthChange { required, strict, admin_roles, confine_monitoring }, options, console).await
}

/// Applies a change of the auth rules, and prints the result. Refuses to require tokens unless the caller has an
/// admin role.
async fn change(change: AuthChange, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let client = options.client()?;
    if change.required == Some(true) {
        let status = client.auth().await?;
        let admin_roles = change.admin_roles.as_ref().unwrap_or(&status.admin_roles);
        if !status.caller.roles.iter().any(|role| admin_roles.contains(role)) {
            return Err(Failure::new(
                Exit::Refused,
                "you would lock yourself out: your call has no token with an admin role",
                "capstan token create --name NAME --role admin, then put the token into CAPSTAN_TOKEN and repeat this",
            ));
        }
    }
    let changed = client.change_auth(&change).await.map_err(with_next_step)?;
    show::print(&changed, options, console)
}

/// Suggests the next step after a refusal.
fn with_next_step(error: CallError) -> Failure {
    let next = match error.code() {
        Some("no_admin_left") => "capstan token create --name NAME --role admin, without --expires",
        Some("locks_out") => "repeat this with a token that has one of the new admin roles",
        _ => return error.into(),
    };
    Failure::from(error).suggesting(next)
}
