//! Every setting of a node, defined once.
//!
//! A field is a setting. Its comment is the meaning, and its attributes are the name (`id`), the unit
//! (`value_name`) and the default. The name `http.listen` gives the key in the file, the flag `--http-listen`
//! and the variable `CAPSTAN_HTTP_LISTEN`. If the default depends on the machine or on other settings, the
//! comment has it, and the field is an `Option`. [`Settings::numbers`] has the lower bounds of numbers.
//!
//! `--help` and `docs/reference/settings.md` are made from these definitions. Code reads `Config::settings`.

use std::{
    collections::BTreeMap, fmt::Display, net::SocketAddr, ops::RangeInclusive, path::PathBuf, str::FromStr,
};

use bytesize::ByteSize;
use capstan_raft_store::timing::Timing;
use clap::{Arg, ArgAction::Set, Args, Command};
use humantime::Duration;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};
use serde_json::Value;

use super::secret::Secret;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, Args)]
#[serde(deny_unknown_fields, default)]
pub struct Settings {
    #[command(flatten)]
    pub node: NodeSettings,
    #[command(flatten)]
    pub http: HttpSettings,
    #[command(flatten)]
    pub receptor: ReceptorSettings,
    #[command(flatten)]
    pub peer: PeerSettings,
    /// A voter of the cluster, once for each; flags replace the whole list of the file
    #[arg(id = "voter", long, value_name = "ID=PEER,HTTP", value_delimiter = ';')]
    pub voter: Vec<VoterSettings>,
    #[command(flatten)]
    pub jobs: JobsSettings,
    #[command(flatten)]
    pub work: WorkSettings,
    #[command(flatten)]
    pub specs: SpecsSettings,
    #[command(flatten)]
    pub backup: BackupSettings,
    #[command(flatten)]
    pub log: LogSettings,
    #[command(flatten)]
    pub telemetry: TelemetrySettings,
    #[command(flatten)]
    pub cell: CellSettings,
    #[command(flatten)]
    pub endpoints: EndpointsSettings,
    #[command(flatten)]
    pub timing: TimingSettings,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Args)]
#[serde(deny_unknown_fields, default)]
pub struct NodeSettings {
    /// Id of this node among the voters [default: that of its data directory]
    #[arg(id = "node.id", long, value_name = "ID")]
    pub id: Option<u64>,
    /// Name with which this machine joins; `capstan node label --name` changes it later [default: the host name]
    #[arg(id = "node.name", long, value_name = "NAME")]
    pub name: Option<String>,
    /// Directory for the Raft log, the state and the keys; required
    #[arg(id = "node.data", long, visible_alias = "data", value_name = "DIR")]
    pub data: Option<PathBuf>,
    /// Threads of the runtime [default: one for each core]
    #[arg(id = "node.worker_threads", long, value_name = "N")]
    pub worker_threads: Option<usize>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Args)]
#[serde(deny_unknown_fields, default)]
pub struct HttpSettings {
    /// Address of the HTTP API [default: the http address of this voter, or port 8641 on all addresses]
    #[arg(id = "http.listen", long, value_name = "IP:PORT")]
    pub listen: Option<SocketAddr>,
    /// More names of this node: for its certificate, and for browsers while authentication is off
    #[arg(id = "http.names", long, value_name = "NAME", value_delimiter = ',')]
    pub names: Vec<String>,
    /// PEM file with your own certificate for callers, and its chain [default: signed by the cluster]
    #[arg(id = "http.certificate", long, value_name = "FILE")]
    pub certificate: Option<PathBuf>,
    /// PEM file with the private key of http.certificate
    #[arg(id = "http.key", long, value_name = "FILE")]
    pub key: Option<PathBuf>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Args)]
#[serde(deny_unknown_fields, default)]
pub struct ReceptorSettings {
    /// User name that callers of /v1 must send [default: none needed]
    #[arg(id = "receptor.username", long, value_name = "NAME")]
    pub username: Option<String>,
    /// Password that callers of /v1 must send; other users can see flags
    #[arg(id = "receptor.password", long, hide_env_values = true, value_name = "PASSWORD")]
    #[serde(skip_serializing)]
    pub password: Option<Secret>,
    /// Allow web pages of other origins to call /v1
    #[arg(id = "receptor.cors", long, value_name = "BOOL", action = Set, default_value_t = false)]
    pub cors: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Args)]
