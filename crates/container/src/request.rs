//! What a node asks of the processes of this crate.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    time::Duration,
};

use capstan_base::egress::Rule;
pub use capstan_types::ImageHealth;
use capstan_types::{Container, Extras};
use serde::{Deserialize, Serialize};

use crate::{AddressRange, Sockets};

/// The prefix of the variables of [`Launch::inherit`] in the launcher's environment. Under its own name, a
/// variable such as `LD_PRELOAD` or `PATH` would act on the launcher, outside of the container.
pub const INHERITED: &str = "CAPSTAN_CONTAINER_ENV_";

/// The directory with the files of a step, in its container.
pub const WORK: &str = "/capstan/work";

/// The arguments and environment variables that start the `capstan` binary as a container helper process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Invocation {
    pub args: Vec<String>,
    pub env: Vec<(String, String)>,
    /// Whether the process needs setuid programs and low ports, which the guardian may deny to others.
    pub serves_containers: bool,
}

impl Invocation {
    /// For a process that executes no request of this crate.
    pub fn of_host(args: Vec<String>, env: Vec<(String, String)>) -> Self {
        Self { args, env, serves_containers: false }
    }
}

/// The images of a cell.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Store {
    /// A directory that the work user owns.
    pub dir: PathBuf,
    /// Above this size, the layers that were unused longest are deleted.
    pub bytes_max: u64,
    /// Registries (`HOST:PORT`) that speak plain HTTP or have no valid certificate. Loopback always may.
    pub insecure_registries: Vec<String>,
    /// Logins, in the format of `containers-auth.json`.
    pub auth_file: Option<PathBuf>,
    /// Where the node serves a [`ChunkRequest`].
    #[serde(default)]
    pub socket: Option<PathBuf>,
}

/// Reads a part of a blob of an image in the cluster's own store. A pull sends it in JSON, and closes its half of the
/// connection. The node responds with a [`ChunkResponse`] on one line. Pulls outlive upgrades of their node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChunkRequest {
    pub image: String,
    pub digest: String,
    pub offset: u64,
}

impl ChunkRequest {
    /// The node closes the connection after this time.
    pub const TIMEOUT: Duration = Duration::from_secs(30);
}

/// The response header to a read of an image blob from the cluster's own store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChunkResponse {
    /// So many bytes follow; none at the end of the blob.
    Bytes(usize),
    Refused(String),
    /// Only another push helps.
    Incomplete(String),
    Unavailable(String),
}

/// The request to `capstan __image`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImageRequest {
    /// Prints the digest of a tag.
    Resolve { store: Store, image: String },
    /// Pulls and unpacks an image unless it is present. Appends its progress to the existing file `progress`,
    /// or else to standard error. Standard output is a [`PulledImage`] in JSON.
    Pull { store: Store, image: String, progress: Option<PathBuf> },
    /// Prints the [`capstan_types::cluster::ImageDefaults`] of an image, in JSON.
    Inspect { store: Store, image: String },
    /// Removes a directory with files that containers own.
    Remove { dir: PathBuf },
    /// Gives the work user a directory that [is lent](crate::is_lent), unless a container still uses it.
    Reclaim { dir: PathBuf },
}

/// An image that is ready to run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PulledImage {
    pub digest: String,
    pub health: Option<ImageHealth>,
}

