//! Decides how a backup takes each volume, and in which order.

use std::{collections::BTreeSet, path::Path, time::Duration};

use capstan_types::{
    Image,
    cluster::{BackupCommand, BackupFailure, BackupMethod, BackupPolicy},
    words,
};
use serde::{Deserialize, Serialize};

use super::{BackupRefusal, repository::check_interval};
use crate::{
    machine::{encoding, state::State},
    processes::{
        lrp::{
            desired::DesiredRecord,
            guid::ProcessGuid,
            sandbox::{Mount, MountOrigin, Sandbox},
        },
        volumes::VolumeName,
    },
};

pub const PAUSE_DEFAULT: Duration = Duration::from_secs(2);
pub const PAUSE_MAX: Duration = Duration::from_secs(60);
/// Without reflinks, a larger volume gets no pause unasked: its copy might not fit into [`PAUSE_DEFAULT`].
pub const SMALL_VOLUME_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// A policy with its command, in encoded bytes.
pub const POLICY_BYTES_MAX: usize = 8 * 1024;

/// The last part of the names of the official PostgreSQL image, and of those that only add extensions to it.
const POSTGRES_IMAGES: [&str; 3] = ["postgres", "postgis", "pgvector"];
/// The default `PGDATA` of those images is at or below one of these.
const POSTGRES_MOUNTS: [&str; 2] = ["/var/lib/postgresql", "/var/lib/postgresql/data"];
/// `pg_basebackup` adds the WAL at its end, so a temporary slot keeps that until then. Its archive lacks the entry of
/// the directory itself, which has the owner and the mode.
const PG_BASEBACKUP: &str = r#"
PGUSER=${POSTGRES_USER:-$(cat "${POSTGRES_USER_FILE:-/dev/null}")}
PGPASSWORD=${POSTGRES_PASSWORD:-$(cat "${POSTGRES_PASSWORD_FILE:-/dev/null}")}
export PGUSER="${PGUSER:-postgres}" PGPASSWORD PGHOST=/var/run/postgresql
PGPORT=$(sed -n 4p "$PGDATA/postmaster.pid") && export PGPORT
tar -C "$PGDATA" --no-recursion -cf - . | head -c 512
exec psql --no-psqlrc --no-password --quiet --output=/dev/null --set=ON_ERROR_STOP=1 --dbname=postgres \
  --command="SELECT pg_create_physical_replication_slot('capstan_' || pg_backend_pid(), true, true)" \
  --command='\! pg_basebackup --no-password --pgdata=- --format=tar --wal-method=fetch --checkpoint=fast || kill $PPID'
"#;

/// Prints `PGDATA`, and on a second line a file beside that in the mount `$0`, which `pg_basebackup` would omit. The mount
/// may be the home of the user, so hidden files such as a history do not count.
pub const POSTGRES_PROBE: &str = r#"
printf '%.2048s\n' "${PGDATA:?}"
find "$0" -xdev \( -path "${PGDATA%/}" -o -name '.*' -o -name lost+found \) -prune -o -type f -print | head -n 1 | cut -b -2000
"#;

/// What the node of a volume says about its directory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeFacts {
    pub has_reflinks: bool,
    /// Whether it has at most [`SMALL_VOLUME_BYTES_MAX`].
    pub is_small: bool,
    /// Whether it is a mount point or a symlink, which no restore can replace.
    pub is_mount_point: bool,
    /// The free space beside the volumes, above the reserve.
    pub room_bytes: u64,
}

/// The way in which a backup takes a volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Method {
    /// With the longest pause.
    Pause(Duration),
    Command(BackupCommand),
    /// `pg_basebackup` in an instance of this LRP.
    Postgres(ProcessGuid),
    Live,
    Off,
}

/// Why a volume has no method while something writes to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unsafe {
    TooLarge,
    PausesForbidden,
    Overrun,
}

/// Returns the method that the policy of a volume sets. Without one, a PostgreSQL volume gets `pg_basebackup`. Returns
/// `None` for any other volume, whose method depends on its [`VolumeFacts`].
pub fn configured_method(state: &State, name: &VolumeName) -> Option<Result<Method, Unsafe>> {
    let policy = state.backups.policy(name.as_str()).cloned().unwrap_or_default();
    Some(match (policy.method, policy.command.clone()) {
        (_, Some(command)) => Ok(Method::Command(command)),
        (Some(BackupMethod::Live), _) => Ok(Method::Live),
        (Some(BackupMethod::Pause), _) => pause(state, name),
        (Some(_), _) => Ok(Method::Off),
        (None, _) => Ok(Method::Postgres(postgres_of(state, name)?)),
    })
}

