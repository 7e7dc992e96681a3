//! The bytes of Raft's messages between nodes.
//!
//! The first release sent the types of openraft 0.10.0-alpha.37. These are our own, with the same bytes, so
//! that nodes still understand each other after an update of the library. Log ids and memberships have the
//! same bytes here as on the disk.

use std::io;

use bytes::Bytes;
use openraft::{
    EntryPayload,
    raft::{
        AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderError,
        TransferLeaderRequest, VoteRequest, VoteResponse,
    },
    vote::RaftLeaderId,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    storage::rows::{Members, MembersAt, StoredLogId},
    type_config::{self, EntryData, LogId, RaftEntry, SnapshotMeta, TypeConfig},
};

/// A message of openraft that travels between nodes.
pub(crate) trait Message: Sized {
    /// Its form on the way.
    type Wire: Serialize + DeserializeOwned + From<Self> + Into<Self>;
}

pub(crate) fn encode<M: Message>(message: M) -> Bytes {
    postcard::to_extend(&M::Wire::from(message), Vec::with_capacity(256))
        .expect("messages are serialisable")
        .into()
}

pub(crate) fn decode<M: Message>(bytes: &[u8]) -> io::Result<M> {
    let wire: M::Wire =
        postcard::from_bytes(bytes).map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e))?;
    Ok(wire.into())
}

/// The wire form of a Raft vote.
#[derive(Serialize, Deserialize)]
pub(crate) struct Vote {
    term: u64,
    /// An option that always has a value: openraft had votes without a candidate once.
    #[serde(with = "always_some")]
    candidate: u64,
    committed: bool,
}

/// The wire form of Raft's `AppendEntries` request.
#[derive(Serialize, Deserialize)]
pub(crate) struct Append {
    vote: Vote,
    previous: Option<StoredLogId>,
    entries: Vec<Entry>,
    committed: Option<StoredLogId>,
}

#[derive(Serialize, Deserialize)]
struct Entry {
    id: StoredLogId,
    payload: Payload,
}

#[derive(Serialize, Deserialize)]
enum Payload {
    Blank,
    Normal(Bytes),
    Membership(Members),
}

/// The wire form of the response to Raft's `AppendEntries`.
#[derive(Serialize, Deserialize)]
pub(crate) enum AppendReply {
    Success,
    PartialSuccess(Option<StoredLogId>),
    Conflict,
    HigherVote(Vote),
}

/// Asks for a vote or a pre-vote.
#[derive(Serialize, Deserialize)]
pub(crate) struct Candidacy {
    vote: Vote,
    last: Option<StoredLogId>,
    is_transfer: bool,
}

/// The wire form of the response to Raft's `RequestVote`.
#[derive(Serialize, Deserialize)]
pub(crate) struct VoteReply {
    vote: Vote,
    is_granted: bool,
    last: Option<StoredLogId>,
}

/// The wire form of a request to transfer leadership.
#[derive(Serialize, Deserialize)]
pub(crate) struct Transfer {
    from: Vote,
    to: u64,
    last: Option<StoredLogId>,
}

/// The wire form of the response to a request to transfer leadership.
#[derive(Serialize, Deserialize)]
pub(crate) struct TransferReply(Result<(), TransferRefusal>);

#[derive(Serialize, Deserialize)]
enum TransferRefusal {
    VoteChanged { expected: Vote, actual: Vote },
    LogNotFlushed { expected: Option<StoredLogId>, actual: Option<StoredLogId> },
}

/// The end of a snapshot's transfer.
#[derive(Serialize, Deserialize)]
pub(crate) struct SnapshotSent {
    vote: Vote,
    last: Option<StoredLogId>,
    membership: MembersAt,
    /// Always empty: snapshots had ids once.
    id: String,
}

/// The wire form of a follower's response after it has installed a snapshot.
#[derive(Serialize, Deserialize)]
pub(crate) struct SnapshotInstalled {
    vote: Vote,
}

impl Message for AppendEntriesRequest<TypeConfig> {
    type Wire = Append;
}

