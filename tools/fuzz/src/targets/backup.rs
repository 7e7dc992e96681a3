//! Reads backups.

use bytes::Bytes;
use capstan_backup::{BackupReader, Header, Row, Writer, fuzzing, verify};
use serde::{Deserialize, Serialize};

use super::world::World;
use crate::{Seed, Target, Verdict};

pub(crate) const TARGET: Target = Target { name: "backup", run, seeds };

/// A file without its checksums and its compression.
#[derive(Serialize, Deserialize)]
struct Plain {
    /// The second line.
    header: String,
    /// The contents of the frames.
    frames: Vec<Bytes>,
}

/// Feeds a backup file to the reader. If the first byte is even, the rest is the file itself. Otherwise it is a
/// [`Plain`] in postcard, which gets valid compression and checksums first.
fn run(input: &[u8]) -> Verdict {
    let Some((mode, rest)) = input.split_first() else { return Verdict::Refused };
    if mode & 1 == 0 {
        return Verdict::of(read(rest));
    }
    let Ok(Plain { header, frames }) = postcard::from_bytes(rest) else { return Verdict::Refused };
    Verdict::of(fuzzing::framed(&header, &frames).is_ok_and(|file| read(&file)))
}

/// Reads a file, and returns whether it has any rows. If it is intact, checks that its rows survive a round trip.
fn read(file: &[u8]) -> bool {
    let Ok(mut reader) = BackupReader::new(file) else { return false };
    let header = reader.header().clone();
    let rows: Vec<Row> = reader.by_ref().map_while(Result::ok).collect();
    if let Ok(summary) = reader.finish() {
        let again = BackupReader::new(&write(&header, &rows)[..]).and_then(BackupReader::finish);
        assert_eq!(again.expect("a new file is intact"), summary, "rows change when they are written again");
        // It may refuse the file, but must not panic.
        drop(verify(file));
    }
    !rows.is_empty()
}

fn write(header: &Header, rows: &[Row]) -> Vec<u8> {
    let mut writer = Writer::new(Vec::new(), header).expect("memory takes all bytes");
    for (key, value) in rows {
        writer.row(key, value).expect("memory takes all bytes");
    }
    writer.finish().expect("memory takes all bytes")
}

/// Returns the backup of a small cluster as [`Plain`] files: with its rows in one frame, in two frames, and without
/// their second half.
fn seeds() -> Vec<Seed> {
    let World { state, rows, .. } = World::small();
    let header = Header {
        cluster: state.cluster.expect("it was founded").id.to_string(),
        index: state.index(),
        term: state.term(),
        time: "2026-12-18T12:05:00Z".to_owned(),
        version: state.version(),
        program: "0.2.0".to_owned(),
        node: 1,
        checksum: format!("{:032x}", state.checksum()),
    };
    let rows: Vec<Row> = rows.into_iter().collect();
    let file = write(&header, &rows);

    let header_line = file.split(|byte| *byte == b'\n').nth(1).expect("a file has two lines");
    let summary = BackupReader::new(&file[..]).and_then(BackupReader::finish).expect("a new file is intact");
    // The first byte of a frame is its kind: 1 for rows, and 2 for the summary.
    let summary_frame =
        Bytes::from(postcard::to_extend(&summary, vec![2_u8]).expect("summaries are serialisable"));
    let stream: Vec<u8> = rows.iter().flat_map(encode_row).collect();
    let plain = |name, parts: &[&[u8]]| {
        let parts = parts.iter().map(|part| Bytes::from([&[1_u8][..], *part].concat()));
        let frames = parts.chain([summary_frame.clone()]).collect();
        let plain = Plain { header: String::from_utf8_lossy(header_line).into_owned(), frames };
        let encoded = postcard::to_stdvec(&plain).expect("files are serialisable");
        // The leading 1 tells `run` that a `Plain` file follows.
        Seed::new(name, [&[1][..], &encoded].concat())
    };
    let (start, end) = stream.split_at(stream.len() / 2);
    vec![plain("whole", &[&stream[..]]), plain("in-parts", &[start, end]), plain("incomplete", &[start])]
}

/// A row, as it stands in a frame.
fn encode_row((key, value): &Row) -> Vec<u8> {
    let length = |part: &Bytes| u32::try_from(part.len()).expect("small rows").to_le_bytes();
    [&length(key)[..], &length(value)[..], &key[..], &value[..]].concat()
}
