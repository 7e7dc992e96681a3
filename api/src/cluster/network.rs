//! `/cluster/v1/network`: the traffic that is unencrypted or unfiltered.

use capstan_model::{auth::projects::ObjectKind, machine::budget::StatePart};
use http::StatusCode;

use crate::{
    context::{Context, VisibleObjects, build::bytes_to_show, read},
    http::{
        error::ApiError,
        request::RequestHead,
        response::{self, Response, at_index},
    },
    ops::network,
};

pub(crate) async fn report(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let view = read::view(&api.parts.cluster, head).await?;
    let visible = VisibleObjects::objects(&view, head);
    let response = api.build(head, bytes_to_show(view.state(), StatePart::Lrps), move || {
        let report = network::report(view.state(), |guid| visible.has(ObjectKind::Lrp, guid));
        at_index(response::json(StatusCode::OK, &report), view.index())
    });
    response.await
}
