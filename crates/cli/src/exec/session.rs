//! Copies the streams of a session. Input, output and keepalives are independent, so none can block another.

use std::{convert::Infallible, future::pending, time::Duration};

use capstan_client::{
    Client,
    cluster::{EXEC_BYTES_MAX, EXEC_IDLE_MAX, ExecEnd, ExecInput},
};
use tokio::{
    signal::unix::{SignalKind, signal},
    time::timeout,
};

use super::stdio::{self, PIECE_BYTES_MAX};
use crate::failure::Failure;

/// The longest wait for the end of a session. The cell also ends it by itself.
const CLOSE_MAX: Duration = Duration::from_secs(2);

/// An exec session: one command that runs in an instance.
pub(super) struct Session {
    pub(super) client: Client,
    pub(super) id: String,
    pub(super) has_terminal: bool,
}

impl Session {
    /// Returns when the command has ended, and all its output is written.
    pub(super) async fn follow(&self) -> Result<ExecEnd, Failure> {
        tokio::select! {
            end = self.copy_output() => end,
            Err(failure) = self.copy_input() => Err(failure),
            Err(failure) = self.keep_alive() => Err(failure),
        }
    }

    pub(super) async fn close(&self) {
        let close = ExecInput { close: true, ..ExecInput::default() };
        let _ = timeout(CLOSE_MAX, self.client.write_exec(&self.id, &close)).await;
    }

    /// Copies the output of the command to the standard streams. Returns how it ended, once all output is written.
    async fn copy_output(&self) -> Result<ExecEnd, Failure> {
        let (output_sender, written) = stdio::write_output();
        let read = async move {
            let mut offset = 0;
            loop {
                let mut output = self.client.read_exec(&self.id, offset).await?;
                let end = output.end.take();
                offset = output.offset;
                // If the writer has ended, `written` has the reason.
                let _ = output_sender.send(output).await;
                if let Some(end) = end {
                    return Ok::<_, Failure>(end);
                }
            }
        };
        let (end, ()) = tokio::try_join!(read, async { Ok(written.await?) })?;
        Ok(end)
    }

    /// Sends standard input to the command, and resends what the cell has not accepted. Returns only with an error.
    async fn copy_input(&self) -> Result<Infallible, Failure> {
        let mut pieces = stdio::read_input(self.has_terminal);
        let mut input = ExecInput::default();
        loop {
            let data = &mut input.data.0;
            if data.is_empty() {
                match pieces.recv().await {
                    Some(piece) => *data = piece?,
                    None => input.eof = true,
                }
            }
            // Add the input that is already waiting, as far as one call has room.
            while data.len() + PIECE_BYTES_MAX <= EXEC_BYTES_MAX
                && let Ok(piece) = pieces.try_recv()
            {
                data.extend(piece?);
            }

            let accepted = self.client.write_exec(&self.id, &input).await?;
            if accepted.closed {
                // The command takes no more input, but its output may continue.
                return pending().await;
            }
            let accepted_bytes =
                usize::try_from(accepted.offset.saturating_sub(input.offset)).unwrap_or(usize::MAX);
            input.data.0.drain(..accepted_bytes.min(input.data.0.len()));
            input.offset = accepted.offset;
        }
    }

    /// Sends the size of the terminal when it changes. Also keeps the session alive while nobody reads the
    /// output, as in `| less`.
    async fn keep_alive(&self) -> Result<Infallible, Failure> {
        let mut resized = signal(SignalKind::window_change())?;
        loop {
            // A resize and a timeout both lead to the same call.
            let _ = timeout(EXEC_IDLE_MAX / 5, resized.recv()).await;
            let input = ExecInput { resize: self.has_terminal.then(stdio::size), ..ExecInput::default() };
            self.client.write_exec(&self.id, &input).await?;
        }
    }
}
