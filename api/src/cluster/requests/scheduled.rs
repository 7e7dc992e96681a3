//! `POST /cluster/v1/requests/scheduled`: creates a request that is pending until a time.

use std::time::Duration;

use capstan_types::{cluster::ScheduleRequest, words};

use crate::{
    context::Context,
    http::{
        error::{ApiError, InputError},
        headers, json_body,
        request::RequestHead,
        response::Response,
        times::timestamp,
    },
    ops::{problems, requests::create},
};

/// The latest start. A later one is probably a typo.
const AHEAD_MAX: Duration = Duration::from_secs(10 * 366 * 24 * 3_600);
/// The earliest start. The clock of a caller may be behind.
const AGO_MAX: Duration = Duration::from_secs(60);

/// Creates a request that stays pending until the time `at`. Refuses a future time while the log time is ahead of the
/// wall clock.
pub(crate) async fn create(api: &Context, head: &RequestHead<'_>, body: &[u8]) -> Result<Response, ApiError> {
    create::check_accepts_requests(api).map_err(InputError::from)?;
    let ScheduleRequest { kind, args, at } = json_body::read(body)?;
    let start = timestamp(at);
    let now = api.parts.clock.wall();
    if !(now.before(AGO_MAX)..now.after(AHEAD_MAX)).contains(&start) {
        return Err(InputError::Body {
            reason: format!("at is {at}: expected a time within the next ten years"),
        }
        .into());
    }
    if let Some(ahead) = problems::log_time_ahead(api)
        && start > api.parts.clock.wall()
    {
        let reason = format!(
            "at is {at}, but the request would start early: the time of the cluster is {} ahead; \
             see capstan cluster doctor",
            words::duration(ahead)
        );
        return Err(InputError::Body { reason }.into());
    }
    let args = create::args_of(&args);
    let idempotency = headers::idempotency(head, body)?;
    let (_, committed) = create::build_and_store(api, head, (&kind, &args), Some(start), idempotency).await?;
    super::created(api, committed).await
}
