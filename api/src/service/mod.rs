//! Serves calls: the checks that all calls share, then the handler of the route.

use std::{error::Error, net::IpAddr, sync::Arc, time::Duration};

use bytes::{Buf, Bytes};
use capstan_model::{auth::Credential, buggify, settings::PlainHttp, sometimes};
use capstan_raft_store::handle::{ClusterHandle, Consistency, View};
use capstan_types::cluster::ClusterStatus;
use futures::{FutureExt, Stream, StreamExt};
use http::{
    HeaderValue, Request, Response,
    header::{Entry, WWW_AUTHENTICATE},
};
use http_body_util::Full;
use hyper::{body::Body, service::Service};
use hyper_util::service::TowerToHyperService;
use tokio::time::Instant;
use warp::Filter;

use crate::{
    cluster,
    context::{
        Context, Parts,
        access::Access,
        auth::{
            self,
            permission::{self, Permission},
        },
        endpoints::Tables,
    },
    http::{
        answer::Answer,
        answer_body::{self, AnswerBody},
        browsers::{self, HostNames},
        call::{Call, Head, Identity, Surface},
        error::{ApiError, InputError, lrps::Refusal},
        headers,
        limits::{self, InFlight},
    },
    metrics::calls::{self, CallMetrics},
    ops, receptor,
    routes::{self, Found, Handlers, Work},
    spin_cycle,
    ui::{self, Ui},
};

/// The most calls that a node serves at a time. More than its command queue holds, because most calls wait
/// for a commit.
const CALLS_MAX: usize = 16_384;

/// The delay of some calls and answers in simulations.
const LATE: Duration = Duration::from_millis(15);

/// The HTTP API of one node. Cheap to clone.
#[derive(Clone)]
pub struct Api {
    inner: Arc<Inner>,
}

struct Inner {
    handlers: Handlers,
    access: Access,
    names: HostNames,
    calls: InFlight,
    metrics: CallMetrics,
}

impl Api {
    /// An API with the default access rules. Install the recorder of metrics first.
    pub fn new(parts: Parts) -> Self {
        Self::guarded(parts, Access::default(), HostNames::default())
    }

    /// As [`Api::new`], with access rules for `/v1`, and with the host names under which browsers may call.
    pub fn guarded(parts: Parts, access: Access, names: HostNames) -> Self {
        let context = Arc::new(Context::new(parts));
        let handlers = Handlers { ui: Arc::new(Ui::new(Arc::clone(&context))), context };
        let (calls, metrics) = (InFlight::new(CALLS_MAX), CallMetrics::new());
        Self { inner: Arc::new(Inner { handlers, access, names, calls, metrics }) }
    }

    /// Serves one call, exactly as a connection does.
    pub async fn open(&self, request: Request<Bytes>) -> Response<AnswerBody> {
        self.answer(request.map(Full::new)).await.map(AnswerBody::new)
    }

    /// As [`Api::open`], and reads the whole body. Does not return for a stream without an end.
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
        ops::status::seen(&self.inner.handlers.context)
    }

    /// Follows the lists of healthy endpoints of this node.
    pub fn endpoints(&self) -> Tables {
        self.inner.handlers.context.endpoints.tables(self.inner.cluster())
    }

    /// Ends all streams, also later ones. Their clients resume at another node.
    pub fn end_streams(&self) {
        self.inner.handlers.context.streams.end();
    }

    /// Counts a call that others could read on its way.
    pub(crate) fn note_plain_call(&self, caller: IpAddr) {
        self.inner.handlers.context.plain_callers.note(caller);
    }

    /// The clients that may call without encryption.
    pub(crate) fn plain_http(&self) -> PlainHttp {
        self.inner.cluster().view().state().settings.plain_http()
    }

    /// Answers a call with a warp filter. The filter reads only the body: warp would copy all headers.
    pub(crate) async fn answer<B>(&self, call: Request<B>) -> warp::reply::Response
    where
        B: Body + Send + Sync + 'static,
        B::Error: Into<Box<dyn Error + Send + Sync>>,
    {
        let (parts, body) = call.into_parts();
        let query = parts.uri.query().unwrap_or_default();
        let head = Head::new(&parts.method, parts.uri.path(), query, &parts.headers);
        let (inner, head) = (&*self.inner, &head);
        // In a box, because warp moves it several times, and it is large.
        let serve = move |body| async move { answer_body::for_warp(inner.serve(head, body).await) }.boxed();
        let filter = warp::body::stream().then(serve);
        let Ok(answer) = TowerToHyperService::new(warp::service(filter)).call(Request::new(body)).await;
        answer
    }
}

impl Inner {
    fn cluster(&self) -> &ClusterHandle {
        &self.handlers.context.parts.cluster
    }

