//! `…/stopping`: the processes that outlive their records.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use capstan_api::{
    Api, ApiParts,
    ports::{InstanceUsage, MeasuredInstance, RpcError, RunningUnit, UnitName},
};
use capstan_model::{
    ids::NodeId,
    machine::{command::Command, versions},
    processes::lrp::command::LrpCommand,
};
use capstan_raft_store::handle::ProposeOptions;
use futures::future::{self, BoxFuture};
use http::Request;
use serde_json::{Value, json};

use crate::{
    cells::{key, step},
    node::{TestNode, parts},
};

const MACHINE: &str = "/cluster/v1/machines/1/stopping";

/// The units that the node reports; `None` while it does not respond.
#[derive(Default)]
struct Units(Mutex<Option<Vec<RunningUnit>>>);

impl InstanceUsage for Units {
    fn measure(&self, _: NodeId, _: Vec<u128>) -> BoxFuture<'static, Vec<MeasuredInstance>> {
        Box::pin(future::ready(Vec::new()))
    }

    fn running(&self, _: NodeId) -> BoxFuture<'static, Result<Vec<RunningUnit>, RpcError>> {
        Box::pin(future::ready(self.0.lock().unwrap().clone().ok_or(RpcError::Undecodable)))
    }
}

struct World {
    node: TestNode,
    api: Api,
    units: Arc<Units>,
}

impl World {
    async fn start(version: u32) -> Self {
        let node = TestNode::start().await;
        let units = Arc::new(Units::default());
        node.raise_to(version).await;
        step(&node.cluster, "announce", None, "").await.unwrap();
        let api = Api::new(ApiParts { instance_usage: Arc::clone(&units) as _, ..parts(&node.cluster) });
        Self { node, api, units }
    }

    async fn call(&self, method: &str, path: &str, body: &str) -> Value {
        let request = Request::builder().method(method).uri(path).body(Bytes::from(body.to_owned()));
        let response = self.api.call(request.unwrap()).await;
        assert!(response.status().is_success(), "{path}: {response:?}");
        serde_json::from_slice(response.body()).unwrap_or_default()
    }

    async fn first(&self, path: &str, field: &str) -> Value {
        self.call("GET", path, "").await[0][field].clone()
    }
}

#[tokio::test]
async fn work_is_stopping_while_its_node_runs_it_without_a_record() {
    let world = World::start(versions::V7).await;
    let cluster = &world.node.cluster;
    let work = r#""domain":"d","rootfs":"preloaded:cflinuxfs2","action":{"run":{"path":"p","user":"u"}}"#;
    world
        .call("POST", "/v1/desired_lrps", &format!(r#"{{"process_guid":"web","instances":1,{work}}}"#))
        .await;
    world.call("POST", "/v1/tasks", &format!(r#"{{"task_guid":"t",{work}}}"#)).await;
    for (name, what) in [("place", "web/0"), ("run", "web/0"), ("do", "t")] {
        step(cluster, name, Some(what), "").await.unwrap();
    }
    let view = cluster.view();
    let record = view.state().lrps.group(&key("web/0").unwrap()).unwrap().instance.as_ref().unwrap();
    let instance = RunningUnit {
        guid: record.instance().unwrap().instance_guid,
        name: UnitName::Instance { guid: "web".to_owned(), index: 0 },
    };
    let task = RunningUnit {
        guid: view.state().tasks.get("t").unwrap().instance_guid(),
        name: UnitName::Task { guid: "t".to_owned() },
    };
    *world.units.0.lock().unwrap() = Some(vec![instance, task]);
    assert_eq!(world.first(MACHINE, "stopping").await, json!([]), "both have records");

    world.call("POST", "/v1/tasks/t/cancel", "").await;
    world.call("DELETE", "/v1/tasks/t", "").await;
    world.call("DELETE", "/v1/desired_lrps/web", "").await;
    step(cluster, "gone", Some("web/0"), "").await.unwrap();
    assert_eq!(world.first(MACHINE, "stopping").await, json!(["web/0", "task t"]));
    assert_eq!(world.first("/cluster/v1/lrps/web/stopping", "stopping").await, json!(["web/0"]));
    assert_eq!(world.first("/cluster/v1/tasks/t/stopping", "stopping").await, json!(["task t"]));
    assert_eq!(world.call("GET", "/cluster/v1/lrps/other/stopping", "").await, json!([]));
    assert!(world.api.is_stopping_work(NodeId(1)).await);

    *world.units.0.lock().unwrap() = Some(Vec::new());
    assert_eq!(world.first(MACHINE, "contact").await, "responded");
    assert!(!world.api.is_stopping_work(NodeId(1)).await);
}

#[tokio::test]
async fn an_unreachable_node_is_awaited_until_the_cluster_gives_it_up() {
    let world = World::start(versions::V7).await;
    assert_eq!(world.first(MACHINE, "contact").await, "unreachable");
    assert!(world.api.is_stopping_work(NodeId(1)).await);

    let cluster = &world.node.cluster;
    let term = cluster.view().state().term();
    let silent = Command::Lrp(LrpCommand::CellSilent { incarnation: cluster.incarnation(), term });
    cluster.propose(silent, ProposeOptions::progress()).await.unwrap().reply.unwrap();
    assert_eq!(world.first(MACHINE, "contact").await, "down");
    assert!(!world.api.is_stopping_work(NodeId(1)).await);
}

#[tokio::test]
async fn nodes_of_an_older_cluster_are_not_asked() {
    let world = World::start(versions::V6).await;
    assert_eq!(world.first(MACHINE, "contact").await, "unsupported");
    assert!(!world.api.is_stopping_work(NodeId(1)).await);
}
