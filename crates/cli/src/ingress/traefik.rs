//! The manifest of the proxy.
//!
//! Traefik polls only one URL, and backs off for longer than `stop.after` when that fails. So it polls itself, and
//! a fixed router passes the poll to the next server that responds (ADR 58).

use std::{fs, net::SocketAddr};

use capstan_client::{
    Client, Extended, Image, MachineQuery, Selector,
    cluster::{IngressConfig, LrpManifest},
};
use capstan_formats::manifest::versioned_lrp_of_text;
use capstan_model::ingress::{PROXY, declared::is_host_name};
use serde_json::{Value, json};

use crate::failure::{Exit, Failure};

pub(super) const TOKEN_VARIABLE: &str = "TRAEFIK_PROVIDERS_HTTP_HEADERS_AUTHORIZATION";
/// The host of the instance's own machine, as a Go template.
const OWN_HOST: &str = "{{ regexReplaceAll `:[0-9]+$` (env `CF_INSTANCE_ADDR`) `` }}";
const START: &str = "export TRAEFIK_ENTRYPOINTS_CAPSTAN_ADDRESS=:$PORT \
    \"TRAEFIK_PROVIDERS_HTTP_ENDPOINT=http://127.0.0.1:$PORT/cluster/v1/ingress?index=$INSTANCE_INDEX\"; exec \"$0\"";

#[derive(Debug, clap::Args)]
pub(super) struct ProxyOptions {
    /// Image with Traefik 3.7 and a shell
    #[arg(long, default_value = "traefik:v3.7.1")]
    image: Image,
    /// Run this installed Traefik as a host process, instead of an image
    #[arg(long, value_name = "PATH", conflicts_with = "image")]
    program: Option<String>,
    /// Machines that run a proxy, such as role=edge [default: all servers that can]
    #[arg(long = "where", value_name = "SELECTOR")]
    selector: Option<Selector>,
    /// CA of the servers' http.certificate, in PEM [default: the CA of the cluster]
    #[arg(long, value_name = "FILE", value_parser = read_pem)]
    server_ca: Option<String>,
    /// Name in the certificates of all servers [default: the address of each]
    #[arg(long, value_name = "HOST", value_parser = host_name)]
    server_name: Option<String>,
}

pub(super) fn read_pem(path: &str) -> Result<String, String> {
    let text = fs::read_to_string(path).map_err(|error| error.to_string())?;
    let is_public = text.contains("-----BEGIN CERTIFICATE-----") && !text.contains("PRIVATE KEY-----");
    if is_public { Ok(text) } else { Err("the file must have certificates in PEM, and no key".to_owned()) }
}

fn host_name(text: &str) -> Result<String, &'static str> {
    is_host_name(text).then(|| text.to_owned()).ok_or("write a name such as capstan.example.com")
}

impl ProxyOptions {
    /// Without the token.
    pub(super) async fn manifest(
        &self,
        config: &IngressConfig,
        client: &Client,
    ) -> Result<Extended<LrpManifest>, Failure> {
        let ports = [config.http_port, config.https_port];
        let own_port = (8082..8085).find(|port| !ports.contains(port));
        let file = if self.program.is_some() { "servers.yml" } else { "/etc/capstan/servers.yml" };
        let mut manifest = json!({
            "name": PROXY,
            "domain": PROXY,
            "everywhere": self.machines(client).await?,
            "run": ["/bin/sh", "-c", START, self.program.as_deref().unwrap_or("traefik")],
            "ports": [own_port],
            "publish": ports.map(|port| format!("{port}:{port}")),
            "files": [{ "path": file, "text": self.route_to_servers(client).await?.to_string() }],
            "health": { "http": "/ready" },
            "start_timeout": 60,
            "stop": { "after": "0s" },
            "update": { "healthy_for": "2s" },
        });
        manifest["env"] = json!({
            "TRAEFIK_GLOBAL_CHECKNEWVERSION": "false",
            "TRAEFIK_LOG_NOCOLOR": "true",
            "TRAEFIK_PING_MANUALROUTING": "true",
            "TRAEFIK_ENTRYPOINTS_WEB_ADDRESS": format!(":{}", config.http_port),
            "TRAEFIK_ENTRYPOINTS_WEBSECURE_ADDRESS": format!(":{}", config.https_port),
            // The nodes of `capstan dev` share a machine.
            "TRAEFIK_ENTRYPOINTS_WEB_REUSEPORT": "true",
            "TRAEFIK_ENTRYPOINTS_WEBSECURE_REUSEPORT": "true",
            "TRAEFIK_ENTRYPOINTS_WEBSECURE_TRANSPORT_RESPONDINGTIMEOUTS_READTIMEOUT": "1h",
            "TRAEFIK_PROVIDERS_FILE_FILENAME": file,
            "TRAEFIK_PROVIDERS_FILE_WATCH": "false",
            "TRAEFIK_PROVIDERS_HTTP_POLLINTERVAL": "1s",
            "TRAEFIK_PROVIDERS_HTTP_POLLTIMEOUT": "40s",
            "TRAEFIK_PROVIDERS_PROVIDERSTHROTTLEDURATION": "100ms",
        });
        if self.program.is_none() {
            manifest["image"] = self.image.to_string().into();
        }
        versioned_lrp_of_text(&manifest.to_string())
            .map_err(|error| Failure::new(Exit::Usage, error.to_string(), "correct the options"))
    }

