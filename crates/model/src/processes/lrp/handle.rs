//! Decides on commands about LRPs: a refusal, or events. The commands of owners are here, the others in files
//! of their own.

use std::{sync::Arc, time::Duration};

use super::{
    actual::{ActualKey, Presence, StopCause},
    addresses, cell,
    command::{Desire, LrpCommand, UpdateDesired},
    consequences, convergence,
    definition::Definition,
    desired::{DESIRED_MAX, DesiredRecord, INSTANCES_MAX, RECORDS_MAX},
    domain,
    draft::LrpDraft,
    event::LrpEvent,
    guid::ProcessGuid,
    network, placement, report, restart, rollout, stranded,
    system::SYSTEM_LRPS_MAX,
    tag::{ModificationTag, Purpose},
};
use crate::{
    machine::{event::Event, rejection::Rejection, state::State},
    processes::volumes,
    time::Timestamp,
};

/// The outcome of a command about LRPs: its events, or a rejection.
pub(super) type LrpDecision = Result<Vec<LrpEvent>, Rejection>;

pub(crate) fn handle(state: &State, at: Timestamp, command: &LrpCommand) -> LrpDecision {
    let events = consequences::append_to(state, at, decide(state, at, command)?);
    Ok(stranded::restore_if_cell_returns(state, at, command, events))
}

fn decide(state: &State, at: Timestamp, command: &LrpCommand) -> LrpDecision {
    match command {
        LrpCommand::Desire(desire) => self::desire(state, at, desire),
        LrpCommand::Update(update) => self::update(state, at, update),
        LrpCommand::Remove { guid, if_tag } => remove(state, at, guid, *if_tag),
        LrpCommand::Kill { key, draw } => kill(state, at, key, *draw),
        LrpCommand::UpsertDomain { domain, ttl_secs } => {
            domain::upsert(&state.lrps, at, domain, ttl_secs.map(Duration::from_secs))
        }
        LrpCommand::AnnounceCell(announcement) => restart::announce_kept(state, at, announcement, &[]),
        LrpCommand::CellSilent { incarnation, term } => cell::silent(state, *incarnation, *term),
        LrpCommand::CellHeard { incarnation } => Ok(cell::heard(state, *incarnation)),
        LrpCommand::SetCellNetwork { incarnation, network } => {
            Ok(cell::set_network(&state.lrps, *incarnation, network))
        }
        LrpCommand::Place(place) => placement::place(state, at, place),
        LrpCommand::Attach { key, instance, attach } => addresses::attach(state, key, *instance, attach),
        LrpCommand::Running { key, instance, net } => report::running(state, at, key, *instance, net),
        LrpCommand::Crashed { key, instance, reason, draw, cause } => {
            let end = report::EndedInstance { key, instance: *instance, draw: *draw };
            report::crashed(state, at, end, reason, *cause)
        }
        LrpCommand::Stopped { key, instance, draw } => {
            report::stopped(state, at, report::EndedInstance { key, instance: *instance, draw: *draw })
        }
        LrpCommand::Healed { key, instance, crash_count, reason } => {
            report::healed(state, at, (key, *instance), *crash_count, reason)
        }
        LrpCommand::Prepared { key, instance, version, error } => {
            rollout::prepared(state, at, (key, *instance), *version, error.as_ref())
        }
        LrpCommand::Converge { draw } => Ok(convergence::converge(state, at, *draw)),
        LrpCommand::Apply(apply) => rollout::apply(state, at, apply),
        LrpCommand::RestartAll(of) => rollout::restart_all(state, at, of),
        LrpCommand::Promote(of) => rollout::promote(state, at, of),
        LrpCommand::Revert { of, to } => rollout::revert(state, at, of, *to),
        LrpCommand::CellAway { incarnation } => restart::away(state, at, *incarnation),
        LrpCommand::AnnounceKept { announcement, kept } => {
            restart::announce_kept(state, at, announcement, kept)
        }
        LrpCommand::Rebalance { moves, draw } => placement::rebalance(state, at, moves, *draw),
    }
}

