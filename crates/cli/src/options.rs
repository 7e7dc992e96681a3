//! The options of every client command: nodes, credentials, time limit and output format.

mod output;
mod target;
#[cfg(test)]
mod tests;

use std::{
    convert::Infallible,
    error::Error,
    fs,
    io::{self, Read},
    path::{Path, PathBuf},
    str::FromStr,
    time::Duration,
};

use capstan_client::{Ca, Client, ClientOptions, is_on_this_machine};
use capstan_formats::text_file;
use clap::{
    ValueHint,
    builder::{OsStringValueParser, TypedValueParser},
};
use serde::{Deserialize, Serialize};

pub(crate) use self::output::Output;
use self::target::{Sources, Target};
use crate::failure::{Exit, Failure};

/// The nodes of `capstan dev`.
pub(crate) const DEFAULT_ADDRESSES: &str = "127.0.0.1:8641,127.0.0.1:8642,127.0.0.1:8643";

/// The token that a node leaves for the operators of its machine.
const ADMIN_TOKEN_FILE: &str = "/var/lib/capstan/admin-token";

/// The command reads at most this many bytes of a token file. A token is shorter, and a device may have no
/// end.
pub(crate) const TOKEN_FILE_BYTES_MAX: u64 = 4 * 1024;
/// The command reads at most this many bytes of a file with certificates.
const CA_FILE_BYTES_MAX: u64 = 1024 * 1024;

/// The longest wait for the certificate authority of a node on this machine.
const CA_PATIENCE: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, clap::Args)]
#[command(next_help_heading = "Global options")]
pub struct CallOptions {
    // This field must come first, because clap removes each value from the matches when it reads its field.
    #[command(flatten)]
    pub(crate) sources: Sources,
    /// Cluster to use, by the name that capstan login has stored [default: the current context]
    #[arg(long, global = true, env = "CAPSTAN_CONTEXT", value_name = "NAME")]
    pub context: Option<String>,
    #[arg(skip)]
    target: Target,
    /// Nodes to connect to, as host:port or https://host:port, separated by commas
    #[arg(
        long = "addr",
        global = true,
        env = "CAPSTAN_ADDR",
        value_name = "ADDR",
        value_delimiter = ',',
        default_value = DEFAULT_ADDRESSES
    )]
    pub addresses: Vec<String>,
    /// Certificate authority of the cluster, as sha256:HASH or a file; then host:port means HTTPS
    #[arg(long, global = true, env = "CAPSTAN_CA", value_name = "CA")]
    pub ca: Option<String>,
    /// The authority that a node on this machine has named. Other nodes that it names need it.
    #[arg(skip)]
    ca_of_this_machine: Option<Ca>,
    /// Timeout of one API call, including retries at other nodes
    #[arg(long, global = true, value_name = "DURATION", default_value = "10s", value_parser = humantime::parse_duration)]
    pub timeout: Duration,
    /// Token to send, as ID.SECRET; prefer the environment variable, because other users can see flags
    #[arg(long, global = true, env = "CAPSTAN_TOKEN", hide_env_values = true, value_name = "TOKEN")]
    pub token: Option<Password>,
    /// File that contains only the token [default: /var/lib/capstan/admin-token, for a node on this machine]
    #[arg(
        long,
        global = true,
        env = "CAPSTAN_TOKEN_FILE",
        value_name = "FILE",
        value_hint = ValueHint::FilePath,
        value_parser = OsStringValueParser::new().map(PathBuf::from)
    )]
    pub token_file: Option<PathBuf>,
    /// ID token of an issuer, which the command exchanges unless it is given a token
    #[arg(
        long,
        global = true,
        hide = true,
        env = "CAPSTAN_ID_TOKEN",
        hide_env_values = true,
        value_name = "JWT"
    )]
    id_token: Option<Password>,
    /// User name for /v1, if the nodes require one
    #[arg(long, global = true, hide = true, env = "CAPSTAN_RECEPTOR_USERNAME", value_name = "NAME")]
    pub receptor_username: Option<String>,
    /// Password for /v1; prefer the environment variable, because other users can see flags
    #[arg(
        long,
        global = true,
        hide = true,
        env = "CAPSTAN_RECEPTOR_PASSWORD",
        hide_env_values = true,
        value_name = "PASSWORD"
    )]
    pub receptor_password: Option<Password>,
    /// Format of the output
    #[arg(short, long, global = true, value_enum, default_value_t = Output::Table)]
    pub output: Output,
}

/// A password or token that `Debug` does not show.
#[derive(Clone, Serialize, Deserialize, derive_more::Debug)]
#[debug("<secret>")]
pub struct Password(pub(crate) String);

impl FromStr for Password {
    type Err = Infallible;

    fn from_str(text: &str) -> Result<Self, Infallible> {
        Ok(Self(text.to_owned()))
    }
}

