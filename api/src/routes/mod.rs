//! The table of all calls that a node serves.
//!
//! Each API has a file of rows: `cluster`, `spin_cycle` and `receptor`. `pipelines`, `updates`, `volumes` and `endpoints` have the
//! rest of Capstan's own API. A row determines the match of its path (`filter`), the check of the permission,
//! the metrics of the call, its part of the OpenAPI document ([`crate::openapi`]), and a line of
//! `docs/reference/routes.md`. The rows of the web UI are in `ui`. The OpenAPI document leaves them out,
//! because they are not for programs.
//!
//! To add an HTTP request, write its handler and its row.

/// Makes a [`Handler`] from an expression that may await. It gets the [`Context`], or with `ui` the [`Ui`].
macro_rules! serve {
    (|$api:pat_param, $call:pat_param| $response:expr) => {
        |handlers, $call| {
            let $api = &*handlers.context;
            Box::pin(async move { $response })
        }
    };
    (ui, |$ui:pat_param, $call:pat_param| $response:expr) => {
        |handlers, $call| {
            let $ui = &handlers.ui;
            Box::pin(async move { $response })
        }
    };
}

mod backups;
mod certificates;
mod cluster;
mod compose;
mod endpoints;
mod exec;
mod filter;
mod images;
mod ingress;
pub(crate) mod parameters;
mod pipelines;
mod projects;
mod receptor;
#[cfg(test)]
mod reference;
mod spin_cycle;
mod sso;
mod ui;
mod updates;
mod volumes;

use std::sync::Arc;

use futures::future::BoxFuture;
use schemars::{JsonSchema, Schema, SchemaGenerator};

pub(crate) use self::filter::{RouteMatch, RoutingResult, filter};
use self::parameters::{Parameter, SEGMENTS};
use crate::{
    context::{
        Context,
        auth::{permission::Permission, scoped::ProjectAccess},
    },
    http::{
        body_lease::BodyFormat,
        error::{ApiError, InputError},
        limits::REQUEST_BYTES_MAX,
        request::{ApiFamily, HttpRequest},
        response::Response,
    },
    ui::Ui,
};

/// The state of all handlers.
pub(crate) struct Handlers {
    pub(crate) context: Arc<Context>,
    pub(crate) ui: Arc<Ui>,
}

/// The async function that serves the HTTP requests of a route.
pub(crate) type Handler =
    for<'a> fn(&'a Handlers, HttpRequest<'a>) -> BoxFuture<'a, Result<Response, ApiError>>;

/// Adds the schema of a wire type to a document and refers to it.
pub(crate) type SchemaOf = fn(&mut SchemaGenerator) -> Schema;

/// One HTTP API operation in the route table.
#[derive(Clone, Copy)]
pub struct Route {
    /// `HEAD` is served where `GET` is, except under `/api`.
    pub method: &'static str,
    /// A name in braces stands for one segment, which is never empty.
    pub path: &'static str,
    pub permission: Permission,
    pub scoped: ProjectAccess,
    /// One sentence without a full stop.
    pub description: &'static str,
    /// Unique; generated clients name their methods after it.
    pub(crate) id: &'static str,
    pub(crate) handler: Handler,
    /// The label `operation` of the call's metrics.
    pub(crate) counted_as: &'static str,
    pub(crate) work: RouteWork,
    pub(crate) body: Option<Body>,
    pub(crate) body_format: BodyFormat,
    /// The parameters in the query and in headers, in addition to those of its `work`.
    pub(crate) parameters: &'static [Parameter],
    /// The headers of its responses, each with a description.
    pub(crate) headers: &'static [(&'static str, &'static str)],
    pub(crate) responses: &'static [(u16, Content)],
    /// The statuses of refusals, in addition to those of its `work`.
    pub(crate) refusals: &'static [u16],
}

/// The kind of work that an HTTP request causes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RouteWork {
    /// None: the node responds from memory, even when it is overloaded.
    Local,
    /// Work that counts towards the limit of calls.
    Plain,
    /// The same, with a view of the state that is as fresh as the caller wants.
    Read,
    /// The same, with a command that the caller may repeat with an idempotency key.
    Write,
}

/// The body of an HTTP request.
#[derive(Clone, Copy)]
pub(crate) struct Body {
    pub(crate) content: Content,
    pub(crate) is_required: bool,
    pub(crate) bytes_max: usize,
}

/// The content of a body, of an HTTP request or of a response.
#[derive(Clone, Copy)]
pub(crate) enum Content {
    Empty,
    Json(SchemaOf),
    /// A JSON object on each line.
    Lines(SchemaOf),
    /// Server-sent events with data of the first schema, or JSON of the second for callers that accept it.
    EventsOrJson(SchemaOf, SchemaOf),
    /// Server-sent events with data of this schema.
    Events(SchemaOf),
    Text,
    Bytes,
}

const fn json<T: JsonSchema>() -> Content {
    Content::Json(SchemaGenerator::subschema_for::<T>)
}

/// The rows of all APIs.
const APIS: &[&[Route]] = &[
    cluster::ROUTES,
    pipelines::ROUTES,
    certificates::ROUTES,
    sso::ROUTES,
    updates::ROUTES,
    images::ROUTES,
    volumes::ROUTES,
    backups::ROUTES,
    compose::ROUTES,
    projects::ROUTES,
    exec::ROUTES,
    endpoints::ROUTES,
    ingress::ROUTES,
    spin_cycle::ROUTES,
    receptor::ROUTES,
];

