//! A cluster of three real nodes, with specs for the requests of the tests.

use std::os::unix::fs::symlink;

use capstan_client::{
    Client, ReadOptions,
    cluster::{Decide, RequestDetail, SpecText, SpecsPush, TokenCreate, TokenCreated},
    spin_cycle::CreateRequest,
};
use serde_json::{Value, json};

use crate::harness::{Cluster, Plan, until};

/// The names under which `step.sh` runs.
const STEPS: [&str; 9] =
    ["check-quorum", "build", "push", "drain", "install", "start-agent", "undrain", "report", "probe"];

pub(crate) struct World {
    pub(crate) cluster: Cluster,
}

impl World {
    pub(crate) async fn start() -> Self {
        // Each cell has room for one large instance.
        let cluster = Cluster::start_as(Plan { cell: ", memory_mb = 512", ..Plan::default() }).await;
        // From then on, requests keep the elements of their lists, and browsers can sign in.
        cluster.every_status("version 2 on every node", |status| status.version >= Some(2)).await;
        let programs = cluster.directory.path().join("programs");
        std::fs::create_dir(&programs).unwrap();
        for step in STEPS {
            let script = cluster.script("step.sh");
            symlink(script, programs.join(step)).unwrap();
        }
        let world = Self { cluster };
        world.push_usual_specs("4.2.1").await;
        world
    }

    /// Replaces all specs by `specs.yaml`, with this version of the agent.
    pub(crate) async fn push_usual_specs(&self, version: &str) {
        let programs = self.cluster.directory.path().join("programs");
        let specs = include_str!("specs.yaml").replace("PROGRAMS", programs.to_str().unwrap());
        self.push_specs("fleet.yaml", &specs.replace("4.2.1", version)).await;
    }

    /// Replaces all specs.
    pub(crate) async fn push_specs(&self, path: &str, text: &str) {
        let client = self.client();
        let current = until("the first specs of the cluster", async || {
            client.specs(ReadOptions::default()).await.unwrap().current
        })
        .await;
        let files = vec![SpecText { path: path.to_owned(), text: text.to_owned() }];
        client.push_specs(&SpecsPush { files }, Some(&current)).await.unwrap();
    }

    /// A client of the first node.
    pub(crate) fn client(&self) -> Client {
        self.cluster.nodes[0].client()
    }

    /// The address of a page on a node, counted from 1.
    pub(crate) fn page(&self, node: u64, path: &str) -> String {
        format!("http://{}/ui/{path}", self.cluster.addresses(&[node])[0])
    }

    /// Starts the upgrade of a fleet, and waits until it needs approval.
    pub(crate) async fn asking(&self, caller: &Client, hosts: &[&str]) -> String {
        let id = start(caller, "upgrade-fleet", json!({ "hosts": hosts })).await;
        self.until_request("its question", &id, |request| !request.awaiting.is_empty()).await;
        id
    }

    /// Starts the upgrade of a fleet, and approves it.
    pub(crate) async fn upgrade(&self, caller: &Client, hosts: &[&str]) -> String {
        let id = self.asking(caller, hosts).await;
        self.approve(caller, &id).await;
        id
    }

    pub(crate) async fn approve(&self, caller: &Client, request: &str) {
        let job = self.detail(request).await.awaiting.remove(0).job_id;
        let decide = Decide { comment: "looks good".to_owned(), ..Decide::default() };
        caller.decide_approval(request, &job, true, &decide).await.unwrap();
    }

    pub(crate) async fn ended(&self, request: &str) -> RequestDetail {
        self.until_request("its end", request, |request| request.finished_at.is_some()).await
    }

    /// Waits until a request fulfils a condition.
    pub(crate) async fn until_request(
        &self,
        what: &str,
        id: &str,
        is_so: impl Fn(&RequestDetail) -> bool,
    ) -> RequestDetail {
        until(&format!("{what}: request {id}"), async || Some(self.detail(id).await).filter(&is_so)).await
    }

    pub(crate) async fn detail(&self, request: &str) -> RequestDetail {
        self.client().request_detail(request, ReadOptions::default()).await.unwrap()
    }
}

/// Starts a request, and returns its id.
pub(crate) async fn start(caller: &Client, kind: &str, args: Value) -> String {
    let create = CreateRequest { kind: kind.to_owned(), args: args.as_object().cloned() };
    caller.create_request(&create).await.unwrap().id
}

/// Creates a token for a user.
pub(crate) async fn token(admin: &Client, name: &str, role: &str) -> TokenCreated {
    let roles = vec![role.to_owned()];
    let create = TokenCreate { name: name.to_owned(), roles, expires_in_seconds: None };
    admin.create_token(&create).await.unwrap()
}
