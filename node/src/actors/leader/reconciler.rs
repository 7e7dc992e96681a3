//! The loop that the auctioneer and the converger share: plan, then commit the plan or sleep.

use std::time::Duration;

use actix::{Actor, ActorContext, AsyncContext, Context, Handler, Message, SpawnHandle};
use capstan_model::machine::command::Command;

use super::proposals;
use crate::actors::{Tools, state_changes::StateChanges};

/// Decides what a [`Reconciler`] does next.
pub(super) trait Planner: Unpin + 'static {
    /// Names its proposals in the node's log.
    const PROPOSES: &'static str;

    fn next_step(&mut self, tools: &Tools) -> PlannedStep;
}

pub(super) enum PlannedStep {
    Propose(Vec<Command>),
    /// A change of the state ends the sleep early.
    Sleep(Duration),
}

#[derive(Debug, Message)]
#[rtype(result = "()")]
pub(super) enum ReconcilerMessage {
    /// The state has changed. Losing this message does no harm.
    StateChanged,
    /// The last proposal is committed, or never will be.
    Proposed,
    /// This node no longer leads.
    TermEnded,
}

/// The actor that runs a planner. It has at most one proposal in flight.
pub(super) struct Reconciler<P> {
    planner: P,
    tools: Tools,
    changes: StateChanges,
    is_proposing: bool,
    /// For the next poll.
    timer: Option<SpawnHandle>,
}

impl<P: Planner> Reconciler<P> {
    pub(super) fn new(planner: P, tools: Tools, changes: StateChanges) -> Self {
        Self { planner, tools, changes, is_proposing: false, timer: None }
    }

    fn reconcile(&mut self, ctx: &mut Context<Self>) {
        if self.is_proposing {
            return;
        }
        match self.planner.next_step(&self.tools) {
            PlannedStep::Propose(commands) => self.propose(commands, ctx),
            PlannedStep::Sleep(wait) => self.wake_after(wait, ctx),
        }
    }

    fn propose(&mut self, commands: Vec<Command>, ctx: &Context<Self>) {
        self.is_proposing = true;
        let cluster = self.tools.cluster.clone();
        let actor = ctx.address();
        let alarm = self.tools.alarm.clone();
        actix::spawn(async move {
            let _alarm = alarm;
            proposals::commit(&cluster, commands, P::PROPOSES).await;
            // The actor may have stopped.
            let _ = actor.send(ReconcilerMessage::Proposed).await;
        });
    }

    fn wake_after(&mut self, wait: Duration, ctx: &mut Context<Self>) {
        if let Some(earlier) = self.timer.take() {
            ctx.cancel_future(earlier);
        }
        self.timer = Some(ctx.run_later(wait, |reconciler, ctx| {
            reconciler.timer = None;
            reconciler.reconcile(ctx);
        }));
    }
}

impl<P: Planner> Actor for Reconciler<P> {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.changes.wake(ctx.address(), || ReconcilerMessage::StateChanged);
        self.reconcile(ctx);
    }
}

impl<P: Planner> Handler<ReconcilerMessage> for Reconciler<P> {
    type Result = ();

    fn handle(&mut self, message: ReconcilerMessage, ctx: &mut Self::Context) {
        match message {
            ReconcilerMessage::StateChanged => self.reconcile(ctx),
            ReconcilerMessage::Proposed => {
                self.is_proposing = false;
                self.reconcile(ctx);
            }
            ReconcilerMessage::TermEnded => ctx.stop(),
        }
    }
}
