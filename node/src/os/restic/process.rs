//! One process of restic.

use std::{
    io,
    process::Stdio,
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use capstan_api::ports::RepositoryError;
use capstan_model::backups::RepositoryAccess;
use capstan_types::cluster::EXEC_BYTES_MAX;
use nix::{
    fcntl::{FcntlArg, fcntl},
    sys::signal::{SIGINT, kill},
    unistd::Pid,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    process::{Child, ChildStderr, ChildStdin, ChildStdout, Command},
    task::JoinHandle,
    time::timeout,
};

use super::failure;

/// So much of the end of standard error is kept.
const ERROR_BYTES_MAX: usize = 8 * 1024;
/// A list of 200,000 snapshots takes less.
const OUTPUT_BYTES_MAX: u64 = 512 * 1024 * 1024;
const PIPE_BYTES: i32 = 1024 * 1024;
/// The time from SIGINT, at which restic removes its lock, to SIGKILL.
const STOP_GRACE: Duration = Duration::from_secs(10);

/// Dropping it ends the process.
pub(super) struct Process {
    child: Option<Child>,
    input: Option<ChildStdin>,
    output: ChildStdout,
    errors: Arc<Mutex<Vec<u8>>>,
    collector: JoinHandle<()>,
    access: RepositoryAccess,
}

impl Process {
    /// Spawns restic with piped output, and starts a task that collects its standard error.
    pub(super) fn start(
        command: &mut Command,
        access: RepositoryAccess,
        server: &str,
    ) -> Result<Self, RepositoryError> {
        let spawned = command.stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true).spawn();
        let mut child = spawned.map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => RepositoryError::NotInstalled(server.to_owned()),
            _ => RepositoryError::Other(format!("it cannot start: {error}")),
        })?;
        let input = child.stdin.take();
        let output = child.stdout.take().expect("it is piped");
        // Larger pipes only save time.
        let _ = fcntl(&output, FcntlArg::F_SETPIPE_SZ(PIPE_BYTES));
        if let Some(input) = &input {
            let _ = fcntl(input, FcntlArg::F_SETPIPE_SZ(PIPE_BYTES));
        }
        let errors = Arc::default();
        let collector = tokio::spawn(collect(child.stderr.take().expect("it is piped"), Arc::clone(&errors)));
        Ok(Self { child: Some(child), input, output, errors, collector, access })
    }

    pub(super) async fn write(&mut self, bytes: &[u8], stall_max: Duration) -> Result<(), RepositoryError> {
        let input = self.input.as_mut().expect("only a backup gets input");
        match timeout(stall_max, input.write_all(bytes)).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) => {
                // If restic has failed, its own error takes precedence.
                self.finish(stall_max).await?;
                Err(RepositoryError::Other(error.to_string()))
            }
            Err(_) => Err(self.stalled(stall_max)),
        }
    }

    /// The next piece of the output; `None` at its end.
    pub(super) async fn read(&mut self) -> Option<Bytes> {
        let mut piece = BytesMut::with_capacity(EXEC_BYTES_MAX);
        let count = self.output.read_buf(&mut piece).await.ok()?;
        (count > 0).then(|| piece.freeze())
    }

    /// Closes the input, waits until restic exits, and returns the rest of its output. If it has failed, the error has
    /// the cause from its standard error.
    pub(super) async fn finish(&mut self, time_max: Duration) -> Result<Vec<u8>, RepositoryError> {
        self.input = None;
        let mut output = Vec::new();
        let child = self.child.as_mut().expect("only its drop takes it");
        let ended = async {
            (&mut self.output).take(OUTPUT_BYTES_MAX).read_to_end(&mut output).await?;
            let status = child.wait().await?;
            // A program that restic has started, such as ssh, may keep the pipe open.
            drop(timeout(Duration::from_secs(1), &mut self.collector).await);
            Ok::<_, io::Error>(status)
        };
        match timeout(time_max, ended).await {
            Ok(Ok(status)) if status.success() => Ok(output),
            Ok(Ok(status)) => Err(failure::classify(&self.errors(), &status.to_string())),
            Ok(Err(error)) => Err(RepositoryError::Other(error.to_string())),
            Err(_) => Err(self.stalled(time_max)),
        }
    }

    /// The error for a process that makes no progress. Newer versions print most errors and try again, so standard
    /// error may name the cause.
    pub(super) fn stalled(&self, waited: Duration) -> RepositoryError {
        let no_progress = format!("restic has made no progress for {}", humantime::format_duration(waited));
        match failure::classify(&self.errors(), &no_progress) {
            RepositoryError::Other(message) => RepositoryError::Unreachable(message),
            known => known,
        }
    }

    fn errors(&self) -> String {
        self.access.mask(&String::from_utf8_lossy(&self.errors.lock().expect("no holder panics")))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let Some(mut child) = self.child.take() else { return };
        let Some(pid) = child.id().and_then(|pid| pid.try_into().ok()) else { return };
        // It may have ended.
        let _ = kill(Pid::from_raw(pid), SIGINT);
        // Keep the input open until restic has ended: at the end of its input, it would save a snapshot.
        let input = self.input.take();
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move {
                let _ = timeout(STOP_GRACE, child.wait()).await;
                // This kills the process if it still runs.
                drop(child);
                drop(input);
            });
        }
    }
}

/// Keeps the last [`ERROR_BYTES_MAX`] bytes of standard error in `errors`.
async fn collect(mut stream: ChildStderr, errors: Arc<Mutex<Vec<u8>>>) {
    let mut buffer = vec![0; ERROR_BYTES_MAX];
    while let Ok(count @ 1..) = stream.read(&mut buffer).await {
        let mut errors = errors.lock().expect("no holder panics");
        errors.extend_from_slice(&buffer[..count]);
        let surplus = errors.len().saturating_sub(ERROR_BYTES_MAX);
        errors.drain(..surplus);
    }
}
