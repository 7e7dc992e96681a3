//! The tries with a grace period, which outlive their node and its lease (ADR 51).
//!
//! A service remembers each of them until a node acknowledges its end. So as long as its [`GuardianId`] stays the
//! same, a try that it does not know has never started.

use std::{collections::BTreeMap, time::Duration};

use capstan_base::ids::{GuardianId, Incarnation};
use serde::{Deserialize, Serialize};

use crate::{
    clock::BootTime,
    lease::Lease,
    protocol::{InheritedJobs, StartContext, StartSpec, key::ProcessKey},
};

/// The tries of jobs that the guardian (the process supervisor) keeps running while their node restarts. The
/// table is serialised for a live upgrade. `R` reports the end of a try.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptTries<R> {
    /// `None` before the first incarnation, and in a guardian that is not a service.
    id: Option<GuardianId>,
    tries: BTreeMap<ProcessKey, KeptTry<R>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct KeptTry<R> {
    origin: StartContext,
    grace: Duration,
    /// The deadline that earlier nodes have left.
    until: BootTime,
    custody: Custody,
    end: Option<R>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Custody {
    /// The present node has started or adopted it. Only then does its lease count.
    Attached,
    Detached,
    /// The present node has not adopted it, and only waits for its end.
    Rejected,
}

impl<R> Default for KeptTries<R> {
    fn default() -> Self {
        Self { id: None, tries: BTreeMap::new() }
    }
}

impl<R: Clone> KeptTries<R> {
    /// Returns the tries that a new incarnation inherits. The first call sets the guardian's id.
    /// Call it only in a service.
    pub fn begin(&mut self, incarnation: Incarnation) -> InheritedJobs {
        InheritedJobs {
            is_continued: self.id.is_some(),
            guardian: Some(*self.id.get_or_insert(GuardianId(incarnation))),
            tries: self.tries.iter().map(|(key, kept)| (*key, kept.origin.clone())).collect(),
        }
    }

    /// Registers a starting process as one that survives a restart of the node. That requires a grace period, and a
    /// guardian that is a service, which alone has an id.
    pub fn enter(&mut self, spec: &StartSpec) {
        if self.id.is_some() && !spec.grace.is_zero() {
            let origin = spec.origin();
            let grace = spec.grace;
            let custody = Custody::Attached;
            self.tries.insert(spec.key, KeptTry { origin, grace, until: BootTime(0), custody, end: None });
        }
    }

    pub fn contains(&self, key: &ProcessKey) -> bool {
        self.tries.contains_key(key)
    }

    /// Returns the time at which a job's process has to be killed; `None` is never. That is the end of the lease, plus
    /// the grace period for a kept try. A try that the present node has not adopted has a fixed deadline.
    pub fn deadline(&self, key: &ProcessKey, lease: &Lease) -> Option<BootTime> {
        match self.tries.get(key) {
            None => lease.ends_at(),
            Some(KeptTry { custody: Custody::Attached, grace, until, .. }) => {
                lease.ends_at().map(|end| end.after(*grace).max(*until))
            }
            Some(kept) => Some(kept.until),
        }
    }

    /// Whether a deadline may come before the end of the lease.
    pub(crate) fn has_unattached(&self) -> bool {
        self.tries.values().any(|kept| kept.custody != Custody::Attached)
    }

    /// Detaches all tries from an incarnation that has ended. Each attached try gets a deadline one grace period after
    /// the end of the lease. The lease counts only until `now`, because the cluster counts the grace period from the
    /// admission of the next incarnation.
    pub fn detach(&mut self, lease: &Lease, now: BootTime) {
        let end = lease.ends_at().map_or(now, |end| end.min(now));
        for kept in self.tries.values_mut() {
            if kept.custody == Custody::Attached {
                kept.until = kept.until.max(end.after(kept.grace));
            }
            kept.custody = Custody::Detached;
        }
    }

    /// Attaches these tries, and ends the grace of all other detached ones. Returns the ends to report now.
    pub fn adopt(&mut self, keys: &[ProcessKey]) -> Vec<(ProcessKey, R)> {
        let mut ends = Vec::new();
        for (key, kept) in self.tries.iter_mut().filter(|(_, kept)| kept.custody == Custody::Detached) {
            if keys.contains(key) {
                kept.custody = Custody::Attached;
            } else {
                kept.custody = Custody::Rejected;
                // A deadline in the past has the try killed at once.
                kept.until = BootTime(0);
            }
            if let Some(end) = &kept.end {
                ends.push((*key, end.clone()));
            }
        }
        ends
    }

    /// Records the end of a job's process, and returns the report to send to the node. Returns `None` for a detached
    /// try, whose report waits until a node adopts it.
    pub fn note_end(&mut self, key: &ProcessKey, end: R) -> Option<R> {
        let Some(kept) = self.tries.get_mut(key) else { return Some(end) };
        kept.end = Some(end);
        if kept.custody == Custody::Detached { None } else { kept.end.clone() }
    }

    /// Forgets a try if it has ended. Returns true if the node had rejected it. Its key must then be freed, because a
    /// restored cluster may use it again.
    pub fn forget(&mut self, key: &ProcessKey) -> bool {
        let has_ended = self.tries.get(key).is_some_and(|kept| kept.end.is_some());
        if !has_ended {
            return false;
        }
        let removed = self.tries.remove(key);
        removed.is_some_and(|kept| kept.custody == Custody::Rejected)
    }
}

#[cfg(test)]
mod tests {
    use capstan_base::ids::NodeId;

    use super::*;

    const KEY: ProcessKey = ProcessKey::Call(1);

    fn lease(until: u64) -> Lease {
        let mut lease = Lease::default();
        lease.extend(BootTime(until));
        lease
    }

    fn with_one_try() -> KeptTries<&'static str> {
        let mut kept = KeptTries::default();
        kept.begin(Incarnation { node: NodeId(1), boot: 1, nonce: 1 });
        kept.enter(&StartSpec { grace: Duration::from_nanos(60), ..StartSpec::new(KEY, "true") });
        kept
    }

    #[test]
    fn only_the_lease_of_an_adopter_extends_a_deadline() {
        let mut kept = with_one_try();
        assert_eq!(kept.deadline(&KEY, &lease(10)), Some(BootTime(70)));
        kept.detach(&lease(10), BootTime(4));
        kept.detach(&lease(50), BootTime(40));
        assert_eq!(kept.deadline(&KEY, &lease(50)), Some(BootTime(64)));
        kept.adopt(&[KEY]);
        assert_eq!(kept.deadline(&KEY, &lease(0)), Some(BootTime(64)), "the lease has not arrived yet");
        assert_eq!(kept.deadline(&KEY, &lease(50)), Some(BootTime(110)));
        kept.detach(&lease(50), BootTime(90));
        assert_eq!(kept.deadline(&KEY, &Lease::default()), Some(BootTime(110)));
        kept.adopt(&[]);
        assert_eq!(kept.deadline(&KEY, &lease(100)), Some(BootTime(0)));
    }

    #[test]
    fn each_node_gets_an_end_until_one_acknowledges_it() {
        let mut kept = with_one_try();
        kept.forget(&KEY);
        kept.detach(&lease(10), BootTime(4));
        assert_eq!(kept.note_end(&KEY, "exit 3"), None);
        for _ in 0..2 {
            kept.detach(&lease(10), BootTime(4));
            assert_eq!(kept.adopt(&[KEY]), [(KEY, "exit 3")]);
        }
        assert!(!kept.forget(&KEY) && !kept.contains(&KEY));
    }
}
