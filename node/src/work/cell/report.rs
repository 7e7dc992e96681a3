//! Reports the events of this cell. Each report is repeated until it is committed, or refused as stale.

use std::{collections::BTreeSet, ops::Range, sync::Arc, time::Duration};

use capstan_client::{cluster::CrashCause, words};
use capstan_model::{
    failpoint, mutant,
    placement::assignment::{Address, HostReport},
    processes::{
        lrp::{
            actual::{ActualKey, InstanceKey, NetInfo},
            addresses::Attach,
            crash,
            guid::Guid,
        },
        task::TaskResult,
    },
    sometimes,
    time::Timestamp,
};
use tokio::{
    sync::{mpsc, watch},
    time::sleep,
};

use super::counters::CellMetrics;
use crate::{
    net::link::Link,
    work::instance::{driver::DriverError, observation::Observation},
};

/// The wait before a report that found no leader is sent again.
const TRY_AGAIN: Duration = Duration::from_millis(200);

/// Sends the reports of a cell. Dropping the future of a report gives it up.
#[derive(Clone)]
pub(crate) struct Reporter {
    pub(crate) link: Arc<dyn Link>,
    pub(crate) counted: CellMetrics,
    /// The indexes with a copy that has lost its record, but still uses a volume.
    pub(crate) lingering: watch::Sender<BTreeSet<ActualKey>>,
}

/// The instance that a report is about.
#[derive(Clone)]
pub(crate) struct Subject {
    pub(crate) key: ActualKey,
    pub(crate) instance: InstanceKey,
    pub(crate) net: Arc<NetInfo>,
}

impl Reporter {
    pub(crate) fn new(link: Arc<dyn Link>) -> Self {
        Self { link, counted: CellMetrics::new(), lingering: Default::default() }
    }

    /// Reports the observations of an instance in their order, until the last.
    pub(crate) async fn follow(
        &self,
        subject: &Subject,
        mut observations: mpsc::UnboundedReceiver<Observation>,
    ) {
        let mut batch = Vec::new();
        while observations.recv_many(&mut batch, usize::MAX).await > 0 {
            for observation in &batch {
                self.counted.observe(observation);
            }
            // After an outage, only the last restart matters.
            let last_restart =
                batch.iter().rposition(|observation| matches!(observation, Observation::Restarted { .. }));
            for observation in batch.drain(..).skip(last_restart.unwrap_or(0)) {
                if observation != Observation::Running {
                    failpoint!("instance: ended, not reported");
                }
                self.commit(subject.report(observation, &*self.link), || true).await;
            }
        }
    }

    /// Waits until a report without effect is committed.
    pub(super) async fn await_contact(&self, subject: &Subject) {
        let no_op = Observation::Restarted { count: 0, reason: None };
        self.commit(subject.report(no_op, &*self.link), || true).await;
    }

    /// Asks the cluster for an address from `pool`, if the instance has a tunnel port. Fails if the instance still
    /// has no address afterwards.
    pub(crate) async fn attach(&self, subject: &Subject, pool: Range<u32>) -> Result<(), DriverError> {
        let key = subject.key.clone();
        let instance_guid = subject.instance.instance_guid;
        let Some(tunnel_port) = subject.net.tunnel_port else { return Ok(()) };
        let lacks_address = || {
            self.link
                .assignment()
                .instances
                .get(&instance_guid)
                .is_some_and(|assigned| assigned.address == Address::Missing)
        };
        let attach = Box::new(Attach { cell: Arc::clone(&subject.net.address), tunnel_port, pool });
        self.commit(HostReport::Attach { key, instance_guid, attach }, lacks_address).await;
        if lacks_address() { Err(DriverError::NoAddress) } else { Ok(()) }
    }

    /// Reports that an instance could not be started at all.
    pub(crate) async fn failed(&self, key: ActualKey, instance: InstanceKey, reason: &str) {
        self.counted.crashes.increment(1);
        let instance_guid = instance.instance_guid;
        let reason = reason.into();
        self.commit(HostReport::Crashed { key, instance_guid, reason, cause: None }, || true).await;
    }

