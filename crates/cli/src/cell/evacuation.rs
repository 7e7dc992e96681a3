//! Follows the evacuation of a cell, and reports instances that find no other cell.

use std::{collections::BTreeSet, time::Duration};

use capstan_client::{
    Client,
    cluster::{CellDetail, HostedInstance, NodeDrain},
    words,
};

use super::suggest_cell_ls;
use crate::{
    console::Console,
    failure::{Exit, Failure},
    machines::NamedNode,
    text::escape,
};

/// The most instances that one line names.
const NAMED_MAX: usize = 5;

/// The cell of a drained node, as last seen.
pub(crate) struct Evacuation<'a> {
    node: &'a NamedNode,
    /// Instances and tasks at the last poll.
    left: Option<(u64, u64)>,
    /// Instances that no other cell could take at the last poll.
    without_cell: Vec<HostedInstance>,
    /// Guid, index and reason of instances that were reported.
    reported: BTreeSet<(String, u32, String)>,
}

impl<'a> Evacuation<'a> {
    pub(crate) fn new(node: &'a NamedNode) -> Self {
        Self { node, left: None, without_cell: Vec::new(), reported: BTreeSet::new() }
    }

    /// Polls the cell, reports changes since the last poll, and returns whether all movable work has left.
    pub(crate) async fn poll(&mut self, client: &Client, console: &mut Console) -> Result<bool, Failure> {
        let id = format!("cell-{}", self.node.id);
        let CellDetail { status, hosted, .. } = client.cell(&id).await.map_err(suggest_cell_ls)?;
        let (pinned, movable): (Vec<_>, Vec<_>) = hosted.into_iter().partition(|instance| instance.pinned);
        let instances_left = status.instances.saturating_sub(pinned.len() as u64);
        let left = (instances_left, status.tasks);
        let is_empty = left == (0, 0);
        let has_changed = self.left != Some(left);
        self.left = Some(left);
        if has_changed && !is_empty {
            console.note(&format!("{} has {} left", self.node.cell(), describe_counts(left)))?;
        }

        // Report each instance that no other cell takes, once for each reason.
        self.without_cell =
            movable.into_iter().filter(|instance| !instance.replacement_error.is_empty()).collect();
        for instance in &self.without_cell {
            let HostedInstance { process_guid, index, replacement_error, .. } = instance;
            let is_new = self.reported.insert((process_guid.clone(), *index, replacement_error.clone()));
            if is_new {
                let line = format!(
                    "{process_guid}/{index} stays, since no other node takes it: {replacement_error}"
                );
                console.note(&escape::line(&line))?;
            }
        }
        Ok(is_empty)
    }

    /// The failure for a cell that is not empty after this wait.
    pub(crate) fn unfinished(&self, waited: Duration) -> Failure {
        let cell = self.node.cell();
        let node = self.node;
        let left = self.left.map_or_else(|| "instances or tasks".to_owned(), describe_counts);
        let message = format!("{cell} still has {left} after {}", humantime::format_duration(waited));
        if self.without_cell.is_empty() {
            let next =
                format!("capstan cell show {cell}, or capstan node undrain {node} to let it take work again");
            return Failure::new(Exit::Unknown, format!("{message}; the evacuation continues"), next);
        }
        let message = format!(
            "{message}; no other node takes {}; no instance is stopped, and the evacuation continues",
            escape::line(&describe_unplaced(&self.without_cell))
        );
        let guid = &self.without_cell[0].process_guid;
        let next = format!(
            "make room (capstan lrp explain {guid} lists the missing resources), or capstan node undrain {node} \
             to let {cell} take work again"
        );
        Failure::new(Exit::Unknown, message, next)
    }
}

/// Names the LRPs that a drain does not move.
pub(crate) fn print_what_stays(drain: &NodeDrain, console: &mut Console) -> Result<(), Failure> {
    for volume in &drain.left_volumes {
        let line =
            format!("warning: the volume {volume} stays here, so its instance starts empty on another node");
        console.note(&escape::line(&line))?;
    }
    for guid in &drain.pinned {
        let line = format!("{guid} stays, because it is pinned to the node; it stops if the machine does");
        console.note(&escape::line(&line))?;
    }
    Ok(())
}

fn describe_counts((instances, tasks): (u64, u64)) -> String {
    let mut parts = Vec::new();
    for (count, noun) in [(instances, "instance"), (tasks, "task")] {
        if count > 0 {
            parts.push(words::count(count, noun));
        }
    }
    if parts.is_empty() { "nothing".to_owned() } else { parts.join(" and ") }
}

/// Lists instances that no other node takes, each with the reason, as in `web/1 (insufficient resources: memory)`.
fn describe_unplaced(instances: &[HostedInstance]) -> String {
    let name = |instance: &HostedInstance| {
        format!("{}/{} ({})", instance.process_guid, instance.index, instance.replacement_error)
    };
    let mut text = instances.iter().take(NAMED_MAX).map(name).collect::<Vec<_>>().join(", ");
    if instances.len() > NAMED_MAX {
        let more = instances.len() - NAMED_MAX;
        text = format!("{text} and {more} more");
    }
    text
}
