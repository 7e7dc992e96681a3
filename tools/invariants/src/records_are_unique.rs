//! An index has at most one record of each presence, and an instance id is used once.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use capstan_model::{
    machine::event::Event,
    processes::lrp::{
        actual::{ActualKey, ActualRecord, InstancePhase, Presence},
        event::LrpEvent,
    },
};

use crate::{Committed, Invariant, verdicts::judged};

#[derive(Default)]
pub(crate) struct RecordsAreUnique {
    records: BTreeMap<(ActualKey, Presence), Arc<ActualRecord>>,
    /// Every instance that any cell ever got.
    used_guids: BTreeSet<u128>,
}

impl Invariant for RecordsAreUnique {
    fn name(&self) -> &'static str {
        "an index has at most one record of each presence, and an instance id is used once"
    }

    fn observe(&mut self, committed: &Committed) -> Result<(), String> {
        let mut touched = BTreeSet::new();
        for event in &committed.events {
            let Event::Lrp(event) = event else { continue };
            let key = self
                .record(event)
                .map_err(|violation| format!("at {}: {violation}: {event:?}", committed.index))?;
            touched.extend(key);
        }
        touched.iter().try_for_each(|key| self.compare_with_state(committed, key))
    }
}

impl RecordsAreUnique {
    /// Applies an event to the tracked records, and returns the key of the index that it changes, if any. Fails if the
    /// event contradicts those records, or reuses an instance id.
    fn record(&mut self, event: &LrpEvent) -> Result<Option<ActualKey>, &'static str> {
        match event {
            LrpEvent::ActualCreated { key, presence, actual } => {
                let before = self.records.insert((key.clone(), *presence), Arc::clone(actual));
                if before.is_some() {
                    return Err("the record exists already");
                }
                Ok(Some(key.clone()))
            }
            LrpEvent::ActualChanged { key, presence, before, after } => {
                let known = self.records.insert((key.clone(), *presence), Arc::clone(after));
                if known.as_ref() != Some(before) {
                    return Err("the record was different before");
                }
                let was_unclaimed = matches!(before.phase, InstancePhase::Unclaimed { .. });
                if let Some(instance) = after.instance()
                    && was_unclaimed
                    && !self.used_guids.insert(instance.instance_guid)
                {
                    return Err("the instance id was used before");
                }
                Ok(Some(key.clone()))
            }
            LrpEvent::ActualRemoved { key, presence, actual } => {
                let known = self.records.remove(&(key.clone(), *presence));
                if known.as_ref() != Some(actual) {
                    Err("the record was different before")
                } else {
                    Ok(Some(key.clone()))
                }
            }
            LrpEvent::StopAsked { key, presence, cause } => {
                let known = self.records.get_mut(&(key.clone(), *presence)).ok_or("there is no record")?;
                match &mut Arc::make_mut(known).phase {
                    InstancePhase::Claimed { stopping, .. } | InstancePhase::Running { stopping, .. } => {
                        *stopping = Some(*cause);
                    }
                    InstancePhase::Unclaimed { .. } | InstancePhase::Crashed => return Err("no cell has it"),
                }
                Ok(Some(key.clone()))
            }
            LrpEvent::Attached { key, attachment } => {
                let known =
                    self.records.get_mut(&(key.clone(), Presence::Ordinary)).ok_or("there is no record")?;
                let earlier = Arc::make_mut(known).attachment.replace(attachment.clone());
                if earlier.is_some() { Err("the instance had an address") } else { Ok(Some(key.clone())) }
            }
            LrpEvent::Prepared { key, version } => {
                let known =
                    self.records.get_mut(&(key.clone(), Presence::Ordinary)).ok_or("there is no record")?;
                Arc::make_mut(known).prepared = Some(*version);
                Ok(Some(key.clone()))
            }
            LrpEvent::Adopted { key, presence, cell } => {
                let known = self.records.get_mut(&(key.clone(), *presence)).ok_or("there is no record")?;
                match &mut Arc::make_mut(known).phase {
                    InstancePhase::Claimed { instance, .. } | InstancePhase::Running { instance, .. }
                        if instance.cell.node == cell.node && instance.cell.boot < cell.boot =>
                    {
                        instance.cell = *cell;
                    }
                    _ => return Err("the instance belongs to no earlier incarnation of the node"),
                }
                Ok(Some(key.clone()))
            }
            _ => Ok(None),
        }
    }

    /// Compares the records of an index with those in State. At most one of them may be healthy, unless an
    /// update replaces one version by another.
    fn compare_with_state(&self, committed: &Committed, key: &ActualKey) -> Result<(), String> {
        let recorded = |presence| self.records.get(&(key.clone(), presence));
        let ordinary = recorded(Presence::Ordinary);
        let evacuating = recorded(Presence::Evacuating);
        let group = committed.after.lrps.group(key).cloned().unwrap_or_default();
        judged();
        if (ordinary, evacuating) != (group.instance.as_ref(), group.evacuating.as_ref()) {
            let difference = format!("{group:?}, and the log says {ordinary:?} and {evacuating:?}");
            return Err(format!("at {} the state has of {key} {difference}", committed.index));
        }
        let both_run = ordinary.zip(evacuating).is_some_and(|(ordinary, evacuating)| {
            ordinary.is_running() && evacuating.is_running() && ordinary.version == evacuating.version
        });
        if both_run {
            Err(format!("at {} two instances of {key} are healthy", committed.index))
        } else {
            Ok(())
        }
    }
}
