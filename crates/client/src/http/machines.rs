//! Calls about machines, both servers and workers.

use super::{Client, ReadOptions, call::HttpRequest, error::CallError, requests::next_header, segment};
use crate::{
    Selector,
    cluster::{CellStatus, DiskUsage, Machine, MachineList},
};

/// The machines or cells that one HTTP request asks for.
const PAGE: usize = 1_000;

/// Selects machines. The default is all of them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MachineQuery {
    /// Only machines with these labels, also reserved workers.
    pub selector: Selector,
    /// Only machines in these states, which are among [`crate::cluster::MachineState::NAMES`]; empty for all.
    pub states: Vec<String>,
    /// Only the nodes with these ids; empty for all. They go into the URL, which has room for some hundred.
    pub nodes: Vec<u64>,
}

impl MachineQuery {
    fn page(&self, after: Option<String>, limit: usize) -> Vec<(&'static str, String)> {
        let mut query = vec![("limit", limit.to_string())];
        if !self.selector.0.is_empty() {
            query.push(("where", self.selector.to_string()));
        }
        query.extend(self.states.iter().map(|state| ("state", state.clone())));
        query.extend(self.nodes.iter().map(|node| ("node", node.to_string())));
        query.extend(after.map(|after| ("after", after)));
        query
    }
}

impl Client {
    /// Reads a machine by its id or its name. The status is 404 if there is none.
    pub async fn machine(&self, node: &str) -> Result<Machine, CallError> {
        let path = format!("/cluster/v1/machines/{}", segment(node)?);
        self.read_json(path, Vec::new(), ReadOptions::default()).await
    }

    /// Lets a machine measure what fills its disks.
    pub async fn machine_disks(&self, node: &str) -> Result<Vec<DiskUsage>, CallError> {
        let path = format!("/cluster/v1/machines/{}/disks", segment(node)?);
        self.read_json(path, Vec::new(), ReadOptions::default()).await
    }

    /// Lists at most `limit` machines by id. `after` is the `next` of the page before.
    pub async fn machine_page(
        &self,
        query: &MachineQuery,
        after: Option<u64>,
        limit: usize,
        options: ReadOptions,
    ) -> Result<MachineList, CallError> {
        let query = query.page(after.map(|after| after.to_string()), limit);
        self.read_json("/cluster/v1/machines".to_owned(), query, options).await
    }

    /// Lists the machines of all pages, by id.
    pub async fn machines(
        &self,
        query: &MachineQuery,
        options: ReadOptions,
    ) -> Result<MachineList, CallError> {
        let mut all = self.machine_page(query, None, PAGE, options).await?;
        while let Some(after) = all.next {
            let page = self.machine_page(query, Some(after), PAGE, options).await?;
            all.machines.extend(page.machines);
            all.next = page.next;
        }
        Ok(all)
    }

    /// Lists all cells by node, with their capacity and use.
    pub async fn cell_statuses(&self) -> Result<Vec<CellStatus>, CallError> {
        self.cells_of(&MachineQuery::default()).await
    }

    /// Lists the cells of some machines. Nodes of older releases ignore the query.
    pub async fn cells_of(&self, query: &MachineQuery) -> Result<Vec<CellStatus>, CallError> {
        let mut cells = Vec::new();
        let mut after = None;
        loop {
            let mut call = HttpRequest::read("/cluster/v1/cells".to_owned(), ReadOptions::default());
            call.query.extend(query.page(after, PAGE));
            let response = self.call(&call).await?;
            cells.extend(response.json::<Vec<CellStatus>>()?);
            after = response.header(&next_header());
            if after.is_none() {
                return Ok(cells);
            }
        }
    }
}
