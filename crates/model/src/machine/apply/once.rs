//! Executes a command once, even if it arrives several times.
//!
//! A command with a natural key goes straight to its handler, which recognises repeats. Any other command
//! passes the [`crate::machine::session`] of its proposer, and its client's idempotency key if there is one. Both
//! remember the reply.

use super::{Decision, entry::Run};
use crate::{
    machine::{
        command::{Command, DecodedCommand, EncodedCommand},
        rejection::Rejection,
        reply::Reply,
        state::State,
        versions,
    },
    time::Timestamp,
};

impl<D> Run<'_, D>
where
    D: Fn(&State, Timestamp, &Command) -> Decision,
{
    /// Executes a command, or returns the reply of an earlier copy of it.
    pub(super) fn once(&mut self, sealed: &EncodedCommand) -> Reply {
        let opened = sealed.open();
        if let Ok(opened) = &opened
            && opened.command.has_natural_key()
        {
            return self.authorised(opened);
        }
        if let Err(earlier) = self.state.sessions.admit(&sealed.id) {
            return earlier;
        }
        let reply = match opened {
            Ok(opened) => self.once_per_key(&opened),
            Err(e) => Err(Rejection::Undecodable { message: e.to_string() }),
        };
        self.state.sessions.remember(&sealed.id, &reply);
        reply
    }

    /// Executes a command once for each `Idempotency-Key`, if the client's call has one.
    fn once_per_key(&mut self, opened: &DecodedCommand) -> Reply {
        let Some(call) = &opened.idempotency else { return self.authorised(opened) };
        let earlier = self.state.idempotency.earlier_reply(call);
        if mutant!("answered-before-denied")
            && let Some(earlier) = earlier
        {
            return earlier;
        }
        // A repeat needs the same permission as the first call.
        self.authorise(opened)?;
        if let Some(earlier) = earlier {
            return earlier;
        }
        if self.state.allows(versions::V4) {
            let at = self.state.log_time;
            let room = (self.state.usage, self.state.budget());
            self.state.idempotency.make_room(&call.scope.caller, at, room, &mut self.sink)?;
        } else {
            self.state.idempotency.check_count()?;
        }
        let reply = self.contained(opened);
        self.state.idempotency.remember(call.clone(), self.state.log_time, &reply, &mut self.sink);
        reply
    }
}
