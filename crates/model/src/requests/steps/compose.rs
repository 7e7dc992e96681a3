//! The `compose` step is a group of two jobs, because its files are on one machine, and the token is on another
//! (`docs/design/adr/0063-a-compose-step-is-two-jobs.md`).

use super::{ARTIFACT, Action, Data, Scope, Step, StepError, Transfers};
use crate::requests::{json::JsonText, placement::locks::LockRule, spec::Wait};

/// The job type that packs the files of a project. No caller can download its artifact, which may have passwords.
pub const COMPOSE_FILES: &str = "step/compose";
/// The job type that deploys them. It runs on the owner of its request.
pub const COMPOSE_UP: &str = "lrp/compose";
/// Ends the name of that job. The names of authors have no `-`.
const UP_SUFFIX: &str = "-up";
const PROJECT: &str = "project";
/// A step with one of these keys reads no files, so it is a single job.
const COMMANDS: [&str; 3] = ["run", "rollback", "down"];

pub fn is_project_name(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_alphanumeric()) && name.chars().all(is_project_char)
}

pub fn is_project_char(c: char) -> bool {
    c.is_ascii_lowercase() || c.is_ascii_digit() || "-_".contains(c)
}

impl Step {
    /// Turns a step of type [`COMPOSE_FILES`] into a group: one job packs the files, and a second one deploys them.
    /// With a key of `COMMANDS`, the group has a single job. Other steps stay as they are.
    #[must_use]
    pub fn expand_compose(self) -> Self {
        let mut args = match &self.action {
            Action::Job { args, .. } if self.has_job_type(COMPOSE_FILES) => args.fields().to_vec(),
            _ => return self,
        };
        let seconds = |wait: &Wait| JsonText::from(&serde_json::json!(wait.duration().as_secs() + 1));
        if let Some(timeout) = &self.timeout {
            args.push(("wait_secs".into(), Data::Literal(seconds(timeout))));
        }

        let inner_step = |suffix: &str, job_type: &str| {
            let action = Action::Job { job_type: job_type.into(), args: Data::Mapping(args.clone()) };
            let name = format!("{}{suffix}", self.name).into();
            Self { idempotent: true, timeout: self.timeout.clone(), ..Self::new(name, action) }
        };

        let has_arg = |name: &str| args.iter().any(|(key, _)| **key == *name);
        if let Some(command) = COMMANDS.into_iter().find(|command| has_arg(command)) {
            let steps =
                vec![Self { idempotent: command != "run", ..inner_step(&format!("-{command}"), COMPOSE_UP) }];
            return Self { action: Action::Group { steps, has_workspace: false }, timeout: None, ..self };
        }

        let outputs = [ARTIFACT.into()].into();
        let transfers = self.transfers.clone();
        let pack_files = Self { outputs, transfers, ..inner_step("-files", COMPOSE_FILES) };
        let deploy = Self {
            needs: vec![0],
            lock: Some(LockRule { name: "compose".into(), by: vec![PROJECT.into()], max: 1 }),
            outputs: ["url".into(), "urls".into()].into(),
            transfers: Some(Box::new(Transfers {
                inputs: vec![pack_files.name.clone()],
                artifacts: Vec::new(),
            })),
            ..inner_step(UP_SUFFIX, COMPOSE_UP)
        };
        let action = Action::Group { steps: vec![pack_files, deploy], has_workspace: false };
        Self { action, timeout: None, transfers: None, ..self }
    }

    pub fn has_job_type(&self, name: &str) -> bool {
        matches!(&self.action, Action::Job { job_type, .. } if **job_type == *name)
    }

    /// Whether it is the group of a `compose` step.
    pub fn is_compose(&self) -> bool {
        self.inner().last().is_some_and(|last| last.has_job_type(COMPOSE_UP))
    }

    /// Whether it is the job that deploys the files of a stack.
    pub fn deploys_stack(&self) -> bool {
        self.has_job_type(COMPOSE_UP) && COMMANDS.into_iter().all(|key| self.compose_arg(key).is_none())
    }

    /// The name under which other steps read its outputs.
    pub fn output_name(&self) -> &str {
        self.name.strip_suffix(UP_SUFFIX).unwrap_or(&self.name)
    }

    /// The project that it deploys, and so locks.
    pub(super) fn locked_project(&self, scope: &Scope) -> Result<Option<JsonText>, StepError> {
        self.compose_arg(PROJECT).map(|project| project.render(scope)).transpose()
    }

    /// The value of a key of `compose`, if this is the job that calls the API.
    pub fn compose_arg(&self, key: &str) -> Option<&Data> {
        let Action::Job { args, .. } = &self.action else { return None };
        if self.has_job_type(COMPOSE_UP) { args.field(key) } else { None }
    }
}
