//! Builds one request, step by step.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use super::{
    BuildError, BuildProgress, BuiltRequest, CreateCall, CreateResponse,
    args::{apply_defaults, record_args},
    calls::{BoundaryJobs, Calls, ExpansionAt, NodeAt, NodeProgress, SequenceCall, work_name},
    plan::{ChainPlan, Span, to_place},
    spread::{self, EqualJobs, Machine},
};
use crate::{
    cluster::labels::Selector,
    ids::JobId,
    machine::state::State,
    requests::{
        build::{
            chain::{SequencePlace, SequenceSpec},
            label::{Label, is_name},
        },
        command::RequestArg,
        job::{is_noop, takes_slot},
        json::{self, JsonMap, JsonText},
        placement::locks::Lock,
        policy::JobPolicy,
        spec::{Backoff, Node, NodeWork, Placement, RequestOptions, Sequence, Specs, Wait},
        steps::{StepError, StepsBuilder},
    },
};

/// The jobs around a sequence and around its nodes.
const JOBS_PER_CALL: usize = 4;

/// Builds the job chain of one request, step by step.
pub struct Builder<D> {
    args: Vec<RequestArg>,
    /// The time limit of the request.
    timeout: Option<Wait>,
    /// `None` once the chain is made from it.
    plan: Option<ChainPlan<D>>,
    calls: Calls,
    /// Nodes that can be built, in the order in which they became so.
    ready: VecDeque<NodeAt>,
    /// Jobs that are being created.
    creating: BTreeMap<JobId, PendingJob>,
    refused: Option<BuildError>,
    /// Whether the chain keeps the facts for an outline.
    has_outline: bool,
    /// Builds a request in the steps format instead.
    steps: Option<StepsBuilder>,
    limit: Option<Lock>,
    priority: Option<u8>,
    project: Option<Arc<str>>,
    /// The cluster whose machines `everywhere` finds.
    machines: Option<State>,
    equal_jobs: EqualJobs,
}

struct PendingJob {
    at: ExpansionAt,
    job: usize,
    args: JsonMap,
}

/// The caller of a sequence, and the retries that it sets.
struct CallAs<'a> {
    graph_name: &'a str,
    retry: u32,
    wait: Option<Wait>,
    backoff: Option<Backoff>,
    caller: Option<ExpansionAt>,
    /// The `where` of the calling node.
    selector: Option<Selector>,
}

impl<D: FnMut() -> JobId> Builder<D> {
    /// Begins a request of a type with the args that a caller gave. `draw_id` generates an id at random; the
    /// builder generates another if the id is taken.
    pub fn new(specs: Arc<Specs>, request_type: &str, args: &JsonMap, draw_id: D) -> Self {
        let mut builder = Self {
            args: Vec::new(),
            timeout: None,
            plan: Some(ChainPlan::new(draw_id)),
            calls: Calls { specs, list: Vec::new() },
            ready: VecDeque::new(),
            creating: BTreeMap::new(),
            refused: None,
            has_outline: false,
            steps: None,
            limit: None,
            priority: None,
            project: None,
            machines: None,
            equal_jobs: EqualJobs::default(),
        };
        builder.refused = builder.begin(request_type, args).err();
        builder
    }

    /// Keeps the order of the specs and the elements of lists in the chain, for its outline. Clusters below
    /// [`crate::machine::versions::MEMBERS`] must not store such a chain.
    #[must_use]
    pub fn with_outline(self) -> Self {
        Self { has_outline: true, ..self }
    }

    /// Expands `everywhere` over the machines of a cluster. Without this, one expansion stands for all, which is
    /// only good for showing a graph.
    #[must_use]
    pub fn with_machines(self, state: &State) -> Self {
        Self { machines: Some(state.clone()), ..self }
    }

