//! The processes of a node: `capstan server` and `capstan guardian`.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use capstan_guardian::Guardian;
use nix::sys::signal::Signal;
use tokio::{task::spawn_blocking, time::sleep};

use crate::process::Process;

/// The time for a guardian to start, and for a node to end. A node first hands its work over, for up to 14 s.
const STEP_MAX: Duration = Duration::from_secs(40);
const POLL_EVERY: Duration = Duration::from_millis(20);

/// When dropped, it ends everything on the node at once.
pub(super) struct Node {
    pub(super) id: u64,
    program: PathBuf,
    /// The configuration and the logs are beside this directory.
    data: PathBuf,
    starts: u32,
    server: Process,
    guardian: Process,
}

/// A command of this binary. It ignores the settings in the environment of the benchmark.
pub(super) fn command(program: &Path) -> Command {
    let mut command = Command::new(program);
    for (name, _) in env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("CAPSTAN_")) {
        command.env_remove(name);
    }
    command
}

impl Node {
    /// Writes the configuration, starts the guardian, waits until it responds, and then starts the server. systemd uses
    /// the same order.
    pub(super) async fn start(id: u64, program: &Path, data: PathBuf, config: &str) -> anyhow::Result<Self> {
        let file = data.with_extension("toml");
        fs::create_dir(&data)?;
        fs::write(&file, config)?;
        let log = data.with_extension("guardian.log");
        let mut guardian = Process::start(command(program).args(["guardian", "--config"]).arg(file), &log)?;
        let begun = Instant::now();
        while ping_guardian(program, &data).await?.is_none() {
            guardian.check()?;
            ensure!(begun.elapsed() < STEP_MAX, "the guardian of node {id} does not answer");
            sleep(POLL_EVERY).await;
        }
        let server = start_server(program, &data, 1)?;
        Ok(Self { id, program: program.to_owned(), data, starts: 1, server, guardian })
    }

    /// Fails if a process has ended.
    pub(super) fn check(&mut self) -> anyhow::Result<()> {
        self.server.check()?;
        self.guardian.check()
    }

    /// Restarts the node as systemd does. Returns the time in which its guardian answered a greeting while
    /// the node was away. If there is a new program, the guardian first replaces its own.
    pub(super) async fn restart(&mut self) -> anyhow::Result<Duration> {
        // SIGUSR1 makes the server exit for a restart.
        self.server.signal(Signal::SIGUSR1)?;
        let status = self.server.wait_for_exit(STEP_MAX).await?;
        ensure!(status.success(), "node {} ended with {status} instead of restarting", self.id);
        let response_time = ping_guardian(&self.program, &self.data).await?;
        let response_time =
            response_time.with_context(|| format!("the guardian of node {} has ended", self.id))?;
        self.starts += 1;
        self.server = start_server(&self.program, &self.data, self.starts)?;
        Ok(response_time)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // SIGKILL, because after SIGTERM the node would move its instances to other nodes. The guardian is
        // dropped next, and ends them.
        if let Err(error) = self.server.kill() {
            eprintln!("bench: node {}: {error:#}", self.id);
        }
    }
}

/// Starts a server with the configuration file beside its directory `data`. `start` numbers the starts of this node, so
/// that each has its own log file.
fn start_server(program: &Path, data: &Path, start: u32) -> anyhow::Result<Process> {
    let config = data.with_extension("toml");
    let log = data.with_extension(format!("{start}.log"));
    Process::start(command(program).args(["server", "--config"]).arg(config), &log)
}

/// Connects to the guardian of a data directory as a node with the binary `program` would, and disconnects. Returns how
/// long the handshake took, or `None` if no guardian listens.
async fn ping_guardian(program: &Path, data: &Path) -> anyhow::Result<Option<Duration>> {
    let program = program.to_owned();
    let data = data.to_owned();
    let response_time = spawn_blocking(move || {
        let begun = Instant::now();
        Guardian::reach_as(&program, &data).map(|guardian| guardian.map(|_| begun.elapsed()))
    });
    Ok(response_time.await??)
}
