//! The `process` of the OCI runtime specification: user, variables, capabilities and limits.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
};

use nix::sys::resource::{RLIM_INFINITY, Resource, getrlimit};
use rustix::{
    fs::OFlags,
    process::{self, Rlimit, prlimit},
    thread::CapabilitySet,
};
use serde_json::{Value, json};

use super::{mounts::open_in_root, shared};
use crate::{
    enter::Identity,
    failure::{Context, report},
    request::{BindSource, Launch},
    tools::SYSTEM_PATH,
    userns::IDS,
};

/// Those of Docker, but not `NET_RAW`, with which a container could forge packets to the members of its networks.
const USUAL_CAPABILITIES: &str = "AUDIT_WRITE CHOWN DAC_OVERRIDE FOWNER FSETID KILL MKNOD NET_BIND_SERVICE \
                                  SETFCAP SETGID SETPCAP SETUID SYS_CHROOT";
/// The most bytes that are read of `/etc/passwd` and `/etc/group`.
const ACCOUNTS_BYTES_MAX: u64 = 4 * 1024 * 1024;

const RESOURCES: [Resource; 16] = {
    use Resource::*;
    [
        RLIMIT_AS,
        RLIMIT_CORE,
        RLIMIT_CPU,
        RLIMIT_DATA,
        RLIMIT_FSIZE,
        RLIMIT_LOCKS,
        RLIMIT_MEMLOCK,
        RLIMIT_MSGQUEUE,
        RLIMIT_NICE,
        RLIMIT_NOFILE,
        RLIMIT_NPROC,
        RLIMIT_RSS,
        RLIMIT_RTPRIO,
        RLIMIT_RTTIME,
        RLIMIT_SIGPENDING,
        RLIMIT_STACK,
    ]
};

/// What all processes of a container have in common.
pub(super) struct Template {
    user: String,
    dir: PathBuf,
    /// Diego's actions start in the home of their user. A directory in the manifest or the image overrides that.
    starts_at_home: bool,
    env: Vec<(String, String)>,
    capabilities: Vec<String>,
    no_new_privileges: bool,
    /// Soft and hard, by their names in C.
    limits: BTreeMap<String, (u64, u64)>,
    has_shared_dir: bool,
    group_add: Vec<String>,
    umask: u32,
    pub(super) pids_limit: Option<u64>,
}

