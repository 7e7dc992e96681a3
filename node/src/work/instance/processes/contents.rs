//! Provides everything that the processes of an instance need: its image, its volumes and its files.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::SocketAddr,
    path::PathBuf,
    sync::Arc,
};

use capstan_container::request::{Bind, FileContent, Invocation, Port};
use capstan_guardian::protocol::instance::{InstanceSpec, ProcessPlacement};
use capstan_model::processes::lrp::{
    egress::Rule,
    sandbox::{Mount, MountOrigin, Network},
    version::Health,
};
use capstan_types::{Container, Extras, Image};
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;

use super::{
    HostDriver, PrivateLease, PrivatePorts, downloads,
    transfer::{self, Transfer, provide::Provision},
};
use crate::work::{
    helper::Subcommand,
    instance::{
        actions::Scope,
        driver::{Driver, DriverError, Secrets, StepId},
        run::scope_of,
    },
};

/// Locks the files in its arguments, and leaves a process for each that holds the lock until the instance
/// ends. The node could not hold it across its own restart.
const HOLD_LOCKS: &str = r#"for file; do
    mkdir -p "${file%/*}" && exec 9>>"$file" || exit
    flock -n 9 || { echo "another instance of this LRP still uses it"; exit 1; }
    sleep 2147483647 >/dev/null 2>&1 &
done"#;

/// The image, mounts and files that the processes of an instance or a task need.
#[derive(Debug, Default)]
pub struct Contents {
    /// The guid of the LRP or the task.
    pub name: String,
    /// The user of its action.
    pub user: Arc<str>,
    /// `None` for host processes.
    pub container: Option<ContainerContents>,
    pub mounts: Vec<Mount>,
    pub files: Vec<FileContent>,
    /// Whether it may share its volumes with another instance of its LRP.
    pub overlaps: bool,
    /// The listening sockets that its program gets, by name. It then shares the network of the machine.
    pub sockets: BTreeMap<String, SocketAddr>,
    /// The header `Host` of its HTTP check.
    pub health_host: Option<String>,
    /// The limit of its own files, where Diego's fields are enforced; 0 is unlimited.
    pub disk_mb: u32,
}

/// The image, options and networks of the container of an instance or a task.
#[derive(Debug)]
pub struct ContainerContents {
    pub image: Image,
    pub options: Container,
    pub extras: Extras,
    /// Whether process 1 only waits, because the action is not the image's command.
    pub is_idle: bool,
    pub network: Option<Network>,
    /// `None` until the cell has leased them.
    pub private: Option<PrivateLease>,
    /// Those of `egress_rules`.
    pub diego_rules: Vec<Rule>,
    /// The fixed ports.
    pub publish: Vec<Port>,
}

impl Contents {
    pub(crate) fn private_ports(&self) -> PrivatePorts {
        let lease = self.container.as_ref().and_then(|container| container.private.as_ref());
        lease.map(|lease| lease.ports.clone()).unwrap_or_default()
    }

    /// Returns the images that this instance needs: those that provide extra files, and the image of its container.
    pub(crate) fn images(&self) -> Vec<String> {
        let Some(container) = &self.container else { return Vec::new() };
        let mut images: Vec<String> = container.extras.images().map(str::to_owned).collect();
        images.push(container.image.to_string());
        images
    }
}

impl HostDriver {
    /// Locks the volumes, and sets up the container, or else the links and files of a host process. Returns the
    /// health check of the image, if one applies.
    pub(super) async fn prepare(&self, scope: &Scope) -> Result<Option<Health>, DriverError> {
        self.lock_volumes(&scope.at(StepId::ROOT.named("locks"))).await?;
        let mounts = self.mounts().await?;
        let health = match &self.contents.container {
            Some(container) => self.prepare_container(container, mounts, scope).await?,
            None => {
                self.create_links_and_files(mounts, &scope.at(StepId::ROOT.named("files"))).await?;
                None
            }
        };
        self.is_prepared.get_or_init(|| ());
        Ok(health)
    }

