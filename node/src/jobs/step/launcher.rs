//! `capstan __launch`: prepares the surroundings of a process, runs it, and reports its outputs.

use std::{
    env,
    fs::{self, File, OpenOptions},
    io::{self, Read, Write},
    os::{
        fd::{AsFd, AsRawFd},
        unix::{
            fs::{OpenOptionsExt, symlink},
            process::ExitStatusExt,
        },
    },
    path::{Path, PathBuf},
    process::{self, Command, ExitCode, ExitStatus, Stdio},
    sync::OnceLock,
    thread,
    time::{Duration, Instant},
};

use capstan_model::{text_file, workflow::job::JOB_DATA_BYTES_MAX};
use nix::{
    poll::{PollFd, PollFlags, poll},
    sys::{
        memfd::{MFdFlags, memfd_create},
        signal::{SigSet, Signal},
    },
};
use serde_json::{Map, Value};

use super::{Launch, Masks, OUTPUT, SECRETS, StepOutputs, in_image, outputs};
use crate::{executor::result_file::RESULT_BYTES_MAX, jobs::ending};

const RESULT: &str = "CAPSTAN_RESULT";
const STATUS: &str = "CAPSTAN_STATUS";

/// The longest wait for the rest of the output after the end of the process. Others may hold its pipes.
const DRAIN_MAX: Duration = Duration::from_secs(1);
/// The wait for output before a reader checks whether the process has ended, in milliseconds.
const QUIET_MS: u8 = 20;

pub fn main() -> ExitCode {
    let launch = serde_json::from_reader::<_, Launch>(io::stdin().lock());
    // The error of a parser may quote a secret.
    let Ok(launch) = launch else {
        return ending::conclude(Err("cannot read the order of the launcher".to_owned()));
    };
    let masks = launch.masks();
    run(&launch, &masks).unwrap_or_else(|reason| ending::conclude(Err(masks.text(&reason))))
}

fn run(launch: &Launch, masks: &Masks) -> Result<ExitCode, String> {
    let scratch =
        env::current_dir().map_err(|error| format!("cannot find the directory of the try: {error}"))?;
    let (program, args) = launch.command.split_first().ok_or("there is no program to run")?;
    let (top, directory) = prepare_directory(launch, &scratch)?;
    // The kernel cannot run a script without `#!`.
    let is_bare_script = launch.files.iter().any(|(file, text)| {
        let is_program = program.contains('/') && directory.join(program).ends_with(&**file);
        file.ends_with(".sh") && !text.starts_with("#!") && is_program
    });
    let (output_file, result_file) = (scratch.join("output"), scratch.join("own-result"));
    // The node reads the status file itself, and could not mask it.
    let status_file = env::var_os(STATUS).filter(|_| masks.is_empty()).unwrap_or_else(|| "/dev/null".into());
    let reports = [(OUTPUT, &*output_file), (RESULT, &*result_file), (STATUS, Path::new(&status_file))];
    let mut command = if let Some(container) = &launch.container {
        let command = in_image::command(launch, container, (&scratch, &top), is_bare_script, reports);
        command.map_err(|error| format!("cannot prepare the container: {error}"))?
    } else {
        // A path is relative to the working directory of the process.
        let path = if program.contains('/') { directory.join(program) } else { program.into() };
        let mut command = Command::new(if is_bare_script { Path::new("bash") } else { &path });
        command.args(is_bare_script.then_some(&path)).args(args).current_dir(&directory);
        command.envs(launch.env.iter().cloned()).envs(reports);
        command
    };
    let prefix = if launch.container.is_some() { capstan_container::request::INHERITED } else { "" };
    command.envs(launch.secrets.iter().map(|(name, value)| (format!("{prefix}{name}"), value)));
    let _in_memory = secret_files(launch, &scratch, &mut command)
        .map_err(|error| format!("cannot provide the secret files: {error}"))?;
    let keeps_stdout = launch.step.as_ref().is_some_and(StepOutputs::reads_stdout);
    let (status, stdout) = execute(command, &launch.stdin, masks, keeps_stdout)
        .map_err(|error| format!("cannot run {program}: {error}"))?;
    let mut result = match read(&result_file, "the result file")?.trim() {
        "" => Map::new(),
        text => {
            serde_json::from_str(text).map_err(|error| format!("the result file is not valid: {error}"))?
        }
    };
    let is_complete = result.get("state").map_or(status.success(), |state| state == "COMPLETE");
    let data = result.remove("jobData");
    if let Some(step) = launch.step.as_ref().filter(|_| is_complete) {
        let mut all = data.and_then(|data| data.as_object().cloned()).unwrap_or_default();
        all.extend(outputs::parse(&read(&output_file, "$CAPSTAN_OUTPUT")?)?);
        result.insert("jobData".to_owned(), step.job_data(all, &stdout)?.into());
    } else if launch.step.is_none() {
        result.extend(data.map(|data| ("jobData".to_owned(), data)));
    }
    if let Some(signal) = status.signal() {
        result
            .entry("error")
            .or_insert_with(|| format!("signal: {}", crate::executor::outcome::signal_text(signal)).into());
    }
    write_result(result, masks).map_err(|error| format!("cannot write the result: {error}"))?;
    let code = status.code().or(status.signal().map(|signal| 128 + signal)).unwrap_or(1);
    Ok(ExitCode::from(u8::try_from(code).unwrap_or(1)))
}

