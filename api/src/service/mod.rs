//! Serves HTTP requests with one warp filter, which is built once. Each request gets an id, a span and a
//! line in the access log.

mod pipeline;

use std::{
    error::Error,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use bytes::Bytes;
use capstan_model::{cluster::settings::PlainHttp, ids::NodeId, requests::triggers::Problems};
use capstan_types::cluster::ClusterStatus;
use futures::{FutureExt, StreamExt, future::BoxFuture};
use http::{HeaderMap, Method, Request, Response, Uri};
use http_body_util::Full;
use hyper::{body::Body, service::Service};
use hyper_util::service::TowerToHyperService;
use tokio::time::Instant;
use tracing::{Instrument, Level, Span};
use warp::{Filter, filters::BoxedFilter, path::FullPath};

use self::pipeline::Pipeline;
use crate::{
    context::{ApiParts, Context, access::Access, endpoints::Tables, present_output::OfPresentNodes},
    http::{
        browsers::HostNames,
        request::{ReleaseAttempt, RequestHead},
        request_id::{self, RequestIds},
        response_body::{self, ResponseBody},
    },
    ops,
    ops::lrps::samples::{self, LrpSample},
    routes,
};

/// The `tracing` target of the access log.
pub const ACCESS_LOG: &str = "capstan::access";

/// The HTTP API of one node. Cheap to clone.
#[derive(Clone)]
pub struct Api {
    context: Arc<Context>,
    filter: BoxedFilter<(warp::reply::Response,)>,
    request_ids: Arc<RequestIds>,
}

/// Carries the name of the caller from the handler's response to the access log.
#[derive(Clone)]
struct CallerName(Arc<str>);

impl Api {
    /// An API with the default access rules. Install the recorder of metrics first.
    pub fn new(parts: ApiParts) -> Self {
        Self::guarded(parts, Access::default(), HostNames::default())
    }

    /// As [`Api::new`], with access rules for `/v1`, and with the host names that browsers may use.
    pub fn guarded(mut parts: ApiParts, access: Access, names: HostNames) -> Self {
        parts.output = Arc::new(OfPresentNodes { output: parts.output, cluster: parts.cluster.clone() });
        let request_ids = Arc::new(RequestIds::new(parts.cluster.incarnation()));
        let context = Arc::new(Context::new(parts));
        let filter = filter(Arc::new(Pipeline::new(Arc::clone(&context), access, names)));
        Self { context, filter, request_ids }
    }

    /// Serves one HTTP request, exactly as a connection does.
    pub async fn open(&self, request: Request<Bytes>) -> Response<ResponseBody> {
        self.respond(request.map(Full::new), None, None).await.map(ResponseBody::new)
    }

    /// As [`Api::open`], and reads the whole body. Does not return for an endless stream.
    pub async fn call(&self, request: Request<Bytes>) -> Response<Bytes> {
        let (parts, mut body) = self.open(request).await.into_parts();
        let mut pieces = Vec::new();
        while let Some(Ok(piece)) = body.next().await {
            pieces.push(piece);
        }
        let whole = if pieces.len() == 1 { pieces.remove(0) } else { pieces.concat().into() };
        Response::from_parts(parts, whole)
    }

    /// The cluster as this node sees it. Other nodes may ask for it.
    pub fn status(&self) -> ClusterStatus {
        ops::status::local_cluster_status(&self.context)
    }

    /// The problems of which triggers tell.
    pub fn problems(&self) -> BoxFuture<'_, Problems> {
        Box::pin(ops::incidents::all(&self.context))
    }

    /// The LRPs now, for metrics and trends.
    pub fn sample_lrps(&self) -> BoxFuture<'_, Vec<LrpSample>> {
        Box::pin(samples::take(&self.context))
    }

    /// Whether a node is still stopping processes that the state has no record of. Also true while the node has not
    /// reported on them yet.
    pub fn is_stopping_work(&self, node: NodeId) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let view = self.context.parts.cluster.view();
            let work = ops::stopping::on_node(&self.context, view.state(), node).await;
            work.is_some_and(|work| work.is_pending())
        })
    }

    /// Follows the lists of healthy endpoints of this node.
    pub fn endpoints(&self) -> Tables {
        self.context.endpoints.tables(&self.context.parts.cluster)
    }

    /// Ends all streams, also later ones. Their clients resume at another node.
    pub fn end_streams(&self) {
        self.context.streams.end();
    }

    /// Counts an unencrypted HTTP request from another machine.
    pub(crate) fn note_plain_call(&self, caller: IpAddr) {
        self.context.plain_callers.note(caller);
    }

    /// The clients that may use unencrypted HTTP.
    pub(crate) fn plain_http(&self) -> PlainHttp {
        self.context.parts.cluster.view().state().settings.plain_http()
    }

    /// Runs a request through the warp filter, or returns `refusal` if the connection may not carry requests. Either
    /// way it writes the access log and adds the request id header.
    pub(crate) async fn respond<B>(
        &self,
        mut request: Request<B>,
        client: Option<SocketAddr>,
        refusal: Option<warp::reply::Response>,
    ) -> warp::reply::Response
    where
        B: Body + Send + Sync + 'static,
        B::Error: Into<Box<dyn Error + Send + Sync>>,
    {
        // warp panics at a target without a path, as `CONNECT host:port` has.
        if request.uri().path_and_query().is_none() {
            *request.uri_mut() = Uri::from_static("*");
        }
        let id = self.request_ids.of(request.headers());
        let method = request.method().clone();
        let uri = request.uri().clone();
        let served = async {
            let started = is_access_logged().then(Instant::now);
            // A read logs only its refusal or failure, and those lines name the span themselves.
            let is_quiet = request.method().is_safe() && !tracing::enabled!(Level::DEBUG);
            let span = if is_quiet { Span::none() } else { request_id::span() };
            let service = TowerToHyperService::new(warp::service(self.filter.clone()));
            // warp's service is infallible.
            let Ok(response) = match refusal {
                Some(refusal) => Ok(refusal),
                None => service.call(request).instrument(span).await,
            };
            if let Some(started) = started {
                log_access(&response, client, started);
            }
            response
        };
        let mut response = id.scope(method, uri, served).await;
        response.headers_mut().insert(request_id::HEADER, id.into_header());
        response
    }
}

