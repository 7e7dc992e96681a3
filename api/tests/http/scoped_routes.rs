//! Every route against a caller of `shop-staging`, who must neither change, use nor read what belongs to `shop`.
//!
//! Each line of `scoped_routes.cases` is `EXPECTED STATUS METHOD PATH [+HEADER:VALUE]… [BODY]`. The caller of
//! `shop-staging` makes the call first. Then the caller of `shop` makes it, and must get `STATUS`.
//!
//! | `EXPECTED` | the caller of `shop-staging` gets |
//! |---|---|
//! | `denied` | a denial |
//! | `absent` | 404 |
//! | `hidden` | `STATUS` without the word `till`, which the response for `shop` has |
//! | `shared` | `STATUS` without that word |
//!
//! With `root`, only an admin makes the call. `cell` runs a step of [`cells::step`]. `let NAME POINTER` sets `$NAME`
//! to a part of the last response. `$own` is the project of the caller. `declare` adds a trigger.
//! `offers PAGE HTML` expects this button for the caller of `shop`, and not for readers.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use capstan_api::{
    Api, ApiParts, Permission, ProjectAccess, Route, all_routes,
    ports::{
        ExecAccepted, ExecError, ExecInput, ExecOutput, ExecResult, ExecSessions, ExecStart, SessionKey,
    },
};
use capstan_model::{
    auth::Author,
    ids::NodeId,
    machine::{command::Command, state::State, versions::NEWEST},
    requests::triggers::{DeclaredTrigger, TriggerCommand, TriggerSource},
};
use capstan_raft_store::handle::ProposeOptions;
use futures::{StreamExt, future};
use http::Request;
use serde_json::{Value, json};

use crate::{
    cells,
    node::{HostClock, TestNode, parts},
};

/// In the names of all objects of `shop`.
const MARK: &str = "till";

