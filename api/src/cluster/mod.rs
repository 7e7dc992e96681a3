//! `/cluster/v1`, Capstan's own API, and the calls that monitor a node.

pub(crate) mod approvals;
pub(crate) mod audit;
pub(crate) mod auth;
pub(crate) mod backup;
pub(crate) mod backups;
pub(crate) mod bundle;
pub(crate) mod cells;
pub(crate) mod certificates;
pub(crate) mod compose;
pub(crate) mod endpoints;
pub(crate) mod error;
pub(crate) mod events;
pub(crate) mod exec;
pub(crate) mod explain;
pub(crate) mod export;
pub(crate) mod health;
pub(crate) mod hooks;
pub(crate) mod images;
pub(crate) mod ingress;
pub(crate) mod lrps;
pub(crate) mod machines;
pub(crate) mod members;
pub(crate) mod network;
pub(crate) mod nodes;
pub(crate) mod past_events;
pub(crate) mod projects;
pub(crate) mod release;
pub(crate) mod requests;
pub(crate) mod secrets;
pub(crate) mod sessions;
pub(crate) mod settings;
pub(crate) mod specs;
pub(crate) mod sso;
pub(crate) mod status;
pub(crate) mod stopping;
pub(crate) mod tokens;
pub(crate) mod triggers;
pub(crate) mod usage;
pub(crate) mod variables;
pub(crate) mod volumes;

use crate::{
    context::Context,
    http::{
        error::ApiError,
        request::ApiFamily,
        response::{Response, at_index},
    },
};

/// A refusal with the index of the state that refused. The node may have applied more since.
fn refused(api: &Context, error: impl Into<ApiError>, index: u64) -> Response {
    at_index(error::response(&error.into(), ApiFamily::Cluster, &api.names()), index)
}