    /// Takes the created jobs, and continues as far as it can. Jobs that it does not wait for are ignored.
    pub fn step(&mut self, created: Vec<CreateResponse>) -> BuildProgress {
        let progress = match &mut self.steps {
            Some(steps) if self.refused.is_none() => steps.advance(created),
            _ => self.advance(created).map(|calls| {
                let is_done = calls.is_empty() && self.creating.is_empty();
                if is_done {
                    BuildProgress::Done(Box::new(self.finish()))
                } else {
                    BuildProgress::Need(calls)
                }
            }),
        };
        match progress {
            // The options of the request apply to both formats.
            Ok(BuildProgress::Done(mut built)) => {
                built.policy.limit = self.limit.take();
                built.policy.priority = self.priority;
                built.policy.project = self.project.take();
                built.cap_timeout(self.timeout.take());
                BuildProgress::Done(built)
            }
            Ok(progress) => progress,
            Err(error) => {
                self.refused = Some(error.clone());
                BuildProgress::Refused(error)
            }
        }
    }

    /// Looks up the spec of the request type, and records its args and options. Then begins its top-level sequence,
    /// unless the spec is in the steps format, which `self.steps` builds.
    fn begin(&mut self, request_type: &str, given: &JsonMap) -> Result<(), BuildError> {
        if request_type.is_empty() {
            return Err(BuildError::EmptyType);
        }
        let specs = self.calls.specs.clone();
        let sequence =
            specs.sequence(request_type).ok_or_else(|| BuildError::UnknownType(request_type.to_owned()))?;
        if !sequence.is_request {
            return Err(BuildError::NotARequest(request_type.to_owned()));
        }

        self.steps =
            sequence.frame.as_ref().map(|frame| StepsBuilder::new(sequence, frame, given)).transpose()?;
        self.args = match &self.steps {
            Some(steps) => steps.args.clone(),
            None => record_args(sequence, given)?,
        };

        let RequestOptions { limit, supersede, priority, .. } = &sequence.options;
        let value_of = |name: &str| self.args.iter().find(|arg| *arg.name == *name).map(|arg| &arg.value);
        self.limit =
            limit.as_ref().map(|limit| limit.resolve(value_of)).transpose().map_err(StepError::from)?;
        if let Some(limit) = &mut self.limit {
            limit.supersede = *supersede;
        }
        self.timeout = sequence.timeout.clone();
        self.priority = *priority;
        self.project.clone_from(&sequence.project);
        if self.steps.is_some() {
            return Ok(());
        }

        // A request's own sequence has no retries.
        let graph_name = &format!("request_{request_type}");
        let call = CallAs {
            graph_name,
            retry: 0,
            wait: Some(Wait::zero()),
            backoff: None,
            caller: None,
            selector: None,
        };
        self.begin_call(&sequence.name, given.clone(), call)
    }

    /// Takes the created jobs, and builds all nodes that become ready. Returns the jobs to create next.
    fn advance(&mut self, mut created: Vec<CreateResponse>) -> Result<Vec<CreateCall>, BuildError> {
        if let Some(refused) = &self.refused {
            return Err(refused.clone());
        }
        for created in &created {
            self.equal_jobs.record_output(created);
        }
        let mut calls = Vec::new();
        loop {
            for response in created {
                self.accept_created(response)?;
            }
            while let Some(at) = self.ready.pop_front() {
                self.build_node(at, &mut calls)?;
            }
            created = self.equal_jobs.take_created();
            if created.is_empty() {
                return Ok(calls);
            }
        }
    }

    fn plan(&mut self) -> &mut ChainPlan<D> {
        self.plan.as_mut().expect("a finished builder is not used again")
    }

    /// Stores the output of a created job in the plan, and ends the job's expansion with the args that it has set.
    /// Ignores a job that is not pending, and fails if the creation has failed.
    fn accept_created(&mut self, CreateResponse { job, result }: CreateResponse) -> Result<(), BuildError> {
        let Some(PendingJob { at, job, mut args }) = self.creating.remove(&job) else { return Ok(()) };
        match result {
            Ok(output) => {
                self.plan().add_bytes(output.bytes.len())?;
                let spec = self.plan().spec_mut(job);
                spec.bytes = output.bytes;
                spec.idempotent = output.idempotent;
                args.extend(output.args);
                self.end_expansion(at, Span { first: job, last: job }, args)
            }
            Err(error) => {
                let spec = self.plan().spec(job);
                let job_type = spec.job_type.clone();
                let name = spec.name.clone();
                Err(BuildError::NotCreated { path: self.calls.path(Some(at.node)), job_type, name, error })
            }
        }
    }

