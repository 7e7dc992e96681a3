//! `capstan login URL`: verifies a cluster and a token, and stores both as a context.

mod sso;
#[cfg(test)]
mod tests;
mod trust;

use std::{io::Read, time::Duration};

use capstan_client::{Ca, Client, ClientOptions, cluster::CallerStatus, is_on_this_machine};
use capstan_model::cluster::members::KeyHash;
use clap::parser::ValueSource;
use futures::future::join_all;
use serde_json::json;

use crate::{
    confirm,
    console::Console,
    context::{self, Context, LOCAL, Store},
    failure::{Exit, Failure},
    options::{
        CallOptions, Output, Password, TOKEN_FILE_BYTES_MAX, bare_token, ca_of, runs_inside_workload,
        with_token,
    },
    text::{escape, facts, quoted},
};

const NAME_BYTES_MAX: usize = 253;

/// The port of an address that has neither a port nor a scheme.
const DEFAULT_PORT: &str = "8641";

/// The longest wait for another server of the cluster.
const PROBE_PATIENCE: Duration = Duration::from_secs(2);

pub(crate) const HELP: &str = "\
If the cluster requires a token, the command gets it with --sso, --token, --token-file or CAPSTAN_ID_TOKEN,
else from a prompt or standard input. It stores the context in ~/.config/capstan/contexts.json, and makes it
the current one.";

#[derive(Debug, clap::Args)]
pub struct Login {
    /// A server, as host, host:port or https://host:port; or several, separated by commas
    #[arg(required_unless_present = "sso")]
    url: Option<String>,
    /// Sign in with a browser at this issuer; without a URL, to the current cluster
    #[arg(long, value_name = "ISSUER", display_order = 0)]
    sso: Option<String>,
    /// Port on 127.0.0.1 to which the browser returns
    #[arg(long, value_name = "PORT", default_value_t = 8639, requires = "sso", display_order = 0)]
    sso_port: u16,
    /// Fingerprint of the cluster's CA, as capstan cluster ca prints it [default: ask, unless the certificate
    /// is public]
    #[arg(long, value_name = "sha256:HASH", value_parser = fingerprint, display_order = 0)]
    ca_fingerprint: Option<KeyHash>,
    /// Name of the context [default: --context, else that of a context with this address, else the host]
    #[arg(long, display_order = 0)]
    name: Option<String>,
}

fn fingerprint(text: &str) -> Result<KeyHash, String> {
    text.trim().to_lowercase().parse().map_err(|_| "it is not sha256: and 64 hexadecimal digits".to_owned())
}

/// Logs in: decides which CA to trust, gets a token, checks both with the cluster, and stores them as a context.
pub(crate) async fn run(
    login: &Login,
    options: &CallOptions,
    store: &Store,
    console: &mut Console,
) -> Result<(), Failure> {
    if login.url.is_some() && options.sources.addresses == Some(ValueSource::CommandLine) {
        return Err(Failure::new(Exit::Usage, "the URL names the cluster, not --addr", "leave out --addr"));
    }
    let url = match &login.url {
        Some(url) => url.clone(),
        None => {
            let mut current = options.clone();
            current.select_context(store);
            current.client()?.addresses().join(",")
        }
    };
    let urls = urls(&url, login.ca_fingerprint.is_some())?;

    // Name the context.
    let stored = store.read()?;
    let same_cluster = stored.contexts.iter().filter(|(_, context)| context.url_of(&urls[0]).is_some());
    // The current context wins among them.
    let earlier_context = same_cluster.max_by_key(|(name, _)| stored.current.as_ref() == Some(*name));
    let has_context_flag = options.sources.context == Some(ValueSource::CommandLine);
    let context_flag = if has_context_flag { options.context.as_ref() } else { None };
    let name = match login.name.as_ref().or(context_flag).or(earlier_context.map(|(name, _)| name)) {
        Some(name) => validate_context_name(name)?,
        None if stored.contexts.contains_key(&name_of(&urls[0])) => {
            let message = format!("the context {} has other addresses", quoted(&name_of(&urls[0])));
            return Err(Failure::new(Exit::Usage, message, "choose a name with --name"));
        }
        None => name_of(&urls[0]),
    };

    let ca = match login.ca_fingerprint {
        Some(hash) => Some(Ca::Hash(hash.to_string())),
        None => options.given_ca()?,
    };
    let ca = match ca {
        Some(ca) => Some(ca),
        None => {
            let known_ca = earlier_context.and_then(|(_, context)| context.ca.as_deref()).map(ca_of);
            trust::choose_ca(&urls, known_ca, options, console).await?
        }
    };
    let anonymous = client(&urls, ca.clone(), options)?;
    trust::check(&anonymous, ca.as_ref()).await?;

    let token = match (&login.sso, options.given_id_token()) {
        (Some(issuer), _) => Some(sso::sign_in(&anonymous, issuer, login.sso_port, console).await?),
        (None, Some(id_token)) => Some(anonymous.exchange_id_token(id_token).await?.token),
        (None, None) => token(&anonymous, options, console).await?,
    };
    let client = match &token {
        Some(token) => with_token(anonymous, token)?,
        None => anonymous,
    };
    let auth_status = client.auth().await.map_err(|error| match error.status() {
        Some(401) => Failure::from(error).suggesting("ask an admin for a new token: capstan token create"),
        _ => error.into(),
    })?;
    let caller = auth_status.caller;

    let mut context = Context {
        addresses: urls,
        ca: ca.map(|ca| match ca {
            Ca::Hash(hash) => hash,
            Ca::Pem(pem) => String::from_utf8_lossy(&pem).into_owned(),
        }),
        token: token.map(Password),
        user: caller.token.is_some().then(|| caller.name.clone()),
        sso: login.sso.clone(),
    };
    if context.addresses.len() == 1 {
        add_other_servers(&mut context, &client, options).await;
    }
    store.update(|stored| {
        stored.contexts.insert(name.clone(), context.clone());
        // A job, task or instance shares the file with its user, and must not switch that user's cluster.
        if !runs_inside_workload() {
            stored.current = Some(name.clone());
        }
        Ok(())
    })?;
    print(&name, &context, &caller, options, console)?;
    context::note_overrides(options, console)
}

