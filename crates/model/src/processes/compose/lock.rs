//! The lock of a stack. A client holds it while it compares files and sets secrets, and passes it on to its release.

use std::{sync::Arc, time::Duration};

use capstan_types::cluster::StackOperation;
use serde::{Deserialize, Serialize};

use super::{
    ComposeRefusal, Stack,
    command::Lock,
    history,
    manifest::Manifest,
    run::{Run, STEPS_MAX},
};
use crate::{
    backups,
    machine::{encoding::added, event::Event, rejection::Rejection, state::State},
    requests::steps::is_project_name,
    time::Timestamp,
};

/// Another command may take a lock that was not renewed for so long.
pub const LOCK_LIFETIME: Duration = Duration::from_secs(15);
/// After this time nothing is kept of an expired lock. Until then its client may continue, as after a long question.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(3_600);

/// The one command that may change a stack now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    /// The client's name for its lock.
    pub ticket: Arc<str>,
    pub operation: StackOperation,
    pub by: Arc<str>,
    /// In log time. It does not count once there is a release.
    expires_at: Timestamp,
    uploads: u32,
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub(super) run: Option<Run>,
}

impl Holder {
    /// Whether it has a release, or its lock has not expired.
    pub fn is_alive(&self, at: Timestamp) -> bool {
        self.run.is_some() || at < self.expires_at
    }

    /// Checks that a new lock may displace this holder.
    fn check_can_be_displaced(&self, lock: &Lock, at: Timestamp) -> Result<(), ComposeRefusal> {
        mutant!("stack-lock-ignored", return Ok(()));
        let by = Arc::clone(&self.by);
        match &self.run {
            _ if lock.operation.is_urgent() => Ok(()),
            Some(run) if run.is_abandoned && lock.supersedes == Some(run.number) => Ok(()),
            Some(run) => Err(ComposeRefusal::Running { release: run.number, by }),
            None if self.expires_at <= at => Ok(()),
            None => Err(ComposeRefusal::Locked { operation: self.operation, by }),
        }
    }
}

/// Takes the lock of a stack, or renews it for the holder's ticket. A release that the lock displaces fails.
pub(super) fn lock(
    state: &State,
    at: Timestamp,
    name: &Arc<str>,
    lock: &Lock,
) -> Result<Vec<Event>, Rejection> {
    if !is_project_name(name) {
        return Err(ComposeRefusal::Invalid.into());
    }
    state.compose.check_room_for(name)?;
    let mut stack = state.compose.clone_or_default(name);
    if let Some(holder) = stack.holder() {
        if holder.ticket == lock.ticket {
            return renew(state, at, name, &lock.ticket);
        }
        holder.check_can_be_displaced(lock, at)?;
        sometimes!("a command supersedes a running release", holder.run.is_some());
        sometimes!(
            "a command takes the expired lock of a stack",
            holder.run.is_none() && holder.expires_at <= at
        );
    }

    let backup_interruptions =
        backups::job::yield_to_lock(state, name, &lock.ticket, lock.operation.is_urgent())?;
    stack.forget_deleted_volumes(state);
    stack.fail(state, name, &lock.superseded);
    stack.store_running_manifests(state, name);
    stack.drop_unused_manifests();
    stack.holder = Some(Arc::new(Holder {
        ticket: Arc::clone(&lock.ticket),
        operation: lock.operation,
        by: Arc::clone(&lock.by),
        expires_at: at.after(LOCK_LIFETIME),
        uploads: 0,
        run: None,
    }));

    // Also clean up the locks of other stacks that expired long ago.
    let is_forgotten =
        |holder: &Holder| holder.run.is_none() && holder.expires_at.after(FORGOTTEN_AFTER) <= at;
    let forgotten = state
        .compose
        .iter()
        .filter(|(other_name, other)| *other_name != name && other.holder().is_some_and(is_forgotten));
    let unlocks = forgotten.map(|(other_name, other)| other.clone().unlocked(state).into_event(other_name));
    Ok(unlocks.chain(backup_interruptions).chain([stack.into_event(name)]).collect())
}

/// Extends the lock with this ticket, even an expired one, unless another command or a restore has taken the stack.
pub(super) fn renew(
    state: &State,
    at: Timestamp,
    name: &Arc<str>,
    ticket: &str,
) -> Result<Vec<Event>, Rejection> {
    let mut stack = state.compose.clone_or_default(name);
    let holder = stack.holder_with_ticket(name, ticket)?;
    let is_urgent = true;
    // A backup or a restore may have begun while the lock was expired.
    let mut events = match holder.is_alive(at) {
        true => Vec::new(),
        false => backups::job::yield_to_lock(state, name, ticket, is_urgent)
            .map_err(|_| ComposeRefusal::LockLost(Arc::clone(name)))?,
    };
    holder.expires_at = at.after(LOCK_LIFETIME);
    events.push(stack.into_event(name));
    Ok(events)
}

/// Releases the lock. Changes nothing if the lock is lost, or has passed to a release. If the stack ends up removed,
/// the oldest removed stacks may be forgotten to make room for it.
pub(super) fn unlock(state: &State, name: &Arc<str>, ticket: &str) -> Vec<Event> {
    let stack = state.compose.clone_or_default(name);
    let holds_lock = stack.holder().is_some_and(|holder| *holder.ticket == *ticket && holder.run.is_none());
    if !holds_lock {
        return Vec::new();
    }
    let stack = stack.unlocked(state);
    let mut events = if stack.is_removed() { history::forget_removed_stacks(state) } else { Vec::new() };
    events.push(stack.into_event(name));
    events
}

/// Stores a manifest for the holder of the lock. One lock may add at most [`STEPS_MAX`] new manifests.
pub(super) fn upload(
    state: &State,
    name: &Arc<str>,
    ticket: &str,
    manifest: &Manifest,
) -> Result<Vec<Event>, Rejection> {
    let mut stack = state.compose.clone_or_default(name);
    let count_before = stack.manifests.len();
    stack.store_manifest(manifest.clone());
    let is_new = stack.manifests.len() > count_before;
    let holder = stack.holder_with_ticket(name, ticket)?;
    holder.uploads += u32::from(is_new);
    if holder.uploads as usize > STEPS_MAX {
        return Err(Rejection::too_many("new manifests of one release", STEPS_MAX));
    }
    Ok(vec![stack.into_event(name)])
}

impl Stack {
    pub(super) fn holder_with_ticket(
        &mut self,
        name: &Arc<str>,
        ticket: &str,
    ) -> Result<&mut Holder, ComposeRefusal> {
        let holder = self.holder.as_mut().filter(|holder| *holder.ticket == *ticket);
        holder.map(Arc::make_mut).ok_or_else(|| ComposeRefusal::LockLost(Arc::clone(name)))
    }

    fn unlocked(mut self, state: &State) -> Self {
        self.forget_deleted_volumes(state);
        self.holder = None;
        self.drop_unused_manifests();
        self
    }
}
