//! Counts the cases that invariants judge and excuse. One that judges nothing proves nothing.
//!
//! An invariant calls [`judged`] or [`excused`] for each case. Its caller [takes](take) the counts afterwards.

use std::{cell::Cell, ops::AddAssign};

use serde::Serialize;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct Verdicts {
    pub judged: u64,
    pub excused: u64,
}

thread_local! {
    static PENDING: Cell<Verdicts> = const { Cell::new(Verdicts { judged: 0, excused: 0 }) };
}

/// Counts a case to which the rule applies.
pub fn judged() {
    excused(false);
}

/// Counts a case that a fault may exempt from the rule, and returns `is_excused`.
pub fn excused(is_excused: bool) -> bool {
    let mut pending = PENDING.get();
    pending += Verdicts::one(is_excused);
    PENDING.set(pending);
    is_excused
}

/// The counts of this thread since the last call, if there are any.
pub fn take() -> Option<Verdicts> {
    Some(PENDING.take()).filter(|pending| *pending != Verdicts::default())
}

impl Verdicts {
    pub fn one(is_excused: bool) -> Self {
        Self { judged: (!is_excused).into(), excused: is_excused.into() }
    }
}

impl AddAssign for Verdicts {
    fn add_assign(&mut self, other: Self) {
        self.judged += other.judged;
        self.excused += other.excused;
    }
}
