//! The rows of LRPs, cells and domains.

use std::sync::Arc;

use super::{
    Lrps,
    actual::{ActualKey, ActualRecord, ActualRow, Presence},
    desired::{ChangeableRow, DesiredRecord},
    guid::Guid,
};
use crate::{
    ids::NodeId,
    machine::rows::{self, Key, KeyReader, LoadError, RowSink, Table},
};

impl Lrps {
    /// Writes every row of the LRPs, cells and domains as if it were new.
    pub(crate) fn dump(&self, sink: &mut RowSink) {
        for desired in self.desired.values() {
            sink.replace(&definition_key(&desired.guid), None, Some(&*desired.definition));
            sink.replace(&changeable_key(&desired.guid), None, Some(&desired.row()));
        }
        for (key, group) in &self.actual {
            for (presence, actual) in group.records() {
                sink.replace_form(&actual_key(key, presence), None, Some(&ActualRow::from(&**actual)));
            }
        }
        for (domain, until) in self.domains.iter() {
            sink.replace(&domain_key(domain), None, Some(until));
        }
        for (node, cell) in &self.cells {
            sink.replace(&cell_key(*node), None, Some(&**cell));
        }
        for ((guid, number), version) in &self.versions {
            sink.replace(&version_key(guid, *number), None, Some(&**version));
        }
        for (guid, rollout) in &self.rollouts {
            sink.replace(&rollout_key(guid), None, Some(&**rollout));
        }
        for (key, actual) in &self.stranded {
            sink.replace_form(&stranded_key(key), None, Some(&ActualRow::from(&**actual)));
        }
        for (node, restart) in &self.restarts {
            sink.replace(&restart_key(*node), None, Some(restart));
        }
    }

    /// Loads one row. Rows come in key order.
    pub(crate) fn load_row(&mut self, key: &[u8], value: &[u8]) -> Result<(), LoadError> {
        let mut parts = KeyReader::new(key);
        match Table::of(key) {
            Some(Table::LrpDefinition) => {
                let guid = guid(key, &mut parts)?;
                parts.end()?;
                // The definition waits here for the second row of its LRP, which has a later key.
                self.loading.insert(guid, rows::decode(key, value)?);
            }
            Some(Table::LrpChangeable) => {
                let guid = guid(key, &mut parts)?;
                parts.end()?;
                let definition =
                    self.loading.remove(&guid).ok_or_else(|| contradiction(&guid, "no definition"))?;
                let ChangeableRow { changeable, tag } = rows::decode(key, value)?;
                let desired =
                    DesiredRecord { guid: guid.clone(), definition: Arc::new(definition), changeable, tag };
                self.desired.insert(guid, Arc::new(desired));
            }
            Some(Table::ActualLrp) => {
                let guid = guid(key, &mut parts)?;
                let index = parts.u32()?;
                let presence = match parts.u8()? {
                    0 => Presence::Ordinary,
                    1 => Presence::Evacuating,
                    _ => return Err(LoadError::unknown_key(key)),
                };
                parts.end()?;
                let group = self.actual.entry(ActualKey { guid, index }).or_default();
                let row: ActualRow<ActualRecord> = rows::decode_form(key, value)?;
                *group.slot(presence) = Some(Arc::new(row.into()));
            }
            Some(Table::Domain) => {
                let domain = std::str::from_utf8(parts.rest()).map_err(|_| LoadError::unknown_key(key))?;
                self.domains.set(&domain.into(), rows::decode(key, value)?);
            }
            Some(Table::Cell) => {
                let node = NodeId(KeyReader::only_u64(key)?);
                self.cells.insert(node, Arc::new(rows::decode(key, value)?));
            }
            Some(Table::LrpVersion) => {
                let guid = guid(key, &mut parts)?;
                let number = parts.u32()?;
                parts.end()?;
                self.versions.insert((guid, number), Arc::new(rows::decode(key, value)?));
            }
            Some(Table::Rollout) => {
                let guid = guid(key, &mut parts)?;
                parts.end()?;
                self.rollouts.insert(guid, Arc::new(rows::decode(key, value)?));
            }
            Some(Table::StrandedLrp) => {
                let guid = guid(key, &mut parts)?;
                let index = parts.u32()?;
                parts.end()?;
                let row: ActualRow<ActualRecord> = rows::decode_form(key, value)?;
                self.stranded.insert(ActualKey { guid, index }, Arc::new(row.into()));
            }
            Some(Table::Restart) => {
                let node = NodeId(KeyReader::only_u64(key)?);
                self.restarts.insert(node, rows::decode(key, value)?);
            }
            _ => return Err(LoadError::unknown_key(key)),
        }
        Ok(())
    }

    /// Builds the indexes after the last row.
    pub(crate) fn finish_load(&mut self) -> Result<(), LoadError> {
        if let Some(guid) = self.loading.keys().next() {
            return Err(contradiction(guid, "a definition alone"));
        }
        self.indexes = self.rebuild_indexes();
        Ok(())
    }
}

fn guid(key: &[u8], parts: &mut KeyReader<'_>) -> Result<Guid, LoadError> {
    parts.text()?.parse().map_err(|_| LoadError::unknown_key(key))
}

fn contradiction(guid: &Guid, what: &str) -> LoadError {
    LoadError::Contradiction { reason: format!("LRP {guid} has {what}") }
}

pub(super) fn definition_key(guid: &Guid) -> Key {
    Key::new(Table::LrpDefinition).text(guid.as_str())
}

pub(super) fn changeable_key(guid: &Guid) -> Key {
    Key::new(Table::LrpChangeable).text(guid.as_str())
}

pub(super) fn actual_key(key: &ActualKey, presence: Presence) -> Key {
    let presence = match presence {
        Presence::Ordinary => 0,
        Presence::Evacuating => 1,
    };
    Key::new(Table::ActualLrp).text(key.guid.as_str()).u32(key.index).u8(presence)
}

pub(super) fn stranded_key(key: &ActualKey) -> Key {
    Key::new(Table::StrandedLrp).text(key.guid.as_str()).u32(key.index)
}

pub(super) fn domain_key(domain: &str) -> Key {
    Key::new(Table::Domain).fixed(domain.as_bytes())
}

pub(super) fn cell_key(node: NodeId) -> Key {
    Key::new(Table::Cell).u64(node.0)
}

pub(super) fn version_key(guid: &Guid, number: u32) -> Key {
    Key::new(Table::LrpVersion).text(guid.as_str()).u32(number)
}

pub(super) fn rollout_key(guid: &Guid) -> Key {
    Key::new(Table::Rollout).text(guid.as_str())
}

pub(super) fn restart_key(node: NodeId) -> Key {
    Key::new(Table::Restart).u64(node.0)
}
