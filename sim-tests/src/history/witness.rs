//! Compares every response with the state at its index. This takes linear time, so every run does it.

use std::collections::BTreeMap;

use capstan_model::{ids::VariableName, machine::state::State, variables::Variable};

use super::{
    Call, Listed, Operation, Outcome,
    registers::{Execution, Registers},
};
use crate::oracle::Oracle;

/// Compares a history with the states of the log, with the executed writes, and with the state at the end.
pub(crate) fn check(history: &[Operation], oracle: &Oracle, end: &State) {
    for operation in history {
        if let Err(found) = check_state_at_index(operation, oracle) {
            oracle.violated("an answer shows the state at its index", found);
        }
        if let Err(found) = oracle.with_registers(|registers| check_executions(operation, registers, end)) {
            oracle.violated("a write is executed as its client was told, and once", found);
        }
    }
    if let Err(found) = oracle.with_registers(|registers| check_real_time_order(history, registers)) {
        oracle.violated("what was asked after an answer is at no earlier index", found);
    }
    for found in lost_writes(history, end) {
        oracle.violated("acknowledged writes are there at the end", found);
    }
}

fn check_state_at_index(operation: &Operation, oracle: &Oracle) -> Result<(), String> {
    match oracle.state_at(operation.index) {
        Some(state) => check_against_state(operation, &state),
        // A call without a response has no index.
        None if operation.index == 0 => Ok(()),
        None => Err(format!("nothing is committed at its index: {operation:?}")),
    }
}

/// Checks a put against the log. A successful one is there by the index of its response, a failed one is not, and
/// none is there twice.
fn check_executions(operation: &Operation, registers: &Registers, end: &State) -> Result<(), String> {
    let Call::Put { value, .. } = &operation.call else { return Ok(()) };
    let executions = registers.executions(value);
    let done: Vec<&Execution> = executions.iter().filter(|execution| execution.done.is_some()).collect();
    // A forgotten key no longer protects from repeats.
    let window = end.settings.idempotency_window();
    let is_repeated = done.windows(2).any(|pair| pair[1].at.since(pair[0].at) < window);
    let matches_outcome = match &operation.outcome {
        Outcome::Put { revision, created } => done.iter().any(|execution| {
            execution.done == Some((*revision, *created)) && execution.index <= operation.index
        }),
        Outcome::Mismatch => done.is_empty() && !executions.is_empty(),
        Outcome::NotDone | Outcome::KeyReused => done.is_empty(),
        _ => true,
    };
    if matches_outcome && !is_repeated { Ok(()) } else { Err(format!("{executions:?}: {operation:?}")) }
}

fn variable<'a>(state: &'a State, key: &str) -> Option<&'a Variable> {
    let name: VariableName = key.parse().expect("keys are legal names");
    state.variables.get(&name)
}

/// Checks that the response to an operation agrees with the state at its log index.
fn check_against_state(operation: &Operation, state: &State) -> Result<(), String> {
    let found = variable(state, &operation.key);
    let holds = match (&operation.call, &operation.outcome) {
        (Call::Get | Call::GetStale { .. }, Outcome::Absent) => found.is_none(),
        (Call::Get | Call::GetStale { .. }, Outcome::Found { value, revision }) => {
            found.is_some_and(|found| found.value == *value && found.revision == *revision)
        }
        (Call::List, Outcome::Listed(list)) => {
            let stored = state.variables.iter().map(|(name, variable)| Listed {
                key: name.as_str().to_owned(),
                revision: variable.revision,
                size: variable.value.len() as u64,
            });
            if stored.eq(list.iter().cloned()) {
                return Ok(());
            }
            let variables = &state.variables;
            return Err(format!("index {} has {variables:?}: {operation:?}", state.index()));
        }
        // The same batch may have later writes.
        (Call::Put { value, .. }, Outcome::Put { revision, .. }) => {
            state.variables.revision() >= *revision
                && found.is_none_or(|found| found.revision != *revision || found.value == *value)
        }
        _ => true,
    };
    if holds { Ok(()) } else { Err(format!("index {} has {found:?}: {operation:?}", state.index())) }
}

