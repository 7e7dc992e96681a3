//! The driver of a real cell: processes of this machine, started by the guardian.
//!
//! An instance has its own directory. Its processes run in a container (`container.rs`, `pull.rs`), or else on
//! the machine itself, with `cell.netns` in their own network (`network.rs`). `contents.rs` provides its
//! volumes and files, and `command.rs` starts its processes. The guardian writes their output to files.
//! Processes of this binary move archives and files (`transfer.rs`), and end with the instance. The cell
//! itself checks its ports (`health.rs`).
//!
//! The guardian may keep an instance while its node restarts, with a note for the next driver (`kept.rs`).

mod command;
mod container;
mod contents;
mod directories;
mod downloads;
mod files;
mod health;
mod network;
mod private_ports;
mod pull;
mod resumable;
mod sockets;
mod transfer;
mod volumes;

use std::{
    io, mem,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, OnceLock},
    time::Duration,
};

use capstan_container::request::{Invocation, Launch};
use capstan_guardian::{
    client::{GuardianGone, InstanceClient, InstanceStarted, start_failure},
    protocol::{
        End, StartFailure, StartStep,
        instance::{
            Destination, InstanceEnd, InstanceId, InstanceProcess, InstanceSpec, Output, OwnLines,
            ProcessPlacement, Resources,
        },
    },
};
use capstan_model::processes::lrp::{
    action::{Download, Upload},
    checks::PortCall,
    version::Health,
};
use futures::future::{BoxFuture, FutureExt, Shared, maybe_done};
use nix::unistd::{User, geteuid};
use tokio::{
    sync::{OwnedRwLockReadGuard, RwLock, Semaphore},
    task::spawn_blocking,
};

pub use self::{
    contents::{ContainerContents, Contents},
    directories::CellDirectories,
    private_ports::{PrivateLease, PrivateNeeds, PrivatePorts},
    resumable::ResumableInstance,
    sockets::main as main_sockets,
    transfer::main as main_transfer,
    volumes::Volumes,
};
use self::{directories::CONTAINER, resumable::Note};
use super::{
    actions::Scope,
    driver::{
        Crash, Driver, DriverError, FetchedArchive, FileReader, OpenError, OutputEvent, Process, ProcessEnd,
        ProcessNo, RunningProcess, Secrets, Signal, StepId, Stream, UploadError,
    },
    environment::Environment,
    network::{Networks, namespace::Namespace},
    ports::PortLease,
    stop::StopRules,
};
use crate::work::images::Images;

/// The most archives that a cell fetches at once.
const FETCHES_MAX: usize = 5;
/// The most files that a cell sends at once.
const UPLOADS_MAX: usize = 5;
/// Has the outputs of tasks, below [`CellDirectories::outputs`].
pub(crate) const TASKS: &str = ".tasks";

/// The resources that all instances of a cell share.
#[derive(Debug)]
pub struct HostCell {
    host: InstanceClient,
    pub(crate) directories: CellDirectories,
    may_be_root: bool,
    networks: Networks,
    pub(crate) volumes: Volumes,
    /// `None` without `cell.images`.
    pub(crate) images: Option<Arc<Images>>,
    fetches: Semaphore,
    uploads: Semaphore,
    /// Each instance that ends locks this for reading, until the node has reported its end. After
    /// [`HostCell::leave`] no instance can lock it.
    ends: Arc<RwLock<()>>,
}

/// One instance on this machine.
#[derive(Debug)]
pub struct HostDriver {
    cell: Arc<HostCell>,
    id: InstanceId,
    /// The name of its output below [`CellDirectories::outputs`].
    pub(crate) output: PathBuf,
    /// Set by [`Driver::tag_output`].
    version: OnceLock<u32>,
    /// Set by [`Driver::keep_stop_rules`].
    stop_rules: OnceLock<StopRules>,
    /// Set by [`Driver::expect_health`].
    health: OnceLock<Health>,
    /// Set by [`Driver::keep_crash`].
    crash: OnceLock<Crash>,
    environment: Environment,
    resources: Resources,
    pub(crate) contents: Arc<Contents>,
    /// Returned when this is dropped.
    ports: Arc<PortLease>,
    last_number: Option<u32>,
    /// The number for the next process; `None` once the instance ends.
    next_number: Mutex<Option<u32>>,
    /// Set when the instance is opened.
    secrets: OnceLock<Secrets>,
    /// Set then too, if it has its own network and the guardian has not kept that.
    namespace: OnceLock<Namespace>,
    /// Set when its image is present.
    launch: OnceLock<Launch>,
    /// Set when its processes can start.
    is_prepared: OnceLock<()>,
    /// Ready when its relay or its idle container has ended, with a message for the owner.
    helper_failure: OnceLock<Shared<BoxFuture<'static, String>>>,
    /// Set when the instance has ended, and released when this is dropped.
    end: OnceLock<OwnedRwLockReadGuard<()>>,
    /// Why the cell has ended it to save the disk.
    eviction: Arc<OnceLock<String>>,
}