/// `capstan __container`: runs one container, and exits with its status.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Launch {
    pub store: Store,
    /// A reference. The launcher pulls the image if it has no digest or is missing.
    pub image: String,
    /// A directory for this container alone. The launcher creates it.
    pub dir: PathBuf,
    /// The default host name.
    pub name: String,
    /// The guid of its LRP or task.
    #[serde(default)]
    pub guid: String,
    pub container: Container,
    /// `cpu_millis` is set only if the cell cannot enforce it. The node has checked `devices`.
    pub extras: Extras,
    /// Whether process 1 only waits, and all programs start through [`Enter`].
    pub idle: bool,
    /// Whether it belongs to a try, of which nobody expects that it keeps its data.
    #[serde(default)]
    pub is_of_job: bool,
    #[serde(default)]
    pub step: StepOptions,
    /// Variables beside those of the image.
    pub env: Vec<(String, String)>,
    /// Variables that the container takes from the launcher's environment, where they have the prefix
    /// [`INHERITED`]. Secrets arrive this way, and reach no disk.
    pub inherit: Vec<String>,
    pub mounts: Vec<Bind>,
    pub files: Vec<FileContent>,
    pub ports: Vec<Port>,
    /// With these, the container shares the network of the machine, and has no `ports` and no `network`.
    #[serde(default)]
    pub sockets: Option<Sockets>,
    pub network: Option<Membership>,
    /// The node's DNS server and its domain.
    pub cluster_dns: Option<(SocketAddr, String)>,
    /// Whether the container may call link-local addresses.
    pub link_local: bool,
    #[serde(default)]
    pub range: AddressRange,
    #[serde(default)]
    pub egress: Egress,
    #[serde(default)]
    pub proxy_port: Option<ProxyPort>,
}

/// How the calls of a container leave its machine, and what limits them beside `extras.egress`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Egress {
    /// Whether slirp4netns carries them, which has no filter.
    pub uses_slirp: bool,
    /// Holds a [`NetworkPolicy`](capstan_base::network_policy::NetworkPolicy) in JSON. The node replaces it by rename.
    pub policy: Option<PathBuf>,
    /// The project of a step. The policy has that of an LRP or a task, because it may change.
    pub project: Option<String>,
    /// Those of `egress_rules`. The policy says whether they count.
    pub diego_rules: Vec<Rule>,
}

/// A port of the cell at which the proxies of the ingress reach the TCP `ports` of the container, with TLS.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProxyPort {
    pub listen: SocketAddr,
    /// In DER. Both sides show this one.
    pub certificate: Vec<u8>,
    /// Its private key, in PKCS #8.
    pub key: Vec<u8>,
    /// The ports of the cell that the policy may close. Fixed ones stay open.
    pub closable: Vec<u16>,
}

/// The settings that only the container of a step has.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepOptions {
    /// `None` for 022.
    pub umask: Option<u32>,
    /// With this, a stop sends SIGTERM to all its processes, and they may outlive the program for so long.
    pub stop_wait: Option<Duration>,
    pub forwards: Vec<Forward>,
}

/// A port on the `localhost` of a container that leads to a port of another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Forward {
    pub local: u16,
    #[serde(rename = "door")]
    pub tunnel_port: TunnelPort,
    pub port: u16,
}

/// `capstan __build`: builds an image from files in [`WORK`], and writes `image=REFERENCE` to `$CAPSTAN_OUTPUT`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Build {
    /// The reference without its digest.
    pub image: String,
    /// Relative to the working directory.
    pub context: String,
    /// Relative to the context.
    pub dockerfile: Option<String>,
    pub target: Option<String>,
    pub args: BTreeMap<String, String>,
    /// The names of the stored images that the Dockerfile may use; `None` allows all.
    pub base_images: Option<std::collections::BTreeSet<String>>,
    /// A directory for the layers and the base images. Containers own some of its files.
    pub cache: PathBuf,
    /// The directory that gets each [`Self::file`].
    pub output: PathBuf,
}

impl Build {
    /// A file of the image, by its name in skopeo's `dir:`. No directory lies between, which work could replace by a link.
    pub fn file(output: &Path, name: &str) -> PathBuf {
        output.join(format!("image-{name}"))
    }
}

/// A path of the cell that appears in the container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bind {
    pub source: BindSource,
    pub path: String,
    pub read_only: bool,
}

