//! Requests in the steps format: their stored form, their expressions, and the work of each step.
//!
//! `capstan_formats::spec` reads and checks the files. A request runs one [`Frame`]: a flat list of steps, or the
//! items of one step. A step with steps of its own is a job that starts a child request with the next frame.
//! So retries, timeouts and conditions work the same for every kind of step
//! (`docs/design/adr/0038-steps-are-frames.md`).
//!
//! * `expression`, `template`, `body`: `${{ … }}` and the values that contain it. Apply never evaluates them.
//! * `args`: the types of args. `chain`: the jobs of a frame. `build`, `title`: a new request.
//! * `placement`: the machines on which steps run. `resources`: their limits and volumes.
//! * `artifacts`, `patterns`: the files that steps keep and pass on.
//! * `version`: the keys that older nodes lack. `compose`: the two jobs of such a step.
//! * `image_build`: the key `build`. `caches`: the names of caches, and the copies that a try may get.
//! * `work`: what the node does for one try. `run`: the part of it that needs no State.
//! * `services`: the containers beside a step. `overlap`: whether it has its workspace to itself.

mod args;
mod artifacts;
mod body;
mod build;
mod caches;
mod chain;
mod compose;
mod error;
mod expression;
mod image_build;
mod overlap;
mod patterns;
mod placement;
mod resources;
mod run;
mod services;
mod template;
mod title;
mod version;
mod work;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde::{Deserialize, Serialize};

pub use self::{
    args::{ArgRules, ArgType, InvalidArg, check_arg},
    artifacts::{ARTIFACT, ArtifactPath, Transfers},
    body::FORM_TYPE,
    caches::{CacheUser, cache_variable},
    chain::{CONTAINER, EACH, GROUP, ITEMS_MAX, REQUEST, RUN},
    compose::{COMPOSE_FILES, COMPOSE_UP, is_project_char, is_project_name},
    error::{StepError, SyntaxError},
    expression::{Expression, ExpressionError, Reference, Scope, WITHHELD},
    image_build::{BUILD, ImageBuild},
    patterns::{PATTERN_BYTES_MAX, PATTERNS_MAX, PathPattern, PatternError, Selection},
    resources::{MEMORY_MB, StepResources},
    run::{ARG_EXPORTED_BYTES_MAX, JobImage, Process, StepRun, check_network},
    services::{Service, ServiceCheck, ServiceRun},
    template::{Data, Template},
    title::TITLE_CHARS_MAX,
    work::{REQUEST_ID, StepTry, StepWork, url_of_request},
};
pub(crate) use self::{build::StepsBuilder, expression::request_outputs};
use crate::{
    ids::RequestId,
    machine::encoding::added,
    requests::{
        build::chain::JobPlace,
        json::{JsonMap, JsonText},
        placement::{demand::Demand, locks::LockRule},
        spec::{Backoff, Wait},
    },
    secrets::SecretRefs,
};

/// The name of the step that holds all steps of a file with `finally`. Authors cannot use it.
pub const GUARDED: &str = "steps";
/// The name of the step that holds those of `finally`. Authors cannot use it.
pub const FINALLY: &str = "finally";
/// The output that every step has: `COMPLETE`, `FAIL`, `STOPPED`, `SKIPPED` or `PENDING`.
pub const STATE: &str = "state";