type SpawnFuture = BoxFuture<'static, Result<InstanceStarted, DriverError>>;

/// An instance to drive.
#[derive(Debug)]
pub struct Instance {
    pub id: InstanceId,
    /// The name of its output below [`CellDirectories::outputs`]; see [`output_name`].
    pub output: PathBuf,
    pub environment: Environment,
    pub resources: Resources,
    pub contents: Arc<Contents>,
    pub ports: Arc<PortLease>,
    /// The number of its last process, if the guardian has kept the instance.
    pub last_number: Option<u32>,
}

impl HostCell {
    /// `may_be_root`: whether instances may run as root. If this process is not root, all instances run as
    /// one user: the work user, or else that of this process.
    pub fn new(
        host: InstanceClient,
        directories: CellDirectories,
        may_be_root: bool,
        networks: Networks,
        volumes: Volumes,
        images: Option<Arc<Images>>,
    ) -> Self {
        Self {
            host,
            directories,
            may_be_root,
            networks,
            volumes,
            images,
            fetches: Semaphore::new(FETCHES_MAX),
            uploads: Semaphore::new(UPLOADS_MAX),
            ends: Arc::default(),
        }
    }

    /// Leaves all instances to the next incarnation of the node, by blocking every further attempt to end one. It
    /// first waits until the node has reported the instances that are already ending.
    pub async fn leave(&self) {
        let ends = Arc::clone(&self.ends).write_owned().await;
        // Ending an instance needs a read lock, so the write lock is never released.
        mem::forget(ends);
    }

    /// Ends everything of an instance, and removes its files. Returns when nothing is left.
    pub async fn end(&self, id: InstanceId) {
        self.remove_after(id, self.host.end(id).await).await;
    }

    /// The same for an instance that no driver continues: its processes get SIGTERM first, and have the time
    /// `within` to end.
    pub async fn stop(&self, id: InstanceId, within: Duration) {
        self.remove_after(id, self.host.stop(id, within).await).await;
    }

    /// Removes the directory and the downloads of an instance, if the guardian has confirmed its end. A failure is
    /// only logged.
    async fn remove_after(&self, id: InstanceId, ended: Result<(), GuardianGone>) {
        if ended.is_err() {
            // The guardian is gone, and everything with it. The next incarnation removes the directory.
            return;
        }
        let downloads = self.directories.downloads.clone();
        let removed = async {
            spawn_blocking(move || downloads::remove_instance_files(&downloads, id)).await??;
            self.remove(self.directories.instance(id)).await
        };
        if let Err(error) = removed.await {
            tracing::warn!(instance = %id, %error, "cannot remove the files of an instance");
        }
    }

    /// Removes the directory of an instance that has ended.
    pub(crate) async fn remove(&self, directory: PathBuf) -> io::Result<()> {
        // The node cannot look into the directory of isolated work. The guardian can delete all files then.
        let container = directory.join(CONTAINER);
        if let Some(images) = &self.images
            && !geteuid().is_root()
            && tokio::fs::try_exists(&container).await.unwrap_or(false)
        {
            images.remove(container).await?;
        }
        let host = self.host.clone();
        spawn_blocking(move || host.remove(&directory)).await?
    }

    /// Checks the user that a process of the instance asks for.
    fn user(&self, user: &str) -> Result<Option<String>, DriverError> {
        if geteuid().is_root() && !self.may_be_root && is_root(user) {
            return Err(DriverError::RootForbidden);
        }
        Ok(Some(user.to_owned()))
    }
}

