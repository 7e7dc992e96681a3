//! Follows the output of a job: the lines of its tries, while they are written.

use bytes::Bytes;
use capstan_types::cluster::JobOutputLine;
use futures::FutureExt;
use tokio::time::{Instant, sleep_until};

use super::{encode, wanted::JobOutputQuery};
use crate::{
    context::streams::{HEARTBEAT, LOOK_EVERY, Open},
    http::response::{Pieces, StreamError},
    ops::job_output::reader::{Looked, Reader},
};

/// Looks at a running try at fixed times, however much it writes. So a flood of output costs little, and a
/// mark in it stands for the bytes that were dropped between two looks.
pub(super) struct Follower {
    open: Open,
    reader: Reader,
    wanted: JobOutputQuery,
    /// The time of the next look.
    look_at: Instant,
    is_over: bool,
}

impl Follower {
    pub(super) fn new(open: Open, reader: Reader, wanted: JobOutputQuery) -> Self {
        Self { open, reader, wanted, look_at: Instant::now(), is_over: false }
    }

    pub(super) fn pieces(self) -> Pieces {
        Pieces::unfold(self, |follower| follower.piece().boxed())
    }

    async fn piece(mut self) -> Result<Option<(Bytes, Self)>, StreamError> {
        let heartbeat_at = self.open.next_heartbeat();
        while !self.is_over {
            tokio::select! {
                () = self.open.ended() => return Err(StreamError::Draining),
                () = sleep_until(self.look_at) => {}
            }
            let lines = self.look().await?;
            if !lines.is_empty() {
                return Ok(Some((encode(&lines), self)));
            }
            if Instant::now() >= heartbeat_at {
                return Ok(Some((HEARTBEAT, self)));
            }
        }
        Ok(None)
    }

    /// The wanted lines that were written since the last look.
    async fn look(&mut self) -> Result<Vec<JobOutputLine>, StreamError> {
        let view = self.open.cluster().view();
        self.open.may_continue(&view)?;
        self.look_at = Instant::now() + LOOK_EVERY;
        let mut lines = Vec::new();
        match self.reader.look::<StreamError>(&view, &mut lines).await? {
            Looked::Open => {}
            Looked::Silent | Looked::Outdated { .. } => return Ok(lines),
            Looked::Ended if self.wanted.try_no.is_none() => {
                self.reader.go_to_next_try();
                self.look_at = Instant::now();
            }
            Looked::Ended | Looked::Never => self.is_over = true,
        }
        self.wanted.select(&mut lines);
        Ok(lines)
    }
}
