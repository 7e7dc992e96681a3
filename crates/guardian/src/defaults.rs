//! The environment and the limits that a guardian gives to its processes.

use std::{
    ffi::OsString,
    io,
    path::{Path, PathBuf},
};

use capstan_base::ids::Incarnation;
use nix::{
    sys::resource::{Resource, getrlimit},
    unistd::{User, geteuid},
};

use crate::{
    containers::DroppedRights,
    environment::{self, DIRECTORY, HOME, INSTANCE, KEY},
    protocol::{StartSpec, instance::InstanceSpec, key::ProcessKey},
    scratch,
    work::WorkIdentity,
};

/// The default environment and limits of a guardian's processes. Their descriptions may override these.
#[derive(Debug)]
pub(crate) struct ProcessDefaults {
    /// The data directory, canonical.
    pub(crate) data: PathBuf,
    /// Marks the processes of this data directory.
    pub(crate) directory_mark: OsString,
    pub(crate) environment: Vec<(OsString, OsString)>,
    /// Soft and hard limit of open files.
    pub(crate) open_files: (u64, u64),
    /// `None` unless the present node has asked to isolate its work.
    pub(crate) work: Option<WorkIdentity>,
    /// Whether `HOME` in `environment` is the home of this process's user, which isolated work cannot use.
    pub(crate) has_own_home: bool,
    pub(crate) withheld: DroppedRights,
}

impl ProcessDefaults {
    /// Takes the environment and the limits of this process.
    ///
    /// # Errors
    /// The data directory is missing.
    pub(crate) fn of(data: &Path) -> io::Result<Self> {
        let own_home = User::from_uid(geteuid()).ok().flatten().map(|user| user.dir);
        let has_own_home = own_home == std::env::var_os(HOME).map(PathBuf::from);
        Ok(Self {
            work: None,
            withheld: DroppedRights::of_guardian(),
            has_own_home,
            data: data.canonicalize()?,
            directory_mark: environment::directory_mark(data)?,
            environment: environment::passed_on_to_processes(data),
            open_files: getrlimit(Resource::RLIMIT_NOFILE)?,
        })
    }

    /// The directory that holds the scratch directories.
    pub(crate) fn jobs_in(&self) -> &Path {
        self.work.as_ref().map_or(&self.data, |work| &work.directory)
    }

    /// The user of a job's process; `None` is that of the guardian.
    pub(crate) fn user_of_job(&self, spec: &StartSpec) -> Option<&str> {
        if spec.is_trusted {
            return None;
        }
        self.work.as_ref().map(|work| &*work.user)
    }

    /// The same for an instance's process. Only root becomes the user that a manifest names.
    pub(crate) fn user_of_instance<'a>(&'a self, spec: &'a InstanceSpec) -> Option<&'a str> {
        let named = spec.user.as_deref()?;
        if geteuid().is_root() { Some(named) } else { self.work.as_ref().map(|work| &*work.user) }
    }

    /// The path of a job's status file: inside its scratch directory, or beside it for an isolated job on the host.
    ///
    /// The status file of an isolated job exists before the job, whose directory must be empty. A container works in
    /// another directory, and needs a file that all users may write and that no others can reach.
    pub(crate) fn status_file(&self, spec: &StartSpec) -> PathBuf {
        let [inside, beside] = scratch::status_files(self.jobs_in(), &spec.key);
        if self.user_of_job(spec).is_some() && !spec.serves_containers { beside } else { inside }
    }

    /// The environment of a job's process. If two variables have the same name, the later one counts.
    pub(crate) fn environment_of_job(
        &self,
        incarnation: &Incarnation,
        spec: &StartSpec,
    ) -> Vec<(OsString, OsString)> {
        let mut variables = self.environment.clone();
        let user = self.user_of_job(spec);
        let has_home = variables.iter().any(|(name, _)| name == HOME);
        let is_home_of_other_user = user.is_some() && self.has_own_home;
        if !has_home || is_home_of_other_user {
            variables.push((HOME.into(), scratch::directory(self.jobs_in(), &spec.key).into()));
        }
        if let Some(user) = user {
            variables.push(("USER".into(), user.into()));
        }

        // This comes before `spec.env`, in which a step of a child request overrides it with the id of its root.
        if let ProcessKey::Try(key) = &spec.key {
            variables.push((capstan_base::REQUEST_ID.into(), key.request.to_string().into()));
        }
        variables.extend(spec.env.iter().map(|(name, value)| (name.into(), value.into())));

        // These come last, so that the spec cannot override them.
        let mut set = |name: &str, value: OsString| variables.push((name.into(), value));
        set(KEY, spec.key.to_string().into());
        set(DIRECTORY, self.directory_mark.clone());
        set("CAPSTAN_NODE_ID", incarnation.node.to_string().into());
        set("CAPSTAN_INCARNATION", incarnation.to_string().into());
        set("CAPSTAN_RESULT", scratch::result_file(self.jobs_in(), &spec.key).into());
        set("CAPSTAN_STATUS", self.status_file(spec).into());
        if let ProcessKey::Try(key) = &spec.key {
            set("CAPSTAN_JOB_ID", key.job.to_string().into());
            set("CAPSTAN_TRY", key.try_no.to_string().into());
            set("CAPSTAN_EPOCH", key.epoch.to_string().into());
        }
        variables
    }

    /// The environment of an instance's process. If two variables have the same name, the later one counts.
    pub(crate) fn environment_of_instance(
        &self,
        incarnation: &Incarnation,
        spec: &InstanceSpec,
    ) -> Vec<(OsString, OsString)> {
        let mut variables = self.environment.clone();
        variables.push((HOME.into(), spec.home.clone().into()));
        variables.extend(self.user_of_instance(spec).map(|user| ("USER".into(), user.into())));
        variables.extend(spec.env.iter().map(|(name, value)| (name.into(), value.into())));
        let mut set = |name: &str, value: OsString| variables.push((name.into(), value));
        set(INSTANCE, spec.process.instance.to_string().into());
        set(DIRECTORY, self.directory_mark.clone());
        set("CAPSTAN_NODE_ID", incarnation.node.to_string().into());
        variables
    }
}
