//! `capstan cluster finalize`.

use capstan_client::{
    CallError,
    cluster::{ClusterStatus, VersionChange, VersionChanged},
};

use super::view;
use crate::{
    console::Console,
    failure::{Exit, Failure},
    machines::NamedNode,
    options::{CallOptions, Output},
};

#[derive(Debug, clap::Args)]
pub struct Finalize {
    /// Keep the current cluster version until you finalize the next one
    #[arg(long)]
    hold: bool,
    /// Do not wait for a node that is lost for good; its machine can join again as a new node
    #[arg(long, value_name = "NODE", value_delimiter = ',', conflicts_with = "hold")]
    without: Vec<String>,
}

/// Finalizes the next cluster version and waits until it is in effect or, with `--hold`, keeps the current one.
pub(super) async fn run(
    finalize: &Finalize,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let client = options.client()?;
    let hold = finalize.hold;
    let mut without = Vec::new();
    for node in &finalize.without {
        without.push(NamedNode::resolve(&client, node).await?.id);
    }
    let change = VersionChange { finalize: !hold, hold, without };
    let mut changed = client.change_version(change).await.map_err(with_next_step)?;

    let VersionChanged { version, to, held } = changed;
    let is_in_progress = !held && to > version;
    if is_in_progress {
        let has_changed = |status: &ClusterStatus| Ok(version_of(status) >= to);
        if !view::until(options, options.timeout, has_changed).await? {
            let waited = humantime::format_duration(options.timeout);
            let message = format!(
                "the cluster still has version {version} after {waited}; the change to version {to} continues"
            );
            let next = "capstan cluster status shows the nodes that it waits for";
            return Err(Failure::new(Exit::Unknown, message, next));
        }
        changed.version = to;
    }

    match options.output {
        Output::Json => console.json(&changed)?,
        Output::Table if held => {
            console.line(format!("the cluster keeps version {version}"))?;
            console.note(&format!("next: capstan cluster finalize to change to version {to}"))?;
        }
        Output::Table => console.line(format!("the cluster has version {}", changed.version))?,
    }
    Ok(())
}

/// The cluster version in a status. Nodes of the first release do not report one, and have version 1.
fn version_of(status: &ClusterStatus) -> u32 {
    status.version.unwrap_or(1)
}

fn with_next_step(error: CallError) -> Failure {
    let next = match error.code() {
        Some("version_unsupported") => {
            "capstan cluster finalize again, once these nodes run the new binary; --without leaves out one \
             that is lost for good"
        }
        Some("node_active") => "install the new binary there, or wait until capstan node ls shows it as lost",
        _ => return Failure::from(error),
    };
    Failure::from(error).suggesting(next)
}
