//! Public events as they are stored: values that an event does not change are stored once.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{
    SecretNews, TriggerNews, VolumeLeft,
    public::{JobNews, NodeNews, PublicEvent, RequestNews, TaskNews, VariableNews},
};
use crate::processes::lrp::{
    actual::{ActualKey, ActualRecord, Presence},
    definition::Definition,
    desired::{ChangeableRow, DesiredRecord},
    event::LrpEvent,
    guid::ProcessGuid,
    rollout::UpdateNews,
    version,
};

/// The stored form of a public event. A released variant must never change; new ones go at the end.
#[derive(Serialize, Deserialize)]
pub(super) enum StoredEvent {
    DesiredCreated(LrpHead, ChangeableRow),
    DesiredChanged(LrpHead, Change<ChangeableRow>),
    DesiredRemoved(LrpHead, ChangeableRow),
    ActualCreated(ActualKey, Presence, Arc<ActualRecord>),
    ActualChanged(ActualKey, Presence, Change<Arc<ActualRecord>>),
    ActualRemoved(ActualKey, Presence, Arc<ActualRecord>),
    Task(TaskNews),
    Request(RequestNews),
    Job(JobNews),
    Node(NodeNews),
    Variable(VariableNews),
    /// An update has changed the definition too.
    DesiredReplaced {
        before: (LrpHead, ChangeableRow),
        after: (LrpHead, ChangeableRow),
    },
    Updated(UpdateNews),
    /// An event of a record that has or had a later version than the first one.
    OfVersions {
        event: Box<Self>,
        before: u32,
        after: u32,
    },
    Trigger(TriggerNews),
    Secret(SecretNews),
    VolumeLeft(VolumeLeft),
}

/// The parts of a desired LRP that most changes leave as they are, stored once per event.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct LrpHead {
    guid: ProcessGuid,
    definition: Arc<Definition>,
}

/// A value before and after a change.
#[derive(Serialize, Deserialize)]
pub(super) struct Change<T> {
    before: T,
    after: T,
}

impl From<PublicEvent> for StoredEvent {
    fn from(event: PublicEvent) -> Self {
        match event {
            PublicEvent::Lrp(event) => Self::of_lrp(event),
            PublicEvent::Task(news) => Self::Task(news),
            PublicEvent::Request(news) => Self::Request(news),
            PublicEvent::Job(news) => Self::Job(news),
            PublicEvent::Node(news) => Self::Node(news),
            PublicEvent::Variable(news) => Self::Variable(news),
            PublicEvent::Trigger(news) => Self::Trigger(news),
            PublicEvent::Secret(news) => Self::Secret(news),
            PublicEvent::VolumeLeft(news) => Self::VolumeLeft(news),
        }
    }
}

impl StoredEvent {
    /// Converts a public event of an LRP to its stored form, which has an unchanged definition only once. Panics for an
    /// event that is not public.
    fn of_lrp(event: LrpEvent) -> Self {
        match event {
            LrpEvent::DesiredCreated(desired) => Self::DesiredCreated(LrpHead::of(&desired), desired.row()),
            LrpEvent::DesiredChanged { before, after } if before.definition != after.definition => {
                let row = |desired: &DesiredRecord| (LrpHead::of(desired), desired.row());
                Self::DesiredReplaced { before: row(&before), after: row(&after) }
            }
            LrpEvent::DesiredChanged { before, after } => {
                let change = Change { before: before.row(), after: after.row() };
                Self::DesiredChanged(LrpHead::of(&after), change)
            }
            LrpEvent::DesiredRemoved(desired) => Self::DesiredRemoved(LrpHead::of(&desired), desired.row()),
            LrpEvent::ActualCreated { key, presence, actual } => {
                let version = actual.version;
                Self::ActualCreated(key, presence, actual).of_versions(version, version)
            }
            LrpEvent::ActualChanged { key, presence, before, after } => {
                let old = before.version;
                let new = after.version;
                Self::ActualChanged(key, presence, Change { before, after }).of_versions(old, new)
            }
            LrpEvent::ActualRemoved { key, presence, actual } => {
                let version = actual.version;
                Self::ActualRemoved(key, presence, actual).of_versions(version, version)
            }
            LrpEvent::Updated(news) => Self::Updated(news),
            LrpEvent::StopAsked { .. }
            | LrpEvent::DomainFresh { .. }
            | LrpEvent::DomainExpired { .. }
            | LrpEvent::CellChanged(_)
            | LrpEvent::CellEnded { .. }
            | LrpEvent::VersionChanged { .. }
            | LrpEvent::RolloutChanged { .. }
            | LrpEvent::Adopted { .. }
            | LrpEvent::Attached { .. }
            | LrpEvent::CrashedAgain { .. }
            | LrpEvent::Stranded { .. }
            | LrpEvent::Prepared { .. }
            | LrpEvent::Restarted { .. } => unreachable!("the history stores only public events: {event:?}"),
        }
    }

