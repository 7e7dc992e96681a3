//! Carries the archive of a volume between files and the sessions of cells.

use std::{
    convert::Infallible,
    fs::File,
    io::{self, Read, Write},
    pin::pin,
    sync::Arc,
    thread,
    time::Duration,
};

use capstan_client::{
    CallError, Client,
    cluster::{
        EXEC_BYTES_MAX, EXEC_IDLE_MAX, ExecBytes, ExecEnd, ExecInput, VolumeEntry, VolumeTransferStart,
        VolumeTransferStarted,
    },
    words,
};
use futures::future::{join_all, select};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::{mpsc, oneshot},
    time::{Instant, sleep, timeout},
};

use super::{find, volume_failure};
use crate::{
    console::Console,
    failure::{Exit, Failure},
};

const POLL_EVERY: Duration = Duration::from_millis(100);
/// The longest wait for the cells before and after the copy.
const CELL_WAIT: Duration = Duration::from_secs(60);
/// The cells also end their sessions by themselves.
const CLOSE_WAIT: Duration = Duration::from_secs(3);

type Pieces = mpsc::Receiver<io::Result<Vec<u8>>>;

/// The end of a transfer on this machine.
pub(super) enum LocalEnd {
    None,
    Input(Box<dyn Read + Send>),
    Output(File),
}

struct Transfer<'a> {
    client: &'a Client,
    name: &'a str,
    started: VolumeTransferStarted,
}

/// Runs a transfer to its end, and returns the volume as it is afterwards.
pub(super) async fn run(
    client: &Client,
    name: &str,
    start: &VolumeTransferStart,
    local: LocalEnd,
    console: &mut Console,
) -> Result<VolumeEntry, Failure> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupted = async || {
        select(pin!(interrupt.recv()), pin!(terminate.recv())).await;
        failed("interrupted")
    };
    let started = tokio::select! {
        started = client.start_volume_transfer(name, start) => started.map_err(volume_failure(name))?,
        failure = interrupted() => return Err(failure),
    };

    let transfer = Transfer { client, name, started };
    let mut may_be_stored = false;
    let copied = tokio::select! {
        copied = transfer.copy(local, &mut may_be_stored, console) => copied,
        never = transfer.keep_alive() => match never {},
        failure = interrupted() => Err(failure),
    };
    if console.terminal.err {
        // Erase the progress line.
        write!(console.err, "\r\x1b[K")?;
    }
    transfer.send_to_all(&ExecInput { close: true, ..ExecInput::default() }).await;

    // Waits for the end of the transfer, so that the next command does not find the volume held. `final_volume`
    // is `None` if this wait fails, and `Some(None)` if the volume is gone.
    let wait = if may_be_stored || copied.is_ok() { CELL_WAIT } else { CLOSE_WAIT };
    let final_volume = tokio::select! {
        volume = transfer.poll_until(|volume| !transfer.is_active(volume)) => volume.ok(),
        _ = timeout(wait, interrupted()) => None,
    };

    match (copied, final_volume) {
        (_, Some(Some(volume))) if transfer.is_stored(&volume) => Ok(volume),
        (Ok(volume), None) => {
            console.note("a node has yet to finish; capstan volume ls shows when it has")?;
            Ok(volume)
        }
        (Ok(volume), Some(final_volume)) => Ok(final_volume.unwrap_or(volume)),
        (Err(_), None) if may_be_stored => {
            let text = format!(
                "lost the cluster at the end: volume {name} has either all its old data, or all the new"
            );
            Err(Failure::new(Exit::Unknown, text, "run the command again"))
        }
        (Err(Failure::Message(mut message)), final_volume) => {
            let result = if matches!(final_volume, Some(None)) { "was not created" } else { "is unchanged" };
            message.text = format!("cannot copy volume {name}, which {result}: {}", message.text);
            Err(Failure::Message(message))
        }
        (Err(failure), _) => Err(failure),
    }
}

