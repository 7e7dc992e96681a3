//! Programs stop at a cluster version that they do not know.

use std::sync::Arc;

use capstan_model::machine::versions::{FIRST, NEWEST};
use futures::stream;
use openraft::storage::RaftStateMachine;

use super::harness::{Directory, Reasons, founding, open_knowing, put, raise};
use crate::storage::{OpenError, engine::Disk};

async fn refusal(newest: u32, disk: Arc<dyn Disk>) -> Option<OpenError> {
    open_knowing(newest, disk, Arc::default()).await.err()
}

#[tokio::test]
async fn an_older_program_does_not_open_a_raised_state() {
    let directory = Directory::new();
    let mut opened = directory.open().await;
    opened.commit(vec![founding(1, 1), raise(1, 2, NEWEST), put(1, 3)]).await;
    assert_eq!(opened.machine.view().state().version(), NEWEST);
    drop(opened);
    let refused = refusal(FIRST, directory.disk()).await;
    assert!(
        matches!(refused, Some(OpenError::NewerVersion { found: NEWEST, entry: 2, known: FIRST })),
        "{refused:?}"
    );
    assert_eq!(directory.open().await.machine.view().state().version(), NEWEST);
}

#[tokio::test]
async fn a_program_stops_at_an_entry_that_raises_the_version_too_far() {
    let directory = Directory::new();
    let reasons = Arc::<Reasons>::default();
    let mut opened = open_knowing(NEWEST, directory.disk(), Arc::clone(&reasons)).await.unwrap();
    opened.commit(vec![founding(1, 1)]).await;
    let entry = raise(1, 2, NEWEST + 1);
    opened.append(vec![entry.clone()]).await;
    let applied = opened.machine.apply(stream::iter([Ok((entry, None))])).await;
    let expected = format!(
        "the cluster runs at version {} since entry 2; this binary supports versions up to {NEWEST}",
        NEWEST + 1
    );
    assert!(applied.unwrap_err().to_string().ends_with(&expected));
    assert_eq!(reasons.all(), [format!("apply: {expected}")]);
    drop(opened);
    let refused = refusal(NEWEST, directory.disk()).await.map(|error| error.to_string());
    assert_eq!(refused, Some(expected), "the next start stops before it loads anything");
    assert!(refusal(NEWEST + 1, directory.disk()).await.is_none(), "a newer binary continues");
}

#[tokio::test]
async fn a_program_of_the_first_release_stops_at_its_first_unknown_entry() {
    let directory = Directory::new();
    let mut opened = open_knowing(FIRST, directory.disk(), Arc::default()).await.unwrap();
    opened.commit(vec![founding(1, 1)]).await;
    let entry = raise(1, 2, NEWEST);
    opened.append(vec![entry.clone()]).await;
    assert!(opened.machine.apply(stream::iter([Ok((entry, None))])).await.is_err());
    drop(opened);
    assert!(refusal(FIRST, directory.disk()).await.is_none(), "its own state is of the first version");
}

#[test]
fn entries_are_shown_with_commas() {
    for (entry, shown) in [(7, "7"), (999, "999"), (90_112, "90,112"), (1_234_567, "1,234,567")] {
        let error = OpenError::NewerVersion { found: 3, entry, known: 2 };
        let expected = format!(
            "the cluster runs at version 3 since entry {shown}; this binary supports versions up to 2"
        );
        assert_eq!(error.to_string(), expected);
    }
}
