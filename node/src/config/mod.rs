//! The configuration of one node: from a file, the environment and the command line, checked as a whole.
//!
//! The command line wins over the environment, which wins over the file. Names that are not settings are
//! errors, and all errors are reported at once.
//!
//! * `settings`: every setting with its default and its meaning. `reference`: a page about them.
//! * `flags`: the command line. `environment`: empty and misspelt variables. `file`: the file; `place` and
//!   `parse_message`: the place and the text of its errors.
//! * `home`: `~` in paths. `log_level`: names of levels. `secret`: passwords; `secret_flags` hides them.
//! * `unreadable`: the message about a file that the node cannot read.
//! * `data_directory`: the directory alone, for commands that need no other setting.
//! * `start`: the way in which the node starts; `directory`: files in the data directory that decide it.
//!   `advertised`: the address at which others reach the node.
//! * `check`: the rules for settings. Every [`Config`] has passed it.
//! * [`worker_identity`]: the file of a worker. [`telemetry`]: the log and the metrics.

pub(crate) mod advertised;
mod check;
mod data_directory;
pub(crate) mod directory;
pub mod environment;
mod file;
mod flags;
pub mod home;
mod log_level;
mod parse_message;
mod place;
pub mod reference;
mod secret;
pub mod secret_flags;
mod settings;
mod start;
pub mod telemetry;
pub(crate) mod unreadable;
pub mod worker_identity;

use std::{collections::BTreeMap, net::SocketAddr, path::PathBuf};

use capstan_api::{Access, HostNames};
use capstan_model::{cluster::members::JoinToken, ids::NodeId};
use capstan_raft_store::timing::Timing;

use self::start::StartFlags;
pub use self::{
    data_directory::{DataDirectoryError, data_directory},
    file::FileError,
    flags::ServerArgs,
    secret::Secret,
    settings::{BackupSettings, CellSettings, LogFormat, LogSettings, Settings},
    start::{RestoreSource, Start},
};

/// The exit code of a program whose configuration is wrong (EX_CONFIG of sysexits.h).
pub const EXIT_CONFIG: u8 = 78;

/// The configuration file of the systemd units.
pub const UNITS_CONFIG: &str = "/etc/capstan/capstan.toml";

/// The most voters of one cluster.
pub const VOTERS_MAX: usize = capstan_model::cluster::settings::VOTERS_MAX as usize;

/// A checked configuration.
///
/// Values that depend on several settings, or on the machine, have fields of their own. Read all others from
/// `settings`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    pub settings: Settings,
    pub start: Start,
    pub data: PathBuf,
    /// `host:port` of members, for a node that finds none of those it knows.
    pub seeds: Vec<String>,
    /// The join token with which the node was started, even if it has joined before. With it, a node that was
    /// away for long finds members that it does not know.
    pub invitation: Option<JoinToken>,
    /// The host at which other machines reach this node. `None` for a node that joins and has no
    /// `peer.address`: it takes the address from which it reaches the cluster.
    pub host: Option<String>,
    pub http_listen: SocketAddr,
    /// Whether other machines can reach the HTTP API, so that the node serves only if authentication is
    /// required.
    pub http_needs_auth: bool,
    /// The names under which browsers may call the HTTP API while authentication is off.
    pub http_names: HostNames,
    /// The credentials that callers of `/v1` need.
    pub receptor: Access,
    pub peer_listen: SocketAddr,
    /// The configured voters, in order of their ids. They bootstrap a cluster together, and help to find it
    /// later. A node that joined a cluster is not among them.
    pub voters: Vec<Voter>,
    pub timing: Timing,
    pub slots: u32,
    pub worker_threads: usize,
    /// The host at which others reach instances on this node: an IP address, or a name for one. If it is
    /// `None`, the node uses the host with which it joins.
    pub cell_address: Option<String>,
    /// Mistakes that `capstan server --check` refuses. A node names them in its log and starts, since earlier
    /// versions did.
    pub doubts: Vec<String>,
}

/// A voting Raft member from the configuration, with its addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Voter {
    pub id: NodeId,
    /// `host:port` for the other nodes.
    pub peer: String,
    /// `host:port` of the HTTP API.
    pub http: String,
}

/// Why a node's configuration is invalid.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error(transparent)]
    File(#[from] FileError),
    /// One sentence for each problem.
    #[error("{}", listed(.0))]
    Wrong(Vec<String>),
}

fn listed(problems: &[String]) -> String {
    match problems {
        [only] => only.clone(),
        many => many.iter().map(|problem| format!("\n  - {problem}")).collect(),
    }
}

