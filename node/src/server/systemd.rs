//! Messages to systemd: that the node serves, and that it makes progress.
//!
//! A process can be alive and stuck. So the node reports progress only after Raft's task, the actors' thread
//! and the disk have responded. Without a report within `WatchdogSec=`, systemd ends the node and starts it
//! again. Other supervisors may use the same protocol, sd_notify(3). Without a supervisor, the node sends
//! nothing.

use std::{
    env,
    fs::File,
    io::{self, Write},
    path::{Path, PathBuf},
    pin::pin,
    process,
    time::Duration,
};

use capstan_guardian::notify::Supervisor;
use capstan_raft_store::handle::ClusterHandle;
use futures::future::{FutureExt, OptionFuture};
use tokio::{
    sync::watch,
    task::spawn_blocking,
    time::{sleep, timeout},
};
use tracing::{error, warn};

use super::actor_thread::ActorPulse;

/// The file that is written in each round, because only a write shows that the disk responds.
pub(super) const PULSE: &str = "pulse";
/// Rounds within the time that systemd waits for a report.
const ROUNDS: u32 = 3;

/// Sends the node's readiness and watchdog notifications to systemd.
#[derive(Debug, Clone, Default)]
pub(super) struct Systemd {
    supervisor: Supervisor,
    /// The longest time between two reports of progress; `None` if no supervisor expects them.
    watchdog_timeout: Option<Duration>,
}

/// The parts of a running node that must make progress.
#[derive(Clone)]
pub(super) struct WatchdogTargets {
    /// `None` on a worker.
    pub(super) cluster: Option<ClusterHandle>,
    pub(super) actors: ActorPulse,
    /// The data directory.
    pub(super) data: PathBuf,
}

impl Systemd {
    /// Reads the variables that systemd sets for a service.
    pub(super) fn of_environment() -> Self {
        let number = |name| env::var(name).ok()?.parse::<u64>().ok();
        let is_for_me = number("WATCHDOG_PID").is_none_or(|pid| pid == u64::from(process::id()));
        let watchdog_micros = number("WATCHDOG_USEC").filter(|micros| *micros > 0 && is_for_me);
        let supervisor = Supervisor::of_environment().unwrap_or_else(|error| {
            warn!(%error, "cannot send messages to NOTIFY_SOCKET");
            Supervisor::default()
        });
        Self { supervisor, watchdog_timeout: watchdog_micros.map(Duration::from_micros) }
    }

    /// Reports that the node serves callers, or that a worker runs.
    pub(super) fn ready(&self) {
        self.send("READY=1");
    }

    /// Sends watchdog notifications to systemd for as long as the node runs, each after the `watchdog_targets` have
    /// responded to a probe. During startup there are no targets yet, so it notifies without a probe: loading a large
    /// state can take long.
    pub(super) async fn report_progress(self, watchdog_targets: watch::Receiver<Option<WatchdogTargets>>) {
        let Some(watchdog_timeout) = self.watchdog_timeout else { return };
        if !self.supervisor.exists() {
            return;
        }
        let round = watchdog_timeout / ROUNDS;
        loop {
            let watchdog_targets = watchdog_targets.borrow().clone();
            if let Some(watchdog_targets) = watchdog_targets {
                watchdog_targets.probe(round).await;
            }
            self.send("WATCHDOG=1");
            sleep(round).await;
        }
    }

    fn send(&self, message: &str) {
        if let Err(error) = self.supervisor.send(message) {
            warn!(%error, message, "cannot send a message to systemd");
        }
    }
}

impl WatchdogTargets {
    /// Returns once all parts have responded. A part that has ended counts as a response, because the server
    /// itself notices its end.
    async fn probe(self, warn_after: Duration) {
        let Self { cluster, actors, data } = self;
        let raft = OptionFuture::from(cluster.as_ref().map(ClusterHandle::ping_raft)).map(drop);
        await_all_responses(warn_after, raft, actors.ping(), probe_disk(data)).await;
    }
}

/// Waits for all parts at the same time. One after the other, they could take longer than systemd waits.
async fn await_all_responses(
    warn_after: Duration,
    raft: impl Future<Output = ()>,
    actors: impl Future<Output = ()>,
    disk: impl Future<Output = ()>,
) {
    tokio::join!(
        await_response("Raft", warn_after, raft),
        await_response("the actors' thread", warn_after, actors),
        await_response("the disk", warn_after, disk),
    );
}

/// Waits for a response. Logs a late one, because systemd may end the node before it arrives.
async fn await_response(part: &str, warn_after: Duration, response: impl Future<Output = ()>) {
    let mut response = pin!(response);
    if timeout(warn_after, &mut response).await.is_err() {
        error!(
            "no response from {part} within {} s: systemd will restart this node soon",
            warn_after.as_secs()
        );
        response.await;
        warn!("{part} responds again");
    }
}

async fn probe_disk(data: PathBuf) {
    // A full disk responds too, with an error.
    let _ = spawn_blocking(move || write_pulse(&data)).await;
}

/// Writes and syncs a small file, because only a write shows that the disk responds.
fn write_pulse(data: &Path) -> io::Result<()> {
    let mut file = File::options().write(true).create(true).truncate(false).open(data.join(PULSE))?;
    file.write_all(b"1\n")?;
    file.sync_data()
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixDatagram;

    use tokio::time::Instant;

    use super::*;

    #[tokio::test]
    async fn a_starting_node_reports_at_once_and_again() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("notify");
        let socket = UnixDatagram::bind(&path).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        let supervisor = Supervisor::at(path.as_os_str()).unwrap();
        let systemd = Systemd { supervisor, watchdog_timeout: Some(Duration::from_millis(3)) };
        let reports = tokio::spawn(systemd.report_progress(watch::channel(None).1));
        let received = move || {
            let mut buffer = [0; 100];
            let length = socket.recv(&mut buffer).unwrap();
            String::from_utf8(buffer[..length].to_vec()).unwrap()
        };
        let twice = spawn_blocking(move || [received(), received()]).await.unwrap();
        assert_eq!(twice, ["WATCHDOG=1", "WATCHDOG=1"]);
        reports.abort();
    }

    #[tokio::test(start_paused = true)]
    async fn a_part_that_hangs_holds_back_the_report() {
        let (responses, response) = tokio::sync::oneshot::channel::<()>();
        let waiting = tokio::spawn(await_response("the disk", Duration::from_secs(1), async {
            let _ = response.await;
        }));
        sleep(Duration::from_secs(100)).await;
        assert!(!waiting.is_finished());
        responses.send(()).unwrap();
        waiting.await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn three_slow_parts_delay_the_report_only_once() {
        let patience = Duration::from_secs(10);
        let start = Instant::now();
        await_all_responses(patience, sleep(patience), sleep(patience), sleep(patience)).await;
        assert!(start.elapsed() < patience * 2, "{:?}", start.elapsed());
    }

    #[test]
    fn a_pulse_is_written_again() {
        let data = tempfile::tempdir().unwrap();
        for _ in 0..2 {
            write_pulse(data.path()).unwrap();
            assert_eq!(std::fs::read(data.path().join(PULSE)).unwrap(), b"1\n");
        }
        write_pulse(&data.path().join("missing")).unwrap_err();
    }
}
