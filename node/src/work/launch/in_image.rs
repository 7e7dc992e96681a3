//! Carries the variables, files and secrets of a job into its container.

use std::{
    env,
    fs::{File, Permissions},
    io,
    os::unix::fs::PermissionsExt,
    path::Path,
    process::Command,
};

use capstan_container::{
    PROGRAM, SHARING_NOTE, is_lent,
    request::{self, Bind, BindSource, Build, WORK},
};
use capstan_guardian::STOP_WAIT;
use capstan_model::requests::steps::ImageBuild;

use super::{JobLaunch, SECRETS_DIRECTORY, caches};
use crate::config::environment::MACHINE_NAME;

const SECRET_FILES: &str = "/run/secrets";
/// The variables of the guardian that a job can use in a container.
const PASSED_ON: [&str; 6] =
    ["CAPSTAN_REQUEST_ID", "CAPSTAN_JOB_ID", "CAPSTAN_TRY", "CAPSTAN_EPOCH", MACHINE_NAME, "TRACEPARENT"];

/// The command that runs the container. The caller adds the secrets to its environment.
///
/// `reports` has the variables and paths of the files that the job writes. Each is a mount of its own, so the
/// job cannot replace it by a symlink to a file of the machine.
pub(super) fn command(
    launch: &JobLaunch,
    container: &request::Launch,
    (scratch, work): (&Path, &Path),
    is_bare_script: bool,
    reports: [(&str, &Path); 3],
) -> io::Result<Command> {
    let mut request = request::Launch { dir: scratch.join("container"), ..container.clone() };
    // An empty program stands for the command of the image.
    let has_command = launch.command != [""];
    let mut entrypoint = launch.command.clone();
    if is_bare_script {
        entrypoint.insert(0, "sh".to_owned());
    }
    request.container.entrypoint = has_command.then_some(entrypoint);
    // Adds an init, because process 1 gets no signal that it has no handler for. A shell would ignore a stop.
    request.container.init = true;
    request.step.umask = launch.umask;
    // The program of an image gets the stop signal of that image.
    let runs_own_command = has_command && launch.build.is_none();
    request.step.stop_wait = runs_own_command.then_some(STOP_WAIT);
    request.env.clone_from(&launch.env);
    for name in PASSED_ON {
        let is_set = launch.env.iter().any(|(given, _)| given == name);
        if !is_set && let Ok(value) = env::var(name) {
            request.env.push((name.to_owned(), value));
        }
    }
    request.inherit = launch.secrets.variables.keys().map(ToString::to_string).collect();

    request.mounts.extend_from_slice(&launch.volumes);
    let mut mount =
        |source, path: &str| request.mounts.push(Bind { source, path: path.to_owned(), read_only: false });
    if launch.step.is_some() {
        if launch.lends_workspace() {
            mount(BindSource::Workspace(work.to_owned()), WORK);
        } else if launch.workspace.is_none() {
            mount(BindSource::Owned(work.to_owned()), WORK);
        } else {
            mount(BindSource::Shared(work.to_owned()), WORK);
        }
        if launch.workspace.is_some() {
            // The step's own variables come later, and win.
            request.env.insert(0, safe_directories(&["*"]));
        }
        request.container.dir =
            Path::new(WORK).join(launch.dir.as_deref().unwrap_or(".")).display().to_string();
    }
    if !launch.secrets.files.is_empty() {
        mount(BindSource::CopyOf(SECRETS_DIRECTORY.to_owned()), SECRET_FILES);
        request.env.push((SECRETS_DIRECTORY.to_owned(), SECRET_FILES.to_owned()));
    }
    for (variable, path) in reports {
        let path_in_container =
            format!("/capstan/{}", variable.trim_start_matches("CAPSTAN_").to_lowercase());
        let is_device = path.parent() == Some(Path::new("/dev"));
        if !is_device {
            // The container has another user. Only the node and the work user can enter the directory of the try.
            File::options()
                .append(true)
                .create(true)
                .open(path)?
                .set_permissions(Permissions::from_mode(0o666))?;
        }
        mount(BindSource::Host(path.canonicalize()?), &path_in_container);
        request.env.push((variable.to_owned(), path_in_container));
    }

    let invocation = if let Some(build) = launch.build.clone() {
        let cache = caches::files(scratch, ImageBuild::CACHE);
        Build { cache, output: scratch.to_owned(), ..build }.invocation(&request)
    } else {
        request.mounts.extend(caches::mounts(launch, scratch));
        request.invocation()
    };
    let mut command = Command::new(PROGRAM);
    command.args(invocation.args).envs(invocation.env);
    Ok(command)
}

/// Lets git in a host step accept a workspace whose files containers may own, and prints a note. While a container
/// runs beside the step, the files of earlier containers still have their owners.
pub(super) fn allow_git_in_lent_workspace(command: &mut Command, launch: &JobLaunch, work: &Path) {
    if launch.workspace.is_some() && is_lent(work) {
        eprintln!("capstan: {SHARING_NOTE}");
        let work = work.to_string_lossy();
        command.envs([safe_directories(&[&work, &format!("{work}/*")])]);
    }
}

/// The variable with which git accepts repositories of other owners, as with `git -c safe.directory=PATH`.
fn safe_directories(paths: &[&str]) -> (String, String) {
    let options = paths.iter().map(|path| format!("'safe.directory={}'", path.replace('\'', r"'\''")));
    ("GIT_CONFIG_PARAMETERS".to_owned(), Vec::from_iter(options).join(" "))
}