impl Config {
    /// The name that this machine wants: `node.name`, or its host name. It is empty if there is neither.
    pub fn name(&self) -> std::sync::Arc<str> {
        let host_name = || nix::unistd::gethostname().ok()?.into_string().ok();
        self.settings.node.name.clone().or_else(host_name).unwrap_or_default().into()
    }

    /// Reads the file that `args` names, adds the environment and the command line, and checks the result.
    ///
    /// # Errors
    /// All problems at once.
    pub fn load(args: ServerArgs) -> Result<Self, ConfigError> {
        let mut settings = match args.config {
            Some(path) => {
                let path =
                    home::expand(path).map_err(|problem| ConfigError::Wrong(vec![problem.to_string()]))?;
                Settings::read(&path)?
            }
            None => Settings::default(),
        };
        args.settings.overlay(&mut settings);

        let misspelt = environment::misspelt_variables();
        let join = args.join.map(|token| token.reveal().parse::<JoinToken>()).transpose();
        let join = join.map_err(|error| ConfigError::Wrong(vec![format!("--join: {error}")]))?;
        let restore = args.restore.map(|from| RestoreSource { from, until: args.until, backup: args.backup });
        let flags = StartFlags { insecure: args.insecure, found: args.found, join, restore };

        let mut config = match check::check(settings, &flags) {
            Ok(config) => config,
            Err(problems) => return Err(ConfigError::Wrong([misspelt, problems].concat())),
        };

        // Doubts fail only `--check`. A node that starts just logs them.
        config.doubts.extend(misspelt);
        if args.check && !config.doubts.is_empty() {
            return Err(ConfigError::Wrong(config.doubts));
        }
        Ok(config)
    }

    /// Checks settings. `insecure` allows addresses that other machines can reach.
    ///
    /// # Errors
    /// All problems at once.
    pub fn check(settings: Settings, insecure: bool) -> Result<Self, ConfigError> {
        check::check(settings, &StartFlags { insecure, ..StartFlags::default() }).map_err(ConfigError::Wrong)
    }

    /// This node; `None` before it has joined a cluster or restored one.
    pub fn node(&self) -> Option<NodeId> {
        self.start.node()
    }

    /// This node among the configured voters.
    pub fn me(&self) -> Option<&Voter> {
        self.voters.iter().find(|voter| Some(voter.id) == self.node())
    }

    /// The addresses at which this node dials the other configured voters.
    pub fn peers(&self) -> BTreeMap<NodeId, String> {
        let others = self.voters.iter().filter(|voter| Some(voter.id) != self.node());
        let mut peers: BTreeMap<_, _> = others.map(|voter| (voter.id, voter.peer.clone())).collect();
        peers.extend(self.dial_overrides());
        peers
    }

    /// The peers that this node dials at another address than theirs.
    pub fn dial_overrides(&self) -> BTreeMap<NodeId, String> {
        let dialled = self.settings.peer.dial.iter();
        dialled.filter_map(|(id, address)| Some((NodeId(id.parse().ok()?), address.clone()))).collect()
    }

    /// The nodes that bootstrap the cluster if it does not exist yet: this node alone, or the configured voters.
    /// Empty for every other node.
    pub fn founders(&self) -> Vec<NodeId> {
        match &self.start {
            Start::Found => self.node().into_iter().collect(),
            _ if self.me().is_some() => self.voters.iter().map(|voter| voter.id).collect(),
            _ => Vec::new(),
        }
    }

    /// Returns the `host:port` at which other nodes reach this one. A configured voter uses the address in its
    /// `[[voter]]` entry, unless `peer.address` is set. Any other node uses its own `host` with the peer port.
    pub fn peer_address(&self, host: &str) -> String {
        match self.me() {
            Some(me) if self.settings.peer.address.is_none() => me.peer.clone(),
            _ => advertised::with_port(host, self.peer_listen.port()),
        }
    }

    /// Returns the `host:port` that this node advertises for its HTTP API. `host` is the node's own host. Without
    /// `peer.address`, a configured voter advertises the address in its `[[voter]]` entry.
    pub fn http_address(&self, host: &str) -> String {
        let has_peer_address = self.settings.peer.address.is_some();
        let listen = self.http_listen;
        match self.me() {
            Some(me) if !has_peer_address => me.http.clone(),
            // Only callers on this machine reach it, and only at this address.
            _ if listen.ip().is_loopback() => listen.to_string(),
            _ if has_peer_address || listen.ip().is_unspecified() => {
                advertised::with_port(host, listen.port())
            }
            _ => listen.to_string(),
        }
    }
}
