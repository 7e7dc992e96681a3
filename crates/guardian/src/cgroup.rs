//! The cgroups that limit the memory and the CPU time of instances and jobs.
//!
//! With version 2 the node must be alone in its group, as with `Delegate=yes` in a systemd unit, or be in the
//! root group. With version 1 it must be able to write below its own `memory` and `cpu` groups. Otherwise
//! there are no limits, and the node reports the reason.
//!
//! Freezing needs version 2, but no controller. So an instance gets a group there even if its limits are elsewhere.

use std::{
    cell::OnceCell,
    ffi::OsStr,
    fs::{self, Permissions},
    io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

use capstan_base::isolation::{Limit, Unlimited};
use nix::{
    errno::Errno,
    unistd::{AccessFlags, Pid, access},
};
use serde::{Deserialize, Serialize};

use crate::{processes::descends_from, protocol::instance::Resources};

/// The directory in which the kernel shows cgroups.
const MOUNT: &str = "/sys/fs/cgroup";
/// The place of version 2 on a machine that has its controllers in version 1.
const HYBRID_MOUNT: &str = "/sys/fs/cgroup/unified";
/// In `/proc/self/cgroup`, the line of version 2 has an empty list of controllers.
const V2_HIERARCHY: &str = "";
/// The usual `cpu.shares` of version 1, for a weight of 100.
const SHARES_USUAL: u64 = 1024;
/// The microseconds that a thousandth of a core gets of the kernel's default period, 100 ms.
const QUOTA_PER_MILLI: u64 = 100;

/// Creates cgroups. The first one also creates their parent, and dropping this removes it.
#[derive(Debug)]
pub(crate) struct Cgroups {
    name: String,
    parents: OnceCell<CgroupParents>,
    /// The parent of the groups that exist only for freezing.
    freezers: OnceCell<Option<PathBuf>>,
}

/// The parent cgroups below which instances and jobs get their own, for cgroup v1 or v2. Also stored for another
/// version of this binary (`service/state.rs`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum CgroupParents {
    V2(PathBuf),
    V1 {
        memory: PathBuf,
        /// An error if this machine has no usable group for the CPU.
        cpu: Result<PathBuf, String>,
    },
    /// The reason that no group can be made.
    None(String),
}

/// The cgroup of one instance. Also stored for another version of this binary (`service/state.rs`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cgroup {
    #[serde(rename = "folders")]
    directories: Vec<PathBuf>,
    /// The file with the number of processes that the kernel killed because the group was out of memory.
    events: PathBuf,
}

impl Cgroups {
    /// `name` differs between the nodes of a machine: see [`name_of`].
    pub(crate) fn new(name: String) -> Self {
        Self::resume(name, None)
    }

    /// Continues with the parent that another binary has made. A new search would remove groups that have no
    /// process at the moment.
    pub(crate) fn resume(name: String, parents: Option<CgroupParents>) -> Self {
        Self { name, parents: parents.map_or_else(OnceCell::new, OnceCell::from), freezers: OnceCell::new() }
    }

    /// `None` before the first group.
    pub(crate) fn known_parents(&self) -> Option<&CgroupParents> {
        self.parents.get()
    }

    /// Makes the group of an instance; `None` if this machine does not allow groups.
    ///
    /// # Errors
    /// A limit cannot be set. The instance must not run without it.
    pub(crate) fn make(&self, instance: &str, resources: &Resources) -> io::Result<Option<Cgroup>> {
        let parents = self.parents();
        let directories: Vec<PathBuf> = parents.bases().iter().map(|base| base.join(instance)).collect();
        for directory in &directories {
            make_group(directory)?;
        }
        let events = match parents {
            CgroupParents::None(_) => return Ok(None),
            CgroupParents::V2(base) => limit_v2(&base.join(instance), resources)?,
            CgroupParents::V1 { memory, cpu } => {
                let cpu = cpu.as_ref().ok().map(|base| base.join(instance));
                limit_v1(&memory.join(instance), cpu.as_deref(), resources)?
            }
        };
        Ok(Some(Cgroup { directories, events }))
    }

