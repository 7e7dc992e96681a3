//! `capstan node lead ID`.

use super::node_failure;
use crate::{
    cluster::view,
    console::Console,
    failure::{Exit, Failure},
    machines::NamedNode,
    options::CallOptions,
};

#[derive(Debug, clap::Args)]
pub struct LeadCommand {
    /// Name or id of the node
    #[arg(value_name = "NODE")]
    node: String,
}

pub(super) async fn run(
    lead: &LeadCommand,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let client = options.client()?;
    let node = NamedNode::resolve(&client, &lead.node).await?;
    let response = client.lead_node(node.id).await.map_err(node_failure)?;
    if !view::until(options, options.timeout, |status| Ok(status.leader_id == Some(node.id))).await? {
        let waited = humantime::format_duration(options.timeout);
        let message = format!("node {node} does not lead after {waited}");
        return Err(Failure::new(Exit::Unknown, message, "capstan cluster status shows the leader"));
    }
    options.output.print(&response, format!("node {node} leads"), console)
}
