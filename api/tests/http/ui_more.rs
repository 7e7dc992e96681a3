//! The pages of events, specs, triggers, variables, secrets and access.

use bytes::Bytes;
use capstan_model::{
    machine::{command::Command, versions},
    requests::triggers::{DeclaredTrigger, TriggerCommand, TriggerSource},
};
use capstan_raft_store::handle::ProposeOptions;
use http::{
    Request, Response, StatusCode,
    header::{AUTHORIZATION, ETAG, IF_MATCH, IF_NONE_MATCH},
};
use serde_json::{Value, json};

use crate::node::TestNode;

const SPECS: &str = "
sequences:
  NAME:
    request: true
    args: {static: [{name: ms, default: 1}]}
    nodes:
      wait: {category: job, type: sleep, args: [{expected: duration, given: ms}]}
";

async fn call(node: &TestNode, request: http::request::Builder, body: impl Into<Bytes>) -> Response<Bytes> {
    node.api.call(request.body(body.into()).unwrap()).await
}

fn text(response: &Response<Bytes>) -> &str {
    std::str::from_utf8(response.body()).unwrap()
}

async fn page(node: &TestNode, path: &str) -> String {
    let response = call(node, Request::get(path), "").await;
    assert_eq!(response.status(), StatusCode::OK, "{path}: {}", text(&response));
    text(&response).to_owned()
}

fn has(page: &str, parts: &[&str]) {
    for part in parts {
        assert!(page.contains(part), "{part} in {page}");
    }
}

async fn set(node: &TestNode, name: &str) {
    let response = call(node, Request::put(format!("/cluster/v1/variables/{name}")), "secret-value").await;
    assert!(response.status().is_success(), "{response:?}");
}

#[tokio::test]
async fn later_events_are_counted_and_filters_select() {
    let node = TestNode::start().await;
    set(&node, "first").await;
    let newest = page(&node, "/ui/events?kind=variable").await;
    has(&newest, &["variable <a href=\"/ui/variables?name=first\">first</a> was set, revision 1"]);
    assert!(!newest.contains("/ui/nodes/"), "{newest}");
    let (_, address) = newest.split_once("data-address=\"").unwrap();
    let address = address.split('"').next().unwrap().replace("&amp;", "&");
    set(&node, "second").await;
    let same = page(&node, &address).await;
    has(&same, &["1 newer · show", "name=first"]);
    assert!(!same.contains("name=second"), "{same}");
    has(&page(&node, "/ui/events?at=now").await, &["name=second", "<li class=\"mark\" id=\"at\">"]);
    has(&page(&node, "/ui/events?node=x").await, &["&quot;x&quot; is not the name or id of a node"]);
}

#[tokio::test]
async fn no_page_has_the_value_of_a_variable() {
    let node = TestNode::start().await;
    set(&node, "greeting").await;
    for path in ["/ui/variables", "/ui/variables?name=greeting", "/ui/events"] {
        let shown = page(&node, path).await;
        assert!(shown.contains("greeting") && !shown.contains("secret-value"), "{shown}");
    }
    has(&page(&node, "/ui/variables?name=greeting").await, &["greeting</a> was set, revision 1"]);
    has(&page(&node, "/ui/variables?prefix=gr").await, &["name=greeting"]);
    has(&page(&node, "/ui/variables?prefix=x").await, &["No variable has such a name."]);
    has(&page(&node, "/ui/variables?name=new").await, &["does not exist", "data-seen=\"*\""]);
    has(&page(&node, "/ui/variables?name=a+b").await, &["is not a variable name"]);
}

#[tokio::test]
async fn a_file_of_steps_shows_in_its_form_its_trigger_and_its_secret() {
    let node = TestNode::start().await;
    node.raise_to(versions::V4).await;
    let put = call(&node, Request::put("/cluster/v1/secrets/hook"), "secret-value").await;
    assert_eq!(put.status(), StatusCode::OK, "{}", text(&put));
    let spec = "
description: Ship the shop
args: {stage: {choices: [qa, live], default: qa}, force: false}
triggers: {github: {webhook: hook}}
steps: {wait: {sleep: 1s}}
";
    let body = json!({ "files": [{ "path": "ship.yaml", "text": spec }] }).to_string();
    let pushed = call(&node, Request::put("/cluster/v1/specs").header(IF_NONE_MATCH, "*"), body).await;
    assert_eq!(pushed.status(), StatusCode::OK, "{}", text(&pushed));
    let form = page(&node, "/ui/start/ship?plan=1&arg.stage=live&arg.force=false&arg.force=true").await;
    has(
        &form,
        &["Ship the shop", "value=\"live\" selected", "value=\"true\" checked", "Nothing has started"],
    );
    let secrets = page(&node, "/ui/secrets").await;
    assert!(secrets.contains("request ship") && !secrets.contains("secret-value"), "{secrets}");

    // This node has no scheduler, which would declare the trigger.
    let specs = node.cluster.view().state().specs.current_id().unwrap();
    let when = TriggerSource::Webhook { secret: "hook".parse().unwrap() };
    let triggers =
        vec![DeclaredTrigger { name: "ship/github".into(), when, next: None, is_of_cluster: false }];
    let declare = Command::Trigger(TriggerCommand::Declare { specs, triggers });
    node.cluster.propose(declare, ProposeOptions::progress()).await.unwrap().reply.unwrap();
    let pause = "/cluster/v1/triggers/ship/github/pause";
    has(&page(&node, "/ui/triggers?name=git").await, &[pause, "never ran"]);
    assert_eq!(call(&node, Request::post(pause), "").await.status(), StatusCode::OK);
    has(&page(&node, "/ui/triggers").await, &["/ship/github/resume"]);
    has(&page(&node, "/ui/triggers?name=x").await, &["No name contains this string."]);
}

