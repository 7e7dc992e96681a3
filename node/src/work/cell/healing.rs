//! Restarts a crashed instance in place while its cell cannot reach a majority of the servers (ADR 71).
//!
//! The report of a crash cannot be taken back: it may be committed hours later, and would then end the restarted
//! instance. So the cell first commits a report without effect, and hands the crash to the cluster only after that.

use std::{future::pending, sync::Arc, time::Duration};

use capstan_model::{
    mutant,
    processes::lrp::crash::{FORGOTTEN_AFTER, Restarts},
    sometimes,
};
use futures::FutureExt;
use tokio::{
    sync::mpsc,
    time::{Instant, sleep},
};

use super::{
    Drivers, ImageUse,
    report::{Reporter, Subject},
};
use crate::work::instance::{
    driver::{Crash, Driver, StepId},
    observation::Observation,
    run::{InstanceRun, StartPermission},
};

/// The shortest wait for the cluster. It outlasts an election.
const CONTACT_WAIT: Duration = Duration::from_secs(3);
/// The cluster may still list a restarted instance as healthy. Once contact is back, it has this long to become so.
const RECOVERY_WAIT: Duration = Duration::from_secs(10);

/// Restarts a crashed instance in place while its cell cannot reach a majority of the servers.
pub(crate) struct Healer {
    pub(crate) drivers: Arc<dyn Drivers>,
    pub(crate) reporter: Reporter,
    pub(crate) subject: Subject,
    pub(crate) restarts: Restarts,
    /// See [`Drivers::kept_crash`].
    pub(crate) kept_crash: Option<Crash>,
}

impl Healer {
    /// Runs an instance. If it crashes while the servers are unreachable, restarts it here after a backoff. Otherwise
    /// sends its end to `run.observations`. Returns its last driver.
    pub(crate) async fn supervise(
        self,
        mut run: InstanceRun,
        permission: StartPermission,
    ) -> Arc<dyn Driver> {
        // All runs share the permission and its secrets, because a worker without servers could not fetch them again.
        let permission = permission.shared();
        let is_unreported = |crash: &Crash| {
            self.committed_count().is_some_and(|committed_count| committed_count != crash.count)
        };
        if let Some(Crash { count, reason }) = self.kept_crash.clone().filter(is_unreported) {
            let _ = run.observations.send(Observation::Restarted { count, reason });
        }

        let mut crash: Option<Crash> = None;
        let end = loop {
            let (end, healthy_for) = self.run_once(&run, permission.clone().boxed(), crash.as_ref()).await;
            let was_permitted_to_start = matches!(permission.peek(), Some(Ok(_)));
            let (Observation::Crashed { reason }, Some(committed_count)) = (&end, self.committed_count())
            else {
                break end;
            };
            if !was_permitted_to_start {
                break end;
            }

            let earlier_count = crash.as_ref().map_or(committed_count, |crash| crash.count);
            let count = if healthy_for > FORGOTTEN_AFTER { 1 } else { earlier_count.saturating_add(1) };
            mutant!("cell-never-heals", break end);
            let Some(mut backoff) = self.restarts.wait(count) else {
                break end;
            };
            mutant!("cell-heals-without-backoff", backoff = Duration::ZERO);
            tokio::select! {
                biased;
                () = run.stop.cancelled() => break Observation::Stopped,
                () = self.reporter.await_contact(&self.subject) => break end,
                () = sleep(backoff.max(CONTACT_WAIT)) => {}
            }

            sometimes!("a cell restarts an instance without the servers");
            tracing::warn!(
                count,
                reason,
                "restarting a crashed instance here, because the servers do not respond"
            );
            run.driver = self.drivers.renew(self.subject.instance.instance_guid, run.driver);
            let latest = Crash { count, reason: reason.clone() };
            run.driver.keep_crash(latest.clone());
            crash = Some(latest);
            run.continues = false;
            run.was_healthy = false;
        };

        if matches!(end, Observation::Crashed { .. }) {
            let Subject { key, instance, .. } = &self.subject;
            self.drivers.hold_images(key, instance.instance_guid, ImageUse::NextStart);
        }
        // The receiver may be gone.
        let _ = run.observations.send(end);
        run.driver
    }

    /// The crash count that the cluster has committed. `None` if it no longer wants the instance, or could not count
    /// its restarts.
    fn committed_count(&self) -> Option<u32> {
        self.reporter.link.assignment().instances.get(&self.subject.instance.instance_guid)?.crash_count
    }

    /// Runs the instance once, and forwards its restart and its health to `run.observations`. Returns its end, and
    /// for how long it was healthy. After a `previous_crash`, it has [`RECOVERY_WAIT`] to become healthy once the
    /// servers are reachable again. Otherwise it is stopped, and ends with that crash.
    async fn run_once(
        &self,
        run: &InstanceRun,
        permission: StartPermission,
        previous_crash: Option<&Crash>,
    ) -> (Observation, Duration) {
        let (observations, mut receiver) = mpsc::unbounded_channel();
        let stop = run.stop.child_token();
        let running = InstanceRun { observations, stop: stop.clone(), ..run.clone() }.finish(permission);
        let follow = async {
            // The guardian keeps this clock while the node restarts.
            let uptime = async || (run.driver.since(StepId::ROOT.named("uptime")).await, Instant::now());
            let mut uptime_reading = if run.was_healthy { Some(uptime().await) } else { None };
            let give_up = async {
                self.reporter.await_contact(&self.subject).await;
                sleep(RECOVERY_WAIT).await;
                stop.cancel();
                pending().await
            };
            let mut observation = tokio::select! {
                biased;
                observation = receiver.recv() => observation,
                never = give_up, if previous_crash.is_some() => never,
            };
            if let Some(Crash { count, reason }) = previous_crash {
                let has_given_up = stop.is_cancelled() && !run.stop.is_cancelled();
                if has_given_up {
                    return (Observation::Crashed { reason: reason.clone() }, Duration::ZERO);
                }
                let _ =
                    run.observations.send(Observation::Restarted { count: *count, reason: reason.clone() });
            }

            if observation == Some(Observation::Running) {
                let _ = run.observations.send(Observation::Running);
                uptime_reading = Some(uptime().await);
                observation = receiver.recv().await;
            }
            let end = observation.expect("each run reports its end");
            let healthy_for = uptime_reading.map(|(uptime, read_at)| uptime + read_at.elapsed());
            (end, healthy_for.unwrap_or_default())
        };
        let (_, (end, healthy_for)) = futures::join!(running, follow);
        (end, healthy_for)
    }
}
