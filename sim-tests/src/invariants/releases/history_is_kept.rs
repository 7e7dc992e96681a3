//! Nothing takes a rollback away: the three newest good releases stay, with all their manifests. Only an emergency ends
//! another caller's release, and a failed release says why.

use std::collections::BTreeSet;

use capstan_client::cluster::{ComposeRelease, ReleaseFailureKind, ReleaseResult};
use capstan_invariants::{Committed, verdicts::judged};
use capstan_model::processes::compose::{GOOD_RELEASES_KEPT, Stack};

use super::{ended, releases};
use crate::{invariants::Invariant, oracle::Observation, stack_load::STACK};

#[derive(Default)]
pub(super) struct HistoryIsKept {
    /// All releases that have succeeded, without rollbacks.
    good: BTreeSet<u32>,
}

impl Invariant for HistoryIsKept {
    fn name(&self) -> &'static str {
        "good releases stay, and a failed one has a valid cause"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        let Observation::Committed(committed) = observation else { return Ok(()) };
        if committed.after.compose.is_unchanged(&committed.before.compose) {
            return Ok(());
        }
        for release in ended(&committed.before, &committed.after) {
            judged();
            match release.result {
                ReleaseResult::Succeeded if release.rollback_to.is_none() => {
                    self.good.insert(release.number);
                }
                ReleaseResult::Failed => check_cause(committed, release)?,
                _ => {}
            }
        }

        // The newest good releases must stay, with all their manifests.
        let stack = committed.after.compose.get(STACK);
        let is_whole = |release: &ComposeRelease| {
            release
                .services
                .values()
                .all(|it| stack.is_some_and(|stack| stack.manifest(&it.manifest).is_some()))
        };
        let kept = releases(&committed.after);
        for number in self.good.iter().rev().take(GOOD_RELEASES_KEPT) {
            let is_kept = kept.iter().any(|release| release.number == *number && is_whole(release));
            if !is_kept {
                return Err(format!("at {} release {number} of {STACK} is lost", committed.index));
            }
        }
        Ok(())
    }
}

/// Fails if a failed release has no message, or if an operation that is not urgent has overtaken it although it was not
/// abandoned.
fn check_cause(
    Committed { index, before, after, .. }: &Committed,
    release: &ComposeRelease,
) -> Result<(), String> {
    let number = release.number;
    let Some(failure) = release.failure.as_ref().filter(|failure| !failure.message.is_empty()) else {
        return Err(format!("at {index} release {number} of {STACK} fails without a cause"));
    };
    let is_abandoned = before.compose.get(STACK).and_then(Stack::run).is_none_or(|run| run.is_abandoned);
    let successor = after.compose.get(STACK).and_then(Stack::holder).map(|holder| holder.operation);
    match successor {
        Some(operation)
            if failure.kind == ReleaseFailureKind::Overtaken && !operation.is_urgent() && !is_abandoned =>
        {
            Err(format!("at {index} {} ends release {number} of {STACK}", operation.name()))
        }
        _ => Ok(()),
    }
}
