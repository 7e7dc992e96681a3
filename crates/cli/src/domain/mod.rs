//! `capstan domain`: list fresh domains, and mark domains as fresh.

#[cfg(test)]
mod tests;

use std::time::Duration;

use serde_json::json;

use crate::{
    console::Console,
    failure::{Exit, Failure},
    options::{CallOptions, Output},
    text::escape,
};

#[derive(Debug, clap::Subcommand)]
pub enum DomainCommand {
    /// List the domains that are marked as fresh
    Ls,
    /// Mark a domain as fresh
    Set(Set),
}

#[derive(Debug, clap::Args)]
pub struct Set {
    /// Name of the domain
    name: String,
    /// Time for which it stays fresh, in whole seconds [default: no expiry]
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    ttl: Option<Duration>,
}

pub(crate) async fn run(
    command: DomainCommand,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    match command {
        DomainCommand::Ls => ls(options, console).await,
        DomainCommand::Set(args) => set(&args, options, console).await,
    }
}

async fn ls(options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let domains = options.client()?.domains().await?;
    match options.output {
        Output::Json => console.json(&domains)?,
        Output::Table if domains.is_empty() => console.note_dim("no domain is fresh")?,
        Output::Table => domains.iter().try_for_each(|domain| console.line(escape::line(domain)))?,
    }
    Ok(())
}

async fn set(set: &Set, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    // The API would take a TTL of 0 as "never expires".
    if set.ttl.is_some_and(|ttl| ttl.as_secs() == 0 || ttl.subsec_nanos() != 0) {
        let next = "give --ttl in whole seconds, or leave it out for ever";
        return Err(Failure::new(Exit::Usage, "--ttl is not a whole number of seconds", next));
    }
    let secs = set.ttl.map(|ttl| ttl.as_secs());
    options.client()?.upsert_domain(&set.name, secs).await?;
    let period = secs.map_or_else(|| "for ever".to_owned(), |secs| format!("for {secs} s"));
    let line = format!("{} is fresh {period}", set.name);
    options.output.print(&json!({ "domain": set.name, "ttl_secs": secs }), line, console)
}
