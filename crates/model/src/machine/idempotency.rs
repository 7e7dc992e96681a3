//! `Idempotency-Key`: a client that repeats a call gets the first response, through any node and after any
//! failover.
//!
//! State remembers the reply of an *executed* command: a response, or a refusal that depended on the state at
//! that moment, such as a revision mismatch (as Stripe does). It does not remember refusals after which the
//! client should send the call again: a limit ([`Rejection::TooMany`], [`Rejection::StateFull`]), a contained
//! bug ([`Rejection::Bug`]) and outdated specs ([`Rejection::BuiltFromOtherSpecs`]). They have changed
//! nothing, so running the command again is safe.
//!
//! When the table is full, the caller with the most keys loses its oldest one. Before
//! [`crate::machine::versions::V4`], a full table refuses all new keys.

use std::{sync::Arc, time::Duration};

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use crate::{
    machine::{
        budget::{Budget, StatePart, Usage},
        command::{Idempotency, IdempotencyScope},
        rejection::Rejection,
        reply::Reply,
        rows::{self, Key, KeyReader, LoadError, RowSink, Table},
    },
    time::Timestamp,
};

/// Idempotency keys that the cluster remembers. Beyond it, the caller with the most keys loses its oldest.
pub const KEYS_MAX: usize = 100_000;
/// A caller never displaces its own keys of this age or less, because it may still repeat their calls.
const KEPT_MIN: Duration = Duration::from_secs(60);
/// Keys may take this fraction of the [`crate::machine::budget`].
const BUDGET_SHARE: u64 = 4;
/// Keys that one entry removes at most, so that no entry takes long. An entry brings fewer new keys
/// ([`crate::machine::command::BATCH_COMMANDS_MAX`]), so expired keys never fill the table.
const EXPIRED_PER_ENTRY_MAX: usize = 2_048;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct IdempotentReply {
    /// Log time of the first call.
    at: Timestamp,
    /// Hash of its body.
    body_hash: u128,
    reply: Reply,
}

impl IdempotentReply {
    /// Whether a call under the same key is the same call.
    fn has_same_body(&self, call: &Idempotency) -> bool {
        mutant!("body-not-compared", return true);
        self.body_hash == call.body_hash
    }

    fn write(&self, scope: &IdempotencyScope, sink: &mut RowSink) {
        mutant!("idempotency-not-stored", return);
        sink.replace(&key(scope), None, Some(self));
    }
}

/// The stored replies to API calls with an `Idempotency-Key`, indexed for lookup and expiry.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct IdempotencyKeys {
    by_scope: OrdMap<Arc<IdempotencyScope>, IdempotentReply>,
    /// The same in the order in which they expire.
    by_time: ByTime,
    /// The same for each caller that has any.
    by_caller: OrdMap<Arc<str>, ByTime>,
}

type ByTime = OrdSet<(Timestamp, Arc<IdempotencyScope>)>;

impl IdempotencyKeys {
    pub fn len(&self) -> usize {
        self.by_scope.len()
    }

    pub fn is_empty(&self) -> bool {
        self.by_scope.is_empty()
    }

    /// Returns the reply to an earlier call with the same idempotency key, or a rejection if that call had another
    /// body.
    pub fn earlier_reply(&self, call: &Idempotency) -> Option<Reply> {
        let first = self.by_scope.get(&call.scope)?;
        sometimes!("a repeated call gets its first answer", first.has_same_body(call));
        Some(if first.has_same_body(call) {
            first.reply.clone()
        } else {
            Err(Rejection::IdempotencyKeyReused)
        })
    }

    /// The rule for a new key before [`crate::machine::versions::V4`].
    pub(crate) fn check_count(&self) -> Result<(), Rejection> {
        if self.len() < KEYS_MAX { Ok(()) } else { Err(Rejection::too_many("idempotency keys", KEYS_MAX)) }
    }

