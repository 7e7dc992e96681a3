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

pub(super) fn config(
    Plan { launch, nests, .. }: &Plan,
    process: Value,
    binds: Vec<StagedMount>,
    capabilities: &[String],
) -> io::Result<Value> {
    let ids = [json!({"containerID": 0, "hostID": CONTAINER_ROOT, "size": IDS})];
    let has_network = launch.sockets.is_none();
    let kinds =
        ["user", "mount", "pid", "ipc", "uts", "cgroup"].into_iter().chain(has_network.then_some("network"));
    let namespaces = Vec::from_iter(kinds.map(|kind| json!({"type": kind})));
    let mut sysctls = BTreeMap::from_iter(network::SYSCTLS.into_iter().filter(|_| has_network));
    sysctls.extend(launch.extras.sysctls.iter().map(|(name, value)| (&**name, &**value)));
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
            "maskedPaths": Vec::from_iter(MASKED.split_whitespace().filter(|_| !nests)),
            "readonlyPaths": Vec::from_iter(READ_ONLY.split_whitespace().filter(|_| !nests)),
            "seccomp": seccomp::of_machine(capabilities)?,
        },
    }))
}

/// Each mount comes after those above it. Of two with the same path, the later one counts.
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
    let usual = usual.into_iter().filter(|(path, ..)| launch.sockets.is_none() || !path.starts_with("/sys"));
    for (path, kind, options) in usual.chain(tmpfs) {
        let options = options.split_terminator(',');
        // In crun 1.8, `exec` does not undo an earlier `noexec`.
        let is_lifted =
            |default: &str| options.clone().any(|option| default.strip_prefix("no") == Some(option));
        let defaults = ["nosuid", "nodev", "noexec"].into_iter().filter(|default| !is_lifted(default));
        // The default of crun depends on its version.
        let lacks_mode = kind == "tmpfs" && !options.clone().any(|option| option.starts_with("mode="));
        let options = defaults.chain(options.clone()).chain(lacks_mode.then_some("mode=1777"));
        let mount =
            json!({"destination": path, "type": kind, "source": kind, "options": Vec::from_iter(options)});
        mounts.insert(Path::new(path), mount);
    }
    for StagedMount { source, path, read_only } in binds {
        let mut options = vec!["rbind"];
        options.extend(read_only.then_some("ro"));
        // For the mounts below it. crun 1.8 refuses this option for a file.
        options.extend((*read_only && source.is_dir()).then_some("rro"));
        let mount = json!({"destination": path, "type": "bind", "source": source, "options": options});
        mounts.insert(Path::new(path), mount);
    }
    mounts.into_values().collect()
}
