//! Finds and reads the output of an instance, on any node.

mod end;
pub(crate) mod merge;
pub(crate) mod of_version;

use std::time::Duration;

use capstan_model::{
    history::{self, EventPlace, PublicEvent, TaskNews},
    ids::NodeId,
    machine::{rows::LoadError, state::State},
    processes::lrp::{
        actual::{ActualKey, Presence},
        event::LrpEvent,
    },
};
use capstan_raft_store::handle::View;
use capstan_types::receptor as wire;

pub(crate) use self::end::{OutputEnd, end_of};
use crate::{
    context::{
        Context, archive,
        ports::{OutputFrom, OutputLine, OutputPage, ReadOutput},
    },
    http::{error::ApiError, times::utc},
};

/// The most searches through the events for one response. Each reads at most 10,000 events of the cluster.
const SEARCHES_MAX: u32 = 20;

/// Finds the node that has the output of an instance or task, and returns it with the first page. The state names no
/// node for an index that waits, nor for a removed task, so then all servers are asked. That misses workers, which are
/// too many to ask, and servers that are down. If the cluster has either, the events are searched for the last node
/// first.
pub(crate) async fn first_page(
    api: &Context,
    view: &View,
    selection: &ReadOutput,
) -> Result<(NodeId, OutputPage), ApiError> {
    let state = view.state();
    let mut node = holder(state, &selection.key);
    let is_down = |node: NodeId| {
        !state.is_gone(node) && state.record(node).is_some_and(|record| record.lost || record.leaving)
    };
    let needs_events = || !state.workers.is_empty() || state.nodes.keys().copied().any(is_down);
    if node.is_none() && needs_events() {
        let selection = selection.clone();
        let last_node = archive::read(view.clone(), move |view| last_cell(view, &selection)).await?;
        node = last_node.filter(|node| state.is_worker(*node) || is_down(*node));
    }
    match node {
        Some(node) => Ok((node, api.parts.output.read(node, selection.clone()).await?)),
        None => first_page_from_any_server(api, view, selection).await,
    }
}

/// Returns the last lines that the instance at `key` wrote on one cell, oldest first. With a `version`, returns the
/// lines of the last instance that ran this version at that index, if any. Finding the cell may take a search of the
/// cluster's events.
pub(crate) async fn last_lines(
    api: &Context,
    view: &View,
    key: &ActualKey,
    version: Option<u32>,
    lines_max: usize,
) -> Result<Vec<wire::OutputLine>, ApiError> {
    let (_node, lines) = last_matches(api, view, key, version, lines_max, None).await?;
    Ok(lines)
}

/// Returns the last `lines_max` lines of an index that match `grep`, oldest first, and the node that has them. With a
/// `version`, reads the last run of that version, and returns no lines if there was none.
pub(crate) async fn last_matches(
    api: &Context,
    view: &View,
    key: &ActualKey,
    version: Option<u32>,
    lines_max: usize,
    grep: Option<String>,
) -> Result<(NodeId, Vec<wire::OutputLine>), ApiError> {
    let output = &*api.parts.output;
    let tail = lines_max as u64;
    let from = OutputFrom::Lines { since: None, tail: Some(tail) };
    let mut selection = ReadOutput { key: key.clone(), from, stream: None, grep, version };
    let (node, mut page) = match version {
        None => first_page(api, view, &selection).await?,
        Some(version) => {
            let key = key.clone();
            let run = archive::read(view.clone(), move |view| of_version::find(view, &key, version)).await?;
            let Some(run) = run else { return Ok((api.parts.cluster.node_id(), Vec::new())) };
            selection.from = run.limit(from);
            if let Some(end) = run.end {
                let lines = of_version::read(output, run.node, end, selection).await?;
                return Ok((run.node, lines.iter().map(to_wire).collect()));
            }
            (run.node, output.read(run.node, selection.clone()).await?)
        }
    };

    let mut lines = Vec::new();
    let mut end = OutputEnd::After(tail);
    loop {
        let is_end = end.cut(&mut page.lines, page.next);
        lines.extend(page.lines.iter().map(to_wire));
        if is_end || page.is_last {
            return Ok((node, lines));
        }
        selection.from = OutputFrom::Place(page.next);
        page = output.read(node, selection.clone()).await?;
    }
}

/// Asks the servers for the selected output, starting with this one. Returns the first server that has any, with its
/// first page. If none has any, returns this server's empty page, marked as the last.
async fn first_page_from_any_server(
    api: &Context,
    view: &View,
    selection: &ReadOutput,
) -> Result<(NodeId, OutputPage), ApiError> {
    let me = api.parts.cluster.node_id();
    let mut local_page = api.parts.output.read(me, selection.clone()).await?;
    let others = view.state().nodes.iter().filter(|(id, record)| **id != me && !record.lost);
    for (node, _) in others {
        if local_page.is_known {
            break;
        }
        match api.parts.output.read(*node, selection.clone()).await {
            Ok(page) if page.is_known => return Ok((*node, page)),
            Ok(_) => {}
            // The output may have been on that node.
            Err(error) => tracing::debug!(%node, %error, "a node did not report whether it has output"),
        }
    }
    if !local_page.is_known {
        local_page.is_last = true;
    }
    Ok((me, local_page))
}

/// Searches the events, newest first, for the node that last ran the selected index or task.
fn last_cell(view: &View, selection: &ReadOutput) -> Result<Option<NodeId>, LoadError> {
    let node_in_event = |event: &PublicEvent| match event {
        PublicEvent::Task(TaskNews::Changed { task, cell, .. }) if selection.task() == Some(&task.guid) => {
            *cell
        }
        PublicEvent::Lrp(
            LrpEvent::ActualChanged { key, before: actual, .. } | LrpEvent::ActualRemoved { key, actual, .. },
        ) if *key == selection.key => actual.instance().map(|instance| instance.cell.node),
        _ => None,
    };
    let mut range = view.state().history.range();
    // The instance ended before the last change of its record, which may be long ago.
    if let Some(actual) = view.state().lrps.group(&selection.key).and_then(|group| group.instance.as_ref()) {
        range.end = history::first_since(view, &range, actual.since.after(Duration::from_nanos(1)))?;
    }
    let mut place = EventPlace::Newest;
    for _ in 0..SEARCHES_MAX {
        let page =
            history::find_events(view, range.clone(), place, 1, |event| node_in_event(event).is_some())?;
        if let Some(newest) = page.events.first() {
            return Ok(node_in_event(&newest.event));
        }
        let Some(older) = page.older else { break };
        place = EventPlace::Before(older);
    }
    Ok(None)
}

/// The node that runs or starts an instance of the index.
pub(crate) fn holder(state: &State, key: &ActualKey) -> Option<NodeId> {
    let group = state.lrps.group(key)?;
    let on = |presence| Some(group.get(presence)?.instance()?.cell.node);
    on(Presence::Ordinary).or_else(|| on(Presence::Evacuating))
}

pub(crate) fn to_wire(line: &OutputLine) -> wire::OutputLine {
    wire::OutputLine {
        at: utc(line.at),
        stream: line.stream.into(),
        source: line.source.clone(),
        text: line.text.clone(),
        version: line.version,
        event: line.event.clone(),
    }
}