    /// As [`Self::make`], and the group can be frozen if this machine allows that.
    pub(crate) fn make_freezable(&self, instance: &str, resources: &Resources) -> io::Result<Option<Cgroup>> {
        let group = self.make(instance, resources)?;
        let Some(base) = self.freezers() else { return Ok(group) };
        let freezer = base.join(instance);
        // The instance can run without a freezer.
        if make_group(&freezer).is_err() {
            return Ok(group);
        }
        let mut group = group.unwrap_or(Cgroup { directories: Vec::new(), events: PathBuf::new() });
        group.directories.push(freezer);
        Ok(Some(group))
    }

    /// The parent of the groups for freezing; `None` if the usual groups are of version 2, or it cannot be made.
    fn freezers(&self) -> Option<&PathBuf> {
        let is_needed = !matches!(self.parents(), CgroupParents::V2(_));
        self.freezers.get_or_init(|| if is_needed { freezer_base(&self.name) } else { None }).as_ref()
    }

    /// As [`Self::make`], but fails if this machine does not support one of the limits.
    pub(crate) fn make_enforcing(&self, job: &str, resources: &Resources) -> io::Result<Cgroup> {
        let lacks_cpu = resources.cpu_millis > 0
            && self.unsupported_limits().iter().any(|entry| entry.limit == Limit::Cpu);
        let group = if lacks_cpu { None } else { self.make(job, resources)? };
        group.ok_or_else(|| Errno::EOPNOTSUPP.into())
    }

    /// The limits that this machine does not support.
    pub(crate) fn unsupported_limits(&self) -> Vec<Unlimited> {
        let of = |limit, reason: &String| Unlimited { limit, reason: reason.as_str().into() };
        match self.parents() {
            CgroupParents::V2(_) | CgroupParents::V1 { cpu: Ok(_), .. } => Vec::new(),
            CgroupParents::V1 { cpu: Err(reason), .. } => vec![of(Limit::Cpu, reason)],
            CgroupParents::None(reason) => {
                [Limit::Memory, Limit::Cpu].map(|limit| of(limit, reason)).to_vec()
            }
        }
    }

    fn parents(&self) -> &CgroupParents {
        self.parents.get_or_init(|| CgroupParents::find(&self.name))
    }
}

impl Drop for Cgroups {
    fn drop(&mut self) {
        let bases = self.parents.get().map(CgroupParents::bases).unwrap_or_default();
        for base in bases.into_iter().chain(self.freezers.get().and_then(Option::as_deref)) {
            // If it is not empty yet, the next incarnation removes it.
            let _ = fs::remove_dir(base);
        }
    }
}

impl CgroupParents {
    /// Finds the parents that this machine allows. Removes empty groups of earlier incarnations.
    fn find(name: &str) -> Self {
        let memberships = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let is_unified = Path::new(MOUNT).join("cgroup.controllers").exists();
        let parents = if is_unified {
            own_group(&memberships, V2_HIERARCHY).and_then(|group| v2_base(&group, name)).map(Self::V2)
        } else {
            let memory = v1_base(&memberships, "memory", name);
            let cpu = || v1_base(&memberships, "cpu", name).map_err(|error| error.to_string());
            memory.map(|memory| Self::V1 { memory, cpu: cpu() })
        };
        let parents = parents.unwrap_or_else(|error| Self::None(error.to_string()));
        parents.bases().into_iter().for_each(remove_empty);
        parents
    }

    fn bases(&self) -> Vec<&Path> {
        match self {
            Self::V2(base) => vec![base],
            Self::V1 { memory, cpu } => {
                [Some(memory), cpu.as_ref().ok()].into_iter().flatten().map(|base| &**base).collect()
            }
            Self::None(_) => Vec::new(),
        }
    }
}

