//! Replaces a directory, or a part of it, by an older copy or by that of another node.
//!
//! A node cannot notice that its whole directory is old. Other nodes notice it by the boot count and refuse
//! it (`admission.rs`), as they refuse another disk under a known node id.

use std::path::Path;

use capstan_model::{
    ids::{DiskId, NodeId},
    machine::versions,
};

use super::{
    corruption::{Outcome, Template},
    harness::{Directory, NODE, Reasons},
};
use crate::storage::{OpenError, OpenParameters, open};

/// Replaces a part of `to` by the same part of `from`.
fn replace(part: &str, from: &Path, to: &Path) {
    let target = to.join(part);
    if target.is_dir() {
        std::fs::remove_dir_all(&target).unwrap();
        std::fs::create_dir(&target).unwrap();
        super::harness::copy_directory(&from.join(part), &target);
    } else {
        std::fs::copy(from.join(part), target).unwrap();
    }
}

#[tokio::test]
async fn an_older_log_is_refused() {
    let template = Template::new().await;
    let directory = template.new.copy();
    replace("log", template.old.path(), directory.path());
    let refused = directory.try_open().await.err();
    assert!(matches!(refused, Some(OpenError::LogLost { last: Some(6), flushed: 12 })), "{refused:?}");
}

#[tokio::test]
async fn an_older_state_is_replaced_by_the_newest_snapshot_and_the_log_follows() {
    let template = Template::new().await;
    let directory = template.new.copy();
    replace("state", template.old.path(), directory.path());
    let mut opened = directory.open().await;
    assert_eq!(opened.machine.applied().map(|id| id.index()), Some(10));
    assert_eq!(template.judge(&mut opened).await, Ok(Outcome::Shorter), "the rest is in the log");
}

#[tokio::test]
async fn older_snapshots_leave_state_and_log_as_they_are() {
    let template = Template::new().await;
    let directory = template.new.copy();
    replace("snapshots", template.old.path(), directory.path());
    let mut opened = directory.open().await;
    assert_eq!(opened.machine.applied(), template.expected.applied);
    assert!(template.judge(&mut opened).await.is_ok());
}

#[tokio::test]
async fn an_older_directory_shows_by_its_boot_count() {
    let template = Template::new().await;
    let mixed = template.new.copy();
    replace("identity", template.old.path(), mixed.path());
    let newest = template.new.open().await.store.identity().get();
    for directory in [mixed, template.old] {
        let restored = directory.open().await.store.identity().get();
        assert_eq!((restored.node, restored.disk), (newest.node, newest.disk));
        assert!(restored.boot < newest.boot, "{restored:?} looks like a later incarnation than {newest:?}");
    }
}

#[tokio::test]
async fn directories_that_were_swapped_are_refused_by_both_nodes() {
    let mine = Directory::new();
    let theirs = Directory::new();
    let other = NodeId(2);
    let opening = |node, disk| OpenParameters {
        node,
        new_disk: DiskId(disk),
        newest: versions::NEWEST,
        fatal: std::sync::Arc::new(Reasons::default()),
    };
    drop(open(mine.disk(), opening(NODE, 1)).await.unwrap());
    drop(open(theirs.disk(), opening(other, 2)).await.unwrap());
    for (directory, node, owner) in [(&theirs, NODE, other), (&mine, other, NODE)] {
        let refused = open(directory.disk(), opening(node, 3)).await.err();
        assert!(
            matches!(refused, Some(OpenError::OtherNode { found, wanted }) if (found, wanted) == (owner, node)),
            "{refused:?}"
        );
    }
}