/// Writes the files, and returns their directory and the working directory.
fn prepare_directory(launch: &Launch, scratch: &Path) -> Result<(PathBuf, PathBuf), String> {
    let top = launch.workspace.as_ref().map_or(scratch, Path::new).join("work");
    let write_all = |top: &Path| {
        fs::create_dir(top)?;
        for (path, text) in &launch.files {
            let is_script = text.starts_with("#!") || path.ends_with(".sh");
            let path = top.join(&**path);
            path.parent().map_or(Ok(()), fs::create_dir_all)?;
            let mut options = OpenOptions::new();
            options.write(true).create_new(true).mode(if is_script { 0o755 } else { 0o644 });
            options.open(path)?.write_all(text.as_bytes())?;
        }
        Ok(())
    };
    // Tells a deleted workspace from a new one.
    let used = launch.workspace.as_ref().map(|workspace| Path::new(workspace).join("used"));
    if !used.as_deref().is_some_and(Path::exists) {
        // Steps of a workspace may start side by side. The first complete directory wins.
        let new = scratch.join("new");
        let written: io::Result<()> = write_all(&new).and_then(|()| rename_new(&new, &top));
        let written = written.and_then(|()| used.map_or(Ok(()), |used| fs::write(used, "")));
        written.map_err(|error| format!("cannot write the files of the step: {error}"))?;
    }
    if top.is_symlink() || !top.join(".").is_dir() {
        return Err(
            "an earlier step has deleted or replaced the workspace, or removed its permissions".to_owned()
        );
    }
    let directory = launch.dir.as_ref().map_or(top.clone(), |dir| top.join(dir));
    if !directory.is_dir() {
        return Err(format!("dir: there is no directory {}", launch.dir.as_deref().unwrap_or(".")));
    }
    Ok((top, directory))
}

/// Renames a directory, unless the target exists. A plain rename would replace an empty one.
fn rename_new(from: &Path, to: &Path) -> io::Result<()> {
    use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
    match renameat2(AT_FDCWD, from, AT_FDCWD, to, RenameFlags::RENAME_NOREPLACE) {
        Ok(()) | Err(nix::errno::Errno::EEXIST) => Ok(()),
        // Some file systems lack the flag.
        Err(_) => fs::rename(from, to).or_else(|error| if to.is_dir() { Ok(()) } else { Err(error) }),
    }
}

