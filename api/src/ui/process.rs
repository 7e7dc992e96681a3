//! `/ui/processes/{guid}`: one process. The parameters `index`, `all`, `version` and `grep` select its output.

pub(super) mod output;
mod past;

use std::{collections::BTreeSet, ops::Range};

use capstan_model::{
    auth::{Operation, projects::ObjectKind},
    ids::NodeId,
    machine::{state::State, versions::UPDATES},
    placement::auction::work::AGAIN_AFTER,
    processes::lrp::{
        actual::{ActualKey, ActualRecord},
        cell::parse_cell_id,
        crash,
        guid::ProcessGuid,
    },
    time::Timestamp,
};
use capstan_types::{cluster::LrpExplanation, receptor::ActualLrp};
use capstan_ui::{
    page::Page,
    pages::{
        crash::{self as evidence, SEARCHED_LINES},
        process::{
            self as ui, CrashingInstance, InstanceHistory, InstanceStep, Process, VERSIONS_MAX, Version,
        },
    },
};
use futures::future::{join_all, join4, try_join};

use super::{PageInput, compose::stack_service, failed_version};
use crate::{
    context::busy,
    http::{
        error::{ApiError, ArchiveError, InputError, lrps::LrpRefusal},
        query,
        times::timestamp,
    },
    ops::{
        cells,
        lrps::{explain, shapes, versions},
        machines, usage_history,
    },
};

pub(crate) use self::{output::Tails, past::HistoryCache};

/// The most instances whose last lines are on the page because they crash again and again.
const CRASHING_MAX: usize = 3;

/// Renders the page of a process: its instances, history, versions and output.
pub(super) async fn page(input: &PageInput, guid: &str) -> Result<Page, ApiError> {
    let state = input.view.state();
    let no_such_lrp = || InputError::from(LrpRefusal::NoSuchLrp { guid: guid.to_owned() });
    let guid: ProcessGuid = guid.parse().map_err(|_| no_such_lrp())?;
    let mut explanation = explain::explained(state, &guid).ok_or_else(no_such_lrp)?;
    let first_index = explanation.records.first().map_or(0, |record| record.index);
    let index = query::index(&input.query)?.unwrap_or(first_index);
    let indices = ui::indices_around(index);

    let (past, versions) = try_join(past::read(input, &guid, &indices), versions(input, &guid)).await?;
    let crashing = crashing(state, &guid, timestamp(input.now));
    let key = ActualKey::new(&guid, index);
    let (usage, (), output, crashes) = join4(
        usage_history::of_instance(&input.api, state, &key),
        explain::add_usage_and_pulls(&input.api, &mut explanation, indices.clone()),
        output::selected(input, &key),
        last_lines(input, &guid, &crashing),
    )
    .await;
    let failed_lines = match state.lrps.desired(guid.as_str()).zip(explanation.update.as_ref()) {
        Some((desired, update)) => failed_version::last_lines(input, desired, update).await,
        None => String::new(),
    };

    let nodes = named_nodes(&explanation, &indices, &past);
    let names = nodes.iter().filter_map(|node| Some((node.0, machines::name(state, *node)?))).collect();
    let desired = state.lrps.desired(guid.as_str());
    Ok(ui::page(&Process {
        explanation,
        desired: desired.map(|desired| shapes::desired(desired)),
        service: desired.and_then(|desired| stack_service(state, desired)),
        index,
        reachable: reachable(state, &guid, &indices),
        cells: cells::statuses(state, nodes),
        names,
        usage,
        past,
        crashing: crashes,
        crashing_count: crashing.len(),
        failed_lines,
        output: output?,
        again_after: AGAIN_AFTER,
        versions,
        can_restart: state.allows(UPDATES),
        refused: input.refusal(Operation::WriteLrps, None, input.owner(ObjectKind::Lrp, guid.as_str())),
        now: input.now,
    }))
}

/// Returns the nodes that the page may mention: those that run or ran the instances at `indices`, those with a
/// placement verdict for one more instance, and the one to which the process is pinned.
fn named_nodes(
    explanation: &LrpExplanation,
    indices: &Range<u32>,
    past: &InstanceHistory,
) -> BTreeSet<NodeId> {
    let records = explanation.records.iter().filter(|record| indices.contains(&record.index));
    let verdicts = explanation.one_more.iter().flat_map(|one_more| &one_more.cells);
    let cells = records
        .filter_map(|record| record.cell_id.as_ref())
        .chain(verdicts.map(|verdict| &verdict.cell_id))
        .chain(explanation.desired.iter().filter_map(|desired| desired.pinned_to.as_ref()));
    let former_nodes = past.news.iter().filter_map(|news| match news.step {
        InstanceStep::Placed { node } => Some(NodeId(node)),
        _ => None,
    });
    cells.filter_map(|cell| parse_cell_id(cell)).chain(former_nodes).collect()
}

/// The newest versions with their differences; none if no manifest was applied yet.
async fn versions(input: &PageInput, guid: &ProcessGuid) -> Result<Vec<Version>, ArchiveError> {
    if input.view.state().lrps.rollout(guid.as_str()).is_none() {
        return Ok(Vec::new());
    }
    let view = input.view.clone();
    let guid = guid.clone();
    let compared = busy::run_blocking(move || {
        // The oldest listed version is compared with one more.
        let newest = versions::versions(view.state(), &guid, VERSIONS_MAX + 1);
        newest.map(|newest| Version::compared(&newest)).unwrap_or_default()
    });
    compared.await
}

/// The indices that crash again and again.
fn crashing(state: &State, guid: &ProcessGuid, now: Timestamp) -> Vec<u32> {
    let is_crashing = |actual: &ActualRecord| {
        let has_recovered = actual.is_running() && now.since(actual.since) > crash::FORGOTTEN_AFTER;
        actual.crash_count >= crash::WAITS_FROM && !has_recovered
    };
    let groups = state.lrps.groups_of(guid);
    let crashing_groups =
        groups.filter(|(_, group)| group.instance.as_ref().is_some_and(|actual| is_crashing(actual)));
    crashing_groups.map(|(key, _)| key.index).collect()
}

/// Reads the last lines of the first [`CRASHING_MAX`] of these instances.
async fn last_lines(input: &PageInput, guid: &ProcessGuid, indices: &[u32]) -> Vec<CrashingInstance> {
    let reads = indices.iter().take(CRASHING_MAX).map(|index| async move {
        let result = output::newest(input, guid, *index..index + 1, None, SEARCHED_LINES).await;
        // The panel with the output shows the reason for missing lines.
        let (lines, _problems) = result.unwrap_or_default();
        CrashingInstance {
            index: *index,
            last_lines: evidence::last_lines(lines.iter().map(|line| &line.line)),
        }
    });
    join_all(reads).await
}

/// The running instances with these indices.
fn reachable(state: &State, guid: &ProcessGuid, indices: &Range<u32>) -> Vec<ActualLrp> {
    let groups = state.lrps.groups_of(guid).filter(|(key, _)| indices.contains(&key.index));
    let records = groups.flat_map(|(key, group)| {
        let running = group.records().filter(|(_, actual)| actual.is_running());
        running.map(move |(presence, actual)| shapes::actual(key, presence, actual))
    });
    records.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_index_is_a_number() {
        let index = query::index;
        assert_eq!([index("").unwrap(), index("index=7&index=8").unwrap()], [None, Some(7)]);
        for query in ["index=", "index=-1", "index=x", "index=4294967296"] {
            assert!(matches!(index(query), Err(InputError::Query { .. })), "{query}");
        }
    }
}
