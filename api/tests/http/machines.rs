//! Lists, pages and calls in a cluster with more workers than one HTTP request may call.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use capstan_api::{
    Api, ApiParts,
    ports::{InstanceUsage, MeasuredInstance, OutputStream, ReadOutput},
};
use capstan_model::{
    auth::token::SecretHash,
    cluster::{
        members::{InvitationId, KeyHash},
        workers::{AdmitWorker, InviteWorkers, WorkerTerms, WorkersCommand},
    },
    ids::{DiskId, Incarnation, NodeId},
    machine::{
        command::{Command, NodeJoined},
        versions,
    },
    processes::{
        lrp::{
            actual::{ActualKey, InstanceKey},
            command::{AuctionResults, LrpCommand, Placement},
        },
        task::{
            TaskResult,
            command::{PlaceTasks, TaskCommand, TaskPlacement},
        },
    },
};
use capstan_raft_store::handle::ProposeOptions;
use capstan_types::NEXT_HEADER;
use futures::future::{self, BoxFuture};
use http::{Request, Response};
use serde_json::{Value, json};

use crate::{
    cells::{announce, key},
    node::{TestNode, parts},
};

/// Node 1 is the server. The workers follow, and the last one is reserved.
const WORKERS: u64 = 120;
const LAST: u64 = WORKERS + 1;

/// Records the nodes that are asked for the usage of instances.
#[derive(Default)]
struct Asked(Mutex<Vec<u64>>);

impl InstanceUsage for Asked {
    fn measure(&self, node: NodeId, _: Vec<u128>) -> BoxFuture<'static, Vec<MeasuredInstance>> {
        self.0.lock().unwrap().push(node.0);
        Box::pin(future::ready(Vec::new()))
    }
}

struct Cluster {
    node: TestNode,
    api: Api,
    asked: Arc<Asked>,
}

fn incarnation(node: u64) -> Incarnation {
    Incarnation { node: NodeId(node), boot: 1, nonce: 1 }
}

impl Cluster {
    async fn start() -> Self {
        let node = TestNode::start().await;
        let asked = Arc::new(Asked::default());
        node.raise_to(versions::V4).await;
        let instance_usage = Arc::clone(&asked) as _;
        let output = Arc::new(node.output.clone());
        let api = Api::new(ApiParts { instance_usage, output, ..parts(&node.cluster) });
        let this = Self { node, api, asked };
        for (role, nodes) in [("web", 2..LAST), ("db", LAST..LAST + 1)] {
            let id = InvitationId(nodes.start.to_be_bytes());
            let hash = SecretHash([0; 32]);
            let terms =
                WorkerTerms { labels: [("role".into(), role.into())].into(), is_reserved: role == "db" };
            let invite = InviteWorkers { id, hash, lifetime_secs: 3_600, uses: 1_000, terms };
            this.propose(Command::Workers(WorkersCommand::Invite(Box::new(invite)))).await;
            for node in nodes {
                let mut key = KeyHash([7; 32]);
                let newest = versions::NEWEST;
                key.0[..8].copy_from_slice(&node.to_be_bytes());
                let admit =
                    AdmitWorker { invitation: id, hash, key, name: format!("{role}-{node}").into(), newest };
                let joined = Box::new(NodeJoined {
                    incarnation: incarnation(node),
                    disk: DiskId(node.into()),
                    peer_address: "".into(),
                    http_address: "".into(),
                    slots: 4,
                    job_types: vec![],
                });
                this.propose(Command::Workers(WorkersCommand::Admit(Box::new(admit)))).await;
                this.propose(Command::Workers(WorkersCommand::Joined { joined, newest })).await;
                this.propose(Command::Lrp(announce(incarnation(node)))).await;
            }
        }
        this
    }

    async fn propose(&self, command: Command) {
        self.node.cluster.propose(command, ProposeOptions::progress()).await.unwrap().reply.unwrap();
    }

    async fn call(&self, method: &str, path: &str, body: &str, status: u16) -> Response<Bytes> {
        let request = Request::builder().method(method).uri(path).body(Bytes::from(body.to_owned()));
        let response = self.api.call(request.unwrap()).await;
        assert_eq!(response.status(), status, "{path}: {response:?}");
        response
    }

    async fn text(&self, path: &str) -> String {
        String::from_utf8(self.call("GET", path, "", 200).await.body().to_vec()).unwrap()
    }