    /// Reports an instance as idle that must not start, because its index has had its only run.
    pub(crate) async fn idle(&self, subject: &Subject) {
        self.commit(subject.report(Observation::Idle, &*self.link), || true).await;
    }

    pub(crate) async fn disown(&self, key: ActualKey, instance: InstanceKey) {
        self.commit(HostReport::Stopped { key, instance_guid: instance.instance_guid }, || true).await;
    }

    /// Reports the end of a task, and retries only while the task is still assigned to this cell. At an older cluster
    /// version, the state machine would apply a late report to the next task with the same guid.
    pub(crate) async fn task_ended(&self, guid: &Guid, created_at: Timestamp, outcome: TaskResult) {
        let counter = if outcome.failed { &self.counted.tasks_failed } else { &self.counted.tasks_done };
        counter.increment(1);
        let is_assigned =
            || self.link.assignment().tasks.get(guid).is_some_and(|task| task.created_at == created_at);
        self.commit(HostReport::TaskEnded { guid: guid.clone(), created_at, outcome }, is_assigned).await;
    }

    /// Sends a report until it is committed or refused, or until `is_current` returns false.
    pub(crate) async fn commit(&self, report: HostReport, is_current: impl Fn() -> bool) {
        // While the index has a record, its volumes cannot move. So the report that ends the record waits until no
        // overlapping copy of the index still uses a volume.
        if let HostReport::Stopped { key, instance_guid } | HostReport::Crashed { key, instance_guid, .. } =
            &report
        {
            let may_report_end = |lingering: &BTreeSet<_>| {
                !lingering.contains(key) || !self.link.assignment().instances.contains_key(instance_guid)
            };
            drop(self.lingering.subscribe().wait_for(may_report_end).await);
        }
        while is_current() {
            match self.link.report(report.clone()).await {
                Ok(reported) => {
                    if let Some(rejection) = reported.refusal() {
                        sometimes!("a report of a cell is refused");
                        tracing::debug!(%rejection, "a report of this cell was refused");
                    }
                    return;
                }
                Err(error) => {
                    tracing::debug!(%error, "a report of this cell is not committed yet");
                    sometimes!("a report of a cell finds no leader");
                    mutant!("cell-reports-once", return);
                    sleep(TRY_AGAIN).await;
                }
            }
        }
    }
}

impl Subject {
    /// Translates an observation of this instance into the report for the cluster.
    fn report(&self, observation: Observation, link: &dyn Link) -> HostReport {
        let key = self.key.clone();
        let instance_guid = self.instance.instance_guid;
        match observation {
            Observation::Running => HostReport::Running { key, instance_guid, net: Arc::clone(&self.net) },
            Observation::Idle => {
                let net =
                    NetInfo { address: Arc::clone(&self.net.address), is_idle: true, ..NetInfo::default() };
                HostReport::Running { key, instance_guid, net: Arc::new(net) }
            }
            Observation::Crashed { reason } => HostReport::Crashed {
                key,
                instance_guid,
                reason: reason.unwrap_or_default().into(),
                cause: None,
            },
            // A refusal counts as a crash. After `Stopped`, the auction would place the index again at once, perhaps
            // here, in an endless loop.
            Observation::Refused { reason } => {
                HostReport::Crashed { key, instance_guid, reason: reason.into(), cause: None }
            }
            Observation::NoKey { reason } => {
                let assignment = link.assignment();
                // Only a cluster at version 5 asks for tags. An older server could not decode the cause.
                let knows_v5 =
                    assignment.instances.get(&instance_guid).is_some_and(|assigned| assigned.tags_output);
                let cause = knows_v5.then_some(CrashCause::NoKey);
                let node = words::machine(link.incarnation().node, knows_v5.then_some(&*assignment.name));
                let reason = crash::reason_without_key(node, &reason);
                HostReport::Crashed { key, instance_guid, reason: reason.into(), cause }
            }
            Observation::Restarted { count, reason } => HostReport::Healed {
                key,
                instance_guid,
                crash_count: count,
                reason: reason.unwrap_or_default().into(),
            },
            Observation::Stopped => HostReport::Stopped { key, instance_guid },
        }
    }
}
