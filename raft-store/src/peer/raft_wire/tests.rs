//! The bytes below are those of the first release. They must never change.

use capstan_model::ids::hex;
use openraft::Membership;

use super::*;
use crate::type_config::StoredMembership;

fn vote(term: u64, candidate: u64) -> type_config::Vote {
    type_config::Vote::new(term, candidate)
}

fn leader() -> type_config::Vote {
    type_config::Vote::new_committed(300, 2)
}

fn log_id(index: u64) -> LogId {
    LogId::new(2.into(), index)
}

fn joint() -> Membership<u64, openraft::EmptyNode> {
    Membership::new_with_defaults(vec![[1, 2, 3].into(), [2, 3, 4].into()], [5])
}

/// Checks that a message has these bytes, and that it can be read.
fn check<M: Message>(name: &str, message: M, expected: &str) {
    let bytes = encode(message);
    assert_eq!(hex(&bytes), expected, "{name}");
    assert_eq!(encode(decode::<M>(&bytes).unwrap()), bytes, "{name}");
    let is_cut = decode::<M>(&bytes[..bytes.len() - 1]).is_err();
    assert!(is_cut, "{name}: a cut message is refused");
}

#[test]
fn appends() {
    let payloads = [
        EntryPayload::Blank,
        EntryPayload::Normal(EntryData("ZZZ".into())),
        EntryPayload::Membership(joint()),
    ];
    let entries = payloads.into_iter().zip(301..);
    let append = AppendEntriesRequest::<TypeConfig> {
        vote: leader(),
        prev_log_id: Some(log_id(300)),
        entries: entries.map(|(payload, index)| RaftEntry { log_id: log_id(index), payload }).collect(),
        leader_commit: Some(log_id(300)),
    };
    let heartbeat = AppendEntriesRequest::<TypeConfig> {
        vote: leader(),
        prev_log_id: None,
        entries: vec![],
        leader_commit: None,
    };
    check(
        "append",
        append,
        "ac020102010102ac020302ad020002ae0201035a5a5a02af02020203010203030203040501020304050102ac02",
    );
    check("heartbeat", heartbeat, "ac02010201000000");
    check("success", AppendReply::Success, "00");
    check("partial success", AppendReply::PartialSuccess(Some(log_id(300).into())), "010102ac02");
    check("conflict", AppendReply::Conflict, "02");
    check("higher vote", AppendReply::HigherVote(leader().into()), "03ac02010201");
}

#[test]
fn the_response_to_an_append_gets_its_log_ids_from_the_request() {
    let previous = log_id(3);
    let last = Some(log_id(5));
    let conflict = AppendError::<TypeConfig>::Conflict { log_id: previous, hint: None };
    for result in [Ok(last), Err(conflict), Err(AppendError::HigherVote(leader()))] {
        assert_eq!(AppendReply::from(result.clone()).into_result(Some(previous), last), Some(result));
    }
    assert_eq!(AppendReply::Conflict.into_result(None, last), None);
}

#[test]
fn votes() {
    let mut request = VoteRequest::<TypeConfig>::new(vote(300, 2), Some(log_id(300)));
    request.leadership_transfer_from = Some(type_config::Vote::new_committed(299, 1));
    check("vote", request, "ac020102000102ac0201");
    let response = VoteResponse::<TypeConfig>::new(leader(), Some(log_id(300)), true);
    check("voted", response, "ac02010201010102ac02");
    assert!(decode::<VoteResponse<TypeConfig>>(&[1, 0, 1, 1, 0]).is_err(), "a vote has a candidate");
}

#[test]
fn transfers_of_leadership() {
    type Response = Result<(), TransferLeaderError<TypeConfig>>;
    let request = TransferLeaderRequest::<TypeConfig>::new(leader(), 3, Some(log_id(300)));
    check("transfer", request, "ac02010201030102ac02");
    check::<Response>("transferred", Ok(()), "00");
    let changed = TransferLeaderError::VoteChanged { expected: leader(), actual: vote(301, 3) };
    check::<Response>("vote changed", Err(changed), "0100ac02010201ad02010300");
    let unflushed = TransferLeaderError::LogNotFlushed { expected: Some(log_id(300)), actual: None };
    check::<Response>("log not flushed", Err(unflushed), "01010102ac0200");
}

#[test]
fn snapshots() {
    let meta = SnapshotMeta {
        last_log_id: Some(log_id(300)),
        last_membership: StoredMembership::new(Some(LogId::new(3.into(), 300)), joint()),
    };
    check("snapshot sent", (leader(), meta), "ac020102010102ac020103ac0202030102030302030405010203040500");
    check("snapshot installed", SnapshotResponse::<TypeConfig>::new(leader()), "ac02010201");
}
