//! `capstan compose ps`.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use capstan_client::{
    Client,
    cluster::{IngressRoute, LrpExplanation},
    receptor::{ActualLrp, ActualLrpState, Rollout, Task},
};
use capstan_model::processes::lrp::publish::Publish;
use serde::Serialize;

use super::deployed::{self, DeployedLrp};
use crate::{
    console::{Console, Shade},
    failure::Failure,
    ingress,
    lrp::words::image,
    machines::CellNames,
    options::{CallOptions, Output},
    text::table::{Cell, Table},
};

#[derive(Debug, Serialize)]
struct ServiceStatus {
    service: String,
    guid: String,
    state: String,
    #[serde(skip)]
    shade: Shade,
    cells: BTreeSet<String>,
    rootfs: String,
    /// Each is `ADDRESS:HOST_PORT->PORT`. They are in the order of the cells.
    ports: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    urls: Vec<String>,
    #[serde(skip)]
    routes: Vec<IngressRoute>,
}

#[derive(Debug, Default, clap::Args)]
pub(super) struct Ps {
    /// Only these services
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
    /// Print only the names of their LRPs and tasks
    #[arg(short, long)]
    quiet: bool,
    /// Accepted as in Docker; the list always has stopped services
    #[arg(short = 'a', long = "all")]
    _all: bool,
}

pub(super) async fn run(project: &str, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    list(&Ps::default(), project, options, console).await
}

pub(super) async fn list(
    ps: &Ps,
    project: &str,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let client = options.client()?;
    let mut services = statuses(&client, project).await?;
    if let Some(name) = ps.services.iter().find(|name| services.iter().all(|it| it.service != **name)) {
        return Err(deployed::no_service(project, name));
    }
    services.retain(|it| ps.services.is_empty() || ps.services.contains(&it.service));
    for service in &services {
        ingress::note_problems(&service.routes, &client, console).await?;
    }
    if options.output == Output::Json {
        return Ok(console.json(&services)?);
    } else if ps.quiet {
        return Ok(services.iter().try_for_each(|it| console.line(&it.guid))?);
    }
    if services.is_empty() {
        return Ok(console.note(&format!("{project} has no services"))?);
    }
    show_table(services, &client, console).await
}

/// Shows the services, and returns the URLs of each.
pub(super) async fn urls(
    project: &str,
    client: &Client,
    console: &mut Console,
) -> Result<BTreeMap<String, Vec<String>>, Failure> {
    let services = statuses(client, project).await?;
    for service in &services {
        ingress::note_problems(&service.routes, client, console).await?;
    }
    let urls = services.iter().map(|it| (it.service.clone(), it.urls.clone())).collect();
    show_table(services, client, console).await.map(|()| urls)
}

async fn statuses(client: &Client, project: &str) -> Result<Vec<ServiceStatus>, Failure> {
    let actual = client.actual_lrps(Some(project)).await?;
    let mut services = Vec::new();
    for deployed in deployed::lrps(client, project).await? {
        services.push(of_lrp(deployed, &actual, client).await?);
    }
    services.extend(deployed::tasks(client, project).await?.into_iter().map(of_task));
    services.sort_by(|one, other| one.service.cmp(&other.service));
    Ok(services)
}

async fn show_table(
    services: Vec<ServiceStatus>,
    client: &Client,
    console: &mut Console,
) -> Result<(), Failure> {
    let listed = |all: Vec<String>| Cell::maybe((!all.is_empty()).then(|| all.join(", ")));
    let cells: Vec<&str> = services.iter().flat_map(|service| &service.cells).map(String::as_str).collect();
    let names = CellNames::read(client, cells).await;
    let header = ["SERVICE", "STATE", "CELLS", "IMAGE", "PORTS"];
    let mut table = Table::with(&header, &["MACHINES"], !names.is_empty());
    for ServiceStatus { service, state, shade, cells, rootfs, ports, urls, .. } in services {
        let state = Cell::text(state).shaded(shade);
        let machines = cells.iter().filter_map(|cell| names.get(cell)).map(str::to_owned).collect();
        let row = [
            Cell::text(service),
            state,
            listed(Vec::from_iter(cells)),
            Cell::maybe(image(&rootfs)),
            listed([urls, ports].concat()),
        ];
        table.row_with(row, (!names.is_empty()).then(|| [listed(machines)]));
    }
    Ok(console.line(table.render(console))?)
}

