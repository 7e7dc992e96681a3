//! `capstan ui`.

use serde_json::{Value, json};

use crate::{
    failure::Exit,
    testing::{Reply, node, ok, run},
};

/// The rules for callers.
fn rules(required: bool) -> Reply {
    let caller = json!({ "name": "ann", "roles": ["reader"], "token": null });
    let status = json!({ "required": required, "strict": false, "admin_roles": ["admin"], "caller": caller });
    ok("GET /cluster/v1/auth ", status.to_string())
}

#[tokio::test]
async fn a_node_on_this_machine_is_opened_directly() {
    let node = node(vec![rules(false), ok("GET /health ", "{}")]).await;
    for (page, address) in [
        (None, "/ui/"),
        (Some("requests"), "/ui/requests"),
        (Some("/ui/events?at=2026-11-21T02:50Z"), "/ui/events?at=2026-11-21T02:50Z"),
    ] {
        let line: Vec<&str> = ["ui", "--no-open"].into_iter().chain(page).collect();
        let ran = run(&node, &line).await;
        assert_eq!((ran.out, ran.exit), (format!("http://{node}{address}\n"), Exit::Done), "{}", ran.err);
        assert_eq!(ran.err, "", "nobody has to sign in");
    }
}

#[tokio::test]
async fn where_calls_need_a_token_the_address_signs_in() {
    let code = json!({ "code": "aa.5ec", "expires_at": "2026-11-20T14:18:00Z" }).to_string();
    let created = Reply { call: "POST /cluster/v1/auth/sessions/codes ", status: "201 Created", body: code };
    let node = node(vec![rules(true), ok("GET /health ", "{}"), created]).await;
    let ran = run(&node, &["ui", "--no-open", "cluster"]).await;
    assert_eq!((ran.out, ran.exit), (format!("http://{node}/ui/cluster#code=aa.5ec\n"), Exit::Done));
    assert_eq!(ran.err, "the address signs in once, within a minute\n");
    let ran = run(&node, &["ui", "--no-open", "-o", "json"]).await;
    let printed: Value = serde_json::from_str(&ran.out).unwrap();
    assert_eq!(printed["address"], format!("http://{node}/ui/#code=aa.5ec"));
    assert_eq!(printed["expires_at"], "2026-11-20T14:18:00Z");
}

#[tokio::test]
async fn a_page_has_a_legal_address() {
    for page in ["a page", "requests#x", "ä"] {
        let ran = run("", &["ui", "--no-open", page]).await;
        assert!(ran.exit == Exit::Usage && ran.err.contains("is not the address of a page"), "{}", ran.err);
    }
}