/// Whether `user`, a name or a uid, means root. An empty `user` does, because a guardian that runs as root then stays
/// root.
fn is_root(user: &str) -> bool {
    if user.is_empty() {
        return true;
    }
    match user.parse::<u32>() {
        Ok(uid) => uid == 0,
        Err(_) => matches!(User::from_name(user), Ok(Some(named)) if named.uid.is_root()),
    }
}

impl HostDriver {
    pub fn new(cell: Arc<HostCell>, instance: Instance) -> Self {
        let Instance { id, output, environment, resources, contents, ports, last_number } = instance;
        Self {
            cell,
            id,
            output,
            environment,
            resources,
            contents,
            ports,
            last_number,
            next_number: Mutex::new(Some(last_number.unwrap_or(0) + 1)),
            version: OnceLock::new(),
            stop_rules: OnceLock::new(),
            health: OnceLock::new(),
            crash: OnceLock::new(),
            secrets: OnceLock::new(),
            namespace: OnceLock::new(),
            launch: OnceLock::new(),
            is_prepared: OnceLock::new(),
            helper_failure: OnceLock::new(),
            end: OnceLock::new(),
            eviction: Arc::default(),
        }
    }

    /// Returns a fresh driver for another run of the same instance, after this one was closed.
    pub(crate) fn renewed(&self) -> Self {
        let instance = Instance {
            id: self.id,
            output: self.output.clone(),
            environment: self.environment.clone(),
            resources: self.resources,
            contents: Arc::clone(&self.contents),
            ports: Arc::clone(&self.ports),
            last_number: None,
        };
        Self { version: self.version.clone(), ..Self::new(Arc::clone(&self.cell), instance) }
    }

    /// Kills all processes at once, and lets the instance fail for this reason. Returns `false` if it is ending already.
    pub(crate) fn evict(&self, reason: &str) -> bool {
        // Without a next number, no further process can start.
        let was_running = self.next_number.lock().expect("no holder panics").take().is_some();
        if was_running {
            self.eviction.get_or_init(|| reason.to_owned());
            let host = self.cell.host.clone();
            let id = self.id;
            tokio::spawn(async move { host.end(id).await });
        }
        was_running
    }

    fn note(&self) -> Note {
        let output = self.output.clone();
        let ports = self.ports.ports().to_vec();
        Note::new(output, ports, self.has_namespace(), &self.contents.private_ports())
    }

    fn secrets(&self) -> &Secrets {
        self.secrets.get().expect("an instance is opened before its first step")
    }

    /// Describes a process of the cell for the instance. [`Self::spawn`] sets its number and its step.
    fn spec(
        &self,
        program: &str,
        Invocation { args, env, serves_containers }: Invocation,
        user: Option<String>,
    ) -> InstanceSpec {
        InstanceSpec {
            process: InstanceProcess { instance: self.id, number: 0 },
            program: program.to_owned(),
            args,
            env,
            home: self.cell.directories.instance(self.id),
            directory: None,
            user,
            open_files: None,
            resources: self.resources,
            output: Output::Held,
            // Processes of the cell use the network of the machine.
            place: ProcessPlacement::Inside { network: None },
            step: None,
            serves_containers,
            launch: None,
        }
    }

    /// Asks the guardian to start a process, or to adopt the one that it already runs for `step`. Returns the id of
    /// the process, and a future with the guardian's reply. Fails if the instance is ending.
    fn spawn(
        &self,
        mut spec: InstanceSpec,
        step: Option<StepId>,
    ) -> Result<(InstanceProcess, SpawnFuture), DriverError> {
        // Commands of `capstan exec` start from other threads. The guardian needs rising numbers, and would
        // take a process after the end for a new instance. So the first poll, which sends, holds the lock.
        let mut next_number = self.next_number.lock().expect("no holder panics");
        let Some(number) = *next_number else {
            let eviction_reason = self.eviction.get().cloned();
            return Err(eviction_reason.map_or(DriverError::Ended, DriverError::Process));
        };
        spec.process.number = number;
        spec.step = step;
        *next_number = Some(number + 1);
        let process = spec.process;

        let host = self.cell.host.clone();
        let mut reply = Box::pin(maybe_done(async move { host.start(spec).await }));
        // Polls once, which sends the request.
        reply.as_mut().now_or_never();
        let started = async move {
            reply.as_mut().await;
            reply.as_mut().take_output().expect("it is done").map_err(DriverError::from)
        };
        Ok((process, started.boxed()))
    }

