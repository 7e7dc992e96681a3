//! `capstan token create --name NAME --role ROLE`.

use std::time::Duration;

use capstan_client::cluster::TokenCreate;
use capstan_model::auth::{AuthPolicy, projects::role_warnings};

use crate::{
    console::Console,
    failure::{Exit, Failure},
    login,
    options::{CallOptions, Output},
    text::{escape, facts},
};

#[derive(Debug, clap::Args)]
pub struct Create {
    /// Name of the caller, which requests and the audit log show
    #[arg(long)]
    name: String,
    /// Roles of the caller, separated by commas: admin, operator, reader, read, endpoints, metrics,
    /// variables:write, lrps:write, lrps:exec, secrets:write, cluster:write, specs:write, ingress:keys, or roles
    /// of your specs. ROLE@PROJECT applies only in that project
    #[arg(long = "role", value_name = "ROLE", value_delimiter = ',', required = true)]
    roles: Vec<String>,
    /// Time until the token expires, in whole seconds [default: never]
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    expires: Option<Duration>,
    /// Accept a role that looks like a misspelled project role, although it applies in the whole cluster
    #[arg(long)]
    force: bool,
}

/// Creates a token, warns of doubtful roles, and prints the token with its secret.
pub(super) async fn run(create: Create, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let Create { name, roles, expires, force } = create;
    if expires.is_some_and(|time| time.as_secs() == 0 || time.subsec_nanos() != 0) {
        let next = "give --expires in whole seconds, or leave it out for a token that never expires";
        return Err(Failure::new(Exit::Usage, "--expires is not a whole number of seconds", next));
    }
    let expires_in_seconds = expires.map(|time| time.as_secs());
    let client = options.client()?;

    // Only roles of the form ROLE@PROJECT need the list of projects.
    let mut policy = AuthPolicy::default();
    if roles.iter().any(|role| role.contains('@')) {
        policy.projects = capstan_compose::ownership::projects(&client).await?;
    }
    let role_names: Vec<_> = roles.iter().map(|role| role.as_str().into()).collect();
    let warnings = role_warnings(&policy, &role_names);

    let create = TokenCreate { name, roles, expires_in_seconds };
    let created = if force { client.force_token(&create).await } else { client.create_token(&create).await }?;
    for warning in warnings {
        console.note(&escape::line(&format!("warning: {warning}")))?;
    }

    match options.output {
        Output::Json => console.json(&created)?,
        Output::Table => {
            let expires = created.expires_at.map_or_else(|| "never".to_owned(), |end| end.to_string());
            console.line(facts::facts([
                ("ID", created.id),
                ("TOKEN", created.token),
                ("EXPIRES", expires),
            ]))?;
            console.flush()?;
            let login = login::command_line(&client).await.unwrap_or_else(|| "capstan login URL".to_owned());
            console.note(&format!(
                "next: keep the token, because it is not shown again; send it with CAPSTAN_TOKEN, or store it \
                 with:\n  {login}"
            ))?;
        }
    }
    Ok(())
}