    /// Begins a sequence: its four wrapper jobs, and the nodes that depend on none. A sequence without nodes
    /// ends at once.
    fn begin_call(
        &mut self,
        name: &Arc<str>,
        mut args: JsonMap,
        CallAs { graph_name, retry, wait, backoff, caller, selector }: CallAs<'_>,
    ) -> Result<(), BuildError> {
        let specs = self.calls.specs.clone();
        let spec = specs.callee(name).expect("loaded specs call only sequences that exist");
        apply_defaults(spec, &mut args);

        // A `where` of the sequence wins over that of the calling node. Without either, the caller's part applies.
        let path = || self.calls.path(caller.map(|at| at.node));
        let spec_selector =
            spec.selector.as_ref().map(|data| spread::selector(data, &args, path)).transpose()?;
        let part = match spec_selector.or(selector) {
            Some(selector) => Some(self.plan().add_part(selector, None)?),
            None => caller.and_then(|at| self.calls.list[at.node.call].part),
        };
        let is_everywhere = caller.is_some_and(|at| self.is_everywhere(at.node));

        let sequence = self.plan().next_sequence();
        let outer = self.plan().add_wrappers(graph_name, sequence)?;
        let inner = self.plan().add_wrappers(name, sequence)?;
        self.plan().link(outer.first, inner.first);
        self.plan().link(inner.last, outer.last);
        let parent = caller.map(|at| self.calls.list[at.node.call].sequence);
        let begin = to_place(outer.first);
        self.plan().add_sequence(SequenceSpec { begin, parent, retry, retry_wait: wait }, backoff)?;

        let call = self.calls.list.len();
        let nodes: Vec<NodeProgress> = spec
            .nodes
            .iter()
            .map(|node| NodeProgress { deps_left: node.deps.len(), ..NodeProgress::default() })
            .collect();
        let ready_nodes = nodes.iter().enumerate().filter(|(_, progress)| progress.deps_left == 0);
        self.ready.extend(ready_nodes.map(|(node, _)| NodeAt { call, node }));
        let nodes_left = nodes.len();
        self.calls.list.push(SequenceCall {
            name: name.clone(),
            caller,
            sequence,
            outer,
            inner,
            args,
            nodes,
            nodes_left,
            part,
            is_everywhere,
        });

        if nodes_left == 0 {
            self.plan().link(inner.first, inner.last);
            let args = std::mem::take(&mut self.calls.list[call].args);
            if let Some(caller) = caller {
                self.end_expansion(caller, outer, args)?;
            }
        }
        Ok(())
    }

    /// Builds every expansion of a node whose dependencies are all built: one for each element of `each`, or for each
    /// machine of `everywhere`. Adds the jobs that need their type's `create` to `calls`.
    fn build_node(&mut self, at: NodeAt, calls: &mut Vec<CreateCall>) -> Result<(), BuildError> {
        let specs = self.calls.specs.clone();
        let node = self.calls.spec_of(&specs, at);
        let elements = self.calls.elements(at, node)?;
        let sequence = self.calls.list[at.call].sequence;
        // A pair of `noop`s stands in for a node whose lists are empty.
        if elements.len() == 0 {
            let span = self.plan().add_wrappers(&format!("noop_{}", node.name), sequence)?;
            self.plan().link(span.first, span.last);
            self.plan().label(span.first, &Label::Empty(work_name(node)));
            return self.end_node(at, span);
        }

        let is_job = matches!(node.work, NodeWork::Job(_));
        let args = self.calls.args_of(at, node)?;
        let machines = self.machines_of(at, node, &args)?;
        let count = machines.as_ref().map_or(elements.len(), Vec::len);
        let jobs_per_expansion = if is_job { 1 } else { JOBS_PER_CALL };
        self.plan().reserve(count.saturating_mul(jobs_per_expansion))?;
        let around = if count > 1 { Some(self.add_boundary_jobs(node, sequence)?) } else { None };
        let progress = &mut self.calls.list[at.call].nodes[at.node];
        progress.around = around;
        progress.expansions = vec![None; count];
        progress.expansions_left = count;

        let mut machines = machines.into_iter().flatten();
        for number in 0..count {
            let expansion = ExpansionAt { node: at, number };
            let args = elements.args(number, &args);
            let (machine_name, selector) = match (machines.next(), &node.placement) {
                (Some(Machine::Skipped(name)), _) => {
                    self.skip(expansion, node, &name)?;
                    continue;
                }
                (Some(Machine::Named(name, selector)), _) => (Some(name), Some(selector)),
                (Some(Machine::Any(selector)), _) => (None, Some(selector)),
                (None, Some(Placement::Where(data))) => {
                    (None, Some(spread::selector(data, &args, || self.calls.path(Some(at)))?))
                }
                (None, _) => (None, None),
            };
            calls.extend(self.build_expansion(expansion, node, args, selector)?);
            if around.is_some() && !is_job {
                self.label_element(elements.of(number).chain(machine_name.as_deref().map(machine_element)));
            }
        }
        Ok(())
    }

