//! Files as they should be, and damaged ones.

use std::collections::BTreeMap;

use bytes::Bytes;
use capstan_model::{
    ids::{ClusterId, CommandId, DiskId, Incarnation, NodeId},
    machine::{
        apply::apply,
        command::{
            Command, EncodedCommand, Entry, Idempotency, IdempotencyScope, NodeJoined, WriteCondition,
        },
        rows::{Key, RowChange, RowSink, Table, row_hash},
        state::State,
        versions,
    },
    time::Timestamp,
};
use proptest::{collection, prelude::*};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::*;

type Rows = BTreeMap<Bytes, Bytes>;

/// Frames are small here, so that a small file has many.
const FRAME_BYTES: usize = 4 << 10;
/// The last entry in the sample.
const INDEX: u64 = 5;
const VARIABLES: u64 = 40;
/// The number of the last command in the sample, which has an idempotency key.
const LAST_COMMAND: u64 = VARIABLES + 2;

/// A small cluster with a row in its archive, and its header.
fn sample() -> (Header, Rows) {
    let incarnation = Incarnation { node: NodeId(1), boot: 1, nonce: 7 };
    let joined = NodeJoined {
        incarnation,
        disk: DiskId(1),
        peer_address: "n1:8741".into(),
        http_address: "n1:8641".into(),
        slots: 4,
        job_types: vec![],
    };
    let put = |number| Command::PutVariable {
        name: format!("v{number}").parse().unwrap(),
        value: noise(number, 3_000).into(),
        condition: WriteCondition::Any,
    };
    let first = [Command::FoundCluster { cluster: ClusterId(0xc1) }, Command::NodeJoined(joined)];
    let commands = first.into_iter().chain((0..VARIABLES).map(put));
    let scope =
        IdempotencyScope { caller: "ann".into(), method: "PUT".into(), path: "/".into(), key: "k".into() };
    let call = |seq| (seq == LAST_COMMAND).then(|| Idempotency { scope: scope.clone(), body_hash: 1 });
    let seal =
        |(seq, command)| EncodedCommand::new(CommandId { incarnation, seq }, call(seq), command).unwrap();
    let entry = Entry::V1 {
        time: Timestamp(1_000_000_000),
        settled: vec![],
        commands: (1..).zip(commands).map(seal).collect(),
    };
    let mut state = State::default();
    let applied = apply(&mut state, INDEX, &entry);
    assert!(applied.replies.iter().all(|(_, reply)| reply.is_ok()), "{:?}", applied.replies);
    let mut rows = Rows::new();
    for change in applied.rows.into_iter().chain(archived(INDEX)) {
        match change {
            RowChange::Put { key, value } => rows.insert(key, value),
            RowChange::Delete { key } => rows.remove(&key),
        };
    }
    let header = Header {
        cluster: ClusterId(0xc1).to_string(),
        index: INDEX,
        term: 1,
        time: "1970-01-01T00:00:01Z".to_owned(),
        version: state.version(),
        program: "0.2.0".to_owned(),
        node: 1,
        checksum: format!("{:032x}", state.checksum()),
    };
    (header, rows)
}

/// A row of the archive, written by the entry at `index`.
fn archived(index: u64) -> Vec<RowChange> {
    let mut sink = RowSink::new(index);
    sink.archive(&Key::new(Table::JobLog).u64(1), &"the log of a try");
    sink.finish().0
}

/// Bytes that cannot be compressed.
fn noise(seed: u64, len: u64) -> Vec<u8> {
    (0..len / 8).flat_map(|at| xxh3_64_with_seed(&at.to_le_bytes(), seed).to_le_bytes()).collect()
}

fn file(header: &Header, rows: &Rows) -> Vec<u8> {
    let mut writer = Writer::new(Vec::new(), header).unwrap();
    writer.content_bytes_max = FRAME_BYTES;
    for (key, value) in rows {
        writer.row(key, value).unwrap();
    }
    writer.finish().unwrap()
}

fn refusal(file: &[u8]) -> String {
    verify(file).unwrap_err().to_string()
}

