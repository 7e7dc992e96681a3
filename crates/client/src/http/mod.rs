//! The typed HTTP client. It chooses a node for each call, repeats calls where that is safe, and says in each
//! error whether the call may have taken effect.

mod address;
mod artifacts;
mod auth;
mod backup;
mod backups;
mod call;
mod certificates;
mod cluster;
mod compose;
mod connect;
mod endpoints;
mod error;
mod exec;
mod export;
mod images;
mod job_output;
mod lines;
mod lrp_output;
mod machines;
mod members;
mod opened;
mod overview;
mod pipelines;
mod poller;
mod projects;
mod receptor;
mod releases;
mod requests;
mod settings;
mod specs;
mod stop_wait;
mod tls;
mod transport;
mod updates;
mod variables;
mod volumes;

use std::{fmt, sync::Arc, time::Duration};

use address::AddressBook;
pub use address::{AddressError, is_on_this_machine};
pub use artifacts::ArtifactStream;
pub use auth::AuditQuery;
pub use backup::BackupStream;
use base64::{Engine, prelude::BASE64_STANDARD};
pub use cluster::Ready;
pub use connect::{Connection, presented_certificate};
pub use endpoints::EndpointQuery;
pub use error::{CallError, Tried};
pub use export::ExportStream;
use http::HeaderValue;
pub use images::PushError;
pub use job_output::{JobOutputQuery, JobOutputStream};
pub use lrp_output::{LrpOutputQuery, LrpOutputStream};
pub use machines::MachineQuery;
pub use overview::EventQuery;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
pub use poller::Poller;
#[cfg(feature = "fuzzing")]
pub use receptor::fuzzing;
pub use receptor::{EventStream, LogQuery, LogStream, Notice, Stream};
pub use requests::RequestPage;
use rustls::ClientConfig;
pub use stop_wait::{StopOutcome, StopSubject, StopWait};
pub use tls::Ca;
pub use transport::{Transport, TransportBody, TransportError};
pub use variables::{Precondition, Variable, VariableQuery, Written};

/// Calls the nodes of one cluster over HTTP.
///
/// Any node serves any call. A call goes first to the node that responded last, and then to the others if that
/// one cannot be reached or returns 503. Clones share connections and the choice of the first node.
#[derive(Clone)]
pub struct Client {
    nodes: Arc<AddressBook>,
    http: reqwest::Client,
    tls: Arc<ClientConfig>,
    options: ClientOptions,
    /// The header `Authorization` of calls under `/v1`; `None` to use the token.
    credentials: Option<HeaderValue>,
    /// The header `Authorization` of all other calls.
    token: Option<HeaderValue>,
    project: Option<String>,
    /// See [`Client::waiting_for_slow_calls`].
    waits_for_slow_calls: bool,
    /// Replaces the network.
    transport: Option<Arc<dyn Transport>>,
}

/// The time limits of a [`Client`], its trust, and whether its writes are safe to repeat.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientOptions {
    /// The longest time of a call with all its attempts.
    pub timeout: Duration,
    /// The longest time of one attempt at one node. A node responds to a write with 504 after 4 s, so this limit
    /// is longer.
    pub attempt_timeout: Duration,
    /// The longest time of a call while no node accepts a connection. It covers the restart of a node.
    pub connect_patience: Duration,
    /// Whether writes have an `Idempotency-Key`, so that the client can repeat them after a lost response. The
    /// cluster remembers at most 100,000 keys for 24 hours. A program that starts many more requests should
    /// turn keys off, and handle [`CallError::UnknownOutcome`] instead.
    pub idempotency_keys: bool,
    /// The authority that signs the certificates of the nodes. Without it, the client trusts the authorities
    /// of this machine.
    pub ca: Option<Ca>,
}

impl Default for ClientOptions {
    fn default() -> Self {
        Self {
            timeout: Duration::from_secs(10),
            attempt_timeout: Duration::from_secs(5),
            connect_patience: Duration::from_secs(1),
            idempotency_keys: true,
            ca: None,
        }
    }
}

/// The freshness of a read.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Consistency {
    /// As in the setting `read_consistency`, which is linearizable by default.
    #[default]
    Default,
    /// The response shows every write that was acknowledged before the read.
    Linearizable,
    /// The called node responds from its own state, which may be old.
    Stale,
}

/// Options of a read.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ReadOptions {
    /// The freshness of the response.
    pub consistency: Consistency,
    /// The log index that the node must have applied before it responds, such as that of an earlier write.
    pub at_least: Option<u64>,
}