    fn destination(&self, source: &str) -> Destination {
        let directory = self.cell.directories.outputs.join(&self.output);
        Destination { directory, source: source.to_owned(), version: self.version.get().copied() }
    }

    /// The addresses at which the cell itself reaches a port of the definition, the likeliest first. `None`
    /// if the definition has no such port.
    fn addresses(&self, port: u16) -> Option<Vec<SocketAddr>> {
        let port = self.environment.ports.iter().find(|mapping| mapping.container == port)?.host;
        if !self.contents.sockets.is_empty() {
            // Callers use its sockets, so it may listen on its other ports only on loopback.
            return Some(vec![(Ipv4Addr::LOCALHOST, port).into()]);
        }
        let address = self.environment.address;
        let local: IpAddr = match address {
            _ if address.is_loopback() => address,
            IpAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
            IpAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
        };
        // Another machine may translate the address for callers, so that the cell cannot use it.
        let mut addresses = vec![SocketAddr::new(local, port), SocketAddr::new(address, port)];
        addresses.dedup();
        // Checks a container only at the local address: its launcher listens on all, but may close the port to others.
        if self.contents.container.is_some() {
            addresses.truncate(1);
        }
        Some(addresses)
    }

    /// Makes one HTTP or TCP health check at the host port of the instance.
    async fn check(&self, health: &Health) -> Result<(), DriverError> {
        let addresses = |port| self.addresses(port).ok_or(DriverError::NoSuchPort(port));
        match health {
            Health::Http { port, path } => {
                health::http(&addresses(*port)?, self.contents.health_host.as_deref(), path, 200..=399).await
            }
            Health::Tcp { port } => {
                let is_relayed = self.environment.inside.is_some();
                let checked = health::tcp(&addresses(*port)?, is_relayed).await;
                checked.map_err(|error| DriverError::TcpCheck(*port, error))
            }
            Health::Command { .. } => unreachable!("the monitor starts a command as a process"),
        }
    }

    async fn check_port(&self, call: &PortCall) -> Result<(), DriverError> {
        let addresses = self.addresses(call.port).ok_or(DriverError::NoSuchPort(call.port))?;
        let is_relayed = self.environment.inside.is_some();
        health::call(&addresses, call, is_relayed).await
    }
}

