//! The web UI: the way to its pages, signing in, and the stream of an open page.

use std::time::Duration;

use bytes::Bytes;
use capstan_api::ResponseBody;
use futures::StreamExt;
use http::{HeaderMap, Request, Response, StatusCode};
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::node::TestNode;

/// Reached only if something hangs.
const PATIENCE: Duration = Duration::from_secs(20);
const SESSIONS: &str = "/cluster/v1/auth/sessions";
const CODES: &str = "/cluster/v1/auth/sessions/codes";

/// Makes a call with this token.
async fn call(node: &TestNode, method: &str, path: &str, token: &str, body: &Value) -> Response<Bytes> {
    let mut request = Request::builder().method(method).uri(path);
    if !token.is_empty() {
        request = request.header("authorization", format!("Bearer {token}"));
    }
    let body = if body.is_null() { Bytes::new() } else { body.to_string().into() };
    node.api.call(request.body(body).unwrap()).await
}

async fn get(node: &TestNode, path: &str, token: &str) -> Response<Bytes> {
    call(node, "GET", path, token, &Value::Null).await
}

fn text(response: &Response<Bytes>) -> &str {
    std::str::from_utf8(response.body()).unwrap()
}

fn member(response: &Response<Bytes>, name: &str) -> String {
    let body: Value = serde_json::from_slice(response.body()).unwrap();
    body[name].as_str().unwrap_or_else(|| panic!("{body}")).to_owned()
}

/// A node that requires tokens, and the token of its administrator.
async fn guarded() -> (TestNode, String) {
    let node = TestNode::start().await;
    node.raise().await;
    let root = token(&node, "", "root", "admin").await;
    let required = call(&node, "PATCH", "/cluster/v1/auth", &root, &json!({ "required": true })).await;
    assert_eq!(required.status(), StatusCode::OK);
    (node, root)
}

async fn token(node: &TestNode, by: &str, name: &str, role: &str) -> String {
    let create = json!({ "name": name, "roles": [role] });
    member(&call(node, "POST", "/cluster/v1/auth/tokens", by, &create).await, "token")
}

/// Signs a browser in as the caller of a token.
async fn session(node: &TestNode, token: &str) -> String {
    let code = member(&call(node, "POST", CODES, token, &Value::Null).await, "code");
    member(&call(node, "POST", SESSIONS, "", &json!({ "code": code })).await, "token")
}

/// The lines of an open page.
struct Lines {
    body: ResponseBody,
    rest: String,
}

impl Lines {
    async fn open(node: &TestNode, page: &str, version: &str, token: &str) -> Self {
        let page = page.replace('/', "%2F");
        let mut request = Request::get(format!("/ui/live?page={page}&version={version}"));
        if !token.is_empty() {
            request = request.header("authorization", format!("Bearer {token}"));
        }
        let response = node.api.open(request.body(Bytes::new()).unwrap()).await;
        assert_eq!(response.status(), StatusCode::OK);
        Self { body: response.into_body(), rest: String::new() }
    }

    /// The next line; `None` if the stream broke off.
    async fn any(&mut self) -> Option<String> {
        loop {
            if let Some((line, rest)) = self.rest.split_once('\n') {
                let line = line.to_owned();
                self.rest = rest.to_owned();
                return Some(line);
            }
            let piece = timeout(PATIENCE, self.body.next()).await.expect("something happens");
            self.rest.push_str(std::str::from_utf8(&piece?.ok()?).unwrap());
        }
    }

    /// The next line that changes the page.
    async fn change(&mut self) -> String {
        loop {
            let line = self.any().await.expect("the stream continues");
            if !line.is_empty() && !line.starts_with("[\"state\"") {
                return line;
            }
        }
    }

    /// Waits until the stream breaks off.
    async fn broken(mut self) {
        while self.any().await.is_some() {}
    }
}

/// The version that a document names.
fn version(document: &str) -> &str {
    let (_, rest) = document.split_once("data-version=\"").unwrap_or_else(|| panic!("{document}"));
    rest.split('"').next().unwrap()
}

#[tokio::test]
async fn browsers_are_led_to_the_pages() {
    let node = TestNode::start().await;
    let accepting = |types: &'static str| {
        let request = Request::get("/").header("accept", types).body(Bytes::new()).unwrap();
        node.api.call(request)
    };
    let led = accepting("text/html,application/xhtml+xml;q=0.9,*/*;q=0.8").await;
    assert_eq!((led.status(), &led.headers()["location"]), (StatusCode::SEE_OTHER, &"/ui/".parse().unwrap()));
    let other = accepting("*/*").await;
    assert_eq!(other.status(), StatusCode::NOT_FOUND);
    assert_eq!(member(&other, "code"), "no_such_route");
    assert_eq!(get(&node, "/ui", "").await.headers()["location"], "/ui/");
}