/// Pushes a file with a request of this name, in place of the version `seen`. Returns the new version.
async fn push(node: &TestNode, name: &str, seen: Option<&str>) -> String {
    let request = Request::put("/cluster/v1/specs");
    let request = match seen {
        Some(seen) => request.header(IF_MATCH, format!("\"{seen}\"")),
        None => request.header(IF_NONE_MATCH, "*"),
    };
    let body = json!({ "files": [{ "path": "a.yaml", "text": SPECS.replace("NAME", name) }] }).to_string();
    let response = call(node, request, body).await;
    assert_eq!(response.status(), StatusCode::OK, "{}", text(&response));
    response.headers()[ETAG].to_str().unwrap().trim_matches('"').to_owned()
}

#[tokio::test]
async fn an_older_version_of_the_specs_can_be_compared_and_restored() {
    let node = TestNode::start().await;
    let old = push(&node, "old-request", None).await;
    let new = push(&node, "new-request", Some(&old)).await;
    let specs = page(&node, "/ui/specs").await;
    has(&specs, &["<a class=\"go\" href=\"/ui/start/new-request\">new-request</a>", &old, &new]);
    assert!(!specs.contains("/ui/start/old-request"), "{specs}");
    has(&page(&node, &format!("/ui/specs?version={old}")).await, &["file=a.yaml", "Revert…"]);
    let file = page(&node, &format!("/ui/specs?version={}&file=a.yaml", &old[..8])).await;
    has(&file, &["<li id=\"L3\">  old-request:</li>"]);

    let seen = format!("data-seen=\"&quot;{new}&quot;\"");
    let path = format!("/cluster/v1/specs/{old}/revert");
    let difference = page(&node, &format!("/ui/specs?from={new}&to={old}")).await;
    has(&difference, &["-   new-request:", "+   old-request:", &*seen, &format!("data-path=\"{path}\"")]);
    let reverted = call(&node, Request::post(&path).header(IF_MATCH, format!("\"{new}\"")), "").await;
    assert_eq!(reverted.status(), StatusCode::OK, "{}", text(&reverted));
    has(&page(&node, "/ui/specs").await, &["/ui/start/old-request"]);

    for (path, status) in [
        ("/ui/specs?version=ffff", StatusCode::NOT_FOUND),
        ("/ui/specs?version=current&file=b.yaml", StatusCode::BAD_REQUEST),
    ] {
        assert_eq!(call(&node, Request::get(path), "").await.status(), status, "{path}");
    }
}

#[tokio::test]
async fn only_admins_see_tokens_and_the_audit() {
    let node = TestNode::start().await;
    let create = |name: &str, role: &str, by: &str| {
        let request = Request::post("/cluster/v1/auth/tokens");
        let request =
            if by.is_empty() { request } else { request.header(AUTHORIZATION, format!("Bearer {by}")) };
        let body = json!({ "name": name, "roles": [role] }).to_string();
        node.api.call(request.body(Bytes::from(body)).unwrap())
    };
    let token = |response: &Response<Bytes>| {
        let created: Value = serde_json::from_slice(response.body()).unwrap();
        created["token"].as_str().unwrap_or_else(|| panic!("{created}")).to_owned()
    };
    let root = token(&create("root", "admin", "").await);
    let require = Request::patch("/cluster/v1/auth").header(AUTHORIZATION, format!("Bearer {root}"));
    assert_eq!(call(&node, require, "{\"required\":true}").await.status(), StatusCode::OK);
    let ann = token(&create("ann", "reader", &root).await);

    let read = async |path: &str, by: &str| {
        let request = Request::get(path).header(AUTHORIZATION, format!("Bearer {by}"));
        text(&call(&node, request, "").await).to_owned()
    };
    has(
        &read("/ui/access", &ann).await,
        &["signed in as <b>ann</b>", "needs the role operator or variables:write or admin"],
    );
    has(&read("/ui/access?view=tokens", &root).await, &["<b>ann</b>", "<b>root</b>"]);
    let by_root = "/ui/access?view=audit&caller=root&operation=auth%3Aadmin";
    has(&read(by_root, &root).await, &["for ann with reader", "<option value=\"auth:admin\" selected>"]);
    has(&read("/ui/access?view=tokens&name=ci&role=deploy&role=a,b", &root).await, &["<b>a, b, deploy</b>"]);
    for view in ["tokens", "audit"] {
        let refused = read(&format!("/ui/access?view={view}"), &ann).await;
        assert!(refused.contains("needs the role admin") && !refused.contains("<b>root</b>"), "{refused}");
    }
}
