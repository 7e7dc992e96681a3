//! Planted bugs, which the simulator has to catch. Built for the simulator only.

use std::cell::Cell;

thread_local! {
    static PLANTED: Cell<Option<&'static str>> = const { Cell::new(None) };
}

/// Plants the bug of this name into every node on this thread; `None` removes it.
pub fn plant(name: Option<&'static str>) {
    PLANTED.set(name);
}

/// Whether the bug of this name is planted on this thread.
pub fn is_planted(name: &str) -> bool {
    PLANTED.get() == Some(name)
}

/// For a bug that no simulation can show: demands that a check holds, and that it fails with the bug.
///
/// # Panics
/// The check fails without the bug, or holds with it.
#[track_caller]
pub fn assert_caught(name: &'static str, holds: impl Fn() -> bool) {
    assert!(holds(), "the check fails without a planted bug");
    plant(Some(name));
    let is_missed = holds();
    plant(None);
    assert!(!is_missed, "the check misses the planted bug {name}");
}
