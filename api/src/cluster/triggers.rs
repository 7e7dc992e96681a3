//! `/cluster/v1/triggers`. Specs declare triggers; callers read, pause and run them.

use std::sync::Arc;

use capstan_model::{
    auth::Acl,
    machine::{command::Command, rejection::Rejection},
    requests::{
        build::graph::BuildError,
        steps::Scope,
        triggers::{Cause, Fire, Trigger, TriggerCommand, request_type},
    },
};
use capstan_raft_store::{
    handle::{CommittedReply, Consistency, ProposeOptions, View},
    runtime,
};
use http::StatusCode;
use tokio::time::Instant;

use super::requests;
use crate::{
    context::{Context, VisibleObjects, archive, auth, read},
    http::{
        error::{ApiError, CreateError, InputError},
        headers,
        request::{Params, RequestHead, decode_segment},
        response::{self, Response, at_index},
    },
    ops::{
        requests::create::{self, Rebuilds},
        triggers,
    },
};

/// The due times of one trigger in a response.
const TIMES: usize = 5;

pub(crate) async fn list(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let view = read::view(&api.parts.cluster, head).await?;
    let index = view.index();
    let visible = VisibleObjects::requests(&view, head);
    // The specs tell the project of each trigger, which matters only if the caller cannot see all projects.
    let specs = if visible.is_all() { None } else { Some(api.specs_in_use(view.state()).await?.specs) };
    let list =
        archive::read(view, move |view| Ok(triggers::list(view.state(), specs.as_deref(), &visible))).await?;
    Ok(at_index(response::json(StatusCode::OK, &list), index))
}

pub(crate) async fn get(
    api: &Context,
    head: &RequestHead<'_>,
    path: Params<'_>,
) -> Result<Response, ApiError> {
    show(&read::view(&api.parts.cluster, head).await?, &name(path)?)
}

/// Pauses or resumes a trigger. A resumed schedule continues at its next due time after now.
pub(crate) async fn pause(
    api: &Context,
    head: &RequestHead<'_>,
    path: Params<'_>,
    paused: bool,
) -> Result<Response, ApiError> {
    let trigger = name(path)?;
    let (view, acl) = authorise(api, head, &trigger).await?;
    let now = api.parts.clock.wall().max(view.state().log_time());
    let command = match paused {
        true => TriggerCommand::Pause { trigger: trigger.clone(), by: head.caller().name },
        false => {
            let next = find(&view, &trigger)?.when.schedule().and_then(|schedule| schedule.after(now));
            TriggerCommand::Resume { trigger: trigger.clone(), next }
        }
    };
    let options = auth::options_for(head, headers::idempotency(head, b"")?, acl);
    let index = api.commit(Command::Trigger(command), options).await?;
    show(&api.parts.cluster.read(Consistency::AtLeast(index)).await?, &trigger)
}

/// Fires a trigger by hand: starts its request with the trigger's args, even if the trigger is paused.
pub(crate) async fn run(
    api: &Context,
    head: &RequestHead<'_>,
    path: Params<'_>,
) -> Result<Response, ApiError> {
    let trigger = name(path)?;
    let (_, acl) = authorise(api, head, &trigger).await?;
    let options = auth::options_for(head, headers::idempotency(head, b"")?, acl);
    let committed =
        fire(api, (&trigger, Cause::Caller), &Scope::default(), head.caller().name, options).await?;
    requests::created(api, committed).await
}

/// Builds the request of a trigger from the current specs, and proposes it. Builds it again if the specs change before
/// the commit.
pub(super) async fn fire(
    api: &Context,
    (trigger, cause): (&Arc<str>, Cause),
    scope: &Scope,
    user: Arc<str>,
    options: ProposeOptions,
) -> Result<CommittedReply, ApiError> {
    create::check_accepts_requests(api).map_err(InputError::from)?;
    let id = create::generate_request_id(&*api.parts.clock, &*api.parts.entropy);
    let started = Instant::now();
    let mut rebuilds = Rebuilds::default();
    loop {
        let in_use = api.specs_in_use(api.parts.cluster.view().state()).await?;
        let spec = in_use
            .specs
            .trigger(trigger)
            .ok_or_else(|| Rejection::NoSuchTrigger { name: trigger.clone() })?;
        let args = spec.args.clone();
        let scope = scope.clone();
        let args = runtime::compute(move || args.render_fields(&scope)).await.map_err(|reason| {
            InputError::from(BuildError::Invalid(format!("trigger {trigger}: {reason}")))
        })?;
        let built =
            create::build_in_time(&api.parts, in_use, (request_type(trigger), &args), started).await?;
        let fire = Fire { trigger: trigger.clone(), cause, request: Ok(built.with_policy(id, user.clone())) };
        let command = Command::Trigger(TriggerCommand::Fire(Box::new(fire)));
        let committed = api.parts.cluster.propose(command, options.clone()).await;
        let committed =
            committed.map_err(|source| CreateError { source, location: requests::location(id) })?;
        if !rebuilds.should_rebuild(&committed) {
            return Ok(committed);
        }
    }
}

pub(super) fn name([request_type, trigger]: Params<'_>) -> Result<Arc<str>, InputError> {
    Ok(format!("{}/{}", decode_segment(request_type)?, decode_segment(trigger)?).into())
}

/// Checks that the trigger exists, and that the caller may start its request.
async fn authorise(
    api: &Context,
    head: &RequestHead<'_>,
    trigger: &Arc<str>,
) -> Result<(View, Option<Acl>), ApiError> {
    let view = api.parts.cluster.read(Consistency::Linearizable).await?;
    find(&view, trigger)?;
    let specs = api.specs_in_use(view.state()).await?.specs;
    let acl = auth::requests::may_start(api, head, &specs, request_type(trigger))?;
    Ok((view, acl))
}

fn find<'a>(view: &'a View, name: &Arc<str>) -> Result<&'a Trigger, Rejection> {
    view.state()
        .triggers
        .get(name)
        .map(|trigger| &**trigger)
        .ok_or_else(|| Rejection::NoSuchTrigger { name: name.clone() })
}

fn show(view: &View, name: &Arc<str>) -> Result<Response, ApiError> {
    let entry = triggers::to_wire(view.state(), name, find(view, name)?, TIMES);
    Ok(at_index(response::json(StatusCode::OK, &entry), view.index()))
}