/// The name for the groups of the node with this directory mark. No other node of the machine uses it.
pub(crate) fn name_of(directory_mark: &OsStr) -> String {
    format!("capstan-{:016x}", xxhash_rust::xxh3::xxh3_64(directory_mark.as_encoded_bytes()))
}

/// The processes in groups that an earlier incarnation left.
pub(crate) fn leftover_processes(name: &str) -> Vec<Pid> {
    existing_bases(name)
        .iter()
        .flat_map(|base| directories_in(base))
        .flat_map(|directory| members_of(&directory))
        .collect()
}

/// Removes empty groups that an earlier incarnation left.
pub(crate) fn remove_leftover_groups(name: &str) {
    for base in existing_bases(name) {
        remove_empty(&base);
        // If it is not empty yet, the next incarnation removes it.
        let _ = fs::remove_dir(base);
    }
}

impl Cgroup {
    /// The files to which a process writes `0` to join the group. It must do so before it changes its user.
    pub(crate) fn procs(&self) -> Vec<PathBuf> {
        self.directories.iter().map(|directory| directory.join("cgroup.procs")).collect()
    }

    /// Whether the kernel has killed processes because the group was out of memory.
    pub(crate) fn ran_out_of_memory(&self) -> bool {
        fs::read_to_string(&self.events).is_ok_and(|events| oom_kills(&events) > 0)
    }

    /// The memory that counts towards the limit; `None` if it cannot be read.
    pub(crate) fn memory_bytes(&self) -> Option<u64> {
        let bytes = self.read("memory.current").or_else(|| self.read("memory.usage_in_bytes"))?;
        bytes.trim().parse().ok()
    }

    /// The CPU time of all processes that were in the group. `None` if the group does not count it: in
    /// version 1, only the controller `cpuacct` does.
    pub(crate) fn cpu_ms(&self) -> Option<u64> {
        let of_v2 = self.read("cpu.stat").and_then(|stat| used_micros(&stat)).map(|micros| micros / 1_000);
        let of_v1 = || self.read("cpuacct.usage")?.trim().parse::<u64>().ok().map(|nanos| nanos / 1_000_000);
        of_v2.or_else(of_v1)
    }

    pub(crate) fn set_frozen(&self, is_frozen: bool) -> io::Result<()> {
        let mut files = self.directories.iter().map(|directory| directory.join("cgroup.freeze"));
        let file = files.find(|file| file.exists()).ok_or(io::ErrorKind::Unsupported)?;
        fs::write(file, if is_frozen { "1" } else { "0" })
    }

    /// Whether none of its processes can run. That is also true once the group is removed.
    pub(crate) fn is_frozen(&self) -> bool {
        self.read("cgroup.events").is_none_or(|events| events.lines().any(|line| line == "frozen 1"))
    }

    /// The text of a file of the group.
    fn read(&self, file: &str) -> Option<String> {
        self.directories.iter().find_map(|directory| fs::read_to_string(directory.join(file)).ok())
    }

    pub(crate) fn remove(&self) {
        for directory in &self.directories {
            // If it is not empty yet, the next incarnation removes it.
            let _ = fs::remove_dir(directory);
        }
    }
}

/// Sets the limits of a group of version 2. Returns the file for [`Cgroup::ran_out_of_memory`].
fn limit_v2(directory: &Path, resources: &Resources) -> io::Result<PathBuf> {
    if resources.memory_bytes > 0 {
        fs::write(directory.join("memory.max"), resources.memory_bytes.to_string())?;
        // Not every machine has swap, or counts it.
        let _ = fs::write(directory.join("memory.swap.max"), "0");
    }
    if resources.cpu_weight > 0 {
        fs::write(directory.join("cpu.weight"), resources.cpu_weight.to_string())?;
    }
    if resources.cpu_millis > 0 {
        fs::write(
            directory.join("cpu.max"),
            (u64::from(resources.cpu_millis) * QUOTA_PER_MILLI).to_string(),
        )?;
    }
    Ok(directory.join("memory.events"))
}

