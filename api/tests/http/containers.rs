//! Images, pulls and pins, with a second cell and a registry that the tests play.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use capstan_api::{
    Api, ApiParts,
    ports::{ImageTags, OtherNodes, OutputStream, ResolveError, RpcError},
};
use capstan_model::{
    ids::{DiskId, Incarnation, NodeId},
    machine::{
        command::{Command, NodeJoined},
        versions::{V4, V6},
    },
    processes::lrp::{
        actual::{InstanceKey, NetInfo, TunnelPort},
        command::{AuctionResults, LrpCommand, Placement},
    },
};
use capstan_raft_store::handle::ProposeOptions;
use capstan_types::cluster::ClusterStatus;
use futures::future::{self, BoxFuture};
use http::{Request, header::ACCEPT};
use serde_json::{Value, json};

use crate::{
    cells::{announce, key, step},
    node::{TestNode, parts},
};

const SECOND: Incarnation = Incarnation { node: NodeId(2), boot: 1, nonce: 7 };
const INSTANCE: InstanceKey = InstanceKey { instance_guid: 1, cell: SECOND };
const DB: &str = "/cluster/v1/lrps/db";

/// Gives the same response for every tag.
struct Registry(Mutex<Result<String, ResolveError>>);

impl ImageTags for Registry {
    fn resolve(&self, _: String) -> BoxFuture<'static, Result<String, ResolveError>> {
        Box::pin(future::ready(self.0.lock().unwrap().clone()))
    }
}

/// Every other node pulls two images.
struct Pulling;

impl OtherNodes for Pulling {
    fn status(&self, node: NodeId) -> BoxFuture<'static, Result<ClusterStatus, RpcError>> {
        let pull = |image: String, progress| json!({ "image": image, "since": "2026-11-20T14:00:00Z", "progress": progress, "error": null });
        let pulls =
            [pull("redis".to_owned(), ""), pull(format!("postgres:16@{}", digest("a")), "3 of 9 layers")];
        let status = json!({
            "node_id": node.0, "term": 1, "state": "follower", "last_log": 0, "committed": 0, "applied": 0,
            "snapshot": 0, "voters": [], "learners": [], "nodes": [], "diagnosis": { "pulls": pulls },
        });
        Box::pin(future::ready(Ok(serde_json::from_value(status).unwrap())))
    }
}

struct Cluster {
    node: TestNode,
    api: Api,
    registry: Arc<Registry>,
}

impl Cluster {
    /// One node without a cell.
    async fn start() -> Self {
        let node = TestNode::start().await;
        node.raise_to(V4).await;
        let registry = Arc::new(Registry(Mutex::new(Ok(digest("a")))));
        let image_tags = Arc::clone(&registry) as _;
        let other_nodes = Arc::new(Pulling);
        let api = Api::new(ApiParts { image_tags, other_nodes, ..parts(&node.cluster) });
        Self { node, api, registry }
    }

    /// Two cells. The second has the volume `data`, and starts the LRP `db` that mounts it.
    async fn with_database() -> Self {
        let this = Self::start().await;
        this.node.admit("10.0.0.2:8741").await;
        let peer_address = "10.0.0.2:8741".into();
        let http_address = "10.0.0.2:8641".into();
        let joined = NodeJoined {
            incarnation: SECOND,
            disk: DiskId(2),
            peer_address,
            http_address,
            slots: 1,
            job_types: vec![],
        };
        this.propose(Command::NodeJoined(joined)).await;
        for cell in [this.node.cluster.incarnation(), SECOND] {
            this.propose(Command::Lrp(announce(cell))).await;
        }
        this.call("PUT", "/cluster/v1/volumes/data", json!({ "cell": "cell-2" }), 200).await;
        let db = json!({
            "image": "postgres:16", "network": { "name": "shop" }, "volumes": [{ "name": "data", "path": "/data" }],
        });
        this.call("PUT", DB, db, 202).await;
        let key = key("db/0").unwrap();
        let tag = this.node.cluster.view().state().lrps.group(&key).unwrap().instance.as_ref().unwrap().tag;
        let placements = vec![Placement { key, tag, instance: INSTANCE }];
        this.propose(Command::Lrp(LrpCommand::Place(Box::new(AuctionResults {
            placements,
            failures: vec![],
        }))))
        .await;
        this
    }