    async fn json(&self, path: &str) -> Value {
        serde_json::from_str(&self.text(path).await).unwrap()
    }

    async fn ids(&self, query: &str) -> (Vec<u64>, Value) {
        let list = self.json(&format!("/cluster/v1/machines?{query}")).await;
        let ids = list["machines"].as_array().unwrap().iter().map(|machine| machine["id"].as_u64().unwrap());
        (ids.collect(), list["next"].clone())
    }
}

#[tokio::test]
async fn machines_are_listed_in_pages_and_selected_by_their_labels() {
    let cluster = Cluster::start().await;
    cluster.call("POST", "/cluster/v1/nodes/7/drain", "", 202).await;
    let cases = [
        ("limit=3", vec![1, 2, 3], json!(3)),
        ("limit=2&after=3", vec![4, 5], json!(5)),
        ("limit=2&after=119", vec![120, LAST], Value::Null),
        ("where=kind=server", vec![1], Value::Null),
        ("where=kind=worker&after=120", vec![LAST], Value::Null),
        ("where=name=web-9%7Cweb-30,role=web", vec![9, 30], Value::Null),
        ("state=draining&state=lost", vec![7], Value::Null),
        ("node=9&node=1&node=999", vec![1, 9], Value::Null),
    ];
    for (query, ids, next) in cases {
        assert_eq!(cluster.ids(query).await, (ids, next), "{query}");
    }
    let reserved = json!({
        "id": LAST, "name": "db-121", "kind": "worker", "state": "up", "reserved": true, "labels": { "role": "db" },
        "requests": 0, "jobs": 0, "instances": 0, "tasks": 0,
    });
    assert_eq!(cluster.json("/cluster/v1/machines/db-121").await, reserved);
    cluster.call("GET", "/cluster/v1/machines/999", "", 404).await;

    let unmatched = cluster.json("/cluster/v1/machines?where=role=bd").await["unmatched"].clone();
    assert_eq!(unmatched, "no machine matches role=bd; labels: role=db|web, kind=server|worker");
    assert_eq!(cluster.json("/cluster/v1/machines?where=role=db&state=lost").await.get("unmatched"), None);
    for query in ["where=db", "where=a=b&where=c=d", "state=down", "node=x", "after=-1", "limit=0"] {
        cluster.call("GET", &format!("/cluster/v1/machines?{query}"), "", 400).await;
    }

    assert_eq!(cluster.json("/cluster/v1/cells").await.as_array().unwrap().len() as u64, WORKERS);
    let page = cluster.call("GET", "/cluster/v1/cells?limit=2&after=5", "", 200).await;
    assert_eq!(page.headers()[NEXT_HEADER], "7");
    assert_eq!(cluster.json("/cluster/v1/cells/db-121").await["labels"], json!({ "role": "db" }));
    let status = cluster.json("/cluster/v1/status").await;
    assert_eq!((&status["workers"], status["nodes"].as_array().unwrap().len()), (&json!(WORKERS), 1));

    let drained = cluster.json("/cluster/v1/events?kind=node&node=7&limit=1").await;
    assert_eq!(drained["events"][0]["node_name"], "web-7", "{drained}");

    let pages = [
        ("/ui/events?node=7", "web-7</a> was drained", "web-8"),
        ("/ui/cluster", "?after=50#machines-head", "web-51"),
        ("/ui/cluster?where=role%3Ddb", "role=db (reserved)", "web-2"),
        ("/ui/cluster?where=role%3Dbd", "labels: role=db|web", "web-2"),
        ("/ui/cluster?where=db", "a selector is a list of KEY=VALUE", "web-2"),
        ("/ui/cluster?drain=7&after=50", "Node web-7 is drained", "web-8<"),
        ("/ui/nodes/db-121", "Node db-121", "callers use"),
    ];
    for (path, shown, absent) in pages {
        let html = cluster.text(path).await;
        assert!(html.contains(shown) && !html.contains(absent), "{path}: {html}");
    }
}

