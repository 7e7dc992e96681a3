//! Receives snapshots from other nodes: the manifest, and then the files in parts.

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use capstan_raft_store::fuzzing::{self, Chunk};
use capstan_testing::VolatileDisk;
use serde::{Deserialize, Serialize};

use crate::{Seed, Target, Verdict, runtime};

pub(crate) const TARGET: Target = Target { name: "snapshot", run, seeds };

#[derive(Serialize, Deserialize)]
struct Stream {
    /// The files in the manifest, with their names.
    files: Vec<(String, Bytes)>,
    /// The parts that arrive, as file, offset and bytes. Without them, all files arrive in order.
    parts: Option<Vec<(u32, u64, Bytes)>>,
}

/// The first byte selects the format of the rest: a manifest, a manifest without its checksum, or a
/// [`Stream`].
fn run(input: &[u8]) -> Verdict {
    let Some((mode, rest)) = input.split_first() else { return Verdict::Refused };
    Verdict::of(match mode & 3 {
        0 => check_manifest(&Bytes::copy_from_slice(rest)),
        1 => check_manifest(&fuzzing::sealed(rest)),
        _ => match postcard::from_bytes(rest) {
            Ok(stream) => check_stream(&stream),
            Err(_) => return Verdict::Refused,
        },
    })
}

fn check_manifest(bytes: &Bytes) -> bool {
    let understood = fuzzing::manifest(bytes);
    let disk = VolatileDisk::default();
    let received = runtime::block_on(fuzzing::receive_snapshot(Arc::new(disk.clone()), bytes, []));
    assert!(understood || received.is_err(), "a snapshot arrived with an invalid manifest");
    assert_eq!(disk.files(), [""; 0], "a snapshot that was not installed left files");
    understood
}

/// Receives a stream. It must succeed if all files arrive in order and have different, plain names.
fn check_stream(stream: &Stream) -> bool {
    let mut files = stream.files.clone();
    files.sort_by(|a, b| a.0.cmp(&b.0));
    let manifest = fuzzing::manifest_of(&files);
    let whole = (0..).zip(&files).map(|(file, (_, bytes))| Chunk { file, offset: 0, bytes: bytes.clone() });
    let chunks: Vec<_> = match &stream.parts {
        None => whole.collect(),
        Some(parts) => {
            let part = |(file, offset, bytes): &(_, _, Bytes)| Chunk {
                file: *file,
                offset: *offset,
                bytes: bytes.clone(),
            };
            parts.iter().map(part).collect()
        }
    };
    let disk = VolatileDisk::default();
    let received = runtime::block_on(fuzzing::receive_snapshot(Arc::new(disk.clone()), &manifest, chunks));

    let names: BTreeSet<_> = files.iter().map(|(name, _)| name).collect();
    let is_plain =
        |name: &str| !matches!(name, "" | "." | "..") && !name.contains(['/', '\0']) && name.len() <= 255;
    let arrives_in_order = stream.parts.is_none();
    let has_unique_names = names.len() == files.len();
    if arrives_in_order && has_unique_names && names.iter().all(|name| is_plain(name)) {
        received.as_ref().expect("a complete snapshot is accepted");
    }
    assert_eq!(disk.files(), [""; 0], "a snapshot that was not installed left files");
    received.is_ok()
}

/// Returns a snapshot of three files in each format of [`run`], whose mode is the first byte.
fn seeds() -> Vec<Seed> {
    let files: Vec<(String, Bytes)> = vec![
        ("000012.sst".to_owned(), "rows of the state".into()),
        ("CURRENT".to_owned(), "MANIFEST-000005\n".into()),
        ("empty".to_owned(), Bytes::new()),
    ];
    let manifest = fuzzing::manifest_of(&files);
    let stream = |name, parts| {
        let stream = Stream { files: files.clone(), parts };
        let encoded = postcard::to_stdvec(&stream).expect("streams are serialisable");
        Seed::new(name, [&[2][..], &encoded].concat())
    };
    let parts = vec![
        (0, 0, "rows of ".into()),
        (0, 0, "rows".into()),
        (1, 0, "MANIFEST-000005\n".into()),
        (0, 8, "the state".into()),
    ];
    vec![
        Seed::new("manifest", [&[0][..], &manifest].concat()),
        // The body is the manifest without its checksum.
        Seed::new("manifest-body", [&[1][..], &manifest[4..]].concat()),
        stream("whole", None),
        stream("in-parts", Some(parts)),
    ]
}
