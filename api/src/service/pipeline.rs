//! The checks that all HTTP requests share, then the handler of the route.

use std::{sync::Arc, time::Duration};

use bytes::{Buf, Bytes};
use capstan_model::{
    auth::{Credential, NotAuthenticated},
    buggify,
    cluster::labels::MachineNames,
    sometimes,
};
use capstan_raft_store::handle::{ClusterHandle, Consistency, ProposeError, View};
use futures::Stream;
use http::{
    HeaderValue,
    header::{Entry, WWW_AUTHENTICATE},
};
use tokio::time::Instant;

use super::{CallerName, is_access_logged};
use crate::{
    cluster,
    context::{
        Context,
        access::Access,
        auth::{
            self,
            permission::{self, Permission},
            scoped::{ProjectAccess, check_path},
        },
        read,
    },
    http::{
        body_lease::{BodyFormat, BodyLease},
        browsers::{self, HostNames},
        error::{ApiError, InputError, lrps::LrpRefusal},
        headers,
        limits::{self, InFlight},
        memory::{Account, SMALL_BYTES_MAX},
        request::{ApiFamily, HttpRequest, Identity, RequestHead},
        request_id,
        response::Response,
    },
    metrics::calls::{self, CallMetrics},
    receptor,
    routes::{Handlers, Route, RouteMatch, RouteWork, RoutingResult},
    spin_cycle,
    ui::{self, Ui},
};

/// The most calls that a node serves at a time. More than its command queue holds, because most calls wait
/// for a commit.
const CALLS_MAX: usize = 16_384;

/// The delay of some calls and responses in simulations.
const SIMULATED_DELAY: Duration = Duration::from_millis(15);

/// The stages that each HTTP request passes: access checks, limits, handler and metrics.
pub(super) struct Pipeline {
    handlers: Handlers,
    access: Access,
    names: HostNames,
    calls: InFlight,
    metrics: CallMetrics,
}

impl Pipeline {
    pub(super) fn new(context: Arc<Context>, access: Access, names: HostNames) -> Self {
        let handlers = Handlers { ui: Arc::new(Ui::new(Arc::clone(&context))), context };
        Self { handlers, access, names, calls: InFlight::new(CALLS_MAX), metrics: CallMetrics::new() }
    }

    fn cluster(&self) -> &ClusterHandle {
        &self.handlers.context.parts.cluster
    }

    /// Serves one HTTP request: checks the browser and the caller, runs the handler, records a denied write, renders
    /// any error, adds the headers of its API, and records the metrics.
    pub(super) async fn serve<S, B, E>(
        &self,
        matched: RoutingResult,
        head: &RequestHead<'_>,
        body: S,
    ) -> Response
    where
        S: Stream<Item = Result<B, E>>,
        B: Buf,
    {
        let started = Instant::now();
        let api_family = ApiFamily::of(head.path);
        let route_match = limits::check_uri(head).and_then(|()| matched.map_err(|error| *error));
        let operation =
            route_match.as_ref().map_or(calls::UNKNOWN, |route_match| route_match.route.counted_as);

        let mut caller = None;
        let outcome = match (self.preflight(api_family, head), self.check_browser(api_family, head)) {
            (Some(response), _) => Ok(response),
            (None, Ok(())) => {
                self.authorise_and_serve(api_family, route_match, head, body, &mut caller).await
            }
            (None, Err(refusal)) => {
                tracing::info!(parent: &request_id::span(), %refusal, "rejected a request of a browser");
                Err(refusal.into())
            }
        };

        let denial = outcome.as_ref().err().and_then(|error| {
            auth::denials::record_for_denied_write(self.cluster().view().state(), head, error)
        });
        if let Some(denial) = denial {
            // Boxed, so that this rare path does not enlarge the future of every HTTP request.
            Box::pin(auth::denials::record(&self.handlers.context, denial)).await;
        }

        let mut response =
            outcome.unwrap_or_else(|e| error_response(&e, api_family, &self.handlers.context.names()));
        if api_family == ApiFamily::Receptor {
            self.access.add_cors_headers(head, &mut response);
        }
        if matches!(api_family, ApiFamily::Ui | ApiFamily::Live) {
            ui::add_security_headers(&mut response);
        }
        // On `WWW-Authenticate: Basic`, a browser prompts for a password, caches it, and also sends it with cross-site
        // requests. So the scripts of the web UI get the UI's own challenge.
        if browsers::is_from_ui_script(head.headers)
            && let Entry::Occupied(mut challenge) = response.headers_mut().entry(WWW_AUTHENTICATE)
        {
            challenge.insert(ApiFamily::Ui.challenge());
        }
        let current_index = || HeaderValue::from(self.cluster().view().index());
        response.headers_mut().entry(headers::INDEX).or_insert_with(current_index);
        if api_family == ApiFamily::SpinCycle {
            response
                .headers_mut()
                .insert(headers::SPINCYCLE_VERSION, HeaderValue::from_static(spin_cycle::VERSION));
        }

        if let Some(caller) = caller
            && is_access_logged()
        {
            response.extensions_mut().insert(CallerName(caller));
        }
        self.metrics.record(operation, response.status(), started.elapsed());
        response
    }

