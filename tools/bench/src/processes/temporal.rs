//! Temporal's development server with a database file, and a Python worker.

use std::{
    fs,
    net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream},
    path::Path,
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};

use super::TIMEOUT;
use crate::{process::Process, scratch::Scratch};

const SCRIPT: &str = "temporal.py";
const POLL_EVERY: Duration = Duration::from_millis(50);

/// Returns a hint about what to install if the Temporal CLI or its Python package is missing.
pub(super) fn missing() -> Option<&'static str> {
    let works = |program, args: &[&str]| {
        Command::new(program).args(args).output().is_ok_and(|output| output.status.success())
    };
    if !works("temporal", &["--version"]) {
        Some("put `temporal` of the package temporalio-cli on the PATH")
    } else if !works("python3", &["-c", "import temporalio"]) {
        Some("`python3` needs the package temporalio")
    } else {
        None
    }
}

/// When dropped, it stops the worker, stops the server, and removes the data, in the order of the fields.
pub(super) struct Temporal {
    address: SocketAddr,
    worker: Process,
    server: Process,
    scratch: Scratch,
}

impl Temporal {
    /// Starts Temporal's development server on `port`, waits until it listens, and then starts the Python worker.
    pub(super) async fn start(data: &Path, port: u16) -> anyhow::Result<Self> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        // Fails if the port is in use, so that the benchmark never sends its load to another server.
        TcpListener::bind(address).with_context(|| format!("cannot use {address}: pass --temporal-port"))?;
        let scratch = Scratch::below(data)?;
        let dir = scratch.path();
        fs::write(dir.join(SCRIPT), include_str!("temporal.py"))?;

        let mut command = Command::new("temporal");
        command.args(["server", "start-dev", "--headless", "--log-level", "error"]);
        command.args(["--ip", &address.ip().to_string(), "--port", &port.to_string()]);
        command.arg("--db-filename").arg(dir.join("temporal.db"));
        let mut server = Process::start(&mut command, &dir.join("server.log"))?;

        let begun = Instant::now();
        while TcpStream::connect(address).is_err() {
            server.check()?;
            ensure!(begun.elapsed() < TIMEOUT, "Temporal did not listen within {TIMEOUT:?}");
            tokio::time::sleep(POLL_EVERY).await;
        }
        let worker = Process::start(&mut python(dir, address), &dir.join("worker.log"))?;
        Ok(Self { address, worker, server, scratch })
    }

    /// Runs `each` workflows for each client, with `jobs` activities in sequence. Returns the seconds.
    pub(super) async fn time(&mut self, jobs: usize, clients: usize, each: usize) -> anyhow::Result<f64> {
        let mut command = python(self.scratch.path(), self.address);
        command.args([jobs, clients, each].map(|number| number.to_string()));
        let log = self.scratch.path().join("clients.log");
        let status = Process::start(&mut command, &log)?.wait_for_exit(TIMEOUT).await;

        // If the server or the worker has ended, report that before the error of the clients.
        self.server.check()?;
        self.worker.check()?;
        let status = status.context("Temporal's clients")?;
        let output = fs::read_to_string(log)?;
        let failure = || format!("Temporal's clients have failed ({status}):\n{output}");
        ensure!(status.success(), failure());
        // The SDK may log warnings before and after the figure.
        output.lines().find_map(|line| line.parse::<f64>().ok()).with_context(failure)
    }
}

fn python(dir: &Path, address: SocketAddr) -> Command {
    let mut command = Command::new("python3");
    command.arg(dir.join(SCRIPT)).arg(address.to_string());
    command
}
