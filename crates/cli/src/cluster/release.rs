//! `capstan cluster release`.

use capstan_client::{cluster::ClusterRelease, words};

use crate::{
    console::Console,
    failure::Failure,
    machines::CellNames,
    options::{CallOptions, Output},
};

pub(super) async fn run(options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let client = options.client()?;
    let release = client.release().await?;
    if options.output == Output::Json {
        return Ok(console.json(&release)?);
    }
    let ClusterRelease { nodes } = release;
    let cells: Vec<String> = nodes.iter().map(|id| format!("cell-{id}")).collect();
    let names = CellNames::read(&client, cells.iter().map(String::as_str)).await;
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
