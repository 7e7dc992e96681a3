//! Issuers, and the exchange of ID tokens. `node/tests/cluster/sso.rs` uses real providers.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use capstan_api::{Api, ApiParts};
use capstan_model::{auth::exchange::CALLER_TOKENS_MAX, machine::versions::V6};
use capstan_testing::provider::{FAR_FUTURE, FakeProvider, URL, id_token, sign};
use http::Request;
use serde_json::{Value, json};

use crate::node::{TestNode, parts};

struct World {
    node: TestNode,
    api: Api,
    provider: Arc<FakeProvider>,
}

fn issuer() -> Value {
    json!({ "issuer": URL, "audience": "capstan", "grants": [
        { "claims": { "repository_id": "42", "ref": "refs/heads/main" }, "roles": ["operator"] },
        { "claims": { "realm.groups": "dev" }, "roles": ["reader"] },
        { "claims": { "email": "root@example.com" }, "roles": ["admin"] },
    ] })
}

fn merged(mut value: Value, changes: &Value) -> Value {
    value.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    value
}

/// An ID token that the first grant matches, apart from these changes.
fn of_main(key: u8, changes: Value) -> String {
    id_token(key, &merged(json!({ "repository_id": 42, "ref": "refs/heads/main" }), &changes))
}

fn assert_says(body: &Value, text: &str) {
    assert!(body["message"].as_str().unwrap().contains(text), "{body} lacks {text}");
}

impl World {
    async fn start() -> Self {
        let node = TestNode::start().await;
        let provider = Arc::new(FakeProvider::default());
        node.raise_to(V6).await;
        let api = Api::new(ApiParts { providers: Arc::clone(&provider) as _, ..parts(&node.cluster) });
        let world = Self { node, api, provider };
        world.call("PUT", "auth/issuers", json!({ "ci": issuer() }), 200).await;
        world
    }

    async fn call(&self, method: &str, path: &str, body: Value, status: u16) -> Value {
        let request = Request::builder().method(method).uri(format!("/cluster/v1/{path}"));
        let sent = if body.is_null() { Bytes::new() } else { body.to_string().into() };
        let response = self.api.call(request.body(sent).unwrap()).await;
        assert_eq!(response.status(), status, "{method} {path} {body}: {:?}", response.body());
        serde_json::from_slice(response.body()).unwrap_or_default()
    }

    async fn exchange(&self, id_token: String, status: u16) -> Value {
        self.call("POST", "auth/exchange", json!({ "id_token": id_token }), status).await
    }

    /// The name and the roles of each token, sorted.
    fn tokens(&self) -> Vec<String> {
        let view = self.node.cluster.view();
        let tokens = view.state().auth.tokens();
        let mut tokens: Vec<_> =
            tokens.map(|token| format!("{} {}", token.caller, token.roles.join(","))).collect();
        tokens.sort();
        tokens
    }
}

