//! The proposals of the liveness actor.

use std::fmt;

use capstan_model::{
    cluster::workers::WorkersCommand,
    ids::{Incarnation, JobId, RequestId, TryNo},
    machine::command::{Command, NodeJoined},
    processes::lrp::command::LrpCommand,
    requests::command::Expire,
};

/// A change that the leader has to commit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum LivenessChange {
    /// This incarnation reports, and is not in the node table.
    Admit(NodeJoined),
    /// The same for a worker, with the newest version that it knows.
    AdmitWorker(NodeJoined, u32),
    /// This incarnation has been unreachable for too long.
    Lose(Incarnation),
    /// Some requests need another owner.
    TakeOver,
    /// This request has had no owner for too long.
    End(RequestId),
    /// This try or request has exceeded its deadline.
    Expire(Expire),
    /// The cell of this incarnation has been silent for too long.
    Silence(Incarnation),
    /// The cell of this incarnation reports again.
    EndSilence(Incarnation),
    /// This worker has raised or ended its alarm.
    SetImpaired(Incarnation, bool),
}

/// Identifies a proposal of the leader's failure detector, so that it is not in flight twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum StepKey {
    Admit(Incarnation),
    Lose(Incarnation),
    TakeOver,
    End(RequestId),
    /// Without a try, the whole request.
    Expire(RequestId, Option<(JobId, TryNo)>),
    Silence(Incarnation),
    EndSilence(Incarnation),
    SetImpaired(Incarnation),
}

/// For the node's log.
impl fmt::Display for StepKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Admit(incarnation) => write!(f, "admit node {incarnation}"),
            Self::Lose(incarnation) => write!(f, "declare node {incarnation} lost"),
            Self::TakeOver => f.write_str("give requests other owners"),
            Self::End(request) => write!(f, "end the suspended request {request}"),
            Self::Expire(request, None) => write!(f, "stop request {request} at its deadline"),
            Self::Expire(request, Some((job, try_no))) => {
                write!(f, "stop try {try_no} of job {job} of request {request} at its deadline")
            }
            Self::Silence(incarnation) => write!(f, "declare the cell of node {incarnation} silent"),
            Self::SetImpaired(incarnation) => write!(f, "record whether node {incarnation} is impaired"),
            Self::EndSilence(incarnation) => write!(f, "end the silence of the cell of node {incarnation}"),
        }
    }
}

impl LivenessChange {
    pub(super) fn key(&self) -> StepKey {
        match self {
            Self::Admit(joined) | Self::AdmitWorker(joined, _) => StepKey::Admit(joined.incarnation),
            Self::Lose(incarnation) => StepKey::Lose(*incarnation),
            Self::TakeOver => StepKey::TakeOver,
            Self::End(request) => StepKey::End(*request),
            Self::Expire(expire) => StepKey::Expire(expire.request, expire.try_of),
            Self::Silence(incarnation) => StepKey::Silence(*incarnation),
            Self::SetImpaired(incarnation, _) => StepKey::SetImpaired(*incarnation),
            Self::EndSilence(incarnation) => StepKey::EndSilence(*incarnation),
        }
    }

    pub(super) fn into_command(self, term: u64) -> Command {
        match self {
            Self::Admit(joined) => Command::NodeJoined(joined),
            Self::AdmitWorker(joined, newest) => {
                Command::Workers(WorkersCommand::Joined { joined: Box::new(joined), newest })
            }
            Self::Lose(incarnation) => Command::NodeLost { incarnation, term },
            Self::TakeOver => Command::TakeOver,
            Self::End(request) => Command::EndSuspended { request },
            Self::Expire(expire) => Command::Expire(expire),
            Self::Silence(incarnation) => Command::Lrp(LrpCommand::CellSilent { incarnation, term }),
            Self::SetImpaired(incarnation, is_impaired) => Command::SetImpaired { incarnation, is_impaired },
            Self::EndSilence(incarnation) => Command::Lrp(LrpCommand::CellHeard { incarnation }),
        }
    }
}