fn is_access_logged() -> bool {
    tracing::enabled!(target: ACCESS_LOG, Level::INFO)
}

fn log_access(response: &warp::reply::Response, client: Option<SocketAddr>, started: Instant) {
    let caller = response.extensions().get().map(|CallerName(name)| &**name).filter(|name| !name.is_empty());
    let status = response.status().as_u16();
    let ms = started.elapsed().as_micros() as f64 / 1e3;
    let span = request_id::span();
    let client = client.map(tracing::field::display);
    tracing::info!(target: ACCESS_LOG, parent: &span, status, ms, client, caller, "served");
}

/// Matches the route, extracts the rest of the HTTP request, and passes both to the pipeline.
fn filter(pipeline: Arc<Pipeline>) -> BoxedFilter<(warp::reply::Response,)> {
    let query = warp::query::raw().or(warp::any().map(String::new)).unify();
    let serve =
        move |matched, method: Method, path: FullPath, query: String, headers: HeaderMap, release, body| {
            let pipeline = Arc::clone(&pipeline);
            // In a box, because warp moves this future several times, and it is large.
            async move {
                let head =
                    RequestHead { release, ..RequestHead::new(&method, path.as_str(), &query, &headers) };
                response_body::for_warp(pipeline.serve(matched, &head, body).await)
            }
            .boxed()
        };
    routes::filter()
        .and(warp::method())
        .and(warp::path::full())
        .and(query)
        .and(warp::header::headers_cloned())
        .and(warp::ext::optional::<ReleaseAttempt>())
        .and(warp::body::stream())
        .then(serve)
        .boxed()
}
