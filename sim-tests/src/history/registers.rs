//! A model of the correct responses in the committed log: registers and idempotency keys.
//!
//! It reads only the commands, and compares its responses with those of apply. It shares no code with
//! `capstan_model::machine::apply`, because a shared mistake would go unnoticed.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use capstan_model::{
    auth::{Author, Credential},
    ids::{CommandId, VariableName},
    machine::{
        command::{Command, IdempotencyScope, WriteCondition},
        rejection::Rejection,
        reply::{CommandOutput, Reply},
    },
    time::Timestamp,
};

use super::{
    callers::{self, Callers},
    spec_versions::{self, SpecVersions},
};
use crate::ledger::{Broken, Committed, Sent};

const NAME: &str = "the log answers as registers do, and a call made again as it was answered first";

/// All variables and responses so far.
#[derive(Debug, Default)]
pub(crate) struct Registers {
    variables: BTreeMap<VariableName, (u64, Bytes)>,
    revision: u64,
    /// The response to each command that passed its session.
    answers: BTreeMap<CommandId, Reply>,
    keys: BTreeMap<IdempotencyScope, Remembered>,
    puts: BTreeMap<Bytes, Vec<Execution>>,
    /// The commands that were executed under the idempotency keys of clients.
    executed: BTreeMap<Arc<str>, Vec<Executed>>,
    specs: SpecVersions,
    callers: Callers,
}

/// The first call under an idempotency key.
#[derive(Debug)]
struct Remembered {
    at: Timestamp,
    body_hash: u128,
    reply: Reply,
}

/// One execution of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Execution {
    /// The index of its entry.
    pub(crate) index: u64,
    /// In log time.
    pub(crate) at: Timestamp,
    /// The new revision, and whether the variable was created; `None` if it was refused.
    pub(crate) done: Option<(u64, bool)>,
}

/// One execution of a command that a client sent under an idempotency key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Executed {
    /// The index of its entry.
    pub(crate) index: u64,
    /// In log time.
    pub(crate) at: Timestamp,
    /// Whether it succeeded.
    pub(crate) is_done: bool,
    /// The caller; `None` for the cluster itself.
    pub(crate) credential: Option<Credential>,
}

impl Registers {
    /// Applies the next committed entry to this model. Fails if a command has a wrong response, or if the state has
    /// wrong variables, specs or tokens.
    pub(crate) fn heed(&mut self, committed: &Committed) -> Result<(), Broken> {
        let at = committed.after.log_time();
        let window = committed.before.settings.idempotency_window();
        let mut first_failure = Ok(());
        self.specs.begin(committed);
        for (sent, (command, reply)) in committed.sent.iter().zip(&committed.commands) {
            let is_forgotten = |known: &Remembered| at.since(known.at) >= window;
            if let Some(call) = &sent.idempotency
                && self.keys.get(&call.scope).is_some_and(is_forgotten)
            {
                self.keys.remove(&call.scope);
            }
            // The later commands are applied even after a failure.
            first_failure = first_failure.and(self.check_reply(committed, at, sent, (command, reply)));
        }
        first_failure?;
        self.compare_variables(committed).map_err(|found| (NAME, found))?;
        self.specs.end(committed).map_err(|found| (spec_versions::NAME, found))?;
        self.callers.end(committed).map_err(|found| (callers::NAME, found))
    }

    /// The model of the callers.
    pub(crate) fn callers(&self) -> &Callers {
        &self.callers
    }

    /// The executions under a key, in the order of the log.
    pub(crate) fn executed(&self, key: &str) -> &[Executed] {
        self.executed.get(key).map_or(&[], Vec::as_slice)
    }

    /// The executions of the write of this value.
    pub(crate) fn executions(&self, value: &Bytes) -> &[Execution] {
        self.puts.get(value).map_or(&[], Vec::as_slice)
    }

    /// A log with only these executions.
    #[cfg(test)]
    pub(crate) fn with_executions(value: Bytes, executions: Vec<Execution>) -> Self {
        Self { puts: BTreeMap::from([(value, executions)]), ..Self::default() }
    }