/// The host side of a bind mount.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BindSource {
    /// An existing directory. If it is empty, it first gets the image's files and owner at that path.
    Volume(PathBuf),
    /// An existing path without symlinks. Its owners stay as they are.
    Host(PathBuf),
    /// The directory that this variable of the launcher names. The container gets a copy of its files in memory.
    CopyOf(String),
    /// A directory of the work user, which the container's user may use too. The last container that ends gives
    /// its files to the work user. The file system must support POSIX ACLs, and the parent must be private.
    Shared(PathBuf),
    /// As `Shared`, for a directory that only containers use meanwhile. The user of the first one owns its files until
    /// the last one ends. Only a container with another user needs ACLs.
    Owned(PathBuf),
    /// As `Owned`, but the files keep their owners until a container has another user, or until
    /// [`ImageRequest::Reclaim`].
    Workspace(PathBuf),
}

/// A file to write into a container: its path, content and mode.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileContent {
    pub path: String,
    pub base64: String,
    pub mode: u32,
    /// A file with the content, instead of `base64`. Only the launcher sets it.
    #[serde(skip)]
    pub source: Option<PathBuf>,
}

/// A port of the cell that leads into the container.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Port {
    pub listen: SocketAddr,
    pub inside: u16,
    pub udp: bool,
}

/// A container's membership in a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// Holds a [`NetworkFile`] in JSON. The node replaces it by rename. A missing file is an empty network.
    pub file: PathBuf,
    /// Names that lead to the container itself.
    pub names: Vec<String>,
    /// Where other members connect. Tasks and jobs have no tunnel port.
    #[serde(rename = "door")]
    pub tunnel_port: Option<TunnelPort>,
    /// Without one, the container reaches other members only through their tunnel ports.
    #[serde(default)]
    pub address: Option<Ipv4Addr>,
    /// The files of its further networks.
    #[serde(default)]
    pub further: Vec<PathBuf>,
    /// All these files again, if a name has only the members of the first network that knows it, as in Docker.
    #[serde(default)]
    pub ranked: Vec<PathBuf>,
}

impl Membership {
    pub(crate) fn files(&self) -> impl Iterator<Item = &PathBuf> {
        [&self.file].into_iter().chain(&self.further)
    }
}

/// A host port that leads into a container, for callers with the token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TunnelPort {
    pub address: IpAddr,
    pub port: u16,
    #[serde(rename = "ticket")]
    pub token: [u8; 16],
    /// Both sides of a connection derive their TLS key from it. Without one, the port has no TLS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<[u8; 32]>,
}

impl TunnelPort {
    /// The first byte of a TLS connection. The token of a port with a secret must begin with another.
    pub const TLS_HANDSHAKE: u8 = 0x16;
}

/// The file that lists the members of a container network. Launchers outlive upgrades, so it may only gain optional
/// fields.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum NetworkFile {
    V1 {
        /// The tunnel ports of the healthy instances, by the names of their LRPs. A name may have none.
        names: BTreeMap<String, Vec<TunnelPort>>,
        #[serde(default)]
        instances: Vec<Instance>,
    },
}

/// A container in a network's member list, with its address, healthy or not. All names are in lower case.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Instance {
    pub address: Ipv4Addr,
    #[serde(rename = "door")]
    pub tunnel_port: TunnelPort,
    /// Those of its LRP.
    pub names: Vec<String>,
    /// The name of its index, which both copies have during an update.
    pub host: String,
    /// The name that the container itself sees.
    pub alias: String,
    /// Whether callers of its LRP should use it.
    pub is_serving: bool,
    /// Whether `names` resolve to its address, instead of one that stands for all instances.
    pub is_listed: bool,
}

/// `capstan __enter`: runs a program in a running container, and exits with its status. It passes on standard
/// streams and signals, and kills the program when it ends itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Enter {
    /// [`Launch::dir`]. If the container is still starting, this waits for it.
    pub dir: PathBuf,
    /// If it is empty, the process only waits for the container, and exits with 0.
    pub command: Vec<String>,
    /// Empty for those of the container.
    pub user: String,
    pub workdir: String,
    /// Variables beside those of the container.
    pub env: Vec<(String, String)>,
    pub open_files: Option<u64>,
    /// Whether standard input is a terminal. The program then gets a terminal that follows its size.
    pub terminal: bool,
}