    /// Evicts keys until the table is within its limits, each time the oldest key of the caller with the most keys.
    /// `usage` is that of State before the changes in the sink.
    pub(crate) fn make_room(
        &mut self,
        caller: &str,
        at: Timestamp,
        (usage, budget): (Usage, Option<Budget>),
        sink: &mut RowSink,
    ) -> Result<(), Rejection> {
        let bytes_max = budget.map_or(u64::MAX, |budget| budget.bytes / BUDGET_SHARE);
        for removed in 0..EXPIRED_PER_ENTRY_MAX {
            let used_bytes = (usage + sink.usage()).of(StatePart::IdempotencyKeys);
            if self.len() < KEYS_MAX && used_bytes < bytes_max {
                break;
            }
            let busiest_callers_keys = self.by_caller.values().max_by_key(|keys| keys.len());
            let Some((first_call_at, scope)) = busiest_callers_keys.and_then(OrdSet::get_min).cloned() else {
                break;
            };
            // The caller may still repeat its recent calls, so their keys stay. Refuse it only if no key was evicted.
            let is_own_recent_key = *scope.caller == *caller && at.since(first_call_at) <= KEPT_MIN;
            if is_own_recent_key {
                return if removed == 0 { Err(Rejection::KeysTooFast) } else { Ok(()) };
            }
            self.forget(first_call_at, scope, sink);
        }
        Ok(())
    }

    /// Remembers the reply of an accepted call, unless the client should retry.
    pub(crate) fn remember(&mut self, call: Idempotency, at: Timestamp, reply: &Reply, sink: &mut RowSink) {
        if mutant!("refusal-not-remembered") && reply.is_err() {
            return;
        }
        let is_retryable = matches!(
            reply,
            Err(Rejection::TooMany { .. }
                | Rejection::StateFull(_)
                | Rejection::Bug { .. }
                | Rejection::BuiltFromOtherSpecs { .. }
                | Rejection::SecretsChanged
                | Rejection::WebhookTooFast { .. }
                | Rejection::TriggerPaused { .. })
        );
        if is_retryable {
            return;
        }
        let scope = Arc::new(call.scope);
        let remembered = IdempotentReply { at, body_hash: call.body_hash, reply: reply.clone() };
        remembered.write(&scope, sink);
        let before = self.insert(scope, remembered);
        assert!(before.is_none(), "an admitted call has no reply yet");
    }

    fn insert(
        &mut self,
        scope: Arc<IdempotencyScope>,
        remembered: IdempotentReply,
    ) -> Option<IdempotentReply> {
        let by_time = (remembered.at, scope.clone());
        self.by_caller.entry(scope.caller.clone()).or_default().insert(by_time.clone());
        self.by_time.insert(by_time);
        self.by_scope.insert(scope, remembered)
    }

    /// Removes a key with its reply from the table, from both indexes and from the rows.
    fn forget(&mut self, first_call_at: Timestamp, scope: Arc<IdempotencyScope>, sink: &mut RowSink) {
        let remembered = self.by_scope.remove(&scope).expect("the time index holds remembered keys");
        sink.replace(&key(&scope), Some(&remembered), None);
        let caller = scope.caller.clone();
        let index_entry = (first_call_at, scope);
        self.by_time.remove(&index_entry);
        let keys_of_caller = self.by_caller.get_mut(&caller).expect("each key is listed under its caller");
        keys_of_caller.remove(&index_entry);
        if keys_of_caller.is_empty() {
            self.by_caller.remove(&caller);
        }
    }

    /// Forgets keys that are `window` old or older, the oldest first. It runs once for each entry, so a key
    /// can outlive its window if no entry follows.
    pub(crate) fn expire(&mut self, at: Timestamp, window: Duration, sink: &mut RowSink) {
        for _ in 0..EXPIRED_PER_ENTRY_MAX {
            let Some((first_call_at, scope)) = self.by_time.get_min().cloned() else { return };
            if at.since(first_call_at) < window {
                return;
            }
            self.forget(first_call_at, scope, sink);
        }
    }

    pub(crate) fn load_row(&mut self, key: &[u8], value: &[u8]) -> Result<(), LoadError> {
        let scope: IdempotencyScope =
            postcard::from_bytes(KeyReader::new(key).rest()).map_err(|_| LoadError::unknown_key(key))?;
        self.insert(Arc::new(scope), rows::decode(key, value)?);
        Ok(())
    }

    /// Writes every row of the keys as if it were new.
    pub(crate) fn dump(&self, sink: &mut RowSink) {
        for (scope, remembered) in &self.by_scope {
            sink.replace(&key(scope), None, Some(remembered));
        }
    }

