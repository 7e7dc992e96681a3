//! Creates a request: builds the whole chain, then stores it with one command. Nothing is stored when a step
//! fails.

use std::{sync::Arc, time::Duration};

use capstan_model::{
    ids::{JobId, RequestId},
    machine::{
        command::{Command, Idempotency},
        rejection::Rejection,
        state::State,
        versions,
    },
    requests::{
        build::graph::{BuildError, BuildProgress, Builder, BuiltRequest},
        json::{JsonMap, JsonText},
        spec::Specs,
        spec_store::SpecsId,
        trace::TraceParent,
    },
    sometimes,
    time::Timestamp,
};
use capstan_raft_store::{
    handle::{CLIENT_DEADLINE, CommittedReply, ProposeError, ProposeOptions},
    ports::{Clock, Entropy},
    runtime,
};
use tokio::time::{Instant, timeout_at};

use crate::{
    context::{ApiParts, Context, auth, ports::JobTypes, read, specs_in_use::VersionedSpecs},
    http::{
        error::{ApiError, CreateError, InputError, closed::ClosedReason},
        request::RequestHead,
    },
    ops::requests::create_body::{self, NewRequest},
};

/// The path of a request.
pub(crate) fn location(id: RequestId) -> String {
    format!("/api/v1/requests/{id}")
}

/// Checks that this node takes new requests.
///
/// # Errors
/// [`ClosedReason`].
pub(crate) fn check_accepts_requests(api: &Context) -> Result<(), ClosedReason> {
    let cluster = &api.parts.cluster;
    if api.parts.health.draining() {
        return Err(ClosedReason::Stopping);
    }
    let view = cluster.view();
    match view.state().nodes.get(&cluster.node_id()) {
        Some(record) if record.draining && view.state().is_held() => Err(ClosedReason::Held),
        Some(record) if record.draining => Err(ClosedReason::Drained(api.names().node(cluster.node_id()))),
        Some(record) if record.leaving && record.incarnation == cluster.incarnation() => {
            Err(ClosedReason::Stopping)
        }
        // The record is still that of this node's previous incarnation.
        Some(record) if record.leaving => Err(ClosedReason::Starting),
        _ => Ok(()),
    }
}

/// The most time for the job types of a request. The rest of [`CLIENT_DEADLINE`] is for storing it.
const CREATE_WAIT_MAX: Duration = Duration::from_secs(3);

/// The most times that a request is built again because the specs changed.
const REBUILDS_MAX: u32 = 3;

const JOB_ID_DIGITS: &[u8; 62] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789";

/// Builds and proposes the request, and repeats both if the specs change meanwhile. Also returns the id that
/// it generated.
pub(crate) async fn build_and_store(
    api: &Context,
    head: &RequestHead<'_>,
    (kind, args): (&str, &JsonMap),
    not_before: Option<Timestamp>,
    idempotency: Option<Idempotency>,
) -> Result<(RequestId, CommittedReply), ApiError> {
    let started = Instant::now();
    let mut rebuilds = Rebuilds::default();
    let mut new_id = None;
    loop {
        let in_use = api.specs_in_use(api.parts.cluster.view().state()).await?;
        let version = in_use.version;
        let allowed = auth::requests::may_start(api, head, &in_use.specs, kind);
        let authorize_and_build = async {
            let acl = allowed?;
            let built = build_in_time(&api.parts, in_use, (kind, args), started).await?;
            Ok::<_, ApiError>((acl, built))
        };
        let (acl, mut built) = match authorize_and_build.await {
            // The refusal may come from specs that a push has already replaced.
            Err(_) if Box::pin(rebuilds.should_rebuild_after_refusal(api, version)).await => continue,
            built => built?,
        };
        built.policy.not_before = not_before;

        let deadline = CLIENT_DEADLINE.saturating_sub(started.elapsed());
        let options = ProposeOptions { deadline, ..auth::options_for(head, idempotency.clone(), acl) };
        // All attempts use the same id.
        let id = *new_id.get_or_insert_with(|| generate_request_id(&*api.parts.clock, &*api.parts.entropy));
        let committed = propose(api, head, built.into_command(id, head.caller().name), options).await;
        let committed = committed.map_err(|source| CreateError { source, location: location(id) })?;
        if !rebuilds.should_rebuild(&committed) {
            return Ok((id, committed));
        }
    }
}

/// Proposes a command that creates a request. The caller's `traceparent` becomes the parent of its trace.
pub(crate) async fn propose(
    api: &Context,
    head: &RequestHead<'_>,
    command: Command,
    options: ProposeOptions,
) -> Result<CommittedReply, ProposeError> {
    let cluster = &api.parts.cluster;
    let parent = head.headers.get("traceparent").and_then(|sent| TraceParent::parse(sent.to_str().ok()?));
    if let Some(parent) = parent
        && cluster.view().state().allows(versions::V4)
    {
        match cluster.propose(parent.adopt(command.clone()), options.clone()).await {
            // The trace field makes the whole command use the larger encoding. If that is too large, propose the
            // command without the trace.
            Err(ProposeError::TooLarge { .. }) => {}
            outcome => return outcome,
        }
    }
    cluster.propose(command, options).await
}

/// Counts and bounds how often a new request is built again because the specs changed meanwhile.
#[derive(Default)]
pub(crate) struct Rebuilds(u32);

