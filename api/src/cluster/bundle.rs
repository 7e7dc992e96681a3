//! `/cluster/v1/bundle`: the part of a support bundle that this node provides. The response needs no other
//! node.
//!
//! Its types have no place for secrets, so no text has to be cleaned of them.

use capstan_types::cluster::NodeBundle;
use http::StatusCode;

use super::settings;
use crate::{
    context::Context,
    http::{
        response::{self, Response},
        times::utc,
    },
    ops::status,
};

pub(crate) fn bundle(api: &Context) -> Response {
    let parts = &api.parts;
    let bundle = NodeBundle {
        program: env!("CARGO_PKG_VERSION").to_owned(),
        time: utc(parts.clock.wall()),
        status: status::local_cluster_status(api),
        settings: settings::entries(parts.cluster.view().state()),
        configuration: parts.configuration.clone(),
        metrics: parts.metrics.render(),
        log: String::from_utf8_lossy(&parts.log_lines.newest()).into_owned(),
    };
    response::json(StatusCode::OK, &bundle)
}
