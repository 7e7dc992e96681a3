//! Invariants of every State, for unit, property and simulation tests.
//!
//! The checks are slow on purpose: they count everything again, and encode every row again.

use crate::{
    auth,
    cluster::{members, workers},
    machine::{
        rows::{RowChange, RowSink},
        state::State,
    },
    processes::{lrp, task, volumes},
    requests::{self, spec_store},
};

/// A violated invariant of State.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{invariant}: {found}")]
pub struct Violation {
    pub invariant: &'static str,
    pub found: String,
}

/// Returns the first invariant that does not hold.
pub fn check(state: &State) -> Result<(), Violation> {
    check_content(state)?;
    check_checksum(state)
}

/// As [`check`], for a State that was just loaded from its rows. Needs little memory beside it.
pub fn check_loaded(state: &State) -> Result<(), Violation> {
    check_content(state)?;
    check_loaded_rows(state)
}

/// Checks that a State that was just loaded encodes to the same rows again, by comparing checksums. The loaded rows
/// may be any subset of the rows of a larger State.
pub fn check_loaded_rows(state: &State) -> Result<(), Violation> {
    let mut sink = RowSink::of_checksum(state.index());
    state.dump(&mut sink);
    let (_, sum) = sink.finish();
    require(sum == state.checksum(), "a loaded State has the rows that it was loaded from", || {
        format!("{:032x}, and {sum:032x}", state.checksum())
    })
}

fn check_content(state: &State) -> Result<(), Violation> {
    check_sessions(state)?;
    check_variables(state)?;
    require(state.idempotency.index_matches(), "the time index holds exactly the idempotency keys", || {
        format!("{} keys", state.idempotency.len())
    })?;
    requests::check(state)?;
    spec_store::check(state)?;
    state.secrets.check()?;
    state.certificates.check(&state.secrets)?;
    volumes::check(state)?;
    task::check(&state.tasks)?;
    auth::check(&state.auth)?;
    members::check(state)?;
    workers::check(state)?;
    lrp::check(state)
}

fn check_sessions(state: &State) -> Result<(), Violation> {
    for session in state.sessions.iter() {
        let incarnation = session.incarnation();
        let newest = state.nodes.get(&incarnation.node).map(|node| node.incarnation);
        require(newest == Some(incarnation), "a session belongs to its node's newest incarnation", || {
            format!("session {incarnation}, node {newest:?}")
        })?;
        let lost = state.nodes.get(&incarnation.node).is_some_and(|node| node.lost);
        require(!lost, "a lost incarnation has no session", || format!("session {incarnation}"))?;
        let window = session.window();
        let outside = session.replies().into_keys().find(|seq| !window.contains(seq));
        require(outside.is_none(), "a session's replies lie in its window", || {
            format!("session {incarnation}, window {window:?}, reply {outside:?}")
        })?;
    }
    Ok(())
}

fn check_variables(state: &State) -> Result<(), Violation> {
    let revisions = state.variables.iter().map(|(_, variable)| variable.revision).collect();
    check_revisions(revisions, state.variables.revision())
}

/// Checks the revisions of all variables. `counter` is [`crate::variables::Variables::revision`].
pub fn check_revisions(mut revisions: Vec<u64>, counter: u64) -> Result<(), Violation> {
    revisions.sort_unstable();
    let twice = revisions.windows(2).find(|pair| pair[0] == pair[1]);
    require(twice.is_none(), "no two variables have the same revision", || format!("{twice:?}"))?;
    let newest = revisions.last().copied().unwrap_or(0);
    require(newest <= counter, "the revision counter has reached every revision", || {
        format!("counter {counter}, revision {newest}")
    })
}

/// Writes the whole State out as rows, and checks that they have its checksum and load into an equal State.
fn check_checksum(state: &State) -> Result<(), Violation> {
    let mut sink = RowSink::new(state.index());
    state.dump(&mut sink);
    let (changes, sum) = sink.finish();
    require(sum == state.checksum(), "the checksum is that of the live rows", || {
        format!("{:032x}, and {sum:032x} over {} rows", state.checksum(), changes.len())
    })?;

    let rows = changes.into_iter().filter_map(|change| match change {
        RowChange::Put { key, value } => Some((key, value)),
        RowChange::Delete { .. } => None,
    });
    let loaded =
        State::load(rows).map_err(|e| violation("the rows of a State can be loaded", e.to_string()))?;
    require(loaded == *state, "a State loaded from its rows equals it", || format!("index {}", state.index()))
}

pub(crate) fn require(
    holds: bool,
    invariant: &'static str,
    found: impl FnOnce() -> String,
) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err(violation(invariant, found())) }
}

pub(crate) fn violation(invariant: &'static str, found: String) -> Violation {
    Violation { invariant, found }
}
