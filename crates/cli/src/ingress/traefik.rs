//! The manifest of the proxy.
//!
//! Traefik polls only one URL, and backs off for longer than `stop.after` when that fails. So it polls itself, and
//! a fixed router passes the poll to the next server that responds (ADR 58).

use std::{collections::BTreeMap, fs, net::SocketAddr};

use capstan_client::{
    Client, Extended, Image, MachineQuery, Selector,
    cluster::{IngressConfig, LrpManifest},
};
use capstan_formats::manifest::versioned_lrp_of_text;
use capstan_model::{
    certificates::Config,
    ingress::{
        PROXY,
        declared::is_host_name,
        metrics::{self, LATENCY_BOUNDS_MS},
    },
};
use serde_json::{Value, json};

use crate::failure::{Exit, Failure};

pub(super) const TOKEN_VARIABLE: &str = "TRAEFIK_PROVIDERS_HTTP_HEADERS_AUTHORIZATION";
/// The host of the instance's own machine, as a Go template.
const OWN_HOST: &str = "{{ regexReplaceAll `:[0-9]+$` (env `CF_INSTANCE_ADDR`) `` }}";
const START: &str = "export TRAEFIK_ENTRYPOINTS_CAPSTAN_ADDRESS=HOST:$PORT \
    \"TRAEFIK_PROVIDERS_HTTP_ENDPOINT=http://127.0.0.1:$PORT/cluster/v1/ingress?index=$INSTANCE_INDEX\"; exec \"$0\"";

#[derive(Debug, clap::Args)]
pub(super) struct ProxyOptions {
    /// Image with Traefik 3.7 and a shell
    #[arg(long, default_value = "traefik:v3.7.1")]
    pub(super) image: Image,
    /// Run this installed Traefik as a host process, instead of an image
    #[arg(long, value_name = "PATH", conflicts_with = "image")]
    pub(super) program: Option<String>,
    /// Machines that run a proxy, such as role=edge [default: all servers that can]
    #[arg(long = "where", value_name = "SELECTOR")]
    pub(super) selector: Option<Selector>,
    /// CA of the servers' http.certificate, in PEM [default: the CA of the cluster]
    #[arg(long, value_name = "FILE", value_parser = read_pem)]
    pub(super) server_ca: Option<String>,
    /// Name in the certificates of all servers [default: the address of each]
    #[arg(long, value_name = "HOST", value_parser = host_name)]
    pub(super) server_name: Option<String>,
    /// Accept the PROXY protocol from the trusted proxies
    #[arg(long, requires = "trusted_proxy")]
    pub(super) proxy_protocol: bool,
    /// Log each HTTP request with its status and duration; capstan lrp logs capstan-ingress shows them
    #[arg(long)]
    pub(super) access_log: bool,
    /// Serve Traefik's Prometheus metrics at this address; a bare port listens on 127.0.0.1
    #[arg(long, value_name = "[ADDRESS:]PORT", value_parser = metrics_address)]
    pub(super) metrics: Option<SocketAddr>,
}

pub(super) fn read_pem(path: &str) -> Result<String, String> {
    let text = fs::read_to_string(path).map_err(|error| error.to_string())?;
    let is_public = text.contains("-----BEGIN CERTIFICATE-----") && !text.contains("PRIVATE KEY-----");
    if is_public { Ok(text) } else { Err("the file must have certificates in PEM, and no key".to_owned()) }
}

fn metrics_address(text: &str) -> Result<SocketAddr, &'static str> {
    let address = text.parse().or_else(|_| format!("127.0.0.1:{text}").parse::<SocketAddr>());
    address
        .ok()
        .filter(|address| address.port() > 0)
        .ok_or("write a port, or an address such as 0.0.0.0:9180")
}

pub(super) fn host_name(text: &str) -> Result<String, &'static str> {
    if is_host_name(text) { Ok(text.to_owned()) } else { Err("write a name such as capstan.example.com") }
}

