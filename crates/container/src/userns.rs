//! User namespaces over the subordinate ids of this user; see user_namespaces(7) and subuid(5).
//!
//! All images and containers of a cell share one range of ids. The user itself is not in that range, so no
//! container can read its files.

use std::{
    fs,
    io::{self, Write},
    process::{self, Child, Stdio},
    sync::atomic::{AtomicBool, Ordering},
};

use nix::{
    sched::{CloneFlags, unshare},
    sys::prctl,
    unistd::{Uid, User, getegid, geteuid},
};

use crate::{
    failure::{Context, with_remedy},
    tools,
};

/// The number of user ids, and of group ids, in a container.
pub(crate) const IDS: u32 = 65_536;
/// The id of a container's root in the namespace of its launcher.
pub(crate) const CONTAINER_ROOT: u32 = 1;
/// The range of root if it has no entry. Neither useradd nor systemd assigns these ids.
const DEFAULT_START: u32 = 1_900_000_000;

/// Moves this process into a namespace in which files have the owners that containers see. The process has
/// the id [`IDS`] there, and all capabilities until it executes a program. It must have only one thread.
pub(crate) fn enter_image_namespace() -> io::Result<()> {
    enter(IDS, 0)
}

/// Moves this process into a user namespace in which it is root, and the ids of containers begin at 1. It can then read
/// the files of all containers. It must have only one thread. Later calls do nothing.
pub fn enter_launcher_namespace() -> io::Result<()> {
    static IS_INSIDE: AtomicBool = AtomicBool::new(false);
    if !IS_INSIDE.load(Ordering::Relaxed) {
        enter(0, CONTAINER_ROOT)?;
        IS_INSIDE.store(true, Ordering::Relaxed);
    }
    Ok(())
}

/// Moves this process into a new user namespace, in which it has the id `own_id`, and the subordinate ids of its user
/// begin at `first_id`.
fn enter(own_id: u32, first_id: u32) -> io::Result<()> {
    let mut writers = Vec::new();
    for (kind, id) in [("uid", geteuid().as_raw()), ("gid", getegid().as_raw())] {
        // Each line of a map is the id inside, the id outside, and the number of ids.
        let map = [[own_id, id, 1], [first_id, range_start(kind, geteuid())?, IDS]];
        writers.push(spawn_id_map_writer(kind, map)?);
    }
    unshare(CloneFlags::CLONE_NEWUSER).cannot("create a user namespace").map_err(|error| {
        let remedy = "install capstan-containers and restart capstan-guardian, or allow user namespaces: see the \
                      sysctl user.max_user_namespaces, AppArmor, and RestrictNamespaces in the guardian's unit";
        with_remedy(error, remedy)
    })?;

    // Each writer waits for this line before it writes its map.
    for writer in &mut writers {
        writer.stdin.take().expect("it is piped").write_all(b"\n")?;
    }
    let written = writers.into_iter().try_for_each(|writer| tools::finish(Ok(writer), "map the id range"));
    // `no_new_privs` disables setuid programs, such as newuidmap.
    written.map_err(|error| match prctl::get_no_new_privs() {
        Ok(true) => {
            with_remedy(error, "install capstan-containers, and run systemctl restart capstan-guardian")
        }
        _ => with_remedy(error, "check that newuidmap and newgidmap are setuid root"),
    })
}

/// Starts a shell that writes the `uid` or `gid` map of this process once it gets a line on its standard input. The
/// kernel requires that a process outside the new namespace writes the map.
fn spawn_id_map_writer(kind: &str, map: [[u32; 3]; 2]) -> io::Result<Child> {
    let mut shell = tools::command("sh")?;
    if geteuid().is_root() {
        let file = format!("/proc/{}/{kind}_map", process::id());
        shell.args(["-c", r#"read -r _ && printf '%s %s %s\n' "$@" >"$0""#, &file]);
    } else {
        let program = tools::find(&format!("new{kind}map"))?;
        shell.args(["-c", r#"read -r _ && exec "$0" "$@""#]).arg(program).arg(process::id().to_string());
    }
    shell.args(map.as_flattened().iter().map(u32::to_string)).stdin(Stdio::piped()).spawn().cannot("run sh")
}

/// Whether a user has the subordinate ids that containers need.
pub fn has_id_range(uid: Uid) -> bool {
    range_start("uid", uid).is_ok()
}

/// Returns the first subordinate id of a user, from `/etc/subuid` or `/etc/subgid`. `kind` is `uid` or `gid`.
pub(crate) fn range_start(kind: &str, uid: Uid) -> io::Result<u32> {
    let file = format!("/etc/sub{kind}");
    let name = User::from_uid(uid)?.map_or_else(|| uid.to_string(), |user| user.name);
    let entries = match fs::read_to_string(&file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        read => read.cannot(format_args!("read {file}"))?,
    };
    match find_range(&entries, [&name, &uid.to_string()]) {
        Some(start) => Ok(start),
        None if uid.is_root() => Ok(DEFAULT_START),
        None => {
            let suggested_range = format!("{DEFAULT_START}-{}", DEFAULT_START + IDS - 1);
            Err(with_remedy(
                format_args!("the user {name} has no range of {IDS} ids in {file}"),
                format_args!("usermod --add-sub{kind}s {suggested_range} {name}"),
            ))
        }
    }
}

/// Returns the start of the user's first range with at least [`IDS`] ids. `entries` has the format of `/etc/subuid`,
/// and `names` has the user's name and uid.
fn find_range(entries: &str, names: [&str; 2]) -> Option<u32> {
    entries.lines().find_map(|line| match line.trim().split(':').collect::<Vec<_>>()[..] {
        [name, start, count] if names.contains(&name) && count.parse::<u32>().ok()? >= IDS => {
            start.parse().ok()
        }
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_range_that_is_large_enough_counts() {
        let entries =
            "# note\nother:100000:65536\nwork:200000:1000\nwork:x:65536\n990:300000:65536\nwork:4:65536";
        assert_eq!(find_range(entries, ["work", "990"]), Some(300_000));
        assert_eq!(find_range(entries, ["wor", "99"]), None);
    }
}
