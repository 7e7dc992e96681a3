//! `capstan cluster network`: the exceptions to the encryption and the filters of the network.

use capstan_client::cluster::NetworkReport;

use crate::{
    console::Console,
    failure::Failure,
    options::{CallOptions, Output},
    text::{
        escape,
        table::{Cell, Table},
    },
};

pub(super) async fn run(options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let report = options.client()?.network().await?;
    if options.output == Output::Json {
        return Ok(console.json(&report)?);
    }
    console.note(&escape::line(&tunnel_summary(&report)))?;
    if report.exposures.is_empty() {
        return Ok(console.note("no LRP has an open port, a host process, or an instance without TLS")?);
    }
    let mut table = Table::new(&["LRP", "KIND", "PORTS", "INSTANCES", "MEANING"]);
    for exposure in report.exposures {
        let instances = Vec::from_iter(exposure.instances.iter().map(u32::to_string));
        table.row([
            Cell::text(exposure.process_guid),
            Cell::text(exposure.kind),
            Cell::text(exposure.ports.join(",")).or_dash(),
            Cell::text(instances.join(",")).or_dash(),
            Cell::text(exposure.meaning),
        ]);
    }
    Ok(console.line(table.render(console))?)
}

fn tunnel_summary(report: &NetworkReport) -> String {
    let accepted = "containers still accept tunnels without TLS";
    match &report.plain_nodes[..] {
        _ if report.refuses_plain_tunnels => "containers accept only tunnels with TLS".to_owned(),
        [] => format!("{accepted}, until cluster version 7 is final and each plain_tunnel is restarted"),
        nodes => format!(
            "{accepted}; these nodes need cluster version 7, or have older work: {}",
            nodes.join(", ")
        ),
    }
}