/// Chooses the method of a volume that has no [`configured_method`]. It gets a pause if its policy sets the length of
/// one, or if it is quick to copy and pauses are allowed.
pub fn method_from_facts(
    state: &State,
    name: &VolumeName,
    facts: VolumeFacts,
    allows_pauses: bool,
) -> Result<Method, Unsafe> {
    let has_own_limit = state.backups.policy(name.as_str()).is_some_and(|policy| policy.pause_ms.is_some());
    let is_quick_to_copy = facts.has_reflinks || facts.is_small;
    if has_own_limit {
        return pause(state, name);
    }
    if !is_quick_to_copy {
        return Err(Unsafe::TooLarge);
    }
    if !allows_pauses {
        return Err(Unsafe::PausesForbidden);
    }
    pause(state, name)
}

fn pause(state: &State, name: &VolumeName) -> Result<Method, Unsafe> {
    if state.backups.has_overrun(name.as_str()) {
        mutant!("pauses-continue-after-an-overrun", return Ok(Method::Pause(PAUSE_DEFAULT)));
        return Err(Unsafe::Overrun);
    }
    let limit = state.backups.policy(name.as_str()).and_then(|policy| policy.pause_ms);
    Ok(Method::Pause(limit.map_or(PAUSE_DEFAULT, Duration::from_millis)))
}

/// The PostgreSQL server whose data directory is in a volume, if no other LRP writes there.
fn postgres_of(state: &State, name: &VolumeName) -> Option<ProcessGuid> {
    let writers = Vec::from_iter(writers(state, name));
    // Stopped writers count only if none is running.
    let running = Vec::from_iter(writers.iter().copied().filter(|lrp| lrp.instances() > 0));
    let candidates = if running.is_empty() { writers } else { running };
    let [lrp] = candidates[..] else { return None };

    let Some(Ok(image)) = Image::from_rootfs(&lrp.definition.rootfs) else { return None };
    let is_postgres = image.repository.rsplit('/').next().is_some_and(|last| POSTGRES_IMAGES.contains(&last));

    let sandbox = &lrp.definition.sandbox;
    let volume_has_pgdata = match lrp.definition.env.iter().rfind(|variable| &*variable.name == "PGDATA") {
        Some(variable) => directory_in(sandbox, name, &variable.value).is_some(),
        None => {
            let is_at_default_path =
                |mount: &&Mount| POSTGRES_MOUNTS.contains(&mount.path.trim_end_matches('/'));
            let deepest =
                sandbox.volumes.iter().filter(is_at_default_path).max_by_key(|mount| mount.path.len());
            deepest.is_some_and(|mount| mount.source == MountOrigin::Volume(name.clone()))
        }
    };
    (is_postgres && volume_has_pgdata).then(|| lrp.guid.clone())
}

/// The command for a PostgreSQL server with this data directory.
pub fn pg_basebackup(guid: &ProcessGuid, data_directory: &str) -> BackupCommand {
    let mut command = BackupCommand::default();
    command.process_guid = guid.to_string();
    data_directory.clone_into(&mut command.path);
    command.command = ["sh", "-c", PG_BASEBACKUP].map(str::to_owned).into();
    command
}

/// The LRPs that mount a volume for writing.
pub fn writers<'a>(state: &'a State, name: &'a VolumeName) -> impl Iterator<Item = &'a DesiredRecord> {
    let guids = BTreeSet::from_iter(state.lrps.mounting(name));
    let lrps = guids.into_iter().filter_map(|guid| state.lrps.desired(guid.as_str()));
    lrps.map(|lrp| &**lrp)
        .filter(move |lrp| writable_volumes(&lrp.definition.sandbox).any(|volume| volume == name))
}

/// The volumes that work mounts for writing.
pub fn writable_volumes(sandbox: &Sandbox) -> impl Iterator<Item = &VolumeName> {
    sandbox.volumes.iter().filter(|mount| !mount.read_only).filter_map(|mount| match &mount.source {
        MountOrigin::Volume(name) => Some(name),
        MountOrigin::Host(_) => None,
    })
}

/// The highest path at which work mounts a volume.
pub fn mount_path<'a>(sandbox: &'a Sandbox, name: &VolumeName) -> Option<&'a str> {
    let mounts = sandbox.volumes.iter().filter(|mount| mount.source == MountOrigin::Volume(name.clone()));
    mounts.map(|mount| mount.path.trim_end_matches('/')).min_by_key(|path| path.len())
}

/// Translates a path in the sandbox into a directory relative to the root of the volume `name`. Returns `None` if the
/// innermost mount that contains the path is not that volume, or if the result has `..`.
pub fn directory_in(sandbox: &Sandbox, name: &VolumeName, path: &str) -> Option<String> {
    let path = Path::new(path);
    let enclosing_mounts = sandbox.volumes.iter().filter(|mount| path.starts_with(&*mount.path));
    let mount = enclosing_mounts.max_by_key(|mount| mount.path.len())?;
    let options = sandbox.extras.as_ref().and_then(|extras| extras.paths.get(&*mount.path));
    let subpath = Path::new(options.map_or("", |options| &options.subpath));
    let components =
        subpath.iter().chain(path.strip_prefix(&*mount.path).ok()?).map(|component| component.to_str());
    let components: Vec<&str> = components.collect::<Option<_>>()?;
    let is_inside = mount.source == MountOrigin::Volume(name.clone()) && !components.contains(&"..");
    is_inside.then(|| components.join("/"))
}

