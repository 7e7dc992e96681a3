//! `capstan cluster release`.

use capstan_client::cluster::ClusterRelease;

use crate::{
    console::Console,
    failure::Failure,
    options::{CallOptions, Output},
};

pub(super) async fn run(options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let release = options.client()?.release().await?;
    if options.output == Output::Json {
        return Ok(console.json(&release)?);
    }
    let ClusterRelease { nodes } = release;
    let nodes: Vec<String> = nodes.iter().map(u64::to_string).collect();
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
