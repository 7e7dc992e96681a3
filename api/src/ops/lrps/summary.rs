//! Counts the instances of each LRP, and names its first problem.

use std::sync::Arc;

use capstan_model::{
    auth::projects::ObjectKind,
    machine::state::State,
    processes::lrp::{
        Summary,
        actual::{ActualKey, ActualRecord, InstancePhase},
        desired::DesiredRecord,
    },
    time::Timestamp,
};
use capstan_types::cluster::LrpSummary;

use crate::context::VisibleObjects;

/// Summarises up to `limit` visible LRPs whose guids come after `after`. With `only_problems`, it skips those without a
/// [`Summary::problem`]. It needs this node's `wall` clock, because log time does not advance while nobody writes.
pub(crate) fn summaries(
    state: &State,
    visible: &VisibleObjects,
    wall: Timestamp,
    only_problems: bool,
    after: Option<&str>,
    limit: usize,
) -> Vec<LrpSummary> {
    let lrps = &state.lrps;
    let now = state.log_time().max(wall);
    let summary = |desired: &Arc<DesiredRecord>| to_wire(state, desired, &lrps.summary(desired, now));
    let is_visible = |desired: &&Arc<DesiredRecord>| visible.has(ObjectKind::Lrp, desired.guid.as_str());
    if only_problems {
        // Visit only the LRPs with an instance that does not run. The others cannot have a problem.
        let down = lrps.down_after(after).filter(is_visible).map(summary);
        down.filter(|summary| !summary.problem.is_empty()).take(limit).collect()
    } else {
        lrps.desired_after(after).filter(is_visible).take(limit).map(summary).collect()
    }
}

pub(crate) fn to_wire(state: &State, desired: &DesiredRecord, summary: &Summary<'_>) -> LrpSummary {
    let problem = summary.problem.map(|record| problem(state, record.key, record.actual));
    LrpSummary {
        process_guid: desired.guid.to_string(),
        domain: desired.definition.domain.to_string(),
        wanted: desired.instances(),
        running: summary.running,
        crashed: summary.crashed,
        unplaced: summary.unplaced,
        problem: problem.unwrap_or_default(),
        problem_index: summary.problem.map(|record| record.key.index),
    }
}

/// Explains why an instance does not run. The message contains no time, so it stays the same until the record changes.
pub(crate) fn problem(state: &State, key: &ActualKey, actual: &ActualRecord) -> String {
    let index = key.index;
    let status = match &actual.phase {
        InstancePhase::Unclaimed { placement_error } if !placement_error.is_empty() => {
            return format!("index {index} has no node: {placement_error}");
        }
        InstancePhase::Unclaimed { .. } => format!("index {index} waits for a node"),
        InstancePhase::Claimed { instance, stopping: Some(_) } => {
            format!("index {index} is stopping on {}", state.names().cell(instance.cell.node))
        }
        InstancePhase::Claimed { instance, .. } | InstancePhase::Running { instance, .. } => {
            format!("index {index} is not healthy yet on {}", state.names().cell(instance.cell.node))
        }
        InstancePhase::Crashed => format!("index {index} waits for its restart"),
    };
    let times = match actual.crash_count {
        0 => return status,
        1 => "once".to_owned(),
        count => format!("{count} times in a row"),
    };
    let last = match &*actual.crash_reason {
        "" => String::new(),
        reason => format!(", last: {reason}"),
    };
    format!("{status}; it has crashed {times}{last}")
}

#[cfg(test)]
mod tests {
    use capstan_model::ids::NodeId;
    use std::time::Duration;

    use capstan_model::{
        ids::{CommandId, DiskId, Incarnation},
        machine::{
            apply::apply,
            command::{Command, EncodedCommand, Entry, NodeJoined},
        },
        processes::lrp::{
            command::{Desire, LrpCommand},
            definition::MutableFields,
        },
    };

    use super::*;

    #[test]
    fn a_slow_start_becomes_a_problem_without_a_write() {
        let incarnation = Incarnation { node: NodeId(1), boot: 1, nonce: 7 };
        let peer_address = "p".into();
        let http_address = "h".into();
        let joined = NodeJoined {
            incarnation,
            disk: DiskId(1),
            peer_address,
            http_address,
            slots: 1,
            job_types: vec![],
        };
        let changeable = MutableFields { instances: 1, ..MutableFields::default() };
        let desire = Desire { guid: "web".parse().unwrap(), definition: Arc::default(), changeable, draw: 1 };
        let commands = [Command::NodeJoined(joined), Command::Lrp(LrpCommand::Desire(Arc::new(desire)))];
        let mut state = State::default();
        for (seq, command) in (1..).zip(commands) {
            let commands = vec![EncodedCommand::new(CommandId { incarnation, seq }, None, command).unwrap()];
            apply(&mut state, seq, &Entry::V1 { time: Timestamp(seq), settled: vec![], commands });
        }
        let problems = |secs| {
            summaries(
                &state,
                &VisibleObjects::default(),
                state.log_time().after(Duration::from_secs(secs)),
                true,
                None,
                9,
            )
        };
        assert_eq!([60, 61].map(|secs| problems(secs).len()), [0, 1]);
    }
}