/// The changes of cells that follow from events of their nodes.
pub(crate) fn follow(state: &State, event: &Event) -> Vec<LrpEvent> {
    let events = match event {
        Event::LabelsChanged { node, .. } => return consequences::of_labels(state, *node),
        Event::NodeJoined(joined) => restart::joined(state, joined.node()),
        Event::NodeLost { incarnation } => cell::ended(&state.lrps, incarnation.node),
        Event::NodeLeaving { incarnation: crate::ids::Incarnation { node, .. } }
        | Event::NodeDrained { node, .. } => {
            state.record(*node).map(|node| cell::follow_node(&state.lrps, node)).unwrap_or_default()
        }
        Event::Members(crate::cluster::members::MembersEvent::Changed { node, member }) => {
            restart::member_changed(&state.lrps, *node, member)
        }
        _ => return vec![],
    };
    consequences::append_to(state, state.log_time(), events)
}

/// The domains that expire with an entry.
pub(crate) fn expire_domains(state: &State, at: Timestamp) -> Vec<LrpEvent> {
    mutant!("domain-outlives-its-time", return vec![]);
    let expired = state.lrps.domains.expired(at);
    let events: Vec<LrpEvent> =
        expired.map(|domain| LrpEvent::DomainExpired { domain: domain.clone() }).collect();
    sometimes!("a domain expires", !events.is_empty());
    events
}

fn desire(state: &State, at: Timestamp, desire: &Desire) -> LrpDecision {
    let Desire { guid, changeable, draw, .. } = desire;
    if state.lrps.desired(guid.as_str()).is_some() {
        return Err(Rejection::LrpExists { guid: guid.clone() });
    }
    let mut draft = add(state, at, desire)?;
    draft.create_missing(guid, 0..changeable.instances, *draw);
    Ok(draft.into_events())
}

/// Adds a desired LRP that does not exist. The caller creates its records.
pub(super) fn add(state: &State, at: Timestamp, desire: &Desire) -> Result<LrpDraft, Rejection> {
    let Desire { guid, definition, changeable, draw } = desire;
    if state.lrps.desired.len() >= DESIRED_MAX {
        return Err(Rejection::too_many("desired LRPs", DESIRED_MAX));
    }
    if definition.everywhere.is_some() && state.lrps.indexes.system.len() >= SYSTEM_LRPS_MAX {
        return Err(Rejection::too_many("LRPs with everywhere", SYSTEM_LRPS_MAX));
    }
    let old_count = 0;
    check_instances(state, guid, definition, old_count, changeable.instances)?;
    check_definition(state, guid, definition, changeable.instances)?;
    let mut draft = LrpDraft::new(state, at);
    draft.record(LrpEvent::DesiredCreated(Arc::new(DesiredRecord {
        guid: guid.clone(),
        definition: definition.clone(),
        changeable: changeable.clone(),
        tag: ModificationTag::drawn(*draw, guid, Purpose::Desired),
    })));
    Ok(draft)
}

/// Changes the mutable fields of a desired LRP, and creates or retires indices if the number of instances changes.
fn update(state: &State, at: Timestamp, update: &UpdateDesired) -> LrpDecision {
    let UpdateDesired { guid, update, draw, if_tag } = update;
    let before = find(state, guid, *if_tag)?;
    let after = Arc::new(before.updated(update));
    let old_count = before.instances();
    let new_count = after.instances();
    check_instances(state, guid, &after.definition, old_count, new_count)?;
    if new_count > old_count {
        check_one_instance_with_volumes(guid, &after.definition, new_count)?;
    }
    let mut draft = LrpDraft::new(state, at);
    draft.record(LrpEvent::DesiredChanged { before: before.clone(), after });
    scale(&mut draft, guid, old_count, new_count, *draw);
    Ok(draft.into_events())
}

/// Creates or retires indices after the number of instances has changed from `old_count` to `new_count`.
pub(super) fn scale(draft: &mut LrpDraft, guid: &ProcessGuid, old_count: u32, new_count: u32, draw: u128) {
    if draft.lrps.is_system(guid) {
        return;
    }
    let mut missing = old_count..new_count;
    mutant!("first-missing-not-created", missing.start += 1);
    draft.create_missing(guid, missing, draw);
    if old_count != new_count {
        rollout::scaled(draft, guid);
    }
    mutant!("surplus-not-retired", return);
    retire_from(draft, ActualKey::new(guid, new_count));
}

