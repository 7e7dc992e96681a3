//! `capstan dev`: a cluster on one machine for development and tests.
//!
//! Each node is a process, `capstan server --config DIR/nK/capstan.toml`, as in production. This supervisor
//! starts the nodes, shows their logs, restarts them after a crash, and stops them in the end. It starts no
//! guardian services, because nothing may outlive it. So instances end with their node.
//!
//! * `layout`: ports and directories. `settings`: configuration files. `variables`: the nodes' environment.
//! * `node_process`: the process of one node. `workers`: the join of workers.
//! * `ready_file`, `greeting`, `output`: output for scripts and people.

mod greeting;
mod layout;
mod node_process;
mod output;
mod ready_file;
mod settings;
mod variables;
mod workers;

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    io::{self, Write},
    net::SocketAddr,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use capstan_client::CallError;
use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    sync::mpsc,
    task::JoinSet,
};
use tokio_util::sync::CancellationToken;

use self::{
    layout::ClusterLayout,
    node_process::{Launch, MachineKey, MachineLayout, NodeEvent},
    output::say,
    settings::UserSettings,
    variables::WithheldVariables,
};
use crate::{
    config::{FileError, directory, home},
    server::specs::{self, directory::SpecsDirError},
};

#[derive(Debug, Clone, Default, clap::Args)]
pub struct DevArgs {
    /// Number of nodes, 1 to 7
    #[arg(long, default_value_t = 3)]
    pub nodes: usize,
    /// Number of workers beside the nodes, up to 32 [default: those of an existing cluster]
    #[arg(long, value_name = "N")]
    pub workers: Option<usize>,
    /// First port of the HTTP APIs; ports for peers are 100 higher
    #[arg(long, value_name = "PORT", default_value_t = 8641)]
    pub base_port: u16,
    /// Directory for the data of the nodes; an existing cluster there starts again
    #[arg(long, value_name = "DIR", default_value = "dev-data", value_parser = home::parser())]
    pub data: PathBuf,
    /// Configuration file for all nodes; its ids, addresses, ports and data directories have no effect
    #[arg(long, env = "CAPSTAN_CONFIG", value_name = "FILE", value_parser = home::parser())]
    pub config: Option<PathBuf>,
    /// Directory with the first request specs of a new cluster; push later ones
    #[arg(long, env = "CAPSTAN_SPECS_DIRECTORY", value_name = "DIR", value_parser = home::parser())]
    pub specs: Option<PathBuf>,
    /// Directory with the job plugins of all nodes
    #[arg(long, env = "CAPSTAN_JOBS_DIRECTORY", value_name = "DIR", value_parser = home::parser())]
    pub jobs: Option<PathBuf>,
    /// Run container images; the volumes of a node are beside its data, in nK-volumes
    #[arg(long)]
    pub images: bool,
    /// Delete the stopped cluster in --data, with its images and volumes, and exit
    #[arg(long)]
    pub delete: bool,
    /// File for addresses and process ids as JSON, written when all nodes are ready and after a restart
    #[arg(long, value_name = "FILE", value_parser = home::parser())]
    pub ready_file: Option<PathBuf>,
    /// Do not restart nodes after a crash
    #[arg(long)]
    pub no_restart: bool,
    /// Log level of the nodes, also by module: warn,capstan_node=debug [default: info]
    #[arg(long, env = "CAPSTAN_LOG_LEVEL", value_name = "FILTER")]
    pub log_level: Option<String>,
}

