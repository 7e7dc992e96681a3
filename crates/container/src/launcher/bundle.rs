//! Puts the sources of a container's mounts into the bundle: volumes, host paths, devices and files.

use std::{
    fs::{self, File, Permissions},
    io::{self, Read},
    os::unix::fs::{PermissionsExt, chown},
    path::{Path, PathBuf},
};

use capstan_os::path_of;
use capstan_types::{PathOptions, VolumeComparison};
use rustix::{
    fs::OFlags,
    mount::{UnmountFlags, mount_bind_recursive, unmount},
};

use super::{
    INIT, Plan, access,
    mounts::{BUNDLE, ROOT, open_in_root},
    packed, shared,
};
use crate::{
    enter::Identity,
    failure::{Context, report},
    network,
    request::{Bind, BindSource, FileContent, Launch},
    tools,
    userns::CONTAINER_ROOT,
    volume::{self, Seed, local_files::Offer},
};

/// A file or directory of the bundle, and its place in the container.
pub(super) struct StagedMount {
    pub(super) source: PathBuf,
    pub(super) path: String,
    pub(super) read_only: bool,
}

struct Bundle<'a> {
    launch: &'a Launch,
    staged: Vec<StagedMount>,
    /// The default owner of further files.
    owner: (u32, u32),
    /// The paths of read-only directories, and their sources.
    read_only_dirs: Vec<(&'a str, PathBuf)>,
    /// The directory for what is too large for memory.
    disk: PathBuf,
    /// The files that both the project and a program have changed. One of them stops the copy into all volumes.
    conflicts: Vec<String>,
}

/// Fills the volumes, and stages all sources. Of two with the same path, the later one counts.
pub(super) fn prepare(plan: &Plan, user: &Identity) -> io::Result<Vec<StagedMount>> {
    let launch = &packed::launch_with_packed_files(plan)?;
    let mut bundle = Bundle {
        launch,
        staged: Vec::new(),
        owner: (CONTAINER_ROOT, CONTAINER_ROOT),
        read_only_dirs: Vec::new(),
        disk: plan.changes_dir(),
        conflicts: launch.conflicts()?,
    };
    if !bundle.conflicts.is_empty() {
        report(format_args!(
            "{}, because a program has also changed {}",
            VolumeComparison::NOT_COPIED,
            bundle.conflicts.join(", ")
        ));
    }

    // The files that the runtime provides belong to root. Later ones default to the container's user.
    for (path, text) in network::files(launch) {
        bundle.write(path, text.as_bytes(), 0o644, launch.container.read_only)?;
    }
    if launch.idle || launch.container.init {
        bundle.bind(&tools::find("catatonit")?, INIT, true)?;
    }
    if launch.extras.like_docker {
        // Entrypoints test for it.
        bundle.write("/.dockerenv", io::empty(), 0o755, launch.container.read_only)?;
    }

    bundle.owner = (user.uid + CONTAINER_ROOT, user.gid + CONTAINER_ROOT);
    for path in launch.tmpfs_paths().filter(|path| launch.options(path).mount == "ro") {
        bundle.stage_read_only_dir(path).cannot(format_args!("create the directory {path}"))?;
    }
    for mount in &launch.mounts {
        bundle.mount(mount)?;
    }
    for path in launch.unmounted_paths() {
        bundle.create_dirs_in_rootfs(Path::new(path))?;
        if let Some(image_entry) = open_in_root(&File::open(ROOT)?, path, OFlags::PATH)? {
            bundle.bind(&path_of(&image_entry), path, false)?;
        }
    }
    for (path, device) in &launch.extras.devices {
        let staged = bundle.bind(Path::new(device), path, false)?;
        access::warn_if_inaccessible(&staged, Path::new(device), bundle.owner, false);
    }

    for file in launch.files.iter().filter(|file| launch.volume_of(file).is_none()) {
        let mount = launch.options(&file.path).mount;
        let read_only = if mount.is_empty() { launch.container.read_only } else { mount == "ro" };
        bundle
            .write(&file.path, file.content()?, file.mode, read_only)
            .cannot(format_args!("create {}", file.path))?;
    }
    if launch.is_of_job {
        // Secrets are readable by all users of the container. ssh rejects such a key if its own user owns the
        // file, so they get another owner.
        bundle.owner.0 = shared::GROUP + CONTAINER_ROOT;
    }
    for file in &plan.copies {
        for path in launch.secret_paths(file) {
            bundle.write(path, file.content()?, file.mode, true)?;
        }
    }
    bundle.create_mount_points();
    Ok(bundle.staged)
}

impl Launch {
    pub(super) fn options(&self, path: &str) -> PathOptions {
        self.extras.paths.get(path).cloned().unwrap_or_default()
    }

