//! `capstan ingress set`: `enable`, with the present value of each option that the command line does not name.

use std::collections::BTreeSet;

use capstan_client::{
    Client, Extended, Image,
    cluster::{IngressConfig, LrpApplied, LrpManifest},
    receptor::DesiredLrpCreate,
};
use capstan_model::ingress::PROXY;
use clap::{
    Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches,
    builder::{PossibleValuesParser, Resettable},
    parser::ValueSource,
};
use serde_json::Value;

use super::{enable::Enable, traefik::ProxyOptions};
use crate::{
    console::Console,
    failure::{Exit, Failure},
};

const UNSET: &str = "unset";

#[derive(Debug)]
pub struct Set {
    /// The options that are not given have their defaults.
    options: Enable,
    /// The long names of the options that are given or unset.
    changed: BTreeSet<String>,
}

/// The ingress as `set` has read it.
pub(super) struct ReadIngress {
    /// The version of the proxies' LRP.
    version: u32,
    config: IngressConfig,
}

impl ReadIngress {
    /// Replaces the proxies and the configuration, unless they have changed since the read. The proxies come first,
    /// because only that write is conditional.
    pub(super) async fn replace(
        &self,
        manifest: &Extended<LrpManifest>,
        config: &IngressConfig,
        client: &Client,
    ) -> Result<LrpApplied, Failure> {
        let changed = || {
            Failure::new(
                Exit::Refused,
                "another command has changed the ingress meanwhile, so this one has changed nothing",
                "run this command again",
            )
        };
        if client.ingress_config().await?.as_ref() != Some(&self.config) {
            return Err(changed());
        }
        let (applied, _not_enforced) =
            match client.apply_extended_lrp(manifest, Some(self.version), None).await {
                Err(error) if error.status() == Some(412) => return Err(changed()),
                applied => applied?,
            };
        client.set_ingress_config(config).await?;
        Ok(applied)
    }
}

/// Returns the clap id and the long name of each option of `ingress enable` that configures the ingress.
fn option_names() -> Vec<(String, String)> {
    let command = Enable::augment_args(Command::new("enable"));
    let names = command
        .get_arguments()
        .filter_map(|arg| Some((arg.get_id().to_string(), arg.get_long()?.to_owned())));
    names.filter(|(id, _)| id != "wait_max").collect()
}

