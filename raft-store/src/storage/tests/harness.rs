//! A data directory in a temporary directory, with functions that write to it.

use std::{
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use capstan_model::{
    cluster::{
        members::{KeyHash, Raise},
        settings::PlainHttp,
    },
    ids::{ClusterId, CommandId, DiskId, Incarnation, NodeId},
    machine::{
        command::{Act, Command, EncodedCommand, Entry, NodeJoined, WriteCondition},
        versions,
    },
    time::Timestamp,
};
use openraft::{
    EntryPayload, Membership,
    storage::{RaftLogStorage, RaftLogStorageExt, RaftStateMachine},
    vote::RaftLeaderId,
};
use tempfile::TempDir;

use crate::{
    ports::FatalSink,
    storage::{
        OpenError, OpenParameters, OpenStorage,
        engine::{
            Disk, RocksDisk,
            testing::{Controls, TestDisk},
        },
        open,
        snapshot::SnapshotHandle,
    },
    type_config::{EntryData, LogId, RaftEntry, Vote},
};

/// The node that the tests' directories belong to.
pub(super) const NODE: NodeId = NodeId(1);

const INCARNATION: Incarnation = Incarnation { node: NODE, boot: 1, nonce: 7 };

/// A data directory that is removed at the end.
pub(crate) struct Directory(TempDir);

impl Directory {
    pub(crate) fn new() -> Self {
        Self(TempDir::new().unwrap())
    }

    pub(super) fn path(&self) -> &Path {
        self.0.path()
    }

    pub(super) fn disk(&self) -> Arc<dyn Disk> {
        rocks(self.path())
    }

    /// The disk of the directory, with controls for the test.
    pub(super) fn controlled(&self) -> (Arc<dyn Disk>, Controls) {
        let (disk, controls) = TestDisk::new(self.disk());
        (disk, controls)
    }

    pub(crate) async fn open(&self) -> OpenStorage {
        self.try_open().await.unwrap()
    }

    pub(super) async fn try_open(&self) -> Result<OpenStorage, OpenError> {
        open_on(self.disk()).await
    }

    /// Another directory with the same content.
    pub(super) fn copy(&self) -> Self {
        let copy = Self::new();
        copy_directory(self.path(), copy.path());
        copy
    }
}

pub(super) fn copy_directory(from: &Path, to: &Path) {
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target: PathBuf = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            std::fs::create_dir(&target).unwrap();
            copy_directory(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), target).unwrap();
        }
    }
}

pub(super) fn rocks(path: &Path) -> Arc<dyn Disk> {
    Arc::new(RocksDisk::open(path).unwrap())
}

/// A disk whose log overwrites old files after a few syncs.
pub(super) fn rocks_that_reuse_files(path: &Path) -> Arc<dyn Disk> {
    Arc::new(RocksDisk::open(path).unwrap().with_small_log_files())
}

pub(super) async fn open_on(disk: Arc<dyn Disk>) -> Result<OpenStorage, OpenError> {
    open_with(disk, Arc::default()).await
}

pub(super) async fn open_with(disk: Arc<dyn Disk>, fatal: Arc<Reasons>) -> Result<OpenStorage, OpenError> {
    open_knowing(versions::NEWEST, disk, fatal).await
}

/// Opens a directory as a program that knows the cluster versions up to `newest`.
pub(super) async fn open_knowing(
    newest: u32,
    disk: Arc<dyn Disk>,
    fatal: Arc<Reasons>,
) -> Result<OpenStorage, OpenError> {
    open(disk, OpenParameters { node: NODE, new_disk: DiskId(0xd15c), newest, fatal }).await
}

/// The reasons for which the node was stopped.
#[derive(Default)]
pub(super) struct Reasons(Mutex<Vec<String>>);

impl Reasons {
    pub(super) fn all(&self) -> Vec<String> {
        self.0.lock().unwrap().clone()
    }
}

impl FatalSink for Reasons {
    fn fatal(&self, reason: &str) {
        self.0.lock().unwrap().push(reason.to_owned());
    }
}

pub(super) fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(term.into(), index)
}

pub(super) fn vote(term: u64) -> Vote {
    Vote { leader_id: RaftLeaderId::new(term, NODE.0), committed: false }
}

pub(super) fn blank(term: u64, index: u64) -> RaftEntry {
    RaftEntry { log_id: log_id(term, index), payload: EntryPayload::Blank }
}

/// An entry that makes `voters` the members.
pub(super) fn membership(term: u64, index: u64, voters: &[u64]) -> RaftEntry {
    let membership = Membership::new_with_defaults(vec![voters.iter().copied().collect()], []);
    RaftEntry { log_id: log_id(term, index), payload: EntryPayload::Membership(membership) }
}

