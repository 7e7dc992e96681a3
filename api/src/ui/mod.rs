//! The web UI under `/ui/`: reads the data of a page, and serves it as HTML.
//!
//! Each screen has a module with a function that reads a [`PageInput`] and returns a `capstan_ui::page::Page`.
//! The same function makes the first response and every later version of an open page.
//!
//! * `pages` is the table of pages. `around` has the facts about this node that all pages show.
//! * `live` streams the changes of an open page. `open_pages` has the newest version of each, which its
//!   readers share, and `pace` bounds the time that they take.
//! * `listed` has the facts that lists show about requests, and `failed_version` the output of a failed update.
//! * `csp` adds the headers that protect the pages, and `error` shows errors.

mod access;
mod around;
mod cluster;
mod compose;
mod csp;
pub(crate) mod error;
mod events;
mod failed_version;
mod hosts;
mod listed;
mod live;
mod manifest;
mod named;
mod node;
mod now;
mod open_pages;
mod pace;
mod pages;
mod process;
mod processes;
mod recent;
mod request;
mod requests;
mod rights;
mod specs;
mod start;
mod tasks;
mod variables;

use std::{sync::Arc, time::Duration};

use capstan_model::{
    auth::{Caller, Operation},
    time::Timestamp,
};
use capstan_raft_store::handle::View;
use capstan_types::spin_cycle::UtcTime;
use capstan_ui::{assets, changes::SentPage, document, page::Page, pages::problem};
use http::{
    HeaderValue, StatusCode,
    header::{ACCEPT, CACHE_CONTROL, LOCATION},
};
use tokio::time::timeout;

use self::{
    around::{Watch, around},
    failed_version::FailedVersions,
    hosts::Hosts,
    listed::RequestCache,
    open_pages::OpenPages,
    pages::Screen,
    process::{HistoryCache, Tails},
};
pub(crate) use self::{csp::add_security_headers, live::follow};
use crate::{
    context::{Context, VisibleObjects, read},
    http::{
        browsers,
        error::{ApiError, InputError},
        memory::Work,
        request::{ApiFamily, RequestHead},
        response::{Response, at_index, empty, with_body},
        times::utc,
    },
};

const HTML: HeaderValue = HeaderValue::from_static("text/html; charset=utf-8");
/// For files whose names change with their content.
const FOR_EVER: HeaderValue = HeaderValue::from_static("public, max-age=31536000, immutable");
/// The longest wait of a page for a state that a quorum has confirmed. After it, the page shows the state of
/// this node.
const CONFIRMED_WITHIN: Duration = Duration::from_secs(1);
/// The estimate for reading and rendering a page.
const PAGE_BYTES: usize = 8 * 1024 * 1024;

/// The state that the pages of a node share.
pub(crate) struct Ui {
    api: Arc<Context>,
    open_pages: OpenPages,
    watch: Watch,
    listed: RequestCache,
    failed_versions: FailedVersions,
    pasts: HistoryCache,
    tails: Tails,
    hosts: Hosts,
}

impl Ui {
    pub(crate) fn new(api: Arc<Context>) -> Self {
        let open_pages = OpenPages::new();
        let watch = Watch::new();
        Self {
            api,
            open_pages,
            watch,
            listed: RequestCache::default(),
            failed_versions: FailedVersions::default(),
            pasts: HistoryCache::default(),
            tails: Tails::default(),
            hosts: Hosts::default(),
        }
    }
}

/// The input from which a page of the web UI is built.
pub(crate) struct PageInput {
    pub(crate) api: Arc<Context>,
    pub(crate) ui: Arc<Ui>,
    /// The state to show. A page reads nothing newer.
    pub(crate) view: View,
    pub(crate) caller: Caller,
    /// See [`VisibleObjects::objects`].
    pub(crate) objects: VisibleObjects,
    pub(crate) requests: VisibleObjects,
    /// The query of the page's address, as sent.
    pub(crate) query: String,
    /// Whether the user asked for the page. A page of another site can make a browser load any address. Such
    /// an HTTP request must run no program.
    pub(crate) is_asked: bool,
    /// The wall clock of this node, in whole seconds.
    pub(crate) now: UtcTime,
}

impl PageInput {
    fn new(ui: Arc<Ui>, view: View, caller: Caller, query: String, is_asked: bool) -> Self {
        let api = Arc::clone(&ui.api);
        // Round the time down to whole seconds.
        let now = utc(Timestamp(api.parts.clock.wall().as_secs() * 1_000_000_000));
        let [objects, requests] = [Operation::Read, Operation::ReadRequests]
            .map(|operation| VisibleObjects::new(view.state(), &caller, operation));
        Self { api, ui, view, caller, objects, requests, query, is_asked, now }
    }
}

/// Serves an HTTP request for a page with its document.
///
/// # Errors
/// [`InputError::UnknownRoute`], and those of reads. An error of the page itself is shown inside the
/// document, which follows the page until the error is gone.
pub(crate) async fn show(ui: &Arc<Ui>, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let screen = Screen::at(head.path.strip_prefix("/ui/").unwrap_or_default())?;
    let view = view(&ui.api, head).await?;
    let _permit = ui.api.memory.admit(head.account(), Work::Page, PAGE_BYTES).await?;
    let index = view.index();
    let is_asked = browsers::is_asked(head.headers);
    let input = PageInput::new(Arc::clone(ui), view, head.caller(), head.query.to_owned(), is_asked);
    let render_document = |page: &Page| {
        let condition = ui.watch.condition(&ui.api);
        document::document(page, &around(&input, condition, SentPage::of(page).version()))
    };
    let response = match pages::read(&input, &screen).await {
        Ok(page) => html(StatusCode::OK, render_document(&page)),
        Err(error) => error.render(ApiFamily::Ui, &ui.api.names(), |status, _, message| {
            let page = problem::page(status.as_u16(), &message);
            html(status, render_document(&Page { section: screen.section(), ..page }))
        }),
    };
    Ok(at_index(response, index))
}

/// Returns the state that a page shows: the one that any API read gets. Falls back to the local state if there is
/// no leader, or if the cluster does not confirm the read within [`CONFIRMED_WITHIN`].
async fn view(api: &Context, head: &RequestHead<'_>) -> Result<View, ApiError> {
    let cluster = &api.parts.cluster;
    if cluster.is_acknowledged()
        && let Ok(read) = timeout(CONFIRMED_WITHIN, read::view(cluster, head)).await
        && !matches!(read, Err(ApiError::Read(_)))
    {
        return read;
    }
    Ok(cluster.view())
}

/// Redirects browsers from `/` to the pages. For other callers, `/` does not exist.
pub(crate) fn enter(head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let mut accepted = head.headers.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
    if accepted.any(|types| types.contains("text/html")) {
        Ok(home())
    } else {
        Err(InputError::UnknownRoute.into())
    }
}

/// Redirects to the first page.
pub(crate) fn home() -> Response {
    let mut response = empty(StatusCode::SEE_OTHER);
    response.headers_mut().insert(LOCATION, HeaderValue::from_static("/ui/"));
    response
}

/// Serves an HTTP request for a script, a style or an icon.
pub(crate) fn asset(path: &str) -> Result<Response, ApiError> {
    let asset = assets::find(path).ok_or(InputError::UnknownRoute)?;
    let content_type = HeaderValue::from_static(asset.content_type);
    let mut response = with_body(StatusCode::OK, content_type, asset.content);
    response.headers_mut().insert(CACHE_CONTROL, FOR_EVER);
    Ok(response)
}

fn html(status: StatusCode, document: String) -> Response {
    with_body(status, HTML, document)
}
