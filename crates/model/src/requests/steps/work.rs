//! The work for one try of a step. The nodes that run the request call this, never apply.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

pub use capstan_base::REQUEST_ID;
use capstan_types::cluster::is_loopback;
use serde_json::json;

use super::{
    ARTIFACT, Action, COMPOSE_UP, Data, Environment, Expression, FINALLY, Frame, FrameShape, ITEMS_MAX,
    Process, Scope, Step, StepError, StepRun, Template, Workspace, expression::budget::Budget, overlap,
    placement, request_outputs,
};
use crate::{
    ids::RequestId,
    machine::{state::State, versions},
    requests::{
        build::{chain::JobPlace, graph::BuiltRequest},
        command::RequestArg,
        job::{CONTAINER_JOB, Job, is_child},
        json::{self, JsonMap, JsonText},
        request::LiveRequest,
        run::children::FAMILY_JOBS_MAX,
        spec::Wait,
    },
};

/// The most outputs that one step reads. They travel to its machine.
const READ_BYTES_MAX: usize = 1024 * 1024;

/// One try of a pipeline step that is due to run, with the state that its evaluation reads.
pub struct StepTry<'a> {
    pub(super) state: &'a State,
    pub(super) live: &'a LiveRequest,
    /// The request with the args and the files.
    pub(super) base: &'a LiveRequest,
    pub(super) frame: &'a Frame,
    pub(super) job: JobPlace,
    pub step: &'a Step,
    /// Its own, and the defaults.
    pub environment: Environment,
    scope: Scope,
}

/// What a node has to do for one try of a pipeline step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StepWork {
    /// Start this child request.
    Child(Box<BuiltRequest>),
    /// Build a request of this type, and start it as a child.
    Request { request_type: Arc<str>, args: JsonMap },
    /// Run this binary, with the arguments behind it.
    Run(Vec<String>, Process),
    /// Create a job of the try's type with these args, and run it.
    Job(JsonMap, Process),
}

impl<'a> StepTry<'a> {
    /// Prepares the try of a step, with the args, earlier outputs, item and `request` fields that its expressions can
    /// read. `None` if the job is not a step, or an ancestor of its request has ended.
    pub fn of(state: &'a State, live: &'a LiveRequest, job: JobPlace) -> Option<Self> {
        let frame = live.policy.frame.as_deref()?;
        let step = frame.step(job)?;
        let base = frame.base.map_or(Some(live), |base| state.requests.get(&base))?;

        let args = RequestArg::by_name(&base.created.args);
        let outputs = outputs_before(state, live, job);
        let mut scope = Scope { args, outputs, ..Scope::default() };
        if let Some(item) = frame.item(job) {
            scope.others.insert("item".into(), item.clone());
        }

        let root = state.requests.get(&live.root())?;
        let mut request = json!({
            "id": live.root().to_string(),
            "type": base.created.request_type,
            "user": base.created.user,
            "url": url_of_request(state, live.root()),
            "scheduled_at": crate::requests::triggers::rfc3339(root.policy.scheduled_at(root.progress.created_at)),
        });
        if let Some(project) = &live.policy.project {
            request["project"] = json!(project);
        }
        scope.others.insert("request".into(), (&request).into());

        let environment = frame.environment.overridden_by(&step.environment);
        Some(Self { state, live, base, frame, job, step, environment, scope })
    }

    /// Whether its `if` is false, or `skip_down` leaves its machine out.
    ///
    /// # Errors
    /// The `if` has no boolean value.
    pub fn is_skipped(&self) -> Result<bool, StepError> {
        if self.frame.skips(self.job) {
            return Ok(true);
        }
        let Some(condition) = &self.step.condition else { return Ok(false) };
        Ok(!condition.holds(&self.scope)?)
    }

    /// Whether the try starts a child request, and so needs no secrets.
    pub fn is_child(&self) -> bool {
        is_child(&self.live.chain().job(self.job).job_type)
    }

