//! `capstan compose ps` and `port`.

use std::{collections::BTreeSet, net::IpAddr, slice};

use capstan_client::{
    Client, Image,
    cluster::{ComposeTask, IngressRoute, LrpExplanation},
    receptor::{ActualLrp, ActualLrpState, DesiredLrpCreate, Rollout, Task},
};
use capstan_compose::{
    deployed::{self, DeployedLrp},
    record,
};
use capstan_model::processes::{compose::guid_of, lrp::publish::Publish};
use serde::Serialize;
use serde_json::json;

use crate::{
    console::{Console, Shade},
    failure::{Exit, Failure},
    ingress,
    lrp::words::image,
    machines::CellNames,
    options::{CallOptions, Output},
    text::{
        escape,
        table::{Cell, Table},
    },
};

/// One row of `compose ps`.
#[derive(Debug, Serialize)]
pub(super) struct ServiceStatus {
    pub(super) service: String,
    guid: String,
    state: String,
    #[serde(skip)]
    shade: Shade,
    #[serde(skip)]
    has_ended: bool,
    cells: BTreeSet<String>,
    pub(super) rootfs: String,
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
    /// Print only the names of the services
    #[arg(long = "services", conflicts_with = "quiet")]
    only_names: bool,
    /// With json, print one object on each line, with Docker's fields too
    #[arg(long, value_parser = ["table", "json"], conflicts_with_all = ["quiet", "only_names"])]
    format: Option<String>,
}

#[derive(Debug, clap::Args)]
pub(super) struct Port {
    /// Name of the service
    service: String,
    /// Port in the container
    port: u16,
    /// Number of the instance, from 1 as in Docker [default: the first healthy one]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    index: Option<u32>,
    /// Protocol of the port
    #[arg(long, default_value = "tcp", value_parser = ["tcp", "udp"])]
    protocol: String,
}

pub(super) async fn run(project: &str, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    list(&Ps::default(), project, options, console).await
}

/// Prints the statuses of the selected services in the requested format, after notes on problems of their routes.
pub(super) async fn list(
    ps: &Ps,
    project: &str,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let client = options.client()?;
    let services = statuses(&client, project, &ps.services).await?;
    for service in &services {
        ingress::note_problems(&service.routes, &client, console).await?;
    }
    if options.output == Output::Json {
        return Ok(console.json(&services)?);
    } else if ps.format.as_deref() == Some("json") {
        return Ok(services.iter().try_for_each(|status| console.line(status.to_docker_json(project)))?);
    } else if ps.only_names {
        return Ok(services.iter().try_for_each(|status| console.line(escape::line(&status.service)))?);
    } else if ps.quiet {
        return Ok(services.iter().try_for_each(|status| console.line(&status.guid))?);
    }
    if services.is_empty() {
        return Ok(console.note(&format!("{project} has no services"))?);
    }
    show_table(services, &client, console).await
}

/// Prints the address at which a healthy instance publishes a port of its container. `--index` counts from 1.
pub(super) async fn port(
    args: &Port,
    project: &str,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let client = options.client()?;
    let Port { service, port, index, protocol } = args;
    let lrp = deployed::named(&client, project, slice::from_ref(service)).await?.remove(0).lrp;
    let instances = client.instances_of(&lrp.process_guid).await?;
    let chosen = instances.iter().filter(|instance| index.is_none_or(|number| instance.index + 1 == number));
    let wants_udp = protocol == "udp";
    let open_port = chosen
        .flat_map(|instance| open_ports(&lrp, instance))
        .find(|(_, container_port, is_udp)| container_port == port && *is_udp == wants_udp);
    let (address, ..) = open_port.ok_or_else(|| {
        let text = format!("no such healthy instance of {service} publishes the port {port}/{protocol}");
        Failure::new(Exit::Refused, text, format!("capstan compose -p {project} ps"))
    })?;
    options.output.print(&address, &address, console)
}

/// The address of each port of a healthy instance, its number in the container, and whether it is for UDP.
fn open_ports(lrp: &DesiredLrpCreate, instance: &ActualLrp) -> Vec<(String, u16, bool)> {
    if instance.state != ActualLrpState::Running {
        return Vec::new();
    }
    // Without a specific bind address, the port is reached at the address of the instance.
    let address = |address: Option<IpAddr>, port: u16| {
        let address = address.filter(|address| !address.is_unspecified());
        let host = address.map_or_else(|| instance.address.clone(), |address| address.to_string());
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    };
    let fixed = lrp
        .publish
        .iter()
        .filter_map(|port| port.parse::<Publish>().ok())
        .map(|publish| (address(publish.address, publish.host_port), publish.port, publish.is_udp));
    let mapped = instance
        .ports
        .iter()
        .map(|mapping| (address(None, mapping.host_port), mapping.container_port, false));
    fixed.chain(mapped).collect()
}

impl ServiceStatus {
    /// Adds the fields that scripts read from `docker compose ps --format json`.
    fn to_docker_json(&self, project: &str) -> serde_json::Value {
        let mut fields = json!(self);
        let image = Image::from_rootfs(&self.rootfs).and_then(Result::ok).map(|image| image.to_string());
        let (state, health) = match self.shade {
            _ if self.has_ended => ("exited", ""),
            Shade::Good => ("running", "healthy"),
            Shade::Bad => ("restarting", "unhealthy"),
            _ if self.cells.is_empty() => ("created", ""),
            _ => ("running", "starting"),
        };
        let names = [
            ("Name", &*self.guid),
            ("Project", project),
            ("Service", &self.service),
            ("Image", &image.unwrap_or_default()),
        ];
        for (key, value) in
            names.into_iter().chain([("State", state), ("Health", health), ("Status", &self.state)])
        {
            fields[key] = value.into();
        }
        fields
    }
}