/// The error of `capstan dev`, which runs a development cluster on one machine.
#[derive(Debug, thiserror::Error)]
pub enum DevError {
    #[error("--nodes {nodes}: a cluster has 1 to 7 voters")]
    NodeCount { nodes: usize },
    #[error("--workers {workers}: a development cluster has at most {} workers", workers::WORKERS_MAX)]
    WorkerCount { workers: usize },
    #[error("cannot invite worker {name}: {source}")]
    Invite { name: String, source: Box<CallError> },
    #[error("--base-port {base_port}: this port and those 100 higher must be between 1 and 65535")]
    BasePort { base_port: u16 },
    #[error(
        "{} has a cluster of {found} nodes, not {wanted}: use --nodes {found}, or another --data",
        directory.display()
    )]
    OtherSize { directory: PathBuf, found: usize, wanted: usize },
    #[error("the cluster in {} is already running: stop it, or use another --data", directory.display())]
    Running { directory: PathBuf },
    #[error("{} has no development cluster: name its directory with --data", directory.display())]
    NoCluster { directory: PathBuf },
    #[error(
        "cannot use port {} for node {node} ({source}): stop the program that listens on {address}, \
         or use another --base-port",
        address.port()
    )]
    Port { node: usize, address: SocketAddr, source: io::Error },
    #[error("cannot use {}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Config(#[from] FileError),
    #[error(transparent)]
    Specs(#[from] SpecsDirError),
    #[error("cannot {attempt}: {source}")]
    System { attempt: &'static str, source: io::Error },
    #[error("{node} did not start ({status}): see its log above")]
    Start { node: String, status: String },
    #[error("all nodes have ended")]
    AllEnded,
}

/// Runs a cluster until SIGINT, SIGTERM or SIGHUP.
pub fn run(args: &DevArgs) -> Result<(), DevError> {
    if args.delete {
        layout::delete(&args.data)?;
        say(&format!("deleted the cluster in {}", args.data.display()));
        return Ok(());
    }
    let begun = Instant::now();
    let settings = UserSettings::read(args)?;
    if let Some(directory) = &settings.specs {
        // Reports errors once, not once for each node.
        specs::directory::load(directory)?;
    }
    let mut layout = ClusterLayout::plan(&args.data, args.nodes, args.base_port)?;
    layout.workers = workers::plan(&layout.directory, args.workers)?;
    layout.check_ports()?;
    layout.write_configs(&settings)?;
    for machine in layout.nodes.extract_if(.., |machine| machine.is_removed()) {
        say(&format!("not starting node {}: it was removed from the cluster", machine.id));
    }
    for machine in layout.workers.extract_if(.., |machine| directory::is_removed(&machine.directory)) {
        say(&format!("not starting worker {}: it was removed from the cluster", machine.name()));
    }

    let variables = std::env::vars_os().filter(|(_, value)| !value.is_empty());
    let withheld = WithheldVariables::among(variables.map(|(name, _)| name));
    for name in &withheld.without_effect {
        say(&format!("{name} has no effect: capstan dev sets it for each node"));
    }

    let system_error = |attempt| move |source| DevError::System { attempt, source };
    let program = std::env::current_exe().map_err(system_error("find the path of this binary"))?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(system_error("start a runtime"))?.block_on(async {
        let signals = Signals::new().map_err(system_error("listen to signals"))?;
        let stop = CancellationToken::new();
        let kill = CancellationToken::new();
        let launch = Launch {
            program,
            args: log_args(args, &settings),
            withheld: withheld.all,
            restart: !args.no_restart,
            stop: stop.clone(),
            kill: kill.clone(),
        };
        tokio::spawn(signals.handle(stop.clone(), kill));
        let cluster = Cluster {
            pids: BTreeMap::new(),
            ready: BTreeSet::new(),
            was_ready: false,
            ready_file: args.ready_file.as_deref(),
            begun,
            stop,
            layout,
        };
        cluster.run(launch).await
    })
}

/// Flags for the log of the nodes. Without them, the configuration file or the environment applies.
fn log_args(args: &DevArgs, given: &UserSettings) -> Vec<OsString> {
    let mut log_args = Vec::new();
    if let Some(level) = &args.log_level {
        log_args.extend(["--log-level", level].map(OsString::from));
    }
    let is_set = std::env::var_os("CAPSTAN_LOG_COLOR").is_some_and(|color| !color.is_empty());
    if !is_set && !given.has_log_color() {
        // A node writes to a pipe, so it cannot see the terminal.
        log_args.extend(["--log-color", &output::is_colored().to_string()].map(OsString::from));
    }
    log_args
}

struct Cluster<'a> {
    layout: ClusterLayout,
    /// The last process of each machine.
    pids: BTreeMap<MachineKey, u32>,
    /// The machines whose last process was ready.
    ready: BTreeSet<MachineKey>,
    /// Whether all nodes have been ready at the same time.
    was_ready: bool,
    ready_file: Option<&'a Path>,
    begun: Instant,
    stop: CancellationToken,
}

