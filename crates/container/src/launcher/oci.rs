//! `config.json` of the OCI runtime specification, with Docker's defaults.

use std::{collections::BTreeMap, io, path::Path};

use serde_json::{Value, json};

use super::{
    Plan,
    bundle::StagedMount,
    mounts::{BUNDLE, ROOT},
    seccomp,
};
use crate::{
    network,
    request::Launch,
    userns::{CONTAINER_ROOT, IDS},
};

const DEFAULT_SHM_MB: u32 = 64;
/// The bound of Linux.
const HOSTNAME_BYTES: usize = 64;
const MASKED: &str = "/proc/acpi /proc/asound /proc/kcore /proc/keys /proc/latency_stats /proc/sched_debug \
                      /proc/scsi /proc/timer_list /sys/devices/virtual/powercap /sys/firmware";
const READ_ONLY: &str = "/proc/bus /proc/fs /proc/irq /proc/sys /proc/sysrq-trigger";

impl Launch {
    pub(crate) fn hostname(&self) -> &str {
        let name = if self.container.hostname.is_empty() { &self.name } else { &self.container.hostname };
        &name[..name.floor_char_boundary(HOSTNAME_BYTES)]
    }
}

/// Builds the container's `config.json` for crun.
pub(super) fn config(
    Plan { launch, runs_nested_containers, .. }: &Plan,
    process: Value,
    binds: Vec<StagedMount>,
    capabilities: &[String],
) -> io::Result<Value> {
    let ids = [json!({"containerID": 0, "hostID": CONTAINER_ROOT, "size": IDS})];
    let has_own_network = launch.sockets.is_none();
    let mut kinds = vec!["user", "mount", "pid", "ipc", "uts", "cgroup"];
    let mut sysctls = BTreeMap::new();
    if has_own_network {
        kinds.push("network");
        sysctls.extend(network::SYSCTLS);
    }
    let namespaces = Vec::from_iter(kinds.iter().map(|kind| json!({"type": kind})));
    sysctls.extend(launch.extras.sysctls.iter().map(|(name, value)| (&**name, &**value)));
    let masked_paths = if *runs_nested_containers { "" } else { MASKED };
    let read_only_paths = if *runs_nested_containers { "" } else { READ_ONLY };
    Ok(json!({
        "ociVersion": "1.0.2",
        "root": {"path": Path::new(BUNDLE).join(ROOT), "readonly": launch.container.read_only},
        "hostname": launch.hostname(),
        "process": process,
        "mounts": mounts(launch, &binds),
        "linux": {
            "namespaces": namespaces,
            "uidMappings": ids,
            "gidMappings": ids,
            "sysctl": sysctls,
            "maskedPaths": Vec::from_iter(masked_paths.split_whitespace()),
            "readonlyPaths": Vec::from_iter(read_only_paths.split_whitespace()),
            "seccomp": seccomp::machine_profile(capabilities)?,
        },
    }))
}

/// Lists the standard, tmpfs and bind mounts for `config.json`, sorted by path so that parents come first. Of two with
/// the same path, the later one counts.
fn mounts(launch: &Launch, binds: &[StagedMount]) -> Vec<Value> {
    let shm = format!("mode=1777,size={}m", launch.container.shm_mb.unwrap_or(DEFAULT_SHM_MB));
    let usual = [
        ("/proc", "proc", ""),
        ("/dev", "tmpfs", "dev,exec,mode=755,size=65536k"),
        ("/dev/pts", "devpts", "dev,newinstance,ptmxmode=0666,mode=0620,gid=5"),
        ("/dev/shm", "tmpfs", &shm),
        ("/dev/mqueue", "mqueue", ""),
        ("/sys", "sysfs", "ro"),
        ("/sys/fs/cgroup", "cgroup", "ro"),
    ];
    let tmpfs = launch.container.tmpfs.iter().map(|tmpfs| {
        let (path, options) = tmpfs.split_once(':').unwrap_or((tmpfs, ""));
        (path, "tmpfs", options)
    });
    let mut mounts = BTreeMap::new();
    // Only the owner of a network namespace may mount sysfs.
    let has_own_network = launch.sockets.is_none();
    let usual = usual.into_iter().filter(|(path, ..)| has_own_network || !path.starts_with("/sys"));
    for (path, kind, options) in usual.chain(tmpfs) {
        let options = with_default_options(kind, options);
        let mount = json!({"destination": path, "type": kind, "source": kind, "options": options});
        mounts.insert(Path::new(path), mount);
    }
    for StagedMount { source, path, read_only } in binds {
        let mut options = vec!["rbind"];
        if *read_only {
            options.push("ro");
            // For the mounts below it. crun 1.8 refuses this option for a file.
            if source.is_dir() {
                options.push("rro");
            }
        }
        let mount = json!({"destination": path, "type": "bind", "source": source, "options": options});
        mounts.insert(Path::new(path), mount);
    }
    mounts.into_values().collect()
}

/// Splits the options for a file system of this kind, and adds the defaults that they do not override.
fn with_default_options<'a>(kind: &str, options: &'a str) -> Vec<&'a str> {
    let given = Vec::from_iter(options.split_terminator(','));
    let mut options = Vec::new();
    for (default, opposite) in [("nosuid", "suid"), ("nodev", "dev"), ("noexec", "exec")] {
        // In crun 1.8, `exec` does not undo an earlier `noexec`.
        if !given.contains(&opposite) {
            options.push(default);
        }
    }
    options.extend(&given);
    // The default of crun depends on its version.
    let has_mode = given.iter().any(|option| option.starts_with("mode="));
    if kind == "tmpfs" && !has_mode {
        options.push("mode=1777");
    }
    options
}