    /// Returns the machines over which a node with `everywhere` is expanded; `None` for any other node.
    fn machines_of(
        &self,
        at: NodeAt,
        node: &Node,
        args: &JsonMap,
    ) -> Result<Option<Vec<Machine>>, BuildError> {
        let Some(Placement::Everywhere { selector, skip_down }) = &node.placement else { return Ok(None) };
        let path = || self.calls.path(Some(at));
        let machines =
            spread::machines(self.machines.as_ref(), spread::selector(selector, args, path)?, *skip_down);
        machines.map(Some).map_err(|reason| BuildError::Invalid(format!("{}{reason}", path())))
    }

    /// Whether a node has `everywhere`, or is inside an expansion of it.
    fn is_everywhere(&self, at: NodeAt) -> bool {
        let node = self.calls.spec_of(&self.calls.specs, at);
        self.calls.list[at.call].is_everywhere || matches!(node.placement, Some(Placement::Everywhere { .. }))
    }

    /// Adds a `noop` in the place of a machine that is down.
    fn skip(&mut self, at: ExpansionAt, node: &Node, machine: &str) -> Result<(), BuildError> {
        let sequence = self.calls.list[at.node.call].sequence;
        let job =
            self.plan().add_job(&node.name, &"noop".into(), sequence, [machine_element(machine)].into())?;
        self.plan().set_policy(job, JobPolicy { is_skipped: true, ..JobPolicy::default() })?;
        self.end_expansion(at, Span { first: job, last: job }, JsonMap::new())
    }

    /// Labels the most recently called sequence with its elements of `each`, as far as they are short enough for a
    /// name. A single job needs no such label, because its args show its elements.
    fn label_element(&mut self, elements: impl Iterator<Item = (Arc<str>, JsonText)>) {
        let first = self.calls.list.last().expect("a sequence was called").outer.first;
        let element = elements.filter(|(_, value)| is_name(value)).collect();
        self.plan().label(first, &Label::Element(element));
    }

    /// Adds the two nested pairs of `noop`s that enclose the expansions of a node with more than one.
    fn add_boundary_jobs(
        &mut self,
        node: &Node,
        sequence: SequencePlace,
    ) -> Result<BoundaryJobs, BuildError> {
        let name = format!("repeat_{}", node.name);
        let outer = self.plan().add_wrappers(&name, sequence)?;
        let inner = self.plan().add_wrappers(&name, sequence)?;
        self.plan().link(outer.first, inner.first);
        self.plan().link(inner.last, outer.last);
        Ok(BoundaryJobs { outer, inner })
    }

