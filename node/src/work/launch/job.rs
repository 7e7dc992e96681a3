//! Launches the process of a try, and reports its outputs.

use std::{
    collections::BTreeMap,
    env,
    ffi::OsStr,
    fs::{self, File},
    io::{self, Read},
    path::{Path, PathBuf},
    process::{Command, ExitCode},
    sync::Arc,
};

use capstan_container::{PROGRAM, enter_launcher_namespace};
use capstan_formats::text_file;
use capstan_guardian::{
    client::start_failure,
    keeper::launcher::{Environment, FORKABLE},
    protocol::End,
};
use capstan_model::requests::{
    command::TryEnd,
    json::{self, JsonMap, JsonText},
    steps::PathPattern,
};
use serde::{Deserialize, Serialize};

use super::{
    Caches, LaunchRequest, Masks, SecretValues, ServiceLaunch, StagedInput, StepOutputs, artifacts, caches,
    delivery,
    directory::{Umask, prepare_top, working_directory},
    execute::{ExecutionResult, STATUS, execute},
    in_image, outputs,
    program::exit_code,
};
use crate::work::{
    executor::{
        StartSpec,
        outcome::signal_text,
        result_file::{self, RESULT_BYTES_MAX},
    },
    helper::{self, Subcommand},
};

/// The variable with the path of a step's outputs.
pub(crate) const OUTPUT: &str = "CAPSTAN_OUTPUT";
/// The directory with the files of a step, in its workspace or its scratch directory.
pub(crate) const WORK_DIRECTORY: &str = "work";
const RESULT: &str = "CAPSTAN_RESULT";
const NO_GRACE: &str = "warning: 'grace' needs a guardian service; without one, this step ends if its node restarts or loses the cluster";

/// The request to the launcher (`capstan __launch`) to start the process of one try of a job.
#[derive(Default, Serialize, Deserialize)]
pub struct JobLaunch {
    /// The program and its arguments.
    pub command: Vec<String>,
    pub stdin: String,
    pub env: Vec<(String, String)>,
    /// The variables of the guardian. A forked launcher does not have them in its own environment.
    #[serde(skip)]
    pub inherited: Environment,
    pub secrets: SecretValues,
    /// A directory that exists; `None` for a new one.
    pub workspace: Option<String>,
    /// Whether only containers use the workspace meanwhile.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub owns_workspace: bool,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub services: Vec<ServiceLaunch>,
    /// By path. Those that a workspace has already stay as they are.
    pub files: BTreeMap<Arc<str>, Arc<str>>,
    /// The working directory, relative to that with the files.
    pub dir: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<capstan_container::request::Bind>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub inputs: Vec<StagedInput>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub artifacts: Vec<PathPattern>,
    pub caches: Option<Caches>,
    /// `None` for that of the guardian, or that of images.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub umask: Option<u32>,
    /// Whether the step asks for a grace period that this node cannot give.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_grace: bool,
    /// `None` for a job in Spin Cycle's format.
    pub step: Option<StepOutputs>,
    /// The container in which the command runs. An empty program stands for that of the image.
    pub container: Option<capstan_container::request::Launch>,
    /// What the container does instead of the command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub build: Option<capstan_container::request::Build>,
}

impl JobLaunch {
    /// Wraps `spec` in the launcher. A process that needs nothing but variables starts directly instead.
    pub fn around(mut self, mut spec: StartSpec) -> StartSpec {
        self.env.append(&mut spec.env);
        let has_directory = self.workspace.is_some()
            || self.dir.is_some()
            || self.caches.is_some()
            || !self.files.is_empty()
            || !self.volumes.is_empty()
            || self.has_transfers();
        spec.serves_containers = self.container.is_some() || !self.services.is_empty();
        let uses_streams = self.outputs().is_some() || !self.secrets.is_empty() || self.lacks_grace;
        let needs_launcher = spec.serves_containers || has_directory || uses_streams || self.umask.is_some();
        if !needs_launcher {
            // No step reads its outputs, but the program may still write them.
            self.env.push((OUTPUT.to_owned(), "/dev/null".to_owned()));
            return StartSpec { env: self.env, ..spec };
        }

        self.command = [spec.program].into_iter().chain(spec.args).collect();
        self.stdin = String::from_utf8_lossy(&spec.stdin).into_owned();
        let args =
            if self.is_forkable() { FORKABLE.map(str::to_owned).into() } else { Subcommand::Launch.args() };
        let stdin = helper::encode(&LaunchRequest::Job(Box::new(self)));
        StartSpec { program: PROGRAM.to_owned(), args, stdin, ..spec }
    }

