//! `capstan ingress enable` and `disable`. Each step can be repeated, so an interrupted command can be too.

use std::{ops::RangeInclusive, time::Duration};

use capstan_client::{
    CallError, Client, Extended, Image, ReadOptions,
    cluster::{DeploymentFailure, IngressConfig, LrpManifest, LrpPlan, TokenCreate},
    receptor::ActualLrpState,
};
use capstan_model::{
    auth::{Operation, token::TokenId},
    ingress::{PROXY, token_secret},
    machine::versions::V6,
    processes::lrp::egress::parse_ports,
};

use super::set::ReadIngress;
use super::traefik::{ProxyOptions, TOKEN_VARIABLE, host_name, read_pem};
use crate::{
    confirm::{self, Consent},
    console::Console,
    failure::{Exit, Failure},
    lrp::{
        apply::check_placement,
        settle,
        wait::{self, Wait},
    },
};

#[derive(Debug, clap::Args)]
pub struct Enable {
    /// Contact of the ACME account; ordering certificates accepts the terms of their CA
    #[arg(long)]
    pub(super) email: Option<String>,
    /// ACME directory that issues the certificates
    #[arg(long, value_name = "URL", default_value_t = IngressConfig::default().acme_directory)]
    pub(super) acme_directory: String,
    /// CA of that directory's HTTPS, in PEM [default: those of the servers' machines]
    #[arg(long, value_name = "FILE", value_parser = read_pem)]
    pub(super) acme_ca: Option<String>,
    /// Domain whose hosts get certificates of the internal CA; can be repeated
    #[arg(long, value_name = "DOMAIN")]
    pub(super) internal_domain: Vec<String>,
    /// Domain that uses ACME although it is internal; can be repeated
    #[arg(long, value_name = "DOMAIN")]
    pub(super) acme_domain: Vec<String>,
    /// Port for HTTP, which redirects and responds to ACME challenges
    #[arg(long, value_name = "PORT", default_value_t = 80, value_parser = clap::value_parser!(u16).range(1..))]
    pub(super) http_port: u16,
    /// Port for HTTPS
    #[arg(long, value_name = "PORT", default_value_t = 443, value_parser = clap::value_parser!(u16).range(1..))]
    pub(super) https_port: u16,
    /// Address or network of a load balancer or CDN that is trusted to report the client's address; can be repeated
    #[arg(long, value_name = "NETWORK", value_delimiter = ',')]
    pub(super) trusted_proxy: Vec<String>,
    /// Treat all traffic on the HTTP port as HTTPS, for a load balancer that terminates TLS and uses the PROXY protocol
    #[arg(long, requires = "proxy_protocol")]
    pub(super) tls_offload: bool,
    /// Host name at which the proxies accept webhooks
    #[arg(long, value_name = "HOST", value_parser = host_name)]
    pub(super) hooks_host: Option<String>,
    /// Host name at which the proxies serve the web UI and the API, to callers with a token
    #[arg(long, value_name = "HOST", value_parser = host_name)]
    pub(super) ui_host: Option<String>,
    /// Port of the proxies for a TCP route, or a range such as 7000-7009; can be repeated
    #[arg(long, value_name = "PORTS", value_delimiter = ',', value_parser = parse_ports)]
    pub(super) tcp_port: Vec<RangeInclusive<u16>>,
    /// Let only the proxies reach the routed ports of containers, unless their files open them
    #[arg(long)]
    pub(super) close_plain_ports: bool,
    #[command(flatten)]
    pub(super) proxy: ProxyOptions,
    /// Time limit of the wait
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = humantime::parse_duration)]
    pub(super) wait_max: Duration,
}

#[derive(Debug, clap::Args)]
pub struct Disable {
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    wait: Wait,
}