    /// Adds the versions of a record, which its own stored form does not have.
    fn of_versions(self, before: u32, after: u32) -> Self {
        if (before, after) == (version::FIRST, version::FIRST) {
            return self;
        }
        Self::OfVersions { event: Box::new(self), before, after }
    }

    /// Puts the LRP versions that [`Self::of_versions`] has stored beside the event back into its instance records.
    fn with_versions(self, old: u32, new: u32) -> Self {
        let versioned = |mut actual: Arc<ActualRecord>, version| {
            Arc::make_mut(&mut actual).version = version;
            actual
        };
        match self {
            Self::ActualCreated(key, presence, actual) => {
                Self::ActualCreated(key, presence, versioned(actual, new))
            }
            Self::ActualChanged(key, presence, Change { before, after }) => Self::ActualChanged(
                key,
                presence,
                Change { before: versioned(before, old), after: versioned(after, new) },
            ),
            Self::ActualRemoved(key, presence, actual) => {
                Self::ActualRemoved(key, presence, versioned(actual, old))
            }
            other => other,
        }
    }
}

impl From<StoredEvent> for PublicEvent {
    fn from(stored: StoredEvent) -> Self {
        Self::Lrp(match stored {
            StoredEvent::DesiredCreated(head, row) => LrpEvent::DesiredCreated(head.with(row)),
            StoredEvent::DesiredChanged(head, Change { before, after }) => {
                LrpEvent::DesiredChanged { before: head.clone().with(before), after: head.with(after) }
            }
            StoredEvent::DesiredRemoved(head, row) => LrpEvent::DesiredRemoved(head.with(row)),
            StoredEvent::ActualCreated(key, presence, actual) => {
                LrpEvent::ActualCreated { key, presence, actual }
            }
            StoredEvent::ActualChanged(key, presence, Change { before, after }) => {
                LrpEvent::ActualChanged { key, presence, before, after }
            }
            StoredEvent::ActualRemoved(key, presence, actual) => {
                LrpEvent::ActualRemoved { key, presence, actual }
            }
            StoredEvent::DesiredReplaced { before: (old_head, old_row), after: (new_head, new_row) } => {
                LrpEvent::DesiredChanged { before: old_head.with(old_row), after: new_head.with(new_row) }
            }
            StoredEvent::Updated(news) => LrpEvent::Updated(news),
            StoredEvent::OfVersions { event, before, after } => {
                return event.with_versions(before, after).into();
            }
            StoredEvent::Task(news) => return Self::Task(news),
            StoredEvent::Request(news) => return Self::Request(news),
            StoredEvent::Job(news) => return Self::Job(news),
            StoredEvent::Node(news) => return Self::Node(news),
            StoredEvent::Variable(news) => return Self::Variable(news),
            StoredEvent::Trigger(news) => return Self::Trigger(news),
            StoredEvent::Secret(news) => return Self::Secret(news),
            StoredEvent::VolumeLeft(news) => return Self::VolumeLeft(news),
        })
    }
}

impl LrpHead {
    fn of(desired: &DesiredRecord) -> Self {
        Self { guid: desired.guid.clone(), definition: desired.definition.clone() }
    }

    fn with(self, ChangeableRow { changeable, tag }: ChangeableRow) -> Arc<DesiredRecord> {
        Arc::new(DesiredRecord { guid: self.guid, definition: self.definition, changeable, tag })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        processes::lrp::{
            actual::{InstancePhase, ResourceNeeds},
            tag::ModificationTag,
        },
        time::Timestamp,
    };

    #[test]
    fn an_event_keeps_the_versions_of_its_records() {
        let record = |version: u32| {
            Arc::new(ActualRecord {
                domain: "d".into(),
                needs: ResourceNeeds::default(),
                phase: InstancePhase::Crashed,
                crash_count: 0,
                crash_reason: "".into(),
                crash_cause: None,
                placement_cause: None,
                prepared: None,
                since: Timestamp(1),
                tag: ModificationTag { epoch: 1, index: 0 },
                version,
                bindings: None,
                attachment: None,
            })
        };
        let key = ActualKey::new(&"web".parse().unwrap(), 0);
        let presence = Presence::Ordinary;
        let changed = |before: u32, after: u32| LrpEvent::ActualChanged {
            key: key.clone(),
            presence,
            before: record(before),
            after: record(after),
        };
        let mut sizes = Vec::new();
        for event in [
            changed(1, 1),
            changed(7, 8),
            changed(8, 1),
            LrpEvent::ActualCreated { key: key.clone(), presence, actual: record(8) },
            LrpEvent::ActualRemoved { key: key.clone(), presence, actual: record(8) },
        ] {
            let event = PublicEvent::Lrp(event);
            let bytes = postcard::to_stdvec(&StoredEvent::from(event.clone())).unwrap();
            let read: StoredEvent = postcard::from_bytes(&bytes).unwrap();
            assert_eq!(PublicEvent::from(read), event);
            sizes.push(bytes.len());
        }
        assert_eq!(sizes[1], sizes[0] + 3, "only a later version takes more bytes");
    }
}