    /// Evaluates the step, and returns what the node has to do. `secrets` has the values of the step's secrets by their
    /// variables.
    ///
    /// # Errors
    /// An expression fails, or `everywhere` lacks machines. Another try would fail in the same way.
    pub fn work(self, secrets: &BTreeMap<Arc<str>, String>) -> Result<StepWork, StepError> {
        if !self.is_child() {
            return self.into_run().work(secrets);
        }

        let step = self.step;
        let scope = &self.scope;
        if let Some(each) = &step.each {
            // The child request runs the step once for each item, without its `each` and its `needs`.
            let condition = each.condition.clone();
            let continue_on_error = step.continue_on_error || each.runs_all;
            let mut item_step =
                Step { each: None, condition, continue_on_error, needs: Vec::new(), ..step.clone() };
            let shape = if each.is_everywhere {
                let selector =
                    each.items.render_selector(scope).map_err(StepError::in_field("everywhere"))?;
                let (shape, item_selector) =
                    placement::everywhere(self.state, &selector, each.skip_down, each.parallel)?;
                item_step.environment.selector = Some(item_selector);
                shape
            } else {
                FrameShape::Each {
                    items: items(&each.items, scope)?,
                    parallel: each.parallel,
                    skipped: Default::default(),
                }
            };
            return self.build_child(shape, vec![item_step]);
        }

        match &step.action {
            Action::Group { steps, .. } => {
                let shape = if &*step.name == FINALLY { FrameShape::Finally } else { FrameShape::Steps };
                self.build_child(shape, steps.clone())
            }
            Action::Request { request_type, args } => {
                Ok(StepWork::Request { request_type: request_type.clone(), args: args.render_fields(scope)? })
            }
            _ => self.single_step_child(),
        }
    }

    /// Copies all that a step needs out of its request, so that it can run without State. The step must start no child.
    pub fn into_run(self) -> StepRun {
        // The `if` is either decided here, or stays in the step for its machine to evaluate.
        let (mut skipped, condition) = match self.decide_skip_for_worker() {
            Some(skipped) => (skipped.map_err(|error| error.to_string()), None),
            None => (Ok(false), self.step.condition.clone()),
        };

        let has_process = self.step.action.has_process() && skipped == Ok(false);
        let has_files = has_process && !self.step.has_job_type(COMPOSE_UP);
        let workspace = if has_files { self.workspace() } else { None };
        let owns_workspace = workspace.is_some() && self.owns_workspace();
        let files = match &self.base.policy.frame {
            Some(frame) if has_files => frame.files.clone(),
            _ => Default::default(),
        };
        let caches = self.caches();
        let needs_cache_user = !caches.is_empty() && self.host_supports(versions::V6);
        let cache_user = if needs_cache_user { self.cache_user() } else { None };

        // Copy only the options that the machine needs. Apply follows the others.
        let Step { name, action, outputs, services, transfers, resources, grace, cache_names, .. } =
            self.step.clone();
        let mut step = Step {
            condition,
            outputs,
            services,
            transfers,
            resources,
            grace,
            caches,
            cache_names,
            environment: self.environment,
            ..Step::new(name, action)
        };
        if has_process && let Some(parent) = self.live.policy.parent {
            step.environment.env.insert(REQUEST_ID.into(), Template::literal(&parent.root.to_string()));
        }

        let mut scope = self.scope.read_by(&step, has_process);
        if json::size(&scope.outputs) > READ_BYTES_MAX {
            scope = Default::default();
            step.condition = None;
            skipped = Err(format!(
                "it reads more than {READ_BYTES_MAX} bytes of outputs; pass files in a workspace"
            ));
        }
        StepRun { step, skipped, scope, files, workspace, owns_workspace, cache_user }
    }

    /// Decides in advance whether the step is skipped, so that a worker does not get the values and secrets of a
    /// skipped step. Returns `None` if the machine that starts the try has to evaluate the `if` itself. That is so if
    /// it is a server, or if the `if` is too expensive for an assignment, which must be quick.
    fn decide_skip_for_worker(&self) -> Option<Result<bool, StepError>> {
        let worker = self.state.workers.get(self.live.runs_on(self.job)?.node)?;
        let condition = match &self.step.condition {
            Some(condition) if worker.newest >= versions::V5 => condition,
            // Without an `if`, or for a worker before version 5, the decision is always made here.
            _ => return Some(self.is_skipped()),
        };
        let scope = Scope { budget: Budget::quick(), ..self.scope.clone() };
        let skipped = condition.holds(&scope).map(|holds| !holds).map_err(StepError::from);
        scope.budget.is_within_limit().then_some(skipped)
    }

    /// Whether the binary on its machine has this cluster version. Only workers get their tries from another binary.
    fn host_supports(&self, version: u32) -> bool {
        let worker = self.live.runs_on(self.job).and_then(|runner| self.state.workers.get(runner.node));
        worker.is_none_or(|worker| worker.newest >= version)
    }

    /// Whether the container of this step may own the files of its workspace.
    fn owns_workspace(&self) -> bool {
        let uses_container = self.environment.image.is_some()
            || self.step.called() == CONTAINER_JOB
            || self.step.action.is_build();
        let is_old_host = !self.host_supports(versions::V6);
        uses_container
            && self.host_supports(versions::V5)
            && overlap::may_own(self.state, self.live, self.job, is_old_host)
    }

