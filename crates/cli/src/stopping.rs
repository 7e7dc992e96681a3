//! Shows the wait for processes whose records are gone.

use capstan_client::{StopOutcome, StopWait, words};

use crate::{
    console::Console,
    failure::{Exit, Failure},
};

/// Whether the nodes have confirmed a stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StopResult {
    Ended,
    /// A node was down before the command began, so its processes may still run.
    NodeDown,
}

/// Waits until the processes have ended.
pub(crate) async fn finish(wait: StopWait<'_>, console: &mut Console) -> Result<StopResult, Failure> {
    // A closed stream must not end the wait early.
    let outcome = wait.finish(|line| drop(console.note(line))).await?;
    conclude(outcome, console)
}

/// Prints the warnings from waiting for processes to stop, and returns how the wait ended. Fails if the stop could not
/// be confirmed.
pub(crate) fn conclude(outcome: StopOutcome, console: &mut Console) -> Result<StopResult, Failure> {
    for warning in &outcome.warnings {
        console.note(&format!("warning: {warning}"))?;
    }
    match outcome.failure {
        Some(text) => Err(Failure::new(Exit::Unknown, text, words::AFTER_UNCONFIRMED_STOP)),
        None if outcome.has_node_down => Ok(StopResult::NodeDown),
        None => Ok(StopResult::Ended),
    }
}
