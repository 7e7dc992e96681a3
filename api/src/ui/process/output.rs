//! The newest output of an index, from the cells on which its instances have run.

use capstan_model::{ids::NodeId, lrp::actual::ActualKey};
use capstan_types::receptor::OutputLine;
use capstan_ui::pages::process::{InstanceStep, Output, Past};

use super::Reading;
use crate::{
    context::{
        Context,
        ports::{OutputFrom, ReadOutput},
    },
    http::error::OutputError,
    ops,
};

/// The most cells whose output is read: the present one, and former ones.
const CELLS_MAX: usize = 3;

/// The last lines, the oldest first. If the present instance has written fewer, those of former ones on other
/// cells come before them.
pub(super) async fn newest(reading: &Reading, key: &ActualKey, past: &Past, lines_max: usize) -> Output {
    let mut output = Output::default();
    let mut nodes = nodes(reading, key, past);
    if nodes.is_empty() {
        match ops::instance_output::of_servers(&reading.api, &reading.view, &select(key, lines_max)).await {
            Ok((node, _)) => nodes.push(node),
            Err(error) => output.problem = Some(error.to_string()),
        }
    }
    for (place, node) in nodes.into_iter().enumerate() {
        let wanted = lines_max.saturating_sub(output.lines.len());
        if wanted == 0 {
            break;
        }
        match last(&reading.api, node, key, wanted).await {
            Ok(mut lines) => {
                lines.append(&mut output.lines);
                output.lines = lines;
            }
            Err(error) if place == 0 => output.problem = Some(error.to_string()),
            Err(error) => tracing::debug!(%node, %error, "the output of a former instance cannot be read"),
        }
    }
    output
}

/// The nodes with output of an index that answer, the present one first.
fn nodes(reading: &Reading, key: &ActualKey, past: &Past) -> Vec<NodeId> {
    let state = reading.view.state();
    let placed = past.news.iter().rev().filter(|news| news.index == key.index);
    let former = placed.filter_map(|news| match news.step {
        InstanceStep::Placed { node } => Some(NodeId(node)),
        _ => None,
    });
    let responses = |node: NodeId| {
        state.lrps.cell_on(node).is_some_and(|cell| !cell.silent && !state.lrps.is_away(cell.incarnation))
    };
    let mut nodes: Vec<NodeId> = Vec::new();
    for node in
        ops::instance_output::holder(state, key).into_iter().chain(former.filter(|node| responses(*node)))
    {
        if nodes.len() < CELLS_MAX && !nodes.contains(&node) {
            nodes.push(node);
        }
    }
    nodes
}

async fn last(
    api: &Context,
    node: NodeId,
    key: &ActualKey,
    lines_max: usize,
) -> Result<Vec<OutputLine>, OutputError> {
    let mut selection = select(key, lines_max);
    let mut lines = Vec::new();
    loop {
        let page = api.parts.output.read(node, selection.clone()).await?;
        lines.extend(page.lines.iter().map(ops::instance_output::shown));
        if page.is_last || lines.len() >= lines_max {
            return Ok(lines);
        }
        selection.from = OutputFrom::Place(page.next);
    }
}

fn select(key: &ActualKey, lines_max: usize) -> ReadOutput {
    let from = OutputFrom::Lines { since: None, tail: Some(lines_max as u64) };
    ReadOutput { key: key.clone(), from, stream: None }
}
