//! `/cluster/v1/lrps/{process_guid}/explain`: the reasons for the placement of instances, and the resources
//! that they use.

use http::StatusCode;

use crate::{
    context::{Context, read},
    http::{
        error::{ApiError, InputError, lrps::LrpRefusal},
        query,
        request::{RequestHead, decode_segment},
        response::{self, Response, at_index},
    },
    ops::lrps::explain::{add_usage_and_pulls, explained},
};

pub(crate) async fn explain(api: &Context, head: &RequestHead<'_>, guid: &str) -> Result<Response, ApiError> {
    let guid = decode_segment(guid)?;
    let wanted_index = query::index(head.query)?;
    let view = read::view(&api.parts.cluster, head).await?;
    let found = guid.parse().ok().and_then(|guid| explained(view.state(), &guid));
    let no_such_lrp = || InputError::from(LrpRefusal::NoSuchLrp { guid: guid.into_owned() });
    let mut explanation = found.ok_or_else(no_such_lrp)?;
    let index = view.index();
    drop(view);
    explanation.records.retain(|record| wanted_index.is_none_or(|wanted| record.index == wanted));
    add_usage_and_pulls(api, &mut explanation, 0..u32::MAX).await;
    Ok(at_index(response::json(StatusCode::OK, &explanation), index))
}
