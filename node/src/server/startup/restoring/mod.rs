//! Bootstraps a new cluster with the content of a backup, before the first start of its node.
//!
//! `files` chooses the backup, and reads the changes after it. `repository` fetches a backup with restic.

mod files;
mod repository;

use std::{
    fs::{self, File},
    io::{self, Read, Seek, Write},
    iter,
    os::unix::fs::OpenOptionsExt,
    path::Path,
    sync::Arc,
};

use capstan_api::ports::Repositories;
use capstan_backup::{BackupReader, verify};
use capstan_client::input::search::quoted;
use capstan_model::{secrets::Key, time::Timestamp};
use capstan_raft_store::{
    engine::{Disk, RocksDisk},
    ports::Clock,
    restore::{LaterEntries, Restore, RestoreError, RestoredCluster, restore},
};
use tokio::task::spawn_blocking;
use tracing::{info, warn};

use self::files::Files;
pub use self::files::FilesError;
pub(crate) use self::repository::FetchError;
use super::joining::Member;
use crate::{
    config::{Config, RestoreSource, directory::ISOLATION_WANTED},
    net::{keyring::KeyFile, tls::NodeKey},
    os::{clock::SystemClock, entropy::SystemEntropy, restic::Restic},
    server::{ADMIN_TOKEN_WANTED, error::ServerError},
};

/// Restores a backup as a new cluster on `disk`, with this node as its only member, and prints the next steps. After a
/// crash, another call starts from the beginning.
///
/// # Errors
/// The backup cannot be used, or the data directory cannot.
pub(crate) async fn begin(
    config: &Config,
    restoration: &RestoreSource,
    key: &NodeKey,
    disk: RocksDisk,
) -> Result<Member, ServerError> {
    let host = config.host.clone().expect("checked: only a node that joins may have no host");
    let access = restoration.is_repository().then(|| repository::access_of(restoration)).transpose()?;
    let first_member = Restore {
        key: key.hash(),
        address: config.peer_address(&host).into(),
        is_held: true,
        now: SystemClock.wall(),
        repository: access.clone(),
    };

    let mut fetched_backup = None;
    if let Some(access) = access {
        let restic = Restic::new(&config.data, &config.name());
        fetched_backup = Some(repository::fetch(restoration, restic.open(access), &config.data).await?);
        // The old tokens may have been lost with the machines.
        for marker in [ADMIN_TOKEN_WANTED, ISOLATION_WANTED] {
            File::create(config.data.join(marker)).map_err(ServerError::data(&config.data))?;
        }
    }

    let source = restoration.clone();
    let data = config.data.clone();
    let restore_task = spawn_blocking(move || {
        run(&source, fetched_backup, &data, first_member, &(Arc::new(disk) as Arc<dyn Disk>))
    });
    let result =
        restore_task.await.map_err(io::Error::other).map_err(ServerError::system("restore the backup"))?;
    let (restored, keys) = result?;

    // Standard output may be closed; the node starts all the same.
    let _ = writeln!(io::stdout(), "{}", greeting(&restored, restoration, &config.data));
    let secrets_without_key = restored.secrets.count_without(&keys);
    if secrets_without_key > 0 {
        let _ = writeln!(
            io::stdout(),
            "! the backup has no key for {secrets_without_key} of the secrets: put them again before the release\n\
             next: list them: capstan secret ls\n\
             next: set each one: capstan secret put NAME\n\
             next: retire the lost key: capstan secret rotate"
        );
    }
    Ok(Member { node: restored.node, host })
}

/// Restores the `fetched` backup, or else the one that `restoration` names. Also returns the keys of secrets that the
/// node has now.
fn run(
    restoration: &RestoreSource,
    fetched: Option<File>,
    data: &Path,
    first_member: Restore,
    disk: &Arc<dyn Disk>,
) -> Result<(RestoredCluster, Vec<Key>), ServerError> {
    let Files { backup, logs } = match fetched {
        Some(_) => Files { backup: "the backup in the repository".into(), logs: Vec::new() },
        None => Files::choose(&restoration.from, restoration.until)?,
    };
    info!(backup = %backup.display(), logs = logs.len(), "restoring");

    // The backup is read twice, so a pipe is first copied to a file.
    let file = if let Some(file) = fetched {
        Ok(file)
    } else if restoration.is_stdin() {
        spool(io::stdin(), data)
    } else {
        File::open(&backup).and_then(|file| if backup.is_file() { Ok(file) } else { spool(file, data) })
    };
    let unusable = |error| failed(&backup, RestoreError::Backup(error));
    let mut file = file.map_err(|error| unusable(error.into()))?;
    // The keys come first, because a node that crashes after the restore does not repeat it.
    let keys = KeyFile::of(data).add(BackupReader::new(&file).map_err(unusable)?.keys());
    let keys = keys.map_err(ServerError::data(data))?;
    file.rewind().map_err(|error| unusable(error.into()))?;

    // This becomes true if the restore reads past the last entry.
    let mut logs_ended = false;
    let mut entries = files::entries(logs).chain(iter::from_fn(|| {
        logs_ended = true;
        None
    }));
    let no_time_limit = Timestamp(u64::MAX);
    let later = LaterEntries { until: restoration.until.unwrap_or(no_time_limit), entries: &mut entries };
    let restored = restore(disk, file, first_member, Some(later), &SystemEntropy);
    let restored = restored.map_err(|error| failed(&backup, error))?;
    drop(entries);

    if let Some(until) = restoration.until
        && logs_ended
        && restored.time < until
    {
        let end = files::format_time(restored.time);
        let until = files::format_time(until);
        warn!("the logs end at {end}, before --until {until}: any changes between these times are missing");
    }
    Ok((restored, keys))
}

