//! `GET /api/v1/requests`: live and finished requests, newest first.
//!
//! A full page has a header with the start of the next one. A list without a limit, or with a large one, is
//! streamed, so that a million requests are never in memory at once. The whole list shows one view.

use bytes::Bytes;
use capstan_model::{
    auth::Operation,
    requests::{
        archive::{self as model, ArchiveCursor, Filter, Page},
        view::RequestSummary,
    },
};
use capstan_raft_store::handle::View;
use futures::FutureExt;
use http::HeaderValue;

use super::{archive, json::JsonLayout, requests};
use crate::{
    context::{Context, VisibleObjects, read, streams::OpenStream},
    http::{
        error::{ApiError, ArchiveError},
        headers,
        request::RequestHead,
        response::{self, Pieces, Response, StreamError, at_index},
    },
    ops::requests::{filters, shapes},
};

const PIECE_REQUESTS: usize = 1_000;

/// Lists the requests that match the query. Up to [`PIECE_REQUESTS`] are sent in one body, and a longer list is
/// streamed. A full page in one body gets a header with the start of the next page.
pub(crate) async fn list(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let filters::RequestQuery { filter, page } = filters::read(head.query)?;
    let view = read::view(&api.parts.cluster, head).await?;
    // Without a filter, no request can match.
    let Some(filter) = filter else { return Ok(unstreamed_response(head, &view, &[])) };
    let filter = VisibleObjects::requests(&view, head).narrow(filter);

    let first_piece_limit = page.limit.map_or(PIECE_REQUESTS, |limit| limit.min(PIECE_REQUESTS));
    let summaries = find(&view, &filter, Page { limit: Some(first_piece_limit), ..page }).await?;
    let last = match summaries.last() {
        Some(last) if summaries.len() == first_piece_limit => last,
        _ => return Ok(unstreamed_response(head, &view, &summaries)),
    };
    let is_page_full = page.limit == Some(first_piece_limit);
    if is_page_full {
        let next = to_wire(last.place());
        let mut response = unstreamed_response(head, &view, &summaries);
        response.headers_mut().insert(headers::NEXT, next);
        return Ok(response);
    }

    // The caller wants more than one piece, so the rest is streamed.
    let open = api.open_stream(head)?;
    let left = page.limit.map(|limit| limit - summaries.len());
    Ok(Reader { open, view, filter, layout: JsonLayout::of(head), left }.response(summaries))
}

/// Reads a page in steps, so that the work ends soon after the caller is gone.
async fn find(view: &View, filter: &Filter, page: Page) -> Result<Vec<RequestSummary>, ArchiveError> {
    let mut requests = Vec::new();
    let mut rest = Some(page);
    while let Some(page) = rest {
        let filter = filter.clone();
        let find = move |view: &View| model::find(view.state(), view, &filter, page, model::FIND_ROWS_MAX);
        let found = archive::read(view.clone(), find).await?;
        requests.extend(found.requests);
        rest = found.rest;
    }
    Ok(requests)
}

/// Responds with a list in one body, without streaming.
fn unstreamed_response(head: &RequestHead<'_>, view: &View, summaries: &[RequestSummary]) -> Response {
    let nodes = &view.state().nodes;
    let body: Vec<_> = summaries.iter().map(|summary| shapes::summary(summary, nodes)).collect();
    requests::response(head, view, &body)
}

fn to_wire(place: ArchiveCursor) -> HeaderValue {
    HeaderValue::try_from(place.to_string()).expect("a place is shown in digits, letters and a hyphen")
}

struct Reader {
    open: OpenStream,
    view: View,
    filter: Filter,
    layout: JsonLayout,
    /// The most requests that may still follow; `None` is unlimited.
    left: Option<usize>,
}

enum NextBatch {
    First(Vec<RequestSummary>),
    After(ArchiveCursor),
    Nothing,
}

impl Reader {
    fn response(self, first: Vec<RequestSummary>) -> Response {
        let index = self.view.index();
        let state = (self, NextBatch::First(first));
        let pieces = Pieces::unfold(state, |(reader, next)| reader.next_chunk(next).boxed());
        at_index(response::in_pieces(response::JSON, pieces), index)
    }

    /// Returns the next chunk of the list, and the state for the chunk after it. `None` ends the response.
    async fn next_chunk(
        mut self,
        next: NextBatch,
    ) -> Result<Option<(Bytes, (Self, NextBatch))>, StreamError> {
        let (begin, between, end) = self.layout.list_delimiters();
        let (summaries, prefix) = match next {
            NextBatch::Nothing => return Ok(None),
            NextBatch::First(summaries) => (summaries, begin),
            NextBatch::After(place) => (self.read_after(place).await?, between),
        };
        let mut piece = Vec::new();
        if !summaries.is_empty() {
            piece.extend_from_slice(prefix.as_bytes());
            let nodes = &self.view.state().nodes;
            let shown: Vec<_> = summaries.iter().map(|summary| shapes::summary(summary, nodes)).collect();
            piece.extend(self.layout.encode_elements(&shown));
        }
        let next = match summaries.last() {
            Some(last) if summaries.len() == PIECE_REQUESTS && self.left != Some(0) => {
                NextBatch::After(last.place())
            }
            _ => {
                piece.extend_from_slice(end.as_bytes());
                NextBatch::Nothing
            }
        };
        Ok(Some((piece.into(), (self, next))))
    }

    async fn read_after(&mut self, place: ArchiveCursor) -> Result<Vec<RequestSummary>, StreamError> {
        self.open.recheck_role_and_shutdown(Operation::ReadRequests)?;
        let limit = self.left.map_or(PIECE_REQUESTS, |left| left.min(PIECE_REQUESTS));
        let page = Page { after: Some(place), offset: 0, limit: Some(limit) };
        let found = find(&self.view, &self.filter, page).await?;
        self.left = self.left.map(|left| left - found.len());
        Ok(found)
    }
}
