//! The connection of a node to its guardian, and the messages of both the node and its machine.

use std::{sync::Arc, time::Duration};

use capstan_guardian::protocol::{ProcessStage, StartResponse};
use capstan_model::{ids::Incarnation, processes::lrp::bindings::Bindings};
use capstan_node::work::{
    executor::{BootTime, GuardianGone, OutputPiece, ProcessKey, StartSpec},
    instance::driver::{DriverError, ProcessNo, Signal},
};
use futures::future::{BoxFuture, FutureExt};
use tokio::sync::{mpsc, oneshot};

use super::{
    executor::Reports,
    units::{Kept, UnitStart},
};
use crate::instances::Unit;

/// The node's end of a connection. A guardian ignores the connections of earlier incarnations.
#[derive(Clone)]
pub(super) struct Line {
    /// The incarnation of the node, counted over all nodes.
    pub(super) incarnation_no: u64,
    pub(super) letters: mpsc::UnboundedSender<Envelope>,
}

/// A message with its sender.
pub(super) struct Envelope {
    /// The incarnation of the node that sent it; `None` for the machine.
    pub(super) from: Option<u64>,
    pub(super) message: Message,
}

pub(super) enum Message {
    /// A new incarnation begins.
    Begin(Beginning),
    /// Starts a process of a job.
    Start(StartSpec, oneshot::Sender<StartResponse>),
    /// Ends a process of a job, with this grace period.
    Stop(ProcessKey, Duration),
    /// The node has taken note of an end.
    Forget(ProcessKey),
    /// The node takes over these tries of earlier incarnations.
    Adopt(Vec<ProcessKey>),
    /// Asks for the tail of standard output, from an offset on.
    Output(ProcessKey, u64, oneshot::Sender<Option<OutputPiece>>),
    /// Asks for the register.
    List(oneshot::Sender<Vec<(ProcessKey, ProcessStage)>>),
    /// Extends the lease.
    ValidUntil(BootTime),
    /// An order about an instance or a task.
    Unit(u128, Order),
    /// Asks for the instances and tasks of earlier incarnations.
    Kept(oneshot::Sender<Vec<Kept>>),
    /// The incarnation of the node with this number connects.
    NodeStarts(u64),
    /// The process of the node has ended.
    NodeGone,
    /// Ends all steps, instances and tasks.
    EndUnits,
    /// The machine's clock runs at another rate.
    ClockChanged,
}

/// The first message of an incarnation.
pub(super) struct Beginning {
    pub(super) incarnation: Incarnation,
    /// Whether the instances and tasks of earlier incarnations continue.
    pub(super) keeps: bool,
    /// Receives the ends of jobs.
    pub(super) reports: Arc<Reports>,
    /// Notified when all other processes of earlier incarnations have ended.
    pub(super) begun: oneshot::Sender<()>,
}

/// An order about one instance or task.
pub(super) enum Order {
    /// The first order of an incarnation about it, with the host port for each container port.
    Open(Unit, Vec<(u16, u16)>, Option<Arc<Bindings>>),
    /// Starts a process, or continues the one that an earlier incarnation has started for the same step. The
    /// answer says whether its program can be executed.
    Start(Box<UnitStart>, oneshot::Sender<Result<bool, DriverError>>),
    Signal(ProcessNo, Signal),
    /// Asks whether it accepts connections.
    Check(oneshot::Sender<bool>),
    /// Asks for the time since the first such question about a step.
    Since(u64, oneshot::Sender<Duration>),
    /// Ends all its processes. The sender is notified when none is left.
    End(oneshot::Sender<()>),
}

impl Line {
    pub(super) fn tell(&self, message: Message) {
        // Sending fails only after the machine has lost its power. By then this node has ended too.
        drop(self.letters.send(Envelope { from: Some(self.incarnation_no), message }));
    }

    /// Sends a question, and waits for the response.
    pub(super) fn ask<T: Send + 'static>(
        &self,
        question: impl FnOnce(oneshot::Sender<T>) -> Message,
    ) -> BoxFuture<'static, Result<T, GuardianGone>> {
        let (response, answered) = oneshot::channel();
        self.tell(question(response));
        answered.map(|answered| answered.map_err(|_| GuardianGone)).boxed()
    }
}
