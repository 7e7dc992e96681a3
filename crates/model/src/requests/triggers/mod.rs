//! Triggers: they start a request at a time, on a webhook, or after an end.
//!
//! Specs declare them. The leader's scheduler copies the declarations into State, builds the requests, and
//! proposes [`Fire`]. That command names the due time or the [`PendingStart`] row that it serves, and the entry
//! that creates the request also consumes it. So each start happens once, whichever node leads.
//!
//! * `schedule`: the times of a cron expression. Apply never calls it.
//! * `command`, `handle`: the commands and the decisions on them. `ends`: the causes of `after`.
//! * `cascade`: bounds what one end leads to. `overlap`: the running request of a schedule. `webhook`: its calls.
//! * `incidents`: the problems that have lasted. `pauses`: those of removed triggers.
//! * `holds`: alerts that a drain holds back. `occasions`: the planned work that may explain an alert.

mod cascade;
mod command;
mod ends;
mod handle;
pub mod holds;
mod incidents;
pub mod occasions;
mod overlap;
mod pauses;
mod schedule;
mod webhook;

use std::{collections::BTreeMap, sync::Arc};

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

pub use self::{
    command::{Cause, DeclaredTrigger, Fire, TriggerCommand, TriggerEvent},
    incidents::{
        CLUSTER_PROBLEMS, INCIDENTS_MAX, IncidentReason, IncidentWatch, LOGS_PROBLEM, LOST_LOGS_PROBLEM,
        Problems,
    },
    pauses::RetainedPause,
    schedule::{Schedule, ScheduleError, rfc3339},
    webhook::Delivery,
};
pub(crate) use self::{ends::follow, handle::handle, overlap::overlapped_by_retry};
use crate::{
    ids::RequestId,
    machine::{
        encoding::added,
        rows::{self, Key, KeyReader, LoadError, RowSink, Table},
    },
    requests::{
        json::JsonMap,
        request::RequestState,
        run::control::Pause,
        spec::Wait,
        spec_store::SpecsId,
        steps::{Data, Expression},
    },
    secrets::SecretName,
    time::Timestamp,
};

pub const TRIGGERS_MAX: usize = 10_000;
/// The most ends that wait for their requests. Beyond, the oldest is recorded as missed.
pub const PENDING_MAX: usize = 10_000;
/// The most calls of one webhook in a minute.
pub const WEBHOOK_CALLS_MAX: u32 = 60;

/// A trigger as a spec declares it.
#[derive(Debug, Clone)]
pub struct TriggerSpec {
    /// `REQUEST/NAME`.
    pub name: Arc<str>,
    pub when: TriggerSource,
    /// The args of the request, as a mapping.
    pub args: Data,
    /// A webhook call for which this is false starts nothing.
    pub condition: Option<Expression>,
    /// Nor does a push that changes none of these; empty for all files.
    pub paths: Vec<crate::requests::steps::PathPattern>,
}

/// The kind of event that fires a trigger. New variants go at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TriggerSource {
    Cron {
        cron: Arc<str>,
        zone: Arc<str>,
        overlap: Overlap,
        /// A start that is later than this is missed.
        late: Wait,
    },
    Webhook {
        secret: SecretName,
    },
    After {
        /// Such as `request/release` or `lrp/*`.
        subject: Arc<str>,
        /// Empty for any end.
        states: Vec<Arc<str>>,
        /// The args of an ended request that the trigger reads.
        args: Vec<Arc<str>>,
    },
}

/// What a schedule does while one of its requests has not ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Overlap {
    Skip,
    /// The newest start waits for that end.
    Wait,
    Together,
}

/// The row of a trigger.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trigger {
    pub when: TriggerSource,
    /// The next due time of a schedule, in log time.
    pub next: Option<Timestamp>,
    pub paused: Option<Pause>,
    pub last: Option<LastRun>,
    /// The newest starts that did not happen.
    pub missed: Option<MissedRuns>,
    /// The minute of the last webhook call since 1970, and the calls in it.
    pub calls: (u64, u32),
    /// The last calls of a webhook, the newest first. Since version 5.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub deliveries: Vec<Delivery>,
    /// Whether its spec belongs to no project, whatever its name. Since version 6.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub is_of_cluster: bool,
}

/// The newest request of a trigger. A schedule that must not overlap prefers one that still runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastRun {
    pub request: RequestId,
    pub at: Timestamp,
    pub ended: Option<(RequestState, Timestamp)>,
}

/// The record of runs that a trigger did not start, and the reason.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissedRuns {
    /// When it was recorded, in log time.
    pub at: Timestamp,
    pub count: u32,
    pub reason: Arc<str>,
}

