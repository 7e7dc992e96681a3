//! Decides on commands about triggers.

use std::{collections::BTreeSet, sync::Arc};

use super::{
    Cause, DeclaredTrigger, Delivery, Fire, LastRun, MissedRuns, Overlap, TRIGGERS_MAX, Trigger,
    TriggerCommand, TriggerEvent, TriggerOrigin, TriggerSource, WEBHOOK_CALLS_MAX, incidents, pauses,
};
use crate::{
    machine::{event::Event, rejection::Rejection, reply::CommandOutput, state::State, versions},
    requests::{
        self,
        command::CreateWithTerms,
        policy::RequestPolicy,
        run::control::Pause,
        shortened,
        spec_store::{self, SpecsId},
    },
    time::Timestamp,
};

type Decision = Result<(CommandOutput, Vec<Event>), Rejection>;

pub(crate) fn handle(state: &State, at: Timestamp, command: &TriggerCommand) -> Decision {
    let (name, trigger) = match command {
        TriggerCommand::Declare { specs, triggers } => return declare(state, *specs, triggers),
        TriggerCommand::NoteIncident { name, reason, term } => {
            return Ok((CommandOutput::Done, incidents::note(state, name, reason.as_ref(), *term)?));
        }
        TriggerCommand::Fire(command) => return fire(state, at, command),
        TriggerCommand::Pause { trigger: name, by } => {
            requests::run::handle::check_caller(by)?;
            let mut trigger = find(state, name)?;
            trigger.paused.get_or_insert_with(|| Pause { by: by.clone(), since: at });
            (name, trigger)
        }
        TriggerCommand::Resume { trigger: name, next } => {
            let mut trigger = find(state, name)?;
            let was_paused = trigger.paused.take().is_some();
            if was_paused && matches!(trigger.when, TriggerSource::Cron { .. }) {
                // A sender whose clock is behind must not bring back a time that was served.
                trigger.next = trigger.next.max(*next);
            }
            (name, trigger)
        }
        TriggerCommand::NoteDelivery { trigger: name, status, reason } => {
            let mut trigger = find(state, name)?;
            trigger.note(Delivery { at, status: *status, request: None, reason: shortened(reason) });
            (name, trigger)
        }
    };
    Ok((CommandOutput::Done, vec![changed(name, trigger)]))
}

fn find(state: &State, name: &Arc<str>) -> Result<Trigger, Rejection> {
    let found = state.triggers.get(name).ok_or_else(|| Rejection::NoSuchTrigger { name: name.clone() });
    found.map(|trigger| (**trigger).clone())
}

pub(super) fn changed(name: &Arc<str>, trigger: Trigger) -> Event {
    Event::Trigger(TriggerEvent::Changed { name: name.clone(), trigger: Some(Arc::new(trigger)) })
}

/// Replaces the triggers by those that the current specs declare. A trigger with an unchanged source keeps its due
/// time.
fn declare(state: &State, specs: SpecsId, declared: &[DeclaredTrigger]) -> Decision {
    spec_store::require_current(state, Some(specs))?;
    if declared.len() > TRIGGERS_MAX {
        return Err(Rejection::TooMany { what: "triggers".to_owned(), count_max: TRIGGERS_MAX as u64 });
    }

    // Remove the triggers that are not declared, and their pending starts.
    let triggers = &state.triggers;
    let names: BTreeSet<&Arc<str>> = declared.iter().map(|declared| &declared.name).collect();
    let removed = triggers.iter().filter(|(name, _)| !names.contains(name));
    let removed = removed.map(|(name, _)| TriggerEvent::Changed { name: name.clone(), trigger: None });
    let orphans = triggers.pending().filter(|(_, pending)| !names.contains(&pending.trigger));
    let orphans = orphans.map(|(number, _)| TriggerEvent::Served(number));
    let mut events: Vec<Event> =
        removed.chain(orphans).chain([TriggerEvent::Declared { specs }]).map(Event::Trigger).collect();
    events.extend(pauses::retain(state, &names).into_iter().map(Event::Trigger));

    for DeclaredTrigger { name, when, next, is_of_cluster } in declared.iter().cloned() {
        let trigger = match triggers.get(&name) {
            Some(old) if old.when == when && old.is_of_cluster == is_of_cluster => continue,
            Some(old) if old.when == when => Trigger { is_of_cluster, ..(**old).clone() },
            Some(old) => Trigger { when, next, is_of_cluster, ..(**old).clone() },
            None => {
                let paused = pauses::of_new_trigger(state, &name);
                Trigger {
                    when,
                    next,
                    paused,
                    last: None,
                    missed: None,
                    calls: (0, 0),
                    deliveries: Vec::new(),
                    is_of_cluster,
                }
            }
        };
        events.push(changed(&name, trigger));
    }
    Ok((CommandOutput::Done, events))
}

