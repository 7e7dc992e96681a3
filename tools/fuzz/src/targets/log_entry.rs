//! Reads entries of the log: values of the store, the entries of the model in them, and their sealed
//! commands.

use bytes::Bytes;
use capstan_model::{
    machine::{
        command::{Act, DecodedCommand, EncodedCommand, Entry, SettledMark},
        versions,
    },
    time::Timestamp,
};
use capstan_raft_store::fuzzing;

use super::world::{World, author, commands, raise, sample_idempotency};
use crate::{Seed, Target, Verdict};

pub(crate) const TARGET: Target = Target { name: "log_entry", run, seeds };

/// The first byte selects the format of the rest: a value of the log store, such a value without its checksum, or an
/// entry.
fn run(input: &[u8]) -> Verdict {
    let Some((mode, rest)) = input.split_first() else { return Verdict::Refused };
    Verdict::of(match mode & 3 {
        0 => fuzzing::log_values(&Bytes::copy_from_slice(rest)),
        1 => fuzzing::log_values(&fuzzing::sealed(rest)),
        _ => check_entry(rest),
    })
}

/// Decodes an entry of the model, checks that it and its commands survive a round trip, and applies it to a small
/// cluster. Returns whether it could be decoded.
fn check_entry(bytes: &[u8]) -> bool {
    let Ok(entry) = postcard::from_bytes::<Entry>(bytes) else { return false };
    let written = postcard::to_stdvec(&entry).expect("entries are serialisable");
    assert_eq!(
        postcard::from_bytes(&written).as_ref(),
        Ok(&entry),
        "an entry changes when it is written and read again"
    );

    let commands = match &entry {
        Entry::V1 { commands, .. } => &commands[..],
        Entry::V2 { .. } => &[],
    };
    for sealed in commands {
        if let Ok(opened) = sealed.open()
            && let Ok(again) = EncodedCommand::seal(sealed.id, opened.clone())
        {
            assert_eq!(again.open(), Ok(opened), "a command changes when it is sealed and opened again");
        }
    }

    let mut world = World::small();
    world.apply(&entry);
    world.check();
    true
}

/// Returns sample entries of the model (mode 2 of [`run`]), and sample values of the stored log (mode 0).
fn seeds() -> Vec<Seed> {
    let mut world = World::small();
    let mut sealed = |idempotency, command| {
        EncodedCommand::new(world.next_id(1), idempotency, command).expect("a small command")
    };
    let one_of_each: Vec<_> = commands().into_iter().map(|(_, command)| sealed(None, command)).collect();
    let (_, put) = commands().swap_remove(3);
    let called = sealed(Some(sample_idempotency()), put.clone());
    let opened =
        DecodedCommand { author: Some(author()), idempotency: Some(sample_idempotency()), command: put };
    let authored = EncodedCommand::seal(called.id, opened).expect("a small command");
    let undecodable = EncodedCommand { bytes: "no command".into(), ..called.clone() };

    let incarnation = called.id.incarnation;
    let time = Timestamp(1_700_000_000_000_000_001);
    let encoded =
        |entry: &Entry| [&[2][..], &postcard::to_stdvec(entry).expect("entries are serialisable")].concat();
    let entry = |commands| {
        let settled = vec![SettledMark { incarnation, below: 4 }];
        encoded(&Entry::V1 { time, settled, commands })
    };
    let act = Act::Raise(Box::new(raise(versions::MEMBERS + 1)));
    let model = [
        Seed::new("one-each", entry(one_of_each)),
        Seed::new("called", entry(vec![called])),
        Seed::new("authored", entry(vec![authored])),
        Seed::new("undecodable", entry(vec![undecodable])),
        Seed::new("raise", encoded(&Entry::V2 { time, act })),
    ];

    // These two values belong to the target `stored_rows`.
    let stored =
        fuzzing::sample_values().into_iter().filter(|(name, _)| !matches!(*name, "applied" | "members"));
    model
        .into_iter()
        .chain(stored.map(|(name, value)| Seed::new(name, [&[0][..], &value].concat())))
        .collect()
}
