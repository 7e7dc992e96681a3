//! The stacks in State, and their rows.

use std::sync::Arc;

use capstan_types::cluster::{ComposeRecord, ComposeVolumeKind, ReleaseStage};
use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use super::{Holder, Release, manifest::SizedManifest, run::Run};
use crate::{
    machine::{
        encoding::added,
        event::Event,
        maps::{diff, set_or_remove},
        rejection::Rejection,
        rows::{self, Key, KeyReader, LoadError, RowSink, Table},
    },
    processes::volumes::instance,
};

pub const COMPOSE_PROJECTS_MAX: usize = 4_096;

/// All compose stacks in the replicated state, by name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Stacks {
    by_name: OrdMap<Arc<str>, Stack>,
    /// Those that have a running release.
    running: OrdSet<Arc<str>>,
}

/// All that the cluster stores about one stack, beside its LRPs. A clone shares its content.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Stack {
    /// Its `releases` are only those that a client has executed.
    pub(super) record: Option<Arc<ComposeRecord>>,
    /// The releases with stored manifests, by number.
    pub(super) releases: OrdMap<u32, Arc<Release>>,
    pub(super) manifests: OrdMap<Arc<str>, Arc<SizedManifest>>,
    pub(super) holder: Option<Arc<Holder>>,
}

/// The added field selects the tagged encoding, so that the record can gain fields.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RecordRow {
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    record: Arc<ComposeRecord>,
}

/// A stack has changed. An empty one is removed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ComposeEvent {
    pub project: Arc<str>,
    pub new_value: Stack,
}

impl Stacks {
    pub fn get(&self, name: &str) -> Option<&Stack> {
        self.by_name.get(name)
    }

    /// Ordered by name.
    pub fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &Stack)> {
        self.by_name.iter()
    }

    /// The stacks that have created a volume, or may have: the volumes of instances are recorded late.
    pub(crate) fn owners_of<'a>(&'a self, volume: &'a str) -> impl Iterator<Item = &'a str> {
        let owning_instance = instance::owner(volume);
        let owners = self.iter().filter(move |(name, stack)| {
            match stack.record().and_then(|record| record.volumes.get(volume)) {
                Some(listed) => {
                    !matches!(listed.kind, ComposeVolumeKind::External | ComposeVolumeKind::Unknown)
                }
                None => {
                    // The guid of a service begins with the name of its stack.
                    owning_instance
                        .as_ref()
                        .is_some_and(|key| key.guid.as_str().starts_with(&format!("{name}-")))
                }
            }
        });
        owners.map(|(name, _)| &**name)
    }

    /// The running releases, ordered by the names of their stacks.
    pub fn runs(&self) -> impl Iterator<Item = (&Arc<str>, &Run)> {
        self.running.iter().filter_map(|name| Some((name, self.get(name)?.run()?)))
    }

    /// The release that this attempt may execute, with the name of its stack.
    pub fn run_of(&self, attempt: u128) -> Option<(&Arc<str>, &Run)> {
        self.runs().find(|(_, run)| run.attempt == Some(attempt))
    }

    /// Whether an attempt executes a rollback or an undo, which must work in a full State.
    pub(crate) fn is_rolling_back(&self, attempt: u128) -> bool {
        self.run_of(attempt).is_some_and(|(name, run)| {
            let release = self.get(name).and_then(|stack| stack.release(run.number));
            run.stage == ReleaseStage::Undoing
                || release.is_some_and(|release| release.entry.rollback_to.is_some())
        })
    }

    /// Whether no stack has changed between two states. Compares only pointers.
    pub fn is_unchanged(&self, before: &Self) -> bool {
        self.by_name.ptr_eq(&before.by_name)
    }

    /// A copy to change, which is empty for a new stack.
    pub(super) fn clone_or_default(&self, name: &str) -> Stack {
        self.get(name).cloned().unwrap_or_default()
    }

    pub(super) fn check_room_for(&self, name: &str) -> Result<(), Rejection> {
        if self.get(name).is_none() && self.by_name.len() >= COMPOSE_PROJECTS_MAX {
            return Err(Rejection::too_many("compose stacks", COMPOSE_PROJECTS_MAX));
        }
        Ok(())
    }

    pub(crate) fn evolve(&mut self, ComposeEvent { project, new_value }: &ComposeEvent, sink: &mut RowSink) {
        let before = self.set(project, new_value.clone());
        before.replace_with(new_value, project, sink);
    }

    /// Replaces a stack, or removes it if it is empty. Returns the old one.
    fn set(&mut self, name: &Arc<str>, new_value: Stack) -> Stack {
        if new_value.run().is_some() {
            self.running.insert(Arc::clone(name));
        } else {
            self.running.remove(name);
        }
        let new_value = (new_value != Stack::default()).then_some(new_value);
        set_or_remove(&mut self.by_name, Arc::clone(name), new_value).unwrap_or_default()
    }

    /// Loads a release, a manifest, the lock holder or the record of a stack. Each key begins with the stack's name.
    pub(crate) fn load_row(&mut self, table: Table, key: &[u8], value: &[u8]) -> Result<(), LoadError> {
        let text =
            |bytes| str::from_utf8(bytes).map(Arc::<str>::from).map_err(|_| LoadError::unknown_key(key));
        let mut reader = KeyReader::new(key);
        let name = match table {
            Table::Release | Table::Manifest => reader.text()?.into(),
            _ => text(KeyReader::new(key).rest())?,
        };
        let mut stack = self.clone_or_default(&name);
        match table {
            Table::Release => {
                let number = reader.u32()?;
                stack.releases.insert(number, rows::decode(key, value)?);
            }
            Table::Manifest => {
                let id = text(reader.rest())?;
                stack.manifests.insert(id, rows::decode(key, value)?);
            }
            Table::StackHolder => stack.holder = Some(rows::decode(key, value)?),
            _ => stack.record = Some(rows::decode::<RecordRow>(key, value)?.record),
        }
        self.set(&name, stack);
        Ok(())
    }

    pub(crate) fn dump(&self, sink: &mut RowSink) {
        for (name, stack) in &self.by_name {
            Stack::default().replace_with(stack, name, sink);
        }
    }
}