#[serde(deny_unknown_fields, default)]
pub struct PeerSettings {
    /// Address for the other nodes [default: the peer address of this voter, or port 8741 on all addresses]
    #[arg(id = "peer.listen", long, value_name = "IP:PORT")]
    pub listen: Option<SocketAddr>,
    /// Host at which other machines reach this node [default: the only address of this machine]
    #[arg(id = "peer.address", long, visible_alias = "address", value_name = "HOST")]
    pub address: Option<String>,
    /// Addresses of other nodes, for a node that finds none of those it knows
    #[arg(
        id = "peer.members",
        long,
        visible_alias = "peers",
        value_name = "HOST:PORT",
        value_delimiter = ','
    )]
    pub members: Vec<String>,
    /// Secret that all voters share until the cluster knows their keys; other users can see flags
    #[arg(id = "peer.secret", long, hide_env_values = true, value_name = "SECRET")]
    #[serde(skip_serializing)]
    pub secret: Option<Secret>,
    // By node id, as the file has it. Flags add to it: see `dial_flags`.
    #[arg(skip)]
    pub dial: BTreeMap<String, String>,
    /// Address at which this node dials a peer [default: the peer address of that voter]
    #[arg(id = "peer.dial", long, value_name = "ID=HOST:PORT", value_delimiter = ',', value_parser = dial_flag)]
    #[serde(skip)]
    pub(super) dial_flags: Vec<(String, String)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Args)]
#[serde(deny_unknown_fields, default)]
pub struct JobsSettings {
    /// Jobs that run at the same time; others wait [default: 16 for each core]
    #[arg(id = "jobs.slots", long, value_name = "N")]
    pub slots: Option<u32>,
    /// Size of all caches of steps above which the node deletes the least recently used
    #[arg(id = "jobs.caches_max", long, value_name = "SIZE", default_value_t = ByteSize::gib(10))]
    pub caches_max: ByteSize,
    /// Directory of job plugins: each executable is a job type with its name
    #[arg(id = "jobs.directory", long, visible_alias = "jobs", value_name = "DIR")]
    pub directory: Option<PathBuf>,
    /// Size of the output of all tries above which the machine deletes the oldest
    #[arg(id = "jobs.logs_max", long, value_name = "SIZE", default_value_t = ByteSize::gib(5))]
    pub logs_max: ByteSize,
    /// Token that lrp/... jobs send to the API; other users can see flags [default: the node makes one]
    #[arg(id = "jobs.token", long, hide_env_values = true, value_name = "TOKEN")]
    #[serde(skip_serializing)]
    pub token: Option<Secret>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Args)]
#[serde(deny_unknown_fields, default)]
pub struct WorkSettings {
    /// Run jobs, tasks and instances as another user [default: on a new node that can; after capstan isolate]
    #[arg(id = "work.isolate", long, value_name = "BOOL")]
    pub isolate: Option<bool>,
    /// User of isolated work [default: capstan-work, or nobody if there is no such user]
    #[arg(id = "work.user", long, value_name = "NAME")]
    pub user: Option<String>,
    /// Directory for the files of isolated work; one for each node [default: node.data with -work appended]
    #[arg(id = "work.directory", long, value_name = "DIR")]
    pub directory: Option<PathBuf>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Args)]
#[serde(deny_unknown_fields, default)]
pub struct SpecsSettings {
    /// Directory with the first request specs of a new cluster; push later ones
    #[arg(id = "specs.directory", long, visible_alias = "specs", value_name = "DIR")]
    pub directory: Option<PathBuf>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Args)]
#[serde(deny_unknown_fields, default)]
pub struct BackupSettings {
    /// Directory for backups of the whole cluster that this node makes [default: it makes none]
    #[arg(id = "backup.directory", long, value_name = "DIR")]
    pub directory: Option<PathBuf>,
    /// Interval of backups
    #[arg(id = "backup.every", long, value_name = "DURATION", default_value = "1h")]
    #[serde(deserialize_with = "text", serialize_with = "as_text")]
    pub every: Duration,
    /// Newest backups to keep; the node deletes its older ones
    #[arg(id = "backup.keep", long, value_name = "N", default_value_t = 48)]
    pub keep: u32,
    /// Also write each change to the directory, so that any moment between two backups can be restored
    #[arg(id = "backup.log", long, value_name = "BOOL", action = Set, default_value_t = false)]
    pub log: bool,
    /// Put the keys of secrets into the backups; without them, all secrets must be put again after a restore
    #[arg(id = "backup.keys", long, value_name = "BOOL", action = Set, default_value_t = true)]
    pub keys: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Args)]
