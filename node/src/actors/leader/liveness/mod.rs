//! The leader's liveness actor. It admits each incarnation that reports, and declares silent cells and lost
//! nodes. It also proposes new owners for requests, and the end of tries and requests that exceed their
//! deadlines.
//!
//! * [`mod@plan`]: chooses the proposals, a pure function; `workers`: those about workers; `brake`: when
//!   there are none; `step`: their types; `reception`: since when silence counts.

mod brake;
mod plan;
mod reception;
mod step;
mod workers;

use std::{collections::BTreeSet, time::Duration};

use actix::{Actor, ActorContext, AsyncContext, Context, Handler, Message};
use capstan_model::{buggify, failpoint, machine::state::State};
use capstan_raft_store::{handle::ProposeOptions, timing::Timing};

pub(crate) use self::plan::is_server_missing;
pub use self::step::StepKey;
use self::{
    plan::{HeartbeatView, plan},
    reception::Reception,
    step::LivenessChange,
    workers::WorkerJudge,
};
use crate::actors::{Tools, log_clock::LogClock};

/// The time between polls of the table of heartbeats.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// With this many running proposals, those about workers wait.
const PROPOSED_MAX: usize = 512;
/// A cell is silent after this number of missing reports.
const MISSED_MAX: u32 = 6;
/// The shortest outage that counts, even if reports are frequent.
const SILENT_AFTER_MIN: Duration = Duration::from_secs(3);

/// A message to the liveness actor, the leader's failure detector. Its mailbox holds actix's default of 16 messages.
/// The actor sends itself at most one for each running proposal, and gets one other.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub enum LivenessMessage {
    /// A proposal has ended, with or without success.
    Proposed(StepKey),
    /// This node no longer leads.
    TermEnded,
}

/// Time without heartbeats after which the instances of a cell are placed elsewhere. It is shorter than that for
/// owners: instances may run twice for a while.
pub fn cell_silent_after(timing: &Timing) -> Duration {
    (timing.node_heartbeat * MISSED_MAX).max(SILENT_AFTER_MIN)
}

/// The leader's failure detector: the actor that admits nodes, declares them lost, and reassigns their requests. All
/// its knowledge comes from State and the heartbeats, except for its running proposals.
pub struct Liveness {
    term: u64,
    tools: Tools,
    /// The beginning of this term, on the monotonic clock.
    began: Duration,
    reception: Reception,
    clock: LogClock,
    workers: WorkerJudge,
    proposed: BTreeSet<StepKey>,
}

impl Liveness {
    pub fn new(term: u64, tools: Tools) -> Self {
        let now = tools.clock.monotonic();
        let clock = LogClock::new(now);
        let workers = WorkerJudge::new(tools.workers.timing(), now);
        let proposed = BTreeSet::new();
        Self { term, began: now, reception: Reception::new(now), clock, tools, workers, proposed }
    }

    /// Compares the heartbeats with the state, and proposes the resulting changes: those about servers and requests,
    /// and with a quorum those about workers.
    fn reconcile(&mut self, ctx: &mut Context<Self>) {
        failpoint!("actor: liveness looks");
        if buggify!("buggify: liveness does not look") {
            return;
        }
        let cluster = self.tools.cluster.clone();
        let seen = cluster.heartbeats();
        let view = cluster.view();
        let now = self.tools.clock.monotonic();
        let receiving_for = self.reception.poll(now, cluster.has_quorum());
        let mut lost_after = self.tools.owner_lost_after;
        capstan_model::mutant!("lost-too-soon", lost_after /= 2);
        let workers = self.tools.workers.clone();
        let heartbeats = HeartbeatView {
            seen: &seen,
            has_heard_worker: &|incarnation| workers.has_received_heartbeat(incarnation),
            leading_for: now.saturating_sub(self.began),
            receiving_for,
            lost_after,
            cell_silent_after: self.tools.cell_silent_after,
        };
        let log_time = self.clock.at(&view, now);
        for step in plan(&heartbeats, view.state(), log_time) {
            if let LivenessChange::Lose(incarnation) = step
                && !cluster.give_up(self.term, incarnation, lost_after)
            {
                continue; // A report has arrived just now.
            }
            self.propose(step, ctx);
        }
        if cluster.has_quorum() {
            self.reconcile_workers(view.state(), now, ctx);
        }
    }

    fn reconcile_workers(&mut self, state: &State, now: Duration, ctx: &mut Context<Self>) {
        let Some(mut table) = self.tools.workers.table_of_term(self.term) else { return };
        // Limit the number of proposals in flight.
        let room = PROPOSED_MAX.saturating_sub(self.proposed.len());
        let steps = self.workers.plan(&mut table, state, now, room, &self.proposed);
        drop(table);
        for step in steps {
            self.propose(step, ctx);
        }
    }

    /// Proposes a change in the background, and logs the outcome. Does nothing if the same change is in flight.
    fn propose(&mut self, step: LivenessChange, ctx: &mut Context<Self>) {
        if !self.proposed.insert(step.key()) {
            return;
        }
        let tools = self.tools.clone();
        let actor = ctx.address();
        let alarm = self.tools.alarm.clone();
        let key = step.key();
        let command = step.into_command(self.term);
        actix::spawn(async move {
            let _alarm = alarm;
            match tools.cluster.propose(command, ProposeOptions::progress()).await {
                Ok(committed) => match committed.reply {
                    Ok(_) => {
                        tracing::info!(change = %key, index = committed.index, "committed");
                        match key {
                            StepKey::Lose(_) | StepKey::TakeOver => failpoint!("takeover: committed"),
                            StepKey::Admit(_) => failpoint!("admission: committed"),
                            StepKey::End(_)
                            | StepKey::Expire(..)
                            | StepKey::SetImpaired(_)
                            | StepKey::Silence(_)
                            | StepKey::EndSilence(_) => {}
                        }
                    }
                    // The try or request has ended by itself.
                    Err(rejection) if matches!(key, StepKey::Expire(..)) => {
                        tracing::debug!(change = %key, %rejection, "ended before its deadline was enforced");
                    }
                    Err(rejection) => tracing::warn!(change = %key, %rejection, "refused"),
                },
                Err(error) => tracing::debug!(change = %key, %error, "not committed yet"),
            }
            // This waits for room in the mailbox: a step that stays in the list is never proposed again in
            // this term. The actor may have stopped.
            let _ = actor.send(LivenessMessage::Proposed(key)).await;
        });
    }
}

impl Actor for Liveness {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.reconcile(ctx);
        ctx.run_interval(POLL_INTERVAL, Self::reconcile);
    }
}

impl Handler<LivenessMessage> for Liveness {
    type Result = ();

    fn handle(&mut self, message: LivenessMessage, ctx: &mut Self::Context) {
        match message {
            LivenessMessage::Proposed(step) => {
                self.proposed.remove(&step);
            }
            LivenessMessage::TermEnded => ctx.stop(),
        }
    }
}
