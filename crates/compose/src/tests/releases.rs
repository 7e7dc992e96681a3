//! The releases that a record keeps, and the default target of a rollback.

use capstan_client::cluster::{ComposeRecord, ComposeRelease, ReleaseResult};

#[test]
fn a_rollback_goes_to_the_last_good_release_that_no_rollback_has_left() {
    // `+` has succeeded, and `-` has failed. A number makes it a rollback.
    for (history, previous) in [
        ("+", None),
        ("- +", None),
        ("+ + -", Some(2)),
        ("+ + + +2", Some(1)),
        ("+ + + -2", Some(2)),
        ("+ + +1 +", Some(3)),
        ("+ - - - - - - - - - - - -", Some(1)),
    ] {
        let mut record = ComposeRecord::default();
        for word in history.split(' ') {
            let mut release = ComposeRelease::default();
            release.result =
                if word.starts_with('+') { ReleaseResult::Succeeded } else { ReleaseResult::Failed };
            release.rollback_to = word[1..].parse().ok();
            record.add_release(release);
        }
        assert!(record.releases.len() <= ComposeRecord::RELEASES_MAX);
        assert_eq!(record.previous().map(|release| release.number), previous, "{history}");
    }
}