impl Template {
    /// Takes the settings from a launch. Lowers its ulimits and its pids limit to the limits of this node.
    pub(super) fn new(launch: &Launch) -> io::Result<Self> {
        let container = &launch.container;
        let mut limits = BTreeMap::new();
        for (name, limit) in &container.ulimits {
            let constant = format!("RLIMIT_{}", name.to_ascii_uppercase());
            let resource = RESOURCES.into_iter().find(|resource| format!("{resource:?}") == constant);
            let resource = resource.ok_or_else(|| io::Error::other(format!("there is no ulimit {name}")))?;
            // A negative value means unlimited.
            let [soft, hard] =
                [limit.soft, limit.hard].map(|value| value.try_into().unwrap_or(RLIM_INFINITY));
            let (_, node_limit) = getrlimit(resource)?;
            if hard > node_limit {
                report(format_args!(
                    "warning: the ulimit {name} is lowered to {node_limit}, the limit of this node"
                ));
            }
            limits.insert(constant, (soft.min(node_limit), hard.min(node_limit)));
        }
        let (_, processes_max) =
            limits.get("RLIMIT_NPROC").copied().unwrap_or(getrlimit(Resource::RLIMIT_NPROC)?);
        let wanted =
            [launch.extras.pids_limit, launch.extras.max_pids].into_iter().filter(|limit| *limit > 0).min();
        let pids_limit = wanted.map(|wanted| processes_max.min(wanted.into()));
        let usual = [("PATH", SYSTEM_PATH), ("HOSTNAME", launch.hostname())];
        let usual = usual.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned()));
        let has_shared_dir = launch.mounts.iter().any(|mount| {
            matches!(mount.source, BindSource::Shared(_) | BindSource::Owned(_) | BindSource::Workspace(_))
        });
        Ok(Self {
            user: container.user.clone(),
            dir: Path::new("/").join(&container.dir),
            starts_at_home: launch.idle && container.dir.is_empty(),
            env: usual.chain(launch.env.iter().cloned()).collect(),
            capabilities: capabilities(&container.cap_add, &container.cap_drop)?,
            no_new_privileges: container.no_new_privileges,
            limits,
            pids_limit,
            umask: launch.step.umask.unwrap_or(0o022),
            group_add: launch.extras.group_add.clone(),
            has_shared_dir,
        })
    }

    /// Applies `pids_limit` to a new process as `RLIMIT_NPROC`, which Linux counts per user namespace. A cgroup, or a
    /// limit that crun sets before it enters that namespace, would count the threads of the launcher too.
    pub(super) fn apply_pids_limit(&self, pid: nix::unistd::Pid) -> io::Result<()> {
        if self.pids_limit.is_none() {
            return Ok(());
        }
        let limit = Rlimit { current: self.pids_limit, maximum: self.pids_limit };
        prlimit(process::Pid::from_raw(pid.as_raw()), process::Resource::Nproc, limit)
            .map(drop)
            .cannot("set pids_limit")
    }

    /// With the prefix `CAP_`.
    pub(super) fn capabilities(&self) -> &[String] {
        &self.capabilities
    }

    /// Looks a user up in the file system `root`. An empty `user` or `dir` is that of the container.
    pub(super) fn resolve_identity(&self, root: &File, user: &str, dir: &str) -> io::Result<Identity> {
        let user = if user.is_empty() { &self.user } else { user };
        let mut identity = find_user(user, &read(root, "/etc/passwd")?, &read(root, "/etc/group")?)?;
        if self.has_shared_dir {
            identity.groups.push(shared::GROUP);
        }
        for group in &self.group_add {
            let root_in_group = find_user(&format!(":{group}"), "", &read(root, "/etc/group")?)?;
            identity.groups.push(root_in_group.gid);
        }
        let is_at_home = self.starts_at_home
            && matches!(open_in_root(root, &identity.home, OFlags::DIRECTORY), Ok(Some(_)));
        let home = if is_at_home { &*identity.home } else { "" };
        identity.dir = self.dir.join(home).join(dir).components().collect();
        Ok(identity)
    }

    /// Builds the OCI `process` object for a command. `env` overrides the container's variables, and `open_files` its
    /// limit on file descriptors.
    pub(super) fn process(
        &self,
        identity: &Identity,
        command: &[String],
        env: &[(String, String)],
        open_files: Option<u64>,
    ) -> io::Result<Value> {
        let mut variables = BTreeMap::from([("HOME", &*identity.home)]);
        variables.extend(self.env.iter().chain(env).map(|(name, value)| (&**name, &**value)));
        let mut limits = self.limits.clone();
        if let Some(open_files) = open_files {
            let (_, hard_limit) = getrlimit(Resource::RLIMIT_NOFILE)?;
            let open_files = open_files.min(hard_limit);
            limits.insert("RLIMIT_NOFILE".to_owned(), (open_files, open_files));
        }
        let limits =
            limits.iter().map(|(name, (soft, hard))| json!({"type": name, "soft": soft, "hard": hard}));
        let capabilities = &self.capabilities;
        Ok(json!({
            "args": command,
            "cwd": identity.dir,
            "env": Vec::from_iter(variables.iter().map(|(name, value)| format!("{name}={value}"))),
            "user": {"uid": identity.uid, "gid": identity.gid, "additionalGids": identity.groups, "umask": self.umask},
            "capabilities": {"bounding": capabilities, "effective": capabilities, "permitted": capabilities},
            "noNewPrivileges": self.no_new_privileges,
            "rlimits": Vec::from_iter(limits),
        }))
    }
}

/// Returns the capabilities of a container with `cap_add` and `cap_drop`, each with the prefix `CAP_`. As in Docker, a
/// name overrides `ALL`, and an added name overrides a dropped one.
pub(super) fn capabilities(add: &[String], drop: &[String]) -> io::Result<Vec<String>> {
    /// Returns the named capabilities, and whether `ALL` is among the names.
    fn parse(names: impl IntoIterator<Item = impl AsRef<str>>) -> io::Result<(CapabilitySet, bool)> {
        let mut set = CapabilitySet::empty();
        let mut has_all = false;
        for name in names {
            match name.as_ref().to_ascii_uppercase().trim_start_matches("CAP_") {
                "ALL" => has_all = true,
                name => match CapabilitySet::from_name(name) {
                    Some(capability) => set |= capability,
                    None => return Err(io::Error::other(format!("there is no capability {name}"))),
                },
            }
        }
        Ok((set, has_all))
    }
    let (added, adds_all) = parse(add)?;
    let (dropped, drops_all) = parse(drop)?;
    let base = if adds_all {
        CapabilitySet::all()
    } else if drops_all {
        CapabilitySet::empty()
    } else {
        let (usual, _) = parse(USUAL_CAPABILITIES.split_whitespace())?;
        usual
    };
    Ok(base.difference(dropped).union(added).iter_names().map(|(name, _)| format!("CAP_{name}")).collect())
}