/// Verifies the backup file that [`begin`] would restore, and writes nothing. A pipe is not read. For a repository,
/// only the access settings are checked.
pub(crate) fn check(restoration: &RestoreSource) -> Result<(), ServerError> {
    if restoration.is_repository() {
        return Ok(repository::access_of(restoration).map(drop)?);
    }
    let Files { backup, .. } = Files::choose(&restoration.from, restoration.until)?;
    if restoration.is_stdin() || !backup.is_file() {
        return Ok(());
    }
    let verified = File::open(&backup).map_err(Into::into).and_then(verify);
    verified.map(drop).map_err(|error| failed(&backup, RestoreError::Backup(error)))
}

fn failed(backup: &Path, source: RestoreError) -> ServerError {
    ServerError::Restore { backup: backup.to_owned(), source: Box::new(source) }
}

/// Copies a pipe into a file without a name, because a restore reads the backup twice.
fn spool(mut pipe: impl Read, data: &Path) -> io::Result<File> {
    let mut file = nameless_file(data)?;
    io::copy(&mut pipe, &mut file)?;
    file.rewind()?;
    Ok(file)
}

/// Creates a temporary file in the data directory and unlinks it, so that it disappears when it is closed.
fn nameless_file(data: &Path) -> io::Result<File> {
    let path = data.join("restore.part");
    let file = File::options().read(true).write(true).create(true).truncate(true).mode(0o600).open(&path)?;
    fs::remove_file(&path)?;
    Ok(file)
}

/// The text for the operator, who may have lost the admin token together with the old machines.
fn greeting(restored: &RestoredCluster, source: &RestoreSource, data: &Path) -> String {
    let RestoredCluster { cluster, node, time, .. } = restored;
    if source.is_repository() {
        return format!(
            "restored the state of {} as the new cluster {}, with this machine as node {node}\n\
             next: start this node without --restore: systemctl enable --now capstan\n\
             next: let the cluster work, and bring back its stacks and volumes: capstan cluster release --restore",
            files::format_time(*time),
            cluster.short(),
        );
    }
    format!(
        "restored the state of {} as the new cluster {}, with this machine as node {node}\n\
         Nothing runs yet, because jobs that ended after that time would run again.\n\
         next: if you have no admin token of the old cluster, run: touch {}\n\
         next: start this node without --restore from now on\n\
         next: look for requests that must not run again: capstan request ls --state pending,suspended\n\
         next: let other machines join: capstan node invite\n\
         next: let the cluster work: capstan cluster release",
        files::format_time(*time),
        cluster.short(),
        quoted(&data.join(ADMIN_TOKEN_WANTED).to_string_lossy()),
    )
}

#[cfg(test)]
mod tests {
    use capstan_model::ids::{ClusterId, NodeId};

    use super::*;

    #[test]
    fn the_operator_learns_what_to_do_next() {
        let restored = RestoredCluster {
            cluster: ClusterId(0x4c53_2f13 << 96),
            node: NodeId(4),
            time: Timestamp(1_797_595_500_000_000_000),
            secrets: Default::default(),
        };
        let source = RestoreSource { from: "/srv/backup".into(), until: None, backup: None };
        let text = greeting(&restored, &source, Path::new("/d"));
        let first = "restored the state of 2026-12-18T12:05:00Z as the new cluster 4c532f13, \
                     with this machine as node 4\n";
        assert!(text.starts_with(first), "{text}");
        assert!(text.contains("run: touch /d/admin-token.wanted\nnext: start this node"), "{text}");
        assert!(text.ends_with("next: let the cluster work: capstan cluster release"), "{text}");
    }
}