/// An entry of `len` bytes that is stored but cannot be applied.
pub(super) fn bulk(term: u64, index: u64, len: usize) -> RaftEntry {
    let payload = EntryPayload::Normal(EntryData(Bytes::from(vec![0x5a; len])));
    RaftEntry { log_id: log_id(term, index), payload }
}

/// The entry that the state of every test starts from: a cluster and a session to propose in.
pub(super) fn founding(term: u64, index: u64) -> RaftEntry {
    let joined = NodeJoined {
        incarnation: INCARNATION,
        disk: DiskId(0xd15c),
        peer_address: "n1:7001".into(),
        http_address: "n1:8001".into(),
        slots: 4,
        job_types: vec![],
    };
    commands(
        term,
        index,
        vec![Command::FoundCluster { cluster: ClusterId(0xc1) }, Command::NodeJoined(joined)],
    )
}

/// An entry that sets a variable named after its index, in a state that has applied [`founding`].
pub(super) fn put(term: u64, index: u64) -> RaftEntry {
    let name = format!("v{index}").parse().unwrap();
    let value = Bytes::from(format!("value {index} of term {term}"));
    commands(term, index, vec![Command::PutVariable { name, value, condition: WriteCondition::Any }])
}

/// The entry of a log id in the histories of most tests: the bootstrap at 1, then variables.
pub(super) fn entry(log_id: LogId) -> RaftEntry {
    let term = **log_id.committed_leader_id();
    let index = log_id.index();
    if index == 1 { founding(term, index) } else { put(term, index) }
}

fn commands(term: u64, index: u64, commands: Vec<Command>) -> RaftEntry {
    let seal = |(command, seq)| {
        let id = CommandId { incarnation: INCARNATION, seq: index * 10 + seq };
        EncodedCommand::new(id, None, command).unwrap()
    };
    let entry = Entry::V1 {
        time: time(index),
        settled: vec![],
        commands: commands.into_iter().zip(0..).map(seal).collect(),
    };
    encoded(term, index, &entry)
}

/// An entry that raises the cluster version.
pub(super) fn raise(term: u64, index: u64, to: u32) -> RaftEntry {
    let keys = vec![(NODE, KeyHash([7; 32]))];
    let raise = Raise { to, keys, authority: None, plain_http: PlainHttp::Anywhere };
    encoded(term, index, &Entry::V2 { time: time(index), act: Act::Raise(Box::new(raise)) })
}

fn encoded(term: u64, index: u64, entry: &Entry) -> RaftEntry {
    let bytes = postcard::to_stdvec(entry).unwrap();
    RaftEntry { log_id: log_id(term, index), payload: EntryPayload::Normal(EntryData(bytes.into())) }
}

fn time(index: u64) -> Timestamp {
    Timestamp(index * 1_000_000_000)
}

/// The entries of a small history of one term: bootstrap at 1, then variables.
pub(super) fn history(last: u64) -> Vec<RaftEntry> {
    (1..=last).map(|index| entry(log_id(1, index))).collect()
}

impl OpenStorage {
    /// Appends and waits until it is durable.
    pub(super) async fn append(&mut self, entries: Vec<RaftEntry>) {
        self.log.blocking_append(entries).await.unwrap();
    }

    pub(super) async fn apply(&mut self, entries: Vec<RaftEntry>) {
        let entries = entries.into_iter().map(|entry| Ok((entry, None)));
        self.machine.apply(futures::stream::iter(entries)).await.unwrap();
    }

    pub(super) async fn commit(&mut self, entries: Vec<RaftEntry>) {
        self.append(entries.clone()).await;
        self.apply(entries).await;
    }

    pub(super) async fn snapshot(&mut self) -> SnapshotHandle {
        let mut builder = self.machine.try_create_snapshot_builder(true).await.unwrap();
        builder.build().await.unwrap()
    }

    /// The log ids of the whole log.
    pub(super) async fn log_ids(&mut self) -> Vec<LogId> {
        use openraft::RaftLogReader;
        let entries = self.log.get_log_reader().await.try_get_log_entries(..).await.unwrap();
        entries.into_iter().map(|entry| entry.log_id).collect()
    }

    /// The names of all variables.
    pub(super) fn variables(&self) -> Vec<String> {
        self.machine.view().state().variables.iter().map(|(name, _)| name.as_str().to_owned()).collect()
    }

    /// Sends a snapshot here, in chunks, like the network.
    pub(super) async fn receive(&self, snapshot: &SnapshotHandle) -> std::io::Result<SnapshotHandle> {
        let mut receiver = self.store.receive_snapshot(&snapshot.manifest_bytes())?;
        for (file, len) in snapshot.files() {
            let mut offset = 0;
            while offset < len {
                let bytes = snapshot.read(file, offset, 10_000)?;
                receiver.chunk(file, offset, &bytes)?;
                offset += bytes.len() as u64;
            }
        }
        receiver.finish().await
    }
}