    /// Applies a command to this model. Fails if it was wrongly allowed or denied, or if its response is not the one
    /// that the model expects.
    fn check_reply(
        &mut self,
        committed: &Committed,
        at: Timestamp,
        sent: &Sent,
        (command, reply): (&Command, &Reply),
    ) -> Result<(), Broken> {
        let describe = || format!("index {}: {command:?} of {sent:?} is answered {reply:?}", committed.index);
        // The response to a command with a natural key is not checked, but the model of the callers follows it.
        if command.has_natural_key() {
            if let Command::Auth(command) = command {
                drop(self.callers.execute(command, at));
            }
            return Ok(());
        }
        if is_not_executed(reply) {
            return Ok(());
        }

        let expected = match self.answers.get(&sent.id) {
            // A repeated command must get its first response.
            Some(known) => Some(known.clone()),
            None => {
                let is_denied = is_denial(reply);
                self.answers.insert(sent.id, reply.clone());
                let is_allowed = match sent.author.as_ref().and_then(Author::release_attempt) {
                    // If the attempt begins or ends within this entry, either response is correct.
                    Some(attempt) => callers::may_attempt(committed, attempt).unwrap_or(!is_denied),
                    None => self.callers.may(sent.author.as_ref(), command, at),
                };
                if is_allowed == is_denied {
                    return Err((callers::NAME, describe()));
                }
                if let Some(author) = &sent.author {
                    let carried = callers::carries_its_acl(author, command, &committed.after.specs);
                    carried
                        .map_err(|found| (callers::NAME, format!("index {}: {found}", committed.index)))?;
                }
                if is_denied {
                    None
                } else {
                    self.expected_reply(committed.index, at, sent, (command, reply))
                }
            }
        };
        match expected {
            Some(expected) if expected != *reply => {
                Err((invariant_name_for(command), format!("{}, and not {expected:?}", describe())))
            }
            _ => Ok(()),
        }
    }

    /// Returns the correct response to a permitted command; `None` if this model does not know it. A known
    /// idempotency key gets its first response. Any other command is executed, and remembered under its key.
    fn expected_reply(
        &mut self,
        index: u64,
        at: Timestamp,
        sent: &Sent,
        (command, reply): (&Command, &Reply),
    ) -> Option<Reply> {
        if let Some(call) = &sent.idempotency
            && let Some(known) = self.keys.get(&call.scope)
        {
            if known.body_hash != call.body_hash {
                return Some(Err(Rejection::IdempotencyKeyReused));
            }
            return Some(known.reply.clone());
        }

        if reply.is_ok() {
            self.callers.note(index, sent.author.as_ref(), command);
        }
        let expected = self.execute(index, at, command, reply);
        if let Some(call) = &sent.idempotency {
            let credential = sent.author.as_ref().map(|author| author.credential);
            let executed = Executed { index, at, is_done: reply.is_ok(), credential };
            self.executed.entry(Arc::clone(&call.scope.key)).or_default().push(executed);
            if !is_retried_under_same_key(reply) {
                let body_hash = call.body_hash;
                let reply = reply.clone();
                self.keys.insert(call.scope.clone(), Remembered { at, body_hash, reply });
            }
        }
        expected
    }

