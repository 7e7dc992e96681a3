//! The HTTP API of a node.
//!
//! * [`Api`] serves calls: [`Api::call`] serves one, as in the simulator, and [`server::serve`] those of
//!   connections.
//! * `service` makes the checks that all calls share, and runs the handler of the route. Handlers are in
//!   `cluster/` for `/cluster/v1`, in `spin_cycle/` for `/api/v1` and in `receptor/` for `/v1`. Each API has
//!   its own shapes, also for errors.
//! * `routes` is the table of all calls. `openapi` describes them to programs.
//! * `auth` identifies the caller and checks what the caller may do. `browsers` refuses calls that a browser
//!   sends for pages of other sites. `plain_callers` remembers who calls without encryption.
//! * `error` turns every failure into a status and a body.
//! * `events` and `streams` serve answers without an end. Only one piece of each is in memory.
//! * `endpoints` keeps the lists of healthy endpoints, and serves them.
//! * `ui` serves the pages of `capstan-ui`, and streams their changes.
//! * `query` and `output_query` read the parameters of calls.
//! * [`ports`] are the traits that the node implements.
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
        access::{Access, Credentials},
        auth::{permission::Permission, secret::DrawnToken},
        endpoints::Tables,
        ports,
        streams::{HEARTBEAT_AFTER, RESERVED_STREAMS_MAX, SHARED_STREAMS_MAX, STREAMS_MAX},
    },
    http::{
        answer_body::{AnswerBody, AnswerBroken},
        browsers::HostNames,
    },
    routes::{Route, routes},
    service::{Api, Parts},
};