/// Sets the limits in the cgroup v1 directories `memory` and `cpu`. A limit of 0 means none. Returns the file for
/// [`Cgroup::ran_out_of_memory`].
fn limit_v1(memory: &Path, cpu: Option<&Path>, resources: &Resources) -> io::Result<PathBuf> {
    if resources.memory_bytes > 0 {
        fs::write(memory.join("memory.limit_in_bytes"), resources.memory_bytes.to_string())?;
        // Not every machine has swap, or counts it.
        let _ = fs::write(memory.join("memory.memsw.limit_in_bytes"), resources.memory_bytes.to_string());
    }
    if let Some(cpu) = cpu
        && resources.cpu_weight > 0
    {
        let shares = SHARES_USUAL * u64::from(resources.cpu_weight) / 100;
        fs::write(cpu.join("cpu.shares"), shares.to_string())?;
    }
    if let Some(cpu) = cpu
        && resources.cpu_millis > 0
    {
        let quota = u64::from(resources.cpu_millis) * QUOTA_PER_MILLI;
        fs::write(cpu.join("cpu.cfs_quota_us"), quota.to_string())?;
    }
    Ok(memory.join("memory.oom_control"))
}

/// The value of `oom_kill` in the events of either version.
fn oom_kills(events: &str) -> u64 {
    events.lines().find_map(|line| line.strip_prefix("oom_kill ")?.trim().parse().ok()).unwrap_or(0)
}

/// The CPU time in `cpu.stat`. In version 1 this file does not have it.
fn used_micros(stat: &str) -> Option<u64> {
    stat.lines().find_map(|line| line.strip_prefix("usage_usec ")?.trim().parse().ok())
}

/// The path of this process's group for a controller of version 1; for version 2 if `controller` is empty.
/// `memberships` is the content of `/proc/self/cgroup`.
fn own_group(memberships: &str, controller: &str) -> io::Result<PathBuf> {
    memberships
        .lines()
        .find_map(|line| {
            let (_hierarchy, rest) = line.split_once(':')?;
            let (controllers, path) = rest.split_once(':')?;
            let has_controller = controllers.split(',').any(|name| name == controller);
            has_controller.then(|| path.trim_start_matches('/').into())
        })
        .ok_or_else(|| match controller {
            V2_HIERARCHY => io::Error::other("this node has no cgroup v2"),
            controller => io::Error::other(format!("this node has no cgroup for {controller}")),
        })
}

/// Makes the parent group of version 1 for one controller, below the group of this process.
fn v1_base(memberships: &str, controller: &str, name: &str) -> io::Result<PathBuf> {
    let base = Path::new(MOUNT).join(controller).join(own_group(memberships, controller)?).join(name);
    make_group(&base).map_err(with_context("making", &base))?;
    Ok(base)
}

/// Makes a group that all users can enter, whatever the umask is. Otherwise crun cannot mount it.
fn make_group(directory: &Path) -> io::Result<()> {
    fs::create_dir_all(directory)?;
    fs::set_permissions(directory, Permissions::from_mode(0o755))
}

/// Prefixes an error with the attempted operation and its path.
fn with_context(attempt: &str, path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{attempt} {}: {error}", path.display()))
}

