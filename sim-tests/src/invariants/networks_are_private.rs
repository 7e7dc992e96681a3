//! No container with egress rules is placed where they have no effect. One that is placed on a node of version 7 gets
//! TLS. Launchers refuse plain tunnels only when nobody is left who would call without TLS.

use std::collections::BTreeSet;

use capstan_invariants::verdicts::judged;
use capstan_model::{
    cluster::settings::DiegoFields,
    machine::{event::Event, state::State, versions::V7},
    processes::lrp::{
        actual::{ActualKey, ActualRecord, InstancePhase},
        event::LrpEvent,
        network_policy::{self, MappedPorts},
    },
};

use super::Invariant;
use crate::{ledger::Committed, oracle::Observation};

#[derive(Default)]
pub(crate) struct NetworksArePrivate {
    /// The instances that were placed on a node of version 7.
    with_tls: BTreeSet<u128>,
}

impl Invariant for NetworksArePrivate {
    fn name(&self) -> &'static str {
        "containers have TLS, and their egress rules have an effect"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        let Observation::Committed(committed) = observation else { return Ok(()) };
        for event in &committed.events {
            if let Event::Lrp(LrpEvent::ActualChanged { key, before, after, .. }) = event {
                self.check_instance(committed, key, before, after)?;
            }
        }
        check_refusal(&committed.after)
    }
}

impl NetworksArePrivate {
    /// Checks a changed record. Fails if an instance with egress rules is placed on a node older than version 7, or if
    /// one that was placed with version 7 has a tunnel without TLS.
    fn check_instance(
        &mut self,
        committed: &Committed,
        key: &ActualKey,
        before: &ActualRecord,
        after: &ActualRecord,
    ) -> Result<(), String> {
        let Some(instance) = after.instance() else { return Ok(()) };
        let node = instance.cell.node;
        if before.instance().is_none() {
            judged();
            if committed.before.allows_on(node, V7) {
                self.with_tls.insert(instance.instance_guid);
            } else if has_rules(&committed.before, key, after) && has_rules(&committed.after, key, after) {
                return Err(format!("{key} has egress rules, and is placed on the old node {node}"));
            }
        }
        if self.with_tls.contains(&instance.instance_guid) && lacks_secret(after) {
            return Err(format!("{key} was placed with version 7, and has a tunnel port without a secret"));
        }
        Ok(())
    }
}

/// Whether an instance is a container with network restrictions. Ignores projects, because the load has none.
fn has_rules(state: &State, key: &ActualKey, actual: &ActualRecord) -> bool {
    let Some(program) = state.lrps.program(&key.guid, actual.version) else { return false };
    let definition = &program.definition;
    let has_closed_ports = state.settings.mapped_ports() == MappedPorts::Closed;
    let has_diego_rules =
        state.settings.diego_fields() == DiegoFields::Enforce && !definition.egress_rules.is_empty();
    let has_egress = definition.sandbox.extras.as_ref().is_some_and(|extras| extras.egress.is_some());
    let is_restricted = has_closed_ports || has_diego_rules || has_egress;
    is_restricted && definition.rootfs.starts_with("docker:")
}

fn lacks_secret(actual: &ActualRecord) -> bool {
    let InstancePhase::Running { net, .. } = &actual.phase else { return false };
    !net.is_idle && net.tunnel_port.is_some_and(|port| port.secret.is_none())
}

/// Fails if the cluster refuses plain tunnels while an instance lacks TLS, or a node that runs images has an old
/// binary.
fn check_refusal(state: &State) -> Result<(), String> {
    if !network_policy::refuses_plain_tunnels(state) {
        return Ok(());
    }
    let mut groups = state.lrps.groups();
    if let Some((key, _)) = groups.find(|(_, group)| group.records().any(|(_, actual)| lacks_secret(actual)))
    {
        return Err(format!("plain tunnels are refused, although {key} has no TLS"));
    }
    let mut cells = state.lrps.cells().filter(|(_, cell)| cell.rootfs.runs_images());
    match cells.find(|(node, _)| !state.allows_on(*node, V7)) {
        Some((node, _)) => Err(format!("plain tunnels are refused, although node {node} has an old binary")),
        None => Ok(()),
    }
}
