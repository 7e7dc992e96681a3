//! The memory that cgroups leave this process, in a container or in a unit with `MemoryMax=`.
//!
//! The group and each one above it may have a limit, and a machine may have groups of both versions. The
//! smallest limit counts.

use std::{
    fs,
    path::{Path, PathBuf},
};

/// Returns the smallest memory limit, in bytes, of the cgroups that contain this process, or `None` if there is none.
/// `/proc` and the cgroup mounts are read below `root`.
pub(super) fn memory_bytes(root: &Path) -> Option<u64> {
    let read = |file: &str| fs::read_to_string(root.join(file)).unwrap_or_default();
    let groups = read("proc/self/cgroup");
    let mounts = read("proc/self/mountinfo");
    let mounts = mounts.lines().filter_map(Mount::read);
    mounts.filter_map(|mount| mount.smallest_limit(root, &groups)).min()
}

/// A mount that shows the groups for memory.
#[derive(Debug, PartialEq, Eq)]
struct Mount {
    version: Version,
    /// The group at the top of the mount; in a container it is the container's own.
    top: PathBuf,
    directory: PathBuf,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Version {
    One,
    Two,
}

impl Mount {
    /// Parses a line of `mountinfo` (proc_pid_mountinfo(5)). `None` unless it is a cgroup mount that can limit
    /// memory.
    fn read(line: &str) -> Option<Self> {
        let (mount, file_system) = line.split_once(" - ")?;
        let mut file_system_fields = file_system.split(' ');
        let file_system_type = file_system_fields.next()?;
        let _source = file_system_fields.next()?;
        let options = file_system_fields.next()?;
        let version = match file_system_type {
            "cgroup2" => Version::Two,
            "cgroup" if options.split(',').any(|option| option == "memory") => Version::One,
            _ => return None,
        };
        // The fourth and fifth fields are the root of the mount and the mount point. The kernel escapes spaces.
        let mut paths = mount.split(' ').skip(3).map(|path| path.replace("\\040", " "));
        Some(Self { version, top: paths.next()?.into(), directory: paths.next()?.into() })
    }

    /// Returns the smallest memory limit of this process's cgroup and its ancestors, up to the top of this mount.
    /// `groups` is the content of `/proc/self/cgroup`.
    fn smallest_limit(&self, root: &Path, groups: &str) -> Option<u64> {
        let own = groups.lines().find_map(|line| self.version.group_in(line))?;
        // If the group is not below the top of the mount, only the top shows a limit.
        let below = own.strip_prefix(&self.top).unwrap_or(Path::new(""));
        let top = root.join(self.directory.strip_prefix("/").unwrap_or(&self.directory));
        let limit_files = below.ancestors().map(|group| top.join(group).join(self.version.file()));
        limit_files.filter_map(|file| limit_bytes(&fs::read_to_string(file).ok()?)).min()
    }
}

impl Version {
    /// Returns the cgroup path in a line of `/proc/self/cgroup`, if the line describes the memory controller of this
    /// cgroup version.
    fn group_in(self, line: &str) -> Option<&Path> {
        let (_hierarchy_id, rest) = line.split_once(':')?;
        let (controllers, path) = rest.split_once(':')?;
        let is_for_memory = match self {
            Self::One => controllers.split(',').any(|name| name == "memory"),
            Self::Two => controllers.is_empty(),
        };
        is_for_memory.then_some(Path::new(path))
    }

    fn file(self) -> &'static str {
        match self {
            Self::One => "memory.limit_in_bytes",
            Self::Two => "memory.max",
        }
    }
}

/// Parses a limit. `max` means no limit. Version 1 writes a number instead that is larger than any machine.
fn limit_bytes(text: &str) -> Option<u64> {
    text.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const V1: &str = "33 24 0:29 / /sys/fs/cgroup/memory rw,nosuid shared:9 - cgroup cgroup rw,memory\n";
    const V1_CPU: &str =
        "34 24 0:30 / /sys/fs/cgroup/cpu rw,nosuid shared:9 - cgroup cgroup rw,cpu,cpuacct\n";
    const V2: &str = "30 23 0:26 / /sys/fs/cgroup rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate\n";
    const V2_BESIDE: &str = "30 23 0:26 / /sys/fs/cgroup/unified rw shared:4 - cgroup2 cgroup2 rw\n";
    const NO_LIMIT_V1: &str = "9223372036854771712\n";

    /// The limit on a machine with these files.
    fn limit_of(groups: &str, mounts: &str, limits: &[(&str, &str)]) -> Option<u64> {
        let root = tempfile::tempdir().unwrap();
        for (file, text) in
            [("proc/self/cgroup", groups), ("proc/self/mountinfo", mounts)].iter().chain(limits)
        {
            let path = root.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        memory_bytes(root.path())
    }

    #[test]
    fn the_smallest_limit_on_the_way_up_counts() {
        let unit = "0::/system.slice/capstan.service\n";
        let slice = "sys/fs/cgroup/system.slice/memory.max";
        let service = "sys/fs/cgroup/system.slice/capstan.service/memory.max";
        let other = ("sys/fs/cgroup/system.slice/other.service/memory.max", "7\n");
        assert_eq!(limit_of(unit, V2, &[(slice, "max\n"), (service, "3000\n"), other]), Some(3_000));
        assert_eq!(limit_of(unit, V2, &[(slice, "2000\n"), (service, "3000\n"), other]), Some(2_000));
        assert_eq!(limit_of(unit, V2, &[(slice, "max\n"), (service, "max\n"), other]), None);
    }

    #[test]
    fn groups_of_version_1_and_of_both_count() {
        let groups = "9:cpu,cpuacct:/b\n4:memory:/a/b\n0::/c\n";
        let mounts = [V1_CPU, V1, V2_BESIDE].concat();
        let top = "sys/fs/cgroup/memory/memory.limit_in_bytes";
        let own = "sys/fs/cgroup/memory/a/b/memory.limit_in_bytes";
        let v2 = "sys/fs/cgroup/unified/c/memory.max";
        assert_eq!(limit_of(groups, &mounts, &[(top, NO_LIMIT_V1), (own, "5000\n")]), Some(5_000));
        assert_eq!(
            limit_of(groups, &mounts, &[(top, NO_LIMIT_V1), (own, "5000\n"), (v2, "4000")]),
            Some(4_000)
        );
    }

    #[test]
    fn a_container_sees_its_own_group_at_the_top() {
        let with_top = |top: &str| V1.replace("0:29 / ", &format!("0:29 {top} "));
        let top = ("sys/fs/cgroup/memory/memory.limit_in_bytes", "6000\n");
        let below = ("sys/fs/cgroup/memory/x/memory.limit_in_bytes", "5000\n");
        // The host's path in both files, in one of them, and in none.
        assert_eq!(limit_of("4:memory:/docker/1\n", &with_top("/docker/1"), &[top]), Some(6_000));
        assert_eq!(limit_of("4:memory:/docker/1/x\n", &with_top("/docker/1"), &[top, below]), Some(5_000));
        assert_eq!(limit_of("4:memory:/other\n", &with_top("/docker/1"), &[top]), Some(6_000));
        assert_eq!(limit_of("0::/\n", V2, &[("sys/fs/cgroup/memory.max", "6000\n")]), Some(6_000));
    }

    #[test]
    fn a_machine_without_groups_has_no_limit() {
        assert_eq!(limit_of("", "", &[]), None);
        assert_eq!(limit_of("0::/a\n", "22 1 8:1 / / rw - ext4 /dev/sda1 rw\n", &[]), None);
    }
}