    /// Responds to a browser's preflight.
    fn preflight(&self, api_family: ApiFamily, head: &RequestHead<'_>) -> Option<Response> {
        if api_family == ApiFamily::Receptor { self.access.preflight(head) } else { None }
    }

    /// Refuses calls that a browser may have sent for a page of another site, unless such pages are allowed.
    fn check_browser(&self, api_family: ApiFamily, head: &RequestHead<'_>) -> Result<(), InputError> {
        let is_receptor = api_family == ApiFamily::Receptor;
        if is_receptor && self.access.cors {
            return Ok(());
        }
        let host_names_if_unprotected = || {
            let needs_token = self.cluster().view().state().auth.policy().required;
            let needs_password = is_receptor && self.access.requires_password();
            if needs_token || needs_password { None } else { Some(&self.names) }
        };
        Ok(browsers::check(head.method, head.headers, host_names_if_unprotected)?)
    }

    /// Identifies the caller, checks the permission, and runs the handler. `caller` gets the caller's name.
    async fn authorise_and_serve<S, B, E>(
        &self,
        api_family: ApiFamily,
        route_match: Result<RouteMatch, InputError>,
        head: &RequestHead<'_>,
        body: S,
        caller: &mut Option<Arc<str>>,
    ) -> Result<Response, ApiError>
    where
        S: Stream<Item = Result<B, E>>,
        B: Buf,
    {
        // As in Diego, unknown paths under `/v1` need no credentials. Other unknown paths do.
        let permission = match &route_match {
            Ok(route_match) => route_match.permission(self.cluster().view().state()),
            Err(_) if api_family == ApiFamily::Receptor => Permission::Open,
            Err(_) => Permission::Known,
        };
        if permission == Permission::Open {
            return self.run_handler(route_match?, head, body).await;
        }

        let project_access =
            route_match.as_ref().map_or(ProjectAccess::Shared, |route_match| route_match.route.scoped);
        let check = |view: &View| self.check_caller(view, api_family, permission, project_access, head);
        let (checked, checked_index) = {
            let view = self.cluster().view();
            (check(&view), view.index())
        };
        let identity = match checked {
            // This node may not have applied a new token or role, so the newest state decides.
            Err(error) if error.may_be_out_of_date() && route_match.is_ok() => {
                let is_local =
                    route_match.as_ref().is_ok_and(|route_match| route_match.route.work == RouteWork::Local);
                // Local routes must respond even without a leader.
                let newest_view = if is_local {
                    read::newest_or_local(self.cluster()).await
                } else {
                    self.cluster().read(Consistency::Linearizable).await?
                };
                sometimes!("a denied caller is checked against the newest state");
                let permission = route_match
                    .as_ref()
                    .map_or(permission, |route_match| route_match.permission(newest_view.state()));
                match self.check_caller(&newest_view, api_family, permission, project_access, head) {
                    // A node that has not joined may have an empty disk. A 401 would make the caller give up a
                    // good token.
                    Err(ApiError::Input(InputError::NotAuthenticated(NotAuthenticated::NoSuchToken)))
                        if is_local && !self.cluster().readiness().joined =>
                    {
                        Err(ProposeError::NotJoined.into())
                    }
                    checked => checked,
                }
            }
            checked => checked,
        };
        let identity = identity.inspect_err(|denied| {
            if matches!(denied, ApiError::Input(InputError::Denied(_))) {
                tracing::info!(parent: &request_id::span(), %denied, "denied");
            }
        })?;

        *caller = Some(Arc::clone(&identity.caller.name));
        let response =
            self.run_handler(route_match?, &RequestHead { by: Some(&identity), ..*head }, body).await;

        // Check the caller of a read again: the read may have brought this node a revocation that was acknowledged
        // before the call. Apply checks writes.
        if head.method.is_safe() {
            let view = self.cluster().view();
            if view.index() != checked_index {
                check(&view)?;
            }
        }
        response
    }

