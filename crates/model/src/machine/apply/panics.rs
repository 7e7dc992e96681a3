//! Contains a panic to the command that caused it. Otherwise one bad entry would stop every replica for ever.
//!
//! An entry first runs on State in place, after one clone for the whole entry: a clone before each command
//! would copy the changed nodes of the maps once per command. If a command panics, the clone replaces the
//! half-changed State, and the entry runs again with a clone before each command. A command that panics then
//! changes nothing and gets [`Rejection::Bug`].

use std::{
    any::Any,
    panic::{AssertUnwindSafe, catch_unwind},
};

use super::{ApplyOutput, Decision, entry::Run};
use crate::{
    machine::{
        command::{Command, DecodedCommand, Entry},
        rejection::Rejection,
        reply::Reply,
        state::State,
    },
    time::Timestamp,
};

/// How much is rolled back when a command panics in the state machine.
#[derive(Debug, Clone, Copy)]
pub(super) enum Containment {
    /// The whole entry: the caller starts it again.
    Entry,
    /// The command that panicked.
    Command,
}

/// Applies an entry with `decide` as the dispatch table, unless it was applied before. If a command panics, it restores
/// the state and runs the entry again with a savepoint before each command, so that only that one fails.
pub(super) fn apply_with<D>(state: &mut State, index: u64, entry: &Entry, decide: D) -> ApplyOutput
where
    D: Fn(&State, Timestamp, &Command) -> Decision,
{
    if index <= state.index {
        return ApplyOutput::default();
    }
    let before = state.clone();
    let in_place =
        AssertUnwindSafe(|| Run::new(state, index, &decide, Containment::Entry).entry(entry, &before));
    catch_unwind(in_place).unwrap_or_else(|_| {
        *state = before.clone();
        Run::new(state, index, &decide, Containment::Command).entry(entry, &before)
    })
}

impl<D> Run<'_, D>
where
    D: Fn(&State, Timestamp, &Command) -> Decision,
{
    /// Executes a command, and undoes its changes if it panics.
    pub(super) fn execute_catching_panic(&mut self, decoded: &DecodedCommand) -> Reply {
        let DecodedCommand { author, command, .. } = decoded;
        match self.containment {
            // `apply_with` catches the panic, and runs the whole entry again.
            Containment::Entry => self.execute(author.as_ref(), command),
            Containment::Command => {
                let saved_state = self.state.clone();
                let event_count = self.events.len();
                let savepoint = self.sink.mark();
                let executed = AssertUnwindSafe(|| self.execute(author.as_ref(), command));
                catch_unwind(executed).unwrap_or_else(|panic| {
                    *self.state = saved_state;
                    self.events.truncate(event_count);
                    self.sink.rewind(savepoint);
                    Err(Rejection::Bug { message: message_of(&*panic) })
                })
            }
        }
    }
}

/// Extracts the message of a panic. The message is stored in replies, so the text of a panic in apply must never
/// change once it is released. Otherwise replicas with different versions would diverge.
fn message_of(panic: &(dyn Any + Send)) -> String {
    let message =
        panic.downcast_ref::<&str>().copied().or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    message.unwrap_or("a panic without a message").to_owned()
}
