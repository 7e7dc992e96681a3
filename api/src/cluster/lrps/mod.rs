//! `/cluster/v1/lrps`: counts the instances of each LRP. Also measures the resources that instances use.
//!
//! * `manifest` reads a manifest. [`changes`] proposes its update, and promotions, reverts and restarts.
//! * `plan` shows the effect of a manifest without changing anything.
//! * [`versions`] shows the versions and the last update.

pub(crate) mod changes;
mod manifest;
mod plan;
pub(crate) mod versions;

use std::{collections::BTreeMap, sync::Arc};

use capstan_model::{
    ids::NodeId,
    lrp::{
        Summary,
        actual::{Actual, ActualKey, InstanceKey, Phase},
        desired::Desired,
        guid::ProcessGuid,
    },
    state::State,
    time::Timestamp,
    versions::MEMBERS,
};
use capstan_types::cluster::{InstanceUse, LrpSummary};
use futures::future::join_all;
use http::{HeaderValue, StatusCode};

use crate::{
    context::read,
    http::{
        answer::{self, Answer, at_index},
        call::Head,
        error::ApiError,
        headers, query,
    },
    ops::lrps::shapes::cell_id,
    service::Inner,
};

/// The largest page, and the default.
const PAGE_MAX: usize = 1_000;

pub(crate) async fn list(api: &Inner, head: &Head<'_>) -> Result<Answer, ApiError> {
    let (only_problems, after) = (query::flag(head.query, "problem")?, query::first(head.query, "after"));
    let limit = query::limit(head.query, PAGE_MAX)?;
    let view = read::view(&api.parts.cluster, head).await?;
    let mut page =
        summaries(view.state(), api.parts.clock.wall(), only_problems, after.as_deref(), limit + 1);
    let has_more = page.len() > limit;
    page.truncate(limit);
    let mut answer = at_index(answer::json(StatusCode::OK, &page), view.index());
    if let Some(last) = page.last().filter(|_| has_more) {
        let next = HeaderValue::from_str(&last.process_guid).expect("guids are legal in a header");
        answer.headers_mut().insert(headers::NEXT, next);
    }
    Ok(answer)
}

/// The LRPs after a guid, or only those with problems. See [`Summary::problem`]. `wall` is the clock of this
/// node: log time does not advance while nobody writes.
pub(crate) fn summaries(
    state: &State,
    wall: Timestamp,
    only_problems: bool,
    after: Option<&str>,
    limit: usize,
) -> Vec<LrpSummary> {
    let (lrps, now) = (&state.lrps, state.log_time().max(wall));
    let summary = |desired: &Arc<Desired>| shown(desired, &lrps.summary(desired, now));
    if only_problems {
        // An LRP whose instances all run has no problem, and costs nothing here.
        let down = lrps.down_after(after).map(summary);
        down.filter(|summary| !summary.problem.is_empty()).take(limit).collect()
    } else {
        lrps.desired_after(after).take(limit).map(summary).collect()
    }
}

/// The resources that the instances of an LRP use now, by index. If an index has two instances, the running
/// one counts. The result omits instances whose cell does not answer.
pub(crate) async fn uses(api: &Inner, guid: &str) -> BTreeMap<u32, InstanceUse> {
    let Ok(guid) = guid.parse::<ProcessGuid>() else { return BTreeMap::new() };
    let view = api.parts.cluster.view();
    let groups = view.state().lrps.groups_of(&guid);
    let instances = groups.filter_map(|(key, group)| Some((key.index, group.resolved(None)?.1.instance()?)));
    let instances: Vec<(u32, InstanceKey)> = instances.collect();
    let asked = instances.iter().map(|(_, instance)| *instance).collect();
    let measured = measure(api, view.state(), asked).await;
    let uses = instances.into_iter().filter_map(|(index, instance)| {
        let usage = measured.get(&instance.instance_guid)?;
        Some((index, *usage))
    });
    uses.collect()
}