    /// Whether a launcher that is forked from the keeper can run this try. It cannot provide secret files: the
    /// program opens them through the launcher's `/proc` entry, and a forked launcher is not dumpable. It cannot
    /// provide caches either: they need external tools, which must not inherit the keeper's environment.
    fn is_forkable(&self) -> bool {
        self.container.is_none()
            && self.services.is_empty()
            && self.secrets.files.is_empty()
            && self.caches.is_none()
    }

    /// The value of a variable that the guardian has set.
    pub(super) fn variable(&self, name: &str) -> Option<&OsStr> {
        self.inherited.iter().rfind(|(known, _)| known == name).map(|(_, value)| &**value)
    }

    /// Builds the masks that hide the secrets of this try in its output.
    pub fn masks(&self) -> Masks {
        // An HTTP request prints its URL without the login, so the rest of a secret URL needs its own mask.
        let is_http =
            self.command.get(1).is_some_and(|argument| argument == Subcommand::HttpRequest.argument());
        let urls = self.secrets.strings().filter(|value| is_http && value.contains('/'));
        let urls_with_login = urls.filter_map(|url| url.split_once('@'));
        let without_login = urls_with_login.map(|(_login, rest)| rest.as_bytes());
        Masks::new(self.secrets.values().chain(without_login))
    }

    /// Whether the user of its container owns the workspace, also after its end.
    pub(super) fn lends_workspace(&self) -> bool {
        self.workspace.is_some() && self.owns_workspace && self.container.is_some()
    }

    fn has_transfers(&self) -> bool {
        !self.inputs.is_empty() || !self.artifacts.is_empty()
    }

    /// The outputs of the step. `None` unless another step reads one of them.
    pub(super) fn outputs(&self) -> Option<&StepOutputs> {
        self.step.as_ref().filter(|step| !step.names.is_empty())
    }
}

pub(super) fn main(launch: &JobLaunch) -> ExitCode {
    if launch.lacks_grace {
        // Only prints the warning. The step still runs.
        helper::fail(0, NO_GRACE);
    }
    let masks = launch.masks();
    run(launch, &masks)
        .unwrap_or_else(|reason| helper::fail_job(masks.text(&reason.to_string()), launch.variable(RESULT)))
}