    fn registry_responds(&self, response: Result<String, ResolveError>) {
        *self.registry.0.lock().unwrap() = response;
    }

    async fn propose(&self, command: Command) {
        self.node.cluster.propose(command, ProposeOptions::progress()).await.unwrap().reply.unwrap();
    }

    async fn call(&self, method: &str, path: &str, body: Value, status: u16) -> Value {
        self.send(Request::builder().method(method).uri(path), body, status).await
    }

    async fn get(&self, path: &str) -> Value {
        self.call("GET", path, Value::Null, 200).await
    }

    /// A response that is not JSON becomes a string.
    async fn send(&self, request: http::request::Builder, body: Value, status: u16) -> Value {
        let body = if body.is_null() { Bytes::new() } else { body.to_string().into() };
        let response = self.api.call(request.header(ACCEPT, "application/json").body(body).unwrap()).await;
        assert_eq!(response.status(), status, "{response:?}");
        serde_json::from_slice(response.body())
            .unwrap_or_else(|_| String::from_utf8_lossy(response.body()).into())
    }

    async fn rootfs(&self) -> Value {
        self.get("/v1/desired_lrps/db").await["rootfs"].take()
    }

    async fn diagnosis(&self) -> Value {
        self.get("/cluster/v1/status").await["diagnosis"].take()
    }
}

fn digest(digit: &str) -> String {
    format!("sha256:{}", digit.repeat(64))
}

fn rootfs(digit: &str) -> String {
    format!("docker:///postgres#16@{}", digest(digit))
}

fn one(example: &str, reason: &str) -> Value {
    json!({ "count": 1, "example": example, "reason": reason })
}

#[tokio::test]
async fn a_version_has_the_digest_that_its_tag_had() {
    let cluster = Cluster::start().await;
    let tagged = || json!({ "image": "postgres:16" });
    assert_eq!(
        cluster.call("PUT", &format!("{DB}?plan"), tagged(), 200).await["after"]["rootfs"],
        rootfs("a")
    );
    assert_eq!(cluster.call("PUT", DB, tagged(), 202).await["version"], 1);
    assert_eq!(cluster.call("PUT", DB, tagged(), 202).await["created"], false);
    assert_eq!(cluster.rootfs().await, rootfs("a"));

    cluster.registry_responds(Ok(digest("b")));
    assert_eq!(cluster.call("PUT", DB, tagged(), 202).await["version"], 2);
    assert_eq!(cluster.rootfs().await, rootfs("b"));
    cluster.call("PUT", DB, json!({ "rootfs": rootfs("c") }), 202).await;
    assert_eq!(cluster.rootfs().await, rootfs("c"), "a digest in the manifest stays");

    cluster.registry_responds(Err(ResolveError::NoCell));
    cluster.call("PUT", DB, tagged(), 503).await;
    assert_eq!(cluster.rootfs().await, rootfs("c"), "a stored digest is not dropped");
    cluster.call("PUT", "/cluster/v1/lrps/new", tagged(), 202).await;
    assert_eq!(cluster.get("/v1/desired_lrps/new").await["rootfs"], "docker:///postgres#16");
}

#[tokio::test]
async fn a_tag_without_a_digest_is_not_stored_and_a_repeat_gets_its_first_response() {
    let cluster = Cluster::start().await;
    let tagged = || json!({ "image": "postgres:16" });
    let keyed = |key: &str| Request::put(DB).header("Idempotency-Key", key);
    let cases = [
        (ResolveError::Refused("manifest unknown".to_owned()), 422, "no_such_image"),
        (ResolveError::Unreachable("connection refused".to_owned()), 503, "registry_unreachable"),
    ];
    for (error, status, code) in cases.clone() {
        cluster.registry_responds(Err(error.clone()));
        for request in [keyed("first"), Request::put(format!("{DB}?plan"))] {
            let refusal = cluster.send(request, tagged(), status).await;
            assert_eq!(refusal["code"], code);
            assert!(
                refusal["message"].as_str().unwrap().contains(&format!("postgres:16: {error}")),
                "{refusal}"
            );
        }
        cluster.call("GET", "/v1/desired_lrps/db", Value::Null, 404).await;
    }

    cluster.registry_responds(Ok(digest("a")));
    let first = cluster.send(keyed("first"), tagged(), 202).await;
    for response in cases.into_iter().map(|(error, ..)| Err(error)).chain([Ok(digest("b"))]) {
        cluster.registry_responds(response);
        assert_eq!(cluster.send(keyed("first"), tagged(), 202).await, first);
    }
    assert_eq!(cluster.rootfs().await, rootfs("a"));
}