/// The steps of one request, and the values that they inherit. Stored: never rename a field.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Frame {
    pub shape: FrameShape,
    pub steps: Vec<Step>,
    /// The defaults of the steps.
    pub environment: Environment,
    pub workspace: Workspace,
    /// The request with the args and the files; `None` if it is this one.
    pub base: Option<RequestId>,
    /// The files beside the spec, by path.
    pub files: BTreeMap<Arc<str>, Arc<str>>,
    /// The item of the innermost `each` around the frame.
    pub item: Option<JsonText>,
    /// The outputs of steps outside the frame, as `STEP.OUTPUT`; only those that it reads. Empty since version 5,
    /// where its steps find them in its ancestors.
    pub outputs: JsonMap,
    /// Whether a caller sent the file with the request.
    pub is_ad_hoc: bool,
    /// Only in a spec. A request has its value in its policy.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub title: Option<Template>,
    /// The job types that the host of its workspace must offer, sorted.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub workspace_types: Vec<Arc<str>>,
    /// What else that host must have.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub workspace_demand: Option<Arc<Demand>>,
    /// The outputs that only its own steps read, as `STEP.OUTPUT`. Its parent does not get them.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub private: BTreeSet<Arc<str>>,
}

/// How the steps of a request map to its jobs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum FrameShape {
    /// A job for each step.
    #[default]
    Steps,
    /// A job for each item, all of the only step.
    Each {
        items: Vec<JsonText>,
        parallel: Option<u32>,
        /// The positions of the machines that `skip_down` leaves out.
        #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
        skipped: BTreeSet<u32>,
    },
    /// One step whose job depends on outputs: an approval, or a step with a lock or a plugin.
    Single,
    /// The groups [`GUARDED`] and [`FINALLY`]. The second runs after any end of the first.
    Guarded,
    /// As `Steps`, but a failure does not keep later steps from running.
    Finally,
}

/// The directory in which the steps of a request run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Workspace {
    /// Each try gets a new directory.
    #[default]
    None,
    /// The steps share a directory on the host of the first one that runs.
    Own,
    /// They share that of an ancestor.
    Of(RequestId),
    /// As `Of`, but each try gets a new directory once that one is lost.
    IfAlive(RequestId),
}

/// One step of a pipeline in the steps format, as it is stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    /// Unique in the file.
    pub name: Arc<str>,
    pub action: Action,
    /// The steps of the same group that it waits for directly, by position. All are before it.
    pub needs: Vec<u32>,
    pub condition: Option<Expression>,
    pub each: Option<Each>,
    pub retry: Retry,
    /// The time limit of each try.
    pub timeout: Option<Wait>,
    pub lock: Option<LockRule>,
    pub continue_on_error: bool,
    pub idempotent: bool,
    /// Only of `run`, and never empty.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub resources: Option<Arc<StepResources>>,
    pub environment: Environment,
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub services: Box<[Service]>,
    /// The outputs that other steps read. No others leave the step.
    pub outputs: BTreeSet<Arc<str>>,
    /// `inputs` and `artifacts`.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub transfers: Option<Box<Transfers>>,
    /// How long a try may run without the cluster; `None` is the default.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub grace: Option<Box<Wait>>,
    /// The path of each cache, by its name.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub caches: BTreeMap<Arc<str>, Arc<str>>,
    /// The names of caches that have expressions, by their paths. Since version 6.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub cache_names: BTreeMap<Arc<str>, Template>,
}

/// The work that a step does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// For a shell. It is never a template.
    Script(Arc<str>),
    /// A program and its arguments.
    Program(Vec<Template>),
    /// The message for the caller who decides.
    Approve(Template),
    /// A duration such as `5s`.
    Sleep(Template),
    /// `http`, `apply` and `uses`. The args are a mapping.
    Job {
        job_type: Arc<str>,
        args: Data,
    },
    Request {
        request_type: Arc<str>,
        args: Data,
    },
    Group {
        steps: Vec<Step>,
        has_workspace: bool,
    },
}

/// Repeats a step for each item of a list, or on each matching machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Each {
    /// The list; or the selector of `everywhere`, whose items are the names of the matching machines.
    pub items: Data,
    /// The most items that run at a time.
    pub parallel: Option<u32>,
    /// The `if` of the step, if it reads `item`.
    pub condition: Option<Expression>,
    /// Whether further items start after one has failed.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub runs_all: bool,
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub is_everywhere: bool,
    /// Whether `everywhere` skips machines that are down, instead of failing.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub skip_down: bool,
}

