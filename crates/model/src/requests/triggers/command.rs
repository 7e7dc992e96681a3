//! Commands and events about triggers.

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{
    IncidentReason, MissedRuns, PendingStart, RetainedPause, Trigger, TriggerSource, holds::AlertHolds,
};
use crate::{
    ids::RequestId,
    machine::encoding::added,
    requests::{command::CreateWithTerms, spec_store::SpecsId},
    time::Timestamp,
};

/// A command about triggers. New variants go at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TriggerCommand {
    /// Replaces the triggers by those of the current specs. Unchanged ones keep their due times, and all keep
    /// their pauses. Proposed by the leader; repeats change nothing.
    Declare {
        specs: SpecsId,
        triggers: Vec<DeclaredTrigger>,
    },
    Fire(Box<Fire>),
    Pause {
        trigger: Arc<str>,
        by: Arc<str>,
    },
    /// `next` is the first due time from now on. So the starts during the pause never happen.
    Resume {
        trigger: Arc<str>,
        next: Option<Timestamp>,
    },
    /// Records a call of a webhook that has started no request.
    NoteDelivery {
        trigger: Arc<str>,
        /// That of the response.
        status: u16,
        reason: Arc<str>,
    },
    /// Opens or revises an incident, or ends it if there is no reason. The leader of this term proposes it; repeats
    /// change nothing.
    NoteIncident {
        name: Arc<str>,
        reason: Option<IncidentReason>,
        term: u64,
    },
}

/// A trigger from the specs, as the leader's scheduler proposes it for the replicated state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeclaredTrigger {
    pub name: Arc<str>,
    pub when: TriggerSource,
    /// The first due time of a schedule.
    pub next: Option<Timestamp>,
    /// See [`Trigger::is_of_cluster`].
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub is_of_cluster: bool,
}

/// Starts the request of a trigger, or records why it does not start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fire {
    pub trigger: Arc<str>,
    pub cause: Cause,
    pub request: Result<CreateWithTerms, Arc<str>>,
}

/// What fired a trigger. New variants go at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    /// The time of a schedule has come.
    Due {
        /// The `next` of the trigger, as the sender saw it.
        first: Timestamp,
        /// The newest due time that has passed. Only it starts a request.
        newest: Timestamp,
        /// The number of due times from `first` on, before `newest`.
        passed: u32,
        /// The due time after `newest`.
        next: Option<Timestamp>,
    },
    /// The [`PendingStart`] with this number.
    End(u64),
    Webhook,
    /// `capstan trigger run`.
    Caller,
}

/// A change of the triggers that start requests, or of their pending starts and incidents.
#[derive(Debug, Clone, PartialEq)]
pub enum TriggerEvent {
    /// The triggers are those of these specs now.
    Declared {
        specs: SpecsId,
    },
    /// `None` removes the trigger.
    Changed {
        name: Arc<str>,
        trigger: Option<Arc<Trigger>>,
    },
    /// It gets the next number.
    Queued(Arc<PendingStart>),
    Served(u64),
    /// `None` ends the incident.
    Incident {
        name: Arc<str>,
        reason: Option<IncidentReason>,
    },
    /// An open incident has changed without getting worse. This fires nothing.
    IncidentRevised {
        name: Arc<str>,
        reason: IncidentReason,
    },
    AlertsHeld(AlertHolds),
    /// `None` forgets the pause of a removed trigger.
    PauseRetained {
        name: Arc<str>,
        retained: Option<RetainedPause>,
    },
    /// The new counts of all cascades.
    Counted(Arc<BTreeMap<u64, u32>>),
    Fired {
        name: Arc<str>,
        request: RequestId,
    },
    /// `earlier` has the triggers that led to the start.
    Missed {
        name: Arc<str>,
        missed: MissedRuns,
        earlier: Vec<Arc<str>>,
        cascade: Option<u64>,
    },
}

impl TriggerCommand {
    /// Whether the command has a natural key that makes repeats harmless, so that it needs no session.
    pub(crate) fn has_natural_key(&self) -> bool {
        match self {
            Self::Declare { .. } | Self::NoteIncident { .. } => true,
            Self::Fire(fire) => matches!(fire.cause, Cause::Due { .. } | Cause::End(_)),
            Self::Pause { .. } | Self::Resume { .. } | Self::NoteDelivery { .. } => false,
        }
    }
}
