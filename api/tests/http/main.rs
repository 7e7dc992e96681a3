//! The HTTP API over a real store, mostly with one voter: golden transcripts, and tests of connections,
//! streams and waiting calls.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

mod auth;
mod backup;
mod cells;
mod connections;
mod containers;
mod contention;
mod endpoints;
mod events;
mod history;
mod ingress;
mod job_output;
mod layers;
mod logs;
mod machines;
mod members;
mod network;
mod node;
mod openapi;
mod outline;
mod output;
mod overview;
mod scoped_routes;
mod several_nodes;
mod sso;
mod stopping;
mod stopping_work;
mod streams;
mod tls;
mod transcripts;
mod ui;
mod ui_lists;
mod ui_more;
mod ui_processes;