/// A queued event, such as the end of a request, that has yet to start the request of a trigger.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingStart {
    pub trigger: Arc<str>,
    /// The fields of `event` for the trigger's expressions.
    pub event: JsonMap,
    /// The args that they read of an ended request.
    pub args: JsonMap,
    /// The triggers that led to the end.
    pub earlier: Vec<Arc<str>>,
    /// As in [`TriggerOrigin`].
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub cascade: Option<u64>,
}

/// The triggers that led to a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TriggerOrigin {
    /// The last one started it. Its end fires none of them, so triggers cannot loop.
    pub triggers: Vec<Arc<str>>,
    /// The time of the schedule that it serves.
    pub due: Option<Timestamp>,
    /// Equal for all requests that one end has led to: the number of their first [`PendingStart`]. Since version 5.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub cascade: Option<u64>,
}

/// All triggers (schedules, webhooks and the like) in the replicated state, with pending starts and open incidents.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Triggers {
    head: Head,
    by_name: OrdMap<Arc<str>, Arc<Trigger>>,
    pending: OrdMap<u64, Arc<PendingStart>>,
    /// The descriptions of the open incidents, by name.
    incidents: OrdMap<Arc<str>, IncidentReason>,
    retained_pauses: OrdMap<Arc<str>, RetainedPause>,
    /// Schedules that may start, by due time; follows from the rows.
    by_time: OrdSet<(Timestamp, Arc<str>)>,
    /// Triggers with `after` that are not paused, by subject; follows from the rows.
    by_subject: OrdSet<(Arc<str>, Arc<str>)>,
}

/// One row, absent until it differs from the default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Head {
    specs: Option<SpecsId>,
    /// The number of the next [`PendingStart`].
    next_pending: u64,
    /// The starts of each cascade after those of its first end. Since version 5.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    cascades: Arc<BTreeMap<u64, u32>>,
    /// Since version 7.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    holds: holds::AlertHolds,
}

impl TriggerSource {
    /// Returns the schedule of a cron trigger. Returns `None` for other triggers, and if this machine does not know the
    /// time zone.
    pub fn schedule(&self) -> Option<Schedule> {
        match self {
            Self::Cron { cron, zone, .. } => Schedule::new(cron, zone).ok(),
            Self::Webhook { .. } | Self::After { .. } => None,
        }
    }
}

impl Trigger {
    /// Its last request, if that has not ended.
    pub fn running(&self) -> Option<RequestId> {
        self.last.filter(|last| last.ended.is_none()).map(|last| last.request)
    }

    /// Returns when the scheduler has to act on this trigger. Returns `None` while it is paused, or waits for its
    /// running request to end.
    fn wakes_at(&self) -> Option<Timestamp> {
        let waits = matches!(self.when, TriggerSource::Cron { overlap: Overlap::Wait, .. })
            && self.running().is_some();
        if self.paused.is_some() || waits { None } else { self.next }
    }

    fn subject(&self) -> Option<&Arc<str>> {
        match &self.when {
            TriggerSource::After { subject, .. } if self.paused.is_none() => Some(subject),
            _ => None,
        }
    }
}

/// The request type in the name of a trigger.
pub fn request_type(trigger: &str) -> &str {
    trigger.rsplit_once('/').map_or(trigger, |(request_type, _)| request_type)
}

impl Triggers {
    /// The version of the specs that declared them.
    pub fn specs(&self) -> Option<SpecsId> {
        self.head.specs
    }

    pub fn get(&self, name: &str) -> Option<&Arc<Trigger>> {
        self.by_name.get(name)
    }

