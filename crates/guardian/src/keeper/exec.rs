//! Turns a new process into the program.
//!
//! A keeper forks. The new process sets its session, limits, folders and signals, and then executes the
//! program. It writes failures to a pipe, which the system closes when it executes the program. So a missing
//! program is never confused with one that exits with 127.

use std::{
    ffi::{CString, OsStr, OsString},
    fs::{self, DirBuilder, File, Permissions},
    io::{self, PipeWriter, Write},
    os::{
        fd::AsFd,
        unix::{
            fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, chown, fchown},
            process::CommandExt,
        },
    },
    path::Path,
    process::{self, Command},
};

use nix::{
    errno::Errno,
    fcntl::OFlag,
    sys::{
        prctl,
        resource::{Resource, setrlimit},
        signal::{SigSet, Signal},
        stat::{SFlag, fstat},
    },
    unistd::{Pid, Uid, User, geteuid, initgroups, setgid, setsid, setuid},
};
use serde::{Deserialize, Serialize};

use crate::{
    capabilities,
    containers::Withheld,
    network,
    protocol::{StartFailure, StartStep},
    scratch,
};

/// The exit code of a process that could not execute its program. The failure itself is in the pipe.
const NOT_STARTED: i32 = 127;
/// Written to the pipe for failures right before the program is executed. A process that dies earlier never
/// became the program.
const EXECUTING: u8 = 0xff;

/// A program, with its folders, limits and user.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Plan {
    /// The process id of the parent. The program must not run without it.
    pub(crate) parent: i32,
    /// Soft and hard limit of open files.
    pub(crate) open_files: (u64, u64),
    /// The scratch folder to make.
    pub(crate) scratch: OsString,
    /// The working directory. A relative one is below the scratch folder; empty is the scratch folder itself.
    pub(crate) directory: OsString,
    /// The user of the program; that of the guardian if empty.
    pub(crate) user: OsString,
    pub(crate) isolation: Isolation,
    pub(crate) withheld: Withheld,
    /// The files of control groups to which it writes `0`, to join them.
    pub(crate) cgroup_procs: Vec<OsString>,
    /// The program and its arguments.
    pub(crate) program: Vec<OsString>,
    /// The variables of the program. Later ones win.
    pub(crate) environment: Vec<(OsString, OsString)>,
}

/// Whether a program is isolated from its node ([`crate::work`]).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Isolation {
    None,
    Instance,
    /// The node reads the status and the result in its scratch folder.
    Job,
}

impl Plan {
    /// The `PATH` of the program.
    fn path(&self) -> &OsStr {
        let path = self.environment.iter().rev().find(|(name, _)| name == "PATH");
        path.map_or(OsStr::new(""), |(_, value)| value.as_os_str())
    }
}

/// Executes the program in place of this process, which exits if that fails. `network` is that of the
/// program; `None` is that of the guardian.
pub(crate) fn become_program(plan: &Plan, network: Option<&File>, mut failures: PipeWriter) -> ! {
    let failure = postcard::to_stdvec(&run(plan, network, &mut failures)).expect("failures are serialisable");
    // It fails only if the keeper is dead.
    let _ = failures.write_all(&failure);
    process::exit(NOT_STARTED)
}

/// Finds the failure among the bytes that [`become_program`] wrote to its pipe.
pub fn read_failure(written: &[u8]) -> Option<StartFailure> {
    postcard::from_bytes(written.strip_prefix(&[EXECUTING]).unwrap_or(written)).ok()
}

/// Whether the program was executed. `written` are all bytes that [`become_program`] wrote to its pipe.
pub(crate) fn was_executed(written: &[u8]) -> bool {
    written == [EXECUTING]
}

fn run(plan: &Plan, network: Option<&File>, pipe: &mut PipeWriter) -> StartFailure {
    if let Err(failure) = prepare(plan, network) {
        return failure;
    }
    if let Err(error) = pipe.write_all(&[EXECUTING]) {
        return failed(StartStep::Setup)(errno_of(&error));
    }
    let program = &plan.program[0];
    let environment = plan.environment.iter().cloned();
    let error = Command::new(program).args(&plan.program[1..]).env_clear().envs(environment).exec();
    why_not_executed(program, plan.path(), errno_of(&error))
}