#[tokio::test]
async fn every_answer_has_the_headers_that_protect_it() {
    let (node, root) = guarded().await;
    let check = |path: &str, headers: &HeaderMap| {
        let policy = headers["content-security-policy"].to_str().unwrap();
        assert!(policy.starts_with("default-src 'none'; script-src 'self'; "), "{path}: {policy}");
        assert!(!policy.contains("unsafe"), "{path}: {policy}");
        assert_eq!(headers["x-content-type-options"], "nosniff", "{path}");
        assert_eq!(headers["referrer-policy"], "same-origin", "{path}");
    };
    let home = get(&node, "/ui/", &root).await;
    assert_eq!(home.status(), StatusCode::OK);
    for path in ["/ui/", "/ui/nope", "/ui/assets/nope.js", "/ui/live?page=x"] {
        for token in ["", &root, "00.00"] {
            let response = get(&node, path, token).await;
            check(path, response.headers());
            assert_eq!(response.headers()["cache-control"], "no-store", "{path}");
        }
    }
    let script = text(&home).split("<script src=\"").nth(1).and_then(|rest| rest.split('"').next()).unwrap();
    let script = get(&node, script, "").await;
    check("the script", script.headers());
    assert_eq!(script.status(), StatusCode::OK);
    assert_eq!(script.headers()["cache-control"], "public, max-age=31536000, immutable");
}

#[tokio::test]
async fn without_a_token_there_is_only_a_frame() {
    let (node, root) = guarded().await;
    let secret = call(&node, "PUT", "/cluster/v1/variables/secret-name", &root, &json!(1)).await;
    assert_eq!(secret.status(), StatusCode::CREATED);
    for path in ["/ui/", "/ui/variables", "/ui/nope"] {
        let frame = get(&node, path, "").await;
        assert_eq!(frame.status(), StatusCode::OK, "{path}");
        assert!(text(&frame).contains("data-frame") && !text(&frame).contains("secret-name"), "{path}");
    }
    assert!(text(&get(&node, "/ui/variables", &root).await).contains("secret-name"));
    // After a challenge to Basic, a browser would keep the credentials, and send them for pages of other
    // sites too.
    for path in ["/ui/", "/ui/live?page=%2Fui%2F"] {
        let refused = get(&node, path, "00.00").await;
        assert_eq!(refused.status(), StatusCode::UNAUTHORIZED, "{path}");
        assert_eq!(refused.headers()["www-authenticate"], "Bearer realm=\"capstan\"", "{path}");
    }
    let by_script = Request::get("/cluster/v1/status").header("x-capstan-page", "shown");
    let refused = node.api.call(by_script.body(Bytes::new()).unwrap()).await;
    assert_eq!(refused.headers()["www-authenticate"], "Bearer realm=\"capstan\"");
}

#[tokio::test]
async fn a_page_names_the_missing_role() {
    let (node, root) = guarded().await;
    let deploy = token(&node, &root, "ann", "deploy").await;
    let refused = get(&node, "/ui/variables", &deploy).await;
    assert_eq!(refused.status(), StatusCode::FORBIDDEN);
    assert!(text(&refused).contains("an admin role or one of reader, operator, read"), "{}", text(&refused));
    assert_eq!(get(&node, "/ui/requests", &deploy).await.status(), StatusCode::OK);
}

#[tokio::test]
async fn an_open_page_gets_what_changes() {
    let node = TestNode::start().await;
    let put = |name: &str| {
        let request = Request::put(format!("/cluster/v1/variables/{name}")).body(Bytes::from_static(b"1"));
        node.api.call(request.unwrap())
    };
    put("first").await;
    let document = get(&node, "/ui/variables", "").await;
    let mut current = Lines::open(&node, "/ui/variables", version(text(&document)), "").await;
    put("second").await;
    let change = current.change().await;
    assert!(change.contains("second") && change.ends_with("\"]]"), "{change}");
    // A browser with another version gets the whole page first.
    let mut old = Lines::open(&node, "/ui/variables", "old", "").await;
    let whole = old.change().await;
    assert!(whole.contains("[\"all\",") && whole.contains("first") && whole.contains("second"), "{whole}");
    put("third").await;
    assert_eq!(old.change().await, current.change().await, "both have the same version");
}

