//! The guardian service of a node, as a systemd unit runs it.

use std::{
    fs::File,
    path::Path,
    process::{Child, Stdio},
};

use tokio::{net::UnixDatagram, time::timeout};

use super::{Node, PATIENCE, node};

/// Runs the service of the program `$0` with the configuration file `$1`, and stops it with SIGTERM when
/// standard input ends. So it ends with this process, even if this one is killed.
const RUN: &str = "\"$0\" guardian --config \"$1\" & read -r _; kill -s TERM $!; wait $!";

/// Dropping this stops the service, and waits for its end.
pub(super) struct Guardian(Child);

impl Drop for Guardian {
    fn drop(&mut self) {
        // This closes standard input first.
        let _ = self.0.wait();
    }
}

impl Guardian {
    async fn start(program: &Path, config: &Path, log: File) -> Self {
        let notices = config.with_extension("notify");
        let systemd = UnixDatagram::bind(&notices).unwrap();
        let shell = node::without_settings(Path::new("/bin/sh"))
            .args(["-c", RUN])
            .args([program, config])
            .env("PATH", node::path(config))
            .env("NOTIFY_SOCKET", &notices)
            .stdin(Stdio::piped())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap();
        let guardian = Self(shell);
        let mut notice = [0; 64];
        let length =
            timeout(PATIENCE, systemd.recv(&mut notice)).await.expect("the guardian listens").unwrap();
        assert_eq!(&notice[..length], b"READY=1");
        std::fs::remove_file(notices).unwrap();
        guardian
    }
}

impl Node {
    /// Starts a guardian service, which must happen before the node starts. It keeps the instances while the
    /// node restarts.
    pub(crate) async fn start_guardian(&mut self) {
        assert!(self.guardian.is_none(), "node {} has a guardian service already", self.id);
        let guardian = Guardian::start(&self.program, &self.config, self.open_log()).await;
        self.guardian = Some(guardian);
    }

    /// Stops the guardian service, which ends the instances that it has kept.
    pub(crate) fn stop_guardian(&mut self) {
        self.guardian = None;
    }
}
