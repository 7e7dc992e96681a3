//! The work of a step that starts no child request. It needs no State, so a worker can prepare it.

use std::{collections::BTreeMap, sync::Arc};

use capstan_types::Image;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{
    Action, COMPOSE_UP, CacheUser, Expression, PathPattern, Scope, ServiceRun, Step, StepError, StepWork,
    Template,
    expression::budget::Budget,
    work::{outputs_read, sleep_args},
};
use crate::{
    ids::RequestId,
    machine::encoding::added,
    processes::volumes::VolumeName,
    requests::{job::CONTAINER_JOB, json::JsonText},
    secrets::SecretRefs,
};

/// A larger arg or item is not an environment variable. Expressions can still read it.
pub const ARG_EXPORTED_BYTES_MAX: usize = 32 * 1024;
/// The name and the value of a variable. Linux takes 128 KiB with `=` and the final NUL.
const VARIABLE_BYTES_MAX: usize = 128 * 1024 - 2;

/// One step with the values that it reads. Its machine evaluates the expressions, because they may read secrets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepRun {
    /// With the defaults in its environment, and without the options that apply follows.
    pub step: Step,
    /// Whether its `if` is false, or why that has no boolean value. An `if` that is left to the machine stays in `step`.
    pub(crate) skipped: Result<bool, String>,
    pub(crate) scope: Scope,
    pub(super) files: BTreeMap<Arc<str>, Arc<str>>,
    pub(super) workspace: Option<RequestId>,
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub(super) owns_workspace: bool,
    /// `None` without caches, and from a server of 0.4.0.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub cache_user: Option<CacheUser>,
}

/// The environment, directory and services of a step's process, without secrets.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Process {
    pub env: BTreeMap<String, String>,
    pub dir: Option<String>,
    /// The request whose directory the step shares.
    pub workspace: Option<RequestId>,
    /// Whether its container may own the files there, because only containers use them meanwhile.
    pub owns_workspace: bool,
    pub services: Vec<ServiceRun>,
    pub files: BTreeMap<Arc<str>, Arc<str>>,
    pub image: Option<JobImage>,
    pub artifacts: Vec<PathPattern>,
}

/// The container of a step or a job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobImage {
    pub image: Image,
    pub network: Option<String>,
}

impl JobImage {
    /// # Errors
    /// The image or the network has an invalid name.
    pub fn new(image: &str, network: Option<String>) -> Result<Self, StepError> {
        network.as_deref().map_or(Ok(()), check_network)?;
        let parsed = image.parse().map_err(|invalid| StepError::Image(image.into(), invalid))?;
        Ok(Self { image: parsed, network })
    }
}

pub fn check_network(name: &str) -> Result<(), StepError> {
    // Cells name a file after it, as they do for a volume.
    name.parse::<VolumeName>().map(drop).map_err(|_| StepError::Network(name.into()))
}

impl StepRun {
    /// Returns an empty placeholder for a try that must not run. The machine that gets it learns only `reason`, and
    /// reports that as the error.
    pub(crate) fn refused(name: Arc<str>, reason: &StepError) -> Self {
        let (scope, files, workspace, owns_workspace, cache_user) = Default::default();
        let step = Step::new(name, Action::Program(Vec::new()));
        Self { step, skipped: Err(reason.to_string()), scope, files, workspace, owns_workspace, cache_user }
    }

    /// Whether the step is skipped. Evaluates its `if`, unless that was already decided when the try was assigned.
    ///
    /// # Errors
    /// Its `if` has no boolean value.
    pub fn is_skipped(&self) -> Result<bool, StepError> {
        match &self.step.condition {
            Some(condition) => Ok(!condition.holds(&self.scope)?),
            None => self.skipped.clone().map_err(StepError::Assigned),
        }
    }

    /// Calls `evaluate` on a copy of this run that has a small evaluation budget. Returns `None` if it exceeds the
    /// budget.
    pub fn evaluate_if_cheap<T>(&self, evaluate: impl FnOnce(&mut Self) -> T) -> Option<T> {
        let mut run = self.clone();
        run.scope.budget = Budget::quick();
        let result = evaluate(&mut run);
        run.scope.budget.is_within_limit().then_some(result)
    }

    /// Returns the secrets that the step needs. Returns `None` if it is skipped or runs no process of the user, even if
    /// it has inherited secrets as defaults.
    pub fn secret_refs(&self) -> Option<&SecretRefs> {
        let needs_no_secrets = match &self.step.action {
            _ if self.step.has_job_type(COMPOSE_UP) => false,
            Action::Job { job_type, .. } => &**job_type == "sleep" || job_type.starts_with("lrp/"),
            action => !action.has_process(),
        };
        let will_run = self.skipped == Ok(false);
        if will_run && !needs_no_secrets { Some(&self.step.environment.secrets) } else { None }
    }

    /// The network that its container joins, unless an expression fails.
    pub(crate) fn network(&self) -> Option<String> {
        let environment = &self.step.environment;
        // A cloned scope has a fresh evaluation budget.
        let scope = &self.scope.clone();
        match &self.step.action {
            Action::Script(_) | Action::Program(_) if environment.image.is_some() => {
                environment.network.as_ref()?.render(scope).ok()
            }
            Action::Job { job_type, args } if **job_type == *CONTAINER_JOB => {
                Some(args.field("network")?.render(scope).ok()?.to_plain())
            }
            _ => None,
        }
    }

    /// Whether it starts a container: its own, that of a build, or those of services.
    pub(crate) fn runs_containers(&self) -> bool {
        self.step.image(None).is_some() || self.step.action.is_build() || !self.step.services.is_empty()
    }

    pub(crate) fn reads_request(&self) -> bool {
        self.scope.others.contains_key("request")
    }