#[tokio::test]
async fn a_starting_instance_shows_its_pull_and_no_reader_sees_its_ticket() {
    let cluster = Cluster::with_database().await;
    let explain = format!("{DB}/explain");
    let starting = cluster.get(&explain).await;
    assert_eq!(starting["records"][0]["pull"]["progress"], "3 of 9 layers", "{starting}");
    let verdicts = &starting["one_more"]["cells"];
    assert_eq!([&verdicts[0]["verdict"], &verdicts[1]["verdict"]], ["pinned", "fits"]);
    let page = cluster.get("/ui/processes/db").await.to_string();
    assert!(page.contains("3 of 9 layers") && page.contains("/ui/volumes?name=data"), "{page}");

    let tunnel_port = Some(TunnelPort { port: 61_001, token: [0xab; 16], secret: None });
    let net = Arc::new(NetInfo { address: "10.0.0.2".into(), tunnel_port, ..NetInfo::default() });
    cluster
        .propose(Command::Lrp(LrpCommand::Running { key: key("db/0").unwrap(), instance: INSTANCE, net }))
        .await;
    let running = &cluster.get(&explain).await["records"][0];
    assert_eq!((&running["state"], &running["pull"]), (&json!("RUNNING"), &Value::Null));
    for path in [
        &explain,
        "/v1/actual_lrps",
        "/cluster/v1/cells/cell-2",
        "/cluster/v1/endpoints",
        "/cluster/v1/events",
        "/cluster/v1/audit",
        "/cluster/v1/bundle",
        "/ui/processes/db",
        "/ui/events",
    ] {
        let shown = cluster.get(path).await.to_string();
        // The token in hex, as a list of bytes, and in base64.
        for form in ["abababababababab", "171,171", "171, 171", "q6urq6ur"] {
            assert!(!shown.contains(form), "{path}: {shown}");
        }
    }
}

#[tokio::test]
async fn a_stopped_server_is_not_drained_and_is_still_asked_for_its_output() {
    let cluster = Cluster::with_database().await;
    cluster.node.output.write(2, key("db/0").unwrap(), OutputStream::Stdout, "bye");
    let pinned = json!({ "image": "postgres:16", "cell": "cell-2", "instances": 0 });
    cluster.call("PUT", "/cluster/v1/lrps/pinned", pinned, 202).await;
    cluster.propose(Command::NodeLeaving { incarnation: SECOND }).await;
    assert_eq!(cluster.diagnosis().await["stranded_lrps"], one("db", "cell-2 was stopped"));
    let explained = cluster.get("/cluster/v1/lrps/pinned/explain").await.to_string();
    assert!(explained.contains("pinned to cell-2, which was stopped"), "{explained}");

    let term = cluster.node.cluster.view().state().term();
    cluster.propose(Command::NodeLost { incarnation: SECOND, term }).await;
    step(&cluster.node.cluster, "converge", None, "").await.unwrap();
    let logs = Request::get("/v1/actual_lrps/db/index/0/logs").body(Bytes::new()).unwrap();
    let logs = cluster.node.api.call(logs).await;
    assert!(String::from_utf8_lossy(logs.body()).contains("bye"), "{logs:?}");
}

