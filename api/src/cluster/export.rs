//! `/cluster/v1/requests/export`: requests with their jobs and, on demand, their logs, as lines of JSON.
//!
//! Filters and order are those of the list of requests. All lines show one view. Requests deleted meanwhile
//! are left out.

use bytes::Bytes;
use capstan_model::{
    auth::Operation,
    machine::rows::LoadError,
    requests::archive::{self as model, ArchiveCursor, Filter, Page},
};
use capstan_raft_store::handle::View;
use capstan_types::cluster::ExportedRequest;
use futures::FutureExt;

use crate::{
    context::{Context, VisibleObjects, build::LOGS_BYTES, busy, read, streams::OpenStream},
    http::{
        error::{ApiError, ArchiveError},
        memory::{Account, Memory, Work},
        query,
        request::RequestHead,
        response::{self, Pieces, Response, StreamError, at_index},
    },
    ops::requests::{
        filters::{self, RequestQuery},
        shapes,
    },
};

/// The least bytes of a piece, except the last one.
const PIECE_BYTES: usize = 64 * 1024;
/// The most requests of one lookup.
const LOOK_UP_MAX: usize = 64;

pub(crate) async fn export(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let RequestQuery { filter, page } = filters::read(head.query)?;
    let with_logs = query::flag(head.query, "logs")?;
    let open = api.open_stream(head)?;
    let view = read::view(&api.parts.cluster, head).await?;
    let index = view.index();
    // `filter` is `None` if no request can match the query. The export is empty then.
    let next = if filter.is_some() { Some(page) } else { None };
    let filter = VisibleObjects::requests(&view, head).narrow(filter.unwrap_or_default());
    let reader =
        Reader { open, view, filter, with_logs, memory: api.memory.clone(), account: head.account() };
    let pieces = Pieces::unfold((reader, next), |(reader, next)| reader.piece(next).boxed());
    Ok(at_index(response::in_pieces(response::LINES, pieces), index))
}

struct Reader {
    open: OpenStream,
    view: View,
    filter: Filter,
    with_logs: bool,
    memory: Memory,
    account: Account,
}

impl Reader {
    /// Reads the next chunk of the export, starting at `next_page`. Returns the chunk and the state for the next call,
    /// or `None` at the end.
    async fn piece(
        self,
        mut next_page: Option<Page>,
    ) -> Result<Option<(Bytes, (Self, Option<Page>))>, StreamError> {
        let mut lines = Vec::new();
        while lines.len() < PIECE_BYTES
            && let Some(page) = next_page
        {
            let permit = self.memory.wait(self.account.clone(), Work::Response, LOGS_BYTES).await;
            self.open.recheck_role_and_shutdown(Operation::ReadRequests)?;
            let view = self.view.clone();
            let filter = self.filter.clone();
            let with_logs = self.with_logs;
            // The permit moves with the work, so its memory stays reserved even if this future is dropped.
            let read = move || (append_batch(&view, &filter, page, with_logs, lines), permit);
            let (appended, _permit) = busy::run_blocking(read).await?;
            (lines, next_page) = appended.map_err(ArchiveError::from)?;
        }
        if lines.is_empty() {
            return Ok(None);
        }
        Ok(Some((lines.into(), (self, next_page))))
    }
}

/// Adds the lines of one batch of requests, until the piece is full. Returns the lines, and the rest of the
/// list if there may be one.
fn append_batch(
    view: &View,
    filter: &Filter,
    page: Page,
    with_logs: bool,
    mut lines: Vec<u8>,
) -> Result<(Vec<u8>, Option<Page>), LoadError> {
    let batch_size = page.limit.map_or(LOOK_UP_MAX, |limit| limit.min(LOOK_UP_MAX));
    let batch = Page { limit: Some(batch_size), ..page };
    let matches = model::find(view.state(), view, filter, batch, model::FIND_ROWS_MAX)?;

    let mut rest = page;
    for summary in &matches.requests {
        append_request(&mut lines, view, summary.place(), with_logs)?;
        let limit = rest.limit.map(|limit| limit - 1);
        rest = Page { after: Some(summary.place()), offset: 0, limit };
        if lines.len() >= PIECE_BYTES {
            return Ok((lines, Some(rest)));
        }
    }

    let is_full_batch = matches.requests.len() == batch_size;
    let rest = match matches.rest {
        // The search has stopped at its limit of rows.
        Some(next) => Some(Page { limit: rest.limit, ..next }),
        None if is_full_batch && rest.limit != Some(0) => Some(rest),
        None => None,
    };
    Ok((lines, rest))
}

/// Adds the line of a request, unless it was deleted meanwhile.
fn append_request(
    lines: &mut Vec<u8>,
    view: &View,
    place: ArchiveCursor,
    with_logs: bool,
) -> Result<(), LoadError> {
    let Some(detail) = model::request(view.state(), view, place.id())? else { return Ok(()) };
    let logs = if with_logs { Some(model::job_logs(view, place.id())?) } else { None };
    let exported = ExportedRequest {
        cursor: place.to_string(),
        request: shapes::detail(&detail, &view.state().nodes),
        specs: detail.created.specs.map(|version| version.to_string()),
        log: logs.map(|logs| logs.iter().map(shapes::log).collect()),
    };
    serde_json::to_writer(&mut *lines, &exported).expect("wire types are plain data with text keys");
    lines.push(b'\n');
    Ok(())
}
