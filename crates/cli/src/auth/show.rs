//! `capstan auth show`.

use capstan_client::cluster::{AuthStatus, Issuers};
use serde_json::json;

use crate::{
    console::Console,
    failure::Failure,
    options::{CallOptions, Output},
    text::{escape, facts},
};

/// Prints the auth rules and the caller's identity, and also the issuers if the caller may read them.
pub(super) async fn run(options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let client = options.client()?;
    let status = client.auth().await?;
    let may_read_issuers =
        !status.required || status.caller.roles.iter().any(|role| status.admin_roles.contains(role));
    let issuers = if may_read_issuers { client.issuers().await } else { Ok(Issuers::new()) };
    let issuers = match issuers {
        // Older nodes lack the route, and callers with scoped roles may never use it.
        Err(error) if matches!(error.status(), Some(403 | 404)) => Issuers::new(),
        result => result?,
    };

    if issuers.is_empty() {
        return print(&status, options, console);
    }
    if options.output == Output::Json {
        let mut shown = json!(status);
        shown["issuers"] = json!(issuers);
        return Ok(console.json(&shown)?);
    }
    print(&status, options, console)?;
    Ok(console.line(format!("\n{}", super::issuers::table(&issuers, console)))?)
}

pub(super) fn print(
    status: &AuthStatus,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let AuthStatus { required, strict, admin_roles, confine_monitoring, caller } = status;
    let you = match &caller.token {
        Some(token) => format!("{} (token {token})", escape::line(&caller.name)),
        None => "no token".to_owned(),
    };
    let text = facts::facts([
        ("REQUIRED", required.to_string()),
        ("STRICT", strict.to_string()),
        ("ADMIN ROLES", escape::line(&admin_roles.join(", "))),
        ("MONITORING", if *confine_monitoring { "confined" } else { "not confined" }.to_owned()),
        ("YOU", you),
        ("YOUR ROLES", facts::or_dash(&caller.roles.join(", "))),
    ]);
    options.output.print(status, text, console)
}
