//! The names and labels of machines in tables, and the options that select machines.

use std::collections::{BTreeMap, BTreeSet};

use capstan_client::{
    Client, Consistency, MachineQuery, ReadOptions, Selector,
    cluster::{MachineKind, MachineState},
    words,
};
use capstan_model::{
    ids::NodeId,
    processes::lrp::cell::{cell_id, parse_cell_id},
};
use clap::builder::PossibleValuesParser;
use derive_more::Display;

use crate::{
    failure::{Exit, Failure},
    text::{escape, table::Cell},
};

/// The ids in one HTTP request for names, which keeps its URL short.
const IDS_MAX: usize = 200;

/// The last columns of a list of machines. Nodes of older releases have no values for them.
pub(crate) const COLUMNS: [&str; 3] = ["NAME", "KIND", "LABELS"];

#[derive(Debug, clap::Args)]
pub struct MachineFilter {
    /// Only machines with these labels, such as role=db,kind=worker
    #[arg(long = "where", value_name = "SELECTOR")]
    selector: Option<Selector>,
    /// Only machines in this state; may be repeated
    #[arg(long = "state", value_name = "STATE", value_parser = PossibleValuesParser::new(MachineState::NAMES))]
    states: Vec<String>,
}

impl MachineFilter {
    pub(crate) fn query(&self) -> MachineQuery {
        let selector = self.selector.clone().unwrap_or_default();
        MachineQuery { selector, states: self.states.clone(), nodes: Vec::new() }
    }

    pub(crate) fn selects_all(&self) -> bool {
        self.query() == MachineQuery::default()
    }
}

/// Fails if a list has `unmatched`, the reason why its selector matches nothing.
pub(crate) fn check_matched(unmatched: Option<&str>) -> Result<(), Failure> {
    let Some(reason) = unmatched else { return Ok(()) };
    Err(Failure::new(Exit::NotFound, escape::line(reason), "capstan node ls lists all labels"))
}

/// Returns the table cells that describe a machine, in the order of [`COLUMNS`].
pub(crate) fn columns(
    name: Option<&str>,
    kind: Option<MachineKind>,
    labels: &BTreeMap<String, String>,
    is_reserved: bool,
) -> [Cell; 3] {
    [
        Cell::maybe(name),
        Cell::maybe(kind.map(MachineKind::name)),
        Cell::text(words::labels(labels, is_reserved)),
    ]
}

/// A node that a command line names. It displays as its name.
#[derive(Display)]
#[display("{}", escape::line(&words::machine(self.id, self.name.as_deref())))]
pub(crate) struct NamedNode {
    pub(crate) id: u64,
    pub(crate) name: Option<String>,
}

impl NamedNode {
    /// Accepts a name, a node id or a cell id. A node id also works after the removal of its node, without the
    /// permission to read, and with older releases.
    pub(crate) async fn resolve(client: &Client, text: &str) -> Result<Self, Failure> {
        if let Ok(id) = text.parse() {
            let query = MachineQuery { nodes: vec![id], ..MachineQuery::default() };
            let stale = ReadOptions { consistency: Consistency::Stale, at_least: None };
            let machine = match client.machines(&query, stale).await {
                Err(error) if error.status().is_none() => return Err(error.into()),
                // An error response leaves the node without a name, because the id is enough.
                listed => listed.unwrap_or_default().machines.pop(),
            };
            return Ok(Self { id, name: machine.map(|machine| machine.name) });
        }
        let machine = client.machine(text).await.map_err(|error| match error.code() {
            Some("no_such_node") => Failure::from(error).suggesting("capstan node ls lists the nodes"),
            _ => Failure::from(error),
        })?;
        Ok(Self { id: machine.id, name: Some(machine.name) })
    }

    /// The name, or else the cell id.
    pub(crate) fn cell(&self) -> String {
        escape::line(&words::machine(cell_id(NodeId(self.id)), self.name.as_deref()))
    }
}

/// The names of the machines of cells, by cell id. Diego's API has only the ids.
#[derive(Debug, Default)]
pub(crate) struct CellNames(BTreeMap<String, String>);

impl CellNames {
    /// Looks up the names of these cells. Finds none if the caller may use only Diego's API, or if the node is of
    /// an older release.
    pub(crate) async fn read(client: &Client, cells: impl IntoIterator<Item = &str>) -> Self {
        let nodes: BTreeSet<u64> = cells.into_iter().filter_map(parse_cell_id).map(|node| node.0).collect();
        let mut names = BTreeMap::new();
        for nodes in Vec::from_iter(nodes).chunks(IDS_MAX) {
            let query = MachineQuery { nodes: nodes.to_vec(), ..MachineQuery::default() };
            let Ok(list) = client.machines(&query, ReadOptions::default()).await else { break };
            names.extend(
                list.machines.into_iter().map(|machine| (format!("cell-{}", machine.id), machine.name)),
            );
        }
        Self(names)
    }

    /// Replaces cell ids by names, for a message.
    pub(crate) async fn replace(client: &Client, cells: &mut [String]) {
        let ids: Vec<&str> = cells.iter().map(String::as_str).collect();
        let names = Self::read(client, ids).await;
        for cell in cells {
            *cell = words::machine(&*cell, names.get(cell));
        }
    }

    pub(crate) fn get(&self, cell: &str) -> Option<&str> {
        self.0.get(cell).map(String::as_str)
    }
}