/// The retry policy of a step.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retry {
    pub times: u32,
    pub wait: Option<Wait>,
    pub backoff: Option<Backoff>,
}

/// The surroundings of a step's process.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Environment {
    pub env: BTreeMap<Arc<str>, Template>,
    pub secrets: SecretRefs,
    pub shell: Option<Arc<str>>,
    /// The working directory, relative to that with the files.
    pub dir: Option<Template>,
    /// The image in which `run` steps run.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub image: Option<Template>,
    /// The network that their containers join.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub network: Option<Template>,
    /// The value of `where`.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub selector: Option<Data>,
    /// Only of a file. Since version 6.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub umask: Option<u32>,
    /// The only outgoing calls of their containers, in the short form. Since version 7.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub egress: Option<Vec<String>>,
}

impl Frame {
    /// The step of a job; `None` for the `noop`s before and behind all steps.
    pub fn step(&self, job: JobPlace) -> Option<&Step> {
        let at = (job.0 as usize).checked_sub(1)?;
        match &self.shape {
            FrameShape::Each { items, .. } if at < items.len() => self.steps.first(),
            FrameShape::Each { .. } => None,
            _ => self.steps.get(at),
        }
    }

    /// Returns the item that a job of an `each` runs for. In other frames, returns the item of the innermost `each`
    /// around the frame.
    pub fn item(&self, job: JobPlace) -> Option<&JsonText> {
        match &self.shape {
            // Job 0 is the `noop` before the items.
            FrameShape::Each { items, .. } => items.get((job.0 as usize).checked_sub(1)?),
            _ => self.item.as_ref(),
        }
    }

    /// Whether a job is for a machine that `skip_down` leaves out.
    pub fn skips(&self, job: JobPlace) -> bool {
        let FrameShape::Each { skipped, .. } = &self.shape else { return false };
        // Job 0 is the `noop` before the items.
        job.0 > 0 && skipped.contains(&(job.0 - 1))
    }

    /// Whether two frames have the same steps as their authors wrote them, and both or neither have a workspace.
    pub fn has_steps_of(&self, other: &Self) -> bool {
        let as_written = |frame: &Self| {
            let mut steps = frame.steps.clone();
            // The builder adds what job types say of themselves.
            for step in &mut steps {
                step.change_all(&mut |step| step.idempotent = false);
            }
            // A `request` step may shorten this timeout.
            if frame.shape == FrameShape::Guarded
                && let Some(guarded) = steps.first_mut()
            {
                guarded.timeout = None;
            }
            (steps, frame.workspace == Workspace::None)
        };
        as_written(self) == as_written(other)
    }

    /// Whether any step builds an image, or has one or services.
    pub fn has_images(&self) -> bool {
        self.steps.iter().any(|step| self.needs_images(step))
    }

    fn needs_images(&self, step: &Step) -> bool {
        step.needs_images(self.environment.image.is_some())
    }

    /// All steps, also those in groups.
    pub fn all_steps(&self) -> impl Iterator<Item = &Step> {
        self.steps.iter().flat_map(Step::with_inner)
    }
}

impl Step {
    /// A step without options.
    pub fn new(name: Arc<str>, action: Action) -> Self {
        Self {
            name,
            action,
            needs: Vec::new(),
            condition: None,
            each: None,
            retry: Retry::default(),
            timeout: None,
            lock: None,
            continue_on_error: false,
            idempotent: false,
            grace: None,
            resources: None,
            environment: Environment::default(),
            services: Box::default(),
            outputs: BTreeSet::new(),
            transfers: None,
            caches: BTreeMap::new(),
            cache_names: BTreeMap::new(),
        }
    }

    /// The steps of a group; none for other steps.
    pub fn inner(&self) -> &[Self] {
        match &self.action {
            Action::Group { steps, .. } => steps,
            _ => &[],
        }
    }

