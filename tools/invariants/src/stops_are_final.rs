//! An instance that its owner has killed, scaled away or removed is never wanted again. That also holds if its node
//! was unreachable, and still runs it when it returns.

use std::{collections::BTreeMap, sync::Arc};

use capstan_model::{
    machine::{command::Command, event::Event, state::State},
    processes::lrp::{
        actual::{ActualKey, ActualRecord, Group},
        command::LrpCommand,
        desired::DesiredRecord,
        event::LrpEvent,
    },
};

use crate::{Committed, FirstCopies, Invariant, verdicts::judged};

#[derive(Default)]
pub(crate) struct StopsAreFinal {
    first_copies: FirstCopies,
    /// The guids of the instances that have to stop, each with the cause and its log index.
    stopped: BTreeMap<u128, (&'static str, u64)>,
}

impl Invariant for StopsAreFinal {
    fn name(&self) -> &'static str {
        "an instance that was killed or removed is never wanted again"
    }

    /// Notes the instances that the entry kills or retires. Fails if an index that it changes wants a noted instance.
    fn observe(&mut self, committed: &Committed) -> Result<(), String> {
        let mut changed = self.note_kills(committed);
        for event in &committed.events {
            match event {
                Event::Lrp(LrpEvent::DesiredRemoved(desired)) => {
                    changed.extend(self.note_retired(committed, desired));
                }
                Event::Lrp(LrpEvent::DesiredChanged { after, .. }) if !after.is_system() => {
                    changed.extend(self.note_retired(committed, after));
                }
                Event::Lrp(LrpEvent::ActualCreated { key, .. } | LrpEvent::ActualChanged { key, .. }) => {
                    changed.push(key.clone());
                }
                _ => {}
            }
        }

        for key in changed {
            for guid in wanted_instances(&committed.after, &key) {
                if let Some((cause, index)) = self.stopped.get(&guid) {
                    let instance = format!("instance {:08x} of {key}", guid >> 96);
                    return Err(format!(
                        "{instance} was {cause} at index {index}, and is wanted at {}",
                        committed.index
                    ));
                }
            }
        }
        Ok(())
    }
}

impl StopsAreFinal {
    /// Adds the instances that the entry kills to `stopped`, and returns their indexes. Repeated commands do not count.
    /// A kill spares an evacuating copy, which ends when the next instance runs.
    fn note_kills(&mut self, committed: &Committed) -> Vec<ActualKey> {
        let Committed { before, after, .. } = committed;
        let mut killed = Vec::new();
        for (sent, (command, reply)) in committed.sent.iter().zip(&committed.commands) {
            let (Command::Lrp(LrpCommand::Kill { key, .. }), Ok(_)) = (command, reply) else { continue };
            if !self.first_copies.insert(sent) {
                continue;
            }
            let ordinary = before.lrps.group(key).and_then(|group| group.instance.as_ref());
            let spared = after.lrps.group(key).and_then(|group| guid(group.evacuating.as_ref()?));
            let instances = ordinary.into_iter().chain(before.lrps.stranded(key)).filter_map(guid);
            for instance in instances.filter(|instance| Some(*instance) != spared) {
                judged();
                self.stopped.insert(instance, ("killed", committed.index));
            }
            killed.push(key.clone());
        }
        killed
    }

    /// Returns the indexes of an LRP that are no longer desired, and adds their instances to `stopped`.
    fn note_retired(&mut self, committed: &Committed, desired: &DesiredRecord) -> Vec<ActualKey> {
        let keys = committed.before.lrps.groups_of(&desired.guid).map(|(key, _)| key);
        let retired: Vec<ActualKey> =
            keys.filter(|key| !committed.after.lrps.is_desired(key)).cloned().collect();
        for instance in retired.iter().flat_map(|key| wanted_instances(&committed.before, key)) {
            judged();
            self.stopped.insert(instance, ("removed", committed.index));
        }
        retired
    }
}

/// The instances of an index that need not stop, also a stranded one.
fn wanted_instances<'a>(state: &'a State, key: &'a ActualKey) -> impl Iterator<Item = u128> + 'a {
    let records = state.lrps.group(key).into_iter().flat_map(Group::records).map(|(_, actual)| actual);
    records.chain(state.lrps.stranded(key)).filter(|actual| actual.stopping().is_none()).filter_map(guid)
}

fn guid(actual: &Arc<ActualRecord>) -> Option<u128> {
    Some(actual.instance()?.instance_guid)
}