    /// Resolves the mounts and pulls the images ahead of a start, and closes the driver. These are the parts of
    /// [`Self::prepare`] that do not disturb a running instance of the same index. Does nothing without a
    /// container.
    pub(crate) async fn rehearse(
        self,
        version: u32,
        log_source: &Arc<str>,
        stop: CancellationToken,
    ) -> Result<(), DriverError> {
        let Some(container) = &self.contents.container else { return Ok(()) };
        let rehearsal = async {
            self.tag_output(version);
            self.open(Secrets::default()).await.map_err(|error| DriverError::Process(error.to_string()))?;
            self.mounts().await?;
            let continues = false;
            self.pull_all(container, &scope_of(log_source, continues)).await.map(drop)
        };
        let result = stop.run_until_cancelled(rehearsal).await;
        self.close().await;
        result.unwrap_or(Err(DriverError::Ended))
    }

    /// Locks the volumes of an instance against other instances of its LRP, unless they may overlap. The cell
    /// already starts an instance only after the earlier ones have ended, but the locks also cover one that this
    /// node does not know.
    async fn lock_volumes(&self, scope: &Scope) -> Result<(), DriverError> {
        let is_task = self.environment.identity.is_none();
        let lock_file = |mount: &Mount| match &mount.source {
            MountOrigin::Volume(name) if !is_task => {
                Some(self.cell.volumes.lock_file(name.as_str(), &self.contents.name).display().to_string())
            }
            MountOrigin::Volume(_) | MountOrigin::Host(_) => None,
        };
        let files: BTreeSet<String> = self.contents.mounts.iter().filter_map(lock_file).collect();
        if files.is_empty() || self.contents.overlaps {
            return Ok(());
        }
        let args = ["-c", HOLD_LOCKS, "sh"].map(str::to_owned).into_iter().chain(files).collect();
        let spec =
            self.spec("/bin/sh", Invocation::of_host(args, Vec::new()), self.cell.volumes.user.name.clone());
        let spec = InstanceSpec { place: ProcessPlacement::Beside, ..spec };
        let (exit_code, output) = self.run(spec, scope).await?;
        if exit_code != 0 {
            return Err(DriverError::VolumeLock(output));
        }
        Ok(())
    }

    /// Resolves the mounts to paths on this machine. Gives new volumes to the user of a host process.
    async fn mounts(&self) -> Result<Vec<Bind>, DriverError> {
        let mounts = self.contents.mounts.clone();
        let volumes = self.cell.volumes.clone();
        let host_user = self.contents.container.is_none().then(|| Arc::clone(&self.contents.user));
        let path_options = self
            .contents
            .container
            .as_ref()
            .map(|container| container.extras.paths.clone())
            .unwrap_or_default();
        let bind = move |mount: Mount| {
            if let (MountOrigin::Volume(name), Some(user)) = (&mount.source, &host_user) {
                let chowned = volumes.chown_if_new(name.as_str(), user);
                chowned.map_err(|error| DriverError::Volume(name.clone(), Box::new(error.into())))?;
            }
            let may_be_missing = path_options.get(&*mount.path).is_some_and(|options| options.directory);
            volumes.bind(&mount, may_be_missing)
        };
        spawn_blocking(move || mounts.into_iter().map(bind).collect()).await.map_err(io::Error::other)?
    }

    /// Creates the symlinks and files of a host process, as its user.
    async fn create_links_and_files(&self, mounts: Vec<Bind>, scope: &Scope) -> Result<(), DriverError> {
        let files = self.contents.files.clone();
        if mounts.is_empty() && files.is_empty() {
            return Ok(());
        }
        let json = serde_json::to_vec(&Provision { mounts, files }).map_err(io::Error::other)?;
        let provision = self.create_shared_file("files", json, 0o644).await;
        let provision = provision.map_err(|error| DriverError::Setup("cannot create its files", error))?;
        let user = self.cell.user(&self.contents.user)?;
        let helper = self.helper(Subcommand::Transfer, &Transfer::Provide(provision), user);
        let (exit_code, output) = self.run(helper, scope).await?;
        match exit_code {
            0 => Ok(()),
            transfer::DENIED => Err(DriverError::FilesDenied(output)),
            _ => Err(DriverError::Files(output)),
        }
    }

    /// Creates a file that a process of another user can open, unless an earlier incarnation of the node did.
    /// It is removed with the instance.
    pub(super) async fn create_shared_file(
        &self,
        name: &str,
        content: Vec<u8>,
        mode: u32,
    ) -> io::Result<PathBuf> {
        let file = self.cell.directories.downloads.join(format!("{}-{name}", self.id));
        spawn_blocking(move || downloads::create_once(&file, &content, mode).map(|()| file)).await?
    }
}
