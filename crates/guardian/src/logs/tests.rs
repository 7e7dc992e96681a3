use std::{ops::Range, sync::mpsc};

use capstan_base::{ids::Epoch, time::Timestamp};
use tempfile::TempDir;

use super::{spool::Spool, store::LogStore, *};
use crate::TryKey;

const PIECE_BYTES: u64 = 1_000;

fn key(request: u8) -> LogKey {
    (RequestId([request; 12]), JobId(*b"aB3x"), TryNo(1))
}

/// Its time is its offset, and so is each byte, modulo a prime.
fn piece(stream: Stream, number: u64) -> OutputPiece {
    let start = number * PIECE_BYTES;
    let bytes = (start..start + PIECE_BYTES).map(|offset| (offset % 251) as u8).collect();
    OutputPiece { at: Timestamp(start), stream, start, bytes }
}

fn empty() -> (TempDir, LogDirectory, LogStore) {
    let data = tempfile::tempdir().unwrap();
    let logs = LogDirectory::of(data.path());
    (data, logs.clone(), LogStore::new(logs))
}

fn write(store: &mut LogStore, request: u8, numbers: Range<u64>) {
    for number in numbers {
        store.append(key(request), &[piece(Stream::Stdout, number)]);
    }
}

fn read_all(logs: &LogDirectory, request: u8) -> Vec<OutputPiece> {
    let mut all = Vec::new();
    let mut after = OutputPlace::default();
    loop {
        let page = logs.read(key(request), after).unwrap();
        if page.is_empty() {
            return all;
        }
        assert!(page[1..].iter().map(segment::stored_bytes).sum::<usize>() < PAGE_BYTES);
        for piece in page {
            let place = if piece.stream == Stream::Stdout { &mut after.stdout } else { &mut after.stderr };
            *place = piece.start + PIECE_BYTES;
            all.push(piece);
        }
    }
}

/// The numbers of the pieces that a log has.
fn kept(logs: &LogDirectory, request: u8) -> Vec<u64> {
    let pieces = read_all(logs, request);
    assert!(pieces.iter().all(|read| *read == piece(read.stream, read.start / PIECE_BYTES)));
    pieces.iter().map(|piece| piece.start / PIECE_BYTES).collect()
}

#[test]
fn both_streams_are_read_in_order_from_any_place() {
    let (_data, logs, mut store) = empty();
    let mut written: Vec<_> = (0..400).map(|number| piece(Stream::Stdout, number)).collect();
    written.insert(300, OutputPiece { at: Timestamp(299_500), ..piece(Stream::Stderr, 0) });
    store.append(key(1), &written);
    assert!(read_all(&logs, 1) == written);
    let rest = logs.read(key(1), OutputPlace { stdout: 399_998, stderr: u64::MAX }).unwrap();
    assert_eq!((rest.len(), rest[0].start, &*rest[0].bytes), (1, 399_998, &written[400].bytes[998..]));
}

#[test]
fn a_long_stream_keeps_its_start_and_its_end_also_across_writers() {
    let (_data, logs, _) = empty();
    for numbers in [0..150, 150..500] {
        let mut store = LogStore::new(logs.clone());
        store.stream_bytes_max = 200 * PIECE_BYTES;
        write(&mut store, 1, numbers);
    }
    assert_eq!(kept(&logs, 1), Vec::from_iter((0..100).chain(398..500)));
}

#[test]
fn the_budget_evicts_the_oldest_ended_log_and_then_drops_output() {
    let (_data, logs, mut store) = empty();
    store.set_budget(100 * segment::stored_bytes(&piece(Stream::Stdout, 0)) as u64);
    for request in 1..=3 {
        write(&mut store, request, 0..30);
    }
    for request in 2..=3 {
        store.close(key(request));
    }
    let sizes = || [1, 2, 3, 4].map(|request| kept(&logs, request).len());
    write(&mut store, 4, 0..30);
    assert_eq!(sizes(), [30, 0, 30, 30]);
    write(&mut store, 4, 30..80);
    assert_eq!(sizes(), [30, 0, 0, 70]);
    store.close(key(1));
    write(&mut store, 4, 80..90);
    assert_eq!(kept(&logs, 4), Vec::from_iter((0..70).chain(80..90)));
}

#[test]
fn a_torn_record_is_a_gap() {
    let (_data, logs, mut store) = empty();
    write(&mut store, 1, 0..2);
    write(&mut LogStore::new(logs.clone()), 1, 2..3);
    let path = segment::path(&logs.path_of(key(1)), Stream::Stdout, 0);
    let whole = fs::read(&path).unwrap();
    let (first, second) = whole.split_at(whole.len() / 2);
    for rest in [&second[..3], &second[..16], &second[..900], &[0; 99], &[0xff; 99]] {
        fs::write(&path, [first, rest].concat()).unwrap();
        assert_eq!(kept(&logs, 1), [0, 2]);
    }
}

#[test]
fn pruning_removes_only_the_named_requests() {
    let (_data, logs, mut store) = empty();
    for request in 1..=2 {
        write(&mut store, request, 0..1);
    }
    assert_eq!(logs.prune(&[key(1).0].into()).unwrap(), BTreeSet::from([key(2).0]));
    assert_eq!([1, 2].map(|request| kept(&logs, request).len()), [0, 1]);
}

#[test]
fn a_slow_disk_fills_the_queue_and_loses_nothing() {
    let (_data, logs, mut earlier) = empty();
    earlier.append(key(1), &[piece(Stream::Stderr, 0)]);
    let mut spool =
        Spool::start(logs.clone(), crate::forwarding::ForwardingDirectory::of(logs.path())).unwrap();
    let (release, disk) = mpsc::channel::<()>();
    spool.push(move |_| disk.recv().unwrap());
    let (request, job, try_no) = key(1);
    let process = TryKey { request, job, try_no, epoch: Epoch(1) }.into();
    for number in 0..9_000 {
        spool.append(process, vec![piece(Stream::Stdout, number)], (number + 1) * PIECE_BYTES);
    }
    spool.begin_flush(7);
    assert!(spool.poll().is_empty() && spool.is_full() && spool.due_at().is_some());
    release.send(()).unwrap();
    while spool.poll() != [7] {
        spool.flush();
    }
    assert!(spool.poll().is_empty() && !spool.is_full() && spool.due_at().is_none());
    assert_eq!(kept(&logs, 1), Vec::from_iter(0..9_000), "the earlier log of this name is gone");
}
