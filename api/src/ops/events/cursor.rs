//! Reads the rows of public events as fast as the client takes them.

use bytes::Bytes;
use capstan_model::{
    buggify,
    history::{RecordedEvent, events_from},
    mutant, sometimes,
};
use capstan_raft_store::handle::View;
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};

use super::{
    filter::is_visible,
    frame::{EventFrame, HEARTBEAT},
};
use crate::{
    context::{VisibleObjects, archive, streams::OpenStream},
    http::response::{Pieces, StreamError},
};

/// The most rows of one read.
const ROWS_MAX: usize = 32;
/// The same, for some reads in simulations.
const FEW_ROWS: usize = 2;
/// A piece ends with the event that makes it this long, in bytes.
const PIECE_BYTES: usize = 64 * 1024;

/// The state of one client's stream of cluster events.
pub(super) struct Cursor<S> {
    open: OpenStream,
    applied: watch::Receiver<u64>,
    show: S,
    visible: VisibleObjects,
    /// The number of the next event.
    next: u64,
    /// The time of the next heartbeat.
    heartbeat_at: Instant,
}

impl<S> Cursor<S>
where
    S: Fn(&RecordedEvent) -> Option<EventFrame> + Send + Sync + Clone + 'static,
{
    /// Starts at the event with this number. `show` selects events and gives them their form.
    pub(super) fn new(open: OpenStream, next: u64, show: S, visible: VisibleObjects) -> Self {
        let applied = open.cluster().watch();
        let heartbeat_at = open.next_heartbeat();
        Self { open, applied, show, visible, next, heartbeat_at }
    }

    /// The body of the response. It has no end.
    pub(super) fn pieces(self) -> Pieces {
        Pieces::unfold(self, Self::piece)
    }

    /// Waits for the next selected events, and returns them encoded. Returns a heartbeat if none come in time.
    async fn piece(mut self) -> Result<Option<(Bytes, Self)>, StreamError> {
        // Only the mutant, a bug that tests inject, ever sets this to false.
        let mut may_read = true;
        mutant!("event-wakeup-lost", may_read = false);
        loop {
            // Mark earlier changes as seen before reading the state, so that any later change wakes the cursor.
            self.applied.borrow_and_update();
            let piece = match self.view_with_new_events()? {
                Some(view) if may_read => self.read(view).await?,
                _ => {
                    tokio::select! {
                        () = self.open.ended() => return Err(StreamError::Draining),
                        changed = self.applied.changed() => changed.map_err(|_| StreamError::Draining)?,
                        () = sleep_until(self.heartbeat_at) => {}
                    }
                    Vec::new()
                }
            };
            may_read = true;
            let is_heartbeat_due = self.heartbeat_at <= Instant::now();
            let piece = if piece.is_empty() && is_heartbeat_due { HEARTBEAT.to_vec() } else { piece };
            if !piece.is_empty() {
                self.heartbeat_at = self.open.next_heartbeat();
                return Ok(Some((piece.into(), self)));
            }
        }
    }

    /// Returns the current view if it has new events. Otherwise it drops the view, which would keep its whole
    /// state in memory during the wait. Fails if the stream must end.
    fn view_with_new_events(&self) -> Result<Option<View>, StreamError> {
        let view = self.open.cluster().view();
        let allowed = self.open.may_continue(&view);
        sometimes!(
            "a stream ends because its node is drained or stops",
            matches!(allowed, Err(StreamError::Draining))
        );
        sometimes!(
            "a stream ends because no leader acknowledges its node",
            matches!(allowed, Err(StreamError::NotAcknowledged))
        );
        allowed?;
        Ok((self.next < view.state().history.next()).then_some(view))
    }

    /// Reads the next events. At least one exists. The piece is empty if `show` selects none of them.
    async fn read(&mut self, view: View) -> Result<Vec<u8>, StreamError> {
        let from = self.next;
        let show = self.show.clone();
        let visible = self.visible.clone();
        let limit = if buggify!("buggify: few events are read at a time") { FEW_ROWS } else { ROWS_MAX };
        let (piece, next) = archive::read(view, move |view| {
            let mut piece = Vec::new();
            let mut next = from;
            let rows = events_from(view, from, limit)?;
            let is_full = rows.len() == limit;
            for recorded in rows {
                // A gap in the numbers means that events were deleted.
                if recorded.number != next || piece.len() >= PIECE_BYTES {
                    break;
                }
                if let Some(frame) = show(&recorded)
                    && is_visible(view, &visible, &recorded.event)
                {
                    frame.write(recorded.id, &mut piece);
                }
                next += 1;
            }
            if piece.is_empty() && mutant!("event-filter-skips-to-end") {
                next = view.state().history.next();
            }
            if is_full && mutant!("event-page-skips-one") {
                next += 1;
            }
            Ok((piece, next))
        })
        .await?;
        if next == from {
            // The event existed, so Capstan has deleted it since.
            sometimes!("a reader is so late that its next events are gone");
            return Err(StreamError::EventsGone);
        }
        sometimes!("a filter drops a whole page of events", piece.is_empty());
        self.next = next;
        Ok(piece)
    }
}
