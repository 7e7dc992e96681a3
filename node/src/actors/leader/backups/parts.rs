//! Writes the parts of a backup to the repository, and reads them back, each with its checksum.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use capstan_api::ports::{NewSnapshot, RepositoryError, SnapshotWriter};
use capstan_backup::index::{self, INDEX_BYTES_MAX, INDEX_FILE, Index, IndexedPart};
use capstan_model::{
    backups::catalog::{Part, PartKind, SnapshotId},
    ids, mutant,
    time::Timestamp,
};
use capstan_types::words;
use futures::{TryStreamExt, stream::BoxStream};
use ring::digest::{Context, SHA256};
use tokio::time::Instant;

use super::{
    attempt::{Attempt, Journal},
    failure::JobError,
};

/// Counts and hashes the bytes of a part, and shows that as the progress of the job.
struct Meter {
    journal: Journal,
    what: String,
    hash: Context,
    bytes: u64,
    total: u64,
    began_at: Instant,
}

pub(super) struct PartWriter {
    snapshot: Box<dyn SnapshotWriter>,
    meter: Meter,
    kind: PartKind,
    name: String,
    taken_at: Timestamp,
}

pub(super) struct PartReader {
    pieces: BoxStream<'static, Result<Bytes, RepositoryError>>,
    /// What is left of the last piece.
    rest: Bytes,
    meter: Meter,
    sha256: String,
}

impl Meter {
    fn new(attempt: &Attempt, what: String, total: u64) -> Self {
        attempt.journal.show_progress(&what, 0, total);
        Self {
            journal: attempt.journal.clone(),
            what,
            hash: Context::new(&SHA256),
            bytes: 0,
            total,
            began_at: Instant::now(),
        }
    }

    fn add(&mut self, bytes: &[u8]) {
        self.hash.update(bytes);
        self.bytes += bytes.len() as u64;
        self.journal.show_progress(&self.what, self.bytes, self.total);
    }

    fn sha256(&self) -> [u8; 32] {
        self.hash.clone().finish().as_ref().try_into().expect("the hash has 32 bytes")
    }

    fn log(&self, verb: &str) {
        let took = words::duration(Duration::from_millis(self.began_at.elapsed().as_millis() as u64));
        self.journal.status(format!("{verb} {}: {} in {took}", self.what, words::size(self.bytes)));
        self.journal.end_progress();
    }
}

impl PartWriter {
    /// Opens a snapshot in the repository for one part. The size of the same part in the previous backup is the
    /// expected total for the progress.
    pub(super) async fn begin(attempt: &Attempt, kind: PartKind, name: &str) -> Result<Self, JobError> {
        let state = attempt.state();
        let previous_parts =
            state.backups.status(&attempt.job.subject).into_iter().flat_map(|status| &status.parts);
        let expected_bytes = previous_parts
            .filter(|part| part.kind == kind && *part.name == *name)
            .map(|part| part.bytes)
            .sum();
        let snapshot = NewSnapshot {
            host: attempt.job.subject.to_string(),
            file: index::file_name(kind, name),
            tags: index::part_tags(attempt.cluster, attempt.job.number),
        };
        Ok(Self {
            snapshot: attempt.repository.save(snapshot).await?,
            meter: Meter::new(attempt, kind.described(name), expected_bytes),
            kind,
            name: name.to_owned(),
            taken_at: state.log_time(),
        })
    }

    pub(super) async fn write(&mut self, bytes: Bytes) -> Result<(), JobError> {
        self.meter.add(&bytes);
        Ok(self.snapshot.write(bytes).await?)
    }

    /// Completes the snapshot, and returns the description of the saved part. Call it only if the source has ended
    /// without an error.
    pub(super) async fn finish(self) -> Result<Part, JobError> {
        let Self { snapshot, meter, kind, name, taken_at } = self;
        let snapshot = snapshot.finish().await?;
        meter.log("saved");
        Ok(Part {
            kind,
            name: name.into(),
            snapshot,
            bytes: meter.bytes,
            sha256: meter.sha256(),
            taken_at,
            source: None,
        })
    }
}

impl PartReader {
    pub(super) fn new(attempt: &Attempt, part: &IndexedPart) -> Self {
        Self {
            pieces: attempt.repository.read(part.snapshot_id(), &part.file),
            rest: Bytes::new(),
            meter: Meter::new(attempt, part.kind.described(&part.name), part.bytes),
            sha256: part.sha256.clone(),
        }
    }

    /// Returns the next piece of the part, with at most `bytes_max` bytes. At the end, verifies the part's size and
    /// checksum, and returns `None` if they match.
    pub(super) async fn next(&mut self, bytes_max: usize) -> Result<Option<Bytes>, JobError> {
        while self.rest.is_empty() {
            let Some(piece) = self.pieces.try_next().await? else { return self.check().map(|()| None) };
            self.meter.add(&piece);
            self.rest = piece;
        }
        Ok(Some(self.rest.split_to(bytes_max.min(self.rest.len()))))
    }

    pub(super) async fn read_exact(&mut self, count: usize) -> Result<Bytes, JobError> {
        let mut bytes = BytesMut::new();
        while bytes.len() < count {
            let piece = self.next(count - bytes.len()).await?;
            bytes.extend_from_slice(&piece.ok_or_else(|| JobError::damaged("its archive ends too early"))?);
        }
        Ok(bytes.freeze())
    }

    /// Reads and checks the rest.
    pub(super) async fn drain(&mut self) -> Result<(), JobError> {
        while self.next(usize::MAX).await?.is_some() {}
        Ok(())
    }

    pub(super) fn log(&self, verb: &str) {
        self.meter.log(verb);
    }

    fn check(&self) -> Result<(), JobError> {
        mutant!("checksum-of-a-part-ignored", return Ok(()));
        let Meter { bytes, total, .. } = self.meter;
        if bytes != total {
            return Err(JobError::damaged(format!(
                "the repository has {bytes} bytes of it, and the index says {total}"
            )));
        }
        if ids::hex(self.meter.sha256()) != self.sha256 {
            return Err(JobError::damaged("its content differs from the checksum in the index"));
        }
        Ok(())
    }
}

/// The index of the backup that a job reads.
pub(super) async fn read_index(attempt: &Attempt, id: SnapshotId) -> Result<Index, JobError> {
    let read = async {
        let bytes = attempt.repository.read_whole(id, INDEX_FILE, INDEX_BYTES_MAX).await?;
        Ok::<_, JobError>(Index::decode(&bytes)?)
    };
    read.await.map_err(|error| error.during(&format!("read backup {}", id.short())))
}
