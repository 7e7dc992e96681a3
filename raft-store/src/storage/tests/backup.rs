//! Reads the file of a backup from a snapshot.

use std::{io, sync::Arc};

use capstan_backup::verify;
use capstan_model::{
    ids::ClusterId,
    machine::rows::{Key, RowChange, RowSink, Table},
};

use super::harness::{NODE, history, open_on, put};
use crate::{
    recovery::backup::BackupFile,
    storage::{
        OpenStorage,
        engine::{Batch, Disk, testing::TestDisk, volatile::VolatileDisk},
        snapshot::SnapshotHandle,
    },
};

/// The whole file, or the error that ended it.
fn file_of(disk: &dyn Disk, snapshot: &SnapshotHandle) -> io::Result<Vec<u8>> {
    let (_header, mut file) = BackupFile::open(disk, Arc::clone(snapshot), ClusterId(0xc1), NODE)?;
    let mut bytes = Vec::new();
    while let Some(piece) = file.piece()? {
        bytes.extend_from_slice(&piece);
    }
    Ok(bytes)
}

/// Writes a row of the archive, as the entry at `index` would.
fn archive(opened: &OpenStorage, table: Table, index: u64) {
    let mut sink = RowSink::new(index);
    sink.archive(&Key::new(table).u64(1), &"kept");
    let mut batch = Batch::default();
    for change in sink.finish().0 {
        let RowChange::Put { key, value } = change else { panic!("{change:?}") };
        batch.put(key, value);
    }
    opened.machine.parts().live.get().engine().write(batch).unwrap();
}

#[tokio::test]
async fn a_backup_has_the_rows_of_its_snapshot_except_events() {
    let disk = VolatileDisk::default();
    let mut opened = open_on(Arc::new(disk.clone())).await.unwrap();
    opened.commit(history(300)).await;
    archive(&opened, Table::JobLog, 300);
    archive(&opened, Table::Audit, 300);
    let state = opened.machine.view().state().clone();
    assert!(state.history.next() > 0, "there are events to leave out");
    let snapshot = opened.snapshot().await;
    opened.commit((301..=310).map(|index| put(1, index)).collect()).await;

    let verified = verify(&file_of(&disk, &snapshot).unwrap()[..]).unwrap();
    let header = verified.header;
    assert_eq!((header.index, header.term, header.node), (300, 1, NODE.0));
    assert_eq!(header.checksum, format!("{:032x}", state.checksum()));
    assert_eq!(header.time, "1970-01-01T00:05:00Z");
    let count = |table: Table| verified.summary.rows.get(&(table as u8)).copied();
    assert_eq!(count(Table::Variable), Some(299));
    assert_eq!([Table::JobLog, Table::Audit].map(count), [Some(1), Some(1)]);
    assert_eq!([Table::Store, Table::Event].map(count), [None, None]);
}

#[tokio::test]
async fn a_read_that_fails_ends_the_backup() {
    let (disk, controls) = TestDisk::new(Arc::new(VolatileDisk::default()));
    let mut opened = open_on(disk.clone()).await.unwrap();
    opened.commit(history(300)).await;
    let snapshot = opened.snapshot().await;
    let before = controls.reads().len();
    let whole = file_of(&*disk, &snapshot).unwrap();
    let reads = controls.reads().len() - before;
    assert!(reads > 5, "{reads} reads");
    for at in 0..reads {
        controls.fail_read(at);
        assert!(file_of(&*disk, &snapshot).is_err(), "read {at} of {reads} has failed");
    }
    controls.clear_faults();
    assert_eq!(file_of(&*disk, &snapshot).unwrap(), whole);
}
