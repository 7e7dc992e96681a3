//! The two jobs of a `compose` step. Each is a process of this binary, which calls `capstan-compose`.
//!
//! The second one has the user and the token of its server. So nothing of the step may reach its environment or its
//! working directory: it gets both as data.

use std::{borrow::Cow, env, fs, io, path::PathBuf, process::ExitCode};

use capstan_compose::{ComposeStep, StepCommand};
use capstan_formats::spec::JobSignature;
use capstan_model::{
    machine::state::State,
    requests::{
        build::graph::{CreateError, CreateOutput},
        json::{self, JsonMap, JsonText},
        steps::{COMPOSE_FILES, COMPOSE_UP, Process},
    },
};
use futures::future::{BoxFuture, FutureExt, ready};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::watch;

use super::{Description, JobType, Run, RunInput, lrp::ApiClientConfig, step::StepType};
use crate::work::{
    executor::{StartSpec, artifacts::PACKED},
    helper::{self, Subcommand},
    launch::{OUTPUT, SecretValues},
};

/// The two job types of a pipeline's `compose` step: one packs the stack's files, and one deploys them.
pub(super) enum ComposeJob {
    Files,
    Up(watch::Receiver<ApiClientConfig>),
}

/// The standard input of the process.
#[derive(Serialize, Deserialize)]
struct Input {
    /// The JSON of a [`ComposeStep`].
    step: String,
    /// Only for the job that deploys.
    #[serde(rename = "surface")]
    api_config: Option<ApiClientConfig>,
}

impl JobType for ComposeJob {
    fn describe(&self) -> Description {
        let name = if matches!(self, Self::Files) { COMPOSE_FILES } else { COMPOSE_UP };
        // A step marks its jobs as idempotent, unless it has `run`.
        Description { name: Cow::Borrowed(name), idempotent: false }
    }

    fn signature(&self) -> BoxFuture<'static, JobSignature> {
        StepType(COMPOSE_FILES).signature()
    }

    fn create(&self, args: JsonMap) -> BoxFuture<'static, Result<CreateOutput, CreateError>> {
        let step = json::object(&args);
        let checked = ComposeStep::parse(&step).map_err(|error| CreateError::Failed(error.to_string()));
        ready(checked.map(|_| CreateOutput { bytes: step.into(), ..CreateOutput::default() })).boxed()
    }

    fn is_ready(&self, state: &State) -> bool {
        match self {
            Self::Files => true,
            Self::Up(api_config) => !api_config.borrow().awaits_token(state),
        }
    }

    fn run(&self, input: RunInput) -> Run {
        let api_config = match self {
            Self::Up(api_config) => {
                Some(ApiClientConfig { project: input.project, ..api_config.borrow().clone() })
            }
            Self::Files => None,
        };
        Run::Process(StartSpec {
            args: Subcommand::Compose.args(),
            // Temporary files go to the scratch directory, which is deleted even after a stop.
            env: vec![("TMPDIR".to_owned(), "..".to_owned())],
            // Only the job that deploys gets the user and the token of the server.
            is_trusted: api_config.is_some(),
            stdin: helper::encode(&Input {
                step: String::from_utf8_lossy(&input.bytes).into_owned(),
                api_config,
            }),
            ..StartSpec::new(input.key, "/proc/self/exe")
        })
    }
}

/// Moves the variables, the secret variables and the working directory of a step into its args, so that they reach
/// the compose job only as data. Drops its secret files. Returns a process with only the workspace and the files.
pub(crate) fn detach(args: &mut JsonMap, process: Process, secrets: &mut SecretValues) -> Process {
    let Process { mut env, dir, workspace, files, .. } = process;
    env.extend(secrets.variables.iter().map(|(name, value)| (name.to_string(), value.clone())));
    secrets.withhold_variables(&[]);
    secrets.files.clear();
    args.insert("variables".into(), JsonText::from(&json!(env)));
    args.insert("dir".into(), JsonText::string(&dir.unwrap_or_default()));
    Process { workspace, files, dir: Some(".".to_owned()), ..Process::default() }
}

/// Runs `capstan __compose` below the launcher, in the top directory of the step.
pub(crate) fn main() -> ExitCode {
    helper::serve(|input| helper::end_job(run(&input)))
}

/// Packs the files of a compose step, or carries out its command. `up` writes the URLs of the stack to the outputs
/// of the step.
fn run(input: &Input) -> Result<(), Box<dyn std::error::Error>> {
    let step = ComposeStep::parse(&input.step)?;
    let top_dir = env::current_dir()?;
    // The file of the outputs is in the scratch directory.
    let outputs_file = PathBuf::from(env::var_os(OUTPUT).ok_or("only a compose step can use this job type")?);
    let Some(api_config) = &input.api_config else {
        // Only the job that deploys has an API configuration. This is the one that packs the files.
        return Ok(step.pack(&top_dir, &outputs_file.with_file_name(PACKED), &mut io::stderr())?);
    };

    let client = &api_config.client()?;
    let urls = match step.command() {
        StepCommand::Up => step.deploy(&top_dir, client, &mut io::stderr())?,
        StepCommand::Run => return Ok(step.run(client, &mut io::stdout())?),
        StepCommand::Rollback => return Ok(step.roll_back(client, &mut io::stderr())?),
        StepCommand::Down => return Ok(step.remove(client, &mut io::stderr())?),
    };
    let first_url = urls.values().flatten().next().map_or("", String::as_str);
    Ok(fs::write(outputs_file, format!("url:={}\nurls:={}\n", json!(first_url), json!(urls)))?)
}