impl Args for Set {
    fn augment_args(command: Command) -> Command {
        // Drops clap's `requires` rules, because the stored options may already satisfy them. `run` checks them.
        let command = Enable::augment_args(command).mut_args(|arg| arg.requires(Resettable::Reset));
        let names = option_names().into_iter().map(|(_, long)| &*long.leak());
        let unset = Arg::new(UNSET)
            .long(UNSET)
            .value_name("OPTION")
            .action(ArgAction::Append)
            .value_delimiter(',')
            .value_parser(PossibleValuesParser::new(names))
            .hide_possible_values(true)
            .help("Give an option its default again, such as access-log; can be repeated");
        command.arg(unset)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for Set {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let is_given = |id: &str| matches.value_source(id) == Some(ValueSource::CommandLine);
        let mut changed: BTreeSet<String> =
            option_names().into_iter().filter(|(id, _)| is_given(id)).map(|(_, long)| long).collect();
        let unset: BTreeSet<_> = matches.get_many::<String>(UNSET).into_iter().flatten().collect();
        for name in unset {
            let is_also_given = !changed.insert(name.clone());
            if is_also_given {
                let message = format!("--{name} is both given and unset\n");
                return Err(clap::Error::raw(clap::error::ErrorKind::ArgumentConflict, message));
            }
        }
        Ok(Self { options: Enable::from_arg_matches(matches)?, changed })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Set {
    /// Reads the present options of the ingress, keeps those that the command line does not name, and runs `enable`.
    pub(super) async fn run(mut self, client: &Client, console: &mut Console) -> Result<(), Failure> {
        let not_enabled =
            || Failure::new(Exit::Refused, "the ingress is not enabled", "capstan ingress enable --help");
        // Read the version before the options, so that a change in between fails the conditional write.
        let version = match client.lrp_versions(PROXY, Some(1)).await {
            Err(error) if error.is_not_found() => return Err(not_enabled()),
            versions => versions?.update.version,
        };
        let config = client.ingress_config().await?.ok_or_else(not_enabled)?;
        let proxy = client.desired_lrp(PROXY).await?.manifest;
        let read = ReadIngress { version, config: config.clone() };
        // The CA of the cluster may have changed since, so only that of an operator is kept.
        let has_own_certificate =
            client.cluster_status().await?.diagnosis.is_some_and(|facts| facts.certificate.is_some());
        self.keep_config(config);
        self.keep_proxy(&proxy, has_own_certificate);

        let Enable { tls_offload, trusted_proxy, proxy: ProxyOptions { proxy_protocol, .. }, .. } =
            &self.options;
        if *tls_offload && !proxy_protocol {
            return Err(Failure::new(
                Exit::Usage,
                "--tls-offload needs --proxy-protocol",
                "give both, or unset both",
            ));
        }
        if *proxy_protocol && trusted_proxy.is_empty() {
            return Err(Failure::new(
                Exit::Usage,
                "--proxy-protocol needs --trusted-proxy",
                "give both, or unset both",
            ));
        }
        self.options.run(Some(&read), client, console).await
    }

    /// Copies the `present` configuration into the options that the command line neither gives nor unsets.
    fn keep_config(&mut self, present: IngressConfig) {
        let changed = &self.changed;
        // It names every field, so that a new option cannot be forgotten here.
        let Enable {
            email,
            acme_directory,
            acme_ca,
            internal_domain,
            acme_domain,
            http_port,
            https_port,
            trusted_proxy,
            tls_offload,
            hooks_host,
            ui_host,
            tcp_port,
            close_plain_ports,
            proxy: _,
            wait_max: _,
        } = &mut self.options;
        let optional = |text: String| Some(text).filter(|text| !text.is_empty());
        keep_unless_changed(changed, "email", email, optional(present.email));
        keep_unless_changed(changed, "acme-directory", acme_directory, present.acme_directory);
        keep_unless_changed(changed, "acme-ca", acme_ca, optional(present.acme_ca));
        keep_unless_changed(changed, "internal-domain", internal_domain, present.internal_domains);
        keep_unless_changed(changed, "acme-domain", acme_domain, present.acme_domains);
        keep_unless_changed(changed, "http-port", http_port, present.http_port);
        keep_unless_changed(changed, "https-port", https_port, present.https_port);
        keep_unless_changed(changed, "trusted-proxy", trusted_proxy, present.trusted_proxies);
        keep_unless_changed(changed, "tls-offload", tls_offload, present.tls_offload);
        keep_unless_changed(changed, "hooks-host", hooks_host, optional(present.hooks_host));
        keep_unless_changed(changed, "ui-host", ui_host, optional(present.ui_host));
        keep_unless_changed(
            changed,
            "tcp-port",
            tcp_port,
            present.tcp_ports.into_iter().map(|port| port..=port).collect(),
        );
        keep_unless_changed(changed, "close-plain-ports", close_plain_ports, present.close_plain_ports);
    }

    /// Recovers the options of the proxies from their `present` manifest, which [`ProxyOptions::manifest`] has built.
    /// Sets those that the command line neither gives nor unsets.
    fn keep_proxy(&mut self, present: &DesiredLrpCreate, has_own_certificate: bool) {
        let changed = &self.changed;
        let ProxyOptions {
            image,
            program,
            selector,
            server_ca,
            server_name,
            proxy_protocol,
            access_log,
            metrics,
        } = &mut self.options.proxy;
        let variable = |name: &str| {
            let name = format!("TRAEFIK_{name}");
            present.env.iter().find(|variable| variable.name == name).map(|variable| &variable.value)
        };
        let file =
            present.files.first().and_then(|file| serde_json::from_str::<Value>(file.text.as_ref()?).ok());
        let transport = &file.unwrap_or_default()["http"]["serversTransports"]["servers"];
        let text = |value: &Value| value.as_str().filter(|text| !text.is_empty()).map(str::to_owned);

        if !changed.contains("image") && !changed.contains("program") {
            let run = present.action.as_ref().and_then(|action| action.run.as_ref());
            match Image::from_rootfs(&present.rootfs) {
                Some(Ok(pinned)) => *image = pinned,
                _ => *program = run.and_then(|run| run.args.last()).cloned(),
            }
        }
        // `kind=server` is the default, which is the same as no `--where`.
        let machines = present.everywhere.clone().filter(|selector| selector.to_string() != "kind=server");
        keep_unless_changed(changed, "where", selector, machines);
        let ca = if has_own_certificate { text(&transport["rootCAs"][0]) } else { None };
        keep_unless_changed(changed, "server-ca", server_ca, ca);
        keep_unless_changed(changed, "server-name", server_name, text(&transport["serverName"]));
        keep_unless_changed(
            changed,
            "proxy-protocol",
            proxy_protocol,
            variable("ENTRYPOINTS_WEB_PROXYPROTOCOL_TRUSTEDIPS").is_some(),
        );
        keep_unless_changed(changed, "access-log", access_log, variable("ACCESSLOG").is_some());
        keep_unless_changed(
            changed,
            "metrics",
            metrics,
            variable("ENTRYPOINTS_METRICS_ADDRESS").and_then(|address| address.parse().ok()),
        );
    }
}

/// Sets an option to its present value, unless the command line gives or unsets it.
fn keep_unless_changed<T>(changed: &BTreeSet<String>, name: &str, option: &mut T, present: T) {
    if !changed.contains(name) {
        *option = present;
    }
}
