//! Opens the private decoders of this crate to the fuzzer. Each function panics if a property does not hold,
//! and returns whether the bytes were valid.

use std::{collections::BTreeSet, fmt::Debug, io, sync::Arc};

use bytes::Bytes;
use openraft::{
    EntryPayload, Membership,
    raft::{AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest, VoteRequest, VoteResponse},
    vote::RaftLeaderId,
};
use xxhash_rust::xxh3::xxh3_128;

use crate::{
    peer::raft_wire::{self, AppendReply, Message},
    storage::{
        engine::Disk,
        rows::{self, AppliedPosition},
        snapshot::{Manifest, SnapshotFile, Snapshots},
    },
    type_config::{EntryData, LogId, RaftEntry, SnapshotMeta, StoredMembership, TypeConfig, Vote},
};

/// Puts the checksum of a stored value before it.
pub fn sealed(body: &[u8]) -> Bytes {
    rows::seal(&(), body)
}

/// Decodes bytes as each kind of value in the log: an entry, a vote, a log id.
pub fn log_values(value: &Bytes) -> bool {
    [
        is_value(value, rows::decode_entry, rows::encode_entry),
        is_value(value, rows::decode_vote, rows::encode_vote),
        is_value(value, rows::decode_log_id, |log_id| rows::encode_log_id(*log_id)),
    ]
    .contains(&true)
}

/// Decodes bytes as each kind of value that the store adds to the model's rows: the applied index, the
/// membership, the cluster version.
pub fn state_values(value: &Bytes) -> bool {
    [
        is_value(value, rows::decode_applied, rows::encode_applied),
        is_value(value, rows::decode_membership, rows::encode_membership),
        is_value(value, rows::decode_raised, rows::encode_raised),
    ]
    .contains(&true)
}

pub fn manifest(value: &Bytes) -> bool {
    is_value(value, Manifest::decode, Manifest::encode)
}

/// Decodes bytes as each of openraft's messages.
pub fn raft_messages(bytes: &[u8]) -> bool {
    [
        is_message::<AppendEntriesRequest<TypeConfig>>(bytes),
        is_message::<AppendReply>(bytes),
        is_message::<VoteRequest<TypeConfig>>(bytes),
        is_message::<VoteResponse<TypeConfig>>(bytes),
        is_message::<TransferLeaderRequest<TypeConfig>>(bytes),
        is_message::<SnapshotResponse<TypeConfig>>(bytes),
        is_message::<(Vote, SnapshotMeta)>(bytes),
    ]
    .contains(&true)
}

/// Examples of openraft's messages, by name.
pub fn sample_messages() -> Vec<(&'static str, Bytes)> {
    let vote = VoteRequest::new(vote(), Some(log_id()));
    let append = AppendEntriesRequest::<TypeConfig> {
        vote: self::vote(),
        prev_log_id: Some(log_id()),
        entries: sample_entries(),
        leader_commit: Some(log_id()),
    };
    let meta = SnapshotMeta { last_log_id: Some(log_id()), last_membership: membership() };
    vec![
        ("append", raft_wire::encode(append)),
        ("appended", raft_wire::encode(AppendReply::Success)),
        ("appended-in-part", raft_wire::encode(AppendReply::PartialSuccess(Some(log_id().into())))),
        ("vote", raft_wire::encode::<VoteRequest<TypeConfig>>(vote)),
        ("voted", raft_wire::encode(VoteResponse::<TypeConfig>::new(self::vote(), Some(log_id()), true))),
        (
            "transfer",
            raft_wire::encode(TransferLeaderRequest::<TypeConfig>::new(self::vote(), 3, Some(log_id()))),
        ),
        ("snapshot-end", raft_wire::encode((self::vote(), meta))),
    ]
}