impl Enable {
    /// Stores the configuration, starts or updates the proxies, and waits for them. With `based_on`, it changes
    /// nothing if another command has changed the ingress since that was read.
    pub(super) async fn run(
        self,
        based_on: Option<&ReadIngress>,
        client: &Client,
        console: &mut Console,
    ) -> Result<(), Failure> {
        if self.http_port == self.https_port {
            return Err(Failure::new(Exit::Usage, "--http-port equals --https-port", "choose two ports"));
        }
        let mut config = IngressConfig::default();
        config.email = self.email.unwrap_or_default();
        config.acme_ca = self.acme_ca.unwrap_or_default();
        config.internal_domains = self.internal_domain;
        config.acme_domains = self.acme_domain;
        config.http_port = self.http_port;
        config.https_port = self.https_port;
        config.acme_directory = self.acme_directory;
        config.trusted_proxies = self.trusted_proxy;
        config.tls_offload = self.tls_offload;
        config.hooks_host = self.hooks_host.unwrap_or_default();
        config.ui_host = self.ui_host.unwrap_or_default();
        config.tcp_ports = self.tcp_port.into_iter().flatten().collect();
        config.close_plain_ports = self.close_plain_ports;

        let before = client.ingress_config().await?;
        if before.as_ref().is_some_and(|before| before.close_plain_ports) && !config.close_plain_ports {
            console
                .note("warning: without --close-plain-ports, everybody can call the routed ports again")?;
        }
        let (mut manifest, plan) = plan(&self.proxy, &config, client).await?;
        manifest.lrp.rootfs = plan.after.lrp.rootfs;
        if manifest.extras.sockets.is_empty() && Image::from_rootfs(&manifest.lrp.rootfs).is_some() {
            console.note("warning: IPv6 visitors will appear with a private address; repeat this command after the upgrade of all machines")?;
        }

        // With `based_on`, `ReadIngress::replace` writes the configuration, after its conditional write.
        if based_on.is_none() {
            client.set_ingress_config(&config).await?;
        }
        let mut has_set_config = based_on.is_none();
        let mut applied_version = None;
        let start_proxies = async {
            let present_secret = plan.before.and_then(|mut before| before.lrp.secrets.remove(TOKEN_VARIABLE));
            let secret = ensure_token(client, present_secret).await?;
            manifest.lrp.secrets.insert(TOKEN_VARIABLE.to_owned(), secret.clone());
            let applied = match based_on {
                None => {
                    let if_version = None;
                    let origin = None;
                    let (applied, _not_enforced) =
                        client.apply_extended_lrp(&manifest, if_version, origin).await?;
                    applied
                }
                Some(read_ingress) => {
                    let applied = read_ingress.replace(&manifest, &config, client).await?;
                    has_set_config = true;
                    applied
                }
            };
            applied_version = Some(applied.version);
            let wait = Wait { no_wait: false, wait_max: self.wait_max };
            settle::until_settled(client, &applied, wait, console).await?;

            Ok::<_, Failure>(secret)
        };

        match start_proxies.await {
            Ok(secret) => remove_tokens(client, Some(&secret)).await,
            Err(Failure::Message(message)) if message.exit != Exit::Unknown && has_set_config => {
                // If another command has replaced the proxies, the configuration is its own, and must stay.
                if let Some(version) = applied_version
                    && is_replaced(version, client).await
                {
                    let text =
                        "another command has changed the ingress while this one waited for the proxies";
                    return Err(Failure::new(message.exit, text, "run this command again"));
                }
                // The proxies roll back, so restore the old configuration too: URLs must show their ports.
                if let Some(before) = before {
                    client.set_ingress_config(&before).await?;
                }
                Err(self.proxy.explain(Failure::Message(message), &config))
            }
            Err(failure) => Err(failure),
        }
    }
}

impl Disable {
    /// Removes the configuration, the proxies and their tokens. Asks first if that takes sites offline.
    pub(super) async fn run(self, client: &Client, console: &mut Console) -> Result<(), Failure> {
        let serves_sites = client.ingress_routes().await?.iter().any(|route| route.url.is_some());
        if serves_sites {
            if client.ingress_config().await?.is_some_and(|config| config.close_plain_ports) {
                console.note("warning: without the ingress, everybody can call the routed ports again")?;
            }
            confirm::ask("Take all sites offline?", self.consent, console)?;
        }

        client.delete_ingress_config().await?;
        ignore_missing(client.remove_lrp(PROXY).await)?;
        let kept_secret = None;
        remove_tokens(client, kept_secret).await?;
        if !self.wait.no_wait {
            wait::until_gone(client, PROXY, self.wait, console).await?;
        }
        Ok(())
    }
}

