//! A desired LRP: one definition, the number of its instances, and a tag that counts its changes.

use std::sync::Arc;

use capstan_types::{DesiredLrpCreate, Routes};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::{
    actual::{Group, StopCause},
    convert::Convert,
    definition::{Definition, MutableFields, Update},
    guid::ProcessGuid,
    tag::ModificationTag,
};
use crate::ingress::{declared, port_entries};

/// Twice the 200,000 of Diego's own measurements.
pub const DESIRED_MAX: usize = 400_000;
/// The most instances of one LRP. One command creates or retires all of them, which takes apply some 10 ms.
pub const INSTANCES_MAX: u32 = 5_000;
/// The most records of all LRPs together: ten times the 250,000 of Diego's own measurements.
pub const RECORDS_MAX: usize = 2_500_000;

/// The desired state of a long-running process (LRP).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DesiredRecord {
    pub guid: ProcessGuid,
    /// The definition of the wanted version.
    pub definition: Arc<Definition>,
    pub changeable: MutableFields,
    /// Each accepted update raises its index.
    pub tag: ModificationTag,
}

/// The part of a desired LRP that is written again at each change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ChangeableRow {
    pub(crate) changeable: MutableFields,
    pub(crate) tag: ModificationTag,
}

impl DesiredRecord {
    /// Whether visitors reach it, by a route or a fixed port.
    pub fn is_site(&self) -> bool {
        !self.definition.publish.is_empty()
            || declared::all(&self.changeable).next().is_some()
            || !port_entries::all(&self.changeable.routes).is_empty()
    }

    pub fn instances(&self) -> u32 {
        self.changeable.instances
    }

    /// See [`super::system`].
    pub fn is_system(&self) -> bool {
        self.definition.everywhere.is_some()
    }

    /// Whether an index is desired. `group` holds its records. The indexes of a system LRP are node ids, so such an
    /// index is desired if it has an ordinary record that is not being retired.
    pub(super) fn wants(&self, index: u32, group: Option<&Group>) -> bool {
        if !self.is_system() {
            return index < self.instances();
        }
        let ordinary = group.and_then(|group| group.instance.as_ref());
        ordinary.is_some_and(|actual| actual.stopping() != Some(StopCause::Retired))
    }

    /// The manifest that would create this LRP as it is now.
    pub fn manifest(&self) -> DesiredLrpCreate {
        let MutableFields { instances, routes, annotation, .. } = &self.changeable;
        DesiredLrpCreate {
            process_guid: self.guid.to_string(),
            instances: (*instances).into(),
            routes: routes.iter().map(|(name, value)| (name.to_string(), raw(value))).collect::<Routes>(),
            annotation: annotation.to_string(),
            ..self.definition.convert()
        }
    }

    /// The LRP after an update. It gets the next tag even if nothing else changes.
    pub fn updated(&self, update: &Update) -> Self {
        Self { changeable: self.changeable.updated(update), tag: self.tag.next(), ..self.clone() }
    }

    pub(crate) fn row(&self) -> ChangeableRow {
        ChangeableRow { changeable: self.changeable.clone(), tag: self.tag }
    }
}

fn raw(json: &str) -> Box<RawValue> {
    RawValue::from_string(json.to_owned()).expect("a route was read as JSON before it was stored")
}