/// Converts addresses, separated by commas, to at least one URL, with the default port and scheme where they are
/// missing. Rejects plain HTTP to other machines, or together with a fingerprint.
fn urls(given: &str, has_fingerprint: bool) -> Result<Vec<String>, Failure> {
    let mut urls = Vec::new();
    for address in given.split(',').map(str::trim) {
        let is_bare = !address.contains("://");
        // Colons inside the brackets of an IPv6 address do not count.
        let has_port = address.rsplit(']').next().is_some_and(|end| end.contains(':'));
        let address = if has_port { address.to_owned() } else { format!("{address}:{DEFAULT_PORT}") };
        let needs_tls = has_fingerprint || !is_on_this_machine(&address);
        let is_secure = is_bare && needs_tls;
        let address = if is_secure { format!("https://{address}") } else { address };

        let options = ClientOptions { ca: Some(trust::empty_ca()), ..ClientOptions::default() };
        let client = Client::with_options(vec![address], options)
            .map_err(|error| Failure::from(error).suggesting("capstan login https://HOST:8641"))?;
        let url = client.addresses().concat();
        let lacks_certificate = has_fingerprint && url.starts_with("http://");
        if client.is_exposed() || lacks_certificate {
            let why = if has_fingerprint { "which has no certificate" } else { "which exposes your token" };
            let message = format!("{url} is plain HTTP, {why}");
            let next = format!("capstan login {}", quoted(&url.replacen("http", "https", 1)));
            return Err(Failure::new(Exit::Usage, message, next));
        }
        urls.push(url);
    }
    Ok(urls)
}

/// Derives the name of a context from a URL: its host, with its port if that is unusual or the host is [`LOCAL`].
/// Colons become hyphens, and the brackets of IPv6 are dropped.
fn name_of(url: &str) -> String {
    let address = url.split_once("://").map_or(url, |(_, address)| address);
    let name = match address.rsplit_once(':') {
        Some((host, DEFAULT_PORT | "443")) if host != LOCAL => host,
        _ => address,
    };
    name.replace(':', "-").replace(['[', ']'], "").trim_start_matches('-').to_owned()
}

/// Returns the name if it is valid for a context.
fn validate_context_name(name: &str) -> Result<String, Failure> {
    let is_word = name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-'));
    let problem = match name {
        LOCAL => "it stands for this machine".to_owned(),
        _ if is_word && name.len() <= NAME_BYTES_MAX => return Ok(name.to_owned()),
        _ => format!("use up to {NAME_BYTES_MAX} of A-Z a-z 0-9 . _ -, and begin with a letter or digit"),
    };
    let message = format!("a context cannot have the name {}: {problem}", quoted(name));
    Err(Failure::new(Exit::Usage, message, "choose another one with --name"))
}

/// A client without a token.
fn client(urls: &[String], ca: Option<Ca>, options: &CallOptions) -> Result<Client, Failure> {
    let options = ClientOptions { ca, ..options.fail_fast_options(options.timeout) };
    Ok(Client::with_options(urls.to_vec(), options)?)
}

