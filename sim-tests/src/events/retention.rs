//! Keeps so few events that streams fall behind: fewer than the settings allow.

use std::time::Duration;

use capstan_model::{cluster::settings::Setting, history::TRIMMED_MAX, machine::command::Command};
use capstan_raft_store::handle::ProposeOptions;

use crate::{net::Job, world::World};

/// The smallest value that the setting allows.
const EVENTS_MAX: u64 = 1_000;
/// The pause between two deletions.
const EVERY: Duration = Duration::from_secs(1);

/// Sets the smallest legal limit, and deletes all events but the last `kept`, for as long as the run lasts.
pub(crate) async fn keep_few(world: World, kept: Option<u64>) {
    loop {
        tokio::time::sleep(EVERY).await;
        let state = world.machines.oracle.committed_state();
        let first = state.history.first();
        let next = state.history.next();
        // Without `kept`, all events stay. One command deletes at most `TRIMMED_MAX` of them.
        let first_kept = next.saturating_sub(kept.unwrap_or(u64::MAX));
        let below = first_kept.min(first + TRIMMED_MAX);
        if state.settings.events_max() != EVENTS_MAX {
            propose(&world, Command::SetSetting(Setting::EventsMax(EVENTS_MAX)));
        } else if below > first {
            propose(&world, Command::TrimEvents { below });
        }
    }
}

/// Proposes a command through the leader, if there is one.
fn propose(world: &World, command: Command) {
    let Some(leader) = world.machines.leader() else { return };
    let Some(handle) = world.machines.handle(leader) else { return };
    let job: Job = Box::new(move || {
        Box::pin(async move {
            // The next round repeats a failed proposal.
            let _ = handle.propose(command, ProposeOptions::progress()).await;
        })
    });
    world.machines.net.give(leader, job);
}
