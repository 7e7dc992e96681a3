//! What the manual says must happen, and by when. Most other invariants only say what may not happen.
//!
//! Each file lists the *duties* of a [calm](crate::world::Conditions) cluster about one subject. A duty is a condition
//! that must not last, such as an instance without a cell. Its time runs while every poll finds it. A new leader, a
//! pause or a change of the network starts all times anew, because the cluster may do the same.

mod instances;
mod nodes;
mod requests;
mod tasks;
mod triggers;
mod updates;

use std::{collections::BTreeMap, time::Duration};

use capstan_invariants::verdicts::judged;

use super::Invariant;
use crate::{oracle::Observation, world::Conditions};

/// Added to every deadline. A message that was lost just before the calm is noticed after 3 s, and a worker may then
/// have to find another gateway.
const SLACK: Duration = Duration::from_secs(8);
/// The time for what the manual promises at once.
const AT_ONCE: Duration = Duration::ZERO;

/// A condition that must not last.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Duty {
    /// A sentence that names the object. A duty with another sentence or time is another duty.
    condition: String,
    within: Duration,
}

impl Duty {
    pub(super) fn new(within: Duration, condition: String) -> Self {
        Self { condition, within }
    }
}

/// The duties of the last poll, each with the time at which a poll first found it.
#[derive(Default)]
pub(super) struct OpenDuties(BTreeMap<Duty, Duration>);

impl OpenDuties {
    /// At a poll of a calm cluster, fails if one of the duties in `list` is overdue.
    pub(super) fn observe(
        &mut self,
        observation: &Observation<'_>,
        list: impl FnOnce(&Conditions) -> Vec<Duty>,
    ) -> Result<(), String> {
        match observation {
            Observation::Polled { at, calm: Some(conditions), .. } => {
                return self.update(*at, list(conditions));
            }
            Observation::Polled { calm: None, .. }
            | Observation::Leads { .. }
            | Observation::NetworkChanged
            | Observation::Paused { .. }
            | Observation::Resumed { .. }
            | Observation::ClockOff { .. }
            | Observation::ClockRate { .. } => self.0.clear(),
            _ => {}
        }
        Ok(())
    }

    /// Replaces the open duties with those of this poll. A duty that was open keeps its start time. Fails if one is
    /// overdue.
    fn update(&mut self, now: Duration, duties: Vec<Duty>) -> Result<(), String> {
        let earlier = std::mem::take(&mut self.0);
        for duty in duties {
            judged();
            let since = earlier.get(&duty).copied().unwrap_or(now);
            let Duty { condition, within } = &duty;
            let lasted = now - since;
            if lasted > *within + SLACK {
                return Err(format!(
                    "{condition}; that has lasted {lasted:.1?}, and should end within {within:.1?}"
                ));
            }
            self.0.insert(duty, since);
        }
        Ok(())
    }
}

/// The deadlines about one subject.
struct Deadlines {
    name: &'static str,
    list: fn(&Conditions) -> Vec<Duty>,
    open: OpenDuties,
}

impl Invariant for Deadlines {
    fn name(&self) -> &'static str {
        self.name
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        self.open.observe(observation, self.list)
    }
}

pub(super) fn all() -> [Box<dyn Invariant>; 6] {
    [
        of("the cluster admits, gives up and forgets its nodes in time", nodes::duties),
        of("instances are placed, started, replaced and stopped in time", instances::duties),
        of("updates continue or fail in time", updates::duties),
        of("tasks are placed, started, ended and removed in time", tasks::duties),
        of("requests get their owners, hosts, retries and timeouts in time", requests::duties),
        of("triggers start their requests in time", triggers::duties),
    ]
}

fn of(name: &'static str, list: fn(&Conditions) -> Vec<Duty>) -> Box<dyn Invariant> {
    Box::new(Deadlines { name, list, open: OpenDuties::default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn waiting() -> Vec<Duty> {
        vec![Duty::new(Duration::from_secs(2), "web/0 waits".to_owned())]
    }

    #[test]
    fn a_duty_is_overdue_only_if_every_poll_has_found_it() {
        let mut open = OpenDuties::default();
        let second = Duration::from_secs(1);
        assert_eq!(open.update(second, waiting()), Ok(()));
        assert_eq!(open.update(second * 5, Vec::new()), Ok(()));
        assert_eq!(open.update(second * 6, waiting()), Ok(()));
        assert_eq!(open.update(second * 8 + SLACK, waiting()), Ok(()));
        let found = open.update(second * 9 + SLACK, waiting());
        assert_eq!(found, Err("web/0 waits; that has lasted 11.0s, and should end within 2.0s".to_owned()));
    }

    #[test]
    fn a_new_leader_gets_the_whole_time() {
        let mut open = OpenDuties::default();
        assert_eq!(open.update(Duration::ZERO, waiting()), Ok(()));
        assert_eq!(open.observe(&Observation::Leads { node: 2, term: 3 }, |_| waiting()), Ok(()));
        assert_eq!(open.update(SLACK * 9, waiting()), Ok(()));
    }
}
