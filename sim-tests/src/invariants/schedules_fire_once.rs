//! Each due time of a schedule starts one request or has one record. All simulated schedules are due every
//! minute.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use capstan_invariants::verdicts::judged;
use capstan_model::{
    ids::RequestId,
    machine::{command::Command, event::Event},
    requests::{
        event::WorkflowEvent,
        triggers::{Cause, Fire, Overlap, TriggerCommand, TriggerEvent, TriggerSource},
    },
    sometimes,
    time::Timestamp,
};

use super::Invariant;
use crate::{ledger::Committed, oracle::Observation};

const PERIOD: Duration = Duration::from_secs(60);
/// After a longer gap, the cluster stops counting.
const COUNTED_MAX: Duration = Duration::from_secs(7 * 24 * 3_600);

#[derive(Default)]
pub(crate) struct SchedulesFireOnce {
    /// The newest due time of each schedule that was served.
    served: BTreeMap<Arc<str>, Timestamp>,
    /// The schedules that were neither resumed nor changed since then, and so must leave no gap.
    unbroken: BTreeSet<Arc<str>>,
    /// The newest request of each trigger, while it is live.
    running: BTreeMap<Arc<str>, RequestId>,
}

impl Invariant for SchedulesFireOnce {
    fn name(&self) -> &'static str {
        "each due time of a schedule starts one request or has one record"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        let Observation::Committed(committed) = observation else { return Ok(()) };
        self.check_entry(committed).map_err(|found| format!("index {}: {found}", committed.index))
    }
}

impl SchedulesFireOnce {
    /// Fails unless each due time that an entry serves has exactly one new request or one record of a miss, and the
    /// schedule moves on. Also fails if requests of a schedule overlap without permission.
    fn check_entry(&mut self, committed: &Committed) -> Result<(), String> {
        // By schedule: the due times that this entry serves, less its starts and records.
        let mut unaccounted = BTreeMap::<&Arc<str>, i64>::new();
        let mut scheduled = BTreeSet::new();
        for (command, reply) in &committed.commands {
            let (Command::Trigger(command), Ok(_)) = (command, reply) else { continue };
            match command {
                TriggerCommand::Declare { .. } => self.unbroken.clear(),
                TriggerCommand::Resume { trigger, .. } => drop(self.unbroken.remove(trigger)),
                TriggerCommand::Fire(fire) => {
                    let Some(count) = self.record_fire(fire, committed.after.log_time())? else { continue };
                    *unaccounted.entry(&fire.trigger).or_default() += count;
                    scheduled.extend(fire.request.as_ref().ok().map(|request| request.create.id));
                }
                TriggerCommand::Pause { .. }
                | TriggerCommand::NoteDelivery { .. }
                | TriggerCommand::NoteIncident { .. } => {}
            }
        }

        for event in &committed.events {
            match event {
                Event::Trigger(TriggerEvent::Fired { name, request }) => {
                    let earlier = self.running.insert(Arc::clone(name), *request);
                    let when = committed.after.triggers.get(name).map(|trigger| &trigger.when);
                    let may_overlap =
                        matches!(when, Some(TriggerSource::Cron { overlap: Overlap::Together, .. }));
                    if scheduled.contains(request) {
                        *unaccounted.entry(name).or_default() -= 1;
                        if !may_overlap && let Some(earlier) = earlier {
                            return Err(format!("{name} starts {request} while {earlier} is live"));
                        }
                    }
                }
                Event::Trigger(TriggerEvent::Missed { name, missed, .. }) => {
                    *unaccounted.entry(name).or_default() -= i64::from(missed.count);
                }
                Event::Workflow(WorkflowEvent::RequestEnded { request, .. }) => {
                    self.running.retain(|_, running| running != request);
                }
                _ => {}
            }
        }

        for (name, count) in unaccounted {
            let next = committed.after.triggers.get(name).and_then(|trigger| trigger.next);
            if count != 0 || next <= self.served.get(name).copied() {
                return Err(format!("{count} due times of {name} are left, and the next is {next:?}"));
            }
        }
        Ok(())
    }

    /// Notes the due times that a command serves, and returns their number; `None` if it is not about a schedule. Fails
    /// if they repeat or skip due times, are miscounted, or lie in the future.
    fn record_fire(&mut self, fire: &Fire, now: Timestamp) -> Result<Option<i64>, String> {
        let Cause::Due { first, newest, passed, .. } = fire.cause else { return Ok(None) };
        let served = self.served.insert(Arc::clone(&fire.trigger), newest);
        let is_unbroken = self.unbroken.contains(&fire.trigger);
        self.unbroken.insert(Arc::clone(&fire.trigger));
        let is_next = served.is_none_or(|served| {
            let follows_a_break = first > served && !is_unbroken;
            first == served.after(PERIOD) || follows_a_break
        });
        let is_counted = newest.since(first) == PERIOD * passed || newest.since(first) >= COUNTED_MAX;
        sometimes!("a schedule has missed several due times", passed > 0);
        sometimes!("a schedule is too late", fire.request.is_err());
        judged();
        if is_next && is_counted && newest <= now {
            return Ok(Some(i64::from(passed) + 1));
        }
        Err(format!("at {now} {} fires for {:?}, and before for {served:?}", fire.trigger, fire.cause))
    }
}