/// The resources that instances use now, by their guids. Waits for their nodes for about a second at most.
pub(super) async fn measure(
    api: &Inner,
    state: &State,
    instances: Vec<InstanceKey>,
) -> BTreeMap<u128, InstanceUse> {
    let me = api.parts.cluster.node_id();
    let mut by_node: BTreeMap<NodeId, Vec<u128>> = BTreeMap::new();
    for InstanceKey { instance_guid, cell } in instances {
        // Before version 2, other nodes may run a program that cannot measure instances for this node.
        let is_asked = cell.node == me || state.allows(MEMBERS);
        // A node that restarts does not answer, although its guardian keeps the instances.
        let answers = state.lrps.cell_of(cell).is_some_and(|cell| !cell.silent);
        if is_asked && answers {
            by_node.entry(cell.node).or_default().push(instance_guid);
        }
    }
    let answers = by_node.into_iter().map(|(node, guids)| api.parts.instance_usage.measure(node, guids));
    let measured = join_all(answers).await.into_iter().flatten();
    let uses = measured.map(|measured| {
        let usage = InstanceUse { memory_bytes: measured.memory_bytes, cpu_ms: measured.cpu_ms };
        (measured.instance_guid, usage)
    });
    uses.collect()
}

fn shown(desired: &Desired, summary: &Summary<'_>) -> LrpSummary {
    let problem = summary.problem.map(|record| problem(record.key, record.actual));
    LrpSummary {
        process_guid: desired.guid.to_string(),
        domain: desired.definition.domain.to_string(),
        wanted: desired.instances(),
        running: summary.running,
        crashed: summary.crashed,
        unplaced: summary.unplaced,
        problem: problem.unwrap_or_default(),
    }
}

/// Why an instance does not run, without a time: the text stays the same until the record changes.
fn problem(key: &ActualKey, actual: &Actual) -> String {
    let index = key.index;
    let state = match &actual.phase {
        Phase::Unclaimed { placement_error } if !placement_error.is_empty() => {
            return format!("index {index} has no cell: {placement_error}");
        }
        Phase::Unclaimed { .. } => format!("index {index} waits for a cell"),
        Phase::Claimed { instance, stopping: Some(_) } => {
            format!("index {index} is stopping on {}", cell_id(instance.cell.node))
        }
        Phase::Claimed { instance, .. } | Phase::Running { instance, .. } => {
            format!("index {index} is not healthy yet on {}", cell_id(instance.cell.node))
        }
        Phase::Crashed => format!("index {index} waits for its restart"),
    };
    let times = match actual.crash_count {
        0 => return state,
        1 => "once".to_owned(),
        count => format!("{count} times in a row"),
    };
    let last = match &*actual.crash_reason {
        "" => String::new(),
        reason => format!(", last: {reason}"),
    };
    format!("{state}; it has crashed {times}{last}")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use capstan_model::{
        apply::apply,
        command::{Command, Entry, NodeJoined, Sealed},
        ids::{CommandId, DiskId, Incarnation},
        lrp::{
            command::{Desire, LrpCommand},
            definition::Changeable,
        },
    };

    use super::*;

    #[test]
    fn a_slow_start_becomes_a_problem_without_a_write() {
        let incarnation = Incarnation { node: NodeId(1), boot: 1, nonce: 7 };
        let (peer_address, http_address) = ("p".into(), "h".into());
        let joined = NodeJoined {
            incarnation,
            disk: DiskId(1),
            peer_address,
            http_address,
            slots: 1,
            job_types: vec![],
        };
        let changeable = Changeable { instances: 1, ..Changeable::default() };
        let desire = Desire { guid: "web".parse().unwrap(), definition: Arc::default(), changeable, draw: 1 };
        let commands = [Command::NodeJoined(joined), Command::Lrp(LrpCommand::Desire(Arc::new(desire)))];
        let mut state = State::default();
        for (seq, command) in (1..).zip(commands) {
            let commands = vec![Sealed::new(CommandId { incarnation, seq }, None, command).unwrap()];
            apply(&mut state, seq, &Entry::V1 { time: Timestamp(seq), settled: vec![], commands });
        }
        let problems =
            |secs| summaries(&state, state.log_time().after(Duration::from_secs(secs)), true, None, 9);
        assert_eq!([60, 61].map(|secs| problems(secs).len()), [0, 1]);
    }
}
