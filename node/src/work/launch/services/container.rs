//! The container of a service, and its last output.

use std::{
    io::{self, PipeReader, Read},
    process::Stdio,
    sync::{Arc, Mutex},
    thread::{self, JoinHandle},
};

use capstan_container::{
    PROGRAM,
    request::{Invocation, Launch},
};
use capstan_types::words::service_output::labelled;
use nix::sys::signal::Signal;
use tokio::{
    process::{Child, Command},
    time::timeout,
};

use super::{Masks, STOP_GRACE, ServiceError, exit_code, killed_by, send};

/// The output of a service that a failed step shows.
const TAIL_BYTES_MAX: usize = 4 * 1024;

/// The running sidecar container (service) of a pipeline step, with its last output.
pub(super) struct ServiceContainer {
    pub(super) name: String,
    launcher: Child,
    is_idle: bool,
    /// Of both streams, masked: a database logs the statements that it refuses.
    tail: Arc<Mutex<Vec<u8>>>,
    reader: JoinHandle<()>,
}

impl ServiceContainer {
    pub(super) fn start(launch: &Launch, masks: &Masks) -> io::Result<Self> {
        let (output, writer) = io::pipe()?;
        let launcher = command(launch.invocation()).stdout(writer.try_clone()?).stderr(writer).spawn()?;
        let tail = Arc::new(Mutex::new(Vec::new()));
        let masks = masks.clone();
        let reader_tail = Arc::clone(&tail);
        let reader = thread::Builder::new().spawn(move || keep_tail(output, &masks, &reader_tail))?;
        Ok(Self { name: launch.name.clone(), launcher, is_idle: launch.idle, tail, reader })
    }

    /// Waits until the service's container exits, and returns that as an error, whatever its exit status is.
    pub(super) async fn exit(&mut self) -> ServiceError {
        match self.launcher.wait().await {
            Ok(status) => ServiceError::Exited(self.name.clone(), exit_code(status)),
            Err(error) => error.into(),
        }
    }

    /// Stops the container. Returns an error if it had exited by itself.
    pub(super) async fn stop(&mut self) -> Option<ServiceError> {
        // Unlike SIGKILL, this lets the launcher remove the container's files.
        send(&self.launcher, Signal::SIGTERM);
        let exit = timeout(STOP_GRACE, self.exit()).await.ok();
        // This fails if it has ended.
        let _ = self.launcher.kill().await;
        let stop_codes = [Signal::SIGTERM, Signal::SIGKILL].map(killed_by);
        let has_exited_by_itself =
            matches!(&exit, Some(ServiceError::Exited(_, code)) if !stop_codes.contains(code));
        if has_exited_by_itself && !self.is_idle { exit } else { None }
    }

    /// Drops the output so far: the messages of a successful start say nothing about a later failure.
    pub(super) fn forget_output(&self) {
        self.tail.lock().expect("no holder panics").clear();
    }

    /// Prints the last output to standard error. Call it after [`Self::stop`]. Summaries of the failure show these
    /// lines only if the service is its cause.
    pub(super) fn print_output(self, is_cause: bool) {
        self.reader.join().expect("reading does not panic");
        let tail = self.tail.lock().expect("no holder panics");
        if !tail.is_empty() {
            // The step may not have ended its last line.
            eprintln!();
        }
        for line in String::from_utf8_lossy(&tail).lines() {
            if is_cause {
                eprintln!("service {}: {line}", self.name);
            } else {
                eprintln!("{}", labelled(&self.name, line));
            }
        }
    }
}

/// Builds a command of this binary. It gets its own process group, because a stop signals the group of this
/// process.
pub(super) fn command(Invocation { args, env, .. }: Invocation) -> Command {
    let mut command = Command::new(PROGRAM);
    command.args(args).envs(env).stdin(Stdio::null()).process_group(0).kill_on_drop(true);
    command
}

/// Reads `output` to its end, and keeps its last [`TAIL_BYTES_MAX`] bytes in `tail`, with secrets masked. A read
/// error counts as the end.
fn keep_tail(mut output: PipeReader, masks: &Masks, tail: &Mutex<Vec<u8>>) {
    let mut buffer = [0; 16 * 1024];
    let mut unmasked = Vec::new();
    loop {
        let count = output.read(&mut buffer).unwrap_or(0);
        let has_ended = count == 0;
        unmasked.extend_from_slice(&buffer[..count]);
        let mut tail = tail.lock().expect("no holder panics");
        tail.extend(masks.drain_masked(&mut unmasked, has_ended));
        let excess = tail.len().saturating_sub(TAIL_BYTES_MAX);
        tail.drain(..excess);
        if has_ended {
            return;
        }
    }
}
