//! A domain stays fresh for its time to live, in log time. Instances are stopped only by commands of their
//! owners.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use capstan_model::{
    machine::{command::Command, event::Event},
    processes::lrp::{
        actual::{ActualKey, Presence, StopCause},
        command::LrpCommand,
        event::LrpEvent,
        guid::ProcessGuid,
    },
    time::Timestamp,
};

use crate::{Committed, Invariant, verdicts::judged};

#[derive(Default)]
pub(crate) struct DomainsFollowLogTime {
    /// The end of each domain's time to live; `None` is for ever.
    until: BTreeMap<Arc<str>, Option<Timestamp>>,
}

impl Invariant for DomainsFollowLogTime {
    fn name(&self) -> &'static str {
        "a domain stays fresh for its time to live, and only owners stop instances"
    }

    /// Checks that a command has caused each renewal of a domain and each stop of an instance. Then compares each
    /// domain's stored expiry with the tracked one.
    fn observe(&mut self, committed: &Committed) -> Result<(), String> {
        let now = committed.after.log_time();
        // A domain exists until the next entry, even if its time to live is over at once.
        let mut renewed = BTreeSet::new();
        for event in &committed.events {
            match event {
                Event::Lrp(LrpEvent::DomainFresh { domain, until }) => {
                    if !requested_expiries(committed, domain).any(|end| end == *until) {
                        return Err(format!("at {}, {now:?}: no command led to {event:?}", committed.index));
                    }
                    self.until.insert(Arc::clone(domain), *until);
                    renewed.insert(Arc::clone(domain));
                }
                // System instances follow their cells, which another invariant checks.
                Event::Lrp(LrpEvent::StopAsked { key, .. })
                    if [&committed.before, &committed.after]
                        .iter()
                        .any(|state| state.lrps.is_system(&key.guid)) => {}
                Event::Lrp(LrpEvent::StopAsked { key, cause: StopCause::Killed, .. })
                    if is_evicted(committed, key) => {}
                // An update stops instances without a further command of its owner.
                Event::Lrp(LrpEvent::StopAsked { key, cause, .. })
                    if *cause != StopCause::Renewed && !has_owner_command(committed, &key.guid) =>
                {
                    return Err(format!("at {} no command led to {event:?}", committed.index));
                }
                _ => {}
            }
        }

        // An entry without commands has no log time, so no domain expires in it.
        if committed.commands.is_empty() {
            return Ok(());
        }
        for (domain, until) in &self.until {
            judged();
            let is_fresh = until.is_none_or(|until| now < until) || renewed.contains(domain);
            let stored = committed.after.lrps.domains.get(domain);
            let expected = is_fresh.then_some(*until);
            if stored != expected {
                let at = committed.index;
                return Err(format!(
                    "at {at}, {now:?}: {domain} is fresh until {stored:?}, but its time to live ends at {until:?}"
                ));
            }
        }
        Ok(())
    }
}

/// The ends of a domain's time to live according to the commands of an entry. One of them may be a copy that
/// was executed before.
fn requested_expiries(committed: &Committed, domain: &str) -> impl Iterator<Item = Option<Timestamp>> {
    let now = committed.after.log_time();
    committed.commands.iter().filter_map(move |(command, reply)| match command {
        Command::Lrp(LrpCommand::UpsertDomain { domain: upserted, ttl_secs })
            if **upserted == *domain && reply.is_ok() =>
        {
            Some(ttl_secs.map(|secs| now.after(Duration::from_secs(secs))))
        }
        _ => None,
    })
}

/// Whether an instance is pinned to a node that an operator is removing.
fn is_evicted(committed: &Committed, key: &ActualKey) -> bool {
    let record = committed.before.lrps.group(key).and_then(|group| group.get(Presence::Ordinary));
    let Some(record) = record else { return false };
    let is_pinned = record.bindings.as_ref().is_some_and(|bindings| bindings.outlasts_silence());
    is_pinned && record.instance().is_some_and(|instance| committed.before.is_leaving(instance.cell.node))
}

/// Whether the entry has a command of an owner for this LRP.
fn has_owner_command(committed: &Committed, guid: &ProcessGuid) -> bool {
    committed.commands.iter().any(|(command, reply)| {
        reply.is_ok()
            && match command {
                Command::Lrp(LrpCommand::Update(update)) => update.guid == *guid,
                Command::Lrp(LrpCommand::Apply(apply)) => apply.guid == *guid,
                Command::Lrp(LrpCommand::Remove { guid: removed, .. }) => removed == guid,
                Command::Lrp(LrpCommand::Kill { key, .. }) => key.guid == *guid,
                _ => false,
            }
    })
}