async fn of_lrp(
    deployed: DeployedLrp,
    actual: &[ActualLrp],
    client: &Client,
) -> Result<ServiceStatus, Failure> {
    let DeployedLrp { marker, lrp, .. } = deployed;
    let mut instances: Vec<_> =
        actual.iter().filter(|instance| instance.process_guid == lrp.process_guid).cloned().collect();
    instances.sort_by(|one, other| one.cell_id.cmp(&other.cell_id));
    let rollout = Rollout::of_lrp(&lrp, &instances);
    let LrpExplanation { records, routes, .. } = client.explain_lrp(&lrp.process_guid).await?;
    let (state, shade) = match rollout {
        Rollout { wanted: 0, leaving: 0, .. } => ("stopped".to_owned(), Shade::Dim),
        _ if rollout.is_done() && records.iter().all(|record| record.idle) => {
            ("exited 0".to_owned(), Shade::Plain)
        }
        _ if !records.is_empty() && records.iter().all(super::watch::has_given_up) => {
            (format!("failed: {}", records[0].crash_reason), Shade::Bad)
        }
        _ if let Some(record) = records.iter().find(|record| super::watch::has_just_restarted(record)) => {
            (format!("has just restarted after: {}", record.crash_reason), Shade::Busy)
        }
        Rollout { wanted: 1, .. } if rollout.is_done() => ("healthy".to_owned(), Shade::Good),
        Rollout { wanted, .. } if rollout.is_done() => (format!("{wanted} healthy"), Shade::Good),
        Rollout { crashed: 0, .. } => (rollout.to_string(), Shade::Busy),
        _ => (rollout.to_string(), Shade::Bad),
    };
    let state = match instances.iter().find(|instance| !instance.placement_error.is_empty()) {
        Some(waiting) => format!("{state} ({})", waiting.placement_error),
        None => state,
    };
    let mut ports = Vec::new();
    for instance in instances.iter().filter(|instance| instance.state == ActualLrpState::Running) {
        let shown = |address: Option<IpAddr>, host_port: u16, port: u16, protocol: &str| {
            let address = address.filter(|address| !address.is_unspecified());
            let address = address.map_or_else(|| instance.address.clone(), |address| address.to_string());
            let address = if address.contains(':') { format!("[{address}]") } else { address };
            format!("{address}:{host_port}->{port}{protocol}")
        };
        for fixed in lrp.publish.iter().filter_map(|port| port.parse::<Publish>().ok()) {
            ports.push(shown(
                fixed.address,
                fixed.host_port,
                fixed.port,
                if fixed.is_udp { "/udp" } else { "" },
            ));
        }
        ports.extend(instance.ports.iter().map(|port| shown(None, port.host_port, port.container_port, "")));
    }
    let cells =
        instances.into_iter().map(|instance| instance.cell_id).filter(|cell| !cell.is_empty()).collect();
    Ok(ServiceStatus {
        service: marker.service,
        guid: lrp.process_guid,
        state,
        shade,
        cells,
        rootfs: lrp.rootfs,
        ports,
        urls: routes.iter().filter_map(|route| route.url.clone()).collect(),
        routes,
    })
}

fn of_task((service, task): (String, Task)) -> ServiceStatus {
    let (state, shade) = match (deployed::has_ended(&task), task.failed) {
        (true, true) => (format!("failed: {}", task.failure_reason), Shade::Bad),
        (true, false) => ("exited 0".to_owned(), Shade::Plain),
        (false, _) if task.cell_id.is_empty() => ("waits for a cell".to_owned(), Shade::Busy),
        (false, _) => ("running".to_owned(), Shade::Busy),
    };
    let cells = [task.cell_id].into_iter().filter(|cell| !cell.is_empty()).collect();
    let (guid, rootfs) = (task.manifest.task_guid, task.manifest.rootfs);
    ServiceStatus {
        service,
        guid,
        state,
        shade,
        cells,
        rootfs,
        ports: Vec::new(),
        urls: Vec::new(),
        routes: Vec::new(),
    }
}
