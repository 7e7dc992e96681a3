//! `capstan auth show`.

use capstan_client::cluster::AuthStatus;

use crate::{
    console::Console,
    failure::Failure,
    options::{CallOptions, Output},
    text::{escape, facts},
};

pub(super) async fn run(options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let status = options.client()?.auth().await?;
    print(&status, options, console)
}

pub(super) fn print(
    status: &AuthStatus,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    match options.output {
        Output::Json => console.json(status)?,
        Output::Table => {
            let AuthStatus { required, strict, admin_roles, confine_monitoring, caller } = status;
            let you = match &caller.token {
                Some(token) => format!("{} (token {token})", escape::line(&caller.name)),
                None => "no token".to_owned(),
            };
            console.line(facts::facts([
                ("REQUIRED", required.to_string()),
                ("STRICT", strict.to_string()),
                ("ADMIN ROLES", escape::line(&admin_roles.join(", "))),
                ("MONITORING", if *confine_monitoring { "confined" } else { "not confined" }.to_owned()),
                ("YOU", you),
                ("YOUR ROLES", facts::or_dash(&caller.roles.join(", "))),
            ]))?;
        }
    }
    Ok(())
}