#[tokio::test]
async fn an_explanation_names_and_calls_a_hundred_cells_at_most() {
    let cluster = Cluster::start().await;
    let lrp = r#"{"process_guid":"web","domain":"d","rootfs":"preloaded:cflinuxfs2","instances":118,
        "memory_mb":64,"action":{"run":{"path":"p","user":"u"}}}"#;
    cluster.call("POST", "/v1/desired_lrps", lrp, 201).await;
    let placement = |index: u64| {
        let key = key(&format!("web/{index}")).unwrap();
        let tag =
            cluster.node.cluster.view().state().lrps.group(&key).unwrap().instance.as_ref().unwrap().tag;
        Placement {
            key,
            tag,
            instance: InstanceKey { instance_guid: index.into(), cell: incarnation(index + 2) },
        }
    };
    let results = AuctionResults { placements: (0..118).map(placement).collect(), failures: vec![] };
    cluster.propose(Command::Lrp(LrpCommand::Place(Box::new(results)))).await;
    let asked = || std::mem::take(&mut *cluster.asked.0.lock().unwrap());

    let explained = cluster.json("/cluster/v1/lrps/web/explain").await;
    assert_eq!((&explained["records"][117]["cell_name"], asked().len()), (&json!("web-119"), 100));
    let one_more = &explained["one_more"];
    let cells = explained["one_more"]["cells"].as_array().unwrap();
    // Only this cell is empty and not reserved.
    assert_eq!((&one_more["cell_id"], &cells[0]["cell_name"]), (&json!("cell-120"), &json!("web-120")));
    assert_eq!((cells.len(), &one_more["more_cells"]), (100, &json!(20)));

    let explained = cluster.json("/cluster/v1/lrps/web/explain?index=117").await;
    assert_eq!((explained["records"].as_array().unwrap().len(), asked()), (1, vec![119]));
    let html = cluster.text("/ui/processes/web?index=117").await;
    assert!(html.contains(">web-119</a>") && html.contains("70 more nodes"), "{html}");
    assert_eq!(asked(), Vec::from_iter(102..=119));
}

