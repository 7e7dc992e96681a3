//! `capstan node lead ID`.

use super::{about_node, resolve};
use crate::{
    cluster::view,
    console::Console,
    failure::{Exit, Failure},
    options::{CallOptions, Output},
};

#[derive(Debug, clap::Args)]
pub struct Lead {
    /// Id or name of the node
    #[arg(value_name = "ID")]
    node: String,
}

pub(super) async fn run(lead: &Lead, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let client = options.client()?;
    let node = resolve(&client, &lead.node).await?;
    let answer = client.lead_node(node).await.map_err(about_node)?;
    if !view::until(options, options.timeout, |status| Ok(status.leader_id == Some(node))).await? {
        let waited = humantime::format_duration(options.timeout);
        let message = format!("node {node} does not lead after {waited}");
        return Err(Failure::new(Exit::Unknown, message, "capstan cluster status shows the leader"));
    }
    match options.output {
        Output::Json => console.json(&answer)?,
        Output::Table => console.line(format!("node {node} leads"))?,
    }
    Ok(())
}