#[serde(deny_unknown_fields, default)]
pub struct LogSettings {
    /// Format of the log
    #[arg(id = "log.format", long, value_name = "LOG_FORMAT", value_enum, default_value_t)]
    pub format: LogFormat,
    /// Level of the log, also by module: warn,capstan_node=debug
    #[arg(id = "log.level", long, value_name = "FILTER", default_value = "info")]
    pub level: String,
    /// Colour text in the log [default: if standard error is a terminal]
    #[arg(id = "log.color", long, value_name = "BOOL")]
    pub color: Option<bool>,
    /// Log a line for each HTTP request
    #[arg(id = "log.access", long, value_name = "BOOL", action = Set, default_value_t = false)]
    pub access: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Args)]
#[serde(deny_unknown_fields, default)]
pub struct TelemetrySettings {
    /// Collector that gets a trace of each finished request, over OTLP and HTTP [default: none]
    #[arg(id = "telemetry.otlp", long, value_name = "URL")]
    pub otlp: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Args)]
#[command(next_help_heading = "Long-running processes and tasks")]
#[serde(deny_unknown_fields, default)]
pub struct CellSettings {
    /// Run instances and tasks on this node
    #[arg(id = "cell.enabled", long, value_name = "BOOL", action = Set, default_value_t = true)]
    pub enabled: bool,
    /// Zone of this machine; instances of an LRP are spread over zones
    #[arg(id = "cell.zone", long, value_name = "NAME", default_value = "default")]
    pub zone: String,
    /// Host at which callers reach instances [default: the host of the HTTP API]
    #[arg(id = "cell.address", long, value_name = "HOST")]
    pub address: Option<String>,
    /// Memory for all instances and tasks together [default: all memory of the machine]
    #[arg(id = "cell.memory_mb", long, value_name = "MIB")]
    pub memory_mb: Option<u32>,
    /// Disk for all instances and tasks together [default: the file system of the data]
    #[arg(id = "cell.disk_mb", long, value_name = "MIB")]
    pub disk_mb: Option<u32>,
    /// Instances and tasks that run at the same time
    #[arg(id = "cell.containers", long, value_name = "N", default_value_t = 256)]
    pub containers: u32,
    /// Root file systems that instances may name, as preloaded:NAME
    #[arg(id = "cell.rootfs", long, value_name = "NAME", value_delimiter = ',', default_value = "host")]
    pub rootfs: Vec<String>,
    /// Host ports for instances; nothing else may use them
    #[arg(id = "cell.ports", long, value_name = "FIRST-LAST")]
    #[arg(value_parser = port_range, default_value = "61001-65535")]
    #[serde(deserialize_with = "port_range_in_file")]
    pub ports: RangeInclusive<u16>,
    /// Allow instances and tasks to run as root
    #[arg(id = "cell.allow_root", long, value_name = "BOOL", action = Set, default_value_t = false)]
    pub allow_root: bool,
    /// Give each instance and task its own network, which needs root
    #[arg(id = "cell.netns", long, value_name = "BOOL", action = Set, default_value_t = false)]
    pub netns: bool,
    /// Directory for volumes alone; the work user becomes its owner [default: node.data with -volumes appended]
    #[arg(id = "cell.volumes", long, value_name = "DIR")]
    pub volumes: Option<PathBuf>,
    /// Paths of this machine that manifests may mount, with everything below them
    #[arg(id = "cell.folders", long, value_name = "PATH", value_delimiter = ',')]
    #[arg(default_value = "/etc/localtime,/etc/timezone,/usr/share/zoneinfo")]
    pub folders: Vec<PathBuf>,
    /// Devices of this machine that containers may use
    #[arg(id = "cell.devices", long, value_name = "PATH", value_delimiter = ',')]
    pub devices: Vec<PathBuf>,
    /// Run container images, which needs the package capstan-containers
    #[arg(id = "cell.images", long, value_name = "BOOL", action = Set, default_value_t = false)]
    pub images: bool,
    /// Size of all images above which the node deletes the least recently used layers
    #[arg(id = "cell.images_max", long, value_name = "SIZE", default_value_t = ByteSize::gib(20))]
    pub images_max: ByteSize,
    /// Registries that use plain HTTP or have no valid certificate; those on loopback always may
    #[arg(id = "cell.insecure_registries", long, value_name = "HOST:PORT", value_delimiter = ',')]
    pub insecure_registries: Vec<String>,
    /// Logins for registries, as skopeo login --authfile writes them; the work user must be able to read it
    #[arg(id = "cell.auth_file", long, value_name = "FILE")]
    pub auth_file: Option<PathBuf>,
    /// Allow containers to call link-local addresses, such as the metadata service of a cloud
    #[arg(id = "cell.link_local", long, value_name = "BOOL", action = Set, default_value_t = false)]
    pub link_local: bool,
    /// Let slirp4netns carry the outgoing calls of new containers, as before 0.6; the node then takes no work with egress rules
    #[arg(id = "cell.slirp4netns", long, value_name = "BOOL", action = Set, default_value_t = false)]
    pub slirp4netns: bool,
    /// Private addresses for containers [default: 172.17.0.0/16, or another range if the machine has a route there]
    #[arg(id = "cell.container_range", long, value_name = "CIDR")]
    pub container_range: Option<capstan_container::AddressRange>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Args)]
