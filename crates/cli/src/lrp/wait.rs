//! Waits until an LRP runs as desired, or is gone.

use std::time::Duration;

use capstan_client::{
    CallError, Client, Poller, StopSubject, StopWait, last_lines,
    receptor::{ActualLrp, ActualLrpState, DesiredLrpCreate, Rollout},
    words,
};
use tokio::time::Instant;

use super::{
    desired_lrp_failure,
    progress::{Progress, ProgressCount},
};
use crate::{
    console::Console,
    failure::{Exit, Failure},
    stopping::{self, StopResult},
};

#[derive(Debug, Clone, Copy, clap::Args)]
pub(crate) struct Wait {
    /// Do not wait for the instances
    #[arg(long)]
    pub(crate) no_wait: bool,
    /// Time limit of the wait
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = humantime::parse_duration)]
    pub(crate) wait_max: Duration,
}

/// The state of a long-running process (LRP) that a command waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WaitGoal {
    /// All desired instances run, and no others.
    Running,
    /// No instance is left.
    Gone,
}

/// Waits until all desired instances run, and no others. If none is desired, also waits until the processes have ended.
pub(crate) async fn until_running(
    client: &Client,
    guid: &str,
    wait: Wait,
    console: &mut Console,
) -> Result<Rollout, Failure> {
    let started = Instant::now();
    let rollout = until(WaitGoal::Running, client, guid, wait, console).await?;
    if rollout.wanted == 0 {
        let time_left = wait.wait_max.saturating_sub(started.elapsed());
        stopping::finish(StopWait::begin(client, StopSubject::Lrp(guid), time_left).await, console).await?;
    }
    Ok(rollout)
}

/// Waits until all processes of a removed LRP have ended, also those of instances that were replaced earlier.
pub(crate) async fn until_gone(
    client: &Client,
    guid: &str,
    wait: Wait,
    console: &mut Console,
) -> Result<StopResult, Failure> {
    let processes = StopWait::begin(client, StopSubject::Lrp(guid), wait.wait_max).await;
    until(WaitGoal::Gone, client, guid, wait, console).await?;
    stopping::finish(processes, console).await
}

/// Shows the progress until the records have reached the goal. A crashed instance ends the wait, because its
/// restart takes half a minute at least.
async fn until(
    goal: WaitGoal,
    client: &Client,
    guid: &str,
    wait: Wait,
    console: &mut Console,
) -> Result<Rollout, Failure> {
    let mut poller = Poller::new(wait.wait_max);
    let mut progress = Progress::new(console);
    while poller.tick().await {
        let read = poller.read(poll(goal, client, guid)).await.map_err(desired_lrp_failure(guid))?;
        let Some((lrp, instances)) = read else {
            progress.show_no_response(console)?;
            continue;
        };
        let rollout = Rollout::of_lrp(&lrp, &instances);
        if rollout.is_done() {
            return match client.runs_nowhere(&lrp).await? {
                Some(reason) => Err(Failure::new(Exit::Refused, reason, words::AWAITS_MACHINE)),
                None => Ok(rollout),
            };
        }
        if goal == WaitGoal::Running {
            check_crashes(client, &instances).await?;
        }
        let doing = if rollout.leaving > 0 { "stopping" } else { "starting" };
        progress.show(
            rollout.to_string(),
            &ProgressCount { count: rollout.running, of: rollout.wanted, doing },
            console,
        )?;
        let unplaced = instances.iter().filter(|instance| !instance.placement_error.is_empty());
        for ActualLrp { index, placement_error, .. } in unplaced {
            progress.note_once(format!("index {index} finds no node: {placement_error}"), console)?;
        }
    }
    let waited = humantime::format_duration(wait.wait_max);
    let last_state = progress.last_state();
    Err(Failure::new(
        Exit::Unknown,
        format!("{guid}: timed out after {waited} with {last_state}; the cluster keeps trying"),
        format!("capstan lrp explain {guid}"),
    ))
}

/// Reads the desired LRP and its instances. A removed LRP counts as one with no desired instances.
async fn poll(
    goal: WaitGoal,
    client: &Client,
    guid: &str,
) -> Result<(DesiredLrpCreate, Vec<ActualLrp>), CallError> {
    let lrp = match goal {
        WaitGoal::Running => client.desired_lrp(guid).await?.manifest,
        WaitGoal::Gone => DesiredLrpCreate::default(),
    };
    Ok((lrp, client.instances_of(guid).await?))
}

/// Fails if the restart of an instance waits, because it has crashed too often.
async fn check_crashes(client: &Client, instances: &[ActualLrp]) -> Result<(), Failure> {
    let crashed = instances.iter().find(|instance| instance.state == ActualLrpState::Crashed);
    let Some(crashed) = crashed else { return Ok(()) };
    let guid = &crashed.process_guid;
    let index = crashed.index;
    let mut message = words::crashes(guid, index, crashed.crash_count, &crashed.crash_reason);
    last_lines::append(&mut message, client.instance_logs(guid, index, last_lines::query(None))).await;
    Err(Failure::new(Exit::Refused, message, format!("capstan lrp logs {guid} --index {index}")))
}