/// Returns the token from the options, or else asks for it at the terminal or reads it from standard input. Returns
/// `None` if none was given and the cluster requires none.
async fn token(
    anonymous: &Client,
    options: &CallOptions,
    console: &mut Console,
) -> Result<Option<String>, Failure> {
    if let Some(token) = options.given_token()? {
        return Ok(Some(token));
    }
    match anonymous.auth().await {
        Ok(status) if !status.required => return Ok(None),
        Err(error) if error.status() != Some(401) => return Err(error.into()),
        _ => {}
    }
    let entered = if console.terminal.input {
        confirm::ask_hidden("token", console)?
    } else {
        let mut bytes = Vec::new();
        (&mut console.input).take(TOKEN_FILE_BYTES_MAX).read_to_end(&mut bytes)?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    };
    let reason = match entered.as_deref().map(bare_token) {
        Ok("") => "none was given",
        Ok(token) => return Ok(Some(token.to_owned())),
        Err(reason) => reason,
    };
    let next =
        "get one from capstan token create; give it at the prompt, on standard input or with --token-file";
    Err(Failure::new(Exit::Usage, format!("the cluster requires a token, and {reason}"), next))
}

/// Adds the other servers of the cluster, so that the context works while the first one is down. A caller who
/// may not read the status keeps that one.
async fn add_other_servers(context: &mut Context, client: &Client, options: &CallOptions) {
    let (Ok(status), Ok(certificates)) = (client.cluster_status().await, client.ca().await) else { return };
    let is_plain = context.addresses[0].starts_with("http://");
    // A node on this machine names the CA of the others.
    let local_node_ca = if is_plain { trust::fingerprint_in(&certificates).map(str::to_owned) } else { None };
    let ca = local_node_ca.or_else(|| context.ca.clone());
    // With the cluster's own CA, TLS proves at each call that a server is one of the cluster. Without it, a
    // server must show that now.
    let is_own_ca = ca.as_ref().is_some_and(|ca| certificates.contains(ca.trim()));
    let verified_url = async |address: &str| {
        let is_local = is_plain && is_on_this_machine(address);
        let url = format!("{}://{address}", if is_local { "http" } else { "https" });
        let trust = ClientOptions { ca: ca.as_deref().map(ca_of), ..options.one_attempt(PROBE_PATIENCE) };
        let other = Client::with_options(vec![url], trust).ok()?;
        let is_proved_by_tls = is_own_ca && !is_local;
        let belongs = is_proved_by_tls || other.ca().await.is_ok_and(|theirs| theirs == certificates);
        if belongs { Some(other.addresses().concat()) } else { None }
    };

    let others = status.nodes.iter().filter(|node| node.id != status.node_id);
    let verified_urls = join_all(others.map(|node| verified_url(&node.http))).await;
    for url in verified_urls.into_iter().flatten() {
        if url.starts_with("https://") {
            context.ca.clone_from(&ca);
        }
        if !context.addresses.contains(&url) {
            context.addresses.push(url);
        }
    }
}

fn print(
    name: &str,
    context: &Context,
    caller: &CallerStatus,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let Context { addresses, ca, user, .. } = context;
    if options.output == Output::Json {
        let roles = &caller.roles;
        let shown = json!({ "name": name, "addresses": addresses, "ca": ca, "user": user, "roles": roles });
        return Ok(console.json(&shown)?);
    }
    let you = match user {
        Some(user) => format!("{} ({})", escape::line(user), facts::or_dash(&caller.roles.join(", "))),
        None => "anonymous; the cluster requires no token".to_owned(),
    };
    Ok(console.line(facts::facts([
        ("CONTEXT", name.to_owned()),
        ("SERVERS", addresses.join(", ")),
        ("YOU", you),
    ]))?)
}

/// Returns the command with which a user on another machine logs in, with the fingerprint of the cluster's CA.
/// Returns `None` if a call fails, if the node has an operator's certificate, or if its address is on this machine.
pub(crate) async fn command_line(client: &Client) -> Option<String> {
    let status = client.cluster_status().await.ok()?;
    let node = status.nodes.iter().find(|node| node.id == status.node_id)?;
    let has_own_certificate = status.diagnosis.as_ref().is_some_and(|node| node.certificate.is_some());
    if has_own_certificate || is_on_this_machine(&node.http) {
        return None;
    }
    let certificates = client.ca().await.ok()?;
    let hash = fingerprint(trust::fingerprint_in(&certificates)?).ok()?;
    Some(format!("capstan login {} --ca-fingerprint {hash}", quoted(&format!("https://{}", node.http))))
}
