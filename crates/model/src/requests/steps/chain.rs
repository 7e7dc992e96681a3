//! The chain of a frame: a `noop`, a job for each step or item, and another `noop`.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    Action, Expression, Frame, FrameShape, Scope, Step, StepError, Workspace, expression::budget::Budget,
};
use crate::{
    ids::JobId,
    requests::{
        Label,
        build::chain::{ChainParts, JobPlace, JobSpec, SequencePlace, SequenceSpec, ValidChain},
        job::{is_approval, is_child, takes_slot},
        json::{JsonMap, JsonText},
        placement::parts::PartList,
        policy::{JobPolicy, RequestPolicy},
        run::{
            approval::MESSAGE_BYTES_MAX,
            parallel::{Expansion, ParallelSpec},
        },
    },
};

/// The job type of `run`.
pub const RUN: &str = "step/run";
/// The job type of `run` with an image or services. Only nodes that run images offer it.
pub const CONTAINER: &str = "step/container";
/// The job type that starts a child request with the steps of a group.
pub const GROUP: &str = "step/group";
/// The job type that starts a child request with the items of a step.
pub const EACH: &str = "step/each";
/// The job type that starts a request of another type as a child.
pub const REQUEST: &str = "step/request";

/// The most items of one `each`.
pub const ITEMS_MAX: usize = 9_990;

impl Frame {
    /// The chain and the policy of a request that runs this frame. `scope` has the values that are known
    /// before any of its steps has run.
    pub(super) fn into_chain(
        mut self,
        name: &str,
        mut scope: Scope,
    ) -> Result<(ValidChain, RequestPolicy), StepError> {
        if self.workspace == Workspace::Own {
            self.workspace_types = self.find_workspace_types();
            self.workspace_demand = self.find_workspace_demand(&scope).map(Arc::new);
        }

        let job_count = match &self.shape {
            FrameShape::Each { items, .. } => items.len(),
            _ => self.steps.len(),
        };
        let end_noop = JobPlace(u32::try_from(job_count + 1).expect("steps and items are bounded"));
        let places = || (1..end_noop.0).map(JobPlace);

        let mut jobs = vec![new_job(JobPlace(0), format!("{name}_begin").into(), "noop".into())];
        jobs[0].bytes = Label::Frame.to_bytes();
        let mut job_policies = BTreeMap::new();
        let mut parts = PartList::default();
        for place in places() {
            let step = self.step(place).expect("each place between the noops has a step");
            if let Some(item) = self.item(place) {
                scope.others.insert("item".into(), item.clone());
            }
            let (job, job_policy) =
                self.job(step, place, &scope, &mut parts).map_err(StepError::in_step(step))?;
            jobs.push(job);
            if job_policy != JobPolicy::default() {
                job_policies.insert(place, job_policy);
            }
            // Job 0 is the first `noop`, so the job of a step is at its position plus one.
            let parents = if step.needs.is_empty() {
                vec![0]
            } else {
                step.needs.iter().map(|position| position + 1).collect()
            };
            for parent in parents {
                jobs[parent as usize].successors.push(place);
            }
        }

        // The last `noop` follows every job that has no other successor.
        for job in jobs.iter_mut().filter(|job| job.successors.is_empty()) {
            job.successors.push(end_noop);
        }
        jobs.push(new_job(end_noop, format!("{name}_end").into(), "noop".into()));

        let parallels = match self.shape {
            FrameShape::Each { parallel: Some(running_max), .. } if (running_max as usize) < job_count => {
                let expansions = places().map(|place| Expansion { first: place, last: place }).collect();
                vec![ParallelSpec { begin: JobPlace(0), running_max, expansions }]
            }
            _ => Vec::new(),
        };
        let sequences = vec![SequenceSpec { begin: JobPlace(0), parent: None, retry: 0, retry_wait: None }];
        let chain = ValidChain::try_from(ChainParts { jobs, sequences, parallels });
        let policy = RequestPolicy {
            jobs: job_policies,
            parts: parts.parts,
            frame: Some(Arc::new(self)),
            ..RequestPolicy::default()
        };
        Ok((chain.expect("steps need only earlier ones"), policy))
    }

