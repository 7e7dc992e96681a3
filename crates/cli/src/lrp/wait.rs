//! Waits until an LRP runs as desired, or is gone.

use std::time::Duration;

use capstan_client::{
    Client,
    receptor::{ActualLrp, ActualLrpState, DesiredLrpCreate, Rollout},
};

use super::{
    about_desired, last_lines,
    progress::{Done, Progress},
};
use crate::{
    console::Console,
    failure::{Exit, Failure},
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

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Goal {
    /// All desired instances run, and no others.
    Running,
    /// No instance is left.
    Gone,
}

/// Shows the progress until the goal is reached. A crashed instance ends the wait, because its restart takes
/// half a minute at least.
pub(crate) async fn until(
    goal: Goal,
    client: &Client,
    guid: &str,
    wait: Wait,
    console: &mut Console,
) -> Result<Rollout, Failure> {
    let mut progress = Progress::new(console);
    let followed = tokio::time::timeout(wait.wait_max, follow(goal, client, guid, &mut progress, console));
    let ended = followed.await;
    progress.clear();
    ended.unwrap_or_else(|_| {
        let (waited, reached) = (humantime::format_duration(wait.wait_max), progress.reached());
        Err(Failure::new(
            Exit::Unknown,
            format!("{guid}: timed out after {waited} with {reached}; the cluster keeps trying"),
            format!("capstan lrp explain {guid}"),
        ))
    })
}

/// Looks at the LRP until the goal is reached. After the first response, errors of an unavailable cluster do
/// not end the wait, because they may come from a failover.
async fn follow(
    goal: Goal,
    client: &Client,
    guid: &str,
    progress: &mut Progress,
    console: &mut Console,
) -> Result<Rollout, Failure> {
    loop {
        match poll(goal, client, guid).await {
            Ok((rollout, _)) if rollout.is_done() => return Ok(rollout),
            Ok((rollout, instances)) => {
                if goal == Goal::Running {
                    check_crashes(client, &instances).await?;
                }
                let doing = if rollout.leaving > 0 { "stopping" } else { "starting" };
                let done = Done { count: rollout.running, of: rollout.wanted, doing };
                progress.show(rollout.to_string(), &done, console)?;
                for instance in instances.iter().filter(|instance| !instance.placement_error.is_empty()) {
                    let (index, error) = (instance.index, &instance.placement_error);
                    progress.say_once(format!("index {index} finds no cell: {error}"), console)?;
                }
            }
            Err(failure) if progress.has_begun() && failure.is_unavailable() => {
                progress.show_silence(console)?;
            }
            Err(failure) => return Err(failure),
        }
        progress.pause().await;
    }
}

async fn poll(goal: Goal, client: &Client, guid: &str) -> Result<(Rollout, Vec<ActualLrp>), Failure> {
    let lrp = match goal {
        Goal::Running => client.desired_lrp(guid).await.map_err(about_desired(guid))?.manifest,
        Goal::Gone => DesiredLrpCreate::default(),
    };
    let instances = client.instances_of(guid).await?;
    Ok((Rollout::of_lrp(&lrp, &instances), instances))
}

/// Fails if the restart of an instance waits, because it has crashed too often.
pub(crate) async fn check_crashes(client: &Client, instances: &[ActualLrp]) -> Result<(), Failure> {
    let crashed = instances.iter().find(|instance| instance.state == ActualLrpState::Crashed);
    let Some(crashed) = crashed else { return Ok(()) };
    let (guid, index) = (&crashed.process_guid, crashed.index);
    let why = if crashed.crash_reason.is_empty() { "without an error" } else { &crashed.crash_reason };
    let mut message = match crashed.crash_count {
        1 => format!("{guid}/{index} has failed: {why}"),
        count => format!("{guid}/{index} has crashed {count} times in a row: {why}"),
    };
    last_lines::append(&mut message, client.instance_logs(guid, index, last_lines::query(None))).await;
    Err(Failure::new(Exit::Refused, message, format!("capstan lrp logs {guid} --index {index}")))
}