#[tokio::test]
async fn no_route_crosses_projects() {
    let node = TestNode::start().await;
    node.raise_to(NEWEST).await;
    let clock = Arc::new(HostClock(Instant::now()));
    let api = Api::new(ApiParts { exec: Arc::new(AnySession), clock, ..parts(&node.cluster) });
    let root = token(&api, "", &["admin".to_owned()]).await;
    assert_eq!(call(&api, &root, r#"PATCH /cluster/v1/auth {"required":true}"#).await.status, 200);
    let owner = member(&api, &root, "shop").await;
    let stranger = member(&api, &root, "shop-staging").await;

    let readers =
        [token(&api, &root, &["reader".into()]).await, token(&api, &root, &["reader@shop".into()]).await];

    let mut faults = Vec::new();
    let mut covered = BTreeSet::new();
    let mut values = BTreeMap::<String, String>::new();
    let mut last = Value::Null;
    let cases = std::fs::read_to_string("tests/http/scoped_routes.cases").unwrap();
    for line in cases.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let line = values.iter().fold(line.to_owned(), |line, (name, value)| line.replace(name, value));
        let (expected, rest) = word(&line);
        let before = node.cluster.view();
        let (second, rest) = word(rest);
        if expected == "cell" {
            let done = cells::step(&node.cluster, second, (!rest.is_empty()).then_some(rest), "").await;
            faults.extend(done.err().map(|error| format!("{line}\n  {error}")));
            continue;
        }
        if expected == "declare" {
            declare(&node, second).await;
            continue;
        }
        if expected == "offers" {
            for token in readers.iter().chain([&owner]) {
                let got = call(&api, token, &format!("GET {second}")).await;
                if got.status != 200 || got.body.contains(rest) != (*token == owner) {
                    faults.push(format!("{line}\n  {} {}", got.status, got.body));
                }
            }
            continue;
        }
        if expected == "let" {
            let value = last.pointer(rest).and_then(Value::as_str).unwrap_or("unset");
            values.insert(format!("${second}"), value.replace('/', "%2F"));
            continue;
        }
        let status: u16 = second.parse().unwrap();
        if expected != "root" {
            let route = route_of(rest);
            covered.insert((route.method, route.path));
            let got = call(&api, &stranger, &rest.replace("$own", "shop-staging")).await;
            let is_right = match expected {
                "denied" => got.is_denied,
                "absent" => got.status == 404,
                "hidden" | "shared" => got.status == status && !got.has_mark(),
                other => panic!("unknown expectation {other}"),
            };
            if !is_right || !has_same_objects(before.state(), node.cluster.view().state()) {
                faults.push(format!("{line}\n  shop-staging: {} {}", got.status, got.body));
            }
        }
        let got =
            call(&api, if expected == "root" { &root } else { &owner }, &rest.replace("$own", "shop")).await;
        if got.status != status || (expected == "hidden" && !got.has_mark()) {
            faults.push(format!("{line}\n  shop: {} {}", got.status, got.body));
        }
        last = serde_json::from_str(&got.body).unwrap_or_default();
    }

    for route in all_routes().filter(|route| route.permission != Permission::Open) {
        let example = format!("{} {}", route.method, route.example_path());
        if route.scoped != ProjectAccess::Denied {
            faults.extend(
                (!covered.contains(&(route.method, route.path))).then(|| format!("{example} has no case")),
            );
        } else if !call(&api, &stranger, &example).await.is_denied {
            faults.push(format!("{example} is not denied"));
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[tokio::test]
async fn a_stream_ends_when_a_new_project_takes_over_names() {
    let node = TestNode::start().await;
    node.raise_to(NEWEST).await;
    let root = token(&node.api, "", &["admin".to_owned()]).await;
    let shop = member(&node.api, &root, "shop").await;
    let stream = node.api.open(request(&shop, "GET /cluster/v1/events")).await;
    assert_eq!(stream.status(), 200);
    member(&node.api, &root, "shop-staging").await;
    assert!(stream.into_body().next().await.unwrap().is_err());
}

/// The clock of this API is frozen in the past.
#[tokio::test]
async fn a_start_that_would_come_early_is_refused() {
    let node = TestNode::start().await;
    node.raise_to(NEWEST).await;
    let root = token(&node.api, "", &["admin".to_owned()]).await;
    let start = r#"POST /cluster/v1/requests/scheduled {"type":"any","at":"2030-01-01T00:00:00Z"}"#;
    let body = node.api.open(request(&root, start)).await.into_body().next().await.unwrap().unwrap();
    assert!(String::from_utf8_lossy(&body).contains("would start early"), "{body:?}");
}

/// Creates a project, and returns a token with all roles in it.
async fn member(api: &Api, root: &str, project: &str) -> String {
    let body = json!({ "name": project, "allow_host": true, "hosts": [format!("*.{project}.internal")] });
    let created = call(api, root, &format!("POST /cluster/v1/projects {body}")).await;
    assert_eq!(created.status, 201, "{}", created.body);
    token(api, root, &["admin", "operator", "specs:write"].map(|role| format!("{role}@{project}"))).await
}

/// Stands in for the scheduler.
async fn declare(node: &TestNode, trigger: &str) {
    let Some(specs) = node.cluster.view().state().specs.current_id() else { return };
    let when = TriggerSource::Webhook { secret: "shop/till".parse().unwrap() };
    let triggers = vec![DeclaredTrigger { name: trigger.into(), when, next: None, is_of_cluster: false }];
    let declare = Command::Trigger(TriggerCommand::Declare { specs, triggers });
    node.cluster.propose(declare, ProposeOptions::progress()).await.unwrap().reply.unwrap();
}

async fn token(api: &Api, by: &str, roles: &[String]) -> String {
    let body = json!({ "name": "ann", "roles": roles });
    let created = call(api, by, &format!("POST /cluster/v1/auth/tokens {body}")).await;
    serde_json::from_str::<Value>(&created.body).unwrap()["token"].as_str().unwrap().to_owned()
}

fn has_same_objects(before: &State, after: &State) -> bool {
    (&after.lrps, &after.tasks, &after.volumes, &after.blobs, &after.certificates)
        == (&before.lrps, &before.tasks, &before.volumes, &before.blobs, &before.certificates)
        && (&after.requests, &after.specs, &after.triggers, &after.secrets, &after.variables)
            == (&before.requests, &before.specs, &before.triggers, &before.secrets, &before.variables)
        && after.backups == before.backups
}

fn word(line: &str) -> (&str, &str) {
    line.split_once(' ').unwrap_or((line, ""))
}

fn route_of(line: &str) -> &'static Route {
    let request = request("", line);
    let given: Vec<&str> = request.uri().path().split('/').collect();
    let matching = all_routes().filter(|route| {
        route.method == request.method().as_str()
            && route.path.split('/').count() == given.len()
            && route.path.split('/').zip(&given).all(|(own, given)| own == *given || own.starts_with('{'))
    });
    matching.min_by_key(|route| route.path.matches('{').count()).expect(line)
}

fn request(token: &str, line: &str) -> Request<Bytes> {
    let (method, rest) = word(line);
    let (path, mut body) = word(rest);
    let mut request = Request::builder().method(method).uri(path).header("Content-Type", "application/json");
    while let Some((header, rest)) = body.strip_prefix('+').map(word) {
        let (name, value) = header.split_once(':').unwrap();
        request = request.header(name, value);
        body = rest;
    }
    if !token.is_empty() {
        request = request.header("Authorization", format!("Bearer {token}"));
    }
    request.body(Bytes::from(body.to_owned())).unwrap()
}

struct Outcome {
    status: u16,
    is_denied: bool,
    body: String,
}

impl Outcome {
    fn has_mark(&self) -> bool {
        self.body.split(|c: char| !c.is_ascii_alphanumeric()).any(|word| word == MARK)
    }
}

/// Reads an endless stream up to the LRP `PROJECT-sentinel`.
async fn call(api: &Api, token: &str, line: &str) -> Outcome {
    let (head, mut pieces) = api.open(request(token, line)).await.into_parts();
    let mut body = String::new();
    let read = async {
        while !body.contains("-sentinel")
            && let Some(piece) = pieces.next().await
        {
            body.push_str(&String::from_utf8_lossy(&piece.unwrap()));
        }
    };
    tokio::time::timeout(Duration::from_secs(30), read).await.expect(line);
    let is_denied =
        head.status == 403 || head.headers.get("X-Capstan-Code").is_some_and(|code| code == "denied");
    Outcome { status: head.status.as_u16(), is_denied, body }
}

/// Responds with 409 to each call that reaches a session.
struct AnySession;

impl ExecSessions for AnySession {
    fn create(&self, _: NodeId, _: Author, _: u128, _: ExecStart) -> ExecResult<u128> {
        Box::pin(future::ok(1))
    }

    fn write(&self, _: NodeId, _: SessionKey, _: ExecInput) -> ExecResult<ExecAccepted> {
        Box::pin(future::err(ExecError::NotRunning(String::new())))
    }

    fn read(&self, _: NodeId, _: SessionKey, _: u64) -> ExecResult<ExecOutput> {
        Box::pin(future::err(ExecError::NotRunning(String::new())))
    }
}