/// The statuses of the `wanted` services, or of all if it is empty, sorted by name.
pub(super) async fn statuses(
    client: &Client,
    project: &str,
    wanted: &[String],
) -> Result<Vec<ServiceStatus>, Failure> {
    let actual = client.actual_lrps(Some(project)).await?;
    let mut services = Vec::new();
    for deployed in deployed::lrps(client, project).await? {
        services.push(lrp_status(deployed, &actual, client).await?);
    }
    services.extend(deployed::tasks(client, project).await?.into_iter().map(task_status));
    // Add the tasks that the cluster has removed, from the record of their last runs.
    for (service, run) in record::read(client, project).await?.record.tasks {
        if services.iter().all(|status| status.service != service) {
            let guid = guid_of(project, &service);
            let has_ended = true;
            services.push(task_run_status(service, guid, run, has_ended));
        }
    }

    if let Some(name) = wanted.iter().find(|name| services.iter().all(|status| status.service != **name)) {
        return Err(deployed::no_service(project, name).into());
    }
    services.retain(|status| wanted.is_empty() || wanted.contains(&status.service));
    services.sort_by(|one, other| one.service.cmp(&other.service));
    Ok(services)
}

async fn show_table(
    services: Vec<ServiceStatus>,
    client: &Client,
    console: &mut Console,
) -> Result<(), Failure> {
    let listed =
        |items: Vec<String>| Cell::maybe(if items.is_empty() { None } else { Some(items.join(", ")) });
    let cells: Vec<&str> = services.iter().flat_map(|service| &service.cells).map(String::as_str).collect();
    let names = CellNames::read(client, cells).await;
    let mut table = Table::new(&["SERVICE", "STATE", "NODES", "IMAGE", "PORTS"]);
    for ServiceStatus { service, state, shade, cells, rootfs, ports, urls, .. } in services {
        let state = Cell::text(state).shaded(shade);
        let nodes = cells.iter().map(|cell| names.get(cell).unwrap_or(cell).to_owned()).collect();
        let row = [
            Cell::text(service),
            state,
            listed(nodes),
            Cell::maybe(image(&rootfs)),
            listed([urls, ports].concat()),
        ];
        table.row(row);
    }
    Ok(console.line(table.render(console))?)
}

/// Builds the row of a service that runs as an LRP: its state in words, its nodes, ports and URLs. `actual` has the
/// instances of the whole stack.
async fn lrp_status(
    deployed: DeployedLrp,
    actual: &[ActualLrp],
    client: &Client,
) -> Result<ServiceStatus, Failure> {
    let DeployedLrp { marker, lrp, .. } = deployed;
    let mut instances: Vec<_> =
        actual.iter().filter(|instance| instance.process_guid == lrp.process_guid).cloned().collect();
    instances.sort_by(|one, other| one.cell_id.cmp(&other.cell_id));
    let rollout = Rollout::of_lrp(&lrp, &instances);
    let LrpExplanation { records, routes, now, .. } = client.explain_lrp(&lrp.process_guid).await?;

    let (state, shade) = match rollout {
        Rollout { wanted: 0, leaving: 0, .. } => ("stopped".to_owned(), Shade::Dim),
        _ if rollout.is_done() && records.iter().all(|record| record.idle) => {
            ("exited 0".to_owned(), Shade::Plain)
        }
        _ if !records.is_empty() && records.iter().all(deployed::has_given_up) => {
            (format!("failed: {}", records[0].crash_reason), Shade::Bad)
        }
        _ if let Some(record) = records.iter().find(|record| record.has_just_restarted(now)) => {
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

    let ports = instances.iter().flat_map(|instance| open_ports(&lrp, instance));
    let ports = ports
        .map(|(address, port, is_udp)| format!("{address}->{port}{}", if is_udp { "/udp" } else { "" }))
        .collect();
    let cells =
        instances.into_iter().map(|instance| instance.cell_id).filter(|cell| !cell.is_empty()).collect();
    Ok(ServiceStatus {
        service: marker.service,
        guid: lrp.process_guid,
        state,
        has_ended: !deployed::is_running(&records),
        shade,
        cells,
        rootfs: lrp.rootfs,
        ports,
        urls: routes.iter().filter_map(|route| route.url.clone()).collect(),
        routes,
    })
}

fn task_status((service, task): (String, Task)) -> ServiceStatus {
    let has_ended = deployed::has_ended(&task);
    let mut run = ComposeTask::default();
    run.rootfs = task.manifest.rootfs;
    run.cell_id = task.cell_id;
    run.failure = task.failed.then_some(task.failure_reason);
    task_run_status(service, task.manifest.task_guid, run, has_ended)
}

fn task_run_status(service: String, guid: String, run: ComposeTask, has_ended: bool) -> ServiceStatus {
    let (state, shade) = match run.failure {
        Some(reason) => (format!("failed: {reason}"), Shade::Bad),
        None if has_ended => ("exited 0".to_owned(), Shade::Plain),
        None if run.cell_id.is_empty() => ("waits for a node".to_owned(), Shade::Busy),
        None => ("running".to_owned(), Shade::Busy),
    };
    let cells = [run.cell_id].into_iter().filter(|cell| !cell.is_empty()).collect();
    ServiceStatus {
        service,
        guid,
        state,
        shade,
        has_ended,
        cells,
        rootfs: run.rootfs,
        ports: Vec::new(),
        urls: Vec::new(),
        routes: Vec::new(),
    }
}
