//! The description of a program, and its scratch directory.

use std::{
    ffi::OsString,
    fs::{self, DirBuilder, File, Permissions},
    io,
    os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, chown, fchown},
    path::Path,
};

use capstan_base::ids::RequestId;
use nix::{fcntl::OFlag, unistd::geteuid};
use serde::{Deserialize, Serialize};

use super::rights::Credentials;
use crate::{containers::DroppedRights, scratch};

/// A program, with its directories, limits and user.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProgramPlan {
    /// The process id of the parent. The program must not run without it.
    pub(crate) parent: i32,
    /// Soft and hard limit of open files.
    pub(crate) open_files: (u64, u64),
    /// The scratch directory to make.
    pub(crate) scratch: OsString,
    /// Whether the keeper removes that directory at the end, if the program has left nothing in it.
    pub(crate) removes_scratch: bool,
    /// The working directory. A relative one is below the scratch directory; empty is the scratch directory itself.
    pub(crate) directory: OsString,
    /// The user of the program; that of the guardian if empty.
    pub(crate) user: OsString,
    pub(crate) isolation: Isolation,
    pub(crate) withheld: DroppedRights,
    /// The `cgroup.procs` files to which it writes `0`, to join their cgroups.
    pub(crate) cgroup_procs: Vec<OsString>,
    /// The program and its arguments.
    pub(crate) program: Vec<OsString>,
    /// Whether it gets a [`StartReport`](super::exec::StartReport).
    pub(crate) is_launcher: bool,
    /// The request, if a [forked launcher](super::launcher) may stand in for the program.
    pub(crate) forkable_for: Option<RequestId>,
    /// The variables of the program. Later ones win.
    pub(crate) environment: Vec<(OsString, OsString)>,
}

/// Whether a program is isolated from its node ([`crate::work`]).
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Isolation {
    None,
    Instance,
    /// The node reads this status file, and the result in the scratch directory.
    Job {
        status: OsString,
    },
}

impl ProgramPlan {
    /// Makes the scratch directory and gives it to the user.
    pub(super) fn make_scratch(&self, user: Option<&Credentials>) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.scratch)?;
        let Some(user) = user.filter(|user| !user.uid.is_root()) else { return Ok(()) };
        let owner = Some(user.uid.as_raw());
        let Isolation::Job { status } = &self.isolation else {
            return chown(&self.scratch, owner, Some(user.gid.as_raw()));
        };

        // The status file and the directory keep the group of the node, which reads the status while the job runs.
        let status = File::create_new(status)?;
        status.set_permissions(Permissions::from_mode(0o640))?;
        fchown(&status, owner, None)?;
        fs::set_permissions(&self.scratch, Permissions::from_mode(0o750))?;
        chown(&self.scratch, owner, None)
    }

    /// Hands the scratch directory to the node, when nothing of the program is alive. Removes it if it is empty and the
    /// plan allows that, and returns whether it did. Most jobs write no files, so this saves the node a blocking call.
    pub(super) fn release_scratch(&self) -> bool {
        let directory = Path::new(&self.scratch);
        if let Isolation::Job { status } = &self.isolation {
            // If this fails, the node cannot read the result, and reports that.
            let _ = chown_to_node(directory);
            let _ = fs::remove_file(status);
        }
        self.removes_scratch && fs::remove_dir(directory).is_ok()
    }
}

/// Gives the scratch directory and the result of an isolated job to the node, whatever modes the job has set.
fn chown_to_node(directory: &Path) -> io::Result<()> {
    let job_uid = fs::metadata(directory)?.uid();
    let node_uid = Some(geteuid().as_raw());
    chown(directory, node_uid, None)?;
    fs::set_permissions(directory, Permissions::from_mode(0o700))?;

    // The job may have left a symlink or a FIFO in place of its result.
    let flags = OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK;
    let result_file =
        File::options().read(true).custom_flags(flags.bits()).open(directory.join(scratch::RESULT))?;
    let metadata = result_file.metadata()?;
    // A hard link may lead to a file that the job wants to keep, or to one of another user.
    if metadata.is_file() && metadata.uid() == job_uid && metadata.nlink() == 1 {
        fchown(&result_file, node_uid, None)?;
        result_file.set_permissions(Permissions::from_mode(0o600))?;
    }
    Ok(())
}