impl ProxyOptions {
    /// Builds the manifest of the proxies. The caller adds the secret with their token.
    pub(super) async fn manifest(
        &self,
        config: &IngressConfig,
        has_sockets: bool,
        client: &Client,
    ) -> Result<Extended<LrpManifest>, Failure> {
        let checked = Config::try_from(config.clone());
        let checked =
            checked.map_err(|error| Failure::new(Exit::Usage, error.to_string(), "correct the options"));
        // An invalid configuration fails here only if it has TCP ports. Otherwise the servers validate it.
        let tcp_ports = if config.tcp_ports.is_empty() { Vec::new() } else { checked?.tcp_ports };

        let mut ports = BTreeMap::from([
            ("web".to_owned(), config.http_port),
            ("websecure".to_owned(), config.https_port),
        ]);
        ports.extend(tcp_ports.into_iter().map(|port| (format!("tcp{port}"), port)));
        let mut publish = Vec::from_iter(ports.values().map(|port| format!("{port}:{port}")));
        if let Some(address) = self.metrics {
            if !has_sockets {
                let message = "--metrics needs cluster version 6, also on the machines of the proxies";
                return Err(Failure::new(Exit::Refused, message, "capstan cluster status"));
            }
            if ports.values().any(|port| *port == address.port()) {
                return Err(Failure::new(
                    Exit::Usage,
                    "--metrics has a port of the sites",
                    "choose another, such as 9180",
                ));
            }
            ports.insert("metrics".to_owned(), address.port());
            publish.push(format!("{address}:{}", address.port()));
        }

        // The port at which Traefik polls itself: the first from 8082 on that no other entry point uses.
        let own_port = (8082..).find(|port| ports.values().all(|other| other != port));
        let file = if self.program.is_some() { "servers.yml" } else { "/etc/capstan/servers.yml" };
        // A relay calls a container at its own address.
        let start = START.replace("HOST", if has_sockets { "127.0.0.1" } else { "" });
        let machines = self.machines(client).await?;
        let dynamic_config = self.route_to_servers(config, has_sockets, client).await?;

        let mut manifest = json!({
            "name": PROXY,
            "domain": PROXY,
            "everywhere": machines,
            "run": ["/bin/sh", "-c", start, self.program.as_deref().unwrap_or("traefik")],
            "env": self.variables(config, file, has_sockets),
            "ports": [own_port],
            "publish": publish,
            "files": [{ "path": file, "text": dynamic_config.to_string() }],
            "health": { "http": "/ready" },
            "start_timeout": 60,
            "stop": { "after": "0s" },
            "update": { "healthy_for": "2s" },
        });
        if has_sockets {
            manifest["sockets"] = json!(ports);
        }
        if self.program.is_none() {
            manifest["image"] = self.image.to_string().into();
        }
        versioned_lrp_of_text(&manifest.to_string())
            .map_err(|error| Failure::new(Exit::Usage, error.to_string(), "correct the options"))
    }

    /// Builds Traefik's static configuration, as environment variables. `file` is the path of the dynamic one.
    fn variables(&self, config: &IngressConfig, file: &str, has_sockets: bool) -> BTreeMap<String, String> {
        let mut variables = BTreeMap::new();
        let mut set =
            |name: &str, value: &str| _ = variables.insert(format!("TRAEFIK_{name}"), value.to_owned());
        set("GLOBAL_CHECKNEWVERSION", "false");
        set("LOG_NOCOLOR", "true");
        set("PING_MANUALROUTING", "true");
        set("PROVIDERS_FILE_FILENAME", file);
        set("PROVIDERS_FILE_WATCH", "false");
        set("PROVIDERS_HTTP_POLLINTERVAL", "1s");
        set("PROVIDERS_HTTP_POLLTIMEOUT", "40s");
        set("PROVIDERS_PROVIDERSTHROTTLEDURATION", "100ms");

        let trusted = config.trusted_proxies.join(",");
        for (entry, port) in [("WEB", config.http_port), ("WEBSECURE", config.https_port)] {
            let mut set = |name: &str, value: &str| set(&format!("ENTRYPOINTS_{entry}_{name}"), value);
            set("ADDRESS", &format!(":{port}"));
            // The nodes of `capstan dev` share a machine.
            set("REUSEPORT", "true");
            if entry == "WEBSECURE" || !trusted.is_empty() {
                set("TRANSPORT_RESPONDINGTIMEOUTS_READTIMEOUT", "1h");
            }
            if !trusted.is_empty() {
                set("FORWARDEDHEADERS_TRUSTEDIPS", &trusted);
            }
            if self.proxy_protocol {
                set("PROXYPROTOCOL_TRUSTEDIPS", &trusted);
            }
        }
        for port in &config.tcp_ports {
            let mut set = |name: &str, value: &str| set(&format!("ENTRYPOINTS_TCP{port}_{name}"), value);
            set("ADDRESS", &format!(":{port}"));
            set("REUSEPORT", "true");
            if self.proxy_protocol {
                set("PROXYPROTOCOL_TRUSTEDIPS", &trusted);
            }
        }

        if self.access_log {
            set("ACCESSLOG", "true");
            set("ENTRYPOINTS_CAPSTAN_OBSERVABILITY_ACCESSLOGS", "false");
        }
        if let Some(address) = self.metrics {
            set("ENTRYPOINTS_METRICS_ADDRESS", &address.to_string());
            set("METRICS_PROMETHEUS_ENTRYPOINT", "metrics");
        } else if has_sockets {
            // The servers need only the series of the routers.
            set("METRICS_PROMETHEUS_MANUALROUTING", "true");
            set("METRICS_PROMETHEUS_ADDENTRYPOINTSLABELS", "false");
            set("METRICS_PROMETHEUS_ADDSERVICESLABELS", "false");
        }
        if has_sockets {
            let buckets = LATENCY_BOUNDS_MS.map(|ms| (f64::from(ms) / 1_000.0).to_string());
            set("METRICS_PROMETHEUS_BUCKETS", &buckets.join(","));
            set("ENTRYPOINTS_CAPSTAN_OBSERVABILITY_METRICS", "false");
            variables.insert(metrics::VARIABLE.to_owned(), "true".to_owned());
        }
        variables
    }