impl CallOptions {
    /// A client of all the nodes.
    pub(crate) fn client(&self) -> Result<Client, Failure> {
        let default = ClientOptions::default();
        let options = ClientOptions {
            timeout: self.timeout,
            attempt_timeout: default.attempt_timeout.min(self.timeout),
            connect_patience: default.connect_patience.min(self.timeout),
            ca: self.trusted_ca()?,
            ..default
        };
        let client = Client::with_options(self.nodes(), options)?.waiting_for_slow_calls();
        let client = self.authenticated(client)?;
        match (&self.receptor_username, &self.receptor_password) {
            (Some(username), Some(password)) => Ok(client.with_credentials(username, &password.0)),
            (None, None) => Ok(client),
            _ => Err(Failure::new(
                Exit::Usage,
                "--receptor-username and --receptor-password go together",
                "give both, or CAPSTAN_RECEPTOR_USERNAME and CAPSTAN_RECEPTOR_PASSWORD",
            )),
        }
    }

    /// A client of all the nodes that gives up quickly.
    pub(crate) fn fail_fast_client(&self, time_max: Duration) -> Result<Client, Failure> {
        let options = ClientOptions { ca: self.trusted_ca()?, ..self.fail_fast_options(time_max) };
        self.authenticated(Client::with_options(self.nodes(), options)?)
    }

    /// Returns client options that do not wait for nodes to start. An attempt gets half of the time, so a node that
    /// hangs leaves time for the next.
    pub(crate) fn fail_fast_options(&self, time_max: Duration) -> ClientOptions {
        let once = self.one_attempt(time_max);
        ClientOptions { attempt_timeout: once.timeout / 2, ..once }
    }

    /// The nodes to call.
    pub(crate) fn nodes(&self) -> Vec<String> {
        let given = self.given_addresses();
        match self.selected_context() {
            Some(context) if given.is_empty() => context.addresses.clone(),
            Some(context) => given.iter().filter_map(|address| context.url_of(address)).cloned().collect(),
            None if given.is_empty() => DEFAULT_ADDRESSES.split(',').map(str::to_owned).collect(),
            None => given,
        }
    }

    /// Creates a client that calls only the node at `address`, and does not retry. The address comes from the user or
    /// from another node.
    pub(crate) fn single_node_client(&self, address: &str) -> Result<Client, Failure> {
        let options = ClientOptions {
            ca: self.trusted_ca()?.or_else(|| self.ca_of_this_machine.clone()),
            ..self.one_attempt(Duration::from_secs(2))
        };
        let address = self
            .selected_context()
            .and_then(|context| context.url_of(address))
            .map_or(address, String::as_str);
        // Nodes name each other as host:port, and all nodes of a cluster serve HTTPS if one does.
        let is_bare = !address.contains("://");
        let address =
            if is_bare && self.uses_https() { format!("https://{address}") } else { address.to_owned() };
        self.authenticated(Client::with_options(vec![address], options)?)
    }

    /// A client of one node that trusts the authorities of this machine, as a browser does. It makes one
    /// attempt.
    pub(crate) fn client_like_a_browser(&self, address: &str) -> Result<Client, Failure> {
        let options = self.one_attempt(Duration::from_secs(2));
        self.authenticated(Client::with_options(vec![address.to_owned()], options)?)
    }

    /// Returns these options with the cluster's CA, which it fetches from a node on this machine if no CA is
    /// configured. A command that also calls the other nodes needs the CA, because they may require HTTPS even though
    /// local nodes do not.
    pub(crate) async fn with_local_node_ca(&self) -> Self {
        let mut options = self.clone();
        if matches!(self.trusted_ca(), Ok(None))
            && !self.uses_https()
            && let Ok(client) = Client::with_options(self.nodes(), self.one_attempt(CA_PATIENCE))
            && !client.is_exposed()
        {
            // This call fails at nodes before version 2, which have no CA and serve plain HTTP.
            let pem = client.ca().await;
            options.ca_of_this_machine = pem.ok().map(|pem| Ca::Pem(pem.into_bytes()));
        }
        options
    }

    fn uses_https(&self) -> bool {
        self.nodes().iter().any(|node| node.trim().starts_with("https://"))
    }

    pub(crate) fn one_attempt(&self, time_max: Duration) -> ClientOptions {
        let timeout = self.timeout.min(time_max);
        ClientOptions {
            timeout,
            attempt_timeout: timeout,
            connect_patience: Duration::ZERO,
            ..ClientOptions::default()
        }
    }

    /// Returns the certificate authority that the user has given, else that of the context. Fails if the context
    /// cannot be used, so that no client is made for it.
    fn trusted_ca(&self) -> Result<Option<Ca>, Failure> {
        if let Target::Unusable(message) = &self.target {
            return Err(Failure::Message(message.clone()));
        }
        Ok(self.given_ca()?.or_else(|| self.selected_context()?.ca.as_deref().map(ca_of)))
    }

