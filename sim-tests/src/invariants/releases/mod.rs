//! The promises of `docs/guides/releases.md`. `stack_load/` demands that every release ends.

mod handovers_are_ordered;
mod history_is_kept;
mod order_is_kept;
mod rollbacks_are_true;
mod tasks_run_once;

use capstan_client::cluster::ComposeRelease;
use capstan_model::{machine::state::State, processes::compose::Stack};

use super::Invariant;
use crate::stack_load::STACK;

pub(super) fn all() -> Vec<Box<dyn Invariant>> {
    vec![
        Box::<handovers_are_ordered::HandoversAreOrdered>::default(),
        Box::<history_is_kept::HistoryIsKept>::default(),
        Box::<order_is_kept::OrderIsKept>::default(),
        Box::new(rollbacks_are_true::RollbacksAreTrue),
        Box::<tasks_run_once::TasksRunOnce>::default(),
    ]
}

/// The releases of the load's stack, the oldest first.
fn releases(state: &State) -> Vec<&ComposeRelease> {
    state.compose.get(STACK).map(Stack::entries).unwrap_or_default()
}

/// Returns the releases that are new in `after`, or whose result differs from that in `before`.
fn ended<'a>(before: &State, after: &'a State) -> Vec<&'a ComposeRelease> {
    let earlier = releases(before);
    let is_new = |release: &&ComposeRelease| {
        !earlier.iter().any(|old| (old.number, old.result) == (release.number, release.result))
    };
    releases(after).into_iter().filter(is_new).collect()
}