#[tokio::test]
async fn a_database_waits_for_its_cell_until_an_operator_moves_its_volume() {
    let cluster = Cluster::with_database().await;
    let post = |path: &'static str| cluster.call("POST", path, Value::Null, 202);
    assert_eq!(cluster.diagnosis().await["stranded_lrps"], Value::Null);
    assert_eq!(post("/cluster/v1/nodes/2/drain").await["pinned"], json!(["db"]));
    assert_eq!(cluster.diagnosis().await["stranded_lrps"], one("db", "cell-2 is drained"));
    let page = cluster.get("/ui/cluster").await.to_string();
    assert!(page.contains("keeps only pinned instances"), "{page}");
    post("/cluster/v1/nodes/2/undrain").await;

    let term = cluster.node.cluster.view().state().term();
    cluster.propose(Command::Lrp(LrpCommand::CellSilent { incarnation: SECOND, term })).await;
    assert_eq!(cluster.diagnosis().await["stranded_lrps"], one("db", "cell-2 is unreachable"));
    cluster.propose(Command::NodeLost { incarnation: SECOND, term }).await;
    assert_eq!(cluster.diagnosis().await["stranded_lrps"], one("db", "cell-2 is down"));
    let relocate =
        |status| cluster.call("POST", "/cluster/v1/volumes/data/move", json!({ "cell": "cell-1" }), status);
    assert_eq!(relocate(409).await["code"], "volume_unreachable");
    let refusal = cluster.call("DELETE", "/cluster/v1/nodes/2?lost=true", Value::Null, 409).await;
    assert_eq!(refusal["code"], "node_has_volumes");
    cluster.call("DELETE", "/cluster/v1/nodes/2?lost=true&lose_volumes=true", Value::Null, 202).await;

    step(&cluster.node.cluster, "converge", None, "").await.unwrap();
    step(&cluster.node.cluster, "unplaced", Some("db/0"), "pinned to cell-2").await.unwrap();
    let facts = cluster.diagnosis().await;
    assert_eq!(facts["lost_volumes"], one("data", "it was on cell-2"));
    assert_eq!(facts["stranded_lrps"], one("db", "cell-2 was removed"));
    assert_eq!(facts["unplaced_instances"], Value::Null, "one cause has one finding");
    let page = cluster.get("/ui/volumes").await.to_string();
    assert!(page.contains("node removed"), "{page}");

    let moved = json!({ "name": "data", "cell": "cell-1", "state": "used", "lrps": ["db"], "tasks": [] });
    assert_eq!(relocate(200).await, moved);
    let facts = cluster.diagnosis().await;
    assert_eq!([&facts["lost_volumes"], &facts["stranded_lrps"]], [&Value::Null; 2]);
}

#[tokio::test]
async fn an_image_without_a_cell_for_it_is_a_problem_of_its_own() {
    let cluster = Cluster::start().await;
    cluster.call("PUT", DB, json!({ "image": "postgres:16" }), 202).await;
    cluster.call("PUT", "/cluster/v1/lrps/web", json!({ "run": "serve" }), 202).await;
    for key in ["db/0", "web/0"] {
        step(&cluster.node.cluster, "unplaced", Some(key), "no room").await.unwrap();
    }
    let facts = cluster.diagnosis().await;
    assert_eq!(facts["imageless_instances"], one("db", "no node runs images"));
    assert_eq!(facts["unplaced_instances"], one("web", "no room"));
    step(&cluster.node.cluster, "announce", None, "").await.unwrap();
    assert_eq!(cluster.diagnosis().await["imageless_instances"], Value::Null);
}

#[tokio::test]
async fn a_revived_instance_is_explained_with_the_time_of_the_server() {
    let cluster = Cluster::start().await;
    cluster.node.raise_to(V6).await;
    let handle = &cluster.node.cluster;
    let db = json!({ "image": "postgres:16" });
    step(handle, "announce", None, "").await.unwrap();
    cluster.call("PUT", DB, db.clone(), 202).await;
    for action in ["place", "crash"].repeat(3) {
        step(handle, action, Some("db/0"), "exit 1").await.unwrap();
    }
    cluster.call("PUT", DB, db, 202).await;
    let explained = cluster.get(&format!("{DB}/explain")).await;
    assert_eq!(explained["records"][0]["crash_count"], 0);
    assert!(explained["now"].is_string(), "a client would judge its recovery by its own clock: {explained}");
}
