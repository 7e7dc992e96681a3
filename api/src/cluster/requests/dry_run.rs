//! `POST /cluster/v1/requests?dry_run`: builds a request as `POST /api/v1/requests` does, with the job types'
//! `create`, and stores nothing.

use http::StatusCode;
use tokio::time::Instant;

use super::plan;
use crate::{
    context::{Context, auth, read},
    http::{
        error::{ApiError, requests::RequestRefusal},
        query,
        request::RequestHead,
        response::{self, Response},
    },
    ops::requests::create,
};

/// Responds with the plan of the request.
pub(crate) async fn dry_run(
    api: &Context,
    head: &RequestHead<'_>,
    body: &[u8],
) -> Result<Response, ApiError> {
    match query::first(head.query, "dry_run").as_deref() {
        Some("" | "true") => {}
        Some(other) => return Err(query::refused("dry_run", other, "is not true").into()),
        None => return Err(RequestRefusal::NotADryRun.into()),
    }
    let (kind, args) = create::type_and_args(head, body)?;
    let in_use = api.specs_in_use(read::newest_or_local(&api.parts.cluster).await.state()).await?;
    auth::requests::may_start(api, head, &in_use.specs, &kind)?;
    let built = create::build_in_time(&api.parts, in_use, (&kind, &args), Instant::now()).await?;
    Ok(api.memory.count(|| head.account(), response::json(StatusCode::OK, &plan::of_built(&built)))?)
}