    /// The certificate authority from the command line or the environment.
    pub(crate) fn given_ca(&self) -> Result<Option<Ca>, Failure> {
        // An empty variable counts as not set.
        let Some(given) = self.ca.as_deref().map(str::trim).filter(|given| !given.is_empty()) else {
            return Ok(None);
        };
        if given.starts_with("sha256:") {
            return Ok(Some(Ca::Hash(given.to_owned())));
        }
        let read = read_at_most(Path::new(given), CA_FILE_BYTES_MAX);
        read.map(|pem| Some(Ca::Pem(pem))).map_err(|error| {
            Failure::new(
                Exit::Usage,
                format!("cannot read {given}: {error}"),
                "give --ca the file or the hash that capstan cluster ca prints",
            )
        })
    }

    /// The token from the command line or the environment, else from the file that they name.
    pub(crate) fn given_token(&self) -> Result<Option<String>, Failure> {
        // An empty variable counts as not set.
        let file = self.token_file.as_ref().filter(|path| !path.as_os_str().is_empty());
        let given = self.token.as_ref().map(|token| token.0.as_str()).filter(|token| !token.is_empty());
        if let Some(token) = given {
            return Ok(Some(bare_token(token).to_owned()));
        }
        let Some(path) = file else { return Ok(None) };
        let token = read_token(path).map_err(|error| {
            let message = format!("cannot read {}: {error}", path.display());
            Failure::new(Exit::Usage, message, "name a file that holds a token, or use --token")
        })?;
        Ok(Some(bare_token(&token).to_owned()))
    }

    /// The ID token from the command line or the environment, unless they also give a token.
    pub(crate) fn given_id_token(&self) -> Option<&str> {
        let given = self.id_token.as_ref().map(|token| token.0.trim());
        given.filter(|token| !token.is_empty() && matches!(self.given_token(), Ok(None)))
    }

    /// Adds a token to the client: the one that the user gave, else that of the context, else the admin token of this
    /// machine. The token of a context goes only to the addresses of that context.
    fn authenticated(&self, client: Client) -> Result<Client, Failure> {
        if let Some(token) = self.given_token()? {
            return with_token(client, &token);
        }
        if let Some(context) = self.selected_context()
            && let Some(token) = &context.token
        {
            let calls_only_context = client.addresses().iter().all(|url| context.addresses.contains(url));
            return if calls_only_context { with_token(client, &token.0) } else { Ok(client) };
        }
        // Jobs, tasks and instances never become admin without asking; `--token-file` still works.
        let token = if runs_inside_workload() {
            None
        } else {
            self.admin_token(&client, Path::new(ADMIN_TOKEN_FILE))
        };
        let authenticated = token.and_then(|token| client.clone().with_token(token.trim()).ok());
        Ok(authenticated.unwrap_or(client))
    }

    /// The token in the file, if this user may read it. The user did not choose this token, so only the
    /// cluster of this machine gets it: nodes on this machine, and over HTTPS the others that they name.
    fn admin_token(&self, client: &Client, file: &Path) -> Option<String> {
        let is_own_cluster = self.nodes().iter().all(|node| is_on_this_machine(node));
        if is_own_cluster && !client.is_exposed() { read_token(file).ok() } else { None }
    }
}

/// Whether this process belongs to a job, a task or an instance.
pub(crate) fn runs_inside_workload() -> bool {
    std::env::var_os("CAPSTAN_NODE_DIR").is_some()
}

pub(crate) fn with_token(client: Client, token: &str) -> Result<Client, Failure> {
    client.with_token(token).map_err(|error| {
        Failure::new(Exit::Usage, error.to_string(), "give the token as capstan token create printed it")
    })
}

/// The certificate authority that a context has stored.
pub(crate) fn ca_of(stored: &str) -> Ca {
    if stored.starts_with("sha256:") { Ca::Hash(stored.to_owned()) } else { Ca::Pem(stored.into()) }
}

/// Extracts the token from a pasted string. That may be the output of `capstan token create`, a line of an environment
/// file such as `CAPSTAN_TOKEN="ID.SECRET"`, or a `Bearer` header value.
pub(crate) fn bare_token(text: &str) -> &str {
    let text = text.lines().find_map(|line| line.strip_prefix("TOKEN ")).unwrap_or(text);
    let value = text.rsplit_once('=').map_or(text, |(_, value)| value).trim().trim_matches(['"', '\'']);
    value.strip_prefix("Bearer ").unwrap_or(value)
}

/// Reads a token from a file in any encoding.
fn read_token(path: &Path) -> Result<String, Box<dyn Error>> {
    Ok(text_file::decode(&read_at_most(path, TOKEN_FILE_BYTES_MAX)?)?)
}

fn read_at_most(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    fs::File::open(path)?.take(bytes_max).read_to_end(&mut bytes)?;
    Ok(bytes)
}
