//! Entries applied with handlers that panic, and entries without commands.

use super::{panics::apply_with, *};
use crate::{
    ids::{DiskId, Incarnation, NodeId, VariableName},
    machine::{
        command::{EncodedCommand, NodeJoined, WriteCondition},
        invariant,
    },
};

const INCARNATION: Incarnation = Incarnation { node: NodeId(1), boot: 1, nonce: 0 };

fn put(seq: u64, name: &str) -> EncodedCommand {
    let name = name.parse().unwrap();
    let put = Command::PutVariable { name, value: "x".into(), condition: WriteCondition::Any };
    EncodedCommand::new(CommandId { incarnation: INCARNATION, seq }, None, put).unwrap()
}

fn entry(commands: Vec<EncodedCommand>) -> Entry {
    Entry::V1 { time: Timestamp(1), settled: vec![], commands }
}

#[test]
fn a_blank_entry_moves_index_and_term_and_its_rows_load_to_the_same() {
    let mut state = with_session();
    let mut rows = std::collections::BTreeMap::new();
    for (index, term) in [(2, 3), (3, 3), (4, 9)] {
        for change in apply_blank(&mut state, index, term) {
            let RowChange::Put { key, value } = change else { panic!("{change:?}") };
            rows.insert(key, value);
        }
        assert_eq!((state.index(), state.term()), (index, term));
    }
    assert_eq!(apply_blank(&mut state, 4, 10), [], "once only");
    assert_eq!(state.term(), 9);
    let mut expected = RowSink::new(4);
    state.dump(&mut expected);
    assert_eq!(expected.finish().1, state.checksum(), "the sum follows the rows");
    let loaded = State::load(rows).unwrap();
    assert_eq!((loaded.index(), loaded.term(), loaded.log_time()), (4, 9, state.log_time()));
}

fn with_session() -> State {
    let joined = NodeJoined {
        incarnation: INCARNATION,
        disk: DiskId(1),
        peer_address: "".into(),
        http_address: "".into(),
        slots: 0,
        job_types: vec![],
    };
    let id = CommandId { incarnation: INCARNATION, seq: 0 };
    let mut state = State::default();
    apply(&mut state, 1, &entry(vec![EncodedCommand::new(id, None, Command::NodeJoined(joined)).unwrap()]));
    state
}

/// The real dispatch table, plus a bug for variables whose name says where it panics.
fn buggy(state: &State, at: Timestamp, command: &Command) -> Decision {
    let Command::PutVariable { name, .. } = command else { return decide(state, at, command) };
    let (response, mut events) = decide(state, at, command)?;
    match name.as_str() {
        "bug.deciding" => panic!("the handler broke on {name}"),
        // Evolve panics after half of the command's changes.
        "bug.evolving" => events.push(Event::VariableDeleted { name: "missing".parse().unwrap() }),
        _ => {}
    }
    Ok((response, events))
}

#[test]
fn a_panic_is_contained_to_its_command() {
    for (name, message) in [
        ("bug.deciding", "the handler broke on bug.deciding"),
        ("bug.evolving", "only a variable that exists is deleted"),
    ] {
        let poisoned = entry(vec![put(1, "a"), put(2, name), put(3, "b"), put(4, name), put(5, "c")]);
        let mut state = with_session();
        let applied = apply_with(&mut state, 2, &poisoned, buggy);

        let bug = Err(Rejection::Bug { message: message.to_owned() });
        let replies: Vec<_> = applied.replies.into_iter().map(|(_, reply)| reply).collect();
        let put = |revision| Ok(CommandOutput::VariablePut { revision, created: true });
        assert_eq!(replies, [put(1), bug.clone(), put(2), bug, put(3)], "{name}");
        let names: Vec<_> = state.variables.iter().map(|(name, _)| name.as_str()).collect();
        assert_eq!(names, ["a", "b", "c"]);
        assert_eq!(applied.events.len(), 3);
        assert_eq!(invariant::check(&state), Ok(()));
    }
}

#[test]
fn a_contained_bug_changes_as_little_as_a_refusal() {
    let commands = || vec![put(1, "a"), put(2, "bug.evolving"), put(3, "b")];
    let mut poisoned = with_session();
    let contained = apply_with(&mut poisoned, 2, &entry(commands()), buggy);
    let refusing = |state: &State, at: Timestamp, command: &Command| match command {
        Command::PutVariable { name, .. } if *name == "bug.evolving".parse::<VariableName>().unwrap() => {
            Err(Rejection::Bug { message: "only a variable that exists is deleted".to_owned() })
        }
        _ => decide(state, at, command),
    };
    let mut refused = with_session();
    assert_eq!(apply_with(&mut refused, 2, &entry(commands()), refusing), contained);
    assert_eq!(refused, poisoned);
}

#[test]
fn the_reply_of_a_contained_command_is_remembered() {
    let mut state = with_session();
    let first = apply_with(&mut state, 2, &entry(vec![put(1, "bug.deciding")]), buggy);
    // The command arrives again after the bug was fixed. Its sender already knows that nothing happened.
    let second = apply(&mut state, 3, &entry(vec![put(1, "bug.deciding")]));
    assert_eq!(first.replies, second.replies);
    assert!(state.variables.is_empty());
}
