//! Checks whether a history is linearizable, key by key, with the search of Wing and Gong and the memory of
//! Lowe.
//!
//! It uses no index and no clock of the system, only the times of calls and responses. See Lowe, "Testing for
//! linearizability" (2017). Three rules speed it up, and still find every order. An operation that does not
//! change the register comes as early as possible. An operation that may never have happened comes only if it
//! changes something. Of several equal writes, the first comes first.

use std::collections::{BTreeMap, HashSet};

use bytes::Bytes;

use super::{Call, Operation, Outcome};

/// The most steps of the search for one key. After that the check fails.
const STEPS_MAX: u64 = 3_000_000;

/// The operation that wrote the value of the register; `None` if the key does not exist.
type Register = Option<usize>;

/// Checks all keys of a history. The error names a key whose responses no register can explain, or whose search
/// took too long.
pub fn check(history: &[Operation]) -> Result<(), String> {
    let mut by_key: BTreeMap<&str, Vec<&Operation>> = BTreeMap::new();
    for operation in history {
        by_key.entry(&operation.key).or_default().push(operation);
    }
    by_key.into_iter().try_for_each(|(key, operations)| {
        let checked = Search::new(operations).and_then(|search| search.run());
        checked.map_err(|reason| format!("key {key}: {reason}"))
    })
}

/// Whether an operation needs a place in the order. Stale reads and operations that did not happen need none.
fn needs_place_in_order(operation: &Operation) -> bool {
    match (&operation.call, &operation.outcome) {
        (Call::GetStale { .. } | Call::List, _)
        | (_, Outcome::NotDone | Outcome::KeyReused)
        | (Call::Get, Outcome::Unknown) => false,
        (Call::Get | Call::Put { .. } | Call::Delete, _) => true,
    }
}

struct Search<'a> {
    operations: Vec<&'a Operation>,
    /// The revision of each write, if any response showed it.
    revisions: Vec<Option<u64>>,
    /// The value in the register after a write whose revision no response showed.
    unseen: Register,
    /// The operation that wrote each value.
    writers: BTreeMap<&'a Bytes, usize>,
}

impl<'a> Search<'a> {
    /// Prepares the search over the operations of one key: sorts those that need a place in the order, and finds the
    /// writer of each value and the revision of each write. Fails if a read value has no writer, or a write has two
    /// revisions.
    fn new(all: Vec<&'a Operation>) -> Result<Self, String> {
        let mut operations: Vec<_> =
            all.iter().copied().filter(|operation| needs_place_in_order(operation)).collect();
        operations.sort_by_key(|operation| (operation.invoked_us, operation.returned_us, operation.client));

        let mut writers = BTreeMap::new();
        for (number, operation) in operations.iter().enumerate() {
            if let Call::Put { value, .. } = &operation.call {
                writers.insert(value, number);
            }
        }

        let mut revisions = vec![None; operations.len()];
        // Stale reads show revisions too, and clients use them as conditions.
        for operation in all {
            let (value, revision) = match (&operation.call, &operation.outcome) {
                (Call::Put { value, .. }, Outcome::Put { revision, .. }) => (value, *revision),
                (_, Outcome::Found { value, revision }) => (value, *revision),
                _ => continue,
            };
            let writer =
                *writers.get(value).ok_or_else(|| format!("nobody wrote what was read: {operation:?}"))?;
            let earlier = revisions[writer].replace(revision);
            if earlier.is_some_and(|other| other != revision) {
                return Err(format!("one write has two revisions: {operation:?}"));
            }
        }

        // Writes that no response has shown cannot be told apart, so the first one stands for all.
        let is_unseen =
            |number: &usize| operations[*number].outcome == Outcome::Unknown && revisions[*number].is_none();
        let unseen = (0..operations.len()).find(is_unseen);
        Ok(Self { operations, revisions, unseen, writers })
    }

