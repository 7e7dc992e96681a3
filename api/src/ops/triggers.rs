//! Triggers as callers see them.

use std::iter;

use capstan_model::{
    machine::state::State,
    requests::{
        request::LiveRequest,
        spec::Specs,
        triggers::{self, Delivery, Trigger, TriggerSource},
    },
};
use capstan_types::cluster::{
    DueTime, HookDelivery, RequestPause, TriggerEntry, TriggerList, TriggerMiss, TriggerRun,
};

use crate::{context::VisibleObjects, http::times::utc};

/// Lists the visible triggers, each with its next due time. Without usable specs, no trigger has a project, so only
/// callers who see all projects get any.
pub(crate) fn list(state: &State, specs: Option<&Specs>, visible: &VisibleObjects) -> TriggerList {
    let shown = state.triggers.iter().filter(|(name, _)| {
        specs.map_or(visible.is_all(), |specs| visible.has_type(specs, triggers::request_type(name)))
    });
    TriggerList { triggers: shown.map(|(name, trigger)| to_wire(state, name, trigger, 1)).collect() }
}

/// Describes a trigger. `times` is the number of next due times to include.
pub(crate) fn to_wire(state: &State, name: &str, trigger: &Trigger, times: usize) -> TriggerEntry {
    let (kind, when) = match &trigger.when {
        TriggerSource::Cron { cron, zone, .. } => ("cron", format!("{cron} {zone}")),
        TriggerSource::Webhook { .. } => ("webhook", format!("POST /cluster/v1/hooks/{name}")),
        TriggerSource::After { subject, states, .. } => {
            ("after", format!("after {subject} {}", states.join(", ")).trim_end().to_owned())
        }
    };
    let schedule = if trigger.paused.is_none() { trigger.when.schedule() } else { None };
    let next = schedule.map(|schedule| {
        // `successors` computes one element ahead, which is wasted if only the stored time is wanted.
        let due = iter::successors(trigger.next, |at| if times > 1 { schedule.after(*at) } else { None });
        due.take(times).map(|at| DueTime { at: utc(at), local: schedule.show(at) }).collect()
    });
    let last_run = trigger.last.map(|last| {
        let run_state = match last.ended {
            Some((final_state, _)) => Some(final_state),
            None => state.requests.get(&last.request).map(LiveRequest::state),
        };
        TriggerRun {
            id: last.request.to_string(),
            state: run_state.map_or("UNKNOWN", |state| state.name()).to_owned(),
            created_at: utc(last.at),
            finished_at: last.ended.map(|(_, at)| utc(at)),
        }
    });

    // The full name of a trigger is `REQUEST/NAME`.
    let request = triggers::request_type(name);
    TriggerEntry {
        request: request.to_owned(),
        name: name[request.len()..].trim_start_matches('/').to_owned(),
        kind: kind.to_owned(),
        when,
        next: next.unwrap_or_default(),
        paused: trigger
            .paused
            .as_ref()
            .map(|pause| RequestPause { by: pause.by.to_string(), since: utc(pause.since) }),
        last: last_run,
        missed: trigger.missed.as_ref().map(|missed| TriggerMiss {
            at: utc(missed.at),
            count: missed.count,
            reason: missed.reason.to_string(),
        }),
        deliveries: trigger.deliveries.iter().map(delivery).collect(),
    }
}

fn delivery(Delivery { at, status, request, reason }: &Delivery) -> HookDelivery {
    HookDelivery::new(utc(*at), *status, request.map(|id| id.to_string()).ok_or_else(|| reason.to_string()))
}