    pub(super) fn tmpfs_paths(&self) -> impl Iterator<Item = &str> {
        self.container.tmpfs.iter().filter_map(|tmpfs| tmpfs.split(':').next())
    }

    /// Returns the paths at which the container gets a secret: those that the manifest sets, or else the default path.
    fn secret_paths<'a>(&'a self, secret: &'a FileContent) -> Vec<&'a String> {
        let name = secret.path.rsplit('/').next();
        let moved = self.extras.paths.iter().filter(|(_, options)| name == Some(&options.secret));
        let paths: Vec<_> = moved.map(|(path, _)| path).collect();
        if paths.is_empty() { vec![&secret.path] } else { paths }
    }

    /// The deepest mount at or above a path, and the rest of the path.
    pub(super) fn enclosing_mount<'a>(&self, path: &'a Path) -> Option<(&str, &'a Path)> {
        let tops = self.mounts.iter().map(|mount| &*mount.path).chain(self.tmpfs_paths());
        tops.filter_map(|top| Some((top, path.strip_prefix(top).ok()?)))
            .min_by_key(|(_, rest)| rest.as_os_str().len())
    }

    /// If `file` is to be copied into a volume, returns the mount path of that volume, and the file's path relative to
    /// it.
    pub(super) fn volume_of<'a>(&self, file: &'a FileContent) -> Option<(&str, &'a Path)> {
        let (top, rest) = self.enclosing_mount(file.path.as_ref())?;
        let is_in_volume = self
            .mounts
            .iter()
            .any(|mount| mount.path == top && matches!(mount.source, BindSource::Volume(_)));
        let has_own_mount = !self.options(&file.path).mount.is_empty();
        (is_in_volume && !has_own_mount).then_some((top, rest))
    }

    /// Returns the directories to create in the mount at `top`, each as its path in the container and its path relative
    /// to `top`.
    pub(super) fn directories(&self, top: &str) -> impl Iterator<Item = (&str, &Path)> {
        let directories = self.extras.paths.iter().filter(|(_, options)| options.directory);
        directories.filter_map(move |(path, _)| {
            let (holder, rest) = self.enclosing_mount(path.as_ref())?;
            (holder == top).then_some((path.as_str(), rest))
        })
    }
}

/// Where a path of the container is in the image, without symlinks.
fn path_in_image(path: &str) -> io::Result<Option<PathBuf>> {
    let found = open_in_root(&File::open(ROOT)?, path, OFlags::PATH)?;
    found.map(|opened| fs::read_link(path_of(&opened))).transpose()
}

impl<'a> Bundle<'a> {
    /// Prepares the source of a mount according to its kind, and stages it in the bundle.
    fn mount(&mut self, mount: &Bind) -> io::Result<()> {
        let Bind { source, path, read_only } = mount;
        match source {
            BindSource::Volume(dir) => {
                self.stage_volume(dir, mount).cannot(format_args!("prepare the volume at {path}"))?;
            }
            BindSource::Host(host) => {
                let create_missing = self.launch.options(path).directory;
                let opened =
                    access::open(host, create_missing, &|new| self.set_owner_and_mode(new, path, 0o755))?;
                let staged = self.bind(&path_of(&opened), path, *read_only)?;
                access::warn_if_inaccessible(&staged, host, self.owner, *read_only);
            }
            BindSource::Shared(dir) => drop(self.bind(dir, path, *read_only)?),
            BindSource::Owned(dir) | BindSource::Workspace(dir) => {
                shared::lend_to_user(dir, self.owner)
                    .cannot(format_args!("give {path} to the container's user"))?;
                if let Some(parent) = Path::new(path).parent() {
                    self.create_dirs_in_rootfs(parent)
                        .cannot(format_args!("create the directories above {path}"))?;
                }
                self.bind(dir, path, *read_only)?;
            }
            // `prepare` writes these files from `Plan::copies`.
            BindSource::CopyOf(_) => {}
        }
        Ok(())
    }

    /// Creates a directory and its ancestors, owned by the container's user. If crun created them, they would belong to
    /// root, and the user could not write to a directory such as `~/.cache`.
    fn create_dirs_in_rootfs(&self, path: &Path) -> io::Result<()> {
        let root = File::open(ROOT)?;
        for dir in Vec::from_iter(path.ancestors()).into_iter().rev() {
            let Some((above, name)) = dir.parent().zip(dir.file_name()) else { continue };
            let Some(above) = open_in_root(&root, &above.to_string_lossy(), OFlags::PATH)? else { break };
            let new = path_of(&above).join(name);
            // It may exist. crun reports any other cause.
            if fs::create_dir(&new).is_ok() {
                let (uid, gid) = self.owner;
                chown(new, Some(uid), Some(gid))?;
            }
        }
        Ok(())
    }