    /// Looks for an order, depth first. Skips positions that it has tried before.
    fn run(&self) -> Result<(), String> {
        let count = self.operations.len();
        let mut done = Done::new(count);
        let mut register: Register = None;
        let mut tried: HashSet<(Vec<u64>, Register)> = HashSet::new();
        let mut path: Vec<(Step, Register)> = Vec::new();
        let mut first_candidate = 0;
        let mut steps = 0_u64;
        let mut deepest = 0;
        loop {
            if done.contains_all_returned(&self.operations) {
                return Ok(());
            }
            steps += 1;
            if steps > STEPS_MAX {
                return Err(format!(
                    "undecided after {STEPS_MAX} steps, {deepest} of {count} operations in order"
                ));
            }
            match self.next(&done, register, first_candidate) {
                Some(step) => {
                    done.insert(step.number);
                    let is_new_position = tried.insert((done.bits.clone(), step.after));
                    if is_new_position {
                        path.push((step, register));
                        deepest = deepest.max(path.len());
                        register = step.after;
                        first_candidate = 0;
                    } else {
                        done.remove(step.number);
                        first_candidate = self.next_alternative(step);
                    }
                }
                None => {
                    // No operation fits here, so undo the last step and try its alternatives.
                    let Some((step, register_before)) = path.pop() else {
                        return Err(self.describe_failure(deepest));
                    };
                    done.remove(step.number);
                    register = register_before;
                    first_candidate = self.next_alternative(step);
                }
            }
        }
    }

    /// The place from which to look for another order after this one.
    fn next_alternative(&self, step: Step) -> usize {
        if step.is_only_way { self.operations.len() } else { step.number + 1 }
    }

    /// Chooses the next operation for the linear order, among the candidates numbered `from` or higher. On the first
    /// attempt (`from` is 0), it prefers an operation that leaves the register unchanged. Placing that one early rules
    /// out no order, so the search needs no alternative to it.
    fn next(&self, done: &Done, register: Register, from: usize) -> Option<Step> {
        let leaves_register_unchanged = |(_, after): &(usize, Register)| *after == register;
        if from == 0
            && let Some((number, after)) = self.candidates(done, register).find(leaves_register_unchanged)
        {
            return Some(Step { number, after, is_only_way: true });
        }
        let (number, after) = self.candidates(done, register).find(|(number, _)| *number >= from)?;
        Some(Step { number, after, is_only_way: false })
    }

    /// Returns the operations that may come next, each with the register after it. No other open operation ended
    /// before they began, and the register can give their response.
    fn candidates(&self, done: &Done, register: Register) -> impl Iterator<Item = (usize, Register)> {
        let undone = (done.first..self.operations.len()).filter(|number| !done.contains(*number));
        let mut earliest_return_us = u64::MAX;
        let timely = undone.take_while(move |number| {
            let operation = self.operations[*number];
            let is_timely = operation.invoked_us <= earliest_return_us;
            earliest_return_us = earliest_return_us.min(operation.returned_us);
            is_timely
        });

        // Two rules prune operations with an unknown outcome: of several equal writes only the first is tried, and
        // one that would change nothing is left out.
        let mut has_seen_unknown_put = false;
        let mut has_seen_unknown_delete = false;
        timely.filter_map(move |number| {
            let operation = self.operations[number];
            let is_unknown = operation.outcome == Outcome::Unknown;
            let follows_equal_write = match operation.call {
                Call::Put { if_revision: None, .. } if is_unknown && self.revisions[number].is_none() => {
                    std::mem::replace(&mut has_seen_unknown_put, true)
                }
                Call::Delete if is_unknown => std::mem::replace(&mut has_seen_unknown_delete, true),
                _ => false,
            };
            let after = self.step(number, register)?;
            let is_needless = is_unknown && after == register;
            if follows_equal_write || is_needless { None } else { Some((number, after)) }
        })
    }

    /// The register after the operation; `None` if the register cannot give its response.
    fn step(&self, number: usize, register: Register) -> Option<Register> {
        let operation = self.operations[number];
        let has_revision =
            |wanted: u64| register.is_some_and(|writer| self.revisions[writer] == Some(wanted));
        let written: Register = Some(number);
        let absent: Register = None;
        match (&operation.call, &operation.outcome) {
            (Call::Put { if_revision, .. }, outcome) => {
                let applies = if_revision.is_none_or(has_revision);
                match outcome {
                    Outcome::Put { created, .. } => {
                        (applies && *created == register.is_none()).then_some(written)
                    }
                    Outcome::Mismatch => (!applies).then_some(register),
                    Outcome::Unknown if !applies => Some(register),
                    Outcome::Unknown if self.revisions[number].is_none() => Some(self.unseen),
                    Outcome::Unknown => Some(written),
                    _ => None,
                }
            }
            (Call::Delete, Outcome::Deleted) => register.is_some().then_some(absent),
            (Call::Delete, Outcome::Absent) => register.is_none().then_some(absent),
            (Call::Delete, Outcome::Unknown) => Some(absent),
            (Call::Get, Outcome::Absent) => register.is_none().then_some(absent),
            (Call::Get, Outcome::Found { value, .. }) => {
                let is_current = register.is_some() && self.writers.get(value).copied() == register;
                is_current.then_some(register)
            }
            _ => None,
        }
    }