    /// Builds one expansion of a node: adds its job, or begins the sequence that it calls. Returns the call of a job
    /// type's `create`, if one has to be made.
    fn build_expansion(
        &mut self,
        at: ExpansionAt,
        node: &Node,
        mut args: JsonMap,
        selector: Option<Selector>,
    ) -> Result<Option<CreateCall>, BuildError> {
        match &node.work {
            NodeWork::Job(job_type) => self.build_job(at, node, job_type, args, selector),
            NodeWork::Sequence(called) => {
                self.call(called, args, &format!("sequence_{}", node.name), node, (at, selector))?;
                Ok(None)
            }
            NodeWork::Conditional(condition) => {
                let value = self.calls.arg_of(at.node, node, &condition.arg);
                let value = value
                    .cloned()
                    .ok_or_else(|| self.calls.arg_not_set_error(at.node, node, &condition.arg))?;
                let called = self.calls.choose(at.node, condition, &value)?;
                // The chosen sequence gets the value too, as in Spin Cycle.
                args.insert(condition.arg.clone(), value);
                self.call(&called, args, &format!("conditional_{}", node.name), node, (at, selector))?;
                Ok(None)
            }
        }
    }

    fn call(
        &mut self,
        called: &Arc<str>,
        args: JsonMap,
        graph_name: &str,
        node: &Node,
        (at, selector): (ExpansionAt, Option<Selector>),
    ) -> Result<(), BuildError> {
        let retry = node.retry;
        let wait = node.retry_wait.clone();
        let backoff = node.backoff.clone();
        self.begin_call(called, args, CallAs { graph_name, retry, wait, backoff, caller: Some(at), selector })
    }

    /// Adds the job of one expansion. Returns the call of its type's `create`; `None` if it needs none, or
    /// shares that of an equal job.
    fn build_job(
        &mut self,
        at: ExpansionAt,
        node: &Node,
        job_type: &Arc<str>,
        args: JsonMap,
        selector: Option<Selector>,
    ) -> Result<Option<CreateCall>, BuildError> {
        let SequenceCall { sequence, part: sequence_part, .. } = self.calls.list[at.node.call];
        let own_part = selector.map(|selector| self.plan().add_part(selector, Some(job_type))).transpose()?;
        let shared_part = if own_part.is_none() && takes_slot(job_type) { sequence_part } else { None };
        if let Some(part) = shared_part {
            self.plan().parts.require(part, job_type);
        }

        let job = self.plan().add_job(&node.name, job_type, sequence, args.clone())?;
        let id = self.plan().spec(job).id;
        self.plan().set_retry(job, node.retry, node.retry_wait.clone())?;
        let lock = node.lock.as_ref().map(|lock| lock.resolve(|name| args.get(name))).transpose();
        let timeout = node.timeout.clone();
        let backoff = node.backoff.clone();
        let secrets = node.secrets.clone();
        self.plan().set_policy(
            job,
            JobPolicy {
                timeout,
                backoff,
                lock: lock.map_err(StepError::from)?,
                secrets,
                part: own_part.or(shared_part),
                is_skipped: false,
            },
        )?;

        // A `noop` needs no `create`. A job with secrets in its args is created by its node when a try starts.
        let has_secret_templates = node.secrets.as_ref().is_some_and(|secrets| !secrets.templates.is_empty());
        if is_noop(job_type) || has_secret_templates {
            self.end_expansion(at, Span { first: job, last: job }, args)?;
            return Ok(None);
        }

        self.creating.insert(id, PendingJob { at, job, args: args.clone() });
        let call = CreateCall { job: id, job_type: job_type.clone(), name: node.name.clone(), args };
        Ok(if self.is_everywhere(at.node) { self.equal_jobs.add(call) } else { Some(call) })
    }

    /// Takes a built expansion, and ends every node and sequence that this completes.
    fn end_expansion(&mut self, at: ExpansionAt, span: Span, args: JsonMap) -> Result<(), BuildError> {
        let specs = self.calls.specs.clone();
        let mut next_ended = Some((at, span, args));
        while let Some((at, span, args)) = next_ended.take() {
            let node = self.calls.spec_of(&specs, at.node);
            let exports = self.calls.exports_of(at.node, node, &args)?;
            self.plan().add_bytes(json::size(&exports))?;
            let progress = &mut self.calls.list[at.node.call].nodes[at.node.node];
            progress.expansions[at.number] = Some(span);
            progress.expansions_left -= 1;
            if at.number + 1 == progress.expansions.len() {
                // Only the last expansion's exports become those of the node.
                progress.exports = exports;
            }
            if progress.expansions_left > 0 {
                return Ok(());
            }
            let node_span = self.link_expansions(at.node, node);
            next_ended = self.link_node(at.node, node_span, &specs);
        }
        Ok(())
    }