impl Client {
    /// Makes a client of the nodes at `addresses`, with the default options.
    ///
    /// An address is `host:port`, `http://host:port` or `https://host:port`. The client connects at the first
    /// call.
    pub fn new(addresses: Vec<String>) -> Result<Self, AddressError> {
        Self::with_options(addresses, ClientOptions::default())
    }

    /// Makes a client of the nodes at `addresses`; see [`Client::new`]. With [`ClientOptions::ca`],
    /// `host:port` means HTTPS unless the host is this machine.
    pub fn with_options(addresses: Vec<String>, options: ClientOptions) -> Result<Self, AddressError> {
        let nodes = AddressBook::parse(&addresses, options.ca.is_some())?;
        let tls = tls::config(options.ca.as_ref(), nodes.has_https())
            .map_err(|reason| AddressError::Authority { reason })?;
        let http = reqwest::Client::builder()
            .tls_backend_preconfigured(tls.clone())
            // A proxy from the environment would hide the node that responded, and cannot reach loopback.
            .no_proxy()
            .redirect(reqwest::redirect::Policy::none())
            .connect_timeout(Duration::from_secs(1).min(options.attempt_timeout))
            .user_agent(concat!("capstan/", env!("CARGO_PKG_VERSION")))
            .build()
            .expect("a client without proxies builds from constants");
        let nodes = Arc::new(nodes);
        let tls = Arc::new(tls);
        Ok(Self {
            nodes,
            http,
            tls,
            options,
            credentials: None,
            token: None,
            project: None,
            waits_for_slow_calls: false,
            transport: None,
        })
    }

    /// Makes a client of the one node behind a transport.
    pub fn over(transport: Arc<dyn Transport>) -> Self {
        Self::new(vec!["localhost:80".to_owned()]).expect("the address is valid").with_transport(transport)
    }

    /// Sends all calls through a transport instead of the network.
    pub fn with_transport(mut self, transport: Arc<dyn Transport>) -> Self {
        self.transport = Some(transport);
        self
    }

    /// Lets an attempt outlast [`ClientOptions::attempt_timeout`] for as long as its node says that it is ready. So a
    /// slow call gets all of [`ClientOptions::timeout`], and a node that hangs is left as soon as before.
    pub fn waiting_for_slow_calls(mut self) -> Self {
        self.waits_for_slow_calls = true;
        self
    }

    /// Adds the user name and password from the nodes' configuration to calls under `/v1`. Other calls do not
    /// accept them.
    pub fn with_credentials(mut self, username: &str, password: &str) -> Self {
        let encoded = BASE64_STANDARD.encode(format!("{username}:{password}"));
        self.credentials = Some(sensitive(format!("Basic {encoded}")).expect("base64 is legal in a header"));
        self
    }

    /// Adds a token to all calls that have no user name and password.
    ///
    /// # Errors
    /// [`InvalidToken`] if the id or the secret is missing, or has characters that are not legal in a header.
    pub fn with_token(mut self, token: &str) -> Result<Self, InvalidToken> {
        let has_both = token.split_once('.').is_some_and(|(id, secret)| !id.is_empty() && !secret.is_empty());
        if !has_both {
            return Err(InvalidToken);
        }
        let header = sensitive(format!("Bearer {token}"));
        self.token = Some(header.ok_or(InvalidToken)?);
        Ok(self)
    }

    /// Narrows the roles of all calls to a project. Calls about specs, and runs of files, then concern that project.
    /// Nodes before 0.4.0 ignore this, so check first that the project exists.
    pub fn for_project(mut self, project: &str) -> Self {
        self.project = Some(project.to_owned());
        self
    }

    /// The nodes' addresses as URLs, in the order given.
    pub fn addresses(&self) -> Vec<String> {
        self.nodes.all()
    }

    /// Whether others on the network can read calls to one of the nodes.
    pub fn is_exposed(&self) -> bool {
        self.nodes.is_exposed()
    }
}

/// The text is not a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the token is malformed: it must be ID.SECRET, as shown when it was created")]
pub struct InvalidToken;

/// A header value that debug output hides. `None` if the text is not legal in a header.
fn sensitive(text: String) -> Option<HeaderValue> {
    let mut value = HeaderValue::try_from(text).ok()?;
    value.set_sensitive(true);
    Some(value)
}

/// Encodes a name as one segment of a path. Refuses an empty name, `.` and `..`, which would lead to another
/// resource.
fn segment(name: &str) -> Result<String, CallError> {
    /// All characters except the unreserved ones of RFC 3986.
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    match name {
        "" | "." | ".." => Err(CallError::InvalidName { name: name.to_owned() }),
        _ => Ok(utf8_percent_encode(name, ESCAPED).to_string()),
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("nodes", &self.addresses()).field("options", &self.options).finish()
    }
}