    /// Seeds the volume in `dir` from the image, copies the manifest's files into it, and stages it or its subpath.
    /// If the mount is writable, also seeds the image's `VOLUME` paths inside it.
    fn stage_volume(&mut self, dir: &Path, mount: &Bind) -> io::Result<()> {
        let launch = self.launch;
        let options = self.launch.options(&mount.path);
        let subpath = Path::new(&options.subpath);
        let in_image = path_in_image(&mount.path)?;
        // A local directory belongs to the user who runs in it. Only root can use one with the owner from the image.
        let belongs_to_user = launch.extras.like_docker && options.nocopy && self.owner.0 != CONTAINER_ROOT;
        let uses_image = options.uid.is_none() && !belongs_to_user;
        let seed = Seed {
            source: in_image.as_deref().filter(|source| source.is_dir() && uses_image),
            user: self.owner_of(&options),
            read_only: mount.read_only,
            options: &options,
        };
        let mut root_options = PathOptions::default();
        root_options.nocopy = options.nocopy;
        // A read-only seed sets no owner. With a subpath, that is left to the first writer of the whole volume.
        let read_only = mount.read_only || options.nocopy;
        let root_seed = if options.subpath.is_empty() {
            seed
        } else {
            Seed { source: None, read_only, options: &root_options, ..seed }
        };

        let fill = || {
            root_seed.apply(dir, dir)?;
            if let Some(offer) = launch.offer(mount) {
                self.copy_into_volume(&offer)?;
            }
            volume::open_below(dir, subpath, 0o755)
        };
        let opened = fill().map_err(|error| access::with_chown_remedy(error, dir, self.owner))?;
        let staged = self.bind(&path_of(&opened), &mount.path, mount.read_only)?;
        if !options.subpath.is_empty() && staged.is_dir() {
            seed.apply(dir, &staged)?;
        } else if staged.is_file() && options.uid.is_some() {
            let (uid, gid) = seed.user;
            chown(&staged, Some(uid), Some(gid))?;
        }
        access::warn_if_inaccessible(&staged, dir, self.owner, mount.read_only);
        if mount.read_only {
            return Ok(());
        }
        for path in launch.extras.image_volumes.iter().flatten() {
            if *path != mount.path
                && let Some((holder, rest)) = launch.enclosing_mount(path.as_ref())
                && holder == mount.path
            {
                self.seed_image_volume(dir, &subpath.join(rest), path)?;
            }
        }
        Ok(())
    }

    /// Gives the image's files to a `VOLUME` that lies inside another volume. Docker would mount a further volume there,
    /// which would hide the data of earlier deployments.
    fn seed_image_volume(&mut self, dir: &Path, subpath: &Path, path: &str) -> io::Result<()> {
        let Some(source) = path_in_image(path)?.filter(|source| source.is_dir()) else { return Ok(()) };
        // A program may have put a symlink or a file there.
        let opened = volume::open_below(dir, subpath, 0o755).ok().filter(|opened| path_of(opened).is_dir());
        let Some(opened) = opened else { return Ok(()) };
        let mut options = PathOptions::default();
        options.subpath = subpath.to_string_lossy().into_owned();
        let seed = Seed { source: Some(&source), user: self.owner, read_only: false, options: &options };
        // `cp` needs a path that no other container can redirect. The container itself does not get this mount.
        let staged = self.bind(&path_of(&opened), path, false)?;
        self.staged.pop();
        seed.apply(dir, &staged)?;
        unmount(&staged, UnmountFlags::DETACH)?;
        fs::remove_dir(staged)
    }

    /// Copies the manifest's files and directories into a volume. With `like_docker`, a conflict in any volume skips
    /// the copy, and files that a program has written are kept.
    fn copy_into_volume(&self, offer: &Offer) -> io::Result<()> {
        if !self.launch.extras.like_docker || offer.files.is_empty() {
            if self.conflicts.is_empty() {
                for (path, mode) in &offer.directories {
                    volume::open_below(&offer.volume, path, *mode)?;
                }
            }
            return volume::copy_files(&offer.volume, &offer.files);
        }
        // A new mount of a single file cannot start without it.
        let is_new = offer.volume.join(&offer.subpath).symlink_metadata().is_err();
        if !self.conflicts.is_empty() && !is_new {
            return Ok(());
        }
        let is_complete = offer.open()?.copy()?;
        if !is_complete {
            report(format_args!(
                "{} to {}, because a program has written there",
                VolumeComparison::NOT_COPIED,
                offer.path
            ));
        }
        Ok(())
    }

