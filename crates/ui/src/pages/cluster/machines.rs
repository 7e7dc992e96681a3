//! Servers and workers with their labels, one page at a time.

use capstan_types::{
    cluster::{Machine, MachineList, MachineState},
    words,
};
use maud::{Markup, html};

use super::Cluster;
use crate::{
    page::{Block, Row},
    pages::{amounts::used, text::address},
    parts::{StatusStyle, empty, find, icon},
};

/// The most machines on a page.
pub const ROWS_MAX: usize = 50;

/// The host name and network address of a machine. An unknown part is empty.
#[derive(Debug, Clone, Default)]
pub struct Host {
    /// The host name of its operating system.
    pub name: String,
    /// The IP address or DNS name at which other machines reach it.
    pub address: String,
}

/// The host name and the address of a machine, as a line below its name.
pub(super) fn host_line(shown: &Cluster, node: u64) -> Markup {
    let parts = shown.hosts.get(&node).into_iter().flat_map(|host| [&*host.name, &*host.address]);
    let mut parts: Vec<&str> = parts.filter(|part| !part.is_empty()).collect();
    parts.dedup();
    html! { @if !parts.is_empty() { " " small.dim.host { (parts.join(", ")) } } }
}

/// The machines that a reader has selected.
#[derive(Debug, Clone, Default)]
pub struct Machines {
    /// The selector as the reader typed it; empty for all machines.
    pub selector: String,
    /// Only machines in these states; empty for all.
    pub states: Vec<String>,
    /// `unmatched` also has the reason why the filter is invalid.
    pub list: MachineList,
}

impl Machines {
    /// Whether the table of servers says all: the reader selects nothing, and there is nothing to select by.
    fn is_table_redundant(&self, workers: u64) -> bool {
        let has_labels = self.list.machines.iter().any(|machine| !machine.labels.is_empty());
        workers == 0 && !has_labels && self.selector.is_empty() && self.states.is_empty()
    }

    fn page_after(&self, after: u64) -> String {
        let after = after.to_string();
        let mut parameters = vec![("where", &*self.selector), ("after", &*after)];
        parameters.extend(self.states.iter().map(|state| ("state", &**state)));
        address("/ui/cluster", &parameters) + "#machines-head"
    }
}

pub(in crate::pages) fn state(state: MachineState) -> (StatusStyle, &'static str) {
    match state {
        MachineState::Up => (StatusStyle::Good, "is up"),
        MachineState::Joining => (StatusStyle::Again, "joins"),
        MachineState::Restarting => (StatusStyle::Again, "restarts"),
        MachineState::Unreachable => (StatusStyle::Bad, "is unreachable"),
        MachineState::Lost => (StatusStyle::Bad, "is lost"),
        MachineState::Draining => (StatusStyle::Stopped, "is drained"),
        MachineState::Leaving => (StatusStyle::Stopped, "leaves the cluster"),
        MachineState::Unknown => (StatusStyle::Idle, "is in an unknown state"),
    }
}

/// The filter and the table. `workers` is the number of all workers.
pub(super) fn blocks(shown: &Cluster, workers: u64) -> [Block; 2] {
    let Machines { selector, states, list } = &shown.machines;
    if shown.machines.is_table_redundant(workers) {
        return ["machines-head", "machines"].map(|id| Block::new(id, html! {}));
    }
    let head = html! {
        h2 { "Machines" }
        div.choices {
            (find("/ui/cluster", "where", selector, "Filter by labels: role=db,kind=worker"))
            @if states.is_empty() {
                a href=(address("/ui/cluster", &[("where", selector), ("state", "unreachable"), ("state", "lost")])) {
                    "Only those that are down"
                }
            } @else {
                a href=(address("/ui/cluster", &[("where", selector)])) { "In all states" }
            }
        }
    };
    let table = if list.machines.is_empty() {
        let why = list.unmatched.as_deref().unwrap_or("No machine is in this selection.");
        Block::new("machines", empty(why, None))
    } else {
        table(shown)
    };
    [Block::new("machines-head", head), table]
}

fn table(shown: &Cluster) -> Block {
    let list = &shown.machines.list;
    let rows = list.machines.iter().map(|machine| row(shown, machine)).collect();
    Block::list("machines", rows, |rows| {
        html! {
            div.scroll {
                table.sheet {
                    thead {
                        tr {
                            th { "Machine" }
                            th { "Node" }
                            th { "Kind" }
                            th { "Labels" }
                            th { "Jobs" }
                            th { "Instances" }
                            th { "Memory reserved" }
                        }
                    }
                    tbody id="machines-rows" { (rows) }
                }
            }
            @if let Some(next) = list.next { p { a.go href=(shown.machines.page_after(next)) { "More machines" } } }
        }
    })
}

fn row(shown: &Cluster, machine: &Machine) -> Row {
    let (style, word) = state(machine.state);
    let cell = shown.cells.iter().find(|cell| cell.node == machine.id);
    let id = format!("m-{}", machine.id);
    let markup: Markup = html! {
        tr id=(id) {
            td {
                (icon(style, word)) " " a href={ "/ui/nodes/" (machine.id) } { b { (machine.name) } } " " (word)
                (host_line(shown, machine.id))
            }
            td data-name="Node" { (machine.id) }
            td data-name="Kind" { (machine.kind.name()) }
            td data-name="Labels" { (words::labels(&machine.labels, machine.reserved)) }
            td data-name="Jobs" { (machine.jobs) }
            td data-name="Instances" { (machine.instances) }
            td data-name="Memory reserved" {
                @if let Some(cell) = cell { (used(cell.used.memory_mb, cell.capacity.memory_mb)) }
            }
        }
    };
    Row::new(id, markup)
}
