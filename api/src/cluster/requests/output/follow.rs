//! Streams the output of a job: a long log, or the lines of its tries while they are written.

use std::mem;

use bytes::Bytes;
use capstan_model::auth::Operation;
use futures::FutureExt;
use tokio::time::{Instant, sleep_until};

use super::wanted::JobOutputQuery;
use crate::{
    context::streams::{HEARTBEAT, OpenStream, POLL_INTERVAL},
    http::response::{Pieces, StreamError},
    ops::job_output::reader::{PollOutcome, TryReader},
};

/// The state of a response that streams a job's output. Reads a log as fast as the client takes it, and then polls a
/// running try at fixed times.
pub(super) struct Follower {
    open: OpenStream,
    reader: TryReader,
    wanted: JobOutputQuery,
    /// The time of the next poll.
    poll_at: Instant,
    /// Encoded lines that the client gets next.
    unsent: Bytes,
    is_over: bool,
}

impl Follower {
    pub(super) fn new(open: OpenStream, reader: TryReader, wanted: JobOutputQuery, unsent: Bytes) -> Self {
        Self { open, reader, wanted, poll_at: Instant::now(), unsent, is_over: false }
    }

    pub(super) fn pieces(self) -> Pieces {
        Pieces::unfold(self, |follower| follower.piece().boxed())
    }

    /// Polls until there are lines to send, and returns them, or a heartbeat if one is due. Returns `None` at the end.
    async fn piece(mut self) -> Result<Option<(Bytes, Self)>, StreamError> {
        let heartbeat_at = self.open.next_heartbeat();
        while self.unsent.is_empty() {
            if self.is_over {
                return Ok(None);
            }
            if Instant::now() >= heartbeat_at && !self.wanted.download {
                return Ok(Some((HEARTBEAT, self)));
            }
            tokio::select! {
                () = self.open.ended() => return Err(StreamError::Draining),
                () = sleep_until(self.poll_at) => {}
            }
            self.unsent = self.poll().await?;
        }
        Ok(Some((mem::take(&mut self.unsent), self)))
    }

    /// Reads more output, and returns the selected lines, encoded. Also schedules the next poll, moves on to the next
    /// try, or ends the stream.
    async fn poll(&mut self) -> Result<Bytes, StreamError> {
        let view = self.open.cluster().view();
        if self.wanted.follow {
            self.open.may_continue(&view)?;
        } else {
            self.open.recheck_role_and_shutdown(Operation::ReadRequests)?;
        }

        let mut lines = Vec::new();
        let begun = Instant::now();
        let outcome = self.reader.poll::<StreamError>(&view, &mut lines).await?;
        match outcome {
            // More lines are ready, so the next poll follows at once.
            PollOutcome::Behind => {}
            _ if !self.wanted.follow => {
                self.reader.finish(&mut lines);
                self.is_over = true;
            }
            PollOutcome::Open | PollOutcome::Silent | PollOutcome::Outdated { .. } => {
                self.poll_at = begun + POLL_INTERVAL;
            }
            PollOutcome::Ended if self.wanted.try_no.is_none() => self.reader.go_to_next_try(),
            PollOutcome::Ended | PollOutcome::Never => self.is_over = true,
        }

        let has_caught_up = matches!(outcome, PollOutcome::Open | PollOutcome::Ended | PollOutcome::Never);
        let selected = self.wanted.select(lines, has_caught_up).await?;
        self.wanted.reserve()?;
        self.is_over |= self.wanted.filter.is_exhausted();
        if outcome == PollOutcome::Ended {
            self.wanted.filter.end_try();
        }
        Ok(selected)
    }
}
