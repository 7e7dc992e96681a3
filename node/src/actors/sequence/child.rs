//! Prepares the child request of a step. That needs State, the specs and the archive, so only an owner can do it.

use std::{sync::Arc, time::Duration};

use capstan_api::{build_request, generate_request_id};
use capstan_model::requests::{
    archive,
    build::graph::{BuildError, BuiltRequest, CreateError},
    command::{CreateWithTerms, StartChild, TryId},
    json::JsonMap,
    request::LiveRequest,
    steps::{StepTry, StepWork},
    view::RunningTry,
};
use capstan_raft_store::{handle::View, runtime};
use tokio::{sync::Semaphore, time::sleep};

use super::{
    WorkSource,
    prepare::{Obstacle, PreparedTry},
};
use crate::actors::Tools;

/// The most children that a node builds and proposes at a time.
const CHILDREN_STARTING_MAX: usize = 16;
/// Only one of them may be larger than this.
const LARGE_CHILD_BYTES: u64 = 128 * 1024;
/// The time between two polls of a full state.
const ROOM_POLL: Duration = Duration::from_secs(1);

/// Semaphores that bound the memory for the child requests that a node is starting.
pub(in crate::actors) struct ChildStarts {
    all: Arc<Semaphore>,
    large: Arc<Semaphore>,
}

impl Default for ChildStarts {
    fn default() -> Self {
        Self { all: Semaphore::new(CHILDREN_STARTING_MAX).into(), large: Semaphore::new(1).into() }
    }
}

/// Builds the child request of a try, once the semaphores and the state have room for it. `None` if the state no longer
/// wants the try.
pub(super) async fn prepare(source: &WorkSource, id: TryId) -> Option<Result<PreparedTry, Obstacle>> {
    let WorkSource::Owner(tools, starts) = source else {
        return Some(Err(Obstacle::Permanent("only the owner of the request can run this step".to_owned())));
    };
    loop {
        let mut permits = Vec::new();
        // A child that turns out to be large is built again, so that it takes no memory while it waits.
        for (semaphore, bytes_max) in [(&starts.all, LARGE_CHILD_BYTES), (&starts.large, u64::MAX)] {
            permits.push(Arc::clone(semaphore).acquire_owned().await.ok()?);
            let view = tools.cluster.view();
            let state = view.state();
            let running =
                state.running_try(id.incarnation, id.request, id.job).filter(|running| running.id == id)?;
            // A request may always have one child. So it continues, however full the state is.
            let has_child = || state.requests.children(id.request).next().is_some();
            if !state.has_room_for_children(running.live.root()) && has_child() {
                break;
            }
            match (Delegation { tools, view: &view, running }).run().await {
                // The child is too large for this semaphore, so continue with the next one.
                Ok(Some(child)) if child.policy.stored_bytes_with_chain(&child.create.chain) > bytes_max => {}
                Ok(Some(child)) => {
                    return Some(Ok(PreparedTry::Child(Box::new(StartChild { id, child }), permits)));
                }
                Ok(None) => return Some(Ok(PreparedTry::skipped(tools.clock.wall()))),
                Err(obstacle) => return Some(Err(obstacle)),
            }
        }
        drop(permits);
        sleep(ROOM_POLL).await;
    }
}

struct Delegation<'a> {
    tools: &'a Tools,
    view: &'a View,
    running: RunningTry<'a>,
}

impl Delegation<'_> {
    /// Evaluates the step, and builds its child request. `None` if the step is skipped.
    async fn run(self) -> Result<Option<CreateWithTerms>, Obstacle> {
        let view = self.view.clone();
        let RunningTry { id, live, place, .. } = self.running;
        let work = runtime::compute(move || {
            let step = view
                .state()
                .requests
                .get(&id.request)
                .and_then(|live| StepTry::of(view.state(), live, place));
            let step = step.expect("only a step of a live request has a child");
            if step.is_skipped()? { Ok(None) } else { step.work(&Default::default()).map(Some) }
        });
        let Some(work) = work.await? else { return Ok(None) };
        match work {
            StepWork::Child(built) => self.child(*built).await.map(Some),
            StepWork::Request { request_type, args } => {
                let mut built = self.build(&request_type, &args).await?;
                // The child would wait for ever for a limit that one of its ancestors holds.
                built
                    .policy
                    .limit
                    .take_if(|limit| self.view.state().requests.is_held_by_self_or_ancestor(live, limit));
                built.cap_timeout(live.step(place).and_then(|step| step.timeout.clone()));
                self.child(built).await.map(Some)
            }
            StepWork::Run(..) | StepWork::Job(..) => unreachable!("the job type of the step starts a child"),
        }
    }

    /// Builds a request from the specs of its parent.
    async fn build(&self, request_type: &str, args: &JsonMap) -> Result<BuiltRequest, Obstacle> {
        let specs = self.tools.specs.version(self.view.state(), self.running.live.created.specs).await;
        let specs = specs.map_err(|error| Obstacle::Permanent(error.to_string()))?;
        let built = build_request(
            &self.tools.jobs,
            &self.tools.entropy,
            specs,
            (request_type, args),
            self.view.state(),
        )
        .await;
        built.map_err(|error| match error {
            BuildError::NotCreated { error: CreateError::Unavailable(_), .. } => {
                Obstacle::Transient(error.to_string())
            }
            _ => Obstacle::Permanent(format!("request {request_type}: {error}")),
        })
    }

    /// Gives a built child its id and its user. In a retried request, the first child of a job continues the one that
    /// ran for it before.
    async fn child(self, mut built: BuiltRequest) -> Result<CreateWithTerms, Obstacle> {
        let live = self.running.live;
        let job = self.running.place;
        let mut retry = None;
        if live.policy.retry_of.is_some() && self.running.job.tries_failed == 0 {
            let view = self.view.clone();
            let live = LiveRequest::clone(live);
            let read = runtime::spawn_blocking(move || {
                // `built` moves to the blocking thread, and comes back with the result.
                let lookup = archive::retry_of_child(&view, (&live, job), &built);
                (lookup, built)
            });
            let lookup;
            (lookup, built) = read.await.map_err(|error| Obstacle::Transient(error.to_string()))?;
            retry = lookup.map_err(|error| error.to_string())?;
        }
        let id = generate_request_id(&*self.tools.clock, &*self.tools.entropy);
        let user = live.created.user.clone();
        Ok(match retry {
            Some(retry) => retry.for_cluster(self.view.state()).with_policy(id, user),
            None => built.with_policy(id, user),
        })
    }
}