    /// Links a built node that has no expansions behind its dependencies. If it is the last node of its sequence,
    /// this also ends the expansion that called the sequence.
    fn end_node(&mut self, at: NodeAt, span: Span) -> Result<(), BuildError> {
        let specs = self.calls.specs.clone();
        match self.link_node(at, span, &specs) {
            Some((caller, outer, args)) => self.end_expansion(caller, outer, args),
            None => Ok(()),
        }
    }

    /// Links the expansions of a node with the jobs around them. Returns the jobs at both ends.
    fn link_expansions(&mut self, at: NodeAt, node: &Node) -> Span {
        let progress = &self.calls.list[at.call].nodes[at.node];
        let spans: Vec<Span> =
            progress.expansions.iter().map(|span| span.expect("all expansions are built")).collect();
        let Some(BoundaryJobs { outer, inner }) = progress.around else { return spans[0] };
        for span in &spans {
            self.plan().link(inner.first, span.first);
            self.plan().link(span.last, inner.last);
        }
        if let Some(running_max) = node.parallel.filter(|max| (max.get() as usize) < spans.len()) {
            self.plan().add_parallel(inner.first, running_max.get(), &spans);
        }
        outer
    }

    /// Links a built node behind its dependencies. After the last node of a sequence, returns the expansion
    /// that called the sequence, the jobs at both ends of the sequence, and its final args.
    fn link_node(&mut self, at: NodeAt, span: Span, specs: &Specs) -> Option<(ExpansionAt, Span, JsonMap)> {
        let node = self.calls.spec_of(specs, at);
        let call = &mut self.calls.list[at.call];
        call.nodes[at.node].span = Some(span);
        call.nodes_left -= 1;
        let last_job_of = |dep: &usize| call.nodes[*dep].span.expect("dependencies are built first").last;
        let predecessors: Vec<usize> = match node.deps[..] {
            [] => vec![call.inner.first],
            _ => node.deps.iter().map(last_job_of).collect(),
        };
        let sequence = specs.callee(&call.name).expect("loaded specs call only sequences that exist");

        for &next in &node.dependents {
            let progress = &mut call.nodes[next];
            progress.deps_left -= 1;
            if progress.deps_left == 0 {
                self.ready.push_back(NodeAt { call: at.call, node: next });
            }
        }

        let nodes_left = call.nodes_left;
        let outer = call.outer;
        let caller = call.caller;
        for job in predecessors {
            self.plan().link(job, span.first);
        }
        if nodes_left > 0 {
            return None;
        }
        let args = self.end_call(at.call, sequence);
        caller.map(|caller| (caller, outer, args))
    }

    /// Links the last nodes of a sequence to its end. Returns the final args of the sequence.
    fn end_call(&mut self, at: usize, sequence: &Sequence) -> JsonMap {
        let call = &mut self.calls.list[at];
        let mut args = std::mem::take(&mut call.args);
        let mut last_jobs = Vec::new();
        for (position, node) in call.nodes.iter_mut().enumerate() {
            args.append(&mut node.exports);
            if sequence.nodes[position].dependents.is_empty() {
                last_jobs.push(node.span.expect("all nodes are built").last);
            }
        }
        let end = call.inner.last;
        for last in last_jobs {
            self.plan().link(last, end);
        }
        args
    }

    fn finish(&mut self) -> BuiltRequest {
        let mut plan = self.plan.take().expect("a builder finishes once");
        if self.has_outline {
            plan.keep_outline(&self.calls.in_spec_order());
        }
        let request_type = self.calls.list[0].name.clone();
        let (chain, policy) = plan.into_chain();
        BuiltRequest { request_type, args: std::mem::take(&mut self.args), chain, policy, specs: None }
    }
}

/// Names an expansion of `everywhere` in an outline.
fn machine_element(name: &str) -> (Arc<str>, JsonText) {
    ("machine".into(), JsonText::string(name))
}
