//! The job types of the steps format, and the launcher that surrounds a process with files, secrets and outputs.
//!
//! A process that needs none of these starts directly. Others start below `capstan __launch`, which runs as
//! the same user. So the node never writes where work can, and the guardian only ever sees masked output.
//!
//! * `launcher`: that process. `mask`: hides secrets in its streams. `outputs`: reads `$CAPSTAN_OUTPUT`.
//! * `in_image`: carries these surroundings into a container.

mod in_image;
pub mod launcher;
mod mask;
#[doc(hidden)]
pub mod outputs;

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use capstan_model::{
    spec::JobSignature,
    steps,
    workflow::{
        graph::{CreateError, CreateOutput},
        json::JsonMap,
    },
};
use futures::{
    FutureExt,
    future::{BoxFuture, ready},
};
use serde::{Deserialize, Serialize};

pub use self::mask::Masks;
use super::{Description, JobType, Run, RunInput};
use crate::executor::{Outcome, StartSpec};

/// The first argument of this program for the launcher.
pub const ARGUMENT: &str = "__launch";
/// The variable with the path of a step's outputs.
pub const OUTPUT: &str = "CAPSTAN_OUTPUT";
/// The variable with the directory of its secret files.
const SECRETS: &str = "CAPSTAN_SECRETS";

/// A job type that only the steps format can use. The actor of a try prepares its work.
#[derive(Debug, Clone, Copy)]
pub struct StepType(pub &'static str);

/// The surroundings of a process. The launcher reads them from standard input.
#[derive(Default, Serialize, Deserialize)]
pub struct Launch {
    /// The program and its arguments.
    pub command: Vec<String>,
    pub stdin: String,
    pub env: Vec<(String, String)>,
    /// By environment variable.
    pub secrets: BTreeMap<Arc<str>, String>,
    /// By file name.
    pub secret_files: BTreeMap<Arc<str>, Vec<u8>>,
    /// A directory that exists; `None` for a new one.
    pub workspace: Option<String>,
    /// By path. Those that a workspace has already stay as they are.
    pub files: BTreeMap<Arc<str>, Arc<str>>,
    /// The working directory, relative to that with the files.
    pub dir: Option<String>,
    /// `None` for a job in Spin Cycle's format.
    pub step: Option<StepOutputs>,
    /// The container in which the command runs. An empty program stands for that of the image.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub container: Option<capstan_container::request::Launch>,
}

/// The outputs that other steps read of one.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct StepOutputs {
    pub step: Arc<str>,
    pub names: BTreeSet<Arc<str>>,
    /// Whether standard output is the body of a response.
    pub is_http: bool,
}

impl Launch {
    /// Lets a process run in these surroundings.
    pub fn around(mut self, mut spec: StartSpec) -> StartSpec {
        self.env.append(&mut spec.env);
        let has_outputs = self.step.as_ref().is_some_and(|step| !step.names.is_empty());
        let has_directory = self.workspace.is_some() || self.dir.is_some() || !self.files.is_empty();
        let has_secrets = !self.secrets.is_empty() || !self.secret_files.is_empty();
        spec.serves_containers = self.container.is_some();
        if !spec.serves_containers && !has_outputs && !has_directory && !has_secrets {
            self.env.push((OUTPUT.to_owned(), "/dev/null".to_owned()));
            return StartSpec { env: self.env, ..spec };
        }
        self.command = [spec.program].into_iter().chain(spec.args).collect();
        self.stdin = String::from_utf8_lossy(&spec.stdin).into_owned();
        let stdin = serde_json::to_vec(&self).expect("strings and numbers are serialisable");
        StartSpec { program: "/proc/self/exe".to_owned(), args: vec![ARGUMENT.to_owned()], stdin, ..spec }
    }

    pub fn masks(&self) -> Masks {
        Masks::new(
            self.secrets.values().map(String::as_bytes).chain(self.secret_files.values().map(Vec::as_slice)),
        )
    }
}

impl JobType for StepType {
    fn describe(&self) -> Description {
        Description { name: Cow::Borrowed(self.0), idempotent: false }
    }

    fn signature(&self) -> BoxFuture<'static, JobSignature> {
        ready(JobSignature::Unusable(ONLY_STEPS.to_owned())).boxed()
    }

    fn create(&self, _: JsonMap) -> BoxFuture<'static, Result<CreateOutput, CreateError>> {
        ready(Err(CreateError::Failed(ONLY_STEPS.to_owned()))).boxed()
    }

    fn needs_images(&self) -> bool {
        self.0 == steps::CONTAINER
    }

    fn run(&self, _: RunInput) -> Run {
        Run::Done(Box::new(Outcome::unmade(ONLY_STEPS)))
    }
}

const ONLY_STEPS: &str = "only files in the steps format use this type";