/// Makes the parent group of version 2, and enables its controllers.
///
/// Except for the root, a group with processes cannot have groups with controllers below it. So the node and
/// its guardian move to a group beside those of the instances, if they are alone in theirs.
fn v2_base(own: &Path, name: &str) -> io::Result<PathBuf> {
    let own = v2_group(own, name);
    let group = Path::new(MOUNT).join(own);
    let is_root_group = own.as_os_str().is_empty();
    if !is_root_group {
        let members_file = group.join("cgroup.procs");
        let members = fs::read_to_string(&members_file).map_err(with_context("reading", &members_file))?;
        // Idle keepers are below this process.
        let is_ours = |pid| [Pid::this(), Pid::parent()].contains(&pid) || descends_from(pid, Pid::this());
        if !members.lines().all(|pid| pid.parse().map(Pid::from_raw).is_ok_and(is_ours)) {
            return Err(io::Error::other(
                "other processes are in the cgroup of this node: run it as a service with Delegate=yes",
            ));
        }
        let node_group = group.join(node_group(name));
        fs::create_dir_all(&node_group).map_err(with_context("making", &node_group))?;
        for pid in members.lines() {
            fs::write(node_group.join("cgroup.procs"), pid)
                .map_err(with_context("moving to", &node_group))?;
        }
    }
    let base = group.join(name);
    make_group(&base).map_err(with_context("making", &base))?;
    for directory in [&group, &base] {
        let controllers = directory.join("cgroup.subtree_control");
        fs::write(&controllers, "+memory +cpu").map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => io::Error::other(format!(
                "the cgroup {} lacks the controller memory or cpu",
                directory.display()
            )),
            _ => with_context("writing", &controllers)(error),
        })?;
    }
    Ok(base)
}

fn v2_mount() -> &'static Path {
    let is_unified = Path::new(MOUNT).join("cgroup.controllers").exists();
    if is_unified { Path::new(MOUNT) } else { Path::new(HYBRID_MOUNT) }
}

/// Makes the parent of the groups for freezing. `None` if this process may not move others to a group below its own.
fn freezer_base(name: &str) -> Option<PathBuf> {
    let memberships = fs::read_to_string("/proc/self/cgroup").ok()?;
    let own = own_group(&memberships, V2_HIERARCHY).ok()?;
    let group = v2_mount().join(v2_group(&own, name));
    access(&group.join("cgroup.procs"), AccessFlags::W_OK).ok()?;
    let base = group.join(name);
    make_group(&base).ok().map(|()| base)
}

/// The group above those of a node. The node itself may have moved to its [`node_group`].
fn v2_group<'a>(own: &'a Path, name: &str) -> &'a Path {
    if own.ends_with(node_group(name)) { own.parent().unwrap_or(own) } else { own }
}

/// The name of the group to which a node and its guardian move.
fn node_group(name: &str) -> String {
    format!("{name}-node")
}

/// Returns the existing parent cgroups of the node with this `name`: for memory and CPU in version 1, and in version 2.
fn existing_bases(name: &str) -> Vec<PathBuf> {
    let memberships = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let v1 = ["memory", "cpu"].map(|controller| {
        Some(Path::new(MOUNT).join(controller).join(own_group(&memberships, controller).ok()?).join(name))
    });
    let v2 = own_group(&memberships, V2_HIERARCHY)
        .ok()
        .map(|group| v2_mount().join(v2_group(&group, name)).join(name));
    v1.into_iter().chain([v2]).flatten().filter(|base| base.is_dir()).collect()
}

fn directories_in(base: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(base).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).filter(|path| path.is_dir()).collect()
}

fn members_of(directory: &Path) -> Vec<Pid> {
    let list = fs::read_to_string(directory.join("cgroup.procs")).unwrap_or_default();
    list.lines().filter_map(|pid| pid.parse().ok()).map(Pid::from_raw).collect()
}