impl Transfer<'_> {
    /// Carries the archive from the sending session or the local input, to the receiving session or the local output.
    /// Then waits until the receiver has stored it, and returns the volume. [`Self::deliver`] sets `may_be_stored`.
    async fn copy(
        &self,
        local: LocalEnd,
        may_be_stored: &mut bool,
        console: &mut Console,
    ) -> Result<VolumeEntry, Failure> {
        within_cell_wait(self.await_sessions()).await?;
        let (sender, pieces) = mpsc::channel(2);
        let mut output = None;
        match local {
            LocalEnd::None => {}
            LocalEnd::Input(input) => read_in_background(input, sender.clone()),
            LocalEnd::Output(file) => output = Some(Arc::new(file)),
        }
        // A failed download closes the channel too, but `try_join!` then stops before `deliver` can take that for the
        // end of the archive.
        let download = async move { self.read_session(self.started.sender.as_deref(), Some(&sender)).await };
        let deliver = self.deliver(pieces, output, may_be_stored, console);
        tokio::try_join!(download, deliver, self.read_session(self.started.receiver.as_deref(), None))?;

        let is_export = self.started.receiver.is_none();
        let decided =
            self.poll_until(|volume| is_export || self.is_stored(volume) || !self.is_active(volume));
        let volume = within_cell_wait(decided).await?;
        volume
            .filter(|volume| self.is_stored(volume) || self.is_active(volume))
            .ok_or_else(|| failed(SESSION_ENDED))
    }

    /// Waits until the sessions accept input. A cell opens its session only when it learns of the transfer.
    async fn await_sessions(&self) -> Result<(), Failure> {
        for session in self.sessions() {
            while self.client.write_exec(session, &ExecInput::default()).await.is_err() {
                if find(self.client, self.name).await?.is_none_or(|volume| !self.is_active(&volume)) {
                    // The transfer has ended. Prefer the error in the receiver's output, if it has one.
                    self.read_session(self.started.receiver.as_deref(), None).await?;
                    return Err(failed(SESSION_ENDED));
                }
                sleep(POLL_EVERY).await;
            }
        }
        Ok(())
    }

    /// Reads a session until its command ends, and sends its standard output to `stdout_sink`. Fails with the reason if
    /// the command does. Does nothing without a session.
    async fn read_session(
        &self,
        session: Option<&str>,
        stdout_sink: Option<&mpsc::Sender<io::Result<Vec<u8>>>>,
    ) -> Result<(), Failure> {
        let Some(session) = session else { return Ok(()) };
        let mut offset = 0;
        let mut errors = Vec::new();
        loop {
            let output = self.client.read_exec(session, offset).await.map_err(session_failure)?;
            offset = output.offset;
            errors.extend(output.stderr.0);
            if let Some(stdout_sink) = stdout_sink {
                // If the other end has failed, it has the reason.
                let _ = stdout_sink.send(Ok(output.stdout.0)).await;
            }
            match output.end {
                None => {}
                Some(ExecEnd::ExitCode(0)) => return Ok(()),
                Some(ExecEnd::ExitCode(_)) if errors.is_empty() => {
                    return Err(failed("its process on the node was killed"));
                }
                Some(ExecEnd::ExitCode(_)) => return Err(failed(String::from_utf8_lossy(&errors).trim())),
                Some(ExecEnd::Failure(reason)) => return Err(failed(&reason)),
            }
        }
    }

    /// Writes the pieces to `output`, or else uploads them, and shows the progress. Sets `may_be_stored` before it
    /// sends the end of an upload, because the receiver may store the data from then on.
    async fn deliver(
        &self,
        mut pieces: Pieces,
        output: Option<Arc<File>>,
        may_be_stored: &mut bool,
        console: &mut Console,
    ) -> Result<(), Failure> {
        let mut offset = 0;
        let mut shown_at = Instant::now();
        // On a terminal, each progress line overwrites the previous one.
        let progress_interval = if console.terminal.err { POLL_EVERY } else { Duration::from_secs(10) };
        let line_end = if console.terminal.err { "\x1b[K\r" } else { "\n" };
        while let Some(piece) = pieces.recv().await {
            let piece = piece.map_err(|error| failed(&format!("cannot read the archive: {error}")))?;
            let bytes = piece.len() as u64;
            match &output {
                Some(file) => write_in_background(Arc::clone(file), piece).await?,
                None => {
                    self.upload(ExecInput { offset, data: ExecBytes(piece), ..ExecInput::default() }).await?;
                }
            }
            offset += bytes;
            if shown_at.elapsed() >= progress_interval {
                shown_at = Instant::now();
                write!(console.err, "{}: copied {} so far{line_end}", self.name, words::size(offset))?;
                console.err.flush()?;
            }
        }
        *may_be_stored = output.is_none();
        self.upload(ExecInput { offset, eof: true, ..ExecInput::default() }).await
    }

    /// Sends `input` to the receiving session, if there is one. Repeats it until all its data is accepted, or, for the
    /// end of the archive, until the session has closed its input.
    async fn upload(&self, input: ExecInput) -> Result<(), Failure> {
        let Some(session) = &self.started.receiver else { return Ok(()) };
        loop {
            let accepted = self.client.write_exec(session, &input).await.map_err(session_failure)?;
            if accepted.closed && !input.eof {
                // The command has failed, and `read_session` gets the reason.
                return std::future::pending().await;
            }
            let is_delivered = !input.eof && accepted.offset >= input.offset + input.data.0.len() as u64;
            if accepted.closed || is_delivered {
                return Ok(());
            }
        }
    }

    /// Sends empty input to all sessions for ever, because a session ends after [`EXEC_IDLE_MAX`] without a call.
    async fn keep_alive(&self) -> Infallible {
        loop {
            sleep(EXEC_IDLE_MAX / 5).await;
            self.send_to_all(&ExecInput::default()).await;
        }
    }

    async fn send_to_all(&self, input: &ExecInput) {
        join_all(self.sessions().map(|session| timeout(CLOSE_WAIT, self.client.write_exec(session, input))))
            .await;
    }

    /// Polls the volume until `is_done`. Returns `None` if it is gone, as after a failed import that was to create
    /// it.
    async fn poll_until(
        &self,
        is_done: impl Fn(&VolumeEntry) -> bool,
    ) -> Result<Option<VolumeEntry>, Failure> {
        loop {
            match find(self.client, self.name).await {
                Ok(volume) if volume.as_ref().is_none_or(&is_done) => return Ok(volume),
                Err(failure) if !failure.is_unavailable() => return Err(failure),
                _ => sleep(POLL_EVERY).await,
            }
        }
    }

    fn sessions(&self) -> impl Iterator<Item = &String> {
        self.started.sender.iter().chain(&self.started.receiver)
    }

    fn is_active(&self, volume: &VolumeEntry) -> bool {
        volume.transfer == Some(self.started.revision)
    }

    fn is_stored(&self, volume: &VolumeEntry) -> bool {
        volume.imported == Some(self.started.revision)
    }
}