    async fn machines(&self, client: &Client) -> Result<Selector, Failure> {
        let with = |label: &str, values| Selector([(label.to_owned(), values)].into());
        let selector = self.selector.clone().unwrap_or_else(|| with("kind", vec!["server".to_owned()]));
        let cells =
            client.cells_of(&MachineQuery { selector: selector.clone(), ..MachineQuery::default() }).await?;
        let able = cells
            .iter()
            .filter(|cell| self.program.is_some() || cell.rootfs_providers.contains_key("docker"));
        let names: Vec<_> =
            able.map(|cell| cell.name.clone().unwrap_or_else(|| format!("node-{}", cell.node))).collect();
        if cells.is_empty() {
            Err(Failure::new(
                Exit::Refused,
                format!("no cell has {selector}"),
                "choose machines with --where",
            ))
        } else if names.is_empty() {
            let next = "install the package capstan-containers, or name an installed Traefik with --program";
            Err(Failure::new(Exit::Refused, format!("no cell with {selector} runs images"), next))
        } else if self.selector.is_none() && names.len() < cells.len() {
            Ok(with("name", names))
        } else {
            Ok(selector)
        }
    }

    async fn route_to_servers(&self, client: &Client) -> Result<Value, Failure> {
        let mut addresses: Vec<String> =
            client.cluster_status().await?.nodes.into_iter().map(|node| node.http).collect();
        let is_loopback = |address: &str| address.parse::<SocketAddr>().is_ok_and(|it| it.ip().is_loopback());
        addresses.retain(|address| !address.is_empty() && (self.program.is_some() || !is_loopback(address)));
        let Some((_, port)) = addresses.first().and_then(|first| first.rsplit_once(':')) else {
            let next = "give the servers an --address, or name an installed Traefik with --program";
            return Err(Failure::new(
                Exit::Refused,
                "containers cannot call servers that listen on loopback",
                next,
            ));
        };
        // A later server needs none of today's.
        let own = format!("{OWN_HOST}:{port}");
        let servers: Vec<_> =
            addresses.iter().chain([&own]).map(|at| json!({ "url": format!("https://{at}") })).collect();
        let ca = match &self.server_ca {
            Some(ca) => ca.replace('{', ""),
            None => client.ca().await?,
        };
        // Without a certificate it refuses the handshake. Its self-signed one would alarm visitors.
        Ok(json!({ "tls": { "options": { "default": { "sniStrict": true } } }, "http": {
            "routers": { "servers": {
                "entryPoints": ["capstan"],
                "rule": "ClientIP(`127.0.0.1`) && Host(`127.0.0.1`) && Path(`/cluster/v1/ingress`)",
                "middlewares": ["next-server"],
                "service": "servers",
            } },
            // Traefik resets its back-off after 30 s, and these attempts take longer.
            "middlewares": { "next-server": {
                "retry": { "attempts": 250, "initialInterval": "100ms", "status": ["500-504"] },
            } },
            "services": { "servers": {
                "loadBalancer": { "servers": servers, "serversTransport": "servers", "passHostHeader": false },
            } },
            "serversTransports": { "servers": {
                "rootCAs": [ca],
                "serverName": self.server_name.as_deref().unwrap_or_default(),
                "forwardingTimeouts": { "dialTimeout": "1s", "responseHeaderTimeout": "2s" },
            } },
        } }))
    }

    /// Adds the usual cause to the failure of a host process.
    pub(super) fn explain(&self, failure: Failure, config: &IngressConfig) -> Failure {
        if self.program.is_none() || config.http_port.min(config.https_port) >= 1024 {
            return failure;
        }
        failure.suggesting(
            "check --program; for ports below 1024 a host process needs the sysctl \
             net.ipv4.ip_unprivileged_port_start, or choose --http-port and --https-port",
        )
    }
}
