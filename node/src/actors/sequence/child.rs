//! Prepares the child request of a step. That needs State, the specs and the archive, so only an owner can do it.

use capstan_api::{build_request, draw_request_id};
use capstan_model::{
    archive,
    steps::{StepTry, Work},
    workflow::{
        command::{StartChild, TryId},
        graph::{BuildError, Built, CreateError},
        json::JsonMap,
        view::RunningTry,
    },
};
use capstan_raft_store::{handle::View, runtime};

use super::prepare::{Obstacle, Prepared};
use crate::actors::Tools;

/// `None` if the state no longer wants the try.
pub(super) async fn prepare(owner: Option<&Tools>, id: TryId) -> Option<Result<Prepared, Obstacle>> {
    let Some(tools) = owner else {
        return Some(Err(Obstacle::Lasting("only the owner of the request can run this step".to_owned())));
    };
    let view = tools.cluster.view();
    let running =
        view.state().running_try(id.incarnation, id.request, id.job).filter(|running| running.id == id)?;
    let step = StepTry::of(view.state(), running.live, running.place)?;
    Some(Delegation { tools, view: &view, running }.run(step).await)
}

struct Delegation<'a> {
    tools: &'a Tools,
    view: &'a View,
    running: RunningTry<'a>,
}

impl Delegation<'_> {
    async fn run(&self, step: StepTry<'_>) -> Result<Prepared, Obstacle> {
        if step.is_skipped()? {
            return Ok(Prepared::skipped(self.tools.clock.wall()));
        }
        let timeout = step.step.timeout.clone();
        match step.work(&Default::default())? {
            Work::Child(built) => self.child(*built).await,
            Work::Request { request_type, args } => {
                let mut built = self.build(&request_type, &args).await?;
                built.limit_time(timeout);
                self.child(built).await
            }
            Work::Run(..) | Work::Job(..) => unreachable!("the job type of the step starts a child"),
        }
    }

    /// Builds a request from the specs of its parent.
    async fn build(&self, request_type: &str, args: &JsonMap) -> Result<Built, Obstacle> {
        let specs = self.tools.specs.version(self.view.state(), self.running.live.created.specs).await?;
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
                Obstacle::Passing(error.to_string())
            }
            _ => Obstacle::Lasting(format!("request {request_type}: {error}")),
        })
    }

    /// In a retried request, the first child of a job continues the one that ran for it before.
    async fn child(&self, built: Built) -> Result<Prepared, Obstacle> {
        let (live, job) = (self.running.live, self.running.place);
        let mut retry = None;
        if let Some(retried) =
            live.terms.retry_of.as_ref().map(|of| of.request).filter(|_| self.running.job.tries_failed == 0)
        {
            let view = self.view.clone();
            let earlier = runtime::spawn_blocking(move || archive::earlier_child(&view, retried, job)).await;
            let earlier = earlier
                .map_err(|error| Obstacle::Passing(error.to_string()))?
                .map_err(|error| error.to_string())?;
            retry = earlier.and_then(|earlier| earlier.retry_as(&built));
        }
        let (id, user) =
            (draw_request_id(&*self.tools.clock, &*self.tools.entropy), live.created.user.clone());
        let child = match retry {
            Some(retry) => retry.with_terms(id, user),
            None => built.with_terms(id, user),
        };
        Ok(Prepared::Child(Box::new(StartChild { id: self.running.id, child })))
    }
}