impl Message for AppendReply {
    type Wire = Self;
}

impl Message for VoteRequest<TypeConfig> {
    type Wire = Candidacy;
}

impl Message for VoteResponse<TypeConfig> {
    type Wire = VoteReply;
}

impl Message for TransferLeaderRequest<TypeConfig> {
    type Wire = Transfer;
}

impl Message for Result<(), TransferLeaderError<TypeConfig>> {
    type Wire = TransferReply;
}

impl Message for (type_config::Vote, SnapshotMeta) {
    type Wire = SnapshotSent;
}

impl Message for SnapshotResponse<TypeConfig> {
    type Wire = SnapshotInstalled;
}

impl From<type_config::Vote> for Vote {
    fn from(vote: type_config::Vote) -> Self {
        Self { term: vote.leader_id.term, candidate: vote.leader_id.voted_for, committed: vote.committed }
    }
}

impl From<Vote> for type_config::Vote {
    fn from(vote: Vote) -> Self {
        Self { leader_id: RaftLeaderId::new(vote.term, vote.candidate), committed: vote.committed }
    }
}

impl From<RaftEntry> for Entry {
    fn from(entry: RaftEntry) -> Self {
        let payload = match entry.payload {
            EntryPayload::Blank => Payload::Blank,
            EntryPayload::Normal(data) => Payload::Normal(data.0),
            EntryPayload::Membership(membership) => Payload::Membership((&membership).into()),
        };
        Self { id: entry.log_id.into(), payload }
    }
}

impl From<Entry> for RaftEntry {
    fn from(entry: Entry) -> Self {
        let payload = match entry.payload {
            Payload::Blank => EntryPayload::Blank,
            Payload::Normal(bytes) => EntryPayload::Normal(EntryData(bytes)),
            Payload::Membership(members) => EntryPayload::Membership(members.into()),
        };
        Self { log_id: entry.id.into(), payload }
    }
}

impl From<AppendEntriesRequest<TypeConfig>> for Append {
    fn from(request: AppendEntriesRequest<TypeConfig>) -> Self {
        Self {
            vote: request.vote.into(),
            previous: request.prev_log_id.map(Into::into),
            entries: request.entries.into_iter().map(Into::into).collect(),
            committed: request.leader_commit.map(Into::into),
        }
    }
}

impl From<Append> for AppendEntriesRequest<TypeConfig> {
    fn from(append: Append) -> Self {
        Self {
            vote: append.vote.into(),
            prev_log_id: append.previous.map(Into::into),
            entries: append.entries.into_iter().map(Into::into).collect(),
            leader_commit: append.committed.map(Into::into),
        }
    }
}

impl From<AppendResult<TypeConfig>> for AppendReply {
    fn from(result: AppendResult<TypeConfig>) -> Self {
        match result {
            // Raft accepts all entries of an append, or none.
            Ok(_) => Self::Success,
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote.into()),
        }
    }
}

impl AppendReply {
    /// Converts the reply to openraft's result. `previous` is the log id before the entries of the request, and `last`
    /// is the one at their end. Returns `None` for a conflict without `previous`, which no correct follower sends.
    pub(crate) fn into_result(
        self,
        previous: Option<LogId>,
        last: Option<LogId>,
    ) -> Option<AppendResult<TypeConfig>> {
        Some(match self {
            Self::Success => Ok(last),
            Self::PartialSuccess(upto) => Ok(upto.map(Into::into)),
            Self::Conflict => Err(AppendError::Conflict { log_id: previous?, hint: None }),
            Self::HigherVote(vote) => Err(AppendError::HigherVote(vote.into())),
        })
    }
}

impl From<VoteRequest<TypeConfig>> for Candidacy {
    fn from(request: VoteRequest<TypeConfig>) -> Self {
        Self {
            vote: request.vote.into(),
            last: request.last_log_id.map(Into::into),
            is_transfer: request.leadership_transfer_from.is_some(),
        }
    }
}