    /// Selects the machines of the proxies: those of `--where`, or else the servers that can run them.
    async fn machines(&self, client: &Client) -> Result<Selector, Failure> {
        let selector_of = |label: &str, values| Selector([(label.to_owned(), values)].into());
        let selector =
            self.selector.clone().unwrap_or_else(|| selector_of("kind", vec!["server".to_owned()]));
        let cells =
            client.cells_of(&MachineQuery { selector: selector.clone(), ..MachineQuery::default() }).await?;
        let capable_cells = cells
            .iter()
            .filter(|cell| self.program.is_some() || cell.rootfs_providers.contains_key("docker"));
        let capable_names: Vec<_> = capable_cells
            .map(|cell| cell.name.clone().unwrap_or_else(|| format!("node-{}", cell.node)))
            .collect();
        if cells.is_empty() {
            Err(Failure::new(
                Exit::Refused,
                format!("no node has {selector}"),
                "choose machines with --where",
            ))
        } else if capable_names.is_empty() {
            let next = "install the package capstan-containers, or name an installed Traefik with --program";
            Err(Failure::new(Exit::Refused, format!("no node with {selector} runs images"), next))
        } else if self.selector.is_none() && capable_names.len() < cells.len() {
            Ok(selector_of("name", capable_names))
        } else {
            Ok(selector)
        }
    }

    /// Builds the file of Traefik's dynamic configuration that routes its polls to the servers.
    async fn route_to_servers(
        &self,
        config: &IngressConfig,
        has_sockets: bool,
        client: &Client,
    ) -> Result<Value, Failure> {
        let mut addresses: Vec<String> =
            client.cluster_status().await?.nodes.into_iter().map(|node| node.http).collect();
        let is_loopback =
            |address: &str| address.parse::<SocketAddr>().is_ok_and(|socket| socket.ip().is_loopback());
        let shares_network = has_sockets || self.program.is_some();
        // A proxy with its own network reaches neither loopback nor IPv6 addresses.
        let is_routable = |address: &str| !is_loopback(address) && !address.starts_with('[');
        addresses.retain(|address| !address.is_empty());
        addresses.retain(|address| shares_network || is_routable(address));
        let Some((_, port)) = addresses.first().and_then(|first| first.rsplit_once(':')) else {
            let next = "raise the cluster version, or name an installed Traefik with --program";
            return Err(Failure::new(
                Exit::Refused,
                "before cluster version 6, a proxy in a container cannot call servers on loopback or IPv6",
                next,
            ));
        };
        // The proxy's own machine is added, so that a server that joins later depends on none of the listed ones.
        let own_address = format!("{OWN_HOST}:{port}");
        let servers: Vec<_> = addresses
            .iter()
            .chain([&own_address])
            .map(|address| json!({ "url": format!("https://{address}") }))
            .collect();
        let ca = match &self.server_ca {
            // Traefik reads the file as a Go template, in which `{{` begins an action.
            Some(ca) => ca.replace('{', ""),
            None => client.ca().await?,
        };
        let name = self.server_name.as_deref().unwrap_or_default();

        // `sniStrict` refuses handshakes for hosts without a certificate: Traefik's self-signed one would alarm
        // visitors.
        let mut file = json!({ "tls": { "options": { "default": { "sniStrict": true } } }, "http": {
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
                "serverName": name,
                "forwardingTimeouts": { "dialTimeout": "1s", "responseHeaderTimeout": "2s" },
            } },
        } });
        if has_sockets {
            let rule = format!("ClientIP(`127.0.0.1`) && Host(`127.0.0.1`) && Path(`{}`)", metrics::PATH);
            file["http"]["routers"]["metrics"] =
                json!({ "entryPoints": ["capstan"], "rule": rule, "service": "prometheus@internal" });
        }
        if !config.hooks_host.is_empty() || !config.ui_host.is_empty() {
            // A server closes an idle connection after a while, and a webhook must not be sent just then.
            let timeouts = json!({ "dialTimeout": "1s", "idleConnTimeout": "5s" });
            file["http"]["serversTransports"]["api"] =
                json!({ "rootCAs": [ca], "serverName": name, "forwardingTimeouts": timeouts });
        }
        Ok(file)
    }

    /// Adds a hint to a failure if the proxy runs as a host process on a port below 1024, which it usually may not
    /// bind.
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