    /// Builds a child request that has only this step, without its `if`.
    fn single_step_child(&self) -> Result<StepWork, StepError> {
        self.build_child(
            FrameShape::Single,
            vec![Step { condition: None, needs: Vec::new(), ..self.step.clone() }],
        )
    }

    /// Builds the child request that runs `steps` in the given shape for this try. It inherits the args, the item and
    /// the default environment, and the workspace unless a group has its own.
    fn build_child(&self, shape: FrameShape, steps: Vec<Step>) -> Result<StepWork, StepError> {
        let is_group = matches!(shape, FrameShape::Steps | FrameShape::Finally);
        // Refuse a list with too many jobs now. Apply would do so only after thousands of items have built their child.
        let root = self.state.requests.get(&self.live.root());
        let jobs_so_far = root.map_or(0, |root| root.total_jobs() + root.control.jobs_below);
        let item_count = if let FrameShape::Each { items, .. } = &shape { items.len() } else { 0 };
        if item_count > 0
            && jobs_so_far as usize + item_count * min_job_count(&steps[0], &self.scope)
                > FAMILY_JOBS_MAX as usize
        {
            return Err(StepError::TooManyJobs);
        }

        let workspace = match (self.frame.workspace, &self.step.action) {
            (_, Action::Group { has_workspace: true, .. }) if is_group => Workspace::Own,
            (Workspace::Own, _) if shape == FrameShape::Finally => Workspace::IfAlive(self.live.id()),
            (Workspace::Own, _) => Workspace::Of(self.live.id()),
            (inherited, _) => inherited,
        };
        let environment =
            if is_group { self.rendered_environment()? } else { self.frame.environment.clone() };
        let mut frame = Frame {
            shape,
            steps,
            environment,
            workspace,
            base: Some(self.base.id()),
            item: self.frame.item(self.job).cloned(),
            is_ad_hoc: self.frame.is_ad_hoc,
            workspace_types: self.frame.workspace_types.clone(),
            workspace_demand: self.frame.workspace_demand.clone(),
            ..Frame::default()
        };

        // Since version 5, steps find earlier outputs in the ancestors. Before it, the frame needs a copy.
        if self.state.allows(versions::V5) {
            frame.private = self.private_outputs();
        } else {
            frame.outputs = self.outputs_read_by(&frame);
        }

        let (chain, mut policy) = frame.into_chain(&self.step.name, self.scope.clone())?;
        policy.timeout = if is_group { self.step.timeout.clone() } else { None };
        let request_type = self.base.created.request_type.clone();
        Ok(StepWork::Child(Box::new(BuiltRequest {
            request_type,
            args: Vec::new(),
            chain,
            policy,
            specs: None,
        })))
    }

    /// Returns the earlier outputs that the steps of a frame read. Nodes of version 4 need a copy of these in the frame.
    fn outputs_read_by(&self, frame: &Frame) -> JsonMap {
        let inherited =
            outputs_read(frame.all_steps()).filter_map(|key| self.scope.outputs.get_key_value(&*key));
        inherited.map(|(name, value)| (name.clone(), value.clone())).collect()
    }

    /// The outputs of the steps inside this one that no step outside of it reads.
    fn private_outputs(&self) -> BTreeSet<Arc<str>> {
        let inner = self.step.with_inner().skip(1);
        let keys = inner.flat_map(|step| step.outputs.iter().map(|output| step.output_key(output)));
        // Inside a group, an output can only be private if it is private to that group too.
        let mut private: BTreeSet<_> =
            keys.filter(|key| self.frame.base.is_none() || self.frame.private.contains(key)).collect();
        if !private.is_empty() {
            let later = self.frame.steps.iter().skip(self.job.0 as usize).flat_map(Step::with_inner);
            for key in outputs_read(later) {
                private.remove(&*key);
            }
        }
        private
    }

    /// Evaluates the default environment for the steps of a group, so that its values stay the same even if an inner
    /// `each` changes `item`.
    fn rendered_environment(&self) -> Result<Environment, StepError> {
        let mut environment = self.environment.clone();
        let Environment { env, dir, image, network, selector, .. } = &mut environment;
        if let Some(selector) = selector {
            *selector = Data::of_selector(
                &selector.render_selector(&self.scope).map_err(StepError::in_field("where"))?,
            );
        }
        for template in env.values_mut().chain(dir).chain(image).chain(network) {
            *template = Template::literal(&template.render(&self.scope)?);
        }
        Ok(environment)
    }