impl Driver for HostDriver {
    fn open(&self, secrets: Secrets) -> BoxFuture<'_, Result<(), OpenError>> {
        self.secrets.get_or_init(|| secrets);
        let directories = self.cell.directories.clone();
        async move {
            if self.cell.host.is_gone() {
                return Err(OpenError::Refused("the guardian is gone".to_owned()));
            }
            let is_resumed = self.last_number.is_some();
            if !is_resumed {
                let note = self.note().to_bytes(self.stop_rules.get().copied(), self.crash.get());
                self.cell.host.open(self.id, note);
            }
            let created =
                spawn_blocking(move || directories.make()).await.map_err(io::Error::other).flatten();
            created.map_err(|error| OpenError::Failed(format!("making its folders: {error}")))?;
            self.open_network().await.map_err(OpenError::from)
        }
        .boxed()
    }

    fn prepare<'a>(&'a self, scope: &'a Scope) -> BoxFuture<'a, Result<Option<Health>, DriverError>> {
        self.prepare(scope).boxed()
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        async move {
            // No further process may start.
            *self.next_number.lock().expect("no holder panics") = None;
            // `HostCell::leave` waits for this guard, so that the node reports the end before it restarts.
            let end_guard = Arc::clone(&self.cell.ends).read_owned().await;
            self.cell.end(self.id).await;
            // A repeated close keeps the guard of the first.
            let _ = self.end.set(end_guard);
        }
        .boxed()
    }

    fn start(&self, process: Process) -> BoxFuture<'_, Result<RunningProcess, DriverError>> {
        self.start(process).boxed()
    }

    fn start_reader(&self, reader: FileReader) -> BoxFuture<'_, Result<RunningProcess, DriverError>> {
        self.start_reader(reader).boxed()
    }

    fn signal(&self, process: ProcessNo, signal: Signal) {
        self.cell.host.signal(InstanceProcess { instance: self.id, number: process.0 }, signal);
    }

    fn fetch<'a>(
        &'a self,
        download: &'a Download,
        scope: &'a Scope,
    ) -> BoxFuture<'a, Result<FetchedArchive, DriverError>> {
        self.fetch(download, scope).boxed()
    }

    fn unpack<'a>(
        &'a self,
        fetched: FetchedArchive,
        download: &'a Download,
        scope: &'a Scope,
    ) -> BoxFuture<'a, Result<(), DriverError>> {
        self.unpack(fetched, download, scope).boxed()
    }

    fn upload<'a>(&'a self, upload: &'a Upload, scope: &'a Scope) -> BoxFuture<'a, Result<u64, UploadError>> {
        self.upload(upload, scope).boxed()
    }

    fn check<'a>(&'a self, health: &'a Health) -> BoxFuture<'a, Result<(), DriverError>> {
        self.check(health).boxed()
    }

    fn check_port<'a>(&'a self, call: &'a PortCall) -> BoxFuture<'a, Result<(), DriverError>> {
        self.check_port(call).boxed()
    }

    fn since(&self, step: StepId) -> BoxFuture<'_, Duration> {
        // Without a guardian, the instance is gone too.
        self.cell.host.since(self.id, step).map(Result::unwrap_or_default).boxed()
    }

    fn say(
        &self,
        source: &str,
        stream: Stream,
        text: &str,
        step: Option<StepId>,
        event: Option<OutputEvent>,
    ) {
        // With a step, the guardian writes the text only once, even if a restarted node repeats the step.
        let once = step.map(|step| (self.id, step));
        let to = self.destination(source);
        let event = event.map(|event| serde_json::to_string(&event).expect("wire types are plain data"));
        self.cell.host.say(OwnLines { to, stream, text: text.to_owned(), event, once });
    }

    fn tag_output(&self, version: u32) {
        self.version.get_or_init(|| version);
    }

    fn expect_health(&self, health: &Health) {
        self.health.get_or_init(|| health.clone());
    }

    fn keep_crash(&self, crash: Crash) {
        self.crash.get_or_init(|| crash);
    }

    fn keep_stop_rules(&self, rules: StopRules) {
        self.stop_rules.get_or_init(|| rules);
    }
}

/// The directory for the output of one index, below [`CellDirectories::outputs`]. A hash stands for a guid that is too
/// long for a file's name.
pub fn output_name(process_guid: &str, index: u32) -> PathBuf {
    const NAME_BYTES_MAX: usize = 200;
    let name = match process_guid {
        guid if guid.len() <= NAME_BYTES_MAX => guid.to_owned(),
        guid => format!("{:032x}", xxhash_rust::xxh3::xxh3_128(guid.as_bytes())),
    };
    Path::new(&name).join(index.to_string())
}

/// The same for a task, below a name that no LRP can have.
pub fn task_output_name(guid: &str) -> PathBuf {
    Path::new(TASKS).join(output_name(guid, 0).parent().expect("it was joined from two"))
}

/// Converts the guardian's report of an end. `end` is `None` if the guardian is gone without a report.
fn ended(end: Option<InstanceEnd>, process: &Process) -> ProcessEnd {
    let Some(end) = end else { return ProcessEnd::Failed("the guardian is gone".to_owned()) };
    let status = match end.end {
        End::Exited(status) => status,
        End::Signalled(signal) => 128 + signal, // As shells report it.
        End::NotStarted(failure) => return ProcessEnd::Failed(failure_text(failure, process)),
    };
    ProcessEnd::Exited { status, out_of_memory: end.out_of_memory, held: end.held.bytes }
}

fn failure_text(failure: StartFailure, process: &Process) -> String {
    if failure.step == StartStep::User && failure.errno == nix::errno::Errno::ENOENT as i32 {
        return format!("unable to find user {}", process.user);
    }
    start_failure::text(failure, &process.path, &process.dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn root_is_known_in_every_spelling() {
        assert_eq!(["root", "0", "00", "+0", ""].map(is_root), [true; 5]);
        assert_eq!(["nobody", "65534", "no-such-user"].map(is_root), [false; 3]);
    }
}
