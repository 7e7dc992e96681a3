//! Reports the events of this cell. Each report is repeated until it is committed, or refused as stale.

use std::{sync::Arc, time::Duration};

use capstan_model::{
    command::Command,
    failpoint,
    ids::Incarnation,
    lrp::{
        actual::{ActualKey, InstanceKey, NetInfo},
        command::LrpCommand,
        guid::Guid,
    },
    mutant, sometimes,
    task::{Outcome, Phase, command::TaskCommand},
    time::Timestamp,
};
use capstan_raft_store::{
    handle::{ClusterHandle, ProposeError, ProposeOptions},
    ports::Entropy,
};
use tokio::{sync::mpsc, time::sleep};

use super::counted::Counted;
use crate::instance::observation::Observation;

/// The wait before a report that found no leader is sent again.
const TRY_AGAIN: Duration = Duration::from_millis(200);

/// Dropping the future of a report gives it up.
#[derive(Clone)]
pub(crate) struct Reporter {
    pub(crate) cluster: ClusterHandle,
    pub(crate) entropy: Arc<dyn Entropy>,
    pub(crate) counted: Counted,
}

pub(crate) struct Subject {
    pub(crate) key: ActualKey,
    pub(crate) instance: InstanceKey,
    pub(crate) net: Arc<NetInfo>,
}

impl Reporter {
    /// Reports the observations of an instance in their order, until the last.
    pub(crate) async fn follow(
        &self,
        subject: &Subject,
        mut observations: mpsc::UnboundedReceiver<Observation>,
    ) {
        while let Some(seen) = observations.recv().await {
            self.counted.observe(&seen);
            if seen != Observation::Running {
                failpoint!("instance: ended, not reported");
            }
            let command = subject.report(seen, self.entropy.u128());
            self.commit(Command::Lrp(command), || true).await;
        }
    }

    /// Reports that an instance could not be started at all.
    pub(crate) async fn failed(&self, key: ActualKey, instance: InstanceKey, reason: &str) {
        self.counted.crashes.increment(1);
        let draw = self.entropy.u128();
        let crashed = LrpCommand::Crashed { key, instance, reason: reason.into(), draw };
        self.commit(Command::Lrp(crashed), || true).await;
    }

    pub(crate) async fn disown(&self, key: ActualKey, instance: InstanceKey) {
        let stopped = LrpCommand::Stopped { key, instance, draw: self.entropy.u128() };
        self.commit(Command::Lrp(stopped), || true).await;
    }

    /// Reports the end of a task, while State has this task and not a later one with the same guid.
    pub(crate) async fn task_ended(&self, guid: &Guid, created_at: Timestamp, outcome: Outcome) {
        if outcome.failed { &self.counted.tasks_failed } else { &self.counted.tasks_done }.increment(1);
        let cell = self.cluster.incarnation();
        let command = TaskCommand::Ended { guid: guid.clone(), cell, outcome };
        self.commit(Command::Task(command), || self.runs(guid, created_at, cell)).await;
    }

    /// A report has only the guid and the cell, so the reporter has to compare the time of creation.
    fn runs(&self, guid: &Guid, created_at: Timestamp, cell: Incarnation) -> bool {
        let view = self.cluster.view();
        let task = view.state().tasks.get(guid.as_str());
        task.is_some_and(|task| task.created_at == created_at && task.phase == Phase::Running { cell })
    }

    pub(super) async fn commit(&self, command: Command, is_current: impl Fn() -> bool) {
        while is_current() {
            match self.cluster.propose(command.clone(), ProposeOptions::progress()).await {
                Ok(committed) => {
                    if let Err(rejection) = committed.reply {
                        sometimes!("a report of a cell is refused");
                        tracing::debug!(%rejection, "a report of this cell was refused");
                    }
                    return;
                }
                Err(error @ (ProposeError::ShuttingDown | ProposeError::TooLarge { .. })) => {
                    return tracing::debug!(%error, "a report of this cell is given up");
                }
                Err(error) => {
                    tracing::debug!(%error, "a report of this cell is not committed yet");
                    sometimes!("a report of a cell finds no leader");
                    if mutant!("cell-reports-once") {
                        return;
                    }
                    sleep(TRY_AGAIN).await;
                }
            }
        }
    }
}

impl Subject {
    fn report(&self, seen: Observation, draw: u128) -> LrpCommand {
        let (key, instance) = (self.key.clone(), self.instance);
        match seen {
            Observation::Running => LrpCommand::Running { key, instance, net: Arc::clone(&self.net) },
            Observation::Idle => {
                let net =
                    NetInfo { address: Arc::clone(&self.net.address), is_idle: true, ..NetInfo::default() };
                LrpCommand::Running { key, instance, net: Arc::new(net) }
            }
            Observation::Crashed { reason } => {
                LrpCommand::Crashed { key, instance, reason: reason.unwrap_or_default().into(), draw }
            }
            // After `Stopped`, the auction would place the index again at once, perhaps here, without end.
            Observation::Refused { reason } => {
                LrpCommand::Crashed { key, instance, reason: reason.into(), draw }
            }
            Observation::Stopped => LrpCommand::Stopped { key, instance, draw },
        }
    }
}
