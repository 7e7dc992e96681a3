//! DNS records name the machines of the proxies and the hosts of the sites. So a drain stops no proxy, and an update
//! that reverts brings back the hosts from before it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use capstan_invariants::verdicts::judged;
use capstan_model::{
    ids::NodeId,
    ingress::PROXY,
    machine::{command::Command, event::Event, state::State},
    processes::lrp::{
        actual::{ActualKey, StopCause},
        command::LrpCommand,
        event::LrpEvent,
        guid::ProcessGuid,
    },
};

use super::Invariant;
use crate::{ledger::Committed, oracle::Observation};

#[derive(Default)]
pub(crate) struct SitesStayOnline {
    /// The hosts from before each unfinished update.
    hosts: BTreeMap<ProcessGuid, Arc<str>>,
}

impl Invariant for SitesStayOnline {
    fn name(&self) -> &'static str {
        "a proxy outlasts a drain, and hosts outlast a failed update"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        let Observation::Committed(committed) = observation else { return Ok(()) };
        let mut updated = BTreeSet::new();
        for event in &committed.events {
            match event {
                // No simulated client kills a proxy, so the cluster itself has asked for this stop.
                Event::Lrp(LrpEvent::StopAsked { key, cause: StopCause::Killed, .. })
                    if keeps_proxy(&committed.before, key) && keeps_proxy(&committed.after, key) =>
                {
                    return Err(format!("at {} {key} has to stop", committed.index));
                }
                Event::Lrp(LrpEvent::RolloutChanged { guid, .. }) => _ = updated.insert(guid),
                _ => {}
            }
        }
        updated.into_iter().try_for_each(|guid| self.follow_hosts(committed, guid))
    }
}

impl SitesStayOnline {
    /// Remembers the hosts of an LRP when an update begins. Fails if its revert does not bring them back.
    fn follow_hosts(&mut self, committed: &Committed, guid: &ProcessGuid) -> Result<(), String> {
        let Committed { before, after, index, .. } = committed;
        let hosts =
            |state: &State| state.lrps.desired(guid.as_str())?.changeable.routes.get("hosts").cloned();
        let remembered = self.hosts.remove(guid);
        let rollouts = before.lrps.rollout(guid.as_str()).zip(after.lrps.rollout(guid.as_str()));
        // A new good version ends the update, so there is nothing to restore.
        let Some((was, current)) = rollouts.filter(|(was, current)| was.good == current.good) else {
            return Ok(());
        };
        let applies = committed.commands.iter().filter(
            |(command, _)| matches!(command, Command::Lrp(LrpCommand::Apply(apply)) if apply.guid == *guid),
        );
        judged();
        let wanted_good_before = was.good == Some(was.wanted);
        let wants_good_now = current.good == Some(current.wanted);
        let hosts_to_restore = match (wanted_good_before, wants_good_now, applies.count()) {
            // An update begins.
            (true, false, 1) if has_ingress(before) && has_ingress(after) => hosts(before),
            // It continues.
            (false, false, 0 | 1) => remembered,
            // It reverts without an `apply`.
            (false, true, 0) if remembered.is_some() && remembered != hosts(after) => {
                return Err(format!(
                    "at {index} {guid} reverts to {:?}, and not to {remembered:?}",
                    hosts(after)
                ));
            }
            _ => None,
        };
        if let Some(hosts_to_restore) = hosts_to_restore {
            self.hosts.insert(guid.clone(), hosts_to_restore);
        }
        Ok(())
    }
}

/// Whether this is a proxy on a node that stays in the cluster.
pub(super) fn keeps_proxy(state: &State, key: &ActualKey) -> bool {
    let is_proxy = key.guid.as_str() == PROXY && state.lrps.is_system(&key.guid);
    is_proxy && has_ingress(state) && !state.is_leaving(NodeId(key.index.into()))
}

fn has_ingress(state: &State) -> bool {
    state.certificates.config().is_some()
}
