//! Triggers, which start requests on a schedule, on a webhook, or after an end.

use serde::{Deserialize, Serialize};

use super::RequestPause;
use crate::spin_cycle::UtcTime;

/// The body of `GET /cluster/v1/triggers`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct TriggerList {
    /// All triggers, by request type, then name.
    pub triggers: Vec<TriggerEntry>,
}

/// A trigger: a rule that starts a request on a schedule, on a webhook, or after another event.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct TriggerEntry {
    /// The request type that it starts.
    pub request: String,
    /// Its name in the spec.
    pub name: String,
    /// `cron`, `webhook` or `after`.
    pub kind: String,
    /// The schedule with its zone, the path of the webhook, or the end that it waits for.
    pub when: String,
    /// The next due times of a schedule: one in the list, five otherwise. Empty during a pause.
    pub next: Vec<DueTime>,
    /// The pause; only while it is paused.
    pub paused: Option<RequestPause>,
    /// Its newest request.
    pub last: Option<TriggerRun>,
    /// The newest starts that did not happen.
    pub missed: Option<TriggerMiss>,
    /// The last calls of a webhook, the newest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub deliveries: Vec<HookDelivery>,
}

impl TriggerEntry {
    /// Returns the trigger's missed starts, unless it has started a request since then.
    pub fn open_miss(&self) -> Option<&TriggerMiss> {
        let missed = self.missed.as_ref()?;
        let has_started_since = self.last.as_ref().is_some_and(|last| last.created_at >= missed.at);
        if has_started_since { None } else { Some(missed) }
    }
}

/// A call of a webhook, and its result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct HookDelivery {
    /// When the cluster recorded it.
    pub at: UtcTime,
    /// The status code of the response.
    pub status: u16,
    /// The request that it started.
    pub request_id: Option<String>,
    /// Why it started none.
    pub reason: Option<String>,
}

impl HookDelivery {
    /// `result` is the id of the request that it started, or why it started none.
    pub fn new(at: UtcTime, status: u16, result: Result<String, String>) -> Self {
        Self { at, status, request_id: result.clone().ok(), reason: result.err() }
    }
}

/// A time at which a schedule starts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct DueTime {
    /// The moment.
    pub at: UtcTime,
    /// The same in the schedule's zone, such as `Sat 19 Dec 02:30 CET`.
    pub local: String,
}

/// A request that a trigger started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct TriggerRun {
    /// The request's id.
    pub id: String,
    /// The request's state.
    pub state: String,
    /// When it was created.
    pub created_at: UtcTime,
    /// When it ended.
    pub finished_at: Option<UtcTime>,
}

/// Starts of a trigger that did not happen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct TriggerMiss {
    /// When the cluster recorded them.
    pub at: UtcTime,
    /// Their number.
    pub count: u32,
    /// Why they did not happen.
    pub reason: String,
}

/// The response to a webhook.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct HookAccepted {
    /// The id of the request; null if the trigger's `if` does not hold, and for a ping.
    pub id: Option<String>,
}

/// The data of `trigger_fired` and `trigger_missed`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct TriggerEvent {
    /// When it happened.
    pub at: UtcTime,
    /// The trigger, as `REQUEST/NAME`.
    pub trigger: String,
    /// The request that it started; only in `trigger_fired`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request_id: Option<String>,
    /// The number of missed starts; only in `trigger_missed`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub count: Option<u32>,
    /// Why they did not happen; only in `trigger_missed`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}
