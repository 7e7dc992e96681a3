//! Tells the first copy of a command from its repeats, which get the same reply and change nothing.

use std::collections::BTreeSet;

use capstan_model::{ids::CommandId, machine::command::IdempotencyScope};

use crate::Sent;

/// The ids and the idempotency keys of the commands so far.
#[derive(Default)]
pub struct FirstCopies {
    ids: BTreeSet<CommandId>,
    keys: BTreeSet<IdempotencyScope>,
}

impl FirstCopies {
    /// Remembers a command. Returns whether its id and its key are new.
    pub fn insert(&mut self, sent: &Sent) -> bool {
        let has_new_id = self.ids.insert(sent.id);
        let has_new_key = sent.idempotency.as_ref().is_none_or(|key| self.keys.insert(key.scope.clone()));
        has_new_id && has_new_key
    }
}