    /// Returns the request whose workspace directory this try shares, if any. A lost workspace needs no handling here,
    /// because the state machine fails such a step.
    fn workspace(&self) -> Option<RequestId> {
        let holder = self.live.workspace_holder()?;
        let host = self.live.host(self.job)?;
        host.has_workspace.then_some(holder)
    }
}

/// The outputs that these steps name, as `STEP.OUTPUT`.
pub(super) fn outputs_read<'a>(steps: impl Iterator<Item = &'a Step>) -> impl Iterator<Item = String> {
    let read = steps.flat_map(|reader| {
        let paths = reader.expressions().into_iter().flat_map(Expression::references);
        let named = paths.filter_map(|path| match path[..] {
            ["steps", step, output, ..] => Some((step, output)),
            _ => request_outputs(&path),
        });
        named.chain(reader.inputs().iter().map(|step| (&**step, ARTIFACT)))
    });
    read.map(|(step, output)| format!("{step}.{output}"))
}

/// The outputs that have reached a job, and those that have reached the groups and lists around it.
fn outputs_before(state: &State, live: &LiveRequest, job: JobPlace) -> JsonMap {
    let is_inner_frame = live.policy.frame.as_ref().is_some_and(|frame| frame.base.is_some());
    let mut outputs = JsonMap::new();
    if is_inner_frame
        && let Some(parent) = live.policy.parent
        && let Some(parent_request) = state.requests.get(&parent.request)
    {
        outputs = outputs_before(state, parent_request, parent.job);
    }

    let mut add =
        |job: &Job| outputs.extend(job.data.iter().map(|(name, value)| (name.clone(), value.clone())));
    let is_item = matches!(live.shape(), Some(FrameShape::Each { .. }));
    if live.policy.data_stays && !is_item {
        // The linter lets a step read only those that have ended before it.
        for (_, earlier) in live.jobs().take(job.0 as usize) {
            add(earlier);
        }
    } else {
        add(live.job_at(job));
    }
    outputs
}

/// Returns a lower bound of the jobs that a step needs, with its inner steps. An inner step counts as one job if it
/// may be skipped, or if the length of its list is not known yet.
fn min_job_count(step: &Step, scope: &Scope) -> usize {
    let jobs_of_inner = |inner: &Step| match &inner.each {
        _ if inner.condition.is_some() => 1,
        Some(each) if each.is_everywhere || each.condition.is_some() => 1,
        Some(each) => {
            let mut scope = scope.clone();
            // A list that depends on `item`, or that falls back to a default, may differ when the step runs.
            scope.others.remove("item");
            let has_default = each.items.expressions().into_iter().any(Expression::has_default);
            let item_count = match items(&each.items, &scope) {
                Ok(items) if !has_default => items.len(),
                _ => 1,
            };
            item_count.saturating_mul(min_job_count(inner, &scope)).max(1)
        }
        None => min_job_count(inner, scope),
    };
    let inner_steps = if step.condition.is_none() { step.inner() } else { &[] };
    inner_steps.iter().map(jobs_of_inner).fold(1, usize::saturating_add).min(FAMILY_JOBS_MAX as usize)
}

/// The items of an `each`.
pub(super) fn items(list: &Data, scope: &Scope) -> Result<Vec<JsonText>, StepError> {
    let mut items = list.render(scope)?.elements().map_err(StepError::NotAList)?;
    // Drop the empty items of a `split`. Splitting an empty string gives one empty item, and with it `/srv/$item` in
    // a script would be the whole directory.
    if matches!(list, Data::Text(text) if text.expressions().any(Expression::uses_split)) {
        items.retain(|item| item.to_text().is_none_or(|text| !text.trim().is_empty()));
    }
    if items.len() > ITEMS_MAX {
        return Err(StepError::TooManyItems(items.len()));
    }
    Ok(items)
}

/// The args of the job type `sleep`, which counts milliseconds.
pub(super) fn sleep_args(duration: &Template, scope: &Scope) -> Result<JsonMap, StepError> {
    let wait = Wait::try_from(Arc::from(duration.render(scope)?))?;
    Ok([("duration".into(), JsonText::string(&wait.duration().as_millis().to_string()))].into())
}

/// The page of a request in the web UI, at the first node that is available.
pub fn url_of_request(state: &State, request: RequestId) -> String {
    let nodes = || state.nodes.values();
    let node = nodes().find(|node| node.is_available()).or_else(|| nodes().next());
    let address = node.map_or("localhost", |node| &node.http_address);
    let scheme = if state.members.authority().is_some() && !is_loopback(address) { "https" } else { "http" };
    format!("{scheme}://{address}/ui/requests/{request}")
}
