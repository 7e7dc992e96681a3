//! The file systems of a container, in the mount namespace of the second stage.
//!
//! crun mounts as the container's root, who cannot pass through the directories of the work user. So every
//! source first appears in the bundle, a tmpfs that all users can reach. It also keeps secrets off the disk.

use std::{
    env,
    fs::{self, File},
    io,
    os::unix::fs::{chown, symlink},
    path::Path,
};

use nix::{
    mount::{MsFlags, mount},
    sched::{CloneFlags, unshare},
    sys::stat::{self, umask},
};
use rustix::{
    fs::{Mode, OFlags, ResolveFlags, openat2},
    io::Errno,
};

use super::Plan;
use crate::{
    failure::{Context, with_remedy},
    userns::CONTAINER_ROOT,
};

/// The bundle hides this directory. Every machine has it, and no source of a mount lies in it.
pub(super) const BUNDLE: &str = "/dev/pts";
pub(super) const ROOT: &str = "rootfs";
/// crun refuses machines that have cgroups v2 here, beside v1.
const HYBRID_CGROUPS: &str = "/sys/fs/cgroup/unified";

/// Enters a mount namespace, and the bundle in it. Mounts and returns the root file system of the container.
pub(super) fn mount_root(plan: &Plan) -> io::Result<File> {
    unshare(CloneFlags::CLONE_NEWNS).cannot("create a mount namespace")?;
    umask(stat::Mode::from_bits_truncate(0o022));
    mount_new("proc", "/proc", "").map_err(|error| {
        with_remedy(
            error,
            "let nothing cover a part of /proc: see ProtectKernelTunables in the guardian's unit",
        )
    })?;
    if Path::new(HYBRID_CGROUPS).exists() {
        mount_new("tmpfs", HYBRID_CGROUPS, "")?;
    }
    mount_new("tmpfs", BUNDLE, "mode=755")?;
    env::set_current_dir(BUNDLE)?;

    let changes = plan.changes_dir();
    if changes.exists() {
        fs::remove_dir_all(&changes).cannot(format_args!("remove {}", changes.display()))?;
    }
    for name in ["upper", "work"] {
        fs::create_dir_all(changes.join(name)).cannot(format_args!("create {}", changes.display()))?;
        symlink(changes.join(name), name)?;
    }
    chown("upper", Some(CONTAINER_ROOT), Some(CONTAINER_ROOT))?;
    // Name the layers by short symlinks: the mount options must fit into one page, and paths may have commas.
    let mut lower = Vec::new();
    for (number, layer) in plan.layers.iter().rev().enumerate() {
        let link = format!("l{number}");
        symlink(layer, &link)?;
        lower.push(link);
    }
    fs::create_dir(ROOT)?;
    // `volatile` omits all syncs: no change outlives the container.
    let options = format!("lowerdir={},upperdir=upper,workdir=work,userxattr,volatile", lower.join(":"));
    mount_new("overlay", ROOT, &options).map_err(|error| {
        with_remedy(
            error,
            format_args!("use Linux 5.12 or later, and ext4, XFS or Btrfs for {}", changes.display()),
        )
    })?;
    File::open(ROOT)
}

fn mount_new(kind: &str, at: &str, options: &str) -> io::Result<()> {
    let flags = if kind == "proc" { MsFlags::MS_NOSUID | MsFlags::MS_NOEXEC } else { MsFlags::empty() };
    mount(Some(kind), at, Some(kind), flags | MsFlags::MS_NODEV, Some(options))
        .cannot(format_args!("mount {kind}"))
}

/// Opens a path as a container with this root would, so that no symlink leads out. `None` if it is missing.
pub(super) fn open_in_root(root: &File, path: &str, flags: OFlags) -> io::Result<Option<File>> {
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    let open = || openat2(root, path, flags | OFlags::CLOEXEC, Mode::empty(), resolve);
    // Retry on EAGAIN: the kernel gives up on `..` during any rename on the machine.
    let mut opened = open();
    for _ in 0..100 {
        if !matches!(opened, Err(Errno::AGAIN)) {
            break;
        }
        opened = open();
    }
    match opened {
        Err(Errno::NOENT) => Ok(None),
        opened => opened.map(|fd| Some(fd.into())).cannot(format_args!("open {path} in the container")),
    }
}