/// Fires a trigger: checks and consumes the cause, and then creates the request, or records the start as missed.
fn fire(state: &State, at: Timestamp, Fire { trigger: name, cause, request }: &Fire) -> Decision {
    if state.is_held() {
        return Err(Rejection::NotReleased);
    }
    let mut trigger = find(state, name)?;
    let mut request = request.as_ref().map_err(shortened);
    let mut origin = TriggerOrigin { triggers: Vec::new(), due: None, cascade: None };
    let mut events = Vec::new();
    let mut misses = Vec::new();

    match *cause {
        Cause::Due { first, newest, passed, mut next } => {
            let mut is_due = trigger.wakes_at() == Some(first)
                && first <= newest
                && newest <= at
                && next.is_none_or(|next| next > newest);
            mutant!("fired-twice", is_due = true);
            if !is_due {
                sometimes!("a schedule is fired that is not due");
                return Err(Rejection::TriggerNotDue { name: name.clone() });
            }
            mutant!("next-not-moved", next = trigger.next);
            trigger.next = next;
            origin.due = Some(newest);
            if passed > 0 {
                misses.push((passed, "only the newest of several due starts runs".into()));
            }
            if let (TriggerSource::Cron { overlap: Overlap::Skip, .. }, Some(running)) =
                (&trigger.when, trigger.running())
            {
                sometimes!("a schedule skips a start");
                request = Err(format!("request {running} had not ended").into());
            }
        }
        Cause::End(number) => {
            let pending = state.triggers.pending.get(&number).filter(|pending| pending.trigger == *name);
            let pending = pending.ok_or_else(|| Rejection::TriggerNotDue { name: name.clone() })?;
            origin.triggers = pending.earlier.clone();
            origin.cascade = pending.cascade;
            events.push(Event::Trigger(TriggerEvent::Served(number)));
        }
        Cause::Webhook if trigger.paused.is_some() => {
            return Err(Rejection::TriggerPaused { name: name.clone() });
        }
        Cause::Webhook => {
            let minute = at.as_secs() / 60;
            let (counted_minute, earlier_calls) = trigger.calls;
            let calls = if counted_minute == minute { earlier_calls + 1 } else { 1 };
            trigger.calls = (minute, calls);
            if calls > WEBHOOK_CALLS_MAX {
                return Err(Rejection::WebhookTooFast { name: name.clone() });
            }
        }
        Cause::Caller => {}
    }

    let earlier = origin.triggers.clone();
    let cascade = origin.cascade;
    let mut reply = CommandOutput::Done;
    let mut request_events = Vec::new();
    match request {
        Ok(request) => {
            origin.triggers.push(name.clone());
            let policy = Arc::new(RequestPolicy { origin: Some(origin), ..(*request.policy).clone() });
            let create = CreateWithTerms { policy, ..request.clone() };
            (reply, request_events) = requests::run::handle::create_with_terms(state, at, &create)?;
            trigger.last = Some(LastRun { request: request.create.id, at, ended: None });
            if *cause == Cause::Webhook && state.allows(versions::V5) {
                trigger.note(Delivery::started(at, request.create.id));
            }
            events
                .push(Event::Trigger(TriggerEvent::Fired { name: name.clone(), request: request.create.id }));
        }
        Err(reason) => misses.push((1, reason)),
    }

    for (count, reason) in misses {
        let missed = trigger.missed.insert(MissedRuns { at, count, reason }).clone();
        events.push(Event::Trigger(TriggerEvent::Missed {
            name: name.clone(),
            missed,
            earlier: earlier.clone(),
            cascade,
        }));
    }

    // The change of the trigger comes before the events of its request, which may already end in this entry.
    events.insert(0, changed(name, trigger));
    events.extend(request_events.into_iter().map(Event::Workflow));
    Ok((reply, events))
}
