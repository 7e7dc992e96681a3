//! The replies of apply to commands. Every node makes the same ones, and remembers them while the sender
//! waits.

use serde::{Deserialize, Serialize};

use crate::{
    auth::token::TokenId,
    cluster::members::InvitationId,
    ids::{NodeId, RequestId},
    machine::{event::Event, rejection::Rejection},
    requests::spec_store::SpecsId,
    time::Timestamp,
};

/// A response, or a refusal that changed nothing.
pub type Reply = Result<CommandOutput, Rejection>;

/// What the handler of a command returns: the output and the events to apply, or a rejection.
pub(crate) type Decision<E = Event> = Result<(CommandOutput, Vec<E>), Rejection>;

/// The result of a command. New variants go at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CommandOutput {
    /// Success without details, also for a repeat that changed nothing.
    Done,
    VariablePut {
        revision: u64,
        /// Whether it did not exist before.
        created: bool,
    },
    VariableDeleted,
    RequestCreated {
        id: RequestId,
        /// The time of the entry that stored it.
        created_at: Timestamp,
        /// Whether a live node owns it, so that it is running.
        running: bool,
    },
    /// A stop was recorded, or the request had ended already.
    RequestStopping {
        /// Whether the request has ended, because none of its jobs ran.
        ended: bool,
    },
    TokenCreated {
        id: TokenId,
    },
    /// The pushed request specs are current.
    SpecsPushed {
        version: SpecsId,
        /// Whether they were not before.
        changed: bool,
    },
    Invited {
        id: InvitationId,
    },
    /// The node is a member, under this id.
    Admitted {
        node: NodeId,
    },
    /// The wanted version of the LRP, after the command.
    LrpVersion {
        version: u32,
        /// Whether the command created the version.
        created: bool,
    },
    /// The job that the command has started, or that it has found waiting.
    BackupJob {
        number: u64,
    },
}

/// Its name in 0.2.0.
#[doc(hidden)]
pub use self::CommandOutput as Answer;