/// Explains why a program was not executed. `path` is the `PATH` in which its name was looked up.
fn why_not_executed(program: &OsStr, path: &OsStr, errno: Errno) -> StartFailure {
    let is_name = !program.as_encoded_bytes().contains(&b'/');
    let exists = if is_name { is_in_path(program, path) } else { Path::new(program).exists() };
    match errno {
        Errno::ENOENT if exists => failed(StartStep::Interpreter)(errno),
        // The user may not enter some folder in PATH.
        Errno::EACCES if is_name && !exists => failed(StartStep::Exec)(Errno::ENOENT),
        errno => failed(StartStep::Exec)(errno),
    }
}

fn is_in_path(program: &OsStr, path: &OsStr) -> bool {
    std::env::split_paths(path).any(|folder| folder.join(program).is_file())
}

fn prepare(plan: &Plan, network: Option<&File>) -> Result<(), StartFailure> {
    let setup = failed(StartStep::Setup);
    setsid().map_err(&setup)?;
    for file in &plan.cgroup_procs {
        fs::write(file, "0").map_err(|error| failed(StartStep::Limits)(errno_of(&error)))?;
    }
    let user = find_user(&plan.user)?;
    if let Some(network) = network {
        // Before the change of user: the new user may lack the right.
        network::join(network).map_err(failed(StartStep::Network))?;
    }
    let (soft, hard) = plan.open_files;
    setrlimit(Resource::RLIMIT_NOFILE, soft, hard).map_err(&setup)?;
    make_scratch(plan, user.as_ref()).map_err(|error| failed(StartStep::Scratch)(errno_of(&error)))?;
    let enter = |folder: &Path| {
        std::env::set_current_dir(folder).map_err(|error| failed(StartStep::Directory)(errno_of(&error)))
    };
    let directory = Path::new(&plan.scratch).join(&plan.directory);
    // Root enters before the change of user, who may lack access to the data directory above. Isolated work
    // enters with its own rights, or it could start inside the data directory.
    let is_early = plan.directory.is_empty() || plan.isolation == Isolation::None && geteuid().is_root();
    if is_early {
        enter(&directory)?;
    }
    if let Some(user) = &user {
        become_user(user).map_err(failed(StartStep::User))?;
    }
    if !geteuid().is_root() {
        capabilities::give_up().map_err(failed(StartStep::User))?;
    }
    plan.withheld.apply().map_err(failed(StartStep::User))?;
    if !is_early {
        enter(&directory)?;
    }
    // After the change of user, which undoes it.
    prctl::set_pdeathsig(Signal::SIGKILL).map_err(&setup)?;
    if Pid::parent().as_raw() != plan.parent {
        // It died before the line above took effect.
        return Err(setup(Errno::ESRCH));
    }
    // The program would inherit the signals that its keeper blocks. This comes last: a SIGTERM that was sent
    // in the meantime ends the process here.
    SigSet::empty().thread_set_mask().map_err(&setup)
}

/// Makes the scratch folder and gives it to the user.
fn make_scratch(plan: &Plan, user: Option<&User>) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(&plan.scratch)?;
    let Some(user) = user.filter(|user| !user.uid.is_root()) else { return Ok(()) };
    let owner = Some(user.uid.as_raw());
    if plan.isolation != Isolation::Job {
        return chown(&plan.scratch, owner, Some(user.gid.as_raw()));
    }
    // Both keep the group of the node, which reads the status while the job runs.
    let status = File::create_new(Path::new(&plan.scratch).join(scratch::STATUS))?;
    status.set_permissions(Permissions::from_mode(0o640))?;
    fchown(&status, owner, None)?;
    fs::set_permissions(&plan.scratch, Permissions::from_mode(0o750))?;
    chown(&plan.scratch, owner, None)
}