    /// The step and all steps inside it, in the order of the file.
    pub fn with_inner(&self) -> impl Iterator<Item = &Self> {
        let mut stack = vec![self];
        std::iter::from_fn(move || {
            let step = stack.pop()?;
            stack.extend(step.inner().iter().rev());
            Some(step)
        })
    }

    /// Whether this step or an inner one runs in an image, builds an image, or has services. `has_default` says whether
    /// it inherits an image from its group or file.
    fn needs_images(&self, has_default: bool) -> bool {
        let has_image = has_default || self.environment.image.is_some();
        match &self.action {
            Action::Script(_) | Action::Program(_) => {
                crate::mutant!("services-need-no-images", return has_image);
                has_image || !self.services.is_empty()
            }
            action => action.is_build() || self.inner().iter().any(|inner| inner.needs_images(has_image)),
        }
    }

    /// Changes the step and all steps inside it.
    pub fn change_all(&mut self, change: &mut impl FnMut(&mut Self)) {
        change(self);
        if let Action::Group { steps, .. } = &mut self.action {
            for step in steps.iter_mut() {
                step.change_all(change);
            }
        }
    }

    /// The name of one of its outputs in job data.
    pub fn output_key(&self, output: &str) -> Arc<str> {
        format!("{}.{output}", self.output_name()).into()
    }

    /// Returns the label for the step's action: its key in the spec file, such as `run`, or the job type or request
    /// type that it calls.
    pub fn called(&self) -> &str {
        match &self.action {
            Action::Script(_) | Action::Program(_) => "run",
            Action::Approve(_) => "approve",
            Action::Sleep(_) => "sleep",
            action if action.is_build() => "build",
            Action::Job { job_type, .. } => job_type,
            Action::Request { request_type, .. } => request_type,
            Action::Group { .. } if self.is_compose() => "compose",
            Action::Group { .. } => "steps",
        }
    }

    /// Its own expressions, without those of inner steps.
    fn expressions(&self) -> Vec<&Expression> {
        let mut all: Vec<&Expression> = self.condition.iter().collect();
        if let Some(each) = &self.each {
            all.extend(each.items.expressions().into_iter().chain(&each.condition));
        }
        let Environment { env, dir, image, network, selector, .. } = &self.environment;
        all.extend(self.services.iter().flat_map(Service::expressions));
        all.extend(self.cache_names.values().flat_map(Template::expressions));
        all.extend(selector.iter().flat_map(Data::expressions));
        all.extend(self.artifacts().iter().flat_map(|path| path.pattern.expressions()));
        all.extend(env.values().chain(dir).chain(image).chain(network).flat_map(Template::expressions));
        match &self.action {
            Action::Script(_) | Action::Group { .. } => {}
            Action::Program(words) => all.extend(words.iter().flat_map(Template::expressions)),
            Action::Approve(text) | Action::Sleep(text) => all.extend(text.expressions()),
            Action::Job { args, .. } | Action::Request { args, .. } => all.extend(args.expressions()),
        }
        all
    }
}

impl Environment {
    /// Returns these defaults, overridden by the values that a step or a group sets in `own`.
    pub(super) fn overridden_by(&self, own: &Self) -> Self {
        let mut merged = self.clone();

        // A variable overrides a default secret of the same name, and vice versa.
        merged.env.retain(|name, _| !own.secrets.env.contains_key(name));
        merged.secrets.env.retain(|name, _| !own.env.contains_key(name));
        merged.env.extend(own.env.clone());
        merged.secrets.env.extend(own.secrets.env.clone());
        merged.secrets.files.extend(own.secrets.files.clone());

        merged.shell = own.shell.clone().or(merged.shell);
        merged.dir = own.dir.clone().or(merged.dir);
        merged.image = own.image.clone().or(merged.image);
        merged.network = own.network.clone().or(merged.network);
        merged.egress = own.egress.clone().or(merged.egress);
        merged.selector = own.selector.clone().or(merged.selector);
        merged
    }
}
