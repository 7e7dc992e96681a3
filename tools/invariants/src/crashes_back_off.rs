//! An instance that crashed restarts at once twice, then after 30 s, and then after twice as long each time,
//! up to 16 minutes of log time. With `like_docker` the waits are seconds, and `max_restarts` ends them.

use std::time::Duration;

use capstan_model::{
    machine::{command::Command, event::Event},
    processes::lrp::{
        actual::{ActualRecord, InstancePhase, Presence},
        command::LrpCommand,
        crash::Restarts,
        event::LrpEvent,
    },
    time::Timestamp,
};

use crate::{Committed, Invariant, verdicts::judged};

/// Crashes in a row after which the instance restarts at once.
const AT_ONCE: u32 = 2;
/// The wait after the first crash that is not followed by a restart at once.
const FIRST_WAIT_SECS: u64 = 30;
const LONGEST_WAIT_SECS: u64 = 960;
/// From this crash on there are no more restarts.
const GIVEN_UP_FROM: u32 = 200;
/// An instance that ran for longer starts counting its crashes again.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(300);

#[derive(Default)]
pub(crate) struct CrashesBackOff;

impl Invariant for CrashesBackOff {
    fn name(&self) -> &'static str {
        "a crashed instance restarts at once twice, and then after growing waits"
    }

    /// Checks each change of an instance record: a crashed instance restarts only after its backoff, and the crash
    /// count changes only with a reported crash or a restart in place.
    fn observe(&mut self, committed: &Committed) -> Result<(), String> {
        let now = committed.after.log_time();
        for event in &committed.events {
            let Event::Lrp(LrpEvent::ActualChanged { before, after, .. }) = event else { continue };
            // A new version starts with a crash count of zero, so these rules do not apply to an update.
            if before.version != after.version {
                continue;
            }
            let is_legal = match (&before.phase, &after.phase) {
                (InstancePhase::Crashed, _) => {
                    is_restart_due(now, before) && after.crash_count == before.crash_count
                }
                (old_phase, new_phase)
                    if old_phase == new_phase && was_restarted_in_place(committed, after) =>
                {
                    true
                }
                _ if has_crashed(committed, before) => is_crash_recorded_correctly(now, before, after),
                // The entry reports no crash of this instance.
                (_, InstancePhase::Crashed) => false,
                _ => after.crash_count == before.crash_count,
            };
            if !is_legal {
                return Err(format!("at {}, {now:?}: {event:?}", committed.index));
            }
        }
        Ok(())
    }
}

/// Whether this log entry reports a crash of the instance in the record `before`. It does not count if the same entry
/// makes that instance an evacuating copy.
fn has_crashed(committed: &Committed, before: &ActualRecord) -> bool {
    let is_reported = committed.commands.iter().any(|(command, reply)| match command {
        Command::Lrp(LrpCommand::Crashed { instance, .. }) => {
            before.instance() == Some(*instance) && reply.is_ok()
        }
        _ => false,
    });
    let is_evacuated = committed.events.iter().any(|event| match event {
        Event::Lrp(LrpEvent::ActualCreated { presence: Presence::Evacuating, actual, .. }) => {
            actual.instance() == before.instance()
        }
        _ => false,
    });
    is_reported && !is_evacuated
}

/// Whether the cell reports in this entry that it has restarted the instance itself, with the crash count of the record
/// `after`. The restart policy must allow that restart.
fn was_restarted_in_place(committed: &Committed, after: &ActualRecord) -> bool {
    may_restart(after)
        && committed.commands.iter().any(|(command, _)| match command {
            Command::Lrp(LrpCommand::Healed { instance, crash_count, .. }) => {
                after.instance() == Some(*instance) && *crash_count == after.crash_count
            }
            _ => false,
        })
}

/// Whether a crashed instance may restart, and has waited for long enough.
fn is_restart_due(now: Timestamp, crashed: &ActualRecord) -> bool {
    judged();
    let count = crashed.crash_count;
    let backoff =
        if Restarts::of(crashed).are_quick { Some(quick_backoff(count)) } else { default_backoff(count) };
    let Some(backoff) = backoff else { return false };
    may_restart(crashed) && now >= crashed.since.after(backoff)
}

/// Whether `max_restarts` allows a restart after this many crashes.
fn may_restart(crashed: &ActualRecord) -> bool {
    Restarts::of(crashed).count_max.is_none_or(|count_max| crashed.crash_count <= count_max)
}

/// Whether the record `after` a crash has the right crash count and time. It must also be in the phase `Crashed` if and
/// only if the instance may not restart at once.
fn is_crash_recorded_correctly(now: Timestamp, before: &ActualRecord, after: &ActualRecord) -> bool {
    if before.instance() == after.instance() {
        // The same entry first reports it as healthy and then as crashed.
        return after.crash_count == before.crash_count;
    }
    judged();
    let has_run_long = before.is_running() && now.since(before.since) > FORGOTTEN_AFTER;
    let count = if has_run_long { 1 } else { before.crash_count + 1 };
    let is_waiting = matches!(after.phase, InstancePhase::Crashed);
    let must_wait = count > AT_ONCE || !may_restart(after);
    after.crash_count == count && is_waiting == must_wait && after.since == now
}

/// The wait after `count` crashes in a row. `None` if the instance does not restart any more.
fn default_backoff(count: u32) -> Option<Duration> {
    if count >= GIVEN_UP_FROM {
        return None;
    }
    let doublings = count.saturating_sub(AT_ONCE + 1);
    let secs = (0..doublings).fold(FIRST_WAIT_SECS, |secs, _| (secs * 2).min(LONGEST_WAIT_SECS));
    Some(Duration::from_secs(secs))
}

/// The wait after `count` crashes in a row with `like_docker`. It doubles from 1 s after the third crash up to 8 s,
/// and is a minute from the 20th crash on.
fn quick_backoff(count: u32) -> Duration {
    let secs = match count {
        3 => 1,
        4 => 2,
        5 => 4,
        6..20 => 8,
        _ => 60,
    };
    Duration::from_secs(secs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_double_up_to_16_minutes() {
        let secs = |count| default_backoff(count).map(|wait| wait.as_secs());
        let expected = [Some(30), Some(60), Some(120), Some(240), Some(480), Some(960), Some(960)];
        assert_eq!([3, 4, 5, 6, 7, 8, 100].map(secs), expected);
        assert_eq!(secs(GIVEN_UP_FROM), None);
    }
}
