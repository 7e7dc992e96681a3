//! Workers as processes. A worker is a [`Node`] whose address `http` has its DNS server.

use std::fs;

use capstan_client::cluster::{CellState, InvitationCreate, MachineState};

use super::{Cluster, Node, node::LOG_LEVEL, until};

impl Cluster {
    /// A join token for this number of workers.
    pub(crate) async fn invite_workers(&mut self, uses: u32) -> String {
        let invitation = InvitationCreate { worker: true, uses: Some(uses), ..InvitationCreate::default() };
        self.running().client().invite(&invitation).await.unwrap().token
    }

    /// Configures the next worker, `wID`, and returns its id. `cell` has more settings, each after a comma.
    pub(crate) fn place_worker(&mut self, cell: &str) -> u64 {
        let id = (self.nodes.len() + self.workers.len()) as u64 + 1;
        let mut node = Node::place(self.directory.path(), id);
        node.name = format!("w{id}");
        let level = std::env::var(LOG_LEVEL).unwrap_or_else(|_| "info".to_owned());
        let config = format!(
            "node = {{ data = {:?} }}\nlog = {{ color = false, level = {level:?} }}\n\
             cell = {{ ports = \"{}\"{cell} }}\nendpoints = {{ dns = \"{}\" }}\n",
            node.data,
            node.instance_ports(),
            node.http,
        );
        fs::write(&node.config, config).unwrap();
        self.workers.push(node);
        id
    }

    /// Starts a placed worker with a guardian service, and waits until it takes work.
    pub(crate) async fn join_worker(&mut self, id: u64, token: &str) {
        let worker = self.worker(id);
        worker.start_guardian().await;
        worker.start_with(&["--join", token]);
        self.worker_is_up(id).await;
    }

    pub(crate) fn worker(&mut self, id: u64) -> &mut Node {
        self.workers.iter_mut().find(|worker| worker.id == id).expect("it was placed")
    }

    /// Waits until a worker takes jobs and instances.
    pub(crate) async fn worker_is_up(&mut self, id: u64) {
        until("a worker that takes work", async || {
            assert!(self.worker(id).is_running(), "worker {id} has ended");
            let client = self.running().client();
            let is_up = client.machine(&id.to_string()).await.ok()?.state == MachineState::Up;
            let cells = client.cell_statuses().await.ok()?;
            (is_up && cells.iter().any(|cell| cell.node == id && cell.state == CellState::Open)).then_some(())
        })
        .await;
    }
}