const SESSION_ENDED: &str = "a node has restarted or was lost, or this command has paused for too long";

async fn within_cell_wait<T>(wait: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    timeout(CELL_WAIT, wait).await.map_err(|_| failed("a node does not respond"))?
}

fn failed(reason: &str) -> Failure {
    Failure::new(Exit::Refused, reason, "remove the cause, and run the command again")
}

fn session_failure(error: CallError) -> Failure {
    match error {
        CallError::Refused { status: 404 | 409, .. } => failed(SESSION_ENDED),
        error => error.into(),
    }
}

/// Sends the input in pieces from a thread. A pipe may block for ever, so the thread does not belong to the
/// runtime.
fn read_in_background(mut input: Box<dyn Read + Send>, pieces: mpsc::Sender<io::Result<Vec<u8>>>) {
    thread::spawn(move || {
        loop {
            let mut piece = Vec::new();
            let read = input.by_ref().take(EXEC_BYTES_MAX as u64).read_to_end(&mut piece);
            if matches!(read, Ok(0)) {
                return;
            }
            let sent = pieces.blocking_send(read.map(|_| piece));
            if sent.is_err() {
                return;
            }
        }
    });
}

/// Writes `piece` on a thread of its own, so that a slow file or pipe does not block the runtime.
async fn write_in_background(mut file: Arc<File>, piece: Vec<u8>) -> Result<(), Failure> {
    let (done, written) = oneshot::channel();
    thread::spawn(move || done.send(file.write_all(&piece)));
    written
        .await
        .map_err(io::Error::other)?
        .map_err(|error| failed(&format!("cannot write the archive: {error}")))
}