/// Links each name to a file in the memory of this process. So no disk has the value, and it ends with the try.
fn secret_files(launch: &Launch, scratch: &Path, command: &mut Command) -> io::Result<Vec<File>> {
    let directory = scratch.join("secrets");
    if !launch.secret_files.is_empty() {
        fs::create_dir(&directory)?;
        command.env(SECRETS, &directory);
    }
    let link = |(name, value): (&std::sync::Arc<str>, &Vec<u8>)| {
        let mut file = File::from(memfd_create(c"secret", MFdFlags::MFD_CLOEXEC)?);
        file.write_all(value)?;
        file.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(0o400))?;
        symlink(format!("/proc/{}/fd/{}", process::id(), file.as_raw_fd()), directory.join(&**name))?;
        Ok(file)
    };
    launch.secret_files.iter().map(link).collect()
}

/// Runs the process to its end. Returns its masked standard output if that is kept.
fn execute(
    mut command: Command,
    stdin: &str,
    masks: &Masks,
    keeps_stdout: bool,
) -> io::Result<(ExitStatus, Vec<u8>)> {
    let pipe = |is_read| if is_read { Stdio::piped() } else { Stdio::inherit() };
    command.stdin(if stdin.is_empty() { Stdio::null() } else { Stdio::piped() });
    command.stdout(pipe(keeps_stdout || !masks.is_empty())).stderr(pipe(!masks.is_empty()));
    let mut child = command.spawn().map_err(|error| crate::spawn::corrected(error, &command))?;
    // A stop signals the whole process group. The output of the process must still be read to its end.
    SigSet::from(Signal::SIGTERM).thread_block()?;
    if let Some(mut pipe) = child.stdin.take() {
        let stdin = stdin.to_owned();
        // The process need not read it.
        thread::spawn(move || drop(pipe.write_all(stdin.as_bytes())));
    }
    let (stdout, stderr, ended) = (child.stdout.take(), child.stderr.take(), &OnceLock::new());
    thread::scope(|scope| {
        let stdout =
            scope.spawn(move || stdout.map(|pipe| copy(pipe, io::stdout(), masks, ended, keeps_stdout)));
        let stderr = scope.spawn(move || stderr.map(|pipe| copy(pipe, io::stderr(), masks, ended, false)));
        let status = child.wait();
        ended.get_or_init(Instant::now);
        let [stdout, stderr] =
            [stdout, stderr].map(|reader| reader.join().expect("copying does not panic").transpose());
        stderr.and(Ok((status?, stdout?.unwrap_or_default())))
    })
}

/// Copies a stream and masks it. With `keeps`, returns its beginning: a little more than an output may have.
fn copy(
    mut from: impl Read + AsFd,
    mut to: impl Write,
    masks: &Masks,
    ended: &OnceLock<Instant>,
    keeps: bool,
) -> io::Result<Vec<u8>> {
    let (mut kept, mut buffer, mut piece) = (Vec::new(), Vec::new(), vec![0; 64 * 1024]);
    loop {
        let ended_at = ended.get();
        let is_readable = poll(
            &mut [PollFd::new(from.as_fd(), PollFlags::POLLIN)],
            if ended_at.is_some() { 0 } else { QUIET_MS },
        ) == Ok(1);
        if !is_readable && ended_at.is_none() {
            continue;
        }
        let is_over = !is_readable || ended_at.is_some_and(|at| at.elapsed() > DRAIN_MAX);
        let count = if is_over { 0 } else { from.read(&mut piece)? };
        buffer.extend(&piece[..count]);
        let masked = masks.take(&mut buffer, count == 0);
        to.write_all(&masked).and_then(|()| to.flush())?;
        if keeps && kept.len() <= JOB_DATA_BYTES_MAX {
            kept.extend(masked);
        }
        if count == 0 {
            return Ok(kept);
        }
    }
}

/// A file of the process; empty if it has written none.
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

fn write_result(mut result: Map<String, Value>, masks: &Masks) -> io::Result<()> {
    if let Some(Value::String(error)) = result.get_mut("error") {
        *error = masks.text(error);
    }
    if let Some(Value::Object(data)) = result.get_mut("jobData") {
        data.values_mut().for_each(|value| *value = masks.json(value.take()));
    }
    let path = env::var_os(RESULT).ok_or(io::ErrorKind::NotFound)?;
    fs::write(path, Value::from(result).to_string())
}
