//! The file systems of a container, in the mount namespace of the second stage.
//!
//! crun mounts as the container's root, who cannot pass through the directories of the work user. So every
//! source first appears in the bundle, a tmpfs that all users can reach. It also keeps secrets off the disk.

use std::{
    env,
    ffi::OsStr,
    fs::{self, File, Permissions},
    io,
    os::unix::fs::{PermissionsExt, chown, symlink},
    path::{Path, PathBuf},
};

use nix::{
    mount::{MsFlags, mount},
    sched::{CloneFlags, unshare},
    sys::stat::{self, umask},
};
use rustix::{
    fs::{CWD, Mode, OFlags, ResolveFlags, openat2},
    io::Errno,
    mount::mount_bind_recursive,
};

use super::{INIT, Plan};
use crate::{
    channel::path_of,
    enter::Identity,
    failure::{Context, with_remedy},
    network,
    request::{Bind, BindSource, FileContent},
    tools,
    userns::CONTAINER_ROOT,
    volume,
};

/// The bundle hides this directory. Every machine has it, and no source of a mount lies in it.
pub(super) const BUNDLE: &str = "/dev/pts";
pub(super) const ROOT: &str = "rootfs";
/// crun refuses machines that have cgroups v2 here, beside v1.
const HYBRID_CGROUPS: &str = "/sys/fs/cgroup/unified";

/// A file or directory of the bundle, and its place in the container.
pub(super) struct Staged {
    pub(super) source: PathBuf,
    pub(super) path: String,
    pub(super) read_only: bool,
}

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

    let changes = plan.changes();
    if changes.exists() {
        fs::remove_dir_all(&changes).cannot(format_args!("remove {}", changes.display()))?;
    }
    for name in ["upper", "work"] {
        fs::create_dir_all(changes.join(name)).cannot(format_args!("create {}", changes.display()))?;
        symlink(changes.join(name), name)?;
    }
    chown("upper", Some(CONTAINER_ROOT), Some(CONTAINER_ROOT))?;
    // The options must fit into one page, and paths may have commas.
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

/// Fills the volumes, and puts all sources into the bundle. Of two with the same path, the later one counts.
pub(super) fn prepare(plan: &Plan, user: &Identity) -> io::Result<Vec<Staged>> {
    let launch = &plan.launch;
    let mut bundle = Bundle { staged: Vec::new(), owner: (CONTAINER_ROOT, CONTAINER_ROOT) };
    for (path, text) in network::files(launch) {
        bundle.write(path, text.as_bytes(), 0o644, launch.container.read_only)?;
    }
    if launch.idle || launch.container.init {
        bundle.bind(&tools::find("catatonit")?, INIT, true)?;
    }
    bundle.owner = (user.uid + CONTAINER_ROOT, user.gid + CONTAINER_ROOT);
    for mount in &launch.mounts {
        let source = match &mount.source {
            BindSource::Volume(dir) => {
                fill(dir, mount, plan, bundle.owner)
                    .cannot(format_args!("prepare the volume at {}", mount.path))?;
                dir
            }
            BindSource::Host(path) => {
                // A container may have put a symlink on the way since the node checked the path.
                let flags = OFlags::PATH | OFlags::CLOEXEC;
                let opened = openat2(CWD, path.as_path(), flags, Mode::empty(), ResolveFlags::NO_SYMLINKS);
                let opened = opened.cannot(format_args!("open {} without symlinks", path.display()))?;
                bundle.bind(&path_of(&opened), &mount.path, mount.read_only)?;
                continue;
            }
            BindSource::Shared(path) => path,
            BindSource::CopyOf(_) => continue,
        };
        bundle.bind(source, &mount.path, mount.read_only)?;
    }
    for file in launch.files.iter().filter(|file| volume_of(file, plan).is_none()) {
        bundle.write(&file.path, &file.content()?, file.mode, launch.container.read_only)?;
    }
    for file in &plan.copies {
        bundle.write(&file.path, &file.content()?, file.mode, true)?;
    }
    Ok(bundle.staged)
}

fn fill(dir: &Path, mount: &Bind, plan: &Plan, user: (u32, u32)) -> io::Result<()> {
    let in_image = open_in_root(&File::open(ROOT)?, &mount.path, OFlags::DIRECTORY)?;
    let in_image = in_image.map(|dir| fs::read_link(path_of(&dir))).transpose()?;
    volume::seed(dir, in_image.as_deref(), user, mount.read_only)?;
    let files = plan.launch.files.iter().filter_map(|file| {
        let (_, path) = volume_of(file, plan).filter(|(volume, _)| *volume == mount)?;
        Some(FileContent { path: path.to_string_lossy().into_owned(), ..file.clone() })
    });
    volume::copy_files(dir, &Vec::from_iter(files))
}

/// The volume that holds a file, and the path below it. A deeper mount of another kind hides a volume.
fn volume_of<'a>(file: &'a FileContent, plan: &'a Plan) -> Option<(&'a Bind, &'a OsStr)> {
    let below = |path: &str| Path::new(&file.path).strip_prefix(path).ok().map(Path::as_os_str);
    let binds = plan.launch.mounts.iter().filter_map(|mount| Some((Some(mount), below(&mount.path)?)));
    let tmpfs =
        plan.launch.container.tmpfs.iter().filter_map(|tmpfs| Some((None, below(tmpfs.split(':').next()?)?)));
    let (mount, rest) = binds.chain(tmpfs).min_by_key(|(_, rest)| rest.len())?;
    Some((mount.filter(|mount| matches!(mount.source, BindSource::Volume(_)))?, rest))
}

struct Bundle {
    staged: Vec<Staged>,
    /// The owner of further files.
    owner: (u32, u32),
}

impl Bundle {
    fn add(&mut self, path: &str, read_only: bool) -> PathBuf {
        let source = Path::new(BUNDLE).join(format!("m{}", self.staged.len()));
        self.staged.push(Staged { source: source.clone(), path: path.to_owned(), read_only });
        source
    }

    fn write(&mut self, path: &str, content: &[u8], mode: u32, read_only: bool) -> io::Result<()> {
        let file = self.add(path, read_only);
        fs::write(&file, content)?;
        chown(&file, Some(self.owner.0), Some(self.owner.1))?;
        fs::set_permissions(&file, Permissions::from_mode(mode))
    }

    fn bind(&mut self, source: &Path, path: &str, read_only: bool) -> io::Result<()> {
        let at = self.add(path, read_only);
        if source.is_dir() { fs::create_dir(&at) } else { fs::write(&at, "") }?;
        mount_bind_recursive(source, &at).cannot(format_args!("mount {} at {path}", source.display()))
    }
}

/// Opens a path as a container with this root would, so that no symlink leads out. `None` if it is missing.
pub(super) fn open_in_root(root: &File, path: &str, flags: OFlags) -> io::Result<Option<File>> {
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    let open = || openat2(root, path, flags | OFlags::CLOEXEC, Mode::empty(), resolve);
    // The kernel gives up on `..` during any rename on the machine.
    match (0..100).map(|_| open()).find(|opened| !matches!(opened, Err(Errno::AGAIN))).unwrap_or_else(open) {
        Err(Errno::NOENT) => Ok(None),
        opened => opened.map(|fd| Some(fd.into())).cannot(format_args!("open {path} in the container")),
    }
}