/// Whether another caller has replaced this version of the proxies.
async fn is_replaced(version: u32, client: &Client) -> bool {
    let deployment = client.deployment(PROXY, version).await;
    deployment.is_ok_and(|deployment| matches!(deployment.failure, Some(DeploymentFailure::Replaced)))
}

/// Builds the manifest of the proxies, and plans their placement. The node passes listening sockets to the proxies if
/// the cluster and the chosen workers have version 6. Otherwise the proxies bind their ports themselves.
async fn plan(
    proxy: &ProxyOptions,
    config: &IngressConfig,
    client: &Client,
) -> Result<(Extended<LrpManifest>, LrpPlan), Failure> {
    let attempt = async |has_sockets| {
        let manifest = proxy.manifest(config, has_sockets, client).await?;
        let plan = client.plan_extended_lrp(&manifest, None).await?;
        Ok::<_, Failure>((manifest, plan))
    };
    let has_sockets = client.cluster_status().await?.version >= Some(V6);
    let (mut manifest, mut plan) = attempt(has_sockets).await?;
    // Without passed sockets, visitors may arrive with the address of a relay, which may count as a trusted proxy.
    let may_drop_sockets = !manifest.extras.sockets.is_empty() && config.trusted_proxies.is_empty();
    if plan.unplaced.is_some()
        && may_drop_sockets
        && let Ok(without_sockets) = attempt(false).await
    {
        (manifest, plan) = without_sockets;
    }
    let next = "choose other machines with --where, or other ports with --http-port and --https-port";
    check_placement(&plan).map_err(|failure| failure.suggesting(next))?;
    Ok((manifest, plan))
}

/// Returns the name of a secret with a valid token, and creates both if needed. The `present` secret is reused only
/// while a proxy runs, because only that proves that it is readable.
async fn ensure_token(client: &Client, present: Option<String>) -> Result<String, CallError> {
    if let Some(secret) = present
        && client.tokens().await?.iter().any(|token| token_secret(&token.id) == secret)
        && client.secrets(ReadOptions::default()).await?.secrets.iter().any(|stored| stored.name == secret)
        && client.instances_of(PROXY).await?.iter().any(|proxy| proxy.state == ActualLrpState::Running)
    {
        return Ok(secret);
    }
    let name = PROXY.to_owned();
    let roles = vec![Operation::Ingress.name().to_owned()];
    let created = client.create_token(&TokenCreate { name, roles, expires_in_seconds: None }).await?;
    let secret = token_secret(&created.id);
    client.put_secret(&secret, format!("Bearer {}", created.token)).await?;
    Ok(secret)
}

/// Revokes the tokens of the proxies and deletes their secrets, except `kept_secret` and its token.
async fn remove_tokens(client: &Client, kept_secret: Option<&str>) -> Result<(), Failure> {
    for token in client.tokens().await? {
        if token.name == PROXY && kept_secret != Some(token_secret(&token.id).as_str()) {
            ignore_missing(client.revoke_token(&token.id).await)?;
        }
    }
    for secret in client.secrets(ReadOptions::default()).await?.secrets {
        let prefix = token_secret("");
        let id = secret.name.strip_prefix(&prefix);
        let holds_proxy_token = id.is_some_and(|id| id.parse::<TokenId>().is_ok());
        if holds_proxy_token && kept_secret != Some(secret.name.as_str()) {
            ignore_missing(client.delete_secret(&secret.name).await)?;
        }
    }
    Ok(())
}

fn ignore_missing(removed: Result<(), CallError>) -> Result<(), CallError> {
    removed.or_else(|error| if error.status() == Some(404) { Ok(()) } else { Err(error) })
}