    /// Stages a read-only directory. [`Self::write`] adds its files.
    fn stage_read_only_dir(&mut self, top: &'a str) -> io::Result<()> {
        let source = self.create(top, true, true)?;
        for (path, rest) in [(top, Path::new(""))].into_iter().chain(self.launch.directories(top)) {
            fs::create_dir_all(source.join(rest))?;
            self.set_owner_and_mode(&source.join(rest), path, 0o755)?;
        }
        self.read_only_dirs.push((top, source));
        Ok(())
    }

    /// If `path` lies in a staged read-only directory, returns the source of that directory, and `path` relative to it.
    fn locate_in_read_only_dir(&self, path: &str) -> Option<(&Path, PathBuf)> {
        let path = Path::new(path);
        let (top, rest) = self.launch.enclosing_mount(path.parent()?)?;
        let (_, source) = self.read_only_dirs.iter().find(|(tree, _)| *tree == top)?;
        Some((source, rest.join(path.file_name()?)))
    }

    /// Creates the mount points of nested mounts, which crun cannot do in a read-only mount.
    /// Errors are ignored, because crun then fails too, and reports the path.
    fn create_mount_points(&self) {
        let staged = self.staged.iter().map(|staged| (&*staged.path, staged.source.is_dir()));
        for (path, is_dir) in staged.chain(self.launch.tmpfs_paths().map(|path| (path, true))) {
            let Some((top, _)) =
                Path::new(path).parent().and_then(|parent| self.launch.enclosing_mount(parent))
            else {
                continue;
            };
            let is_host = self
                .launch
                .mounts
                .iter()
                .any(|mount| mount.path == top && matches!(mount.source, BindSource::Host(_)));
            if !is_host
                && let Some(outer) = self.staged.iter().find(|outer| outer.path == top)
                && let Ok(rest) = Path::new(path).strip_prefix(top)
            {
                let _ = volume::create_mount_point(&outer.source, rest, is_dir);
            }
        }
    }

    /// Registers a mount at `path` in the container. Returns its source in the bundle, which the caller has to create.
    fn add_staged_mount(&mut self, path: &str, read_only: bool) -> PathBuf {
        let source = Path::new(BUNDLE).join(format!("m{}", self.staged.len()));
        self.staged.push(StagedMount { source: source.clone(), path: path.to_owned(), read_only });
        source
    }

    /// As [`Self::add_staged_mount`], but content that comes from an image is stored on disk, because it may be too
    /// large for memory.
    fn create(&mut self, path: &str, read_only: bool, is_dir: bool) -> io::Result<PathBuf> {
        if self.launch.options(path).image.is_empty() {
            return Ok(self.add_staged_mount(path, read_only));
        }
        let source = self.disk.join(format!("m{}", self.staged.len()));
        if is_dir { fs::create_dir(&source) } else { fs::write(&source, "") }?;
        self.bind(&source, path, read_only)
    }

    /// Writes a file that appears at `path` in the container: into the read-only directory that encloses it, or else
    /// as a mount of its own.
    fn write(&mut self, path: &str, mut content: impl Read, mode: u32, read_only: bool) -> io::Result<()> {
        let options = self.launch.options(path);
        let may_be_in_read_only_dir = options.mount != "rw" && options.image.is_empty();
        let file = match self.locate_in_read_only_dir(path) {
            Some((tree, rest)) if may_be_in_read_only_dir => {
                volume::create_mount_point(tree, &rest, false)?;
                tree.join(rest)
            }
            _ => self.create(path, read_only, false)?,
        };
        io::copy(&mut content, &mut File::create(&file)?)?;
        self.set_owner_and_mode(&file, path, mode)
    }

    fn owner_of(&self, options: &PathOptions) -> (u32, u32) {
        let id = |id: Option<u16>, default| id.map_or(default, |id| u32::from(id) + CONTAINER_ROOT);
        let (default_uid, default_gid) = self.owner;
        (id(options.uid, default_uid), id(options.gid, default_gid))
    }

    /// Gives a new file the owner and the mode of its path in the container.
    fn set_owner_and_mode(&self, file: &Path, path: &str, default_mode: u32) -> io::Result<()> {
        let options = self.launch.options(path);
        let (uid, gid) = self.owner_of(&options);
        chown(file, Some(uid), Some(gid))?;
        fs::set_permissions(file, Permissions::from_mode(options.permissions().unwrap_or(default_mode)))
    }

    fn bind(&mut self, source: &Path, path: &str, read_only: bool) -> io::Result<PathBuf> {
        let at = self.add_staged_mount(path, read_only);
        if source.is_dir() { fs::create_dir(&at) } else { fs::write(&at, "") }?;
        mount_bind_recursive(source, &at).cannot(format_args!("mount {} at {path}", source.display()))?;
        Ok(at)
    }
}
