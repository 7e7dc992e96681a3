//! Proposes the retries that this node starts, each after its wait.

use std::{rc::Rc, time::Duration};

use actix::{AsyncContext, Context};
use capstan_model::{
    buggify, failpoint, ids::TryNo, machine::command::Command, requests::command::StartRetry,
};
use capstan_raft_store::handle::ProposeOptions;
use tracing::Instrument;

use super::{SIMULATED_DELAY, Sequence, SequenceMessage, TRY_AGAIN, Wait};
use crate::work::executor::{StartSpec, TryKey};

impl Sequence {
    /// Proposes the retry of a failed try after its wait. The timer only wakes this actor: apply decides
    /// whether the retry is due.
    pub(super) fn schedule_retry(&mut self, wait: Duration, key: TryKey) {
        let wait = match wait {
            wait if buggify!("buggify: a retry is woken early") => wait / 2,
            wait if buggify!("buggify: a retry is woken late") => wait + SIMULATED_DELAY,
            wait => wait,
        };
        let end = self.waits.begin(wait, Wait::Retry(key));
        self.retry_timers.insert(key, Some(end));
    }

    /// Proposes the retry of a try whose wait is over. Unless that is committed, makes the actor reconcile the job
    /// again after a pause.
    pub(super) fn propose_retry(&mut self, key: TryKey, ctx: &mut Context<Self>) {
        self.retry_timers.insert(key, None);
        let id = self.tools.id(key);
        let tools = Rc::clone(&self.tools);
        let actor = ctx.address();
        let alarm = self.alarm.clone();
        let retry = async move {
            let _alarm = alarm;
            let tools = tools.owner().expect("only an owner has retries");
            if capstan_model::mutant!("retry-started-before-commit") {
                let next = TryKey { try_no: TryNo(key.try_no.0 + 1), ..key };
                drop(tools.executor.start(StartSpec::new(next, "work")).await);
            }
            let command = Command::StartRetry(StartRetry { id });
            match tools.cluster.propose(command, ProposeOptions::progress()).await {
                Ok(committed) if committed.reply.is_ok() => return failpoint!("retry: committed"),
                Ok(_) => {}
                Err(error) => tracing::debug!(%error, "a retry is not committed yet"),
            }
            tokio::time::sleep(TRY_AGAIN).await;
            let _ = actor.send(SequenceMessage::RetryProposed(key)).await;
        };
        actix::spawn(retry.instrument(self.span_of(key)));
    }
}