    /// Whether the index by time holds exactly the remembered keys, and the index by caller has as many entries.
    pub(crate) fn index_matches(&self) -> bool {
        self.by_time.len() == self.by_scope.len()
            && self.by_caller.values().map(OrdSet::len).sum::<usize>() == self.len()
            && self.by_time.iter().all(|(at, scope)| self.by_scope.get(scope).is_some_and(|r| r.at == *at))
    }
}

fn key(scope: &IdempotencyScope) -> Key {
    Key::new(Table::Idempotency).fixed(&postcard::to_stdvec(scope).expect("a scope is serialisable"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::reply::CommandOutput;

    fn call(key: usize) -> Idempotency {
        let [caller, method, path] = ["ann", "POST", "/api/v1/requests"].map(Arc::from);
        Idempotency {
            scope: IdempotencyScope { caller, method, path, key: key.to_string().into() },
            body_hash: 1,
        }
    }

    #[test]
    fn a_full_table_refuses_new_keys_until_the_oldest_expire() {
        let mut keys = IdempotencyKeys::default();
        let mut sink = RowSink::new(1);
        let window = Duration::from_secs(10);
        for key in 0..KEYS_MAX {
            assert_eq!(keys.check_count(), Ok(()));
            keys.remember(call(key), Timestamp(key as u64), &Ok(CommandOutput::Done), &mut sink);
        }
        let full = Rejection::TooMany { what: "idempotency keys".to_owned(), count_max: 100_000 };
        assert_eq!(keys.check_count(), Err(full));
        // A remembered key still gets its response.
        assert_eq!(keys.earlier_reply(&call(0)), Some(Ok(CommandOutput::Done)));

        let last = Timestamp(KEYS_MAX as u64 - 1).after(window);
        keys.expire(Timestamp(9).after(window), window, &mut sink);
        assert_eq!(keys.len(), KEYS_MAX - 10, "those that are as old as the window");
        assert_eq!((keys.earlier_reply(&call(9)), keys.check_count()), (None, Ok(())));
        assert_eq!(keys.earlier_reply(&call(10)), Some(Ok(CommandOutput::Done)));
        keys.expire(last, window, &mut sink);
        assert_eq!(keys.len(), KEYS_MAX - 10 - EXPIRED_PER_ENTRY_MAX, "no more than the bound in one entry");
        assert!(keys.index_matches());
    }

    #[test]
    fn a_full_table_drops_the_oldest_key_of_the_caller_with_the_most() {
        let mut keys = IdempotencyKeys::default();
        let mut sink = RowSink::new(1);
        let mut of_bob = call(0);
        of_bob.scope.caller = "bob".into();
        keys.remember(of_bob.clone(), Timestamp(0), &Ok(CommandOutput::Done), &mut sink);
        for key in 1..KEYS_MAX {
            keys.remember(call(key), Timestamp(key as u64), &Ok(CommandOutput::Done), &mut sink);
        }
        let soon = Timestamp(0).after(KEPT_MIN);
        let unbounded = (Usage::default(), None);
        assert_eq!(keys.make_room("ann", soon, unbounded, &mut sink), Err(Rejection::KeysTooFast));
        assert_eq!(keys.len(), KEYS_MAX);

        let mut later = keys.clone();
        assert_eq!(later.make_room("ann", soon.after(KEPT_MIN), unbounded, &mut sink), Ok(()));
        assert_eq!(keys.make_room("bob", soon, unbounded, &mut sink), Ok(()));
        assert_eq!(keys, later);
        let are_kept = [of_bob, call(1), call(2)].map(|call| keys.earlier_reply(&call).is_some());
        assert_eq!(are_kept, [true, false, true]);
        assert!(keys.index_matches());
    }

    #[test]
    fn replies_that_ask_for_a_retry_are_not_remembered() {
        let mut keys = IdempotencyKeys::default();
        let mut sink = RowSink::new(1);
        let too_many = Rejection::TooMany { what: "variables".to_owned(), count_max: 1 };
        let bug = Rejection::Bug { message: String::new() };
        for (key, rejection) in [too_many, bug].into_iter().enumerate() {
            keys.remember(call(key), Timestamp(1), &Err(rejection), &mut sink);
            assert_eq!(keys.earlier_reply(&call(key)), None);
        }
        assert!(keys.is_empty());
    }
}
