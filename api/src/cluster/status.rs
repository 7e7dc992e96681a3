//! `/cluster/v1/status`: the cluster as this node sees it. The response needs no other node.

use http::StatusCode;

use crate::{
    context::Context,
    http::response::{self, Response},
    ops::status::seen,
};

pub(crate) fn status(api: &Context) -> Response {
    response::json(StatusCode::OK, &seen(api))
}
