//! `capstan cluster release`.

use std::collections::BTreeMap;

use capstan_client::{
    Client,
    cluster::{ClusterRelease, MachineState, VolumeState},
    words,
};

use crate::{
    backup::RestoreChoice,
    confirm::Consent,
    console::Console,
    failure::{Exit, Failure},
    machines::CellNames,
    node,
    options::{CallOptions, Output},
    text::escape,
};

#[derive(Debug, clap::Args)]
pub struct Release {
    /// Then restore the lost images, volumes and stacks from their newest backups
    #[arg(long)]
    restore: bool,
    #[command(flatten)]
    consent: Consent,
}

/// Lets a restored cluster start running work. With `--restore`, then restores the lost data from backups.
pub(super) async fn run(args: &Release, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let client = options.client()?;
    if args.restore && client.backups().await?.repository.is_none() {
        let next = "capstan backup enable REPOSITORY, or leave out --restore";
        return Err(Failure::new(Exit::Refused, "the cluster has no repository of backups", next));
    }
    release(&client, options, console).await?;
    console
        .note("warning: tokens that were revoked after the backup are valid again\nnext: capstan token ls")?;
    if args.restore {
        Box::pin(RestoreChoice::newest(args.consent).restore_lost(&client, console)).await?;
        check_workers(&client).await?;
    }
    Ok(())
}

/// Fails if used volumes are on nodes that have not returned. A worker may have survived with newer data, so only
/// the user can give its volumes up.
async fn check_workers(client: &Client) -> Result<(), Failure> {
    let used = client.volumes().await?.into_iter().filter(|volume| volume.state == VolumeState::Used);
    let nodes = used.filter_map(|volume| {
        let id = words::cell_node(&volume.cell)?;
        let name = volume.cell_name.unwrap_or(volume.cell);
        Some((id, name))
    });
    let mut unreachable = Vec::new();
    for (id, name) in BTreeMap::from_iter(nodes) {
        let state = node::machine(client, id).await?.map(|machine| machine.state);
        if matches!(state, Some(MachineState::Unreachable | MachineState::Lost)) {
            unreachable.push(escape::line(&name));
        }
    }
    let Some(first) = unreachable.first() else { return Ok(()) };
    let text = format!(
        "some services stay down, because their volumes are on nodes that have not returned: {}",
        unreachable.join(", ")
    );
    let next = format!(
        "give those nodes a new join token; or, for each that is gone, run: capstan node remove {first} --lost --restore"
    );
    Err(Failure::new(Exit::Refused, text, next))
}

/// Releases the restored cluster, and prints the nodes that take work.
async fn release(client: &Client, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let release = client.release().await?;
    if options.output == Output::Json {
        return Ok(console.json(&release)?);
    }
    let ClusterRelease { nodes } = release;
    let cells: Vec<String> = nodes.iter().map(|id| format!("cell-{id}")).collect();
    let names = CellNames::read(client, cells.iter().map(String::as_str)).await;
    let nodes: Vec<_> =
        nodes.iter().zip(&cells).map(|(id, cell)| words::machine(id, names.get(cell))).collect();
    match &nodes[..] {
        [] => {
            console.line("the cluster is released, but no node takes work yet")?;
            console.note("next: capstan node ls shows the state of each node")?;
        }
        [only] => console.line(format!("the cluster is released: node {only} takes work"))?,
        all => console.line(format!("the cluster is released: nodes {} take work", all.join(", ")))?,
    }
    Ok(())
}