/// Removes a desired LRP with its versions, and stops all its instances.
fn remove(state: &State, at: Timestamp, guid: &ProcessGuid, if_tag: Option<ModificationTag>) -> LrpDecision {
    let desired = find(state, guid, if_tag)?;
    let mut draft = LrpDraft::new(state, at);
    let mut groups = state.lrps.groups_of(guid);
    sometimes!(
        "an LRP is removed while an index evacuates",
        groups.any(|(_, group)| group.evacuating.is_some())
    );
    draft.record(LrpEvent::DesiredRemoved(desired.clone()));
    retire_from(&mut draft, ActualKey::new(guid, 0));
    rollout::forget(&mut draft, guid);
    Ok(draft.into_events())
}

/// Retires every index from `first` on. None of them is desired, so no record is created, and `stop` gets 0 in place
/// of a random number.
fn retire_from(draft: &mut LrpDraft, first: ActualKey) {
    for (key, _) in draft.lrps.clone().stranded_of(&first.guid).filter(|(key, _)| key.index >= first.index) {
        stranded::forget(draft, key);
    }
    let keys: Vec<ActualKey> = draft.lrps.groups_from(first).map(|(key, _)| key.clone()).collect();
    for key in keys {
        for presence in [Presence::Ordinary, Presence::Evacuating] {
            draft.stop(&key, presence, StopCause::Retired, 0);
        }
    }
}

/// Stops the ordinary instance of an index, and gives up a stranded one. An evacuating instance stays until the next
/// ordinary one runs.
fn kill(state: &State, at: Timestamp, key: &ActualKey, draw: u128) -> LrpDecision {
    if state.lrps.group(key).is_none() {
        return Err(Rejection::NoSuchIndex { guid: key.guid.clone(), index: key.index });
    }
    let mut draft = LrpDraft::new(state, at);
    stranded::forget(&mut draft, key);
    draft.stop(key, Presence::Ordinary, StopCause::Killed, draw);
    Ok(draft.into_events())
}

/// Returns a desired LRP. Fails if it does not exist, or if `if_tag` is given and differs from its tag.
fn find<'a>(
    state: &'a State,
    guid: &ProcessGuid,
    if_tag: Option<ModificationTag>,
) -> Result<&'a Arc<DesiredRecord>, Rejection> {
    let found = state.lrps.desired(guid.as_str());
    let desired = found.ok_or_else(|| Rejection::NoSuchLrp { guid: guid.clone() })?;
    mutant!("lrp-tag-ignored", return Ok(desired));
    if if_tag.is_some_and(|tag| tag != desired.tag) {
        sometimes!("an LRP has another tag than its owner asks for");
        return Err(Rejection::LrpTagMismatch { guid: guid.clone(), current: desired.tag });
    }
    Ok(desired)
}

/// Checks a change from `old_count` to `new_count` instances against the limits. A system LRP cannot be scaled at all.
pub(super) fn check_instances(
    state: &State,
    guid: &ProcessGuid,
    definition: &Definition,
    old_count: u32,
    new_count: u32,
) -> Result<(), Rejection> {
    if definition.everywhere.is_some() {
        return if old_count == new_count {
            Ok(())
        } else {
            Err(Rejection::SystemLrpScaled { guid: guid.clone() })
        };
    }
    if new_count > INSTANCES_MAX {
        return Err(Rejection::too_many("instances of an LRP", INSTANCES_MAX as usize));
    }
    let added_count = new_count.saturating_sub(old_count) as usize;
    if added_count > 0 && state.lrps.actual.len() + added_count > RECORDS_MAX {
        return Err(Rejection::too_many("instances in all", RECORDS_MAX));
    }
    Ok(())
}

/// Refuses a definition that this State cannot run with this number of instances.
pub(crate) fn check_definition(
    state: &State,
    guid: &ProcessGuid,
    definition: &Definition,
    instances: u32,
) -> Result<(), Rejection> {
    state.secrets.require(&definition.secret_refs())?;
    volumes::require(state, definition.bindings().as_deref())?;
    check_one_instance_with_volumes(guid, definition, instances)?;
    network::check_names(&state.lrps, guid, definition)
}

/// Refuses more than one instance of an LRP with volumes.
fn check_one_instance_with_volumes(
    guid: &ProcessGuid,
    definition: &Definition,
    instances: u32,
) -> Result<(), Rejection> {
    let is_shared = instances > 1 && definition.sandbox.has_volumes();
    if is_shared { Err(Rejection::OneInstanceOnly { guid: guid.clone() }) } else { Ok(()) }
}