/// Checks that each call sees at least the log index of every response that came before it began, and that a write
/// gets a later index. A stale read needs only the index that it asked for.
fn check_real_time_order(history: &[Operation], registers: &Registers) -> Result<(), String> {
    let is_answered = |operation: &&Operation| {
        operation.index > 0
            && !matches!(operation.outcome, Outcome::NotDone | Outcome::KeyReused | Outcome::Unknown)
    };
    let mut by_return: Vec<&Operation> = history.iter().filter(is_answered).collect();
    by_return.sort_by_key(|operation| operation.returned_us);
    let mut by_invocation = by_return.clone();
    by_invocation.sort_by_key(|operation| operation.invoked_us);

    let mut by_return = by_return.into_iter().peekable();
    let mut newest_returned_index = 0;
    for operation in by_invocation {
        while let Some(returned) = by_return.next_if(|returned| returned.returned_us < operation.invoked_us) {
            newest_returned_index = newest_returned_index.max(returned.index);
        }
        let least = match operation.call {
            Call::GetStale { at_least } => at_least,
            Call::Get | Call::List | Call::Put { .. } | Call::Delete => newest_returned_index,
        };
        // The index in the response to a write is that of the visible state, which may be later than the write.
        let executed_index = match &operation.call {
            Call::Put { value, .. } => registers.executions(value).first().map(|first| first.index),
            _ => None,
        };
        if operation.index < least
            || executed_index.is_some_and(|executed_index| executed_index <= newest_returned_index)
        {
            return Err(format!("index {least} had been answered before: {operation:?}"));
        }
    }
    Ok(())
}

/// Acknowledged writes that are gone, though no later write or deletion can have replaced them.
fn lost_writes(history: &[Operation], end: &State) -> Vec<String> {
    let mut newest_puts: BTreeMap<&str, (u64, &Operation)> = BTreeMap::new();
    for operation in history {
        if let Outcome::Put { revision, .. } = operation.outcome {
            let known = newest_puts.entry(&operation.key).or_insert((revision, operation));
            let (known_revision, _) = *known;
            if revision > known_revision {
                *known = (revision, operation);
            }
        }
    }

    let mut lost = Vec::new();
    for (key, (revision, put)) in newest_puts {
        let is_kept = match variable(end, key) {
            Some(variable) => variable.revision >= revision,
            // The variable may be gone only if a deletion may have come after the put.
            None => history.iter().any(|other| {
                other.key == key
                    && other.call == Call::Delete
                    && other.returned_us > put.invoked_us
                    && matches!(other.outcome, Outcome::Deleted | Outcome::Unknown)
            }),
        };
        if !is_kept {
            lost.push(format!("the end has {:?}: {put:?}", variable(end, key)));
        }
    }
    lost
}

#[cfg(test)]
mod tests {
    use capstan_model::time::Timestamp;

    use super::*;

    fn told(outcome: Outcome) -> Operation {
        Operation {
            client: 1,
            key: "k".into(),
            call: Call::Put { value: "v".into(), if_revision: None },
            invoked_us: 10,
            returned_us: 20,
            outcome,
            index: 5,
        }
    }

    fn executed(executions: &[(u64, Option<(u64, bool)>)]) -> Registers {
        let executions =
            executions.iter().map(|(index, done)| Execution { index: *index, at: Timestamp(1), done: *done });
        Registers::with_executions("v".into(), executions.collect())
    }

    #[test]
    fn a_write_happens_as_it_was_told_and_once() {
        let put = Some((7, true));
        let put_later = Some((8, false));
        let holds = |outcome: Outcome, executions: &[(u64, Option<(u64, bool)>)]| {
            check_executions(&told(outcome), &executed(executions), &State::default()).is_ok()
        };
        let done = || Outcome::Put { revision: 7, created: true };
        assert!(holds(done(), &[(5, put)]));
        assert!(!holds(done(), &[]), "it was acknowledged");
        assert!(!holds(done(), &[(5, put_later)]), "under another revision");
        assert!(!holds(done(), &[(6, put)]), "later than told");
        assert!(!holds(done(), &[(4, put), (5, put_later)]), "twice");
        assert!(holds(Outcome::Unknown, &[(9, put)]) && holds(Outcome::Unknown, &[]));
        assert!(!holds(Outcome::Unknown, &[(4, put), (9, put_later)]), "twice, although nobody knew of once");
        for outcome in [Outcome::NotDone, Outcome::KeyReused, Outcome::Mismatch] {
            assert!(!holds(outcome.clone(), &[(5, put)]), "{outcome:?}");
        }
        assert!(holds(Outcome::Mismatch, &[(5, None)]) && holds(Outcome::NotDone, &[]));
    }

    #[test]
    fn a_write_is_executed_after_what_was_answered_before_it_was_asked_for() {
        let read = Operation {
            call: Call::Get,
            invoked_us: 1,
            returned_us: 5,
            outcome: Outcome::Absent,
            index: 4,
            ..told(Outcome::Unknown)
        };
        let write = told(Outcome::Put { revision: 7, created: true });
        let history = [read, write];
        assert!(check_real_time_order(&history, &executed(&[(5, Some((7, true)))])).is_ok());
        assert!(check_real_time_order(&history, &executed(&[(4, Some((7, true)))])).is_err());
    }
}
