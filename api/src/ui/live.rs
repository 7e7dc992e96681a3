//! `/ui/live`: the changes of an open page, as lines of JSON. `capstan_ui::changes` describes their steps.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use capstan_model::sometimes;
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};

use super::{
    Ui,
    open_pages::{Address, BrowserContent, OpenPage},
};
use crate::{
    context::streams::OpenStream,
    http::{
        browsers,
        error::{ApiError, InputError},
        query,
        request::RequestHead,
        response::{self, Pieces, Response, StreamError},
    },
    ui::pages::Screen,
};

/// An empty line.
const HEARTBEAT: &[u8] = b"\n";
/// The longest time until a page shows that its node has no leader.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The pages whose changes are streamed.
const PAGES: &str = "/ui/";

/// A browser that shows a page.
struct Follower {
    ui: Arc<Ui>,
    open: OpenStream,
    page: Arc<OpenPage>,
    _reader_guard: Arc<()>,
    applied: watch::Receiver<u64>,
    shown: BrowserContent,
    /// The earliest time of the next poll for changes.
    poll_at: Instant,
    /// The time of the next heartbeat.
    heartbeat_at: Instant,
}

/// Streams the changes of the page at `page`. The parameter `version` names the version that the browser
/// shows. If there is a newer one, the stream begins with the change to it, or with the whole page.
///
/// # Errors
/// [`InputError::TooManyStreams`], [`InputError::TooManyPages`], [`InputError::Draining`], and
/// [`InputError::Query`] for an address that belongs to no page.
pub(crate) async fn follow(ui: &Arc<Ui>, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let api = &ui.api;
    let open = api.open_stream(head)?.of_requests();
    open.may_begin_stale()?;
    let (address, screen) = page(head)?;
    let page = ui.open_pages.join(address, screen, head.caller())?;
    let version = query::first(head.query, "version").unwrap_or_default();
    let follower = Follower {
        applied: api.parts.cluster.watch(),
        ui: Arc::clone(ui),
        page,
        _reader_guard: ui.open_pages.count_reader(),
        shown: BrowserContent::named(&version),
        poll_at: Instant::now(),
        heartbeat_at: open.next_heartbeat(),
        open,
    };
    Ok(response::in_pieces(response::LINES, Pieces::unfold(follower, Follower::next_chunk)))
}

/// The page that an HTTP request names.
fn page(head: &RequestHead<'_>) -> Result<(Address, Screen), InputError> {
    let given = query::first(head.query, "page").unwrap_or_default();
    let refused = || query::refused("page", &given, "is not the address of a page, such as /ui/requests");
    let (path, query) = given.split_once('?').unwrap_or((&*given, ""));
    let path = path.strip_prefix(PAGES).ok_or_else(refused)?;
    let screen = Screen::at(path).map_err(|_| refused())?;
    // Only the start form uses `is_asked`. For other pages it stays false, so that their readers can share a page.
    let is_asked = matches!(screen, Screen::Start(_)) && browsers::is_asked(head.headers);
    Ok((Address { path: path.to_owned(), query: query.to_owned(), is_asked }, screen))
}

impl Follower {
    /// Waits for the next change of the page, or for the next heartbeat, and returns its lines.
    async fn next_chunk(mut self) -> Result<Option<(Bytes, Self)>, StreamError> {
        loop {
            // Most log entries of a busy cluster arrive during this pause, and do not wake the follower.
            tokio::select! {
                () = self.open.ended() => return Err(StreamError::Draining),
                () = sleep_until(self.poll_at) => {}
            }
            self.poll_at = Instant::now() + self.ui.open_pages.poll_interval();
            // Mark the applied index as seen before the check, so that any later change wakes the follower.
            self.applied.borrow_and_update();
            let allowed = self.open.may_continue_stale(&self.open.cluster().view());
            sometimes!(
                "an open page ends because its node is drained or stops",
                matches!(allowed, Err(StreamError::Draining))
            );
            allowed?;

            self.ui.watch.poll(&self.ui);
            let update = tokio::select! {
                () = self.open.ended() => return Err(StreamError::Draining),
                update = self.page.poll(&self.ui) => update,
            };
            let is_heartbeat_due = self.heartbeat_at <= Instant::now();
            let lines = self.shown.catch_up(&update);
            let lines = if lines.is_empty() && is_heartbeat_due { HEARTBEAT.to_vec() } else { lines };
            if !lines.is_empty() {
                // The token of the reader may have been revoked while this version was made.
                self.open.may_continue_stale(&self.open.cluster().view())?;
                self.heartbeat_at = self.open.next_heartbeat();
                return Ok(Some((lines.into(), self)));
            }

            // Nothing to send: sleep until the state changes, or until a heartbeat, poll or refresh is due.
            let wakes_at = self.heartbeat_at.min(Instant::now() + POLL_INTERVAL);
            let wakes_at = update.refreshes_at.map_or(wakes_at, |at| at.min(wakes_at));
            drop(update);
            tokio::select! {
                () = self.open.ended() => return Err(StreamError::Draining),
                changed = self.applied.changed() => changed.map_err(|_| StreamError::Draining)?,
                () = sleep_until(wakes_at) => {}
            }
        }
    }
}
