//! `capstan endpoints`: the healthy instances under a name, for people, scripts and the files of proxies.
//!
//! `template` makes the text of a file, `file` replaces the file, and `follow` does both after each change.

mod file;
mod follow;
mod template;
#[cfg(test)]
mod tests;

use std::{collections::BTreeSet, path::PathBuf};

use capstan_client::{
    EndpointQuery,
    cluster::{Endpoint, EndpointList},
};
use clap::ValueHint;

use self::{follow::follow, template::Template};
use crate::{
    console::Console,
    failure::{Exit, Failure},
    options::{CallOptions, Output},
    text::table::{Cell, Table},
};

#[derive(Debug, clap::Args)]
pub struct Endpoints {
    /// Name of the LRPs in routes.names, or of an LRP that has none there
    name: String,
    /// Print only one endpoint, chosen at random, as host:port
    #[arg(long, conflicts_with_all = ["template", "write"])]
    one: bool,
    /// Only this port of the instances [default: all; for --one and files, the first]
    #[arg(long, value_name = "PORT")]
    port: Option<u16>,
    /// Fill in a template: nginx, haproxy or a file
    #[arg(long, value_name = "TEMPLATE", value_hint = ValueHint::FilePath)]
    template: Option<String>,
    /// Write to a file instead, and again after each change, until ctrl-C
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    write: Option<PathBuf>,
    /// Run a shell command at the start, and after each change of the file
    #[arg(long, value_name = "COMMAND", requires = "write")]
    run: Option<String>,
}

/// Prints the endpoints under a name: as a filled-in template, as one random endpoint, or as a list. With `--write`,
/// keeps a file up to date instead.
pub(crate) async fn run(
    wanted: &Endpoints,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let client = options.client()?;
    let template = wanted.template.as_deref().map(Template::read).transpose()?;
    let render = |endpoints| text(wanted, template.as_ref(), endpoints);
    if let Some(path) = &wanted.write {
        return follow(&client, wanted, path, render, console).await;
    }

    let list = client.endpoints(&wanted.name, EndpointQuery::default()).await?;
    if let Some(age) = list.stale_for {
        console.note(&format!("note: the node last heard from a leader {age} s ago"))?;
    }
    if let Some(problem) = wrong_port(wanted, &list) {
        return Err(Failure::new(Exit::NotFound, problem, CHOOSE_PORT));
    }

    if template.is_some() {
        console.bytes(render(list.endpoints)?.as_bytes())?;
    } else if wanted.one {
        let endpoint = pick_random(one_per_instance(list.endpoints, wanted.port)).ok_or_else(|| {
            let next = "capstan lrp ls shows the state of all LRPs";
            Failure::new(Exit::NotFound, format!("{} has no healthy instance with a port", wanted.name), next)
        })?;
        options.output.print(&endpoint, endpoint.authority(), console)?;
    } else {
        show(list, wanted.port, options.output, console)?;
    }
    Ok(())
}

const CHOOSE_PORT: &str = "give one of these ports to --port, or leave it out";

/// Returns an error message if there are healthy instances, but none of them has the wanted port.
fn wrong_port(wanted: &Endpoints, list: &EndpointList) -> Option<String> {
    let ports: BTreeSet<u16> = list.endpoints.iter().map(|endpoint| endpoint.container_port).collect();
    let port = wanted.port?;
    if ports.is_empty() || ports.contains(&port) {
        return None;
    }
    let ports: Vec<String> = ports.iter().map(u16::to_string).collect();
    Some(format!("the healthy instances of {} have no port {port}, only {}", wanted.name, ports.join(", ")))
}

fn show(
    mut list: EndpointList,
    port: Option<u16>,
    output: Output,
    console: &mut Console,
) -> Result<(), Failure> {
    list.endpoints.retain(|endpoint| port.is_none_or(|port| endpoint.container_port == port));
    match output {
        Output::Json => console.json(&list)?,
        Output::Table if list.endpoints.is_empty() => console.note_dim("no healthy instances with a port")?,
        Output::Table => {
            let mut table = Table::new(&["ENDPOINT", "PORT", "LRP", "INSTANCE", "ZONE"]);
            for endpoint in &list.endpoints {
                table.row([
                    Cell::text(endpoint.authority()),
                    Cell::number(endpoint.container_port),
                    Cell::text(&endpoint.process_guid),
                    Cell::number(endpoint.instance),
                    Cell::text(&endpoint.zone),
                ]);
            }
            console.line(table.render(console))?;
        }
    }
    Ok(())
}

/// The text for a file: the filled-in template, or else a line for each instance.
fn text(
    wanted: &Endpoints,
    template: Option<&Template>,
    endpoints: Vec<Endpoint>,
) -> Result<String, Failure> {
    let endpoints = one_per_instance(endpoints, wanted.port);
    match template {
        Some(template) => template.fill(&wanted.name, &endpoints),
        None => Ok(endpoints.iter().map(|endpoint| endpoint.authority() + "\n").collect()),
    }
}

/// Keeps one endpoint of each instance: the one with `port`, or the first one if no port is given.
fn one_per_instance(mut endpoints: Vec<Endpoint>, port: Option<u16>) -> Vec<Endpoint> {
    endpoints.retain(|endpoint| port.is_none_or(|port| endpoint.container_port == port));
    endpoints
        .dedup_by(|next, kept| (&next.process_guid, next.instance) == (&kept.process_guid, kept.instance));
    endpoints
}

/// Picks an endpoint at random; `None` if there is none.
fn pick_random(mut endpoints: Vec<Endpoint>) -> Option<Endpoint> {
    if endpoints.is_empty() {
        return None;
    }
    let index = rand::random_range(..endpoints.len());
    Some(endpoints.swap_remove(index))
}
