//! The driver of a real cell: processes of this machine, started by the guardian.
//!
//! An instance has its own folder and, with `cell.netns`, its own network (`network.rs`). It shares
//! everything else with the machine. The guardian writes its output to files. Processes of this program move
//! archives and files (`transfer.rs`), and end with the instance. The cell itself checks its health
//! (`health.rs`).
//!
//! The guardian may keep an instance while its node restarts, with a note for the next driver (`kept.rs`).

mod downloads;
mod files;
mod folders;
mod health;
mod kept;
mod network;
mod transfer;

use std::{
    io, mem,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    path::{Path, PathBuf},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use capstan_guardian::{
    client::{GuardianGone, InstanceClient, InstanceStarted, start_failure},
    protocol::{
        End, StartFailure, StartStep,
        instance::{
            Destination, InstanceEnd, InstanceId, InstanceProcess, InstanceSignal, InstanceSpec, Output,
            OwnLines, ProcessPlacement, Resources,
        },
    },
};
use capstan_model::lrp::{
    action::{Download, Upload},
    version::Health,
};
use futures::future::{BoxFuture, FutureExt};
use nix::unistd::{User, geteuid};
use tokio::{
    sync::{OwnedRwLockReadGuard, RwLock, Semaphore},
    task::spawn_blocking,
};

pub use self::{
    folders::Folders,
    kept::Kept,
    transfer::{ARGUMENT as TRANSFER_ARGUMENT, main as main_transfer},
};
use self::{
    kept::{FIRST_INSIDE, Note},
    network::OwnNetwork,
};
use super::{
    driver::{
        Driver, Fetched, Keep, OpenError, Process, ProcessEnd, ProcessNo, Running, Signal, StepId, Stream,
        UploadError,
    },
    environment::Environment,
    network::Networks,
    ports::PortLease,
    steps::Scope,
};

/// The most archives that a cell fetches at once.
const FETCHES_MAX: usize = 5;
/// The most files that a cell sends at once.
const UPLOADS_MAX: usize = 5;

/// The same for all instances of a cell.
#[derive(Debug)]
pub struct HostCell {
    host: InstanceClient,
    folders: Folders,
    may_be_root: bool,
    networks: Networks,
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
    /// The name of its output below [`Folders::outputs`].
    output: PathBuf,
    environment: Environment,
    resources: Resources,
    /// Set when the instance is opened, if it has its own network.
    network: OnceLock<OwnNetwork>,
    /// Returned when this is dropped.
    ports: PortLease,
    last_number: Option<u32>,
    /// The number for the next process.
    numbers: AtomicU32,
    /// Set when the instance has ended, and released when this is dropped.
    end: OnceLock<OwnedRwLockReadGuard<()>>,
}

/// An instance to drive.
#[derive(Debug)]
pub struct Instance {
    pub id: InstanceId,
    /// The name of its output below [`Folders::outputs`]; see [`output_name`].
    pub output: PathBuf,
    pub environment: Environment,
    pub resources: Resources,
    pub ports: PortLease,
    /// The number of its last process, if the guardian has kept the instance.
    pub last_number: Option<u32>,
}

impl HostCell {
    /// `may_be_root`: whether instances may run as root. If this process is not root, all instances run as
    /// one user: the work user, or else that of this process.
    pub fn new(host: InstanceClient, folders: Folders, may_be_root: bool, networks: Networks) -> Self {
        Self {
            host,
            folders,
            may_be_root,
            networks,
            fetches: Semaphore::new(FETCHES_MAX),
            uploads: Semaphore::new(UPLOADS_MAX),
            ends: Arc::default(),
        }
    }

    /// Leaves all instances to the next incarnation of the node: none ends from now on. Returns when the
    /// drivers of those that have ended are dropped.
    pub async fn leave(&self) {
        let ends = Arc::clone(&self.ends).write_owned().await;
        // This keeps the lock for ever.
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

    /// Removes the files of an instance that has ended.
    async fn remove_after(&self, id: InstanceId, ended: Result<(), GuardianGone>) {
        if ended.is_err() {
            // The guardian is gone, and everything with it. The next incarnation removes the folder.
            return;
        }
        let (folder, downloads) = (self.folders.instance(id), self.folders.downloads.clone());
        let host = self.host.clone();
        let removed = spawn_blocking(move || {
            downloads::remove_of(&downloads, id)?;
            host.remove(&folder)
        });
        if let Err(error) = removed.await.map_err(io::Error::other).flatten() {
            tracing::warn!(instance = %id, %error, "cannot remove the files of an instance");
        }
    }

    /// Checks the user that a process of the instance asks for.
    fn user(&self, user: &str) -> Result<Option<String>, String> {
        if geteuid().is_root() && !self.may_be_root && is_root(user) {
            return Err("running as root is not allowed on this cell".to_owned());
        }
        Ok(Some(user.to_owned()))
    }
}

/// Whether a guardian that is root stays root for this name or number of a user.
fn is_root(user: &str) -> bool {
    let named = || User::from_name(user).ok().flatten().map(|user| user.uid.as_raw());
    user.is_empty() || user.parse().ok().or_else(named) == Some(0)
}

impl HostDriver {
    pub fn new(cell: Arc<HostCell>, instance: Instance) -> Self {
        let Instance { id, output, environment, resources, ports, last_number } = instance;
        let numbers = AtomicU32::new(last_number.unwrap_or(0) + 1);
        let (network, end) = (OnceLock::new(), OnceLock::new());
        Self { cell, id, output, environment, resources, network, ports, last_number, numbers, end }
    }

    fn note(&self) -> Note {
        Note::V1 {
            output: self.output.clone(),
            ports: self.ports.ports().to_vec(),
            own_network: self.environment.own_network,
        }
    }

    /// Describes a process of the cell for the instance.
    fn spec(
        &self,
        program: &str,
        args: Vec<String>,
        user: Option<String>,
        step: Option<StepId>,
    ) -> InstanceSpec {
        InstanceSpec {
            process: InstanceProcess {
                instance: self.id,
                number: self.numbers.fetch_add(1, Ordering::Relaxed),
            },
            program: program.to_owned(),
            args,
            env: Vec::new(),
            folder: self.cell.folders.instance(self.id),
            directory: None,
            user,
            open_files: None,
            resources: self.resources,
            output: Output::Held,
            // Processes of the cell use the network of the machine.
            place: ProcessPlacement::Inside { network: None },
            step,
        }
    }

    async fn start(&self, process: Process) -> Result<Running, String> {
        let user = self.cell.user(&process.user)?;
        let output = match &process.keep {
            Keep::Held => Output::Held,
            Keep::Output(source) => Output::Files(self.destination(source)),
        };
        let args = process.args.iter().map(ToString::to_string).collect();
        if self.environment.own_network {
            self.numbers.fetch_max(FIRST_INSIDE, Ordering::Relaxed);
        }
        let spec = InstanceSpec {
            env: self.environment.of_process(&process.env),
            directory: (!process.dir.is_empty()).then(|| PathBuf::from(&*process.dir)),
            open_files: process.open_files,
            output,
            place: self.place(),
            ..self.spec(&process.path, args, user, process.step)
        };
        let number = ProcessNo(spec.process.number);
        let InstanceStarted { executed, end } =
            self.cell.host.start(spec).await.map_err(|refused| refused.to_string())?;
        let cut_off = self.cut_off();
        let end = async move {
            tokio::select! {
                biased;
                end = end => end.map_or_else(|_| lost(), |end| ended(end, &process)),
                reason = cut_off => ProcessEnd::Failed(reason),
            }
        };
        let executed = executed.map(|executed| executed.is_ok()).boxed();
        Ok(Running { process: number, executed, end: end.boxed() })
    }

    fn destination(&self, source: &str) -> Destination {
        Destination { folder: self.cell.folders.outputs.join(&self.output), source: source.to_owned() }
    }

    /// The addresses at which the cell itself reaches a port of the definition, the likeliest first. `None`
    /// if the definition has no such port.
    fn addresses(&self, port: u16) -> Option<Vec<SocketAddr>> {
        let port = self.ports.ports().iter().find(|mapping| mapping.container == port)?.host;
        let address = self.environment.address;
        let local: IpAddr = match address {
            _ if address.is_loopback() => address,
            IpAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
            IpAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
        };
        // Another machine may translate the address for callers, so that the cell cannot use it.
        let mut addresses = vec![SocketAddr::new(local, port), SocketAddr::new(address, port)];
        addresses.dedup();
        Some(addresses)
    }

    async fn check(&self, health: &Health) -> Result<(), String> {
        let (Health::Http { port, .. } | Health::Tcp { port }) = health;
        let addresses = self.addresses(*port).ok_or_else(|| format!("the instance has no port {port}"))?;
        match health {
            Health::Http { path, .. } => health::http(&addresses, path).await,
            Health::Tcp { port } => {
                let checked = health::tcp(&addresses, self.environment.own_network).await;
                checked.map_err(|error| format!("port {port}: {error}"))
            }
        }
    }
}

impl Driver for HostDriver {
    fn open(&self) -> BoxFuture<'_, Result<(), OpenError>> {
        let folders = self.cell.folders.clone();
        async move {
            if self.cell.host.is_gone() {
                return Err(OpenError::Refused("the guardian is gone".to_owned()));
            }
            if self.last_number.is_none() {
                self.cell.host.open(self.id, self.note().to_bytes());
            }
            let made = spawn_blocking(move || folders.make()).await.map_err(io::Error::other).flatten();
            made.map_err(|error| OpenError::Failed(format!("making its folders: {error}")))?;
            self.open_network().await.map_err(OpenError::Failed)
        }
        .boxed()
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        async move {
            let end = Arc::clone(&self.cell.ends).read_owned().await;
            self.cell.end(self.id).await;
            // An instance ends once.
            let _ = self.end.set(end);
        }
        .boxed()
    }

    fn start(&self, process: Process) -> BoxFuture<'_, Result<Running, String>> {
        self.start(process).boxed()
    }

    fn signal(&self, process: ProcessNo, signal: Signal) {
        let signal = match signal {
            Signal::Terminate => InstanceSignal::Terminate,
            Signal::Kill => InstanceSignal::Kill,
        };
        self.cell.host.signal(InstanceProcess { instance: self.id, number: process.0 }, signal);
    }

    fn fetch<'a>(
        &'a self,
        download: &'a Download,
        scope: &'a Scope,
    ) -> BoxFuture<'a, Result<Fetched, String>> {
        self.fetch(download, scope).boxed()
    }

    fn unpack<'a>(
        &'a self,
        fetched: Fetched,
        download: &'a Download,
        scope: &'a Scope,
    ) -> BoxFuture<'a, Result<(), String>> {
        self.unpack(fetched, download, scope).boxed()
    }

    fn upload<'a>(&'a self, upload: &'a Upload, scope: &'a Scope) -> BoxFuture<'a, Result<u64, UploadError>> {
        self.upload(upload, scope).boxed()
    }

    fn check<'a>(&'a self, health: &'a Health) -> BoxFuture<'a, Result<(), String>> {
        self.check(health).boxed()
    }

    fn since(&self, step: StepId) -> BoxFuture<'_, Duration> {
        // Without a guardian, the instance is gone too.
        self.cell.host.since(self.id, step).map(Result::unwrap_or_default).boxed()
    }

    fn say(&self, source: &str, stream: Stream, text: &str, step: Option<StepId>) {
        let once = step.map(|step| (self.id, step));
        let to = self.destination(source);
        self.cell.host.say(OwnLines { to, stream, text: text.to_owned(), once });
    }
}

/// The folder for the output of one index, below [`Folders::outputs`]. A hash stands for a guid that is too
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
    Path::new(".tasks").join(output_name(guid, 0).parent().expect("it was joined from two"))
}

fn lost() -> ProcessEnd {
    ProcessEnd::Failed("the guardian is gone".to_owned())
}

/// Describes a process of the cell for [`ended`].
fn process_of_cell(program: &str) -> Process {
    Process {
        path: program.into(),
        args: Vec::new(),
        dir: "".into(),
        env: Vec::new(),
        user: "".into(),
        open_files: None,
        keep: Keep::Held,
        step: None,
    }
}

fn ended(end: InstanceEnd, process: &Process) -> ProcessEnd {
    let status = match end.end {
        End::Exited(status) => status,
        End::Signalled(number) => 128 + number,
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
