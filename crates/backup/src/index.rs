//! The format of a backup in a restic repository. It is stored, so every later binary must read it.
//!
//! A backup is one snapshot for each part, and then one with the file `index.json`, which names the parts with their
//! checksums. So a backup exists only once it is complete. The tags of the snapshots let a cluster list the backups, and
//! find the parts that none needs, without reading any file. `docs/guides/data-backups.md` describes all of it.

use std::collections::{BTreeMap, BTreeSet};

use capstan_model::{
    backups::catalog::{BackupRecord, Part, PartKind, SnapshotId, VolumeSource},
    blobs::ImageId,
    ids::{self, ClusterId},
    machine::versions,
    processes::volumes::VolumeName,
    time::Timestamp,
};
use capstan_types::{
    cluster::{BackupMethod, BackupPolicy, BackupSubject},
    spin_cycle::UtcTime,
};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

/// Every snapshot that Capstan writes has this tag.
pub const TAG: &str = "capstan";
pub const INDEX_FILE: &str = "index.json";
/// The largest index. It is more than 256 manifests and their secrets need.
pub const INDEX_BYTES_MAX: usize = 256 * 1024 * 1024;

const FORMAT: u32 = 1;
const INDEX_TAG: &str = "index";
const MANUAL_TAG: &str = "manual";
/// The tag of an index has so many digits of the id of each part.
const PART_DIGITS: usize = 16;

/// The content of [`INDEX_FILE`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Index {
    format: u32,
    /// That of the cluster.
    version: u32,
    /// The version of the binary that wrote it.
    program: String,
    pub subject: BackupSubject,
    pub at: UtcTime,
    pub parts: Vec<IndexedPart>,
    /// All volumes of the subject, also those without a part: they were unused, or had the method `off`.
    pub volumes: BTreeMap<VolumeName, BackupPolicy>,
    pub stack: Option<IndexedStack>,
}

/// One file in a snapshot of its own.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexedPart {
    pub kind: PartKind,
    /// The name of the volume, or the reference of the image.
    pub name: String,
    pub snapshot: String,
    pub file: String,
    pub bytes: u64,
    pub sha256: String,
    pub taken_at: UtcTime,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub method: Option<BackupMethod>,
    /// The directory in the volume that the archive has.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub directory: String,
    /// Whether the owners in the archive are those of a machine.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub of_host: bool,
}

/// What it takes to run a stack again, beside its volumes and images.
#[derive(Clone, Serialize, Deserialize)]
pub struct IndexedStack {
    pub release: Option<u32>,
    pub commit: String,
    /// As `PUT /cluster/v1/lrps/{process_guid}` takes them.
    pub manifests: Vec<Box<RawValue>>,
    /// As `GET /cluster/v1/compose/{project}` shows it, without the releases.
    pub record: Box<RawValue>,
    /// The values in base64, by name.
    pub secrets: BTreeMap<String, String>,
}

/// Why an index cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IndexError {
    #[error("Capstan {0:.32} has made it, which is newer than this cluster")]
    Newer(String),
    #[error("its index is damaged: {0:.300}")]
    Damaged(String),
}

/// The fields that every format has.
#[derive(Deserialize)]
struct IndexHeader {
    format: u32,
    version: u32,
    program: String,
}