#[tokio::test]
async fn the_output_of_a_removed_task_is_found_on_its_worker() {
    let cluster = Cluster::start().await;
    let task = r#"{"task_guid":"t","domain":"d","rootfs":"preloaded:cflinuxfs2","action":{"run":{"path":"p","user":"u"}}}"#;
    cluster.call("POST", "/v1/tasks", task, 201).await;
    let task = cluster.node.cluster.view().state().tasks.get("t").unwrap().clone();
    let guid = task.guid.clone();
    let cell = incarnation(77);
    let placements = vec![TaskPlacement { guid: guid.clone(), updated_at: task.updated_at, cell }];
    cluster
        .propose(Command::Task(TaskCommand::Place(Box::new(PlaceTasks { placements, failures: vec![] }))))
        .await;
    cluster.node.output.write(
        77,
        ActualKey::new(&guid, ReadOutput::TASK_INDEX),
        OutputStream::Stdout,
        "done",
    );
    let ended = TaskCommand::Ended { guid, cell, outcome: TaskResult::default(), created_at: None };
    cluster.propose(Command::Task(ended)).await;
    cluster.call("DELETE", "/v1/tasks/t", "", 200).await;

    assert!(cluster.text("/v1/tasks/t/logs").await.contains(r#""text":"done""#));
    cluster.call("GET", "/v1/tasks/other/logs", "", 404).await;
}

#[tokio::test]
async fn a_machine_is_accepted_by_its_name_its_node_id_and_its_cell_id() {
    let cluster = Cluster::start().await;
    let work = |key: &str, guid: &str, cell: &str| {
        let action = json!({ "run": { "path": "p", "user": "u" } });
        json!({ key: guid, "domain": "d", "rootfs": "preloaded:cflinuxfs2", "action": action, "cell": cell })
            .to_string()
    };
    for form in ["web-9", "9", "cell-9"] {
        let desired = format!("desired-{form}");
        let applied = format!("applied-{form}");
        let writes = [
            ("PUT", format!("/cluster/v1/volumes/{form}"), json!({ "cell": form }).to_string(), 200),
            ("POST", "/v1/tasks".to_owned(), work("task_guid", form, form), 201),
            ("POST", "/v1/desired_lrps".to_owned(), work("process_guid", &desired, form), 201),
            ("PUT", format!("/cluster/v1/lrps/{applied}"), work("process_guid", &applied, form), 202),
            ("POST", format!("/cluster/v1/nodes/{form}/undrain"), String::new(), 202),
        ];
        for (method, path, body, status) in writes {
            cluster.call(method, &path, &body, status).await;
        }
        let reads = [
            ("/cluster/v1/volumes/", "/cell", "cell-9"),
            ("/v1/tasks/", "/cell", "cell-9"),
            ("/v1/desired_lrps/desired-", "/cell", "cell-9"),
            ("/v1/desired_lrps/applied-", "/cell", "cell-9"),
            ("/cluster/v1/cells/", "/cell_id", "cell-9"),
            ("/cluster/v1/cells?node=", "/0/cell_id", "cell-9"),
            ("/cluster/v1/machines/", "/name", "web-9"),
            ("/cluster/v1/machines?node=", "/machines/0/name", "web-9"),
            ("/cluster/v1/events?kind=node&limit=1&node=", "/events/0/node_name", "web-9"),
        ];
        for (path, field, expected) in reads {
            let found = cluster.json(&format!("{path}{form}")).await;
            assert_eq!(found.pointer(field), Some(&json!(expected)), "{path}{form}: {found}");
        }
        for (path, shown) in
            [("/ui/nodes/", "Node web-9"), ("/ui/cluster?drain=", "If node web-9 is drained")]
        {
            assert!(cluster.text(&format!("{path}{form}")).await.contains(shown), "{path}{form}");
        }
    }
    cluster.call("POST", "/v1/tasks", &work("task_guid", "t", "web-999"), 400).await;

    cluster.call("PATCH", "/cluster/v1/nodes/8/labels", r#"{"name":"cell-9"}"#, 200).await;
    assert_eq!(cluster.json("/cluster/v1/machines/cell-9").await["id"], 8);
    assert_eq!(cluster.json("/cluster/v1/cells/cell-9").await["node"], 9);
}

#[tokio::test]
async fn errors_name_machines_and_stored_messages_do_so_from_version_5_on() {
    let cluster = Cluster::start().await;
    let shows = async |method: &str, path: &str, body: &str, status: u16, expected: &str| {
        let response = cluster.call(method, path, body, status).await;
        assert!(String::from_utf8_lossy(response.body()).contains(expected), "{path}: {response:?}");
    };
    let volume = "/cluster/v1/volumes/data";
    cluster.call("PATCH", "/cluster/v1/nodes/1/labels", r#"{"name":"s1"}"#, 200).await;
    cluster.call("PUT", volume, r#"{"cell":"9"}"#, 200).await;
    shows("PUT", volume, r#"{"cell":"8"}"#, 409, "volume data exists already on web-9").await;
    shows("DELETE", "/cluster/v1/nodes/9", "", 409, "node web-9 has volumes (data)").await;
    shows("PUT", "/cluster/v1/version", r#"{"finalize":true,"without":[1]}"#, 409, "node s1 is active").await;

    // The output of node 3 is unreachable.
    let lrp = r#"{"process_guid":"web","domain":"d","rootfs":"preloaded:cflinuxfs2","instances":1,
        "cell":"3","action":{"run":{"path":"p","user":"u"}}}"#;
    cluster.call("POST", "/v1/desired_lrps", lrp, 201).await;
    let key = key("web/0").unwrap();
    let tag = cluster.node.cluster.view().state().lrps.group(&key).unwrap().instance.as_ref().unwrap().tag;
    let instance = InstanceKey { instance_guid: 1, cell: incarnation(3) };
    let results = AuctionResults { placements: vec![Placement { key, tag, instance }], failures: vec![] };
    cluster.propose(Command::Lrp(LrpCommand::Place(Box::new(results)))).await;
    for (path, status) in [("/v1/actual_lrps/web/index/0/logs", 503), ("/cluster/v1/lrps/web/output", 200)] {
        shows("GET", path, "", status, "the output is on node web-3, which does not respond").await;
    }

    cluster.call("POST", "/cluster/v1/nodes/3/drain", "", 202).await;
    let stored_messages_show = async |server: &str, cell: &str| {
        let refusal = format!("node {server} is a server");
        let pinned = format!("pinned to {cell}, which");
        shows("PATCH", "/cluster/v1/nodes/1/labels", r#"{"reserved":true}"#, 400, &refusal).await;
        shows("GET", "/cluster/v1/lrps/web/explain", "", 200, &pinned).await;
    };
    stored_messages_show("1", "cell-3").await;
    cluster.node.raise_to(versions::V5).await;
    stored_messages_show("s1", "web-3").await;
}