impl From<Candidacy> for VoteRequest<TypeConfig> {
    fn from(candidacy: Candidacy) -> Self {
        let vote = candidacy.vote.into();
        Self {
            vote,
            last_log_id: candidacy.last.map(Into::into),
            // The message does not say which leader hands over. The receiver replaces this by its own vote.
            leadership_transfer_from: candidacy.is_transfer.then_some(vote),
        }
    }
}

impl From<VoteResponse<TypeConfig>> for VoteReply {
    fn from(response: VoteResponse<TypeConfig>) -> Self {
        Self {
            vote: response.vote.into(),
            is_granted: response.vote_granted,
            last: response.last_log_id.map(Into::into),
        }
    }
}

impl From<VoteReply> for VoteResponse<TypeConfig> {
    fn from(voted: VoteReply) -> Self {
        Self {
            vote: voted.vote.into(),
            vote_granted: voted.is_granted,
            last_log_id: voted.last.map(Into::into),
        }
    }
}

impl From<TransferLeaderRequest<TypeConfig>> for Transfer {
    fn from(request: TransferLeaderRequest<TypeConfig>) -> Self {
        Self {
            from: (*request.from_leader()).into(),
            to: *request.to_node_id(),
            last: request.last_log_id().copied().map(Into::into),
        }
    }
}

impl From<Transfer> for TransferLeaderRequest<TypeConfig> {
    fn from(transfer: Transfer) -> Self {
        Self::new(transfer.from.into(), transfer.to, transfer.last.map(Into::into))
    }
}

impl From<Result<(), TransferLeaderError<TypeConfig>>> for TransferReply {
    fn from(response: Result<(), TransferLeaderError<TypeConfig>>) -> Self {
        Self(response.map_err(|refusal| match refusal {
            TransferLeaderError::VoteChanged { expected, actual } => {
                TransferRefusal::VoteChanged { expected: expected.into(), actual: actual.into() }
            }
            TransferLeaderError::LogNotFlushed { expected, actual } => TransferRefusal::LogNotFlushed {
                expected: expected.map(Into::into),
                actual: actual.map(Into::into),
            },
        }))
    }
}

impl From<TransferReply> for Result<(), TransferLeaderError<TypeConfig>> {
    fn from(transferred: TransferReply) -> Self {
        transferred.0.map_err(|refusal| match refusal {
            TransferRefusal::VoteChanged { expected, actual } => {
                TransferLeaderError::VoteChanged { expected: expected.into(), actual: actual.into() }
            }
            TransferRefusal::LogNotFlushed { expected, actual } => TransferLeaderError::LogNotFlushed {
                expected: expected.map(Into::into),
                actual: actual.map(Into::into),
            },
        })
    }
}

impl From<(type_config::Vote, SnapshotMeta)> for SnapshotSent {
    fn from((vote, meta): (type_config::Vote, SnapshotMeta)) -> Self {
        Self {
            vote: vote.into(),
            last: meta.last_log_id.map(Into::into),
            membership: (&meta.last_membership).into(),
            // The wire format has a field for a snapshot id, which is unused.
            id: String::new(),
        }
    }
}

impl From<SnapshotSent> for (type_config::Vote, SnapshotMeta) {
    fn from(sent: SnapshotSent) -> Self {
        let meta =
            SnapshotMeta { last_log_id: sent.last.map(Into::into), last_membership: sent.membership.into() };
        (sent.vote.into(), meta)
    }
}

impl From<SnapshotResponse<TypeConfig>> for SnapshotInstalled {
    fn from(response: SnapshotResponse<TypeConfig>) -> Self {
        Self { vote: response.vote.into() }
    }
}

impl From<SnapshotInstalled> for SnapshotResponse<TypeConfig> {
    fn from(installed: SnapshotInstalled) -> Self {
        Self::new(installed.vote.into())
    }
}

mod always_some {
    use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};

    pub(super) fn serialize<S: Serializer>(value: &u64, to: S) -> Result<S::Ok, S::Error> {
        Some(value).serialize(to)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
        Option::deserialize(from)?.ok_or_else(|| D::Error::custom("a vote without a candidate"))
    }
}

#[cfg(test)]
mod tests;