    /// Applies a command to this model, and returns its correct response; `None` if the model does not know the command.
    fn execute(&mut self, index: u64, at: Timestamp, command: &Command, reply: &Reply) -> Option<Reply> {
        let (name, condition, value) = match command {
            Command::PutVariable { name, value, condition } => (name, condition, Some(value)),
            Command::DeleteVariable { name, condition } => (name, condition, None),
            Command::PushSpecs(push) => return Some(self.specs.push(push, reply)),
            Command::RevertSpecs(revert) => return Some(self.specs.revert(revert, reply)),
            Command::Auth(command) => return Some(self.callers.execute(command, at)),
            _ => return None,
        };
        let current = self.variables.get(name).map(|(revision, _)| *revision);
        let applies = match condition {
            WriteCondition::Any => true,
            WriteCondition::Revision(revision) => current == Some(*revision),
            WriteCondition::Absent => current.is_none(),
        };

        let mut done = None;
        let reply = match (value, current) {
            _ if !applies => Err(Rejection::RevisionMismatch { name: name.clone(), current }),
            (None, None) => Err(Rejection::NoSuchVariable { name: name.clone() }),
            (None, Some(_)) => {
                self.variables.remove(name);
                Ok(CommandOutput::VariableDeleted)
            }
            (Some(value), _) => {
                self.revision += 1;
                self.variables.insert(name.clone(), (self.revision, value.clone()));
                let revision = self.revision;
                let created = current.is_none();
                done = Some((revision, created));
                Ok(CommandOutput::VariablePut { revision, created })
            }
        };
        if let Some(value) = value {
            self.puts.entry(value.clone()).or_default().push(Execution { index, at, done });
        }
        Some(reply)
    }

    /// Compares the variables of the state with those of this model, as far as the entry may have changed
    /// them.
    fn compare_variables(&self, committed: &Committed) -> Result<(), String> {
        let after = &committed.after.variables;
        let counted = (after.revision(), after.len());
        if counted != (self.revision, self.variables.len()) {
            let expected = (self.revision, self.variables.len());
            let index = committed.index;
            return Err(format!(
                "index {index} has {counted:?} revisions and variables, and not {expected:?}"
            ));
        }
        for (command, _) in &committed.commands {
            let (Command::PutVariable { name, .. } | Command::DeleteVariable { name, .. }) = command else {
                continue;
            };
            let found = after.get(name).map(|variable| (variable.revision, &variable.value));
            let expected = self.variables.get(name).map(|(revision, value)| (*revision, value));
            if found != expected {
                return Err(format!(
                    "at index {} {name} is {found:?}, and not {expected:?}",
                    committed.index
                ));
            }
        }
        Ok(())
    }
}

/// The property that a wrong response to this command violates.
fn invariant_name_for(command: &Command) -> &'static str {
    match command {
        Command::PushSpecs(_) | Command::RevertSpecs(_) => spec_versions::NAME,
        Command::Auth(_) => callers::NAME,
        _ => NAME,
    }
}

/// Refused because of the caller.
fn is_denial(reply: &Reply) -> bool {
    matches!(reply, Err(Rejection::NotAuthenticated(_) | Rejection::Denied(_)))
}

/// Whether a reply is a temporary rejection, after which the node or its caller retries with the same idempotency key.
fn is_retried_under_same_key(reply: &Reply) -> bool {
    matches!(
        reply,
        Err(Rejection::BuiltFromOtherSpecs { .. }
            | Rejection::SecretsChanged
            | Rejection::WebhookTooFast { .. }
            | Rejection::TriggerPaused { .. })
    )
}

/// Whether a reply shows that the command had no effect: it was rejected before its execution, or rolled back.
fn is_not_executed(reply: &Reply) -> bool {
    matches!(
        reply,
        Err(Rejection::SessionOver { .. }
            | Rejection::SessionFull { .. }
            | Rejection::Undecodable { .. }
            | Rejection::TooMany { .. }
            | Rejection::StateFull(_)
            | Rejection::KeysTooFast
            | Rejection::TooLarge { .. }
            | Rejection::Bug { .. })
    )
}

#[cfg(test)]
mod tests {
    use capstan_model::{
        ids::{DiskId, Incarnation, NodeId},
        machine::{
            apply::apply,
            command::{EncodedCommand, Entry, Idempotency, NodeJoined},
            state::State,
        },
    };

    use super::*;

    const INCARNATION: Incarnation = Incarnation { node: NodeId(1), boot: 1, nonce: 0 };
    const HOUR_NS: u64 = 3_600_000_000_000;

