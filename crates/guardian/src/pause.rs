//! Freezes instances with the freezer of cgroup v2, while a backup copies their volumes.
//!
//! The guardian thaws them at a deadline, whatever becomes of the node that has asked for the pause.

use std::time::Duration;

use crate::{
    cgroup::Cgroup,
    clock::BootTime,
    protocol::{FreezeFailure, QuestionId, ToNode, instance::InstanceId},
};

/// The kernel freezes a process when that leaves its system call, which is soon.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The one pause of a guardian. Dropping it thaws the instances.
#[derive(Debug)]
pub(crate) struct Pause {
    instances: Vec<InstanceId>,
    groups: Vec<Cgroup>,
    ends_at: BootTime,
    /// The question to respond to once all processes are frozen.
    question: Option<QuestionId>,
    /// Whether a group that was created meanwhile could not be frozen.
    has_failed: bool,
}

impl Pause {
    /// Begins to freeze `groups`, which are those of the instances that have processes.
    pub(crate) fn begin(
        question: QuestionId,
        instances: Vec<InstanceId>,
        groups: Vec<Cgroup>,
        ends_at: BootTime,
    ) -> Result<Self, FreezeFailure> {
        let pause = Self { instances, groups, ends_at, question: Some(question), has_failed: false };
        let is_begun = pause.groups.iter().all(|group| group.set_frozen(true).is_ok());
        if is_begun { Ok(pause) } else { Err(FreezeFailure::Unsupported) }
    }

    /// Freezes the new cgroup of a paused instance, before its first process joins it. If it has no cgroup or the
    /// freeze fails, the pause counts as failed.
    pub(crate) fn add(&mut self, instance: InstanceId, group: Option<&Cgroup>) {
        if self.instances.contains(&instance) {
            let is_frozen = group.is_some_and(|group| group.set_frozen(true).is_ok());
            self.has_failed |= !is_frozen;
            self.groups.extend(group.cloned());
        }
    }

    pub(crate) fn due_at(&self) -> BootTime {
        let is_still_freezing = self.question.is_some();
        if is_still_freezing { BootTime::now().after(POLL_INTERVAL) } else { self.ends_at }
    }

    pub(crate) fn is_over(&self, now: BootTime) -> bool {
        self.ends_at <= now
    }

    /// The response to the node, once the processes are frozen or the time is over.
    pub(crate) fn poll(&mut self, now: BootTime) -> Option<ToNode> {
        let id = self.question?;
        let are_frozen = self.groups.iter().all(Cgroup::is_frozen);
        let result = if self.is_over(now) {
            Err(FreezeFailure::TooSlow)
        } else if are_frozen {
            Ok(())
        } else {
            return None;
        };
        self.question = None;
        Some(ToNode::Frozen { id, result })
    }

    /// Forgets the question of a node that is gone.
    pub(crate) fn cancel_pending_response(&mut self) {
        self.question = None;
    }

    /// Whether no process of the instances has run since they were frozen.
    pub(crate) fn stayed_frozen(&self) -> bool {
        !self.has_failed && self.question.is_none() && self.groups.iter().all(Cgroup::is_frozen)
    }

    pub(crate) fn thaw(&self) {
        for group in &self.groups {
            // The group may be gone with its instance.
            let _ = group.set_frozen(false);
        }
    }
}

impl Drop for Pause {
    fn drop(&mut self) {
        self.thaw();
    }
}
