//! `GET /cluster/v1/lrps/{process_guid}/versions`: the versions of an LRP, and its last update.

use http::{StatusCode, header::ETAG};

use crate::{
    cluster::refused,
    context::{Context, read},
    http::{
        error::{ApiError, InputError, lrps::LrpRefusal},
        headers, query,
        request::{RequestHead, process_guid},
        response::{self, Response, at_index},
    },
    ops::lrps::versions::versions,
};

/// The largest page, and the default. The cluster keeps fewer versions of an LRP.
const PAGE_MAX: usize = 1_000;

pub(crate) async fn list(api: &Context, head: &RequestHead<'_>, guid: &str) -> Result<Response, ApiError> {
    let guid = process_guid(guid)?;
    let limit = query::limit(head.query, PAGE_MAX)?;
    let view = read::view(&api.parts.cluster, head).await?;
    let state = view.state();
    let index = view.index();
    let Some(history) = versions(state, &guid, limit) else {
        let guid = guid.to_string();
        let error = match state.lrps.desired(&guid) {
            Some(_) => InputError::NoLrpVersions { guid },
            None => LrpRefusal::NoSuchLrp { guid }.into(),
        };
        return Ok(refused(api, error, index));
    };
    let mut response = response::json(StatusCode::OK, &history);
    response.headers_mut().insert(ETAG, headers::etag(history.update.version.into()));
    Ok(at_index(response, index))
}