impl Cluster<'_> {
    /// Starts the servers, and the workers once all servers are ready. Handles their events until all have ended. The
    /// first error stops the cluster, and is returned.
    async fn run(mut self, launch: Launch) -> Result<(), DevError> {
        let (sender, mut events) = mpsc::unbounded_channel();
        let mut processes = JoinSet::new();
        for server in self.layout.nodes.clone() {
            processes.spawn(node_process::run(MachineLayout::Server(server), launch.clone(), sender.clone()));
        }
        // A weak sender, so that the channel closes when all servers have ended. Starting the workers takes it.
        let mut sender_for_workers = Some(sender.downgrade());
        drop(sender);
        let mut result = Ok(());
        while let Some((node, event)) = events.recv().await {
            let mut handled = self.handle(node, event).await;
            let servers_are_ready = self.ready.len() == self.layout.nodes.len();
            if servers_are_ready
                && let Some(sender) = sender_for_workers.take().and_then(|weak| weak.upgrade())
            {
                handled = handled.and(self.start_workers(&mut processes, &launch, sender).await);
            }
            if let Err(error) = handled {
                self.stop.cancel();
                result = result.and(Err(error));
            }
        }
        let stopped = self.stop.is_cancelled();
        processes.join_all().await;
        if stopped { result } else { Err(DevError::AllEnded) }
    }

    async fn start_workers(
        &self,
        processes: &mut JoinSet<()>,
        launch: &Launch,
        events: mpsc::UnboundedSender<(MachineKey, NodeEvent)>,
    ) -> Result<(), DevError> {
        let client = node_process::client_of_all(&self.layout.nodes);
        for place in &self.layout.workers {
            place.invite(&client).await?;
            let place = MachineLayout::Worker(place.clone(), Box::new(client.clone()));
            processes.spawn(node_process::run(place, launch.clone(), events.clone()));
        }
        Ok(())
    }

    /// Records an event of a machine, and tells the user. Writes the ready file and the greeting when all machines are
    /// ready for the first time. An error means that the cluster cannot start.
    async fn handle(&mut self, node: MachineKey, event: NodeEvent) -> Result<(), DevError> {
        match event {
            NodeEvent::Started { pid } => {
                self.pids.insert(node, pid);
                self.ready.remove(&node);
                self.write_ready_file()
            }
            NodeEvent::Ready => {
                self.ready.insert(node);
                if self.was_ready {
                    say(&format!("{node} is back"));
                } else if self.ready.len() == self.layout.nodes.len() + self.layout.workers.len() {
                    self.was_ready = true;
                    self.write_ready_file()?;
                    self.greet().await;
                }
                Ok(())
            }
            NodeEvent::Ended { status } if self.stop.is_cancelled() => {
                if !status.success() {
                    say(&format!("{node} ended: {status}"));
                }
                Ok(())
            }
            NodeEvent::Ended { status } => {
                say(&format!("{node} ended: {status}"));
                // A node that exits during the first start would fail again. A killed one may start next
                // time.
                match status.code() {
                    Some(_) if !self.was_ready => {
                        Err(DevError::Start { node: node.to_string(), status: status.to_string() })
                    }
                    _ => Ok(()),
                }
            }
            NodeEvent::Failed { reason } => Err(DevError::Start { node: node.to_string(), status: reason }),
        }
    }

    /// Writes the file that lists the nodes for scripts, if one was requested. Does nothing until all nodes have been
    /// ready once.
    fn write_ready_file(&self) -> Result<(), DevError> {
        if !self.was_ready {
            return Ok(());
        }
        let Some(path) = self.ready_file else { return Ok(()) };
        ready_file::write(path, &self.layout, &self.pids)
            .map_err(|source| DevError::File { path: path.to_owned(), source })
    }

    async fn greet(&self) {
        let took = self.begun.elapsed();
        let program = std::env::args().next().unwrap_or_else(|| "capstan".to_owned());
        // Ask a node instead of reading the spec directory, because a push may have replaced those specs.
        let requests = node_process::requests_of(&self.layout.nodes[0]).await;
        let context = capstan_cli::current_context();
        let text = greeting::text(&self.layout, took, &requests, &program, context.as_deref());
        let mut out = io::stdout();
        // Standard output may be closed; the cluster runs all the same.
        let _ = out.write_all(text.as_bytes()).and_then(|()| out.flush());
    }
}

struct Signals {
    interrupt: Signal,
    terminate: Signal,
    hangup: Signal,
}

impl Signals {
    fn new() -> io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hangup: signal(SignalKind::hangup())?,
        })
    }

    async fn next(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
            _ = self.hangup.recv() => {}
        }
    }

    /// Stops the nodes at the first signal and kills them at the second.
    async fn handle(mut self, stop: CancellationToken, kill: CancellationToken) {
        self.next().await;
        say("stopping all nodes; a second ctrl-C kills them");
        stop.cancel();
        // One ctrl-C may arrive twice: from the terminal, and from a script that runs this binary.
        tokio::time::sleep(Duration::from_millis(200)).await;
        self.next().await;
        kill.cancel();
    }
}
