//! Clusters that begin with one node, and grow by invitations.

use std::{fmt::Write as _, fs};

use capstan_client::cluster::{AuthChange, ClusterStatus, InvitationCreate};
use capstan_model::machine::versions;

use super::{Cluster, Node, node::LOG_LEVEL, until};

impl Cluster {
    /// Founds a cluster of one node, and waits until it takes members. Callers need no token afterwards,
    /// since the other helpers have none.
    pub(crate) async fn found() -> Self {
        Self::found_on(None).await
    }

    /// As [`Cluster::found`]. The node can have its own file system of this size, in MiB, which needs the
    /// right to mount.
    pub(crate) async fn found_on(disk_mib: Option<u64>) -> Self {
        let mut cluster = Self::place(1).await;
        let node = cluster.node(1);
        if let Some(mib) = disk_mib {
            fs::create_dir(&node.data).unwrap();
            node.mount(mib);
        }
        node.configure_alone();
        node.start_with(&["--found"]);
        node.ready().await;
        let token = until("the admin token", async || {
            let text = fs::read_to_string(node.data.join("admin-token")).ok()?;
            text.strip_suffix('\n').map(str::to_owned)
        });
        let admin = node.client().with_token(&token.await).unwrap();
        let open = AuthChange { required: Some(false), ..AuthChange::default() };
        admin.change_auth(&open).await.unwrap();
        cluster
            .every_status("a cluster that takes members", |status| status.version >= Some(versions::MEMBERS))
            .await;
        cluster
    }

    /// Starts a new machine with an invitation, and waits until it is ready. Returns its id.
    pub(crate) async fn join(&mut self, invitation: &InvitationCreate) -> u64 {
        let created = self.running().client().invite(invitation).await.unwrap();
        self.join_with(&created.token).await
    }

    /// As [`Cluster::join`], with a join token.
    pub(crate) async fn join_with(&mut self, token: &str) -> u64 {
        let id = self.nodes.iter().map(|node| node.id).max().expect("there is a first node") + 1;
        let mut node = Node::place(self.directory.path(), id);
        node.configure_alone();
        node.start_with(&["--join", token]);
        node.ready().await;
        let joined = node.status().await.expect("it is ready").node_id;
        assert_eq!(joined, id, "the cluster counts its nodes");
        self.nodes.push(node);
        id
    }

    /// Waits until exactly these nodes vote, as every running node sees it.
    pub(crate) async fn voters_are(&self, voters: &[u64]) {
        self.every_status(&format!("the voters {voters:?}"), |status| status.voters == voters).await;
    }

    /// Waits until the status of each running node fulfils a condition.
    pub(crate) async fn every_status(&self, what: &str, is_so: impl Fn(&ClusterStatus) -> bool) {
        until(what, async || {
            let statuses = self.statuses().await;
            (!statuses.is_empty() && statuses.iter().all(&is_so)).then_some(())
        })
        .await;
    }
}

impl Node {
    /// Configures a node that knows no other. It hosts no instances, for which there are only few ports.
    pub(crate) fn configure_alone(&self) {
        let mut text = format!("node = {{ data = {:?} }}\n", self.data);
        let level = std::env::var(LOG_LEVEL).unwrap_or_else(|_| "info".to_owned());
        writeln!(text, "http = {{ listen = \"{}\" }}\npeer = {{ listen = \"{}\" }}", self.http, self.peer)
            .unwrap();
        writeln!(text, "log = {{ color = false, level = {level:?} }}\ncell = {{ enabled = false }}").unwrap();
        fs::write(&self.config, text).unwrap();
    }
}
