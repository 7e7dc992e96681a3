//! Carries out `lrp/…` jobs through the API of the nodes. Each step can be repeated after a try with an
//! unknown outcome.

mod apply;
mod error;
mod steady;

use std::{fmt::Display, time::Duration};

use capstan_client::{
    CallError, Client, LogQuery, Poller,
    receptor::{
        ActualLrp, ActualLrpState, DesiredLrp, DesiredLrpCreate, DesiredLrpUpdate, OutputLine, Rollout,
    },
    words::copied::{CopiedFrom, INDENT},
};
use humantime::format_duration;
use serde_json::Value;
use tokio::time::timeout;

use self::{
    error::LrpJobError,
    steady::{StabilityTimer, required_stable_time},
};
use super::order::{LrpOrder, OnFailure};

/// A failed job copies this many lines of the instance that caused the failure, within this time.
const OUTPUT_LINES_MAX: u64 = 20;
const OUTPUT_WAIT_MAX: Duration = Duration::from_secs(5);

/// Receives the progress of a job.
pub(super) trait ProgressSink {
    fn done(&mut self, what: &str);
    fn status(&mut self, progress: &str);
}

/// Carries out an order. `origin` has the ids of the request and the job.
pub(super) async fn follow(
    client: &Client,
    order: &LrpOrder,
    origin: (&str, Option<&str>),
    report: &mut impl ProgressSink,
) -> Result<(), LrpJobError> {
    match order {
        LrpOrder::Desire { lrp } => desire(client, &read(lrp)?, report).await,
        LrpOrder::Update { process_guid, update } => {
            client.update_lrp(process_guid, &read(update)?).await?;
            report.done(&format!("updated {process_guid}: {update}"));
            Ok(())
        }
        LrpOrder::WaitRunning { process_guid, stable_ms, on_failure, .. } => {
            let stable_for = stable_ms.map(Duration::from_millis);
            let waited = wait_running(client, process_guid, order.wait_max(), stable_for, report).await;
            if let Some(index) = waited.as_ref().err().and_then(LrpJobError::index) {
                show_output(client, process_guid, None, index, report).await;
            }
            match waited {
                Err(reason) if *on_failure == OnFailure::Delete => {
                    Err(roll_back(client, process_guid, reason).await)
                }
                waited => waited,
            }
        }
        LrpOrder::Delete { process_guid, .. } => delete(client, process_guid, order.wait_max(), report).await,
        LrpOrder::Apply { lrp, .. } => {
            apply::apply(client, &read(lrp)?, origin, order.wait_max(), report).await
        }
    }
}

fn read<T: serde::de::DeserializeOwned>(body: &str) -> Result<T, LrpJobError> {
    serde_json::from_str(body).map_err(LrpJobError::Order)
}

/// Creates an LRP. If one with the same guid and definition exists, updates its instances, routes and annotation
/// instead, so that the job can be repeated.
async fn desire(
    client: &Client,
    create: &DesiredLrpCreate,
    report: &mut impl ProgressSink,
) -> Result<(), LrpJobError> {
    let guid = &create.process_guid;
    match client.desire_lrp(create).await {
        Ok(not_enforced) => {
            report.done(&format!("desired {guid}"));
            if !not_enforced.is_empty() {
                report.done(&format!("stored, but not enforced by the nodes: {}", not_enforced.join(", ")));
            }
            Ok(())
        }
        // 409 Conflict: an LRP with this guid exists.
        Err(error) if error.status() == Some(409) => {
            let existing = client.desired_lrp(guid).await?;
            if !is_same_definition(create, &existing.manifest) {
                return Err(LrpJobError::GuidTaken(guid.clone()));
            }
            let update = DesiredLrpUpdate {
                // An LRP that runs on every node has no instance count to set.
                instances: create.everywhere.is_none().then_some(create.instances),
                routes: Some(create.routes.clone()),
                annotation: Some(create.annotation.clone()),
            };
            client.update_lrp(guid, &update).await?;
            report.done(&format!("{guid} existed already"));
            Ok(())
        }
        Err(error) => Err(error.into()),
    }
}

/// Whether two LRPs are equal apart from the fields that an update can change.
fn is_same_definition(create: &DesiredLrpCreate, existing: &DesiredLrpCreate) -> bool {
    let definition = |lrp: &DesiredLrpCreate| {
        let mut fields = serde_json::to_value(lrp).expect("wire types become JSON");
        for name in &DesiredLrpUpdate::MEMBERS {
            fields[name] = Value::Null;
        }
        fields
    };
    definition(create) == definition(existing)
}

