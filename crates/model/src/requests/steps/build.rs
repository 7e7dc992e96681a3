//! Builds a request in the steps format.
//!
//! The node that starts a try evaluates its step. But a mistake that shows in the args alone should refuse the
//! request. So the builder evaluates all that it can, and has the job types check the results.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{
    Action, Expression, Frame, ImageBuild, JobImage, Scope, Step, StepError, args, title,
    work::{items, sleep_args},
};
use crate::{
    ids::JobId,
    requests::{
        build::graph::{BuildError, BuildProgress, BuiltRequest, CreateCall, CreateResponse, NodePath},
        command::RequestArg,
        json::JsonMap,
        spec::Sequence,
    },
};

/// Builds the job graph of a request in the steps format.
pub(crate) struct StepsBuilder {
    request_type: Arc<str>,
    pub(crate) args: Vec<RequestArg>,
    frame: Frame,
    scope: Scope,
    /// Calls that were not handed out yet.
    calls: Vec<CreateCall>,
    /// The type and the step of each call without a result.
    creating: BTreeMap<JobId, (Arc<str>, Arc<str>)>,
    /// Job types that have said that they are idempotent.
    idempotent: BTreeSet<Arc<str>>,
}

impl StepsBuilder {
    pub(crate) fn new(sequence: &Sequence, frame: &Frame, given: &JsonMap) -> Result<Self, BuildError> {
        let args = args::record(sequence, given)?;
        let mut builder = Self {
            request_type: sequence.name.clone(),
            scope: Scope { args: RequestArg::by_name(&args), ..Scope::default() },
            args,
            frame: frame.clone(),
            calls: Vec::new(),
            creating: BTreeMap::new(),
            idempotent: BTreeSet::new(),
        };
        builder.check_all(&frame.steps)?;
        Ok(builder)
    }

    /// Takes the responses of the job types to earlier calls. Returns the calls that are still needed, or the built
    /// request once all have a response.
    pub(crate) fn advance(&mut self, created: Vec<CreateResponse>) -> Result<BuildProgress, BuildError> {
        for CreateResponse { job, result } in created {
            let Some((job_type, name)) = self.creating.remove(&job) else { continue };
            match result {
                Ok(output) if output.idempotent => {
                    self.idempotent.insert(job_type);
                }
                Ok(_) => {}
                Err(error) => {
                    return Err(BuildError::NotCreated { path: NodePath::default(), job_type, name, error });
                }
            }
        }
        if !self.creating.is_empty() {
            return Ok(BuildProgress::Need(std::mem::take(&mut self.calls)));
        }

        // A step is idempotent if its job type says so.
        let mut frame = self.frame.clone();
        for step in &mut frame.steps {
            step.change_all(&mut |step| {
                if let Action::Job { job_type, .. } = &step.action {
                    step.idempotent |= self.idempotent.contains(job_type);
                }
            });
        }

        let title = frame.title.take().map_or(Ok(None), |text| title::render(&text, &self.scope))?;
        let (chain, mut policy) = frame.into_chain(&self.request_type, self.scope.clone())?;
        policy.title = title;
        let request_type = self.request_type.clone();
        let args = self.args.clone();
        Ok(BuildProgress::Done(Box::new(BuiltRequest { request_type, args, chain, policy, specs: None })))
    }

    /// Checks these steps, and the inner steps of each one that is sure to run.
    fn check_all(&mut self, steps: &[Step]) -> Result<(), BuildError> {
        for step in steps {
            let is_sure_to_run = self.check(step).map_err(StepError::in_step(step))?;
            if is_sure_to_run {
                self.check_all(step.inner())?;
            }
        }
        Ok(())
    }

    /// Evaluates the values of a step that are known already, and returns whether it is sure to run. Other steps are
    /// not checked, because they may have values that are wrong for this request.
    fn check(&mut self, step: &Step) -> Result<bool, StepError> {
        let scope = &self.scope;
        let is_known = |expression: &Expression| self.frame.can_evaluate_now(expression, scope);

        // An `if` or an `each` may keep the step from running.
        if let Some(condition) = &step.condition
            && !(is_known(condition) && condition.holds(scope)?)
        {
            return Ok(false);
        }
        if let Some(each) = &step.each {
            let has_known_items = each.items.expressions().into_iter().all(is_known);
            if has_known_items && each.is_everywhere {
                each.items.render_selector(scope).map_err(StepError::in_field("everywhere"))?;
            } else if !has_known_items || items(&each.items, scope)?.is_empty() {
                return Ok(false);
            }
            if each.condition.is_some() {
                return Ok(false);
            }
        }

        // Only the errors of these evaluations matter.
        for expression in step.expressions().into_iter().filter(|expression| is_known(expression)) {
            expression.evaluate(scope)?;
        }
        if let Some(selector) =
            self.frame.selector(step).filter(|data| data.expressions().into_iter().all(is_known))
        {
            selector.render_selector(scope).map_err(StepError::in_field("where"))?;
        }
        if let Some(image) = step.environment.image.as_ref().filter(|image| image.expressions().all(is_known))
        {
            JobImage::new(&image.render(scope)?, None)?;
        }
        for service in step.services.iter().filter(|service| service.expressions().all(is_known)) {
            service.render(scope)?;
        }
        for path in step.artifacts().iter().filter(|path| path.pattern.expressions().all(is_known)) {
            path.render(scope)?;
        }

        match &step.action {
            Action::Sleep(duration) if duration.expressions().all(is_known) => {
                drop(sleep_args(duration, scope)?);
            }
            Action::Job { job_type, args } if args.expressions().into_iter().all(is_known) => {
                if step.action.is_build() {
                    return ImageBuild::new(&args.render_fields(scope)?).map(|_| true);
                }
                // Queue a call, so that the job type checks the args.
                let job = JobId::numbered(u32::try_from(self.calls.len()).expect("steps are bounded"));
                let name = step.name.clone();
                let args = args.render_args(job_type, scope)?;
                self.creating.insert(job, (job_type.clone(), name.clone()));
                self.calls.push(CreateCall { job, job_type: job_type.clone(), name, args });
            }
            _ => {}
        }
        Ok(true)
    }
}
