//! The settings and files that all containers of a node share, with `cell.images`.
//!
//! The node never touches an image or a container itself. It asks the guardian to run the processes of
//! `capstan_container` as the work user.
//!
//! * `networks` keeps the files in which containers look up each other's names, and their rules.
//! * `plain_guests` remembers the tasks and steps of older binaries.
//! * `pulls` lists the running pulls, for the status of the node.
//! * `socket` serves them the images of the cluster's own store.

mod networks;
mod plain_guests;
pub(crate) mod pulls;
mod socket;

use std::{
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use capstan_api::ports::ResolveError;
use capstan_container::{
    AddressRange, PROGRAM,
    image::EXIT_TEMPORARY,
    is_lent,
    request::{Egress, ImageRequest, Invocation, Launch, Membership, Store},
};
use capstan_raft_store::ports::Entropy;
use capstan_types::Container;
use tokio::{sync::Semaphore, task::spawn_blocking};

use self::{networks::NetworkFiles, pulls::Pulls, socket::ImageSocket};
use crate::{
    config::CellSettings,
    os::{
        entropy::SystemEntropy,
        work_user::{ProgramFailed, WorkUser},
    },
};

/// The time limit of resolving a tag. The process gives up earlier.
const RESOLVE_MAX: Duration = Duration::from_secs(25);
/// The time limit of the trial at the start.
const TRIAL_MAX: Duration = Duration::from_secs(60);
/// The time limit of removing a directory.
pub(crate) const REMOVAL_MAX: Duration = Duration::from_secs(60 * 60);

/// What a cell reads from a registry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ImageQuery {
    Digest,
    /// `ImageDefaults` in JSON.
    Defaults,
}

/// The container images of a node, with the settings and files that all its containers share.
#[derive(Debug)]
pub struct Images {
    pub(crate) store: Store,
    pub(crate) user: WorkUser,
    pub(crate) networks: NetworkFiles,
    pub(crate) pulls: Pulls,
    pub(crate) socket: ImageSocket,
    /// Lets one [`Self::discard`] run at a time. It has no permit until the trial container has run, because a starting
    /// node ends each process of its guardian that it does not know.
    discard_permit: Semaphore,
    cluster_dns: Option<(SocketAddr, String)>,
    link_local: bool,
    pub(crate) uses_slirp: bool,
    pub(crate) has_buildah: bool,
    pub(crate) range: AddressRange,
}

impl Images {
    /// `directory` is the work directory, or one in the data directory if work is not isolated.
    /// `cluster_dns` is the node's DNS server and its zone.
    ///
    /// # Errors
    /// The directory of the networks or the socket cannot be created.
    pub fn new(
        settings: &CellSettings,
        range: AddressRange,
        directory: &Path,
        user: WorkUser,
        cluster_dns: Option<(SocketAddr, String)>,
    ) -> io::Result<Self> {
        let socket = ImageSocket::bind(&directory.join("pulls"))?;
        let store = Store { socket: Some(socket.path.clone()), ..Self::store_in(settings, directory) };
        let networks = NetworkFiles::open(&directory.join("networks"))?;
        Ok(Self {
            store,
            user,
            networks,
            pulls: Pulls::default(),
            socket,
            discard_permit: Semaphore::new(0),
            cluster_dns,
            link_local: settings.link_local,
            uses_slirp: settings.slirp4netns,
            has_buildah: capstan_container::has_buildah(),
            range,
        })
    }

    pub(crate) fn store_in(settings: &CellSettings, directory: &Path) -> Store {
        Store {
            dir: directory.join("images"),
            bytes_max: settings.images_max.as_u64(),
            insecure_registries: settings.insecure_registries.clone(),
            auth_file: settings.auth_file.clone(),
            socket: None,
        }
    }

