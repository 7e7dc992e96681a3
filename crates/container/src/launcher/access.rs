//! Opens the host paths of a container, and explains why its user cannot use one.
//!
//! The users of a container have other ids on the machine. Only root could map the owners of a mount.

use std::{
    fs, io,
    os::{
        fd::OwnedFd,
        unix::{fs::MetadataExt, process::CommandExt},
    },
    path::Path,
};

use capstan_os::path_of;
use capstan_types::{TIME_ZONE_PATHS, words::HOST_PATH_WARNING};
use rustix::{
    fs::{CWD, Mode, OFlags, ResolveFlags, StatVfsMountFlags, mkdirat, openat2, statvfs},
    io::Errno,
};

use crate::{
    failure::{Context, report, with_remedy},
    tools,
};

/// The owner of a file whose real owner has no id in this namespace.
const UNMAPPED: u32 = 65_534;
/// The warning suggests no chown or setfacl for these, because that would damage the machine.
const SYSTEM_PATHS: &str = "/ /boot /dev /etc /home /proc /root /run /sys /usr /var /var/lib /var/log";

/// Opens a host path as an `O_PATH` descriptor, without following symlinks. With `create_missing`, missing directories
/// are created, and passed to `set_owner_and_mode`.
pub(super) fn open(
    path: &Path,
    create_missing: bool,
    set_owner_and_mode: &dyn Fn(&Path) -> io::Result<()>,
) -> io::Result<OwnedFd> {
    // A container may have put a symlink on the way since the node checked the path.
    let opened = openat2(CWD, path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty(), ResolveFlags::NO_SYMLINKS);
    let must_create = create_missing && matches!(opened, Err(Errno::NOENT));
    let Some((parent, name)) = path.parent().zip(path.file_name()).filter(|_| must_create) else {
        return opened.cannot(format_args!("open {} without symlinks", path.display()));
    };
    let open_existing = || open(path, false, set_owner_and_mode);
    match mkdirat(open(parent, create_missing, set_owner_and_mode)?, name, Mode::RWXU) {
        Ok(()) => set_owner_and_mode(&path_of(&open_existing()?))?,
        Err(Errno::EXIST) => {}
        Err(error) => {
            let error = format!("cannot create the host path {}: {error}", path.display());
            return Err(with_remedy(error, format_args!("on the node, run mkdir -p {}", shell_quoted(path))));
        }
    }
    open_existing()
}

/// Warns if `user` cannot use the mount `staged` of `path`. It is not an error, because the program may only read it.
pub(super) fn warn_if_inaccessible(staged: &Path, path: &Path, user: (u32, u32), read_only: bool) {
    if TIME_ZONE_PATHS.iter().any(|zone| path.starts_with(zone)) {
        return;
    }
    let (flag, verb, rights) = if read_only { ("-r", "read", "rX") } else { ("-w", "write to", "rwX") };
    let is_denied = || {
        let (uid, gid) = user;
        let status =
            tools::command("test").and_then(|mut test| test.arg(flag).arg(staged).uid(uid).gid(gid).status());
        status.is_ok_and(|status| !status.success())
    };
    let shown = shell_quoted(path);
    let has_outside_owner =
        fs::metadata(staged).is_ok_and(|metadata| [0, UNMAPPED].contains(&metadata.uid()));
    let is_system_path = SYSTEM_PATHS.split(' ').any(|system| path == Path::new(system));
    let is_mounted_read_only =
        || statvfs(staged).is_ok_and(|mount| mount.f_flag.contains(StatVfsMountFlags::RDONLY));
    if is_system_path {
        if is_denied() {
            report(format_args!(
                "{HOST_PATH_WARNING} {shown} belongs to the machine; containers cannot {verb} it"
            ));
        }
    } else if !read_only && is_mounted_read_only() {
        report(format_args!(
            "{HOST_PATH_WARNING} {shown} is read-only; next: add it to ReadWritePaths with systemctl edit capstan-guardian"
        ));
    } else if has_outside_owner && is_denied() {
        let uid = host_id("uid", user.0);
        let chown = chown_command(path, user);
        report(format_args!(
            "{HOST_PATH_WARNING} {shown} has an owner outside the container, whose user cannot {verb} it; next: on the \
             node, share it with `setfacl -R -m u:{uid}:{rights},d:u:{uid}:{rights} {shown}`, or hand it over with `{chown}`"
        ));
    }
}

/// Adds the remedy to an error in a volume whose files came from elsewhere.
pub(super) fn with_chown_remedy(error: io::Error, volume: &Path, user: (u32, u32)) -> io::Error {
    if error.kind() != io::ErrorKind::PermissionDenied {
        return error;
    }
    let error = format!("{error}; its directory exists already, with an owner outside the container");
    with_remedy(error, format_args!("on the node, run {}", chown_command(volume, user)))
}

fn chown_command(path: &Path, (uid, gid): (u32, u32)) -> String {
    format!("chown -R {}:{} {}", host_id("uid", uid), host_id("gid", gid), shell_quoted(path))
}

/// Translates an id of this namespace; see user_namespaces(7).
fn host_id(kind: &str, id: u32) -> u32 {
    let map = fs::read_to_string(format!("/proc/self/{kind}_map")).unwrap_or_default();
    let numbers: Vec<u32> = map.split_whitespace().flat_map(str::parse).collect();
    let (ranges, _) = numbers.as_chunks();
    let range = ranges.iter().find(|[inside, _, count]| (*inside..inside + count).contains(&id));
    range.map_or(id, |[inside, outside, _]| id - inside + outside)
}

fn shell_quoted(path: &Path) -> String {
    format!("'{}'", path.to_string_lossy().replace('\'', r"'\''"))
}