    /// Builds the job and the job policy of one step or item. If the job takes a slot, adds the needs of its host to
    /// `parts`.
    fn job(
        &self,
        step: &Step,
        place: JobPlace,
        scope: &Scope,
        parts: &mut PartList,
    ) -> Result<(JobSpec, JobPolicy), StepError> {
        let job_type = if self.skips(place) { GROUP.into() } else { self.job_type(step, scope) };
        let mut job = new_job(place, step.name.clone(), job_type);
        let mut policy = JobPolicy::default();
        let starts_child = is_child(&job.job_type);
        job.idempotent = starts_child || step.idempotent;
        if takes_slot(&job.job_type) {
            let (needs, sharing) = self.part(step, &job.job_type, scope)?;
            policy.part = Some(parts.add(needs, sharing));
        }

        // A group or a request is retried as a whole. Any other child request retries its items or its only step.
        let is_retried_whole =
            matches!(step.action, Action::Group { .. } | Action::Request { .. }) && step.each.is_none();
        if !starts_child || is_retried_whole {
            job.retry = step.retry.times;
            job.retry_wait = step.retry.wait.clone();
            policy.backoff = step.retry.backoff.clone();
        }

        // A child request has the timeout of its job.
        if !starts_child {
            policy.timeout = step.timeout.clone();
            let project = step.locked_project(scope)?;
            let value_of_arg =
                |name: &str| project.as_ref().or(scope.args.get(name)).or_else(|| scope.others.get(name));
            policy.lock = step.lock.as_ref().map(|lock| lock.resolve(value_of_arg)).transpose()?;
        }

        if let Action::Approve(message) = &step.action
            && is_approval(&job.job_type)
        {
            let message = message.render(scope)?;
            if message.len() > MESSAGE_BYTES_MAX {
                return Err(StepError::MessageTooLong(message.len()));
            }
            job.args.insert("message".into(), JsonText::string(&message));
        }
        Ok((job, policy))
    }

    /// Chooses the job type of a step.
    ///
    /// A step that may be skipped must not wait for a lock, a plugin, images, a machine or a decision. So its job
    /// is a [`GROUP`], which waits for nothing, and either skips it or starts it in a frame of its own. The same
    /// holds for a step whose `where` reads outputs, or whose image is an output: not every worker pulls stored images.
    fn job_type(&self, step: &Step, scope: &Scope) -> Arc<str> {
        let is_known = |expression: &Expression| self.can_evaluate_now(expression, scope);
        // `None` if it is not known yet whether the step runs.
        let runs = match &step.condition {
            None => Some(true),
            // An expression that fails must fail its own step when that has its turn, and not the whole frame now.
            Some(condition) if is_known(condition) => condition.holds(scope).ok(),
            Some(_) => None,
        };

        let evaluates_now = |expression: &Expression| {
            is_known(expression) && (self.shape == FrameShape::Single || expression.evaluate(scope).is_ok())
        };
        let has_unknown_image = || {
            let Some(image) = step.image(self.environment.image.as_ref()) else { return false };
            image.only_expression().is_some_and(|expression| !is_known(expression))
        };
        let is_image_undecided =
            self.workspace == Workspace::None && self.shape != FrameShape::Single && has_unknown_image();
        let is_machine_undecided = is_image_undecided
            || self.selector(step).is_some_and(|selector| {
                runs.is_none() || !selector.expressions().into_iter().all(evaluates_now)
            });
        let waits_for_lock_or_resources = step.lock.is_some() || step.resources.is_some();

        let job_type = match &step.action {
            _ if step.each.is_some() => EACH,
            Action::Request { .. } => REQUEST,
            Action::Group { .. } => GROUP,
            _ if runs == Some(false) => GROUP,
            _ if runs.is_none() && waits_for_lock_or_resources => GROUP,
            Action::Approve(message) if runs.is_some() && message.expressions().all(evaluates_now) => {
                "approval"
            }
            Action::Approve(_) => GROUP,
            Action::Script(_) | Action::Program(_) if is_machine_undecided => GROUP,
            Action::Job { job_type, .. } if is_machine_undecided && takes_slot(job_type) => GROUP,
            Action::Job { job_type, .. } if runs.is_some() || &**job_type == "http-request" => job_type,
            Action::Job { .. } => GROUP,
            Action::Sleep(_) => "sleep",
            Action::Script(_) | Action::Program(_) if !self.needs_images(step) => RUN,
            Action::Script(_) | Action::Program(_) if runs.is_some() => CONTAINER,
            Action::Script(_) | Action::Program(_) => GROUP,
        };
        job_type.into()
    }

    /// Whether an expression can be evaluated before any step of this frame has run: all values that it reads are
    /// known, and enough of the evaluation budget is left.
    pub(super) fn can_evaluate_now(&self, expression: &Expression, scope: &Scope) -> bool {
        !scope.budget.is_low()
            && expression.references().iter().all(|path| match path[0] {
                "args" => true,
                // These frames have only one step, so the outputs that it reads come from outside the frame.
                "steps" => matches!(self.shape, FrameShape::Single | FrameShape::Each { .. }),
                other => scope.others.contains_key(other),
            })
    }
}

impl Step {
    /// Whether the step's `if` reads only args, and is false for these. Returns false if the `if` is expensive to
    /// evaluate.
    pub(crate) fn is_skipped_with(&self, args: &JsonMap) -> bool {
        self.condition.as_ref().is_some_and(|condition| {
            let scope = Scope { args: args.clone(), budget: Budget::quick(), ..Scope::default() };
            condition.references().iter().all(|path| path[0] == "args")
                && condition.holds(&scope) == Ok(false)
        })
    }
}

fn new_job(place: JobPlace, name: Arc<str>, job_type: Arc<str>) -> JobSpec {
    JobSpec::new(JobId::numbered(place.0), name, job_type, SequencePlace(0))
}