    /// Returns the launch settings for a container with the defaults of this node: it runs the image's command,
    /// without variables, mounts, ports or a network. Callers add what they need.
    pub fn launch(&self, image: String, dir: PathBuf, name: String) -> Launch {
        Launch {
            store: self.store.clone(),
            image,
            dir,
            name,
            container: Container::default(),
            idle: false,
            is_of_job: false,
            step: Default::default(),
            guid: String::new(),
            env: Vec::new(),
            inherit: Vec::new(),
            mounts: Vec::new(),
            files: Vec::new(),
            ports: Vec::new(),
            sockets: None,
            network: None,
            cluster_dns: self.cluster_dns.clone(),
            link_local: self.link_local,
            range: self.range,
            extras: Default::default(),
            egress: Egress {
                uses_slirp: self.uses_slirp,
                policy: Some(self.networks.policy_file()),
                ..Egress::default()
            },
            proxy_port: None,
        }
    }

    /// Returns a guest membership of `network`, with a random address. The container can call the members, but has no
    /// name or tunnel port at which they could call it.
    pub fn membership(&self, network: &str) -> Membership {
        let address = Some(self.range.of_guest(SystemEntropy.u128()));
        Membership {
            file: self.networks.file(network),
            names: Vec::new(),
            tunnel_port: None,
            address,
            ranked: Vec::new(),
            further: Vec::new(),
        }
    }

    /// Checks that this machine can run containers, and creates the store. The error has the remedy.
    pub(crate) async fn run_trial_container(&self) -> Result<(), ProgramFailed> {
        self.run(capstan_container::trial(self.store.dir.join("trial"), self.uses_slirp), TRIAL_MAX).await?;
        // Background removals may begin only now, because a starting node ends each process of its guardian that it
        // does not know.
        self.discard_permit.add_permits(1);
        Ok(())
    }

    /// Asks the registry for the current digest of a tag, or for the configuration of an image. A temporary failure
    /// of the helper, or one without an exit status, counts as an unreachable registry.
    pub(crate) async fn resolve(&self, query: ImageQuery, image: String) -> Result<String, ResolveError> {
        let store = self.store.clone();
        let (error_prefix, request) = match query {
            ImageQuery::Digest => {
                (format!("cannot resolve {image}: "), ImageRequest::Resolve { store, image })
            }
            ImageQuery::Defaults => {
                (format!("cannot inspect {image}: "), ImageRequest::Inspect { store, image })
            }
        };
        // The prefix is removed from errors, because the caller's message already names the image.
        let reason = |message: &str| last_line(message).trim_start_matches(&error_prefix).to_owned();
        match self.run(request.invocation(), RESOLVE_MAX).await {
            Ok(output) => Ok(last_line(&output).to_owned()),
            Err(ProgramFailed { status: Some(status), message }) if status != i32::from(EXIT_TEMPORARY) => {
                Err(ResolveError::Refused(reason(&message)))
            }
            Err(failed) => Err(ResolveError::Unreachable(reason(&failed.message))),
        }
    }

    /// Removes a directory with files that containers own. It may be missing.
    pub(crate) async fn remove(&self, dir: PathBuf) -> Result<(), ProgramFailed> {
        self.run(ImageRequest::Remove { dir }.invocation(), REMOVAL_MAX).await.map(drop)
    }

    /// Gives the work user the files of a directory, unless a container still uses it.
    pub(crate) async fn reclaim_files(&self, dir: PathBuf) -> io::Result<()> {
        let checked_dir = dir.clone();
        let may_have_container_files = spawn_blocking(move || is_lent(&checked_dir)).await?;
        if may_have_container_files {
            let request = ImageRequest::Reclaim { dir };
            self.run(request.invocation(), REMOVAL_MAX).await?;
        }
        Ok(())
    }

    /// Removes a directory as [`Self::remove`] does, but only logs a failure. It is meant for background tasks, and
    /// removes one directory at a time.
    pub(crate) async fn discard(self: Arc<Self>, dir: PathBuf) {
        let _permit = self.discard_permit.acquire().await;
        if let Err(error) = self.remove(dir).await {
            tracing::warn!(%error, "cannot remove the files of a container");
        }
    }

    async fn run(&self, invocation: Invocation, limit: Duration) -> Result<String, ProgramFailed> {
        self.user.run(PROGRAM, invocation, &self.store.dir, limit).await
    }
}

/// Returns the last line of the output, where `capstan __image` writes its result or its error.
pub(crate) fn last_line(output: &str) -> &str {
    output.lines().next_back().unwrap_or_default()
}
