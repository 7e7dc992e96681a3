//! `capstan ingress ls`.

use capstan_client::{
    Client,
    cluster::{HostCertificate, IngressConfig, IngressRoute},
    doctor,
    receptor::ActualLrpState,
};
use capstan_model::{certificates::Config, ingress::PROXY};
use serde_json::json;

use crate::{
    console::{Console, Shade},
    failure::Failure,
    options::Output,
    text::{
        escape,
        table::{Cell, Table},
        time::ago,
    },
};

/// Prints the state of the proxies in one line, and then a table of the routes with their certificates and problems.
pub(super) async fn run(client: &Client, output: Output, console: &mut Console) -> Result<(), Failure> {
    let config = client.ingress_config().await?;
    let mut routes = client.ingress_routes().await?;
    let certificates = client.ingress_certificates().await?;
    // Scoped roles read neither the proxies nor the nodes.
    let (instances, is_scoped) = match client.instances_of(PROXY).await {
        Err(error) if error.status() == Some(401) => (Vec::new(), true),
        instances => (instances?, false),
    };
    let healthy = instances.iter().filter(|instance| instance.state == ActualLrpState::Running);
    let proxies: Vec<&str> = healthy.map(|instance| instance.address.as_str()).collect();
    if output == Output::Json {
        let listing =
            json!({ "config": config, "proxies": proxies, "routes": routes, "certificates": certificates });
        return Ok(console.json(&listing)?);
    }

    if !is_scoped && let Some(config) = &config {
        routes.extend(routes_to_servers(config));
    }
    let nodes = if is_scoped { Vec::new() } else { client.nodes().await? };
    let mut server_facts = nodes.iter().filter_map(|node| node.status.as_ref()?.diagnosis.as_ref());
    let problem = doctor::proxy_problem(server_facts.clone())
        .or_else(|| doctor::dead_proxies(server_facts.find(|facts| facts.led)?));
    let summary = match (config, problem) {
        (None, _) => "the ingress is disabled".to_owned(),
        _ if is_scoped => "only the routes of your projects are listed".to_owned(),
        (_, Some(problem)) => format!("warning: {problem}; see capstan cluster doctor"),
        (Some(config), None) => {
            let http = config.http_port;
            let https = config.https_port;
            let ready = proxies.len();
            let total = instances.len();
            format!(
                "{ready} of {total} proxies serve the ports {http} and {https}, at {}",
                proxies.join(", ")
            )
        }
    };
    console.note(&escape::line(&summary))?;
    if routes.is_empty() {
        return Ok(console.note("no LRP has routes.hosts, and no service has x-capstan.hosts")?);
    }
    Ok(console.line(route_table(routes, &certificates, console).render(console))?)
}

/// Builds a row for each route, with the certificate of its host and its most important problem.
fn route_table(routes: Vec<IngressRoute>, certificates: &[HostCertificate], console: &Console) -> Table {
    let mut table = Table::new(&["URL", "LRP", "INSTANCES", "ISSUER", "EXPIRES", "PROBLEM"]);
    for route in routes {
        let certificate =
            certificates.iter().find(|certificate| route.host.as_ref() == Some(&certificate.host));
        let expires = certificate.map(|certificate| {
            let expires = match certificate.expires_at {
                Some(at) => ago(at, (console.now)()),
                None => "not issued yet".to_owned(),
            };
            match &certificate.shared_with {
                Some(other) => format!("{expires} (that of {other})"),
                None => expires,
            }
        });
        // Hosts share only certificates that the user has supplied.
        let issuer = certificate.map(|certificate| {
            if certificate.shared_with.is_some() { "own" } else { certificate.issuer.name() }
        });

        let leads_to_instances = route.redirect.is_none() && !route.process_guid.is_empty();
        let redirect = route.redirect.map(|host| format!(" (redirects to {host})")).unwrap_or_default();
        let restriction = if route.restricted { " (restricted)" } else { "" };

        let problem = route.problem.or_else(|| certificate?.error.clone());
        let no_instances_text = if route.uses_unreachable_nodes {
            "requests go to instances on unreachable nodes, which may be down"
        } else {
            "no healthy instance"
        };
        let lacks_instances = leads_to_instances && route.instances == 0;
        let problem =
            if problem.is_none() && lacks_instances { Some(no_instances_text.to_owned()) } else { problem };
        let shade = if problem.is_some() { Shade::Bad } else { Shade::Plain };
        table.row([
            Cell::maybe(route.url.map(|url| format!("{url}{redirect}{restriction}"))),
            Cell::text(route.process_guid).or_dash(),
            if leads_to_instances { Cell::number(route.instances) } else { Cell::maybe(None::<String>) },
            Cell::maybe(issuer),
            Cell::maybe(expires),
            Cell::maybe(problem).shaded(shade),
        ]);
    }
    table
}

/// Returns the routes of the hosts for webhooks and for the web UI, which lead to the servers.
fn routes_to_servers(config: &IngressConfig) -> Vec<IngressRoute> {
    let Ok(stored) = Config::try_from(config.clone()) else { return Vec::new() };
    let hosts_and_paths = [(&stored.hooks_host, "/cluster/v1/hooks"), (&stored.ui_host, "/ui")].into_iter();
    let route = |(host, path): (&String, &str)| {
        let mut route = IngressRoute::default();
        route.host = Some(host.clone());
        route.url = Some(stored.origin(host) + path);
        route
    };
    hosts_and_paths.filter(|(host, _)| !host.is_empty()).map(route).collect()
}