#[tokio::test]
async fn a_rejection_names_its_check_and_stores_only_an_audit_record() {
    let world = World::start().await;
    let cases = [
        ("a.b".to_owned(), "not a signed JWT"),
        (sign(0, br#"{"alg":"EdDSA","crit":["b64"]}"#, b"{}"), "not a signed JWT"),
        (sign(0, br#"{"alg":"none"}"#, b"{}"), r#"the algorithm "none""#),
        (sign(0, br#"{"alg":"HS256"}"#, b"{}"), r#"the algorithm "HS256""#),
        (of_main(1, json!({})), "the signature"),
        (of_main(0, json!({ "iss": "https://other.test" })), r#"the issuer "https://other.test""#),
        (of_main(0, json!({ "aud": ["other"] })), r#"the audience ["other"]"#),
        (of_main(0, json!({ "aud": ["wiki", "capstan"], "azp": "wiki" })), r#"the client "wiki""#),
        (sign(0, br#"{"alg":"EdDSA","typ":"application/AT+JWT"}"#, b"{}"), "no ID token"),
        (of_main(0, json!({ "typ": "Bearer" })), "no ID token"),
        (of_main(0, json!({ "token_use": "access" })), "no ID token"),
        (of_main(0, json!({ "events": {} })), "no ID token"),
        (of_main(0, json!({ "exp": 1 })), "expired"),
        (of_main(0, json!({ "exp": null })), "claim exp"),
        (of_main(0, json!({ "nbf": FAR_FUTURE })), "not valid for another"),
        (of_main(0, json!({ "sub": "" })), "claim sub"),
        (of_main(0, json!({ "ref": "refs/heads/main2" })), r#"ref="refs/heads/main2""#),
        (id_token(0, &json!({ "email": "root@example.com" })), "(unverified)"),
    ];
    for (id_token, check) in &cases {
        assert_says(&world.exchange(id_token.clone(), 403).await, check);
    }
    assert!(world.tokens().is_empty());
    world
        .exchange(
            of_main(0, json!({ "aud": ["other", "capstan"], "realm": { "groups": ["a", "dev"] } })),
            201,
        )
        .await;
    assert_eq!(world.tokens(), ["ci:ann operator,reader"]);

    let audit = world.call("GET", "audit?operation=auth:sign-in", Value::Null, 200).await;
    let records = audit["records"].as_array().unwrap();
    assert_eq!(records.len(), cases.len() + 1, "{audit}");
    assert_eq!(records[0]["what"], "signed in at ci");
    let named = records.iter().filter(|record| record["caller"] == "ci:ann");
    assert_eq!(named.count(), 3, "only a valid ID token names its caller: {audit}");
}

#[tokio::test]
async fn nobody_gets_the_name_of_another_caller() {
    let world = World::start().await;
    let long = "x".repeat(200);
    let callers = [
        json!({ "sub": "1", "email": "bob@example.com", "email_verified": true }),
        json!({ "sub": "2", "email": "bob@example.com", "email_verified": false }),
        json!({ "sub": "bob@example.com" }),
        json!({ "sub": "bob%40example.com" }),
        json!({ "sub": format!("{long}1") }),
        json!({ "sub": format!("{long}2") }),
    ];
    for claims in &callers {
        world.exchange(of_main(0, claims.clone()), 201).await;
    }
    let names = BTreeSet::from_iter(world.tokens());
    assert!(names.len() == callers.len() && names.contains("ci:bob@example.com operator"), "{names:?}");
    world.call("POST", "auth/tokens", json!({ "name": "ci:ann", "roles": ["admin"] }), 201).await;
    assert_says(&world.exchange(of_main(0, json!({})), 403).await, "to another token");
}

#[tokio::test]
async fn tokens_are_bounded_and_end_with_a_change_of_their_issuer() {
    let world = World::start().await;
    world.exchange(of_main(0, json!({ "sub": "bob" })), 201).await;
    for _ in 0..CALLER_TOKENS_MAX + 2 {
        world.exchange(of_main(0, json!({})), 201).await;
    }
    let mut issuers = world.call("GET", "auth/issuers", Value::Null, 200).await;
    issuers["second"] = merged(issuer(), &json!({ "audience": "second" }));
    world.call("PUT", "auth/issuers", issuers.clone(), 200).await;
    assert_eq!(world.tokens()[CALLER_TOKENS_MAX..], ["ci:bob operator"]);
    world.exchange(of_main(0, json!({ "aud": "second" })), 201).await;
    issuers["ci"]["grants"][0]["roles"] = json!(["lrps:write:staging"]);
    let warnings = world.call("PUT", "auth/issuers", issuers, 200).await;
    assert!(warnings[0].as_str().unwrap().starts_with("ci.grants[0]: "), "{warnings}");
    assert_eq!(world.tokens(), ["second:ann operator"]);
}

#[tokio::test]
async fn invalid_issuers_are_refused() {
    let world = World::start().await;
    let grant = |claims: Value, role: &str| json!({ "grants": [{ "claims": claims, "roles": [role] }] });
    for (changes, said) in [
        (grant(json!({}), "reader"), "b.grants[0]: it needs a claim"),
        (grant(json!({ "aud": "capstan" }), "reader"), "it needs a claim"),
        (grant(json!({ "ref": "refs/tags/*" }), "reader"), "exact value"),
        (grant(json!({ "sub": "ann" }), "operator@shop"), "operator@shop does not exist"),
        (json!({ "grants": [] }), "b.grants"),
        (json!({ "issuer": "http://id.test" }), "b.issuer"),
        (json!({ "issuer": "http://127.0.0.1:80@id.test" }), "b.issuer"),
        (json!({ "audience": "" }), "b.audience"),
        (json!({ "expires": "8d" }), "b.expires"),
        (json!({ "expires": "soon" }), "b.expires"),
        (json!({ "scopes": ["email"] }), "b.scopes"),
        (json!({ "ca": "ca.pem" }), "b.ca"),
        (json!({ "client_secret": "x" }), "b.client_secret: there is no secret"),
        (json!({}), "the same issuer and audience"),
    ] {
        let issuers = json!({ "a": issuer(), "b": merged(issuer(), &changes) });
        assert_says(&world.call("PUT", "auth/issuers", issuers, 400).await, said);
    }
    assert_says(&world.call("PUT", "auth/issuers", json!({ "a:b": issuer() }), 400).await, "the name");
    assert_eq!(world.call("GET", "auth/sso", Value::Null, 200).await, json!(["ci"]));
}

#[tokio::test]
async fn keys_are_fetched_again_but_rarely() {
    let world = World::start().await;
    let pass = async |secs: u64| {
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(secs)).await;
        tokio::time::resume();
    };
    // A fetch is two calls, and a failed one is one.
    for (after_secs, published, signed, status, calls) in [
        (0, Some(0), 0, 201, 2),
        (0, None, 0, 201, 0),
        (0, Some(1), 1, 201, 2),
        (0, Some(2), 2, 403, 0),
        (60, Some(2), 2, 201, 2),
        (600, None, 2, 503, 1),
        (0, None, 2, 503, 0),
        (5, Some(3), 3, 201, 2),
    ] {
        pass(after_secs).await;
        world.provider.is_down.store(published.is_none(), Relaxed);
        world.provider.key.store(published.unwrap_or(0), Relaxed);
        world.exchange(of_main(signed, json!({})), status).await;
        assert_eq!(world.provider.calls.swap(0, Relaxed), calls, "key {signed} after {after_secs} s");
    }
}

#[tokio::test]
async fn any_server_finishes_a_flow_but_only_with_its_own_callback() {
    let mut world = World::start().await;
    let start = |issuer: &str| json!({ "issuer": issuer, "redirect_uri": "https://capstan.test/ui/" });
    world.call("POST", "auth/sso", start("other"), 404).await;
    let flow = world.call("POST", "auth/sso", start("ci"), 200).await;
    let [url, state, verifier] = ["url", "state", "verifier"].map(|name| flow[name].as_str().unwrap());
    assert!(!url.contains(verifier), "{url}");
    let code = of_main(0, json!({ "nonce": url.split('&').find_map(|pair| pair.strip_prefix("nonce=")) }));

    world.api = Api::new(parts(&world.node.cluster));
    let finish = async |callback: String, status: u16| {
        world.call("POST", "auth/exchange", json!({ "flow": flow, "callback": callback }), status).await
    };
    for (callback, said) in [
        (format!("state=other&code={code}"), "another sign-in"),
        (format!("state={state}&code={code}&iss=https://other.test"), "another sign-in"),
        (format!("state={state}&code={}", of_main(0, json!({ "nonce": "other" }))), "claim nonce"),
        (format!("state={state}&error=access_denied"), "access_denied"),
    ] {
        assert_says(&finish(callback, 403).await, said);
    }
    finish(format!("state={state}&code={code}"), 201).await;
}

#[tokio::test]
async fn user_info_adds_only_missing_claims_of_the_same_subject() {
    let world = World::start().await;
    let sign_in = async |claims: Value, user_info: Value, status: u16| {
        *world.provider.user_info.lock().unwrap() = merged(json!({ "sub": "ann" }), &user_info);
        let flow = world.call("POST", "auth/sso", json!({ "issuer": "ci", "redirect_uri": "x" }), 200).await;
        let nonce = flow["url"].as_str().unwrap().split('&').find_map(|pair| pair.strip_prefix("nonce="));
        let code = id_token(0, &merged(json!({ "nonce": nonce }), &claims));
        let callback = format!("state={}&code={code}", flow["state"].as_str().unwrap());
        world.call("POST", "auth/exchange", json!({ "flow": flow, "callback": callback }), status).await
    };
    let dev = json!({ "realm": { "groups": ["dev"] }, "login": "ann.b" });
    assert_says(&sign_in(json!({}), merged(dev.clone(), &json!({ "sub": "bob" })), 403).await, "UserInfo");
    sign_in(json!({ "realm": { "groups": [] } }), dev.clone(), 403).await;
    let verified = json!({ "email": "ann@example.com", "email_verified": true });
    sign_in(json!({ "email": "root@example.com" }), verified.clone(), 403).await;
    sign_in(json!({}), merged(dev.clone(), &verified), 201).await;
    assert_eq!(world.tokens(), ["ci:ann reader"]);

    world.call("PUT", "secrets/id", json!("word"), 200).await;
    let changes = json!({ "client_secret": "id", "name_claim": "login" });
    world.call("PUT", "auth/issuers", json!({ "ci": merged(issuer(), &changes) }), 200).await;
    assert_says(&sign_in(json!({}), dev.clone(), 403).await, "invalid_client");
    *world.provider.login.lock().unwrap() =
        Some(format!("Basic {}", BASE64_STANDARD.encode("capstan:%22word%22")));
    assert_says(&sign_in(json!({}), json!({}), 403).await, "name_claim");
    sign_in(json!({}), dev, 201).await;
    assert_eq!(world.tokens(), ["ci:ann.b reader"]);

    assert_eq!(
        world.call("GET", "secrets", Value::Null, 200).await["secrets"][0]["used_by"],
        json!(["issuer ci"])
    );
    assert_says(&world.call("DELETE", "secrets/id", Value::Null, 409).await, "issuer ci");
    world.call("PUT", "auth/issuers", json!({ "ci": issuer() }), 200).await;
    world.call("DELETE", "secrets/id", Value::Null, 204).await;
}

#[tokio::test]
async fn projects_name_their_grants_and_a_misspelt_role_needs_force() {
    let world = World::start().await;
    world.call("POST", "projects", json!({ "name": "shop" }), 201).await;
    let effect = world.call("POST", "projects", json!({ "name": "shop-staging" }), 201).await;
    assert!(effect["warnings"][0].as_str().unwrap().contains("shop-prod beside shop-staging"), "{effect}");
    let grants = json!({ "grants": [{ "claims": { "sub": "ann" }, "roles": ["operator@shop"] }] });
    world.call("PUT", "auth/issuers", json!({ "ci": merged(issuer(), &grants) }), 200).await;
    let effect = world.call("DELETE", "projects/shop?plan", Value::Null, 200).await;
    assert_eq!(effect["grants"], json!(["ci: sub=ann (operator@shop)"]));

    let token = |role: &str| json!({ "name": "a", "roles": [role] });
    for typo in ["deploy@shop-stagign", "deploy@Shop", "deploy@shp"] {
        assert_says(&world.call("POST", "auth/tokens", token(typo), 400).await, "did you mean shop");
    }
    world.call("POST", "auth/tokens", token("ann@example.com"), 201).await;
    let forced = world.call("POST", "auth/tokens?force", token("deploy@shp"), 201).await;
    let status = world.call("GET", "status", Value::Null, 200).await;
    assert_eq!(
        status["diagnosis"]["misspelt_tokens"],
        json!([format!("{} (deploy@shp)", forced["id"].as_str().unwrap())])
    );
}