#[test]
fn an_intact_backup_is_accepted_with_all_its_rows() {
    let (header, rows) = sample();
    let file = file(&header, &rows);
    let verified = verify(&file[..]).unwrap();
    assert_eq!(verified.header, header);
    assert_eq!(verified.summary.rows[&(Table::Variable as u8)], VARIABLES);
    assert_eq!(verified.summary.rows[&(Table::Idempotency as u8)], 1);
    assert_eq!(verified.summary.rows.values().sum::<u64>(), rows.len() as u64);

    let mut reader = BackupReader::new(&file[..]).unwrap();
    let read: Rows = reader.by_ref().map(Result::unwrap).collect();
    assert_eq!(read, rows);
    assert_eq!(reader.finish().unwrap(), verified.summary);
}

#[test]
fn a_backup_has_the_keys_that_it_was_given() {
    let (header, rows) = sample();
    let key = capstan_model::secrets::Key([7; 32]);
    for keys in [vec![], vec![key]] {
        let mut writer = Writer::new(Vec::new(), &header).unwrap();
        writer.content_bytes_max = FRAME_BYTES;
        writer.keys(&keys).unwrap();
        for (key, value) in &rows {
            writer.row(key, value).unwrap();
        }
        let written = writer.finish().unwrap();
        assert_eq!(BackupReader::new(&written[..]).unwrap().keys(), keys);
        assert_eq!(verify(&written[..]).unwrap().header, header);
        assert_eq!(written == file(&header, &rows), keys.is_empty(), "only keys change the format");
    }
}

/// Damages a file. Place and kind follow from the seed.
fn damage(file: &[u8], seed: u64) -> Vec<u8> {
    let draw = |what: u64, below: usize| {
        let drawn = xxh3_64_with_seed(&what.to_le_bytes(), seed) % below as u64;
        drawn as usize
    };
    let from = draw(1, file.len());
    let to = file.len().min(from + 1 + draw(2, 5_000));
    let mut damaged = file.to_vec();
    match seed % 5 {
        0 => damaged[from] ^= 1_u8 << draw(3, 8),
        1 => {
            for byte in &mut damaged[from..to] {
                *byte = !*byte;
            }
        }
        2 => damaged.truncate(from),
        3 => drop(damaged.drain(from..to)),
        _ => damaged.insert(from, draw(3, 256) as u8),
    }
    damaged
}

#[test]
fn five_hundred_damaged_files_are_refused() {
    let (header, rows) = sample();
    let file = file(&header, &rows);
    assert!(file.len() > 20 * FRAME_BYTES, "there are many frames to damage");
    for seed in 0..500 {
        let accepted = verify(&damage(&file, seed)[..]);
        assert!(accepted.is_err(), "seed {seed}: {accepted:?}");
    }
}

#[test]
fn a_backup_that_ends_between_two_frames_is_incomplete() {
    let (header, rows) = sample();
    let mut writer = Writer::new(Vec::new(), &header).unwrap();
    writer.content_bytes_max = FRAME_BYTES;
    let mut ends = vec![writer.get_mut().len()];
    for (key, value) in &rows {
        writer.row(key, value).unwrap();
        ends.push(writer.get_mut().len());
    }
    let file = writer.finish().unwrap();
    ends.dedup();
    assert!(ends.len() > 20, "{ends:?}");
    for end in ends {
        let refused = verify(&file[..end]);
        assert!(matches!(refused, Err(BackupError::Incomplete { .. })), "{end}: {refused:?}");
    }
    let last = BackupReader::new(&file[..file.len() - 1]).unwrap().finish().unwrap_err();
    assert_eq!(last.to_string(), format!("it is incomplete: it ends after {} rows", rows.len()));
}