    /// Describes a failed search, with the operations around the deepest position that it reached.
    fn describe_failure(&self, deepest: usize) -> String {
        let about = deepest.saturating_sub(8)..self.operations.len().min(deepest + 8);
        let lines: Vec<String> =
            self.operations[about].iter().map(|operation| format!("  {operation:?}")).collect();
        let count = self.operations.len();
        format!(
            "not linearizable; at most {deepest} of {count} operations fit, about here:\n{}",
            lines.join("\n")
        )
    }
}

/// The next operation in the order.
#[derive(Debug, Clone, Copy)]
struct Step {
    number: usize,
    /// The register after it.
    after: Register,
    /// Whether the search may skip all other operations here.
    is_only_way: bool,
}

/// The operations that are in the order so far.
struct Done {
    bits: Vec<u64>,
    /// All before this one are in the order.
    first: usize,
    count: usize,
}

impl Done {
    fn new(count: usize) -> Self {
        Self { bits: vec![0; count.div_ceil(64)], first: 0, count }
    }

    fn contains(&self, number: usize) -> bool {
        self.bits[number / 64] & 1 << (number % 64) != 0
    }

    /// Marks an operation as done, and advances `first` to the first operation that is not done.
    fn insert(&mut self, number: usize) {
        self.bits[number / 64] |= 1 << (number % 64);
        while self.first < self.count && self.contains(self.first) {
            self.first += 1;
        }
    }

    fn remove(&mut self, number: usize) {
        self.bits[number / 64] &= !(1 << (number % 64));
        self.first = self.first.min(number);
    }

    /// Whether all operations with a response are in the order. The others may never have happened.
    fn contains_all_returned(&self, operations: &[&Operation]) -> bool {
        (self.first..self.count)
            .all(|number| self.contains(number) || operations[number].outcome == Outcome::Unknown)
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::SmallRng};

    use super::*;

    fn put(at: (u64, u64), value: &'static str, outcome: Outcome) -> Operation {
        operation(at, Call::Put { value: Bytes::from_static(value.as_bytes()), if_revision: None }, outcome)
    }

