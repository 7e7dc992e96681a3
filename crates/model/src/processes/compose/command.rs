//! Commands about the locks and the releases of stacks. The log stores them, so a released version must never change.

use std::sync::Arc;

use capstan_types::cluster::{
    ComposeRelease, ReleaseFailure, ReleaseLine, ReleasePlan, ReleaseStatus, StackOperation,
};
use serde::{Deserialize, Serialize};

use super::{Release, Stack, lock, manifest::Manifest, run};
use crate::{
    auth::Operation,
    machine::{encoding::added, event::Event, rejection::Rejection, state::State},
    time::Timestamp,
};

/// A command about one stack.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StackCommand {
    pub stack: Arc<str>,
    pub action: StackAction,
}

/// What a [`StackCommand`] does. New variants go at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StackAction {
    Lock(Lock),
    Renew {
        ticket: Arc<str>,
    },
    Unlock {
        ticket: Arc<str>,
    },
    /// Stores a manifest for the release that the holder of the lock will submit.
    Upload {
        ticket: Arc<str>,
        manifest: Manifest,
    },
    /// Passes the lock on to a new release, or gives a plan to a release that has none.
    Begin(Begin),
    /// Fails a release, and so begins the undo of an atomic one. It does not end an undo.
    Cancel {
        release: u32,
        failure: ReleaseFailure,
    },
    /// Notes that the caller has given up waiting.
    Abandon {
        release: u32,
    },
    /// The leader begins an attempt to execute the release. Earlier attempts can change nothing from now on.
    Claim {
        /// A random number.
        attempt: u128,
        /// The term of the leader. The command is refused in another one.
        term: u64,
    },
    Report(Report),
}

/// Takes the lock of a stack.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lock {
    pub ticket: Arc<str>,
    pub operation: StackOperation,
    /// An abandoned release that may end.
    pub supersedes: Option<u32>,
    pub by: Arc<str>,
    /// The failure of a release that this command ends.
    pub superseded: ReleaseFailure,
}

/// Submits a release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Begin {
    pub ticket: Arc<str>,
    /// Its author, its request and its description.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub entry: ComposeRelease,
    /// `None` for a rollback that the leader has to plan.
    pub plan: Option<Arc<ReleasePlan>>,
    pub is_atomic: bool,
    /// The warnings about that rollback that the caller has accepted.
    pub accepted: Vec<String>,
    /// Whether the present services get a release of their own first.
    pub records_present: bool,
    /// The caller with its roles, whose rights the release has until its end.
    pub caller: Arc<str>,
    pub roles: Vec<Arc<str>>,
}

/// The news of an attempt.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    pub attempt: u128,
    pub lines: Vec<ReleaseLine>,
    pub status: ReleaseStatus,
    /// The result of the present stage.
    pub outcome: Option<Result<(), ReleaseFailure>>,
}

impl StackCommand {
    /// The permission that a caller needs for it; `None` if only the leader proposes it.
    pub(crate) fn operation(&self) -> Option<Operation> {
        let is_of_leader = matches!(self.action, StackAction::Claim { .. } | StackAction::Report(_));
        (!is_of_leader).then_some(Operation::WriteLrps)
    }

    /// The text for the audit log; empty for the mere bookkeeping of a command.
    pub(crate) fn describe(&self) -> String {
        let stack = &self.stack;
        match &self.action {
            StackAction::Begin(begin) => match begin.entry.rollback_to {
                Some(to) => format!("began to roll compose stack {stack:.256} back to release {to}"),
                None => format!("began a release of compose stack {stack:.256}"),
            },
            StackAction::Cancel { release, .. } => {
                format!("cancelled release {release} of compose stack {stack:.256}")
            }
            StackAction::Lock(lock) if lock.operation.is_urgent() || lock.supersedes.is_some() => {
                format!("took compose stack {stack:.256} for {}", lock.operation.name())
            }
            _ => String::new(),
        }
    }

    /// Whether the command adds to State, so that a full State refuses it. Rollbacks must work even then, so neither
    /// their plans count, nor a manifest whose definition is stored already.
    pub(crate) fn grows(&self, state: &State) -> bool {
        let manifest = match &self.action {
            StackAction::Upload { manifest, .. } => manifest,
            StackAction::Begin(begin) => return begin.plan.is_some() && !self.rolls_back(state, begin),
            _ => return false,
        };
        let stored = state.compose.get(&self.stack).into_iter().flat_map(Stack::manifests);
        let versions = state.lrps.versions_of(&manifest.guid).map(|(_, version)| &version.definition);
        let mut known_definitions = stored.map(|known| &known.definition).chain(versions);
        !known_definitions.any(|known| *known == manifest.definition)
    }

    /// Whether the release is a rollback. If it has begun, as when the leader adds its plan, the stored entry decides.
    fn rolls_back(&self, state: &State, begin: &Begin) -> bool {
        let begun = state.compose.get(&self.stack).and_then(|stack| stack.release_of(&begin.ticket));
        begun.map_or(&begin.entry, Release::entry).rollback_to.is_some()
    }
}

pub(crate) fn handle(state: &State, at: Timestamp, command: &StackCommand) -> Result<Vec<Event>, Rejection> {
    let name = &command.stack;
    let stack = match &command.action {
        StackAction::Lock(lock) => return lock::lock(state, at, name, lock),
        StackAction::Renew { ticket } => return lock::renew(state, at, name, ticket),
        StackAction::Unlock { ticket } => return Ok(lock::unlock(state, name, ticket)),
        StackAction::Upload { ticket, manifest } => return lock::upload(state, name, ticket, manifest),
        StackAction::Begin(begin) => run::begin(state, name, begin)?,
        StackAction::Cancel { release, failure } => run::cancel(state, name, *release, failure)?,
        StackAction::Abandon { release } => run::abandon(state, name, *release)?,
        StackAction::Claim { attempt, term } => run::claim(state, name, *attempt, *term)?,
        StackAction::Report(report) => run::report(state, name, report)?,
    };
    Ok(vec![stack.into_event(name)])
}