/// Examples of the log's and the state's own values, by name.
pub fn sample_values() -> Vec<(&'static str, Bytes)> {
    let applied = AppliedPosition { log_id: log_id(), log_flushed_upto: Some(299), checksum: 1 << 100 };
    let entries = ["blank", "normal", "membership"].into_iter().zip(sample_entries());
    let entries = entries.map(|(name, entry)| (name, rows::encode_entry(&entry)));
    let others = [
        ("vote", rows::encode_vote(&vote())),
        ("log-id", rows::encode_log_id(log_id())),
        ("applied", rows::encode_applied(&applied)),
        ("members", rows::encode_membership(&membership())),
    ];
    entries.chain(others).collect()
}

/// The manifest of a snapshot of these files, given by name and content.
pub fn manifest_of(files: &[(String, Bytes)]) -> Bytes {
    let mut files: Vec<_> = files
        .iter()
        .map(|(name, bytes)| SnapshotFile {
            name: name.clone(),
            len: bytes.len() as u64,
            hash: xxh3_128(bytes),
        })
        .collect();
    files.sort_by(|a, b| a.name.cmp(&b.name));
    Manifest { last_log_id: log_id(), membership: membership(), checksum: 7, files }.encode()
}

fn vote() -> Vote {
    Vote { leader_id: RaftLeaderId::new(300, 2), committed: true }
}

fn log_id() -> LogId {
    LogId::new(300.into(), 1_000)
}

fn membership() -> StoredMembership {
    let voters = vec![BTreeSet::from([1, 2, 3]), BTreeSet::from([1, 2, 4])];
    StoredMembership::new(Some(log_id()), Membership::new_with_defaults(voters, [5]))
}

fn sample_entries() -> Vec<RaftEntry> {
    let payloads = [
        EntryPayload::Blank,
        EntryPayload::Normal(EntryData("an entry of the model's".into())),
        EntryPayload::Membership(membership().membership().clone()),
    ];
    payloads.into_iter().map(|payload| RaftEntry { log_id: log_id(), payload }).collect()
}

/// A part of a file in a snapshot transfer.
#[derive(Debug, Clone)]
pub struct Chunk {
    /// Its number in the manifest.
    pub file: u32,
    pub offset: u64,
    pub bytes: Bytes,
}

/// Receives a snapshot onto a disk. A complete one is dropped without being installed.
pub async fn receive_snapshot(
    disk: Arc<dyn Disk>,
    manifest: &Bytes,
    chunks: impl IntoIterator<Item = Chunk>,
) -> io::Result<()> {
    let snapshots = Snapshots::open(disk)?;
    let mut receiver = snapshots.receive(manifest)?;
    for Chunk { file, offset, bytes } in chunks {
        receiver.chunk(file, offset, &bytes)?;
    }
    let snapshot = receiver.finish().await?;
    snapshot.check().expect("received files match the manifest");
    for (file, len) in snapshot.files() {
        let expected_len = usize::try_from(len).expect("it was received into memory");
        let read = snapshot.read(file, 0, expected_len).expect("every file of the manifest exists");
        assert_eq!(read.len(), expected_len, "a file has another length than in the manifest");
    }
    Ok(())
}

/// Whether the bytes are a value. A valid one must stay the same when it is written and read again.
fn is_value<T: PartialEq + Debug>(
    value: &Bytes,
    decode: impl Fn(&Bytes) -> io::Result<T>,
    encode: impl Fn(&T) -> Bytes,
) -> bool {
    let Ok(decoded) = decode(value) else { return false };
    let again = decode(&encode(&decoded)).expect("a written value can be read");
    assert_eq!(again, decoded, "a written value reads the same");
    true
}

/// Whether the bytes are a message of openraft. It compares encoded messages, because not all types of
/// messages can be compared.
fn is_message<T: Message>(bytes: &[u8]) -> bool {
    let Ok(decoded) = raft_wire::decode::<T>(bytes) else { return false };
    let encoded = raft_wire::encode(decoded);
    let again = raft_wire::decode::<T>(&encoded).expect("a sent message can be read");
    assert_eq!(raft_wire::encode(again), encoded, "a sent message reads the same");
    true
}