#[command(next_help_heading = "Long-running processes and tasks")]
#[serde(deny_unknown_fields, default)]
pub struct EndpointsSettings {
    /// Address for DNS queries about healthy instances, over UDP and TCP [default: 127.0.0.1:8653]
    #[arg(id = "endpoints.dns", long, value_name = "IP:PORT")]
    pub dns: Option<SocketAddr>,
}

/// The timing settings. The defaults are those of [`Timing`], which also has the rules between the periods.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Args)]
#[command(next_help_heading = "Periods")]
#[serde(deny_unknown_fields, default)]
pub struct TimingSettings {
    /// Interval of the leader's Raft heartbeats
    #[arg(id = "timing.raft_heartbeat", long, value_name = "DURATION")]
    #[arg(default_value_t = Timing::default().raft_heartbeat.into())]
    #[serde(deserialize_with = "text", serialize_with = "as_text")]
    pub raft_heartbeat: Duration,
    /// Shortest random wait of a follower before an election
    #[arg(id = "timing.election_min", long, value_name = "DURATION")]
    #[arg(default_value_t = Timing::default().election_min.into())]
    #[serde(deserialize_with = "text", serialize_with = "as_text")]
    pub election_min: Duration,
    /// Longest random wait of a follower, and the leader's own lease
    #[arg(id = "timing.election_max", long, value_name = "DURATION")]
    #[arg(default_value_t = Timing::default().election_max.into())]
    #[serde(deserialize_with = "text", serialize_with = "as_text")]
    pub election_max: Duration,
    /// Interval at which a node reports to the leader
    #[arg(id = "timing.node_heartbeat", long, value_name = "DURATION")]
    #[arg(default_value_t = Timing::default().node_heartbeat.into())]
    #[serde(deserialize_with = "text", serialize_with = "as_text")]
    pub node_heartbeat: Duration,
    /// Time within which a quorum must have responded to a leader that acknowledges reports
    #[arg(id = "timing.ack_age_max", long, value_name = "DURATION")]
    #[arg(default_value_t = Timing::default().ack_age_max.into())]
    #[serde(deserialize_with = "text", serialize_with = "as_text")]
    pub ack_age_max: Duration,
    /// Time a node may run jobs after its last acknowledged report [default: 10s, or less to fit]
    #[arg(id = "timing.lease", long, value_name = "DURATION")]
    #[serde(deserialize_with = "maybe_text", serialize_with = "maybe_as_text")]
    pub lease: Option<Duration>,
    /// Time that killing all jobs may take
    #[arg(id = "timing.kill", long, value_name = "DURATION")]
    #[arg(default_value_t = Timing::default().kill.into())]
    #[serde(deserialize_with = "text", serialize_with = "as_text")]
    pub kill: Duration,
    /// Time without heartbeats after which other nodes take over a node's jobs
    #[arg(id = "timing.owner_lost_after", long, value_name = "DURATION")]
    #[arg(default_value_t = Timing::default().owner_lost_after.into())]
    #[serde(deserialize_with = "text", serialize_with = "as_text")]
    pub owner_lost_after: Duration,
    /// Time that a snapshot's transfer may make no progress
    #[arg(id = "timing.snapshot_step", long, value_name = "DURATION")]
    #[arg(default_value_t = Timing::default().snapshot_step.into())]
    #[serde(deserialize_with = "text", serialize_with = "as_text")]
    pub snapshot_step: Duration,
    /// Size of the log at which a node takes a snapshot
    #[arg(id = "timing.snapshot_bytes", long, value_name = "SIZE")]
    #[arg(default_value_t = ByteSize(Timing::default().snapshot_bytes))]
    pub snapshot_bytes: ByteSize,
    /// Interval of snapshots while there are new entries
    #[arg(id = "timing.snapshot_every", long, value_name = "DURATION")]
    #[arg(default_value_t = Timing::default().snapshot_every.into())]
    #[serde(deserialize_with = "text", serialize_with = "as_text")]
    pub snapshot_every: Duration,
}

