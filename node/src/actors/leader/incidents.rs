//! Records the starts and the ends of [incidents](capstan_model::requests::triggers::IncidentWatch).

use std::time::Duration;

use capstan_model::{
    machine::{command::Command, versions},
    requests::triggers::{IncidentWatch, TriggerCommand},
};
use tokio::time::{Instant, sleep_until};

use super::proposals;
use crate::actors::Tools;

const POLL_EVERY: Duration = Duration::from_secs(3);

/// Polls the cluster's problems while a trigger needs them, and proposes the start and the end of each incident. Runs
/// for one term.
pub(super) async fn run(term: u64, tools: Tools) {
    let cluster = &tools.cluster;
    let mut watch = IncidentWatch::default();
    let mut next_poll = Instant::now() + POLL_EVERY;
    loop {
        // A poll that waits for an unreachable server must not lengthen the period, or incidents would end early.
        sleep_until(next_poll).await;
        next_poll = Instant::now() + POLL_EVERY;
        let must_poll = {
            let view = cluster.view();
            let state = view.state();
            state.allows(versions::V6) && !state.is_held() && state.triggers.needs_problem_checks()
        };
        if !must_poll {
            continue;
        }
        let Some(api) = tools.api.get() else { continue };
        let problems = api.problems().await;
        let changes = watch.changes(&cluster.view().state().triggers, &problems, tools.clock.monotonic());
        let note = |(name, reason)| Command::Trigger(TriggerCommand::NoteIncident { name, reason, term });
        let commands = changes.into_iter().map(note).collect();
        proposals::commit(cluster, commands, "the start or the end of a problem").await;
    }
}