impl Rebuilds {
    /// Whether to build the request again, because the cluster rejected it as built from outdated specs. If so, it
    /// counts the rebuild. This node has applied the rejection, so it already has the new specs.
    pub(crate) fn should_rebuild(&mut self, committed: &CommittedReply) -> bool {
        let is_old = matches!(committed.reply, Err(Rejection::BuiltFromOtherSpecs { .. }));
        let is_due = is_old && self.0 < REBUILDS_MAX;
        sometimes!("a request is built again, because other specs are in use", is_due);
        self.0 += u32::from(is_due);
        is_due
    }

    /// Whether to try again after this node has refused to build a request. That is the case if a push has replaced the
    /// specs that it `used`, and the limit of rebuilds is not reached.
    async fn should_rebuild_after_refusal(&mut self, api: &Context, used: Option<SpecsId>) -> bool {
        self.0 += 1;
        if self.0 > REBUILDS_MAX {
            return false;
        }
        let newest = read::newest_or_local(&api.parts.cluster).await;
        newest.state().specs.current_id() != used
    }
}

/// The type and args in the body of an HTTP request.
pub(crate) fn type_and_args(head: &RequestHead<'_>, body: &[u8]) -> Result<(String, JsonMap), InputError> {
    let NewRequest { kind, args } = create_body::read(head, body)?;
    Ok((kind, args_of(&args)))
}

/// Builds a request. Gives up [`CREATE_WAIT_MAX`] after `started`, the start of the API call.
pub(crate) async fn build_in_time(
    parts: &ApiParts,
    in_use: VersionedSpecs,
    (kind, args): (&str, &JsonMap),
    started: Instant,
) -> Result<BuiltRequest, InputError> {
    let wait_max = CREATE_WAIT_MAX;
    let VersionedSpecs { specs, version } = in_use;
    // Box the state and the future. Both are large, and would otherwise enlarge the future of every caller.
    let state = Box::new(parts.cluster.view().state().clone());
    let built = Box::pin(build(&*parts.job_types, &parts.entropy, specs, (kind, args), &state));
    let built = timeout_at(started + wait_max, built).await;
    let built = built.map_err(|_| InputError::CreateTimeout { wait_max })?;
    Ok(BuiltRequest { specs: version, ..built? })
}

/// Builds a request for the version and the machines of a cluster.
///
/// # Errors
/// The args or a job type refuse it.
pub async fn build(
    job_types: &dyn JobTypes,
    entropy: &Arc<dyn Entropy>,
    specs: Arc<Specs>,
    (kind, args): (&str, &JsonMap),
    state: &State,
) -> Result<BuiltRequest, BuildError> {
    if let Some(spec) = specs.sequence(kind) {
        spec.check_version(state)?;
        spec.check_rights(state)?;
    }

    // Building the steps format evaluates expressions, so it goes through `compute`. Other specs take many small steps.
    let has_steps = specs.sequence(kind).is_some_and(|spec| spec.frame.is_some());
    let entropy = Arc::clone(entropy);
    let kind = kind.to_owned();
    let args = args.clone();
    let begin = move || Builder::new(specs, &kind, &args, move || generate_job_id(&*entropy));
    let builder = if has_steps { runtime::compute(begin).await } else { begin() };
    let mut builder = builder.with_machines(state);
    if state.allows(versions::MEMBERS) {
        builder = builder.with_outline();
    }

    // The builder runs until it needs jobs from the job types, and gets them with its next step.
    let mut created_jobs = Vec::new();
    loop {
        let step = move || (builder.step(created_jobs), builder);
        let (progress, stepped_builder) = if has_steps { runtime::compute(step).await } else { step() };
        match progress {
            BuildProgress::Need(calls) => {
                builder = stepped_builder;
                created_jobs = job_types.create(calls).await;
            }
            BuildProgress::Done(built) => return Ok(*built),
            BuildProgress::Refused(refusal) => return Err(refusal),
        }
    }
}

pub fn generate_request_id(clock: &dyn Clock, entropy: &dyn Entropy) -> RequestId {
    let unix_secs = u32::try_from(clock.wall().as_secs()).unwrap_or(u32::MAX);
    RequestId::from_parts(unix_secs, entropy.u64().to_be_bytes())
}

/// The args in a JSON body.
pub(crate) fn args_of(args: &serde_json::Map<String, serde_json::Value>) -> JsonMap {
    args.iter().map(|(name, value)| (name.as_str().into(), JsonText::from(value))).collect()
}

/// Generates a random job id of four base-62 digits.
fn generate_job_id(entropy: &dyn Entropy) -> JobId {
    let bits = entropy.u64();
    let digit = |position: u32| JOB_ID_DIGITS[(bits / 62_u64.pow(position) % 62) as usize];
    JobId([0, 1, 2, 3].map(digit))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_rebuilt_only_for_other_specs_and_not_for_ever() {
        let refused = |rejection| CommittedReply { reply: Err(rejection), index: 1 };
        let other_specs = refused(Rejection::BuiltFromOtherSpecs { current: None });
        let mut rebuilds = Rebuilds::default();
        assert!(!rebuilds.should_rebuild(&refused(Rejection::NotFinished { request: RequestId([1; 12]) })));
        for _ in 0..REBUILDS_MAX {
            assert!(rebuilds.should_rebuild(&other_specs));
        }
        assert!(!rebuilds.should_rebuild(&other_specs));
    }
}
