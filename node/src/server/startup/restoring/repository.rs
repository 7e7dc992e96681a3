//! Fetches the state of a cluster from its repository of backups.

use std::{
    collections::BTreeMap,
    env,
    fs::File,
    io::{self, Seek, Write},
    path::Path,
    sync::Arc,
};

use capstan_api::ports::{Repository, RepositoryError};
use capstan_backup::index::{INDEX_BYTES_MAX, INDEX_FILE, Index, IndexError, IndexedPart, Listing, TAG};
use capstan_model::{
    backups::{
        BackupRefusal, RepositoryAccess,
        catalog::{BackupRecord, PartKind},
    },
    ids,
};
use capstan_types::cluster::BackupSubject;
use futures::TryStreamExt;
use ring::digest::{Context, SHA256};

use super::files::format_time;
use crate::config::RestoreSource;

const OLDER_BACKUP: &str = "choose an earlier backup with --until TIME";

/// Why a repository cannot give the state of a cluster.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    #[error("{0}\nnext: name the repository, and set RESTIC_PASSWORD and its credentials in the environment")]
    Access(#[from] BackupRefusal),
    #[error("{0}\nnext: {next}", next = next_step(.0))]
    Repository(#[from] RepositoryError),
    #[error(
        "the repository has no such backup of a cluster\nnext: restic snapshots --tag subject=cluster lists them"
    )]
    NoBackup,
    #[error("several clusters have used the repository at the same time:\n  {}\nnext: choose one with --backup ID", .0.join("\n  "))]
    SeveralClusters(Vec<String>),
    #[error("cannot use the backup: {0}\nnext: install a newer Capstan, or {OLDER_BACKUP}")]
    Index(#[from] IndexError),
    #[error("the state in the backup differs from its checksum\nnext: {OLDER_BACKUP}")]
    Damaged,
    #[error("cannot store the state in the data directory: {0}")]
    Io(#[from] io::Error),
}

fn next_step(error: &RepositoryError) -> &'static str {
    match error {
        RepositoryError::WrongPassword => "set RESTIC_PASSWORD to the password of the repository",
        RepositoryError::Missing(_) => "check the address and its bucket",
        RepositoryError::Denied(_) => "set the credentials in the environment, such as AWS_ACCESS_KEY_ID",
        RepositoryError::Damaged(_) => OLDER_BACKUP,
        other => other.next_step(),
    }
}

pub(super) fn access_of(source: &RestoreSource) -> Result<RepositoryAccess, FetchError> {
    let variables =
        env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    let access = RepositoryAccess {
        address: source.from.to_string_lossy().into_owned(),
        password: env::var("RESTIC_PASSWORD").unwrap_or_default(),
        env: variables.filter(|(name, _)| RepositoryAccess::allows_variable(name)).collect(),
    };
    access.check()?;
    Ok(access)
}

/// Chooses a backup of the cluster that matches `source`, and downloads its state into an unlinked file in `data`.
pub(super) async fn fetch(
    source: &RestoreSource,
    repository: Arc<dyn Repository>,
    data: &Path,
) -> Result<File, FetchError> {
    repository.id().await?;
    let snapshots = repository.list(TAG).await?;
    let listing = Listing::new(snapshots.into_iter().map(|snapshot| (snapshot.id, snapshot.tags)));
    let backup = choose(listing.backups(), source)?;
    let index = Index::decode(&repository.read_whole(backup.id, INDEX_FILE, INDEX_BYTES_MAX).await?)?;
    let part = index.parts_of(PartKind::State).next().ok_or(FetchError::NoBackup)?;
    download(&repository, part, super::nameless_file(data)?).await
}

/// Downloads `part` into `file`, verifies its SHA-256 checksum, and returns the file rewound.
async fn download(
    repository: &Arc<dyn Repository>,
    part: &IndexedPart,
    mut file: File,
) -> Result<File, FetchError> {
    let mut pieces = repository.read(part.snapshot_id(), &part.file);
    let mut hash = Context::new(&SHA256);
    while let Some(piece) = pieces.try_next().await? {
        hash.update(&piece);
        file.write_all(&piece)?;
    }
    if ids::hex(hash.finish()) != part.sha256 {
        return Err(FetchError::Damaged);
    }
    file.rewind()?;
    Ok(file)
}

/// Chooses the newest backup of a cluster that matches `--until` and `--backup`. Fails if the backups of another
/// cluster overlap in time with those of the chosen one. A cluster whose backups all come earlier is only a
/// predecessor.
fn choose(mut backups: Vec<BackupRecord>, source: &RestoreSource) -> Result<BackupRecord, FetchError> {
    backups.retain(|backup| backup.subject == BackupSubject::Cluster);
    backups.retain(|backup| source.until.is_none_or(|until| backup.at <= until));
    backups.retain(|backup| {
        source.backup.as_ref().is_none_or(|id_prefix| backup.id.to_string().starts_with(id_prefix))
    });
    backups.sort_by_key(|backup| backup.at);
    let newest = backups.last().ok_or(FetchError::NoBackup)?;

    let since_newest_cluster_began = backups.iter().skip_while(|backup| backup.cluster != newest.cluster);
    let concurrent_clusters =
        BTreeMap::from_iter(since_newest_cluster_began.map(|backup| (backup.cluster, backup)));
    if concurrent_clusters.len() > 1 {
        let describe = |backup: &BackupRecord| {
            format!(
                "cluster {}: backup {} of {}",
                backup.cluster.short(),
                backup.id.short(),
                format_time(backup.at)
            )
        };
        return Err(FetchError::SeveralClusters(concurrent_clusters.into_values().map(describe).collect()));
    }
    Ok(newest.clone())
}

#[cfg(test)]
mod tests {
    use capstan_model::{backups::catalog::SnapshotId, ids::ClusterId, time::Timestamp};

    use super::*;

    /// Each backup has the number of its position as its id and as its time.
    fn chosen(clusters: &[u128], until: Option<u64>, digits: Option<&str>) -> Result<u64, String> {
        let backups = (1..).zip(clusters).map(|(number, cluster): (u8, _)| {
            let id = SnapshotId([number; 32]);
            BackupRecord::new(id, BackupSubject::Cluster, Timestamp(number.into()), ClusterId(*cluster))
        });
        let source = RestoreSource {
            from: "s3:x".into(),
            until: until.map(Timestamp),
            backup: digits.map(str::to_owned),
        };
        choose(backups.collect(), &source).map(|backup| backup.at.0).map_err(|error| error.to_string())
    }

    #[test]
    fn the_newest_backup_of_the_last_cluster_is_chosen() {
        assert_eq!(chosen(&[7, 7, 8, 8], None, None), Ok(4));
        assert_eq!(chosen(&[7, 7, 8, 8], Some(2), None), Ok(2));
        assert!(chosen(&[7], Some(0), None).unwrap_err().contains("no such backup"));
    }

    #[test]
    fn clusters_that_share_a_repository_need_an_id() {
        assert!(chosen(&[7, 8, 7, 8], None, None).unwrap_err().contains("--backup ID"));
        assert_eq!(chosen(&[7, 8, 7, 8], None, Some("0303")), Ok(3));
    }
}