impl Stack {
    /// The record that clients write. It lacks the releases that the cluster has executed.
    pub fn record(&self) -> Option<&ComposeRecord> {
        self.record.as_deref()
    }

    pub fn holder(&self) -> Option<&Holder> {
        self.holder.as_deref()
    }

    pub fn run(&self) -> Option<&Run> {
        self.holder()?.run.as_ref()
    }

    pub(super) fn run_mut(&mut self) -> Option<&mut Run> {
        Arc::make_mut(self.holder.as_mut()?).run.as_mut()
    }

    /// Edits the record, and gives it a new revision, so that a client which has read the earlier releases cannot
    /// write it.
    pub(super) fn edit_record(&mut self, index: u64, edit: impl FnOnce(&mut ComposeRecord)) {
        let record = Arc::make_mut(self.record.get_or_insert_default());
        edit(record);
        record.revision = index;
    }

    /// The event that stores this stack. It drops an empty record if nothing else is left.
    pub(super) fn into_event(mut self, name: &Arc<str>) -> Event {
        let has_content = |record: &ComposeRecord| {
            !record.volumes.is_empty()
                || !record.releases.is_empty()
                || !record.builds.is_empty()
                || !record.tasks.is_empty()
        };
        if self.holder.is_none() && self.releases.is_empty() {
            self.record.take_if(|record| !has_content(record));
        }
        Event::Compose(ComposeEvent { project: Arc::clone(name), new_value: self })
    }

    /// Writes the rows that differ between this stack and `new_value`.
    fn replace_with(&self, new_value: &Self, name: &str, sink: &mut RowSink) {
        if self.record != new_value.record {
            let row = |stack: &Self| stack.record.clone().map(|record| RecordRow { record });
            sink.replace(
                &Key::new(Table::Compose).fixed(name.as_bytes()),
                row(self).as_ref(),
                row(new_value).as_ref(),
            );
        }
        for (number, before, after) in diff(&self.releases, &new_value.releases) {
            sink.replace(&Key::new(Table::Release).text(name).u32(*number), before, after);
        }
        for (id, before, after) in diff(&self.manifests, &new_value.manifests) {
            sink.replace(&Key::new(Table::Manifest).text(name).fixed(id.as_bytes()), before, after);
        }
        if self.holder != new_value.holder {
            let key = Key::new(Table::StackHolder).fixed(name.as_bytes());
            sink.replace(&key, self.holder.as_ref(), new_value.holder.as_ref());
        }
    }
}