/// Runs one try: prepares its directory, executes its command, saves its artifacts and caches, and writes its
/// result file.
fn run(launch: &JobLaunch, masks: &Masks) -> Result<ExitCode, Box<dyn std::error::Error>> {
    let scratch =
        env::current_dir().map_err(|error| format!("cannot find the directory of the try: {error}"))?;
    let (program, args) = launch.command.split_first().ok_or("there is no program to run")?;
    let umask = Umask::set(Umask::OF_IMAGES);
    let top = prepare_top(launch, &scratch)?;
    let caches = caches::take(launch, &scratch, &top)?;
    delivery::deliver(launch, &scratch, &top)?;
    let directory = working_directory(launch, &top)?;
    // The program may write elsewhere, so it gets the operator's umask.
    drop(umask);

    // The kernel cannot run a script without `#!`.
    let is_bare_script = launch.files.iter().any(|(file, text)| {
        let is_program = program.contains('/') && directory.join(program).ends_with(&**file);
        file.ends_with(".sh") && !text.starts_with("#!") && is_program
    });
    let output_file = scratch.join("output");
    let result_file = scratch.join("own-result");
    // With secrets, the program writes its status to a separate file, which `execute` masks for the node.
    let status_file = match launch.variable(STATUS) {
        Some(path) if masks.is_empty() => PathBuf::from(path),
        _ => scratch.join("own-status"),
    };
    let reports = [(OUTPUT, &*output_file), (RESULT, &*result_file), (STATUS, &*status_file)];
    let mut command = if let Some(container) = &launch.container {
        let command = in_image::command(launch, container, (&scratch, &top), is_bare_script, reports);
        command.map_err(|error| format!("cannot prepare the container: {error}"))?
    } else {
        // A path is relative to the working directory of the process.
        let path = if program.contains('/') { directory.join(program) } else { program.into() };
        let executable = if is_bare_script { Path::new("bash") } else { &path };
        let mut command = Command::new(executable);
        if is_bare_script {
            command.arg(&path);
        }
        command.args(args).current_dir(&directory);
        in_image::allow_git_in_lent_workspace(&mut command, launch, &top);
        command.envs(launch.env.iter().cloned()).envs(reports);
        command
    };

    let _files =
        launch.secrets.provide(&mut command, &scratch.join("secrets"), launch.container.is_some())?;
    let ExecutionResult { end, stdout, cache_use } =
        execute(&command, launch, masks, &status_file, (&scratch, &top))
            .map_err(|error| format!("cannot run {program}: {error}"))?;

    let pack_result = artifacts::pack(launch, &scratch, &top).map_err(|error| error.to_string());
    caches::print_hints(launch, &top, end);
    let has_lent_caches = launch.lends_workspace() && caches::relative_paths(launch).next().is_some();
    if launch.build.is_some() || has_lent_caches {
        // Outside this namespace, the work user could neither measure the layers, nor copy the files of a container.
        enter_launcher_namespace()?;
    }
    caches::save(&caches, cache_use, masks);

    let result_text = read(&result_file, "the result file")?;
    let reported = result_file::parse(result_text.as_bytes())?.unwrap_or_default();
    let mut result =
        JsonText::normalised(&result_text).ok().and_then(|json| json.fields()).unwrap_or_default();
    let mut job_data = result.get("jobData").and_then(JsonText::fields).unwrap_or_default();
    let is_complete = reported.state.map_or(end == End::Exited(0), |state| state == TryEnd::Complete);
    match pack_result {
        // The failure of the step itself is the more useful error.
        Err(reason) if !is_complete => _ = helper::fail(1, masks.text(&reason)),
        pack_result => pack_result?,
    }
    if is_complete && let Some(step) = launch.outputs() {
        job_data.extend(outputs::parse(&read(&output_file, "$CAPSTAN_OUTPUT")?)?);
        job_data = step.job_data(job_data, &stdout, masks)?;
    } else if launch.step.is_some() {
        // A step passes on no job data unless it has succeeded and another step reads its outputs.
        job_data.clear();
    } else if let Some((name, _)) = job_data.iter().find(|(_, value)| masks.withhold_json(value) != **value) {
        let reason = format!("the job data '{name}' contains a secret; give later jobs the secret itself");
        return Err(reason.into());
    }

    let error = match end {
        End::NotStarted(failure) => Some(start_failure::text(failure, program, &directory.to_string_lossy())),
        End::Signalled(signal) if reported.error.is_none() && !is_complete => {
            Some(format!("signal: {}", signal_text(signal)))
        }
        _ => reported.error,
    };
    if let Some(error) = error {
        result.insert("error".into(), JsonText::string(&masks.text(&error)));
    }
    write_result(launch, result, &job_data).map_err(|error| format!("cannot write the result: {error}"))?;
    // Without the launcher, a try that cannot start has the exit code 1.
    Ok(if matches!(end, End::NotStarted(_)) { ExitCode::FAILURE } else { exit_code(end).into() })
}

/// Reads a text file that the process may have written. A missing file is empty, and one above [`RESULT_BYTES_MAX`]
/// is an error. `what` names the file in errors.
fn read(path: &Path, what: &str) -> Result<String, String> {
    let mut bytes = Vec::new();
    match File::open(path).and_then(|file| file.take(RESULT_BYTES_MAX + 1).read_to_end(&mut bytes)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(format!("cannot read {what}: {error}")),
        _ if bytes.len() as u64 > RESULT_BYTES_MAX => {
            Err(format!("{what} has more than {RESULT_BYTES_MAX} bytes"))
        }
        _ => text_file::decode(&bytes).map_err(|malformed| format!("cannot read {what}: {malformed}")),
    }
}

fn write_result(launch: &JobLaunch, mut result: JsonMap, data: &JsonMap) -> io::Result<()> {
    result.insert("jobData".into(), JsonText::normalised(&json::object(data))?);
    fs::write(launch.variable(RESULT).ok_or(io::ErrorKind::NotFound)?, json::object(&result))
}