#[test]
fn the_error_says_what_is_wrong_with_a_file() {
    let (header, rows) = sample();
    let whole = file(&header, &rows);
    let other = file(&Header { node: 2, ..header.clone() }, &rows);
    let start = whole.iter().enumerate().filter(|(_, byte)| **byte == b'\n').nth(1).unwrap().0 + 1;
    let cases = [
        (b"".to_vec(), "it is not a backup of Capstan"),
        (b"another file\n".to_vec(), "it is not a backup of Capstan"),
        (b"PK\x03\x04 a zip file\n".to_vec(), "it is an archive: extract the backup first, with unzip"),
        (b"\x1f\x8b\x08".to_vec(), "it is compressed: extract the backup first, with gzip -d"),
        (b"age-encryption.org/v1\n".to_vec(), "it is encrypted: extract the backup first, with age -d"),
        (
            [&[0; 257][..], b"ustar", &whole].concat(),
            "it is an archive: extract the backup first, with tar -x",
        ),
        (
            b"CAPSTAN BACKUP 2\n".to_vec(),
            "it has format 2, and this binary reads format 1: use a newer binary",
        ),
        ([&other[..start], &whole[start..]].concat(), "it is damaged: frame 1 has a wrong checksum"),
        ([&whole[..], b"\n"].concat(), "it is damaged: there are bytes after its last frame"),
    ];
    for (file, expected) in cases {
        assert_eq!(refusal(&file), expected);
    }
}

#[test]
fn intact_rows_that_are_no_state_are_refused() {
    let (header, rows) = sample();
    let refusal = |header: &Header, rows: &Rows| refusal(&file(header, rows));

    let missing: [fn(&Bytes) -> bool; 2] =
        [|key| key.ends_with(b"v7"), |key| key.first() == Some(&(Table::Idempotency as u8))];
    for is_missing in missing {
        let mut fewer = rows.clone();
        fewer.retain(|key, _| !is_missing(key));
        assert_eq!(fewer.len(), rows.len() - 1);
        let missing = refusal(&header, &fewer);
        assert!(missing.starts_with("its rows are not a valid state: the checksum is "), "{missing}");
    }

    let mut twice = rows.clone();
    let is_variable = |key: &&Bytes| Table::of(key) == Some(Table::Variable);
    let [first, second] = [0, 1].map(|at| rows.keys().filter(is_variable).nth(at).unwrap());
    twice.insert(second.clone(), rows[first].clone());
    let live = twice.iter().filter(|(key, _)| Table::of(key).is_some_and(Table::is_live));
    let checksum = live.fold(0_u128, |sum, (key, value)| sum.wrapping_add(row_hash(key, value)));
    let same_revision = refusal(&Header { checksum: format!("{checksum:032x}"), ..header.clone() }, &twice);
    let expected = "its rows are not a valid state: no two variables have the same revision: ";
    assert!(same_revision.starts_with(expected), "{same_revision}");

    let mut newer = rows.clone();
    for change in archived(INDEX + 1) {
        let RowChange::Put { key, value } = change else { panic!("{change:?}") };
        newer.insert(key, value);
    }
    assert_eq!(
        refusal(&header, &newer),
        "its rows are not a valid state: it ends at entry 5, but entry 6 has written a row"
    );

    let version = versions::NEWEST + 1;
    let future = refusal(&Header { version, ..header }, &rows);
    assert!(future.starts_with(&format!("its cluster had version {version}; ")), "{future}");
}

#[test]
fn rows_out_of_order_are_refused() {
    let (header, _) = sample();
    let mut writer = Writer::new(Vec::new(), &header).unwrap();
    for key in [b"b", b"a"] {
        writer.row(key, b"").unwrap();
    }
    let file = writer.finish().unwrap();
    let refused = BackupReader::new(&file[..]).unwrap().finish().unwrap_err();
    assert_eq!(refused.to_string(), "it is damaged: row 2 is out of order");
}

proptest! {
    #[test]
    fn rows_are_read_as_they_were_written_wherever_frames_cut_them(
        rows in collection::btree_map(
            collection::vec(any::<u8>(), 1..20),
            collection::vec(any::<u8>(), 0..200),
            0..20,
        ),
        frame_bytes in 2..300_usize,
    ) {
        let (header, _) = sample();
        let mut writer = Writer::new(Vec::new(), &header).unwrap();
        writer.content_bytes_max = frame_bytes;
        for (key, value) in &rows {
            writer.row(key, value).unwrap();
        }
        let file = writer.finish().unwrap();
        let read = BackupReader::new(&file[..]).unwrap().map(Result::unwrap);
        let read: BTreeMap<_, _> = read.map(|(key, value)| (key.to_vec(), value.to_vec())).collect();
        prop_assert_eq!(read, rows);
    }
}