/// Waits until all instances have run for long enough. Fails after `wait_max`, or as soon as an instance is in the
/// state `Crashed`, because a deployment cannot wait for its delayed restart.
async fn wait_running(
    client: &Client,
    guid: &str,
    wait_max: Duration,
    stable_for: Option<Duration>,
    report: &mut impl ProgressSink,
) -> Result<(), LrpJobError> {
    let mut poller = ProgressPoller::new(wait_max);
    let mut stability = StabilityTimer::default();
    loop {
        let (rollout, (desired, instances)) = poller.next(|| poll(client, guid), report).await?;
        if !rollout.is_done() {
            stability.reset();
        } else if stability.observe(&instances) >= required_stable_time(stable_for, &desired, wait_max) {
            if let Some(reason) = client.runs_nowhere(&desired.manifest).await? {
                return Err(LrpJobError::NoMachine(reason));
            }
            report.done(&format!("{guid}: {rollout}"));
            return Ok(());
        }

        if let Some(crashed) = instances.iter().find(|instance| instance.state == ActualLrpState::Crashed) {
            return Err(LrpJobError::Crashed {
                index: crashed.index,
                count: crashed.crash_count,
                reason: crashed.crash_reason.clone(),
            });
        }
        if poller.has_timed_out {
            let waiting =
                instances.into_iter().filter(|instance| instance.state != ActualLrpState::Running).collect();
            return Err(LrpJobError::NotRunning {
                guid: guid.into(),
                waited: format_duration(wait_max),
                rollout,
                waiting,
            });
        }
    }
}

async fn poll(client: &Client, guid: &str) -> Result<(Rollout, (DesiredLrp, Vec<ActualLrp>)), CallError> {
    let desired = client.desired_lrp(guid).await?;
    let instances = client.instances_of(guid).await?;
    Ok((Rollout::of_lrp(&desired.manifest, &instances), (desired, instances)))
}

/// Removes an LRP, which may be missing, and waits up to `wait_max` until its instances have stopped.
async fn delete(
    client: &Client,
    guid: &str,
    wait_max: Duration,
    report: &mut impl ProgressSink,
) -> Result<(), LrpJobError> {
    match client.remove_lrp(guid).await {
        Ok(()) => report.done(&format!("removed {guid}")),
        Err(error) if error.is_not_found() => report.done(&format!("{guid} did not exist")),
        Err(error) => return Err(error.into()),
    }

    let mut poller = ProgressPoller::new(wait_max);
    loop {
        let poll_rollout = || async {
            let instances = client.instances_of(guid).await?;
            let desired_instances = 0;
            Ok::<_, CallError>((Rollout::of(desired_instances, &instances), ()))
        };
        let (rollout, ()) = poller.next(poll_rollout, report).await?;
        if rollout.is_done() {
            report.done(&format!("all instances of {guid} have stopped"));
            return Ok(());
        } else if poller.has_timed_out {
            return Err(LrpJobError::NotStopped {
                guid: guid.into(),
                waited: format_duration(wait_max),
                rollout,
            });
        }
    }
}

/// Copies the last output of a failed instance, because the LRP may be gone when a person looks.
async fn show_output(
    client: &Client,
    guid: &str,
    version: Option<u32>,
    index: u32,
    report: &mut impl ProgressSink,
) {
    report.done(&CopiedFrom { guid: guid.to_owned(), index, version }.to_string());
    let copied = timeout(OUTPUT_WAIT_MAX, async {
        let query = LogQuery { tail: Some(OUTPUT_LINES_MAX), version, ..LogQuery::default() };
        let mut lines = client.instance_logs(guid, index, query).await?;
        while let Some(line) = lines.next().await? {
            let text = serde_json::from_str::<OutputLine>(&line).map_or(line, |line| line.text);
            report.done(&format!("{INDENT}{text}"));
        }
        Ok::<(), CallError>(())
    });
    match copied.await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => report.done(&format!("cannot read it: {error}")),
        Err(_) => report.done("cannot read it in time"),
    }
}

/// Removes an LRP that does not run, and adds the result to the reason.
async fn roll_back(client: &Client, guid: &str, reason: LrpJobError) -> LrpJobError {
    match client.remove_lrp(guid).await {
        Ok(()) => LrpJobError::Removed(reason.into(), guid.into()),
        Err(error) if error.is_not_found() => reason,
        Err(error) => LrpJobError::NotRemoved(reason.into(), guid.into(), error.into()),
    }
}

/// Polls the cluster during a wait, and reports the progress.
struct ProgressPoller {
    poller: Poller,
    wait_max: Duration,
    shown: Option<String>,
    /// Whether the time limit has passed, so that the newest poll was the last one.
    has_timed_out: bool,
}

impl ProgressPoller {
    fn new(wait_max: Duration) -> Self {
        Self { poller: Poller::new(wait_max), wait_max, shown: None, has_timed_out: false }
    }

    /// Polls with `call` until the cluster responds, and reports the progress if it has changed. `call` returns the
    /// progress, and any further data for the caller.
    async fn next<P: Display, T, F: Future<Output = Result<(P, T), CallError>>>(
        &mut self,
        call: impl Fn() -> F,
        report: &mut impl ProgressSink,
    ) -> Result<(P, T), LrpJobError> {
        while !self.has_timed_out {
            let is_in_time = self.poller.tick().await;
            self.has_timed_out = !is_in_time || self.wait_max.is_zero();
            let Some((progress, data)) = self.poller.read(call()).await? else { continue };
            let status = progress.to_string();
            if self.shown.as_ref() != Some(&status) {
                report.status(&status);
                self.shown = Some(status);
            }
            return Ok((progress, data));
        }
        Err(LrpJobError::Unreachable(format_duration(self.wait_max)))
    }
}

#[cfg(test)]
mod tests;
