//! Repositories of backups in memory, which behave as restic's do, and can be unreachable or damaged.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use bytes::Bytes;
use capstan_api::ports::{
    NewSnapshot, Repositories, Repository, RepositoryError, RepositoryResult, Snapshot, SnapshotWriter,
};
use capstan_model::backups::{RepositoryAccess, catalog::SnapshotId};
use futures::{
    FutureExt,
    future::{self, BoxFuture},
    stream::{self, BoxStream},
};
use tokio::time::sleep;

/// The storage behind all addresses. Its clones share it.
#[derive(Clone, Default)]
pub struct MemoryRepositories(Arc<Mutex<Storage>>);

#[derive(Default)]
struct Storage {
    is_unreachable: bool,
    prune_time: Duration,
    snapshot_count: u64,
    by_address: BTreeMap<String, StoredRepository>,
}

struct StoredRepository {
    password: String,
    snapshots: BTreeMap<SnapshotId, StoredSnapshot>,
}

/// A snapshot with its one file.
#[derive(Debug, Clone)]
pub struct StoredSnapshot {
    pub description: NewSnapshot,
    pub content: Bytes,
}

#[derive(Clone)]
struct OpenRepository {
    storage: MemoryRepositories,
    access: RepositoryAccess,
}

struct Writer {
    repository: OpenRepository,
    description: NewSnapshot,
    content: Vec<u8>,
}

impl MemoryRepositories {
    pub fn set_unreachable(&self, is_unreachable: bool) {
        self.lock().is_unreachable = is_unreachable;
    }

    pub fn set_prune_time(&self, time: Duration) {
        self.lock().prune_time = time;
    }

    /// The snapshots of all repositories.
    pub fn snapshots(&self) -> BTreeMap<SnapshotId, StoredSnapshot> {
        self.lock().by_address.values().flat_map(|repository| repository.snapshots.clone()).collect()
    }

    /// Replaces the file of a snapshot.
    pub fn damage(&self, id: SnapshotId, content: &Bytes) {
        for repository in self.lock().by_address.values_mut() {
            repository.snapshots.entry(id).and_modify(|snapshot| snapshot.content = content.clone());
        }
    }

    fn lock(&self) -> MutexGuard<'_, Storage> {
        self.0.lock().expect("nothing panics while holding it")
    }

    fn lock_if_reachable(&self) -> Result<MutexGuard<'_, Storage>, RepositoryError> {
        let storage = self.lock();
        if storage.is_unreachable {
            return Err(RepositoryError::Unreachable("connection refused".to_owned()));
        }
        Ok(storage)
    }

    fn next_id(&self) -> SnapshotId {
        let mut storage = self.lock();
        storage.snapshot_count += 1;
        // The count comes first, so that the short form of the id, its first digits, is unique too.
        let mut id = [0; 32];
        id[..8].copy_from_slice(&storage.snapshot_count.to_le_bytes());
        SnapshotId(id)
    }
}

impl Repositories for MemoryRepositories {
    fn is_installed(&self) -> bool {
        true
    }

    fn open(&self, access: RepositoryAccess) -> Arc<dyn Repository> {
        Arc::new(OpenRepository { storage: self.clone(), access })
    }
}

impl OpenRepository {
    /// Calls `work` with the repository. Fails if it is unreachable or missing, or if the password is wrong.
    fn with_repository<T>(
        &self,
        work: impl FnOnce(&mut StoredRepository) -> T,
    ) -> Result<T, RepositoryError> {
        let mut storage = self.storage.lock_if_reachable()?;
        let repository = storage.by_address.get_mut(&self.access.address);
        let repository =
            repository.ok_or_else(|| RepositoryError::Missing("it has no configuration".to_owned()))?;
        if repository.password != self.access.password {
            return Err(RepositoryError::WrongPassword);
        }
        Ok(work(repository))
    }
}

fn ready<T: Send + 'static>(result: Result<T, RepositoryError>) -> RepositoryResult<T> {
    Box::pin(future::ready(result))
}

impl Repository for OpenRepository {
    fn id(&self) -> RepositoryResult<String> {
        ready(self.with_repository(|_| self.access.address.clone()))
    }

    fn create(&self) -> RepositoryResult<()> {
        let empty = StoredRepository { password: self.access.password.clone(), snapshots: BTreeMap::new() };
        ready(self.storage.lock_if_reachable().map(|mut storage| {
            storage.by_address.entry(self.access.address.clone()).or_insert(empty);
        }))
    }

    fn save(&self, description: NewSnapshot) -> RepositoryResult<Box<dyn SnapshotWriter>> {
        let writer = Writer { repository: self.clone(), description, content: Vec::new() };
        ready(self.with_repository(|_| Box::new(writer) as _))
    }

    fn save_whole(&self, description: NewSnapshot, content: Vec<u8>) -> RepositoryResult<SnapshotId> {
        let id = self.storage.next_id();
        ready(self.with_repository(|repository| {
            repository.snapshots.insert(id, StoredSnapshot { description, content: content.into() });
            id
        }))
    }

    fn read(&self, id: SnapshotId, file: &str) -> BoxStream<'static, Result<Bytes, RepositoryError>> {
        let snapshot = self.with_repository(|repository| repository.snapshots.get(&id).cloned());
        let content = snapshot.and_then(|snapshot| match snapshot {
            Some(snapshot) if snapshot.description.file == file => Ok(snapshot.content),
            _ => Err(RepositoryError::Damaged(format!("no snapshot {} has {file}", id.short()))),
        });
        Box::pin(stream::iter([content]))
    }

    fn list(&self, tag: &str) -> RepositoryResult<Vec<Snapshot>> {
        ready(self.with_repository(|repository| {
            let has_tag = |snapshot: &StoredSnapshot| snapshot.description.tags.iter().any(|own| own == tag);
            let tagged = repository.snapshots.iter().filter(|(_, snapshot)| has_tag(snapshot));
            tagged
                .map(|(id, snapshot)| Snapshot { id: *id, tags: snapshot.description.tags.clone() })
                .collect()
        }))
    }

    fn unlock(&self) -> RepositoryResult<()> {
        ready(self.with_repository(|_| ()))
    }

    fn forget(&self, snapshots: Vec<SnapshotId>) -> RepositoryResult<()> {
        ready(self.with_repository(|repository| repository.snapshots.retain(|id, _| !snapshots.contains(id))))
    }

    /// Only waits for the prune time. Snapshots share no data here, so `forget` has deleted it already.
    fn prune(&self) -> RepositoryResult<()> {
        let result = self.with_repository(|_| ());
        Box::pin(sleep(self.storage.lock().prune_time).map(|()| result))
    }
}

impl SnapshotWriter for Writer {
    fn write(&mut self, bytes: Bytes) -> BoxFuture<'_, Result<(), RepositoryError>> {
        self.content.extend_from_slice(&bytes);
        ready(self.repository.with_repository(|_| ()))
    }

    fn finish(self: Box<Self>) -> RepositoryResult<SnapshotId> {
        self.repository.save_whole(self.description, self.content)
    }
}
