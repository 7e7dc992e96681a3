//! Volumes: their cells, and the work that mounts them.

use capstan_types::{
    cluster::{VolumeEntry, VolumeState},
    words,
};
use maud::{Markup, html};

use super::{
    named::{ListLayout, NameMatches},
    text::encoded,
};
use crate::{
    page::Page,
    parts::{StatusStyle, badge, empty},
};

/// The most processes, and the most tasks, that a row names.
const USERS_MAX: usize = 10;

/// Renders the table of volumes: for each, its node, its state or running transfer, and the work that mounts it.
pub fn page(shown: &NameMatches<VolumeEntry>) -> Page {
    let none = "A volume is a directory on one node that outlives instances. There is none yet.";
    let listing = ListLayout {
        title: "Volumes",
        id: "volumes",
        columns: html! { th { "Name" } th { "Node" } th { "State" } th { "Mounted by" } },
        none: empty(none, Some("capstan volume create NAME --node NODE")),
        same: "capstan volume ls",
    };
    listing.page(shown, |volume| {
        let is_node_removed = volume.state == VolumeState::Lost;
        let node = if is_node_removed { None } else { volume.cell.strip_prefix("cell-") };
        let machine_name = words::machine(&volume.cell, volume.cell_name.as_deref());
        let cells = html! {
            td { b { (volume.name) } }
            td {
                @if let Some(node) = node { a href={ "/ui/nodes/" (encoded(node)) } { (machine_name) } }
                @else { (machine_name) }
            }
            td { @if volume.transfer.is_some() { (volume.activity()) } @else { (state(volume.state)) } }
            td { (users(volume)) }
        };
        (volume.name.clone(), cells)
    })
}

pub(super) fn state(state: VolumeState) -> Markup {
    match state {
        VolumeState::New => badge(StatusStyle::Idle, "never mounted"),
        VolumeState::Used => badge(StatusStyle::Good, "has data"),
        VolumeState::Removing => badge(StatusStyle::Stopped, "being removed"),
        VolumeState::Lost => badge(StatusStyle::Bad, "node removed"),
        VolumeState::Unknown => badge(StatusStyle::Idle, "unknown"),
    }
}

fn users(VolumeEntry { lrps, tasks, requests, .. }: &VolumeEntry) -> Markup {
    html! {
        @if lrps.is_empty() && tasks.is_empty() && requests.is_empty() { span.dim { "nothing" } }
        @for guid in lrps.iter().take(USERS_MAX) {
            div { a href={ "/ui/processes/" (encoded(guid)) } { (guid) } }
        }
        @for guid in tasks.iter().take(USERS_MAX) { div { "task " a href={ "/ui/tasks/" (encoded(guid)) } { (guid) } } }
        @for id in requests.iter().take(USERS_MAX) { div { "request " a href={ "/ui/requests/" (encoded(id)) } { (id) } } }
        @if lrps.len().max(tasks.len()).max(requests.len()) > USERS_MAX { div.dim { "and others" } }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::pages::requests::samples::{ODD, compare};

    #[test]
    fn a_volume_names_its_cell_and_its_users() {
        let first = json!([
            { "name": "cache", "cell": "cell-1", "state": "new", "lrps": [], "tasks": [] },
            { "name": "data", "cell": "cell-2", "cell_name": "db-7", "state": "used", "lrps": ["db"], "tasks": ["dump"] },
            { "name": ODD, "cell": "cell-4", "state": "lost", "lrps": [ODD], "tasks": [ODD] },
        ]);
        let first = serde_json::from_value(first).unwrap();
        compare(&page(&NameMatches { name: String::new(), first, more: 0 }), "volumes.html");
    }
}