/// One voter; the list is the same on every node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VoterSettings {
    pub id: u64,
    /// `host:port` for the other nodes.
    pub peer: String,
    /// `host:port` of the HTTP API.
    pub http: String,
}

/// The format of a node's own log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Lines for people
    #[default]
    Text,
    /// One JSON object a line
    Json,
}

impl Settings {
    /// Returns the numeric settings that have a minimum, as `(name, value, minimum)`. The value is `None` if the
    /// setting is unset or has no effect.
    pub(super) fn numbers(&self) -> [(&'static str, Option<u64>, u64); 6] {
        let backup = Some(&self.backup).filter(|backup| backup.directory.is_some());
        let cell = Some(&self.cell).filter(|cell| cell.enabled);
        [
            ("node.worker_threads", self.node.worker_threads.map(|threads| threads as u64), 1),
            ("jobs.slots", self.jobs.slots.map(u64::from), 1),
            ("backup.keep", backup.map(|backup| backup.keep.into()), 1),
            ("cell.memory_mb", cell.and_then(|cell| cell.memory_mb).map(u64::from), 1),
            ("cell.containers", cell.map(|cell| cell.containers.into()), 1),
            ("cell.images_max", cell.filter(|cell| cell.images).map(|cell| cell.images_max.as_u64()), 1),
        ]
    }

    /// The settings for a support bundle. A [`Secret`] has no serialised form, so the compiler refuses a
    /// setting that holds one and is not left out.
    pub(crate) fn without_secrets(&self) -> Value {
        // A path may be no text.
        serde_json::to_value(self).unwrap_or_else(|error| Value::from(error.to_string()))
    }

    /// Directories that may begin with `~`.
    pub(super) fn directories(&mut self) -> [(&'static str, &mut Option<PathBuf>); 3] {
        [
            ("node.data", &mut self.node.data),
            ("specs.directory", &mut self.specs.directory),
            ("jobs.directory", &mut self.jobs.directory),
        ]
    }

    /// Files that may begin with `~`.
    pub(super) fn files(&mut self) -> [(&'static str, &mut Option<PathBuf>); 2] {
        [("http.certificate", &mut self.http.certificate), ("http.key", &mut self.http.key)]
    }
}

/// Returns a command-line argument for each setting, in the order of declaration. For example, `log.level` gets the
/// flag `--log-level` and the variable `CAPSTAN_LOG_LEVEL`.
pub(super) fn arguments() -> Vec<Arg> {
    let named = |arg: &Arg| {
        let name = arg.get_id().as_str();
        let variable = format!("CAPSTAN_{}", name.replace('.', "_").to_uppercase());
        arg.clone().long(name.replace(['.', '_'], "-")).env(variable).display_order(None::<usize>)
    };
    Settings::augment_args(Command::new("settings")).get_arguments().map(named).collect()
}

impl TimingSettings {
    /// Converts these settings into a [`Timing`]. If `lease` is unset, the default lease is shortened to fit within
    /// `owner_lost_after`, because a file may have chosen `owner_lost_after` for the shorter default lease of an
    /// earlier version.
    pub(super) fn timing(&self) -> Timing {
        let default = Timing::default();
        let mut timing = Timing {
            raft_heartbeat: *self.raft_heartbeat,
            election_min: *self.election_min,
            election_max: *self.election_max,
            node_heartbeat: *self.node_heartbeat,
            ack_age_max: *self.ack_age_max,
            lease: self.lease.map_or(default.lease, Into::into),
            kill: *self.kill,
            owner_lost_after: *self.owner_lost_after,
            snapshot_step: *self.snapshot_step,
            snapshot_bytes: self.snapshot_bytes.as_u64(),
            snapshot_every: *self.snapshot_every,
            log_kept: default.log_kept,
        };
        if self.lease.is_none() && !timing.lease_max().is_zero() {
            timing.lease = timing.lease.min(timing.lease_max());
        }
        timing
    }
}

/// Returns a section in which every setting has its default. Clap knows the defaults, so this parses an empty command
/// line.
fn with_defaults<T: Args>() -> T {
    let section = T::augment_args(Command::new("section"));
    let unset = section.try_get_matches_from(["section"]).and_then(|unset| T::from_arg_matches(&unset));
    unset.expect("every default is a value of its setting")
}

macro_rules! unset_by_default {
    ($($section:ident)+) => {
        $(impl Default for $section {
            fn default() -> Self {
                with_defaults()
            }
        })+
    };
}
unset_by_default! {
    NodeSettings HttpSettings ReceptorSettings PeerSettings JobsSettings SpecsSettings BackupSettings LogSettings
    WorkSettings TelemetrySettings CellSettings EndpointsSettings TimingSettings
}

impl FromStr for VoterSettings {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        const EXPECTED: &str = "expected ID=PEER,HTTP, such as 1=127.0.0.1:8741,127.0.0.1:8641";
        let (id, addresses) = text.split_once('=').ok_or(EXPECTED)?;
        let (peer, http) = addresses.split_once(',').ok_or(EXPECTED)?;
        let id = id.trim().parse().map_err(|_| EXPECTED)?;
        Ok(Self { id, peer: peer.trim().to_owned(), http: http.trim().to_owned() })
    }
}

/// Parses `ID=HOST:PORT` into the id and the address.
fn dial_flag(text: &str) -> Result<(String, String), &'static str> {
    let (id, address) = text.split_once('=').ok_or("expected ID=HOST:PORT, such as 2=127.0.0.1:9742")?;
    Ok((id.trim().to_owned(), address.trim().to_owned()))
}

fn port_range(text: &str) -> Result<RangeInclusive<u16>, String> {
    let port = |text: &str| text.trim().parse::<u16>().ok().filter(|port| *port > 0);
    let ends = text.split_once('-').and_then(|(first, last)| port(first).zip(port(last)));
    match ends {
        Some((first, last)) if first <= last => Ok(first..=last),
        _ => Err(format!("\"{text}\" is not FIRST-LAST, such as 61001-65535")),
    }
}

fn port_range_in_file<'de, D: Deserializer<'de>>(deserializer: D) -> Result<RangeInclusive<u16>, D::Error> {
    port_range(&String::deserialize(deserializer)?).map_err(D::Error::custom)
}

/// Reads a value in the file as on the command line.
fn text<'de, D: Deserializer<'de>, T: FromStr<Err: Display>>(deserializer: D) -> Result<T, D::Error> {
    String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
}

fn maybe_text<'de, D: Deserializer<'de>, T: FromStr<Err: Display>>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    text(deserializer).map(Some)
}

/// Writes a value as on the command line.
fn as_text<S: Serializer>(value: &impl Display, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(value)
}

fn maybe_as_text<S: Serializer>(value: &Option<impl Display>, serializer: S) -> Result<S::Ok, S::Error> {
    match value {
        Some(value) => as_text(value, serializer),
        None => serializer.serialize_none(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_support_bundle_has_all_settings_but_the_secrets() {
        let secret: Option<Secret> = "marked".parse().ok();
        let mut settings = Settings::default();
        settings.receptor.password.clone_from(&secret);
        settings.peer.secret.clone_from(&secret);
        settings.jobs.token = secret;
        settings.jobs.slots = Some(7);
        let shown = settings.without_secrets();
        assert!(!shown.to_string().contains("marked"), "{shown}");
        assert_eq!(
            shown["jobs"],
            json!({ "slots": 7, "directory": null, "caches_max": "10.0 GiB", "logs_max": "5.0 GiB" })
        );
        assert_eq!(shown["timing"]["lease"], json!(null));
        assert_eq!(shown["timing"]["kill"], json!(settings.timing.kill.to_string()));
    }
}
