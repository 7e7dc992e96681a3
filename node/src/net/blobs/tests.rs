//! The files of one server. The simulator tests transfers and repairs.

use std::ops::Range;

use capstan_model::ids::RequestId;
use capstan_testing::VolatileDisk;

use super::{files::BlobListing, *};

const REQUEST: RequestId = RequestId([1; 12]);
const CONTENT: &[u8] = b"0123456789";

fn files() -> (Arc<VolatileDisk>, BlobFiles) {
    let disk = Arc::new(VolatileDisk::default());
    (Arc::clone(&disk), BlobFiles::new(disk, 4))
}

fn write_all(files: &BlobFiles, blob: BlobId, content: &[u8]) -> Result<(), FileError> {
    let mut wanted = Some(0..0);
    while let Some(Range { start, end }) = wanted {
        wanted = files.write(blob, start, &content[start as usize..end as usize])?;
    }
    Ok(())
}

#[test]
fn only_the_next_chunk_counts_and_the_last_one_makes_the_blob_durable() {
    let (disk, files) = files();
    let blob = BlobId::of(REQUEST, CONTENT);
    let calls = [
        (4, "4567", Some(0..4)),
        (0, "0123", Some(4..8)),
        (0, "0123", Some(4..8)),
        (4, "456", Some(4..8)),
        (u64::MAX, "4567", Some(4..8)),
        (4, "4567", Some(8..10)),
        (8, "89ab", Some(8..10)),
        (8, "89", None),
        (0, "", None),
    ];
    for (offset, chunk, wanted) in calls {
        assert_eq!(files.write(blob, offset, chunk.as_bytes()).unwrap(), wanted, "{chunk} at {offset}");
    }
    let files = BlobFiles::new(Arc::new(disk.after_power_cut(&mut |_| 0)), 4);
    for (offset, chunk) in [(0, "0123"), (5, "567"), (8, "89"), (10, ""), (u64::MAX, "")] {
        assert_eq!(files.read(blob, offset).unwrap(), chunk);
    }
}

#[test]
fn a_restart_begins_a_partial_blob_again() {
    let (disk, files) = files();
    let blob = BlobId::of(REQUEST, CONTENT);
    files.write(blob, 0, b"xxxx").unwrap();
    let files = BlobFiles::new(disk, 4);
    assert!(matches!(files.read(blob, 0), Err(FileError::Missing)));
    write_all(&files, blob, CONTENT).unwrap();
    assert_eq!(files.read(blob, 0).unwrap(), "0123");
}

#[test]
fn wrong_content_and_a_blob_that_would_take_the_reserve_leave_nothing() {
    let (disk, files) = files();
    let blob = BlobId::of(REQUEST, CONTENT);
    assert!(matches!(write_all(&files, blob, b"0123456780"), Err(FileError::Mismatch)));
    let space = disk.space().unwrap();
    let large = BlobId { bytes: space.free - 2 * space.reserve() + 7, ..blob };
    assert!(matches!(files.write(large, 0, b"0123"), Err(FileError::Full { missing_bytes: 7 })));
    assert_eq!(files.list().unwrap(), BlobListing::default());
}

#[test]
fn a_damaged_copy_is_deleted_instead_of_read() {
    for (file, damaged) in [("data", "01234x6789"), ("data", "012345"), ("data", ""), ("sums", "")] {
        let (disk, files) = files();
        let blob = BlobId::of(REQUEST, CONTENT);
        write_all(&files, blob, CONTENT).unwrap();
        disk.write(&format!("blobs/{blob}/{file}"), damaged.as_bytes()).unwrap();
        assert!(matches!(files.read(blob, 4), Err(FileError::Missing)), "{file} is {damaged:?}");
        assert_eq!(files.list().unwrap(), BlobListing::default());
    }
}