    async fn serve<S, B, E>(&self, head: &Head<'_>, body: S) -> Answer
    where
        S: Stream<Item = Result<B, E>>,
        B: Buf,
    {
        let started = Instant::now();
        let surface = Surface::of(head.path);
        let found = limits::check_uri(head).and_then(|()| routes::find(head.method, head.path));
        let operation = found.as_ref().map_or(calls::UNKNOWN, |found| found.route.counted_as);
        let outcome = match (self.preflight(surface, head), self.check_browser(surface, head)) {
            (Some(answer), _) => Ok(answer),
            (None, Ok(())) => self.serve_known(surface, found, head, body).await,
            (None, Err(refusal)) => {
                tracing::info!(method = %head.method, path = head.path, %refusal, "a browser's call was refused");
                Err(refusal.into())
            }
        };
        let mut answer = outcome.unwrap_or_else(|e| error_response(&e, surface));
        if surface == Surface::Receptor {
            self.access.share(head, &mut answer);
        }
        if matches!(surface, Surface::Ui | Surface::Live) {
            ui::guard(&mut answer);
        }
        // A browser would answer a challenge to Basic with a prompt, keep the password, and send it for pages
        // of other sites too.
        if browsers::is_of_page(head.headers)
            && let Entry::Occupied(mut challenge) = answer.headers_mut().entry(WWW_AUTHENTICATE)
        {
            challenge.insert(Surface::Ui.challenge());
        }
        let index = || HeaderValue::from(self.cluster().view().index());
        answer.headers_mut().entry(headers::INDEX).or_insert_with(index);
        if surface == Surface::SpinCycle {
            answer
                .headers_mut()
                .insert(headers::SPINCYCLE_VERSION, HeaderValue::from_static(spin_cycle::VERSION));
        }
        self.metrics.record(operation, answer.status(), started.elapsed());
        answer
    }

    /// Answers a browser's preflight.
    fn preflight(&self, surface: Surface, head: &Head<'_>) -> Option<Answer> {
        if surface == Surface::Receptor { self.access.preflight(head) } else { None }
    }

    /// Refuses calls that a browser may have sent for a page of another site, unless such pages are allowed.
    fn check_browser(&self, surface: Surface, head: &Head<'_>) -> Result<(), InputError> {
        let is_receptor = surface == Surface::Receptor;
        if is_receptor && self.access.cors {
            return Ok(());
        }
        let open_to = || {
            let needs_credentials = self.cluster().view().state().auth.policy().required
                || is_receptor && self.access.is_guarded();
            (!needs_credentials).then_some(&self.names)
        };
        Ok(browsers::check(head.method, head.headers, open_to)?)
    }

    /// Identifies the caller, checks the permission, and serves the call.
    async fn serve_known<S, B, E>(
        &self,
        surface: Surface,
        found: Result<Found<'_>, InputError>,
        head: &Head<'_>,
        body: S,
    ) -> Result<Answer, ApiError>
    where
        S: Stream<Item = Result<B, E>>,
        B: Buf,
    {
        // As in Diego, unknown paths under `/v1` need no credentials. Other unknown paths do.
        let permission = match &found {
            Ok(found) => found.route.permission,
            Err(_) if surface == Surface::Receptor => Permission::Open,
            Err(_) => Permission::Known,
        };
        if permission == Permission::Open {
            return self.serve_found(found?, head, body).await;
        }
        let checked = self.check_caller(&self.cluster().view(), surface, permission, head);
        let identity = match checked {
            // This node may not have applied a new token or role, so the newest state decides.
            Err(error)
                if error.may_be_out_of_date()
                    && found.as_ref().is_ok_and(|found| found.route.work != Work::Local) =>
            {
                let newest = self.cluster().read(Consistency::Linearizable).await?;
                sometimes!("a denied caller is checked against the newest state");
                self.check_caller(&newest, surface, permission, head)
            }
            checked => checked,
        };
        let identity = identity.inspect_err(|denied| {
            if matches!(denied, ApiError::Input(InputError::Denied(_))) {
                tracing::info!(method = %head.method, path = head.path, %denied, "a call was denied");
            }
        })?;
        let head = Head { by: Some(&identity), ..*head };
        self.serve_found(found?, &head, body).await
    }

    /// Identifies the caller and checks the permission against one view.
    fn check_caller(
        &self,
        view: &View,
        surface: Surface,
        permission: Permission,
        head: &Head<'_>,
    ) -> Result<Identity, ApiError> {
        let identity = auth::identify(view.state(), &self.access, surface, head)?;
        let is_anonymous = identity.credential == Credential::None;
        if surface == Surface::Receptor && self.access.is_guarded() && is_anonymous {
            return Err(Refusal::Unauthorized.into());
        }
        permission::check(view.state(), &identity.caller, permission)?;
        Ok(identity)
    }

    async fn serve_found<S, B, E>(
        &self,
        found: Found<'_>,
        head: &Head<'_>,
        body: S,
    ) -> Result<Answer, ApiError>
    where
        S: Stream<Item = Result<B, E>>,
        B: Buf,
    {
        let Found { route, params } = found;
        // An overloaded node must still answer calls about its health and status.
        let _admitted = if route.work == Work::Local { None } else { Some(self.calls.admit()?) };
        let body = match route.body_bytes_max() {
            Some(bytes_max) => limits::read_body(head.headers, body, bytes_max).await?,
            None => Bytes::new(),
        };
        if buggify!("buggify: a call is taken up late") {
            tokio::time::sleep(LATE).await;
        }
        let answer = (route.handler)(&self.handlers, Call { head, params, body }).await;
        if buggify!("buggify: an answer leaves late") {
            tokio::time::sleep(LATE).await;
        }
        answer
    }
}

/// Renders an error in the shapes of its API.
fn error_response(error: &ApiError, surface: Surface) -> Answer {
    match surface {
        Surface::Cluster | Surface::Live => cluster::error::response(error, surface),
        Surface::SpinCycle => spin_cycle::error::response(error),
        Surface::Receptor => receptor::error::response(error),
        Surface::Ui => ui::error::response(error),
    }
}

#[cfg(test)]
mod error_tests;