    /// Evaluates the step, and returns what its machine has to do. `secrets` has the values of the step's secrets by
    /// their variables.
    ///
    /// # Errors
    /// An expression fails. Another try would fail in the same way.
    pub fn work(&mut self, secrets: &BTreeMap<Arc<str>, String>) -> Result<StepWork, StepError> {
        if matches!(self.step.action, Action::Job { .. }) {
            self.scope.others.insert("secrets".into(), (&json!(secrets)).into());
        }
        let scope = &self.scope;
        match &self.step.action {
            Action::Script(script) => {
                Ok(StepWork::Run(self.shell_command(script), self.process_of_run(scope)?))
            }
            Action::Program(words) => {
                let words = words.iter().map(|word| word.render(scope)).collect::<Result<_, _>>()?;
                Ok(StepWork::Run(words, self.process_of_run(scope)?))
            }
            Action::Sleep(duration) => Ok(StepWork::Job(sleep_args(duration, scope)?, Process::default())),
            action @ Action::Job { job_type, args } => {
                let args = args.render_args(job_type, scope)?;
                let process = if action.has_process() { self.process(scope)? } else { Process::default() };
                Ok(StepWork::Job(args, process))
            }
            Action::Approve(_) | Action::Request { .. } | Action::Group { .. } => Err(StepError::NotOwner),
        }
    }

    /// Returns the command line that runs a script in the shell of the step. `bash` and `sh` get strict error flags,
    /// unless the author has given flags.
    fn shell_command(&self, script: &str) -> Vec<String> {
        // Many images have no bash.
        let default_shell = if self.step.environment.image.is_some() { "sh" } else { "bash" };
        let mut words: Vec<&str> =
            self.step.environment.shell.as_deref().unwrap_or(default_shell).split_whitespace().collect();
        let program = words.first().and_then(|path| path.rsplit('/').next()).unwrap_or_default();
        match (program, words.len()) {
            // The last word is `$0`, with which a shell begins its messages.
            ("bash", 1) => words.extend(["-euo", "pipefail", "-c", script, &self.step.name]),
            ("sh" | "dash", 1) => words.extend(["-eu", "-c", script, &self.step.name]),
            ("node" | "perl" | "ruby", _) => words.extend(["-e", script]),
            _ => words.extend(["-c", script]),
        }
        words.into_iter().map(str::to_owned).collect()
    }

    fn process_of_run(&self, scope: &Scope) -> Result<Process, StepError> {
        let render = |value: &Option<Template>| value.as_ref().map(|text| text.render(scope)).transpose();
        let network = render(&self.step.environment.network)?;
        let image =
            render(&self.step.environment.image)?.map(|image| JobImage::new(&image, network)).transpose()?;
        let services =
            self.step.services.iter().map(|service| service.render(scope)).collect::<Result<_, _>>()?;
        Ok(Process { image, services, ..self.process(scope)? })
    }

    /// Evaluates the variables, the directory and the artifact patterns of the step. Args and the item become
    /// variables too, unless they are null or too large. The image and the services stay empty.
    fn process(&self, scope: &Scope) -> Result<Process, StepError> {
        let item = self.scope.others.get_key_value("item");
        let exported = self.scope.args.iter().chain(item);
        let exported = exported.filter(|(_, value)| is_exported(value));
        let mut env: BTreeMap<_, _> =
            exported.map(|(name, value)| (name.to_string(), value.to_plain())).collect();
        for (name, value) in &self.step.environment.env {
            let value = value.render(scope)?;
            if name.len() + value.len() > VARIABLE_BYTES_MAX {
                return Err(StepError::VariableTooLarge(name.clone()));
            }
            env.insert(name.to_string(), value);
        }

        let dir = self.step.environment.dir.as_ref().map(|dir| dir.render(scope)).transpose()?;
        let artifacts =
            self.step.artifacts().iter().map(|path| path.render(scope)).collect::<Result<_, _>>()?;
        Ok(Process {
            env,
            dir,
            workspace: self.workspace,
            owns_workspace: self.owns_workspace,
            services: Vec::new(),
            files: self.files.clone(),
            image: None,
            artifacts,
        })
    }
}

impl Action {
    /// Whether it runs a program with the variables, the files and the workspace of its step.
    pub fn has_process(&self) -> bool {
        match self {
            Self::Script(_) | Self::Program(_) => true,
            Self::Job { job_type, .. } if &**job_type == COMPOSE_UP => true,
            Self::Job { job_type, .. } => &**job_type != "http-request" && !job_type.starts_with("lrp/"),
            Self::Approve(_) | Self::Sleep(_) | Self::Request { .. } | Self::Group { .. } => false,
        }
    }
}

impl Scope {
    /// Reduces the scope to the values that the expressions of a step read. With `exports`, also keeps the args and
    /// the item that become environment variables.
    pub(super) fn read_by(mut self, step: &Step, exports: bool) -> Self {
        let paths: Vec<_> = step.expressions().into_iter().flat_map(Expression::references).collect();

        // A bare `args` reads all of them.
        let is_named = |name: &str| {
            paths.iter().any(|path| path[0] == "args" && path.get(1).is_none_or(|named| *named == name))
        };
        self.args.retain(|name, value| (exports && is_exported(value)) || is_named(name));

        let outputs: Vec<String> = outputs_read(std::iter::once(step)).collect();
        self.outputs.retain(|name, _| outputs.iter().any(|read| **name == **read));

        self.others.retain(|name, value| {
            let is_variable = exports && &**name == "item" && is_exported(value);
            is_variable || paths.iter().any(|path| *path[0] == **name)
        });
        self
    }
}

fn is_exported(value: &JsonText) -> bool {
    value.as_str().len() <= ARG_EXPORTED_BYTES_MAX && value.as_str() != "null"
}
