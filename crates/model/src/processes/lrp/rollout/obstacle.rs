//! Finds the index that holds up an update, and describes the reason.

use capstan_types::cluster::UpdateFailure;

use super::active::ActiveRollout;
use crate::{
    machine::versions,
    processes::lrp::actual::{ActualKey, ActualRecord, InstancePhase, Presence},
};

/// The longest part of an instance's own reason, in characters.
pub(super) const REASON_CHARS_MAX: usize = 200;

/// How badly an index holds up an update. The worst comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Severity {
    Crashed,
    Unplaced,
    /// It has crashed, and starts again.
    Crashing,
    /// It starts.
    Slow,
}

/// Returns the severity, description and cause of the worst obstacle among the indexes that an update is
/// replacing; `None` if there is none. Of equal ones, those of the wanted version come first.
pub(super) fn worst(active: &ActiveRollout<'_>) -> Option<(Severity, String, UpdateFailure)> {
    let guid = &active.desired.guid;
    let obstacles = active.moving().filter_map(|(replacement, index)| {
        let key = ActualKey::new(guid, index);
        let actual = active.lrps().group(&key)?.instance.as_ref()?;
        if actual.stopping().is_some() && active.state.allows(versions::V4) {
            return None;
        }
        let has_other_version = !replacement.is_wanted();
        Some((severity(actual)?, has_other_version, key))
    });
    let (severity, _has_other_version, key) = obstacles.min()?;

    let group = active.lrps().group(&key)?;
    let has_old_copy = group.get(Presence::Evacuating).is_some();
    let actual = group.instance.as_ref()?;
    let cause = UpdateFailure::new(key.index, actual.placement_error(), has_old_copy);
    Some((severity, describe(active, &key, actual, &cause), cause))
}

fn severity(actual: &ActualRecord) -> Option<Severity> {
    match &actual.phase {
        InstancePhase::Crashed => Some(Severity::Crashed),
        InstancePhase::Unclaimed { placement_error } if !placement_error.is_empty() => {
            Some(Severity::Unplaced)
        }
        InstancePhase::Unclaimed { .. } | InstancePhase::Claimed { .. } if actual.crash_count > 0 => {
            Some(Severity::Crashing)
        }
        InstancePhase::Unclaimed { .. } | InstancePhase::Claimed { .. } => Some(Severity::Slow),
        InstancePhase::Running { .. } => None,
    }
}

/// Says in a sentence for users why the instance `actual` holds up the update.
fn describe(
    active: &ActiveRollout<'_>,
    key: &ActualKey,
    actual: &ActualRecord,
    cause: &UpdateFailure,
) -> String {
    // The users of a stack know its services and releases, but not the versions of its LRPs.
    let (key, version) = match active.service() {
        Some(service) => (format!("{service}/{}", key.index), String::new()),
        None => (key.to_string(), format!(" with version {}", actual.version)),
    };
    match &actual.phase {
        InstancePhase::Unclaimed { placement_error } if !placement_error.is_empty() => {
            let beside = if cause.beside_old_copy { " beside its old copy" } else { "" };
            let lacking =
                cause.placement.as_ref().map(|error| &error.lacking).filter(|names| !names.is_empty());
            match lacking {
                Some(resources) => format!("no cell has enough {} for {key}{beside}", resources.join(", ")),
                None => format!("no cell takes {key}{beside}: {placement_error}"),
            }
        }
        _ if actual.crash_count > 0 => {
            let reason: String = actual.crash_reason.chars().take(REASON_CHARS_MAX).collect();
            let reason = if reason.is_empty() { reason } else { format!(" ({reason})") };
            format!("{key} crashed {}{version}{reason}", times(actual.crash_count))
        }
        _ => format!("{key} did not become healthy{version}"),
    }
}

fn times(count: u32) -> String {
    match count {
        1 => "once".to_owned(),
        2 => "twice".to_owned(),
        3 => "three times".to_owned(),
        _ => format!("{count} times"),
    }
}