    /// A call of a client: the number of its command, its key and body, and its value.
    type Called = (u64, Option<(&'static str, u128)>, &'static str);

    fn sealed((seq, key, value): Called) -> (Sent, Command) {
        let idempotency = key.map(|(key, body_hash)| {
            let [caller, method, path, key] = ["", "PUT", "/a", key].map(Into::into);
            Idempotency { scope: IdempotencyScope { caller, method, path, key }, body_hash }
        });
        let command = Command::PutVariable {
            name: "a".parse().expect("a legal name"),
            value: value.into(),
            condition: WriteCondition::Any,
        };
        (Sent { id: CommandId { incarnation: INCARNATION, seq }, idempotency, author: None }, command)
    }

    /// The responses of the model to these calls, each in its own entry, an hour apart.
    fn log_of(calls: &[Called]) -> Vec<Committed> {
        let joined = Command::NodeJoined(NodeJoined {
            incarnation: INCARNATION,
            disk: DiskId(1),
            peer_address: "".into(),
            http_address: "".into(),
            slots: 0,
            job_types: vec![],
        });
        let id = CommandId { incarnation: INCARNATION, seq: 0 };
        let join = (Sent { id, idempotency: None, author: None }, joined);
        let entries = std::iter::once(join).chain(calls.iter().map(|call| sealed(*call)));
        let mut state = State::default();
        let committed = (1..).zip(entries).map(|(index, (sent, command))| {
            let before = state.clone();
            let it =
                EncodedCommand::new(sent.id, sent.idempotency.clone(), command.clone()).expect("it is small");
            let time = Timestamp(index * HOUR_NS);
            let applied = apply(&mut state, index, &Entry::V1 { time, settled: vec![], commands: vec![it] });
            let commands = vec![(command, applied.replies[0].1.clone())];
            let events = applied.events;
            let rows = applied.rows;
            let after = state.clone();
            Committed {
                index,
                term: 1,
                sent: vec![sent],
                commands,
                events,
                rows,
                before,
                after,
                follows_brake: false,
            }
        });
        committed.collect()
    }

    fn holds(log: &[Committed]) -> bool {
        let mut registers = Registers::default();
        log.iter().all(|committed| registers.heed(committed).is_ok())
    }

    #[test]
    fn repeated_calls_are_one_call_until_their_key_is_forgotten() {
        let key = Some(("k", 1));
        let log =
            log_of(&[(1, key, "x"), (1, key, "x"), (2, key, "x"), (3, Some(("k", 2)), "y"), (4, None, "z")]);
        let mut registers = Registers::default();
        assert!(log.iter().all(|committed| registers.heed(committed).is_ok()));
        let count = |value: &'static str| registers.executions(&Bytes::from_static(value.as_bytes())).len();
        assert_eq!([count("x"), count("y"), count("z")], [1, 0, 1]);

        let mut calls = vec![(1, key, "x")];
        calls.extend((2..=24).map(|seq| (seq, None, "other")));
        let forgotten = log_of(&[&calls[..], &[(25, key, "x")]].concat());
        assert!(holds(&forgotten), "a day later it is a call like any other");
        assert_eq!(forgotten.last().map(|it| it.after.variables.revision()), Some(25));
    }

    #[test]
    fn another_answer_or_effect_than_a_register_has_is_refused() {
        let key = Some(("k", 1));
        let well = || log_of(&[(1, key, "x"), (2, key, "x"), (3, None, "y")]);
        assert!(holds(&well()));
        let mut answered = well();
        answered[2].commands[0].1 = Ok(CommandOutput::VariablePut { revision: 2, created: false });
        assert!(!holds(&answered), "a repeat has the first answer");
        let mut executed = well();
        executed[2].after = executed[3].after.clone();
        assert!(!holds(&executed), "a repeat has no effect");
        let mut refused = well();
        refused[3].commands[0].1 = Err(Rejection::IdempotencyKeyReused);
        assert!(!holds(&refused), "it had no key");
    }
}