    /// Identifies the caller and checks the permission against one view.
    fn check_caller(
        &self,
        view: &View,
        api_family: ApiFamily,
        permission: Permission,
        scoped: ProjectAccess,
        head: &RequestHead<'_>,
    ) -> Result<Identity, ApiError> {
        let identity = auth::identify(view.state(), &self.access, api_family, head)?;
        let is_anonymous = identity.credential == Credential::None;
        if api_family == ApiFamily::Receptor && self.access.requires_password() && is_anonymous {
            return Err(LrpRefusal::Unauthorized.into());
        }
        permission::check(view.state(), &identity.caller, permission, scoped)?;
        Ok(identity)
    }

    /// Admits the call, checks a project-scoped caller against the object in the path, reads the body within its
    /// limits, and runs the route's handler.
    async fn run_handler<S, B, E>(
        &self,
        route_match: RouteMatch,
        head: &RequestHead<'_>,
        body: S,
    ) -> Result<Response, ApiError>
    where
        S: Stream<Item = Result<B, E>>,
        B: Buf,
    {
        let permission = route_match.permission(self.cluster().view().state());
        let RouteMatch { route, params } = route_match;
        let params = params.each_ref().map(String::as_str);
        // An overloaded node must still serve calls about its health and status.
        let _admitted = if route.work == RouteWork::Local { None } else { Some(self.calls.admit()?) };
        if let (ProjectAccess::Path(kind), Permission::Granted(operation), Some(by)) =
            (route.scoped, permission, head.by)
            && self.cluster().view().state().auth.policy().has_scoped_role(&by.caller)
        {
            Box::pin(check_path(&self.handlers.context, &by.caller, operation, kind, params)).await?;
        }

        let body = match route.body_bytes_max() {
            Some(bytes_max) => {
                limits::read_body(head.headers, body, bytes_max, self.lease(route, head, bytes_max)).await?
            }
            None => Bytes::new(),
        };
        if buggify!("buggify: a call is taken up late") {
            tokio::time::sleep(SIMULATED_DELAY).await;
        }

        // A large body owns its memory lease. This clone holds the lease until the handler returns, so that it also
        // covers the data that the handler has parsed from the body.
        let has_lease = body.len() > SMALL_BYTES_MAX || route.body_format == BodyFormat::Specs;
        let _leased = has_lease.then(|| body.clone());
        let mut response = (route.handler)(&self.handlers, HttpRequest { head, params, body }).await;
        // Only responses to reads count towards the memory limit, because the result of a write must reach its caller.
        if head.method.is_safe() && route.work != RouteWork::Local {
            let memory = &self.handlers.context.memory;
            response = response.and_then(|response| Ok(memory.count(|| head.account(), response)?));
        }
        if buggify!("buggify: an answer leaves late") {
            tokio::time::sleep(SIMULATED_DELAY).await;
        }
        response
    }

    /// Makes the lease that accounts for the memory of a request body. `None` for a body that needs little memory.
    fn lease(&self, route: &Route, head: &RequestHead<'_>, bytes_max: usize) -> Option<Box<BodyLease<'_>>> {
        if route.body_format != BodyFormat::Specs && !limits::may_be_large(head.headers, bytes_max) {
            return None;
        }
        let account = if route.permission == Permission::Open { Account::Open } else { head.account() };
        Some(Box::new(BodyLease::new(&self.handlers.context.memory, account, route.body_format)))
    }
}

/// Renders an error in the shapes of its API.
fn error_response(error: &ApiError, api_family: ApiFamily, names: &MachineNames) -> Response {
    match api_family {
        ApiFamily::Cluster | ApiFamily::Live => cluster::error::response(error, api_family, names),
        ApiFamily::SpinCycle => spin_cycle::error::response(error, names),
        ApiFamily::Receptor => receptor::error::response(error, names),
        ApiFamily::Ui => ui::error::response(error, names),
    }
}

#[cfg(test)]
mod tests;
