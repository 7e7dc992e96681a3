//! `capstan ingress`: HTTPS by host name.

mod enable;
pub(crate) mod handshakes;
mod ls;
mod set;
mod traefik;

use capstan_client::{Client, cluster::IngressRoute, receptor::Routes};
use capstan_model::ingress::{declared::HOSTS, tcp::TCP_ROUTER};
use serde_json::json;

use crate::{console::Console, failure::Failure, options::CallOptions, text::escape};

#[derive(Debug, clap::Subcommand)]
pub enum IngressCommand {
    /// Start the proxies, or replace all their options, and wait until they have the routes
    Enable(Box<enable::Enable>),
    /// Change some options of enable, and keep the others; without options, bring the proxies up to date
    Set(Box<set::Set>),
    /// List the URLs of all LRPs, with their certificates and problems
    Ls,
    /// Print the certificate of the CA for internal host names
    Ca,
    /// Order the certificate of a host now, after a failure
    Retry {
        /// Host name
        host: String,
    },
    /// Stop the proxies; routes and certificates stay
    Disable(enable::Disable),
}

pub(crate) async fn run(
    command: IngressCommand,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let client = options.client()?;
    let (json, text) = match command {
        IngressCommand::Enable(enable) => {
            let based_on = None;
            enable.run(based_on, &client, console).await?;
            return ls::run(&client, options.output, console).await;
        }
        IngressCommand::Set(set) => {
            set.run(&client, console).await?;
            return ls::run(&client, options.output, console).await;
        }
        IngressCommand::Ls => return ls::run(&client, options.output, console).await,
        IngressCommand::Ca => {
            let pem = client.ingress_ca().await?;
            (json!({ "certificates": pem }), pem)
        }
        IngressCommand::Retry { host } => {
            client.retry_certificate(&host).await?;
            (
                json!({ "host": host }),
                format!("{host} no longer backs off; capstan ingress ls shows the result"),
            )
        }
        IngressCommand::Disable(disable) => {
            disable.run(&client, console).await?;
            (json!({ "enabled": false }), "the ingress is disabled".to_owned())
        }
    };
    options.output.print(&json, escape::lines(text.trim_end()), console)
}

/// Prints the URLs and the problems of an LRP whose `routes` were just stored, if they have hosts or TCP routes.
pub(crate) async fn note_routes(
    client: &Client,
    guid: &str,
    routes: &Routes,
    console: &mut Console,
) -> Result<(), Failure> {
    let uses_ingress = routes.contains_key(HOSTS) || routes.contains_key(TCP_ROUTER);
    // An error is ignored, because the caller may lack the role `read`.
    if uses_ingress && let Ok(explained) = client.explain_lrp(guid).await {
        for url in explained.routes.iter().filter_map(|route| route.url.as_ref()) {
            console.note(&escape::line(&format!("{guid}: {url}")))?;
        }
        note_problems(&explained.routes, client, console).await?;
    }
    Ok(())
}

/// Says why the ingress leaves routes out, and which hosts lack a certificate.
pub(crate) async fn note_problems(
    routes: &[IngressRoute],
    client: &Client,
    console: &mut Console,
) -> Result<(), Failure> {
    let hosts: Vec<&String> = routes.iter().filter_map(|route| route.host.as_ref()).collect();
    let certificates = if hosts.is_empty() { Vec::new() } else { client.ingress_certificates().await? };
    for certificate in certificates.iter().filter(|certificate| hosts.contains(&&certificate.host)) {
        let host = &certificate.host;
        let line = match (&certificate.error, certificate.expires_at) {
            (Some(error), _) => format!("warning: {host} gets no new certificate: {error}"),
            (None, None) => format!("{host} has no certificate yet; capstan ingress ls shows when it has"),
            (None, Some(_)) => continue,
        };
        console.note(&escape::line(&line))?;
    }
    for route in routes {
        if let Some(problem) = &route.problem {
            console.note(&escape::line(&format!("warning: {}: {problem}", route.process_guid)))?;
        }
    }
    Ok(())
}