/// Gives the scratch folder and the result of an isolated job to the node, whatever modes the job has set.
pub(crate) fn hand_back(folder: &Path) -> io::Result<()> {
    let (job, node) = (fs::metadata(folder)?.uid(), Some(geteuid().as_raw()));
    chown(folder, node, None)?;
    fs::set_permissions(folder, Permissions::from_mode(0o700))?;
    let flags = OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK;
    let result = File::options().read(true).custom_flags(flags.bits()).open(folder.join(scratch::RESULT))?;
    let metadata = result.metadata()?;
    // A hard link may lead to a file that the job wants to keep, or to one of another user.
    if metadata.is_file() && metadata.uid() == job && metadata.nlink() == 1 {
        fchown(&result, node, None)?;
        result.set_permissions(Permissions::from_mode(0o600))?;
    }
    Ok(())
}

/// Finds a user by name or number; `None` if `name` is empty.
pub(crate) fn find_user(name: &OsStr) -> Result<Option<User>, StartFailure> {
    if name.is_empty() {
        return Ok(None);
    }
    let unknown = failed(StartStep::User);
    let name = name.to_str().ok_or_else(|| unknown(Errno::ENOENT))?;
    let found = match name.parse() {
        Ok(number) => User::from_uid(Uid::from_raw(number)),
        Err(_) => User::from_name(name),
    };
    found.map_err(&unknown)?.map(Some).ok_or_else(|| unknown(Errno::ENOENT))
}

fn become_user(user: &User) -> Result<(), Errno> {
    // Without this, a script cannot open its own pipes as /dev/stdout or /dev/stderr.
    for stream in [io::stdin().as_fd(), io::stdout().as_fd(), io::stderr().as_fd()] {
        if SFlag::from_bits_truncate(fstat(stream)?.st_mode) & SFlag::S_IFMT == SFlag::S_IFIFO {
            nix::unistd::fchown(stream, Some(user.uid), None)?;
        }
    }
    let name = CString::new(user.name.as_str()).map_err(|_| Errno::EINVAL)?;
    initgroups(&name, user.gid)?;
    setgid(user.gid)?;
    setuid(user.uid)
}

/// Turns an error of the operating system into the failure of a step.
pub(crate) fn failed(step: StartStep) -> impl Fn(Errno) -> StartFailure {
    move |errno| StartFailure { step, errno: errno as i32 }
}

pub(crate) fn errno_of(error: &io::Error) -> Errno {
    Errno::from_raw(error.raw_os_error().unwrap_or(Errno::EINVAL as i32))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_was_executed_when_nothing_follows_the_attempt() {
        let failure = failed(StartStep::Interpreter)(Errno::ENOENT);
        let encoded = postcard::to_stdvec(&failure).unwrap();
        let cases = [
            (vec![], false, None),
            (vec![EXECUTING], true, None),
            (encoded.clone(), false, Some(failure)),
            ([vec![EXECUTING], encoded].concat(), false, Some(failure)),
        ];
        for (written, executed, failure) in cases {
            assert_eq!((was_executed(&written), read_failure(&written)), (executed, failure), "{written:?}");
        }
    }

    #[test]
    fn a_failure_distinguishes_a_missing_program_from_a_missing_interpreter() {
        let cases = [
            ("/no/such", Errno::ENOENT, StartStep::Exec, Errno::ENOENT),
            ("/bin/sh", Errno::ENOENT, StartStep::Interpreter, Errno::ENOENT),
            ("sh", Errno::ENOENT, StartStep::Interpreter, Errno::ENOENT),
            ("/bin/sh", Errno::EACCES, StartStep::Exec, Errno::EACCES),
            ("sh", Errno::EACCES, StartStep::Exec, Errno::EACCES),
            ("no-such-program", Errno::EACCES, StartStep::Exec, Errno::ENOENT),
        ];
        for (program, errno, step, reported) in cases {
            let failure = why_not_executed(OsStr::new(program), OsStr::new("/no/such:/usr/bin:/bin"), errno);
            assert_eq!(failure, failed(step)(reported), "{program} {errno}");
        }
    }
}
