//! `GET /cluster/v1/lrps/{process_guid}/output`: the output of all instances, merged by time.

use std::sync::Arc;

use bytes::Bytes;
use capstan_model::{auth::Operation, machine::state::State, processes::lrp::guid::ProcessGuid};
use capstan_raft_store::ports::Clock;
use capstan_types::cluster::LrpOutputRecord;
use futures::FutureExt;
use tokio::time::{Instant, sleep_until};

use crate::{
    context::{
        Context, output_query, read,
        streams::{HEARTBEAT, OpenStream},
    },
    http::{
        error::{ApiError, InputError, lrps::LrpRefusal},
        memory::Reservation,
        query,
        request::{RequestHead, process_guid},
        response::{self, Pieces, Response, StreamError, at_index},
    },
    ops::instance_output::merge::{Merge, MergeCursor, MergeQuery},
};

/// Responds with the selected lines. With `follow` the response continues until the LRP is gone.
pub(crate) async fn get(api: &Context, head: &RequestHead<'_>, guid: &str) -> Result<Response, ApiError> {
    let wanted = wanted(process_guid(guid)?, head.query)?;
    let cursor = cursor(head.query)?;
    let guid = wanted.guid.clone();
    let follow = wanted.follow;
    let open = api.open_stream(head)?;
    if follow {
        open.may_begin()?;
    }
    let view = read::view(&api.parts.cluster, head).await?;
    let is_gone = is_gone(view.state(), &guid);
    // A reader that resumes still gets the last lines.
    if is_gone && cursor.is_none() {
        return Err(LrpRefusal::NoSuchLrp { guid: guid.to_string() }.into());
    }
    let clock = Arc::clone(&api.parts.clock);
    let merge = Merge::open(Arc::clone(&api.parts.output), &view, wanted, cursor, clock.wall()).await?;
    let next_poll = Instant::now() + merge.poll_interval();
    let memory = api.memory.reservation(head.account());
    let reader = MergedReader { open, clock, merge, memory, guid, follow, is_gone, next_poll, cursor: None };
    let pieces = Pieces::unfold(reader, |reader| reader.piece().boxed());
    Ok(at_index(response::in_pieces(response::LINES, pieces), view.index()))
}

fn wanted(guid: ProcessGuid, query: &str) -> Result<MergeQuery, InputError> {
    let first: Option<u32> = query::parsed(query, "first_index", "is not the index of an instance")?;
    Ok(MergeQuery {
        guid,
        indices: first.unwrap_or(0)..u32::MAX,
        since: output_query::since(query)?,
        tail: output_query::tail(query)?,
        stream: output_query::stream(query)?,
        grep: output_query::grep(query)?,
        follow: output_query::follow(query)?,
    })
}

fn cursor(query: &str) -> Result<Option<MergeCursor>, InputError> {
    let Some(text) = query::first(query, "cursor") else { return Ok(None) };
    let refused = || query::refused("cursor", &text, "is not the cursor of an earlier response");
    MergeCursor::parse(&text).map(Some).ok_or_else(refused)
}

/// Whether the LRP is removed, and its last instance has stopped.
fn is_gone(state: &State, guid: &ProcessGuid) -> bool {
    state.lrps.desired(guid.as_str()).is_none() && state.lrps.groups_of(guid).next().is_none()
}

struct MergedReader {
    open: OpenStream,
    clock: Arc<dyn Clock>,
    merge: Merge,
    memory: Reservation,
    guid: ProcessGuid,
    follow: bool,
    /// Whether the LRP was gone before the last poll, which therefore finds its last lines.
    is_gone: bool,
    next_poll: Instant,
    /// The last one that was sent.
    cursor: Option<MergeCursor>,
}

impl MergedReader {
    /// Returns the next chunk of the response: merged lines, a cursor or a heartbeat. Returns `None` at the end.
    async fn piece(mut self) -> Result<Option<(Bytes, Self)>, StreamError> {
        let heartbeat = self.open.next_heartbeat();
        loop {
            if self.follow && !self.is_gone {
                self.poll().await?;
            } else if self.merge.is_caught_up() {
                return Ok(None);
            } else {
                self.open.recheck_role_and_shutdown(Operation::Read)?;
            }

            let mut records = self.merge.next().await;
            self.memory.resize(self.merge.held_bytes())?;
            let cursor = self.merge.cursor();
            // Other events of the cluster move the cursor too, so a quiet stream sends it with its heartbeats.
            let is_due = !records.is_empty() || self.cursor.is_none() || Instant::now() >= heartbeat;
            if !is_due {
                continue;
            }

            let has_progress = !records.is_empty() || self.cursor.as_ref() != Some(&cursor);
            if self.follow && has_progress {
                records.push(LrpOutputRecord::Cursor { cursor: cursor.to_string() });
            }
            let is_first = self.cursor.is_none();
            self.cursor = Some(cursor);
            if !records.is_empty() {
                return Ok(Some((response::json_lines(&records), self)));
            }
            // The first round is due only to send the cursor, and needs no heartbeat.
            if !is_first {
                return Ok(Some((HEARTBEAT, self)));
            }
        }
    }

    /// Waits for the next poll if there is nothing to read. Otherwise it polls only if a poll is already due.
    async fn poll(&mut self) -> Result<(), StreamError> {
        if self.merge.is_caught_up() {
            tokio::select! {
                () = self.open.ended() => return Err(StreamError::Draining),
                () = sleep_until(self.next_poll) => {}
            }
        } else if Instant::now() < self.next_poll {
            return Ok(());
        }
        let view = self.open.cluster().view();
        self.open.may_continue(&view)?;
        self.is_gone = is_gone(view.state(), &self.guid);
        self.merge.poll(&view, self.clock.wall()).await?;
        self.next_poll = Instant::now() + self.merge.poll_interval();
        Ok(())
    }
}
