//! Reports the ends of tries, and the starts of their child requests.

use std::{rc::Rc, sync::Arc};

use actix::{AsyncContext, Context};
use capstan_model::{
    buggify, failpoint,
    machine::{command::Command, rejection::Rejection},
    placement::assignment::HostReport,
    requests::{command::StartChild, output::STREAM_BYTES_LEFT},
    sometimes,
};
use capstan_raft_store::handle::{ProposeError, ProposeOptions};
use tokio::sync::OwnedSemaphorePermit;
use tracing::Instrument;

use super::{SIMULATED_DELAY, Sequence, SequenceMessage, Stage, TRY_AGAIN, artifacts, image_build};
use crate::{
    net::link::ReportOutcome,
    work::executor::{Outcome, TryKey},
};

impl Sequence {
    /// Uploads the artifacts and the image of a try in the background, and then reports its end until the report is
    /// committed or refused. A report that is too large is sent again with less output.
    pub(super) fn report_end(
        &mut self,
        key: TryKey,
        outcome: impl Into<Arc<Outcome>>,
        ctx: &mut Context<Self>,
    ) {
        let Some(held) = self.held.get_mut(&key) else { return };
        held.stage = Stage::Reporting;
        let mut stream_bytes_max = held.stream_bytes_max;
        let mut outcome = outcome.into();
        let upload_grace = held.has_artifacts.then_some(held.grace);
        let push_grace = held.has_image.then_some(held.grace);
        let tools = Rc::clone(&self.tools);
        let actor = ctx.address();
        let alarm = self.alarm.clone();
        let TryKey { request, job, try_no, epoch } = key;
        tracing::debug!(parent: &held.span, "ended");
        let upload_and_report = async move {
            // A drop guard, which tells the node if this task panics.
            let _alarm = alarm;
            if let Some(grace) = upload_grace {
                Box::pin(artifacts::upload(&tools, key, grace, Arc::make_mut(&mut outcome))).await;
            }
            if let Some(grace) = push_grace {
                Box::pin(image_build::push(&tools, key, grace, Arc::make_mut(&mut outcome))).await;
            }
            failpoint!("try: ended, not reported");
            if buggify!("buggify: the report of a try is late") {
                tokio::time::sleep(SIMULATED_DELAY).await;
            }
            // If the report cannot hold all output, the output stays in a log on this machine.
            let save_output_and_truncate = |stream_bytes_max| {
                if outcome.needs_log(stream_bytes_max) {
                    tools.host.executor.write_log(key, &outcome);
                }
                outcome.to_report(stream_bytes_max)
            };
            let mut report = save_output_and_truncate(stream_bytes_max);
            loop {
                let ended =
                    HostReport::TryEnded { request, job, try_no, epoch, report: Box::new(report.clone()) };
                match tools.host.link.report(ended).await {
                    Ok(reported) => {
                        failpoint!("try: reported, not forgotten");
                        let Some(reason) = reported.refusal() else { break };
                        sometimes!("the report of a try is refused");
                        tracing::info!(rejection = %reason, "the report of a try was refused");
                        let ReportOutcome::Rejected(rejection) = reported else { break };
                        let Some(lower_limit) = reduced_limit(&rejection, stream_bytes_max) else { break };
                        stream_bytes_max = lower_limit;
                        report = save_output_and_truncate(stream_bytes_max);
                    }
                    Err(error) if actor.connected() => {
                        capstan_model::mutant!("report-sent-once", break);
                        sometimes!("the report of a try finds no leader");
                        tracing::debug!(%error, "the report of a try is not committed yet");
                        tokio::time::sleep(TRY_AGAIN).await;
                    }
                    Err(_) => break,
                }
            }
            // The number of running tries bounds these messages.
            actor.do_send(SequenceMessage::Reported(key));
        };
        actix::spawn(upload_and_report.instrument(held.span.clone()));
    }

    /// Proposes the child of a try until that is committed. If the child is too large, the try fails.
    pub(super) fn start_child(
        &mut self,
        key: TryKey,
        start: Box<StartChild>,
        permits: Vec<OwnedSemaphorePermit>,
        ctx: &mut Context<Self>,
    ) {
        let Some(held) = self.held.get_mut(&key) else { return };
        held.stage = Stage::Reporting;
        let cluster = self.tools.owner().expect("only an owner starts children").cluster.clone();
        let actor = ctx.address();
        let alarm = self.alarm.clone();
        let delegate = async move {
            let _held = (alarm, permits);
            failpoint!("child: built, not started");
            let refusal = loop {
                match cluster.propose(Command::StartChild(start.clone()), ProposeOptions::progress()).await {
                    Ok(committed) => break committed.reply.err().map(|refusal| refusal.to_string()),
                    Err(error @ ProposeError::TooLarge { .. }) => break Some(error.to_string()),
                    Err(_) if actor.connected() => tokio::time::sleep(TRY_AGAIN).await,
                    Err(_) => break None,
                }
            };
            // Most refusals mean that the try already has its child, or has ended. So fail it only if it still runs.
            let still_runs = || {
                cluster
                    .view()
                    .state()
                    .running_try(start.id.incarnation, key.request, key.job)
                    .is_some_and(|running| running.id == start.id)
            };
            actor.do_send(match refusal {
                Some(reason) if still_runs() => SequenceMessage::ChildRefused(key, reason),
                _ => SequenceMessage::Reported(key),
            });
        };
        actix::spawn(delegate.instrument(held.span.clone()));
    }
}

/// The limit for each stream in the report that follows a refused one; `None` if the refusal is final. While
/// a try ran, other tries of its request may have used up the room for output.
fn reduced_limit(rejection: &Rejection, stream_bytes_max: usize) -> Option<usize> {
    let may_be_cut = matches!(rejection, Rejection::TooLarge { .. }) && stream_bytes_max > STREAM_BYTES_LEFT;
    may_be_cut.then_some(STREAM_BYTES_LEFT)
}

#[cfg(test)]
mod tests {
    use capstan_model::ids::{JobId, TryNo};

    use super::*;

    #[test]
    fn a_report_is_cut_once_if_it_is_too_large_and_every_other_refusal_is_final() {
        let too_large = Rejection::TooLarge { what: "stdout".to_owned(), bytes: 9_000, bytes_max: 1_280 };
        assert_eq!(reduced_limit(&too_large, 64 * 1024), Some(STREAM_BYTES_LEFT));
        assert_eq!(reduced_limit(&too_large, STREAM_BYTES_LEFT), None);
        let over = Rejection::TryOver { job: JobId([b'a'; 4]), try_no: TryNo(1) };
        assert_eq!(reduced_limit(&over, 64 * 1024), None);
    }
}