#[tokio::test]
async fn an_open_page_has_heartbeats() {
    let node = TestNode::with_heartbeats(Duration::from_millis(20)).await;
    let mut lines = Lines::open(&node, "/ui/variables", "", "").await;
    lines.change().await;
    while !lines.any().await.expect("the stream continues").is_empty() {}
}

#[tokio::test]
async fn an_open_page_ends_with_its_node_or_its_token() {
    let (node, root) = guarded().await;
    let session = session(&node, &root).await;
    let by_session = Lines::open(&node, "/ui/variables", "", &session).await;
    assert_eq!(
        call(&node, "DELETE", SESSIONS, &session, &Value::Null).await.status(),
        StatusCode::NO_CONTENT
    );
    by_session.broken().await;
    let by_root = Lines::open(&node, "/ui/variables", "", &root).await;
    let drained = call(&node, "POST", "/cluster/v1/nodes/1/drain", &root, &Value::Null).await;
    assert_eq!(drained.status(), StatusCode::ACCEPTED);
    by_root.broken().await;
    let refused = get(&node, "/ui/live?page=%2Fui%2F", &root).await;
    assert_eq!(
        (refused.status(), member(&refused, "code")),
        (StatusCode::SERVICE_UNAVAILABLE, "draining".into())
    );
}

#[tokio::test]
async fn an_open_page_follows_the_rights_of_its_reader() {
    let (node, root) = guarded().await;
    let boss = token(&node, &root, "ann", "boss").await;
    let set_admins = async |roles: Value| {
        let change = json!({ "admin_roles": roles });
        assert_eq!(call(&node, "PATCH", "/cluster/v1/auth", &root, &change).await.status(), StatusCode::OK);
    };
    set_admins(json!(["admin", "boss"])).await;
    let mut lines = Lines::open(&node, "/ui/variables", "", &boss).await;
    let whole = lines.change().await;
    assert!(!whole.contains("it takes an admin role"), "{whole}");
    set_admins(json!(["admin"])).await;
    let refused = lines.change().await;
    assert!(refused.contains("it takes an admin role"), "{refused}");
}

#[tokio::test]
async fn a_code_opens_one_session_with_the_rights_of_its_token() {
    let (node, root) = guarded().await;
    let reader = token(&node, &root, "ann", "reader").await;
    let code = call(&node, "POST", CODES, &reader, &Value::Null).await;
    assert_eq!(code.status(), StatusCode::CREATED);
    let code = member(&code, "code");
    assert_eq!(get(&node, "/cluster/v1/status", &code).await.status(), StatusCode::UNAUTHORIZED);
    let exchange = json!({ "code": code });
    let session = call(&node, "POST", SESSIONS, "", &exchange).await;
    assert_eq!(session.status(), StatusCode::CREATED);
    let again = call(&node, "POST", SESSIONS, "", &exchange).await;
    assert_eq!((again.status(), member(&again, "code")), (StatusCode::NOT_FOUND, "no_such_code".into()));
    let session = member(&session, "token");
    assert_eq!(get(&node, "/cluster/v1/status", &session).await.status(), StatusCode::OK);
    let put = call(&node, "PUT", "/cluster/v1/variables/a", &session, &json!(1)).await;
    assert_eq!(put.status(), StatusCode::FORBIDDEN);

    let listed: Value =
        serde_json::from_slice(get(&node, "/cluster/v1/auth/tokens", &root).await.body()).unwrap();
    let (id, _) = reader.split_once('.').unwrap();
    let sessions = listed["tokens"].as_array().unwrap().iter().filter(|token| token["session_of"] == id);
    assert_eq!(sessions.count(), 1, "{listed}");
    let revoked = call(&node, "DELETE", &format!("/cluster/v1/auth/tokens/{id}"), &root, &Value::Null).await;
    assert_eq!(revoked.status(), StatusCode::NO_CONTENT);
    assert_eq!(get(&node, "/cluster/v1/status", &session).await.status(), StatusCode::UNAUTHORIZED);
}

#[tokio::test]
async fn without_tokens_no_browser_needs_a_session() {
    let node = TestNode::start().await;
    let refused = call(&node, "POST", CODES, "", &Value::Null).await;
    assert_eq!(
        (refused.status(), member(&refused, "code")),
        (StatusCode::CONFLICT, "no_session_needed".into())
    );
    for code in ["", "x", "0000000000000000.x"] {
        let refused = call(&node, "POST", SESSIONS, "", &json!({ "code": code })).await;
        assert_eq!(refused.status(), StatusCode::NOT_FOUND, "{code:?}");
    }
}
