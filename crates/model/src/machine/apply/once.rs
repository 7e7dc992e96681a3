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
    pub(super) fn execute_once(&mut self, encoded: &EncodedCommand) -> Reply {
        let decoded = encoded.open();
        if let Ok(decoded) = &decoded
            && decoded.command.has_natural_key()
        {
            return self.execute_if_authorised(decoded);
        }

        // The error is the reply to a command that must not run: the remembered one, or a refusal by the session.
        if let Err(reply) = self.state.sessions.admit(&encoded.id) {
            return reply;
        }
        let reply = match decoded {
            Ok(decoded) => self.execute_once_per_key(&decoded),
            Err(e) => Err(Rejection::Undecodable { message: e.to_string() }),
        };
        self.state.sessions.remember(&encoded.id, &reply);
        reply
    }

    /// Executes a command once for each `Idempotency-Key`, if the client's call has one.
    fn execute_once_per_key(&mut self, decoded: &DecodedCommand) -> Reply {
        let Some(call) = &decoded.idempotency else { return self.execute_if_authorised(decoded) };
        let earlier = self.state.idempotency.earlier_reply(call);
        if mutant!("answered-before-denied")
            && let Some(earlier) = earlier
        {
            return earlier;
        }
        // A repeat needs the same permission as the first call.
        self.authorise(decoded)?;
        if let Some(earlier) = earlier {
            return earlier;
        }

        // A full table evicts old keys since version 4. Before that, it refuses the new one.
        if self.state.allows(versions::V4) {
            let at = self.state.log_time;
            let usage_and_budget = (self.state.usage, self.state.budget());
            self.state.idempotency.make_room(&call.scope.caller, at, usage_and_budget, &mut self.sink)?;
        } else {
            self.state.idempotency.check_count()?;
        }
        let reply = self.execute_catching_panic(decoded);
        self.state.idempotency.remember(call.clone(), self.state.log_time, &reply, &mut self.sink);
        reply
    }
}