/// Removes the empty groups below `base`.
fn remove_empty(base: &Path) {
    for directory in directories_in(base) {
        // The kernel refuses to remove a group with processes.
        let _ = fs::remove_dir(directory);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_limits_are_listed_with_the_reason() {
        let cgroups = |place| Cgroups::resume(String::new(), Some(place));
        let unsupported_limits = |place| {
            let listed = cgroups(place).unsupported_limits();
            listed.into_iter().map(|it| format!("{}: {}", it.limit, it.reason)).collect::<Vec<_>>()
        };
        let memory = PathBuf::from("/nowhere/memory");
        let missing = || "no group".to_owned();
        assert_eq!(unsupported_limits(CgroupParents::V2("/nowhere".into())), [""; 0]);
        assert_eq!(
            unsupported_limits(CgroupParents::V1 { memory: memory.clone(), cpu: Ok("/nowhere".into()) }),
            [""; 0]
        );
        assert_eq!(unsupported_limits(CgroupParents::V1 { memory, cpu: Err(missing()) }), ["cpu: no group"]);
        assert_eq!(unsupported_limits(CgroupParents::None(missing())), ["memory: no group", "cpu: no group"]);
    }

    #[test]
    fn a_job_does_not_start_without_its_limits() {
        let memory = tempfile::tempdir().unwrap();
        let only_memory = CgroupParents::V1 { memory: memory.path().into(), cpu: Err(String::new()) };
        let starts = |place, cpu_millis| {
            let resources = Resources { memory_bytes: 1 << 30, cpu_weight: 0, cpu_millis };
            Cgroups::resume(String::new(), Some(place)).make_enforcing("job", &resources).is_ok()
        };
        assert!(starts(only_memory.clone(), 0));
        assert!(!starts(only_memory, 500));
        assert!(!starts(CgroupParents::None(String::new()), 0));
    }

    #[test]
    fn the_own_group_is_found_in_both_versions() {
        let v1 = "9:name=systemd:/\n4:memory:/a/b\n2:cpu,cpuacct:/\n0::/\n";
        assert_eq!(own_group(v1, "memory").unwrap(), Path::new("a/b"));
        assert_eq!(own_group(v1, "cpu").unwrap(), Path::new(""));
        assert!(own_group(v1, "pids").is_err());
        assert_eq!(
            own_group("0::/system.slice/capstan.service\n", "").unwrap(),
            Path::new("system.slice/capstan.service")
        );
    }

    #[test]
    fn a_node_that_has_moved_finds_its_group_again() {
        let group = Path::new("system.slice/capstan.service");
        assert_eq!(v2_group(group, "capstan-7"), group);
        assert_eq!(v2_group(&group.join("capstan-7-node"), "capstan-7"), group);
        assert_eq!(v2_group(Path::new("capstan-8-node"), "capstan-7"), Path::new("capstan-8-node"));
    }

    #[test]
    fn ends_for_want_of_memory_are_counted_in_both_versions() {
        assert_eq!(oom_kills("low 0\nhigh 0\nmax 12\noom 3\noom_kill 2\noom_group_kill 0\n"), 2);
        assert_eq!(oom_kills("oom_kill_disable 0\nunder_oom 0\noom_kill 1\n"), 1);
        assert_eq!(oom_kills("oom_kill_disable 0\nunder_oom 0\n"), 0);
    }

    #[test]
    fn a_group_of_either_version_counts_its_resources() {
        let directories = tempfile::tempdir().unwrap();
        let group = |files: &[(&str, &str, &str)]| {
            let mut group = Cgroup { directories: Vec::new(), events: PathBuf::new() };
            for (controller, file, text) in files {
                let directory = directories.path().join(controller);
                fs::create_dir_all(&directory).unwrap();
                fs::write(directory.join(file), text).unwrap();
                group.directories.push(directory);
            }
            (group.memory_bytes(), group.cpu_ms())
        };
        let throttled = "nr_periods 0\nnr_throttled 0\nthrottled_time 0\n";
        /// The directory, the name and the text of a file.
        type File = (&'static str, &'static str, &'static str);
        let cases: [(&[File], _); 3] = [
            (
                &[("v2", "memory.current", "4096\n"), ("v2", "cpu.stat", "usage_usec 5999\nuser_usec 1\n")],
                (Some(4_096), Some(5)),
            ),
            (
                &[("memory", "memory.usage_in_bytes", "8192\n"), ("cpu", "cpu.stat", throttled)],
                (Some(8_192), None),
            ),
            (&[("both", "cpu.stat", throttled), ("both", "cpuacct.usage", "7000000\n")], (None, Some(7))),
        ];
        for (files, expected) in cases {
            assert_eq!(group(files), expected, "{files:?}");
        }
    }
}
