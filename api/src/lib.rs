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

mod answer;
mod answer_body;
mod archive;
mod auth;
mod browsers;
mod busy;
mod call;
mod cluster;
mod encoding;
mod endpoints;
mod error;
mod events;
mod go_escape;
mod headers;
mod json_body;
mod limits;
pub mod metrics;
mod openapi;
mod output_query;
mod plain_callers;
pub mod ports;
mod query;
mod quote;
mod read;
mod receptor;
mod routes;
pub mod server;
mod service;
mod specs_in_use;
mod spin_cycle;
mod streams;
mod times;
mod ui;

pub use answer_body::{AnswerBody, AnswerBroken};
pub use auth::{permission::Permission, secret::DrawnToken};
pub use browsers::HostNames;
pub use endpoints::{TRAEFIK_NAME_BYTES_MAX, Tables};
pub use receptor::access::{Access, Credentials};
pub use routes::{Route, routes};
pub use service::{Api, Parts};
pub use streams::{HEARTBEAT_AFTER, RESERVED_STREAMS_MAX, SHARED_STREAMS_MAX, STREAMS_MAX};
