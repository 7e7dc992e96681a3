//! Builds a snapshot of this node's own state.

use std::{
    io,
    sync::{Arc, Weak},
};

use openraft::{RaftSnapshotBuilder, Snapshot};

use super::{
    DB, DIRECTORY, MANIFEST, Manifest, SnapshotHandle, Snapshots,
    manifest::{self, SnapshotFile},
    sync_all,
};
use crate::{
    runtime,
    storage::{
        engine::{Disk, join},
        generation::Generation,
        rows,
    },
    type_config::{SnapshotMeta, TypeConfig},
};

/// Turns a checkpoint into a snapshot. The checkpoint was taken between two batches of apply. The rest of the
/// work runs beside apply.
pub(crate) struct SnapshotBuilder {
    snapshots: Arc<Snapshots>,
    /// `None` once the snapshot is being built.
    checkpoint: Option<io::Result<Checkpoint>>,
}

struct Checkpoint {
    path: String,
    number: u64,
    generation: Weak<Generation>,
}

/// The files of the last snapshot that this process has built.
#[derive(Default)]
pub(super) struct LastBuilt {
    generation: Weak<Generation>,
    files: Vec<SnapshotFile>,
}

impl SnapshotBuilder {
    /// Takes a checkpoint of the state. The caller must not apply entries meanwhile. The time that this takes grows
    /// with the data written since the last flush, so call `Store::prepare_snapshot` first if the snapshot can wait.
    pub(crate) async fn start(snapshots: Arc<Snapshots>, generation: Arc<Generation>) -> Self {
        let taking = Arc::clone(&snapshots);
        let checkpoint = runtime::spawn_blocking(move || taking.checkpoint(&generation)).await.flatten();
        Self { snapshots, checkpoint: Some(checkpoint) }
    }

    /// Builds the snapshot: reads index and membership from the checkpoint, writes the manifest, makes
    /// everything durable and offers it. Fails if nothing was applied yet.
    pub(crate) async fn build(&mut self) -> io::Result<SnapshotHandle> {
        let taken =
            self.checkpoint.take().ok_or_else(|| io::Error::other("this snapshot was already built"))?;
        let checkpoint = taken?;
        let snapshots = Arc::clone(&self.snapshots);
        runtime::spawn_blocking(move || snapshots.finish(&checkpoint)).await.flatten()
    }
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotHandle;

    async fn build_snapshot(
        &mut self,
    ) -> io::Result<openraft::type_config::alias::SnapshotOf<TypeConfig, SnapshotHandle>> {
        let snapshot = self.build().await?;
        let meta: SnapshotMeta = snapshot.manifest().meta();
        Ok(Snapshot { meta, snapshot })
    }
}

impl Snapshots {
    fn checkpoint(&self, generation: &Arc<Generation>) -> io::Result<Checkpoint> {
        let number = self.number();
        let path = join(DIRECTORY, &format!("building-{number:06}"));
        self.disk.create_dir(&path)?;
        generation.engine().checkpoint(&join(&path, DB))?;
        Ok(Checkpoint { path, number, generation: Arc::downgrade(generation) })
    }

    /// Turns a checkpoint into a durable snapshot, and offers it. Blocks.
    fn finish(&self, checkpoint: &Checkpoint) -> io::Result<SnapshotHandle> {
        let disk: &dyn Disk = &*self.disk;
        let db = join(&checkpoint.path, DB);
        let mut values = disk.read_closed(&db, &[rows::APPLIED_KEY, rows::MEMBERSHIP_KEY])?.into_iter();
        let Some(applied) = values.next().flatten() else {
            disk.remove_dir_all(&checkpoint.path)?;
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "nothing was applied yet"));
        };
        let applied = rows::decode_applied(&applied)?;
        let membership = values.next().flatten().map(|value| rows::decode_membership(&value)).transpose()?;
        let manifest = Manifest {
            last_log_id: applied.log_id,
            membership: membership.unwrap_or_default(),
            checksum: applied.checksum,
            files: self.list_files(checkpoint, &db)?,
        };
        if capstan_model::mutant!("snapshot-not-synced") {
            disk.write(&join(&checkpoint.path, MANIFEST), &manifest.encode())?;
        } else {
            sync_all(disk, &checkpoint.path, &manifest)?;
        }
        let snapshot = self.offer(&checkpoint.path, manifest, checkpoint.number)?;
        tracing::info!(index = applied.log_id.index(), "snapshot built");
        Ok(snapshot)
    }

    /// Lists and hashes the files of a checkpoint. Reuses the hashes of table files from the last snapshot, if
    /// that was built from the same generation.
    fn list_files(&self, checkpoint: &Checkpoint, db: &str) -> io::Result<Vec<SnapshotFile>> {
        let mut last = self.last_built.lock().expect("nothing panics while holding it");
        let earlier_files = if last.generation.ptr_eq(&checkpoint.generation) { &*last.files } else { &[] };
        let files = manifest::list_files(&*self.disk, db, earlier_files)?;
        *last = LastBuilt { generation: Weak::clone(&checkpoint.generation), files: files.clone() };
        Ok(files)
    }
}