/// Reads the file at `path` in the file system `root`. Returns an empty string if it is missing, or not a regular file.
fn read(root: &File, path: &str) -> io::Result<String> {
    let mut bytes = Vec::new();
    if let Some(file) = open_in_root(root, path, OFlags::NONBLOCK | OFlags::NOCTTY)?
        && file.metadata()?.is_file()
    {
        file.take(ACCOUNTS_BYTES_MAX).read_to_end(&mut bytes).cannot(format_args!("read {path}"))?;
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Resolves `USER` or `USER:GROUP`. An id needs no entry; see passwd(5) and group(5).
fn find_user(spec: &str, passwd: &str, group: &str) -> io::Result<Identity> {
    fn entries(file: &str, fields: usize) -> impl Iterator<Item = Vec<&str>> {
        file.lines().map(|line| Vec::from_iter(line.split(':'))).filter(move |entry| entry.len() >= fields)
    }
    let id = |kind: &str, name: &str| match name.parse::<u32>() {
        Ok(id @ ..IDS) => Ok(id),
        Ok(id) => Err(io::Error::other(format!(
            "the {kind} is {id}, and ids in containers end at {}: set container.user",
            IDS - 1
        ))),
        Err(_) => Err(io::Error::other(format!("the container has no {kind} {name}"))),
    };
    let (user, group_name) = spec.split_once(':').unwrap_or((spec, ""));
    let user = if user.is_empty() { "0" } else { user };
    // The fields are the name, the password, the uid, the gid, a comment and the home.
    let account = entries(passwd, 6).find(|entry| entry[0] == user || entry[2] == user);
    let (name, uid, gid, home) = match &account {
        Some(entry) => (Some(entry[0]), entry[2], entry[3], entry[5]),
        None if user == "root" => (None, "0", "0", "/"),
        None => (None, user, "0", "/"),
    };
    // The fields are the name, the password, the gid and the members.
    let (gid, supplementary_groups) = if group_name.is_empty() {
        let memberships =
            entries(group, 4).filter(|entry| entry[3].split(',').any(|member| Some(member) == name));
        (gid, memberships.filter_map(|entry| id("group", entry[2]).ok()).collect())
    } else {
        let named_group = entries(group, 3).find(|entry| entry[0] == group_name);
        (named_group.map_or(group_name, |entry| entry[2]), Vec::new())
    };
    let uid = id("user", uid)?;
    let gid = id("group", gid)?;
    let mut groups = vec![gid];
    groups.extend(supplementary_groups.into_iter().filter(|group| *group != gid));
    Ok(Identity { uid, gid, groups, home: home.to_owned(), dir: PathBuf::new() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_are_found_by_name_or_id() {
        let passwd =
            "broken\nroot:x:0:0::/root:/bin/sh\napp:x:1000:1001::/home/app:/bin/sh\nbig:x:70000:0::/:";
        let group = "staff:x:50:other,app\nempty:x:51:\napp:x:1001:app";
        let cases = [
            ("", "0:0 [0] /root"),
            ("app", "1000:1001 [1001, 50] /home/app"),
            ("1000:empty", "1000:51 [51] /home/app"),
            ("7", "7:0 [0] /"),
            ("7:8", "7:8 [8] /"),
            ("nobody", "the container has no user nobody"),
            ("app:wheel", "the container has no group wheel"),
            ("big", "the user is 70000, and ids in containers end at 65535: set container.user"),
        ];
        for (spec, expected) in cases {
            let found = match find_user(spec, passwd, group) {
                Ok(user) => format!("{}:{} {:?} {}", user.uid, user.gid, user.groups, user.home),
                Err(error) => error.to_string(),
            };
            assert_eq!(found, expected);
        }
    }

    #[test]
    fn named_capabilities_override_all() {
        let of = |add: &str, drop: &str| {
            let [add, drop] =
                [add, drop].map(|names| Vec::from_iter(names.split_whitespace().map(String::from)));
            capabilities(&add, &drop).map(|names| names.join(" "))
        };
        assert_eq!(of("cap_net_admin CHOWN", "ALL").unwrap(), "CAP_CHOWN CAP_NET_ADMIN");
        let all = of("ALL", "KILL").unwrap();
        assert!(all.contains("CAP_SYS_ADMIN") && !all.contains("CAP_KILL"), "{all}");
        assert_eq!(of("", "KILL").unwrap().split(' ').count(), 12);
        assert_eq!(of("FLY", "").unwrap_err().to_string(), "there is no capability FLY");
    }
}