/// Puts the volumes into the groups that a backup takes together, in their order.
///
/// The paused volumes of a service share one pause. Each group comes after those that the services earlier in
/// `start_order` write to, and `live` volumes come last. So each file that a database names is in the backup.
pub fn groups(
    state: &State,
    volumes: Vec<(VolumeName, Method)>,
    start_order: &[String],
) -> Vec<Vec<(VolumeName, Method)>> {
    let guids = |name: &VolumeName| Vec::from_iter(writers(state, name).map(|lrp| lrp.guid.to_string()));
    let mut groups: Vec<Vec<(VolumeName, Method)>> = Vec::new();
    for (name, method) in volumes {
        let own_writers = guids(&name);
        let shares_pause = |(other, other_method): &(VolumeName, Method)| {
            mutant!("volumes-of-a-service-paused-apart", return false);
            let are_paused = matches!((&method, other_method), (Method::Pause(_), Method::Pause(_)));
            are_paused && guids(other).iter().any(|guid| own_writers.contains(guid))
        };
        // Merge all groups that share a pause with this volume into its group.
        let mut group =
            Vec::from_iter(groups.extract_if(.., |group| group.iter().any(shares_pause)).flatten());
        group.push((name, method));
        groups.push(group);
    }

    groups.sort_by_cached_key(|group| {
        let is_live = group.iter().any(|(_, method)| *method == Method::Live);
        let writers = group.iter().flat_map(|(name, _)| guids(name));
        let first_start =
            writers.filter_map(|guid| start_order.iter().position(|other| *other == guid)).min();
        let (_, first_method) = &group[0];
        let is_paused = matches!(first_method, Method::Pause(_));
        (is_live, first_start.unwrap_or(usize::MAX), is_paused)
    });
    groups
}

/// Checks that the interval, the command and the pause of a policy are valid, and fit its method.
pub fn check_policy(policy: &BackupPolicy) -> Result<(), BackupRefusal> {
    policy.every_seconds.map_or(Ok(()), check_interval)?;
    let is_complete = |backup: &BackupCommand| {
        let mut strings = backup.command.iter().chain(&backup.user).chain([&backup.path]);
        backup.process_guid.parse::<ProcessGuid>().is_ok()
            && !backup.path.is_empty()
            && backup.command.first().is_some_and(|program| !program.is_empty())
            && !strings.any(|string| string.contains('\0'))
    };
    let may_pause = matches!(policy.method, None | Some(BackupMethod::Pause));
    let needs_command = policy.method == Some(BackupMethod::Command);
    let pause_limit = policy.pause_ms.map(Duration::from_millis);

    let reason = match (&policy.command, pause_limit) {
        (command, _) if command.is_some() != needs_command => {
            "the method command needs a command, and no other method takes one"
        }
        (Some(command), _) if !is_complete(command) => "the command needs a service, a path and a program",
        (_, Some(_)) if !may_pause => "only the method pause takes the length of a pause",
        (_, Some(pause)) if pause.is_zero() || pause > PAUSE_MAX => "a pause may last from 1 ms to 60 s",
        _ if encoding::encode(policy).len() > POLICY_BYTES_MAX => {
            "the command is longer than 8 KiB: put it into a script"
        }
        _ => return Ok(()),
    };
    Err(BackupRefusal::invalid(reason))
}

impl Method {
    pub fn kind(&self) -> BackupMethod {
        match self {
            Self::Pause(_) => BackupMethod::Pause,
            Self::Command(_) | Self::Postgres(_) => BackupMethod::Command,
            Self::Live => BackupMethod::Live,
            Self::Off => BackupMethod::Off,
        }
    }

    /// Describes the method in a few words, which listings show beside its kind.
    pub fn detail(&self) -> String {
        match self {
            Self::Pause(limit) => format!("freezes its writers for at most {}", words::duration(*limit)),
            Self::Command(command) => format!("in {}", command.process_guid),
            Self::Postgres(guid) => format!("pg_basebackup in {guid}"),
            Self::Live => "reads the files while they change".to_owned(),
            Self::Off => "has no backup".to_owned(),
        }
    }
}

impl Unsafe {
    pub fn reason(self) -> &'static str {
        match self {
            Self::TooLarge => "it is too large for a pause, and its file system has no reflinks",
            Self::PausesForbidden => "it needs a pause, and pauses are not allowed",
            Self::Overrun => "its last pause was too short for the copy, so there are no further pauses",
        }
    }

    pub fn to_failure(self, name: &VolumeName) -> BackupFailure {
        let first = match self {
            Self::PausesForbidden => "capstan backup enable --allow-pauses; or choose",
            Self::TooLarge | Self::Overrun => "choose",
        };
        BackupFailure::new(
            format!("the volume {name} has no safe method: {}", self.reason()),
            format!(
                "{first} live for uploads, a command or a longer pause for a database, or off for a cache, \
                 with x-capstan.backup of the volume or with capstan backup set {name}"
            ),
        )
    }
}