impl Index {
    pub fn new(subject: BackupSubject, at: Timestamp, version: u32, parts: &[Part]) -> Self {
        Self {
            format: FORMAT,
            version,
            program: env!("CARGO_PKG_VERSION").to_owned(),
            subject,
            at: UtcTime::from_unix_nanos(at.0),
            parts: parts.iter().map(IndexedPart::of).collect(),
            volumes: BTreeMap::new(),
            stack: None,
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec_pretty(self).expect("an index is plain data with string keys")
    }

    /// Parses an index. A repository is not trusted, so this checks each name that leads to a file.
    pub fn decode(bytes: &[u8]) -> Result<Self, IndexError> {
        let damaged = |error: serde_json::Error| IndexError::Damaged(error.to_string());
        let header: IndexHeader = serde_json::from_slice(bytes).map_err(damaged)?;
        if header.format > FORMAT || header.version > versions::NEWEST {
            return Err(IndexError::Newer(header.program));
        }
        let index: Self = serde_json::from_slice(bytes).map_err(damaged)?;
        match index.parts.iter().find(|part| !part.is_valid()) {
            Some(part) => Err(IndexError::Damaged(format!(
                "the part {} has an invalid field",
                part.name.escape_debug()
            ))),
            None => Ok(index),
        }
    }

    pub fn parts_of(&self, kind: PartKind) -> impl Iterator<Item = &IndexedPart> {
        self.parts.iter().filter(move |part| part.kind == kind)
    }
}

impl IndexedPart {
    fn of(part: &Part) -> Self {
        let source = part.source.as_ref();
        Self {
            kind: part.kind,
            name: part.name.to_string(),
            snapshot: part.snapshot.to_string(),
            file: file_name(part.kind, &part.name),
            bytes: part.bytes,
            sha256: ids::hex(part.sha256),
            taken_at: UtcTime::from_unix_nanos(part.taken_at.0),
            method: source.map(|source| source.method),
            directory: source.map(|VolumeSource { directory, .. }| directory.to_string()).unwrap_or_default(),
            of_host: source.is_some_and(|source| source.is_of_host),
        }
    }

    /// Converts the entry of an image back to a [`Part`], so that another backup can share its snapshot. Returns
    /// `None` if its checksum or time is invalid.
    pub fn to_image(&self) -> Option<Part> {
        Some(Part {
            kind: PartKind::Image,
            name: self.name.as_str().into(),
            snapshot: self.snapshot_id(),
            bytes: self.bytes,
            sha256: ids::from_hex(&self.sha256)?,
            taken_at: Timestamp(self.taken_at.unix_nanos().try_into().ok()?),
            source: None,
        })
    }

    /// Checks the fields that become paths or ids: the name, the directory, the snapshot and the file.
    fn is_valid(&self) -> bool {
        let has_valid_name = match self.kind {
            PartKind::State => true,
            PartKind::Image => self.name.parse::<ImageId>().is_ok(),
            PartKind::Volume => self.name.parse::<VolumeName>().is_ok(),
        };
        let stays_inside = self.directory.is_empty()
            || self.directory.split('/').all(|component| !matches!(component, "" | "." | ".."));
        has_valid_name
            && stays_inside
            && self.snapshot.parse::<SnapshotId>().is_ok()
            && self.file == file_name(self.kind, &self.name)
    }

    pub fn snapshot_id(&self) -> SnapshotId {
        self.snapshot.parse().expect("`decode` has checked it")
    }
}

/// Prints only the release, because the stack has secrets.
impl std::fmt::Debug for IndexedStack {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("IndexedStack").field("release", &self.release).finish_non_exhaustive()
    }
}

/// The name of the one file in the snapshot of a part.
pub fn file_name(kind: PartKind, name: &str) -> String {
    match kind {
        PartKind::State => "cluster.backup".to_owned(),
        PartKind::Image => "image.tar".to_owned(),
        PartKind::Volume => format!("{name}.tar"),
    }
}

pub fn part_tags(cluster: ClusterId, job: u64) -> Vec<String> {
    vec![TAG.to_owned(), format!("cluster={cluster}"), format!("job={job}")]
}

/// The tags of the snapshot with the index of a backup. `record` need not have its id yet.
pub fn index_tags(record: &BackupRecord, parts: &[Part]) -> Vec<String> {
    let mut tags = vec![
        TAG.to_owned(),
        INDEX_TAG.to_owned(),
        format!("subject={}", record.subject),
        format!("cluster={}", record.cluster),
        format!("at={}", record.at.0),
        format!("lineage={}", record.lineage.0),
        format!("bytes={}", record.bytes),
    ];
    tags.extend(record.release.map(|number| format!("release={number}")));
    if record.is_manual {
        tags.push(MANUAL_TAG.to_owned());
    }
    tags.extend(parts.iter().map(|part| format!("part={}", part_key(part.snapshot))));
    tags
}