/// The calls for programs.
pub fn routes() -> impl Iterator<Item = &'static Route> {
    APIS.iter().copied().flatten()
}

/// All rows of the table.
pub fn all() -> impl Iterator<Item = &'static Route> {
    routes().chain(ui::ROUTES)
}

const fn get(id: &'static str, path: &'static str, needs: Permission, description: &'static str) -> Route {
    Route::new("GET", id, path, needs, description)
}

const fn post(id: &'static str, path: &'static str, needs: Permission, description: &'static str) -> Route {
    Route::new("POST", id, path, needs, description)
}

const fn put(id: &'static str, path: &'static str, needs: Permission, description: &'static str) -> Route {
    Route::new("PUT", id, path, needs, description)
}

const fn patch(id: &'static str, path: &'static str, needs: Permission, description: &'static str) -> Route {
    Route::new("PATCH", id, path, needs, description)
}

const fn delete(id: &'static str, path: &'static str, needs: Permission, description: &'static str) -> Route {
    Route::new("DELETE", id, path, needs, description)
}

impl Route {
    /// Creates a route without a handler. It responds with 410 unless [`Self::by`] sets one.
    const fn new(
        method: &'static str,
        id: &'static str,
        path: &'static str,
        permission: Permission,
        description: &'static str,
    ) -> Self {
        Self {
            method,
            path,
            permission,
            scoped: ProjectAccess::Denied,
            description,
            id,
            handler: serve!(|_, _| Err(InputError::JobRunnerOnly.into())),
            counted_as: id,
            work: RouteWork::Plain,
            body: None,
            body_format: BodyFormat::Json,
            parameters: &[],
            headers: &[],
            responses: &[],
            refusals: &[],
        }
    }

    const fn by(self, handler: Handler) -> Self {
        Self { handler, ..self }
    }

    /// Shares the metrics of other calls. Few labels keep the page of metrics small.
    const fn counted_as(self, counted_as: &'static str) -> Self {
        Self { counted_as, ..self }
    }

    /// Opens the route to scoped roles. It then needs a case in the test `scoped_routes`.
    const fn scoped(self, scoped: ProjectAccess) -> Self {
        Self { scoped, ..self }
    }

    const fn local(self) -> Self {
        Self { work: RouteWork::Local, counted_as: "local", ..self }
    }

    const fn reads(self) -> Self {
        Self { work: RouteWork::Read, ..self }
    }

    const fn writes(self) -> Self {
        Self { work: RouteWork::Write, ..self }
    }

    const fn takes(self, content: Content, bytes_max: usize) -> Self {
        Self { body: Some(Body { content, is_required: true, bytes_max }), ..self }
    }

    const fn may_take(self, content: Content, bytes_max: usize) -> Self {
        Self { body: Some(Body { content, is_required: false, bytes_max }), ..self }
    }

    const fn parsed_as(self, body_format: BodyFormat) -> Self {
        Self { body_format, ..self }
    }

    /// Documents the parameters in the query and in headers.
    const fn with(self, parameters: &'static [Parameter]) -> Self {
        Self { parameters, ..self }
    }

    const fn with_headers(self, headers: &'static [(&'static str, &'static str)]) -> Self {
        Self { headers, ..self }
    }

    const fn responses(self, responses: &'static [(u16, Content)]) -> Self {
        Self { responses, ..self }
    }

    /// Documents further error statuses.
    const fn refuses(self, refusals: &'static [u16]) -> Self {
        Self { refusals, ..self }
    }

    pub(crate) fn api_family(&self) -> ApiFamily {
        ApiFamily::of(self.path)
    }

    /// The largest body in bytes; `None` if the node ignores a body.
    pub(crate) fn body_bytes_max(&self) -> Option<usize> {
        match self.body {
            Some(body) => Some(body.bytes_max),
            // The Go client of Diego sends a body with every call, and keeps the connection only if it is read.
            None if self.api_family() == ApiFamily::Receptor => Some(REQUEST_BYTES_MAX),
            None => None,
        }
    }

    /// The names in braces in the path, in order.
    pub(crate) fn segments(&self) -> impl Iterator<Item = &'static str> {
        self.path.split('/').filter_map(|segment| segment.strip_prefix('{')?.strip_suffix('}'))
    }

    /// Returns the path with each `{name}` replaced by its example from [`SEGMENTS`]. Most examples name objects that
    /// do not exist.
    pub fn example_path(&self) -> String {
        self.segments().fold(self.path.to_owned(), |path, name| {
            let segment = SEGMENTS.iter().find(|segment| segment.name == name);
            path.replace(&format!("{{{name}}}"), segment.map_or(name, |segment| segment.example))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use capstan_model::auth::Operation;

    use super::*;

    #[test]
    fn ids_are_unique_and_segments_are_described() {
        let mut ids = BTreeSet::new();
        for route in all() {
            assert!(ids.insert(route.id), "two calls are named {}", route.id);
            for name in route.segments() {
                assert!(SEGMENTS.iter().any(|segment| segment.name == name), "{}: {name}", route.path);
            }
        }
    }

    #[test]
    fn every_operation_is_needed_somewhere() {
        for operation in Operation::ALL {
            let needing = [Permission::Granted(operation), Permission::BySpec(operation)];
            assert!(routes().any(|route| needing.contains(&route.permission)), "{operation}");
        }
    }
}
