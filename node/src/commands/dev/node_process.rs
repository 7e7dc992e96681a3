//! Runs one node as a process: starts it, restarts it after a crash, and stops it in the end.

use std::{
    ffi::OsString,
    path::{Path, PathBuf},
    process::{ExitStatus, Stdio},
    time::Duration,
};

use capstan_client::{Client, ClientOptions, spin_cycle::RequestListEntry};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use tokio::{
    process::{Child, Command},
    sync::mpsc,
    time::{Instant, sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{
    layout::{CONFIG, NodeLayout},
    output,
    workers::WorkerLayout,
};
use crate::config::directory;

/// The time between calls to a node that is not ready.
const CALL_EVERY: Duration = Duration::from_millis(10);
/// The time limit of such a call.
const CALL_MAX: Duration = Duration::from_secs(1);
/// The time from SIGTERM to SIGKILL.
const STOP_MAX: Duration = Duration::from_secs(15);
/// The pause before a restart, which doubles with each further crash.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// After this time without a crash, the next pause is the shortest again.
const STABLE_AFTER: Duration = Duration::from_secs(10);

/// A machine of the cluster: a server by its id, or a worker by its number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
pub(super) enum MachineKey {
    #[display("node {_0}")]
    Server(usize),
    #[display("worker w{_0}")]
    Worker(usize),
}

/// A machine to run.
pub(super) enum MachineLayout {
    Server(NodeLayout),
    /// With a client of all servers.
    Worker(WorkerLayout, Box<Client>),
}

/// A life cycle event of a node process that `capstan dev` supervises.
#[derive(Debug)]
pub(super) enum NodeEvent {
    Started {
        pid: u32,
    },
    Ready,
    Ended {
        status: ExitStatus,
    },
    /// The node cannot be started at all.
    Failed {
        reason: String,
    },
}

/// The launch settings that all nodes share.
#[derive(Debug, Clone)]
pub(super) struct Launch {
    pub(super) program: PathBuf,
    /// Arguments beside the configuration file.
    pub(super) args: Vec<OsString>,
    /// Variables that the nodes do not inherit.
    pub(super) withheld: Vec<OsString>,
    /// Whether to restart a node that has crashed.
    pub(super) restart: bool,
    /// Stops all nodes.
    pub(super) stop: CancellationToken,
    /// Kills all nodes.
    pub(super) kill: CancellationToken,
}

/// Runs a node until `launch.stop` or its removal from the cluster, and reports its events. With `launch.restart`,
/// restarts it after each crash, with exponential backoff.
pub(super) async fn run(
    machine: MachineLayout,
    launch: Launch,
    events: mpsc::UnboundedSender<(MachineKey, NodeEvent)>,
) {
    let (key, data) = match &machine {
        MachineLayout::Server(machine) => (MachineKey::Server(machine.id), &machine.directory),
        MachineLayout::Worker(machine, _) => (MachineKey::Worker(machine.number), &machine.directory),
    };
    let report = |event| {
        // The receiver stays open until all nodes have ended.
        let _ = events.send((key, event));
    };
    let mut crashes = 0;
    loop {
        let begun = Instant::now();
        let mut child = match start(key, data, &launch) {
            Ok(child) => child,
            Err(error) => return report(NodeEvent::Failed { reason: error.to_string() }),
        };
        let pid = child.id().expect("the process has not been waited for yet");
        // The node stops when its standard input closes. `Child::wait` would close it, so it is held here.
        let _stdin = child.stdin.take();
        report(NodeEvent::Started { pid });
        tokio::select! {
            () = wait_until_ready(&machine) => report(NodeEvent::Ready),
            _ = child.wait() => {}
            () = launch.stop.cancelled() => {}
        }
        let status = tokio::select! {
            status = child.wait() => status,
            () = launch.stop.cancelled() => stop(&mut child, &launch.kill).await,
        };
        match status {
            Ok(status) => report(NodeEvent::Ended { status }),
            Err(error) => return report(NodeEvent::Failed { reason: error.to_string() }),
        }
        if !launch.restart || launch.stop.is_cancelled() || directory::is_removed(data) {
            return;
        }
        crashes = if begun.elapsed() >= STABLE_AFTER { 0 } else { crashes + 1 };
        tokio::select! {
            () = sleep(pause(crashes)) => {}
            () = launch.stop.cancelled() => return,
        }
    }
}

fn pause(crashes: u32) -> Duration {
    let doublings = crashes.saturating_sub(1).min(16);
    PAUSE_MIN.saturating_mul(1 << doublings).min(PAUSE_MAX)
}

fn start(key: MachineKey, data: &Path, launch: &Launch) -> std::io::Result<Child> {
    let mut command = Command::new(&launch.program);
    command
        .arg("server")
        .arg("--config")
        .arg(data.join(CONFIG))
        .args(&launch.args)
        // A node stops when this pipe closes, so it ends with the supervisor even after a crash.
        .arg("--supervised")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        // In its own group, so that ctrl-C in a terminal reaches the supervisor alone, which then stops the
        // nodes.
        .process_group(0);
    for name in &launch.withheld {
        command.env_remove(name);
    }
    let mut child = command.spawn()?;
    if let Some(stdout) = child.stdout.take() {
        tokio::spawn(output::copy(key, stdout));
    }
    if let Some(stderr) = child.stderr.take() {
        tokio::spawn(output::copy(key, stderr));
    }
    Ok(child)
}

async fn wait_until_ready(machine: &MachineLayout) {
    let client = match machine {
        MachineLayout::Server(machine) => client_of(machine),
        MachineLayout::Worker(machine, servers) => {
            let begun = Instant::now();
            while !machine.is_ready(servers, begun.elapsed()).await {
                sleep(CALL_EVERY).await;
            }
            return;
        }
    };
    while !client.ready().await.is_ok_and(|response| response.ready) {
        sleep(CALL_EVERY).await;
    }
}

/// The requests that a node offers; none if callers need a token.
pub(super) async fn requests_of(place: &NodeLayout) -> Vec<RequestListEntry> {
    client_of(place).request_list().await.unwrap_or_default()
}

/// A client that calls any of these nodes.
pub(super) fn client_of_all(places: &[NodeLayout]) -> Client {
    let addresses = places.iter().map(|place| place.http.to_string()).collect();
    Client::with_options(addresses, ClientOptions::default()).expect("host:port is an address")
}

/// A client that calls this node alone.
fn client_of(place: &NodeLayout) -> Client {
    let options = ClientOptions {
        timeout: CALL_MAX,
        attempt_timeout: CALL_MAX,
        connect_patience: Duration::ZERO,
        ..ClientOptions::default()
    };
    Client::with_options(vec![place.http.to_string()], options).expect("host:port is an address")
}

/// Stops a node with SIGTERM. Kills it after [`STOP_MAX`], or earlier when `at_once` is cancelled.
async fn stop(child: &mut Child, at_once: &CancellationToken) -> std::io::Result<ExitStatus> {
    if let Some(pid) = child.id().and_then(|pid| i32::try_from(pid).ok()) {
        // If the node has just ended, the wait below returns at once.
        let _ = kill(Pid::from_raw(pid), Signal::SIGTERM);
    }
    tokio::select! {
        ended = timeout(STOP_MAX, child.wait()) => {
            if let Ok(status) = ended {
                return status;
            }
        }
        () = at_once.cancelled() => {}
    }
    child.kill().await?;
    child.wait().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_the_longest() {
        let pauses = [0, 1, 2, 3, 6, 7, 100].map(|crashes| pause(crashes).as_millis());
        assert_eq!(pauses, [100, 100, 200, 400, 3_200, 5_000, 5_000]);
    }
}