    /// By name.
    pub fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &Arc<Trigger>)> {
        self.by_name.iter()
    }

    pub fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    /// The schedules that may start, the earliest first.
    pub fn scheduled(&self) -> impl Iterator<Item = &(Timestamp, Arc<str>)> {
        self.by_time.iter()
    }

    /// The schedules that have missed a start, and have started no request since. Paused ones do not count.
    pub fn missing(&self) -> impl Iterator<Item = (&Arc<str>, &MissedRuns)> {
        self.iter().filter_map(|(name, trigger)| {
            let missed = trigger.missed.as_ref()?;
            let is_active = matches!(trigger.when, TriggerSource::Cron { .. }) && trigger.paused.is_none();
            let has_run_since = trigger.last.is_some_and(|last| last.at >= missed.at);
            (is_active && !has_run_since).then_some((name, missed))
        })
    }

    /// By number, the oldest first.
    pub fn pending(&self) -> impl Iterator<Item = (u64, &Arc<PendingStart>)> {
        self.pending.iter().map(|(number, pending)| (*number, pending))
    }

    /// Applies an event, and writes the changed rows to `sink`.
    pub(crate) fn evolve(&mut self, event: &TriggerEvent, sink: &mut RowSink) {
        let old_head = self.head.clone();
        match event {
            TriggerEvent::Declared { specs } => self.head.specs = Some(*specs),
            TriggerEvent::Changed { name, trigger } => {
                let old = self.set(name, trigger.clone());
                sink.replace(&trigger_key(name), old.as_ref(), trigger.as_ref());
            }
            TriggerEvent::Queued(pending) => {
                sink.replace(&pending_key(old_head.next_pending), None, Some(pending));
                self.pending.insert(old_head.next_pending, pending.clone());
                self.head.next_pending += 1;
            }
            TriggerEvent::Served(number) => {
                sink.replace(&pending_key(*number), self.pending.remove(number).as_ref(), None);
            }
            TriggerEvent::Incident { name, reason } => {
                sink.replace(&incident_key(name), self.incidents.remove(name).as_ref(), reason.as_ref());
                if let Some(reason) = reason {
                    self.incidents.insert(name.clone(), reason.clone());
                }
            }
            TriggerEvent::IncidentRevised { name, reason } => {
                let before = self.incidents.insert(name.clone(), reason.clone());
                sink.replace(&incident_key(name), before.as_ref(), Some(reason));
            }
            TriggerEvent::AlertsHeld(holds) => self.head.holds = holds.clone(),
            TriggerEvent::PauseRetained { name, retained } => {
                let old = self.retained_pauses.remove(name);
                sink.replace(&retained_pause_key(name), old.as_ref(), retained.as_ref());
                if let Some(retained) = retained {
                    self.retained_pauses.insert(name.clone(), retained.clone());
                }
            }
            TriggerEvent::Counted(cascades) => self.head.cascades = cascades.clone(),
            TriggerEvent::Fired { .. } | TriggerEvent::Missed { .. } => {}
        }
        sink.replace(&Key::new(Table::Triggers), old_head.row(), self.head.row());
    }

    /// Replaces a trigger, also in the indexes, and returns the old one.
    fn set(&mut self, name: &Arc<str>, trigger: Option<Arc<Trigger>>) -> Option<Arc<Trigger>> {
        let old = self.by_name.remove(name);
        if let Some(old) = &old {
            if let Some(at) = old.wakes_at() {
                self.by_time.remove(&(at, name.clone()));
            }
            if let Some(subject) = old.subject() {
                self.by_subject.remove(&(subject.clone(), name.clone()));
            }
        }
        if let Some(trigger) = trigger {
            if let Some(at) = trigger.wakes_at() {
                self.by_time.insert((at, name.clone()));
            }
            if let Some(subject) = trigger.subject() {
                self.by_subject.insert((subject.clone(), name.clone()));
            }
            self.by_name.insert(name.clone(), trigger);
        }
        old
    }

    /// Restores one stored row from any of the tables about triggers.
    pub(crate) fn load_row(&mut self, table: Table, key: &[u8], value: &[u8]) -> Result<(), LoadError> {
        let mut parts = KeyReader::new(key);
        match table {
            Table::Triggers => self.head = rows::decode(key, value)?,
            Table::Trigger => drop(self.set(&parts.text()?.into(), Some(rows::decode(key, value)?))),
            Table::Incident => drop(self.incidents.insert(parts.text()?.into(), rows::decode(key, value)?)),
            Table::RetainedPause => {
                self.retained_pauses.insert(parts.text()?.into(), rows::decode(key, value)?);
            }
            // The remaining table is `PendingTrigger`.
            _ => drop(self.pending.insert(parts.u64()?, rows::decode(key, value)?)),
        }
        parts.end()
    }

    /// Writes every row as if it were new.
    pub(crate) fn dump(&self, sink: &mut RowSink) {
        sink.replace(&Key::new(Table::Triggers), None, self.head.row());
        for (name, trigger) in self.iter() {
            sink.replace(&trigger_key(name), None, Some(trigger));
        }
        for (number, pending) in self.pending() {
            sink.replace(&pending_key(number), None, Some(pending));
        }
        for (name, reason) in self.incidents() {
            sink.replace(&incident_key(name), None, Some(reason));
        }
        for (name, retained) in &self.retained_pauses {
            sink.replace(&retained_pause_key(name), None, Some(retained));
        }
    }
}

impl Head {
    fn row(&self) -> Option<&Self> {
        (*self != Self::default()).then_some(self)
    }
}

fn trigger_key(name: &str) -> Key {
    Key::new(Table::Trigger).text(name)
}

fn incident_key(name: &str) -> Key {
    Key::new(Table::Incident).text(name)
}

fn retained_pause_key(name: &str) -> Key {
    Key::new(Table::RetainedPause).text(name)
}

fn pending_key(number: u64) -> Key {
    Key::new(Table::PendingTrigger).u64(number)
}