/// The first digits of a snapshot id, by which the tags of an index name a part.
fn part_key(snapshot: SnapshotId) -> String {
    format!("{:.PART_DIGITS$}", snapshot.to_string())
}

/// The snapshots of a repository that have [`TAG`], each with its tags.
#[derive(Debug, Default)]
pub struct Listing(BTreeMap<SnapshotId, Tags>);

#[derive(Debug)]
struct Tags(Vec<String>);

impl Listing {
    pub fn new(snapshots: impl IntoIterator<Item = (SnapshotId, Vec<String>)>) -> Self {
        Self(snapshots.into_iter().map(|(id, tags)| (id, Tags(tags))).collect())
    }

    /// The backups whose parts all exist.
    pub fn backups(&self) -> Vec<BackupRecord> {
        let present = BTreeSet::from_iter(self.0.keys().copied().map(part_key));
        let complete =
            self.indexes().filter(|(_, tags)| tags.values("part").all(|part| present.contains(part)));
        complete.filter_map(|(id, tags)| tags.record(id)).collect()
    }

    /// Returns the snapshots to forget: the indexes that have `expired`, and the parts that only they name. A part
    /// that no index names is garbage only if a job of `cluster` before `first_open_job` wrote it.
    pub fn garbage(
        &self,
        expired: &BTreeSet<SnapshotId>,
        cluster: ClusterId,
        first_open_job: u64,
    ) -> Vec<SnapshotId> {
        let parts_of_indexes = |is_expired: bool| {
            let indexes = self.indexes().filter(move |(id, _)| expired.contains(id) == is_expired);
            BTreeSet::from_iter(indexes.flat_map(|(_, tags)| tags.values("part")))
        };
        let live_parts = parts_of_indexes(false);
        let expired_parts = parts_of_indexes(true);

        let is_garbage = |id: SnapshotId, tags: &Tags| {
            if tags.is_index() {
                return expired.contains(&id);
            }
            let key = part_key(id);
            let is_orphan = tags.cluster() == Some(cluster)
                && tags.parsed("job").is_some_and(|job: u64| job < first_open_job);
            let is_needed = live_parts.contains(&*key) && !capstan_model::mutant!("shared-part-forgotten");
            !is_needed && (expired_parts.contains(&*key) || is_orphan)
        };
        self.0.iter().filter(|(id, tags)| is_garbage(**id, tags)).map(|(id, _)| *id).collect()
    }

    fn indexes(&self) -> impl Iterator<Item = (SnapshotId, &Tags)> {
        self.0.iter().filter(|(_, tags)| tags.is_index()).map(|(id, tags)| (*id, tags))
    }
}

impl Tags {
    fn is_index(&self) -> bool {
        self.0.iter().any(|tag| tag == INDEX_TAG)
    }

    fn values<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter_map(move |tag| tag.strip_prefix(key)?.strip_prefix('='))
    }

    fn parsed<T: std::str::FromStr>(&self, key: &str) -> Option<T> {
        self.values(key).next()?.parse().ok()
    }

    fn cluster(&self) -> Option<ClusterId> {
        u128::from_str_radix(self.values("cluster").next()?, 16).ok().map(ClusterId)
    }

    /// Rebuilds the record of a backup from the tags of its index snapshot. Returns `None` if a required tag is missing
    /// or malformed.
    fn record(&self, id: SnapshotId) -> Option<BackupRecord> {
        Some(BackupRecord {
            id,
            subject: self.parsed("subject")?,
            at: Timestamp(self.parsed("at")?),
            cluster: self.cluster()?,
            lineage: Timestamp(self.parsed("lineage")?),
            bytes: self.parsed("bytes")?,
            release: self.parsed("release"),
            is_manual: self.0.iter().any(|tag| tag == MANUAL_TAG),
            check: None,
            is_expired: false,
        })
    }
}
