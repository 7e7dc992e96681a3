//! The HTTP API of a node.
//!
//! [`Api::call`] serves one HTTP request, as in the simulator, and [`server::serve`] those of connections.
//! Each layer uses only the layers below it:
//!
//! 1. `routes` is the table of all API calls, and `openapi` describes them. `service` makes the checks that
//!    all of them share, and runs the handler of the route.
//! 2. The handlers: `cluster` for `/cluster/v1`, `spin_cycle` for `/api/v1`, `receptor` for `/v1` and `ui`
//!    for the pages. They never use each other, and each renders its own errors.
//! 3. `ops` has the operations that they share, such as creating a request or reading output.
//! 4. `context` has the cluster handle, the [`ports`] that the node implements, auth and streams.
//! 5. `http` has requests, responses, limits, and the status of each error.
//!
//! Only this crate knows warp and status codes. It has no business rules, and reaches the cluster through
//! `capstan_raft_store::handle::ClusterHandle` alone.

mod cluster;
mod context;
mod http;
pub mod metrics;
mod openapi;
mod ops;
mod receptor;
mod routes;
pub mod server;
mod service;
mod spin_cycle;
mod ui;

pub use self::{
    cluster::endpoints::TRAEFIK_NAME_BYTES_MAX,
    context::{
        ApiParts,
        access::{Access, Credentials},
        auth::{permission::Permission, scoped::ProjectAccess, secret::GeneratedToken},
        endpoints::Tables,
        ports,
        specs_in_use::SpecsInUse,
        streams::{HEARTBEAT_AFTER, RESERVED_STREAMS_MAX, SHARED_STREAMS_MAX, STREAMS_MAX},
    },
    http::{
        browsers::HostNames,
        error::SpecsError,
        request::ReleaseAttempt,
        request_id::HttpRequestId,
        response_body::{ResponseBody, ResponseBroken},
    },
    openapi::manifest_schema,
    ops::{
        certificates::{host_certificates, is_certificate_failing},
        lrps::samples::{InstanceSample, LrpSample, SAMPLED_INSTANCES_MAX, SAMPLED_LRPS_MAX},
        requests::create::{build as build_request, generate_request_id},
        status::diagnosis::blob_store,
        volumes::{lost_volumes, stranded_lrps},
    },
    routes::{Route, all as all_routes, routes},
    service::{ACCESS_LOG, Api},
};

/// The body of an HTTP response, as users of this crate read it.
#[deprecated(note = "renamed to `ResponseBody`")]
pub type AnswerBody = ResponseBody;
/// The error with which the body of an HTTP response ends early.
#[deprecated(note = "renamed to `ResponseBroken`")]
pub type AnswerBroken = ResponseBroken;
