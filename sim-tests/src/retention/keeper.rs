//! Keeps fewer finished requests than the settings allow.

use std::time::Duration;

use capstan_model::{machine::command::Command, requests::archive::trim_requests_to};
use capstan_raft_store::handle::ProposeOptions;

use super::RetentionLoad;
use crate::{net::Job, oracle::Observation, world::World};

/// The pause between two deletions.
const EVERY: Duration = Duration::from_millis(700);

/// Deletes the requests beyond the limits of the run, until the task is aborted.
pub(crate) async fn keep_few(world: World, load: RetentionLoad) {
    let machines = &world.machines;
    machines.oracle.observe(&Observation::KeepsFew { kept: load.kept, age: load.age });
    loop {
        tokio::time::sleep(EVERY).await;
        let Some(leader) = machines.leader() else { continue };
        let Some(handle) = machines.handle(leader) else { continue };
        let load = load.clone();
        let job: Job = Box::new(move || {
            Box::pin(async move {
                let view = handle.view();
                let state = view.state();
                // The trim applies the age limit of the settings. To get the run's shorter limit, it is
                // evaluated at a time that is ahead by the difference.
                let ahead = load.age.map(|age| state.settings.archive_age_max().saturating_sub(age));
                let at = state.log_time().after(ahead.unwrap_or_default());
                let kept = load.kept.unwrap_or_else(|| state.settings.archive_requests_max());
                // If the disk fails, the node stops by itself.
                if let Ok(Some(trim)) = trim_requests_to(state, &view, at, kept) {
                    let command = Command::TrimRequests(Box::new(trim));
                    // The next round repeats a failed proposal.
                    let _ = handle.propose(command, ProposeOptions::progress()).await;
                }
            })
        });
        machines.net.give(leader, job);
    }
}
