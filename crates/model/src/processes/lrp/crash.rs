//! The waits before a crashed instance restarts. The numbers are Diego's, unless [`Restarts`] differ.

use std::{fmt::Display, time::Duration};

use serde::{Deserialize, Serialize};

use super::actual::{ActualRecord, InstancePhase};
use crate::time::Timestamp;

/// From this crash in a row on, the restart waits. Earlier ones lead to a restart at once.
pub const WAITS_FROM: u32 = 3;
pub const WAIT_MIN: Duration = Duration::from_secs(30);
pub const WAIT_MAX: Duration = Duration::from_secs(16 * 60);
/// From this crash in a row on, there is no restart.
pub const GIVES_UP_FROM: u32 = 200;
/// The count starts again after an instance has run for longer than this.
pub const FORGOTTEN_AFTER: Duration = Duration::from_secs(5 * 60);

/// With quick restarts, this crash in a row fails an update. The waits before it take 23 s.
const QUICK_FAILS_FROM: u32 = 8;

/// How the crash restarts of an LRP index differ from the default, which is that of Cloud Foundry's Diego.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restarts {
    /// The field `max_restarts`.
    pub count_max: Option<u32>,
    /// As with Docker, the waits are short and never end. Such a service often crashes until its database is ready.
    pub are_quick: bool,
    /// The index runs only once, and had exited with 0 when it lost its cell. Its next cell reports it as idle.
    pub has_run: bool,
}

impl Restarts {
    pub fn of(actual: &ActualRecord) -> Self {
        actual.bindings.as_ref().and_then(|bindings| bindings.restarts).unwrap_or_default()
    }

    /// Whether `max_restarts` forbids a restart after crash number `count`.
    pub fn are_used_up(self, count: u32) -> bool {
        self.count_max.is_some_and(|count_max| count > count_max)
    }

    /// Whether an update fails if its instance waits after crash number `count`.
    pub(super) fn should_fail_update(self, count: u32) -> bool {
        !self.are_quick || count >= QUICK_FAILS_FROM || self.are_used_up(count)
    }

    pub(super) fn phase_after(self, count: u32) -> InstancePhase {
        if self.are_used_up(count) { InstancePhase::Crashed } else { phase_after(count) }
    }

    /// The wait after crash number `count`; `None` if there is no restart. Quick restarts double their wait from 1 s to
    /// 8 s, and wait a minute from the 20th crash on. All others follow Diego's backoff.
    pub fn wait(self, count: u32) -> Option<Duration> {
        match count {
            _ if self.are_used_up(count) => None,
            WAITS_FROM..20 if self.are_quick => {
                let doublings = (count - WAITS_FROM).min(3);
                Some(Duration::from_secs(1 << doublings))
            }
            20.. if self.are_quick => Some(Duration::from_secs(60)),
            _ => wait(count),
        }
    }
}

/// Returns the number of consecutive crashes after another crash at the time `at`. The count restarts at 1 if the
/// instance has run for longer than `FORGOTTEN_AFTER`.
pub fn count_after(crashed: &ActualRecord, at: Timestamp) -> u32 {
    if mutant!("crash-forgotten-by-any-run") && crashed.is_running() {
        return 1;
    }
    let resets_count = crashed.is_running() && at.since(crashed.since) > FORGOTTEN_AFTER;
    if resets_count { 1 } else { crashed.crash_count.saturating_add(1) }
}

/// The reason of an instance that did not start because its node lacks a key of the secrets. Servers of 0.3.0
/// parse it, and need the id of the node.
pub fn reason_without_key(node: impl Display, cause: &str) -> String {
    format!("cannot be placed on node {node}: {cause}")
}

fn phase_after(count: u32) -> InstancePhase {
    if mutant!("backoff-off-by-one") && count == WAITS_FROM {
        return InstancePhase::unclaimed();
    }
    if count < WAITS_FROM { InstancePhase::unclaimed() } else { InstancePhase::Crashed }
}

/// The wait after crash number `count`; `None` if there is no restart.
pub fn wait(count: u32) -> Option<Duration> {
    if mutant!("backoff-not-doubled") && (WAITS_FROM..GIVES_UP_FROM).contains(&count) {
        return Some(WAIT_MIN);
    }
    match count {
        0..WAITS_FROM => Some(Duration::ZERO),
        WAITS_FROM..GIVES_UP_FROM => {
            // Five doublings reach `WAIT_MAX`. The limit keeps the shift from overflowing.
            let doublings = (count - WAITS_FROM).min(5);
            Some((WAIT_MIN * (1 << doublings)).min(WAIT_MAX))
        }
        GIVES_UP_FROM.. => None,
    }
}

/// Returns when a crashed index restarts. Returns `None` if it has not crashed, or has no restarts left.
pub fn restart_at(actual: &ActualRecord) -> Option<Timestamp> {
    if actual.phase != InstancePhase::Crashed {
        return None;
    }
    Restarts::of(actual).wait(actual.crash_count).map(|wait| actual.since.after(wait))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_third_crash_waits_and_each_wait_is_twice_as_long_up_to_16_minutes() {
        let cases = [
            (1, Some(0)),
            (2, Some(0)),
            (3, Some(30)),
            (4, Some(60)),
            (5, Some(120)),
            (6, Some(240)),
            (7, Some(480)),
            (8, Some(960)),
            (9, Some(960)),
            (199, Some(960)),
            (200, None),
            (u32::MAX, None),
        ];
        for (count, secs) in cases {
            assert_eq!(wait(count), secs.map(Duration::from_secs), "crash {count}");
            assert_eq!(phase_after(count) == InstancePhase::Crashed, count >= 3, "crash {count}");
        }
    }
}