    fn get(at: (u64, u64), found: Option<(&'static str, u64)>) -> Operation {
        let outcome = found.map_or(Outcome::Absent, |(value, revision)| Outcome::Found {
            value: Bytes::from_static(value.as_bytes()),
            revision,
        });
        operation(at, Call::Get, outcome)
    }

    fn operation((invoked_us, returned_us): (u64, u64), call: Call, outcome: Outcome) -> Operation {
        let returned_us = if outcome == Outcome::Unknown { u64::MAX } else { returned_us };
        Operation { client: 1, key: "k".into(), call, invoked_us, returned_us, outcome, index: 0 }
    }

    fn done(revision: u64, created: bool) -> Outcome {
        Outcome::Put { revision, created }
    }

    #[test]
    fn what_one_register_could_have_answered_is_accepted() {
        let histories = [
            vec![put((0, 10), "a", done(1, true)), get((20, 30), Some(("a", 1)))],
            // Concurrent with the write, so both responses are possible.
            vec![put((0, 10), "a", done(1, true)), get((5, 6), None), get((7, 8), Some(("a", 1)))],
            // The outcome is unknown, and the write took effect late.
            vec![put((0, 1), "a", Outcome::Unknown), get((5, 6), None), get((7, 8), Some(("a", 1)))],
            // The outcome is unknown, and the write never happened.
            vec![put((0, 1), "a", Outcome::Unknown), get((5, 6), None)],
        ];
        for history in histories {
            assert_eq!(check(&history), Ok(()));
        }
    }

    #[test]
    fn what_no_register_could_have_answered_is_refused() {
        let histories = [
            // A lost write.
            vec![put((0, 10), "a", done(1, true)), get((20, 30), None)],
            // A stale read.
            vec![
                put((0, 10), "a", done(1, true)),
                put((20, 30), "b", done(2, false)),
                get((40, 50), Some(("a", 1))),
            ],
            // A value that was there and is gone.
            vec![put((0, 1), "a", Outcome::Unknown), get((5, 6), Some(("a", 1))), get((7, 8), None)],
            // Created twice.
            vec![put((0, 10), "a", done(1, true)), put((20, 30), "b", done(2, true))],
            // A value that no operation wrote.
            vec![get((0, 1), Some(("z", 1)))],
        ];
        for history in histories {
            assert!(check(&history).is_err(), "{history:?}");
        }
    }

    #[test]
    fn writes_that_nobody_saw_do_not_hide_what_is_wrong() {
        let lost = |number: u64| put((number, number), "x", Outcome::Unknown);
        let mut history: Vec<Operation> = (0..60)
            .map(|number| Operation {
                call: Call::Put { value: format!("u{number}").into(), if_revision: None },
                ..lost(number)
            })
            .collect();
        history.extend((60..90).map(|number| Operation { call: Call::Delete, ..lost(number) }));
        history.extend([put((100, 110), "a", done(1, true)), get((120, 130), Some(("a", 1)))]);
        assert_eq!(check(&history), Ok(()));
        // The value was read before it was written.
        history.push(get((91, 92), Some(("a", 1))));
        let found = check(&history).expect_err("nothing explains it");
        assert!(found.contains("not linearizable"), "{found}");
    }

    /// Whether a register explains some order of all operations with a response, and of some others. Tries all
    /// orders.
    fn is_explained(search: &Search<'_>, left: &[usize], register: Register) -> bool {
        let is_over = left.iter().all(|number| search.operations[*number].outcome == Outcome::Unknown);
        is_over
            || left.iter().any(|number| {
                let asked = search.operations[*number].invoked_us;
                let is_timely = left.iter().all(|other| search.operations[*other].returned_us >= asked);
                let rest: Vec<usize> = left.iter().copied().filter(|other| other != number).collect();
                is_timely
                    && search.step(*number, register).is_some_and(|after| is_explained(search, &rest, after))
            })
    }

    #[test]
    fn the_search_finds_an_order_exactly_if_there_is_one() {
        let mut rng = SmallRng::seed_from_u64(1);
        let mut verdicts = [0, 0];
        for _ in 0..20_000 {
            let history: Vec<Operation> = (0..rng.random_range(2..=7)).map(|n| any(&mut rng, n)).collect();
            let Ok(search) = Search::new(history.iter().collect()) else { continue };
            let all: Vec<usize> = (0..search.operations.len()).collect();
            let expected = is_explained(&search, &all, None);
            assert_eq!(search.run().is_ok(), expected, "{history:?}");
            verdicts[usize::from(expected)] += 1;
        }
        assert!(verdicts.iter().all(|count| *count > 1_000), "{verdicts:?}");
    }

    /// A random operation, legal or not. Revisions identify values.
    fn any(rng: &mut SmallRng, number: u64) -> Operation {
        let invoked = rng.random_range(0..30);
        let at = (invoked, invoked + rng.random_range(1..20));
        let value = |number: u64| Bytes::from(format!("v{number}"));
        let if_revision = rng.random_bool(0.3).then(|| rng.random_range(0..4));
        let put = Call::Put { value: value(number), if_revision };
        let (call, outcome) = match rng.random_range(0..8) {
            0 | 1 => (put, Outcome::Put { revision: number, created: rng.random_bool(0.5) }),
            2 => (put, Outcome::Unknown),
            3 => (Call::Delete, Outcome::Unknown),
            4 => (Call::Delete, if rng.random_bool(0.5) { Outcome::Deleted } else { Outcome::Absent }),
            5 => (
                Call::Put { value: value(number), if_revision: Some(rng.random_range(0..4)) },
                Outcome::Mismatch,
            ),
            6 => (Call::Get, Outcome::Absent),
            _ => {
                let seen = rng.random_range(0..4);
                (Call::Get, Outcome::Found { value: value(seen), revision: seen })
            }
        };
        operation(at, call, outcome)
    }
}
