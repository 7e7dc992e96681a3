//! The user, the capabilities and the limits of a program.

use std::{
    ffi::{OsStr, OsString},
    io,
    os::fd::OwnedFd,
    sync::Mutex,
    time::{Duration, Instant},
};

use nix::{
    errno::Errno,
    sys::{
        resource::{Resource, setrlimit},
        stat::{SFlag, fstat},
    },
    unistd::{Gid, Uid, User, fchown, geteuid, getgrouplist},
};
use rustix::thread;

use super::{
    ProgramPlan,
    command_line::c_string,
    exec::{failed, failed_io},
};
use crate::{
    capabilities,
    protocol::{StartFailure, StartStep},
};

/// A lookup in NSS reads several files, and may ask a server. So a keeper reuses its last one for this time.
const LOOKUP_VALID: Duration = Duration::from_secs(1);

/// The name of the user, the time of the lookup, and its result.
static LAST_LOOKUP: Mutex<Option<(OsString, Instant, Credentials)>> = Mutex::new(None);

/// The Unix user and groups that a program runs as.
#[derive(Clone)]
pub(super) struct Credentials {
    pub(super) uid: Uid,
    pub(super) gid: thread::Gid,
    groups: Vec<thread::Gid>,
}

impl Credentials {
    /// Looks up the credentials of a user with [`find_user`], or reuses the last lookup. `None` if `name` is empty.
    pub(super) fn find(name: &OsStr) -> Result<Option<Self>, StartFailure> {
        let mut last = LAST_LOOKUP.lock().expect("no holder panics");
        let is_stale = last
            .as_ref()
            .is_none_or(|(cached_name, at, _)| cached_name != name || at.elapsed() > LOOKUP_VALID);
        if is_stale {
            let user = find_user(name)?;
            let credentials = user.as_ref().map(Self::of).transpose().map_err(failed(StartStep::User))?;
            *last = credentials.map(|credentials| (name.to_owned(), Instant::now(), credentials));
        }
        Ok(last.as_ref().map(|(_, _, credentials)| credentials.clone()))
    }

    fn of(user: &User) -> Result<Self, Errno> {
        let raw = |gid: Gid| thread::Gid::from_raw(gid.as_raw());
        let groups = getgrouplist(&c_string(&user.name)?, user.gid)?.into_iter().map(raw).collect();
        Ok(Self { uid: user.uid, gid: raw(user.gid), groups })
    }

    /// Switches this thread to the user and its groups. It avoids the C library, which would also change the threads
    /// that a module of NSS has started in the keeper.
    fn assume(&self) -> io::Result<()> {
        thread::set_thread_groups(&self.groups)?;
        thread::set_thread_gid(self.gid)?;
        Ok(thread::set_thread_uid(thread::Uid::from_raw(self.uid.as_raw()))?)
    }
}

/// Finds a user by name or number; `None` if `name` is empty.
pub(crate) fn find_user(name: &OsStr) -> Result<Option<User>, StartFailure> {
    if name.is_empty() {
        return Ok(None);
    }
    let user_failure = failed(StartStep::User);
    let name = name.to_str().ok_or_else(|| user_failure(Errno::ENOENT))?;
    let lookup = match name.parse() {
        Ok(number) => User::from_uid(Uid::from_raw(number)),
        Err(_) => User::from_name(name),
    };
    let user = lookup.map_err(&user_failure)?.ok_or_else(|| user_failure(Errno::ENOENT))?;
    Ok(Some(user))
}

/// Makes the user the owner of the streams that are pipes. Otherwise a script cannot open them as /dev/stdout or
/// /dev/stderr. It does not allocate.
pub(super) fn chown_pipes(streams: &[OwnedFd], user: Uid) -> Result<(), StartFailure> {
    let give = |stream: &OwnedFd| {
        let is_pipe = SFlag::from_bits_truncate(fstat(stream)?.st_mode) & SFlag::S_IFMT == SFlag::S_IFIFO;
        if is_pipe { fchown(stream, Some(user), None) } else { Ok(()) }
    };
    streams.iter().try_for_each(give).map_err(failed(StartStep::User))
}

/// Sets the limit of open files, switches to `user`, and permanently drops the privileges that the program must not
/// have. It does not allocate.
pub(super) fn restrict(plan: &ProgramPlan, user: Option<&Credentials>) -> Result<(), StartFailure> {
    let (soft_limit, hard_limit) = plan.open_files;
    setrlimit(Resource::RLIMIT_NOFILE, soft_limit, hard_limit).map_err(failed(StartStep::Setup))?;
    if let Some(user) = user {
        let switch_user = || user.assume();
        let keeps_low_ports = plan.withheld.serves_containers && geteuid().is_root() && !user.uid.is_root();
        let switched =
            if keeps_low_ports { capabilities::keep_low_ports(switch_user) } else { switch_user() };
        switched.map_err(failed_io(StartStep::User))?;
    }
    if !geteuid().is_root() {
        capabilities::drop_user_switching().map_err(failed(StartStep::User))?;
    }
    plan.withheld.apply().map_err(failed(StartStep::User))
}
