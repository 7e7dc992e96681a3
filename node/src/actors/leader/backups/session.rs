//! The exec sessions through which archives travel between a cell and the leader.

use std::{convert::Infallible, sync::Arc};

use bytes::Bytes;
use capstan_api::ports::{ExecError, ExecSessions, SessionKey};
use capstan_model::ids::NodeId;
use capstan_raft_store::runtime;
use capstan_types::cluster::{EXEC_IDLE_MAX, ExecBytes, ExecEnd, ExecInput};
use tokio::time::sleep;

use super::{attempt::Attempt, failure::JobError};

/// So much of the end of standard error is kept.
const ERROR_BYTES_MAX: usize = 600;

/// Dropping it closes the session, and so ends its command.
pub(super) struct Session {
    sessions: Arc<dyn ExecSessions>,
    node: NodeId,
    key: SessionKey,
}

/// The output of a session.
pub(super) struct SessionOutput<'a> {
    session: &'a Session,
    offset: u64,
    errors: Vec<u8>,
    /// The next step after a failure of the command.
    remedy: &'a str,
}

impl Session {
    pub(super) fn new(attempt: &Attempt, node: NodeId, number: u128) -> Self {
        Self {
            sessions: Arc::clone(&attempt.ports.sessions),
            node,
            key: SessionKey { number, caller: attempt.author() },
        }
    }

    pub(super) fn output<'a>(&'a self, offset: u64, remedy: &'a str) -> SessionOutput<'a> {
        SessionOutput { session: self, offset, errors: Vec::new(), remedy }
    }

    /// Returns whether the cell knows the session.
    pub(super) async fn ping(&self) -> bool {
        self.sessions.write(self.node, self.key.clone(), ExecInput::default()).await.is_ok()
    }

    /// Pings the session for ever. The repository may keep the leader waiting for longer than a cell keeps an idle
    /// session.
    pub(super) async fn keep_alive(&self) -> Infallible {
        loop {
            sleep(EXEC_IDLE_MAX / 5).await;
            self.ping().await;
        }
    }

    /// Sends all bytes to the standard input of the command. Returns whether the command still reads it.
    pub(super) async fn write(&self, offset: u64, bytes: &[u8]) -> Result<bool, JobError> {
        let mut sent = 0;
        while sent < bytes.len() {
            let data = ExecBytes(bytes[sent..].to_vec());
            let input = ExecInput { offset: offset + sent as u64, data, ..ExecInput::default() };
            let accepted = self.sessions.write(self.node, self.key.clone(), input).await.map_err(lost)?;
            if accepted.closed {
                return Ok(false);
            }
            let accepted_bytes = accepted.offset.saturating_sub(offset);
            sent = sent.max(usize::try_from(accepted_bytes).unwrap_or(usize::MAX));
        }
        Ok(true)
    }

    /// Sends the end of the input, again and again until the cell reports the input as closed.
    pub(super) async fn end_input(&self, offset: u64) -> Result<(), JobError> {
        let input = ExecInput { offset, eof: true, ..ExecInput::default() };
        while !self.sessions.write(self.node, self.key.clone(), input.clone()).await.map_err(lost)?.closed {}
        Ok(())
    }
}

impl SessionOutput<'_> {
    /// Returns the next piece of the command's standard output, which is empty if it has written nothing for a while.
    /// Returns `None` once the command has exited with 0. Any other end is an error, with the tail of standard error if
    /// there is any.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, JobError> {
        let Session { sessions, node, key } = self.session;
        let output = sessions.read(*node, key.clone(), self.offset).await.map_err(lost)?;
        self.offset = output.offset;
        self.errors.extend(output.stderr.0);
        self.errors.drain(..self.errors.len().saturating_sub(ERROR_BYTES_MAX));
        let stderr_tail = String::from_utf8_lossy(&self.errors);
        let reason = match output.end {
            None => return Ok(Some(output.stdout.0.into())),
            Some(ExecEnd::ExitCode(0)) => return Ok(None),
            Some(ExecEnd::ExitCode(code)) if stderr_tail.trim().is_empty() => {
                format!("its process has exited with {code}")
            }
            Some(ExecEnd::ExitCode(_)) => {
                Vec::from_iter(stderr_tail.lines().map(str::trim).filter(|line| !line.is_empty())).join("; ")
            }
            Some(ExecEnd::Failure(reason)) => reason,
        };
        Err(JobError::failed(reason, self.remedy))
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        let close = ExecInput { close: true, ..ExecInput::default() };
        // The cell also closes an idle session by itself.
        runtime::spawn(self.sessions.write(self.node, self.key.clone(), close));
    }
}

pub(super) fn lost(error: ExecError) -> JobError {
    match error {
        ExecError::NoSession => {
            JobError::transient("its node has restarted, or has lost contact with the leader")
        }
        error => JobError::transient(error.to_string()),
    }
}
