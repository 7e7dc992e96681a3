//! The routes of the ingress. The installed cluster runs them through Traefik.

use std::sync::Arc;

use bytes::Bytes;
use capstan_api::{
    Api, ApiParts,
    ports::{ImageTags, ResolveError},
};
use capstan_model::{
    machine::{
        command::Command,
        versions::{V5, V6},
    },
    processes::lrp::command::LrpCommand,
};
use capstan_raft_store::handle::ProposeOptions;
use capstan_types::cluster::ImageDefaults;
use futures::future::{self, BoxFuture};
use http::Request;
use serde_json::{Value, json};

use crate::{
    cells::step,
    node::{TestNode, parts},
};

/// An image exposes the ports in its name, and has a `HEALTHCHECK` if that says so.
struct Registry;

impl ImageTags for Registry {
    fn resolve(&self, _: String) -> BoxFuture<'static, Result<String, ResolveError>> {
        Box::pin(future::ready(Ok(format!("sha256:{}", "a".repeat(64)))))
    }

    fn inspect(&self, image: String) -> BoxFuture<'static, Result<ImageDefaults, ResolveError>> {
        let mut defaults = ImageDefaults::default();
        defaults.ports = image.split(['-', ':', '@']).filter_map(|port| port.parse().ok()).collect();
        defaults.has_healthcheck = image.contains("checked");
        Box::pin(future::ready(Ok(defaults)))
    }
}

pub(crate) async fn call(api: &Api, method: &str, path: &str, body: Value, status: u16) -> Value {
    let body = if body.is_null() { Bytes::new() } else { body.to_string().into() };
    let response = api.call(Request::builder().method(method).uri(path).body(body).unwrap()).await;
    assert_eq!(response.status(), status, "{method} {path}: {:?}", response.body());
    serde_json::from_slice(response.body()).unwrap_or_default()
}

pub(crate) async fn start() -> (TestNode, Api) {
    let node = TestNode::start().await;
    node.raise_to(V5).await;
    let api = Api::new(ApiParts { image_tags: Arc::new(Registry), ..parts(&node.cluster) });
    (node, api)
}

async fn enable(api: &Api) {
    let config = json!({ "acme_directory": "https://127.0.0.1:1/dir", "https_port": 8443 });
    call(api, "PUT", "/cluster/v1/ingress/config", config, 204).await;
}

#[tokio::test]
async fn a_host_stays_with_its_first_domain_and_then_passes_to_the_next() {
    let (node, api) = start().await;
    let get = async |path: &str| call(&api, "GET", path, Value::Null, 200).await;
    for (guid, domain, host) in [
        ("e", "x", "a.test"),
        ("d", "y", "a.test/y"),
        ("c", "z", "a.test"),
        ("b", "x", "A.test/b"),
        ("a", "x", "`"),
    ] {
        let lrp = json!({
            "process_guid": guid, "domain": domain, "rootfs": "preloaded:cflinuxfs2", "instances": 2, "ports": [8080],
            "routes": { "cf-router": [{ "hostnames": [host], "port": 8080 }] },
            "action": { "run": { "path": "/bin/true", "user": "u" } },
        });
        call(&api, "POST", "/v1/desired_lrps", lrp, 201).await;
    }
    for (action, key) in [("announce", None), ("place", Some("b/0")), ("run", Some("b/0"))] {
        step(&node.cluster, action, key, "").await.unwrap();
    }
    assert_eq!(get("/cluster/v1/ingress").await, json!({}));
    enable(&api).await;

    let http = get("/cluster/v1/ingress").await["http"].take();
    let services: Vec<_> = http["services"].as_object().unwrap().keys().collect();
    assert_eq!(services, ["challenge", "site-a.test", "site-a.test/b"]);
    assert_eq!(
        http["routers"]["site-a.test/b"]["rule"],
        "Host(`a.test`) && (Path(`/b`) || PathPrefix(`/b/`))"
    );
    let servers = &http["services"]["site-a.test/b"]["loadBalancer"]["servers"];
    assert_eq!(*servers, json!([{ "url": "http://10.0.0.1:61001" }]));
    assert_eq!(get("/cluster/v1/status").await["diagnosis"]["wrong_routes"]["count"], 3);

    for (removed, path) in [("e", "/b"), ("b", "/y"), ("d", "")] {
        call(&api, "DELETE", &format!("/v1/desired_lrps/{removed}"), Value::Null, 204).await;
        let routes = get("/cluster/v1/ingress/routes").await;
        let urls: Vec<_> =
            routes.as_array().unwrap().iter().filter_map(|route| route["url"].as_str()).collect();
        assert_eq!(urls, [format!("https://a.test:8443{path}")]);
    }
}

#[tokio::test]
async fn a_route_to_an_unreachable_node_says_so_and_counts_no_healthy_instance() {
    let (node, api) = start().await;
    node.raise_to(V6).await;
    enable(&api).await;
    let lrp = json!({
        "process_guid": "web", "domain": "x", "rootfs": "preloaded:cflinuxfs2", "instances": 1, "ports": [8080],
        "routes": { "cf-router": [{ "hostnames": ["a.test"], "port": 8080 }] },
        "action": { "run": { "path": "/bin/true", "user": "u" } },
    });
    call(&api, "POST", "/v1/desired_lrps", lrp, 201).await;
    let route = async || {
        let routes = call(&api, "GET", "/cluster/v1/ingress/routes", Value::Null, 200).await;
        json!([routes[0]["instances"], routes[0]["uses_unreachable_nodes"]])
    };
    for (action, key) in [("announce", None), ("place", Some("web/0")), ("run", Some("web/0"))] {
        step(&node.cluster, action, key, "").await.unwrap();
    }
    assert_eq!(route().await, json!([1, null]));

    let incarnation = node.cluster.incarnation();
    let term = node.cluster.view().state().term();
    let silent = Command::Lrp(LrpCommand::CellSilent { incarnation, term });
    node.cluster.propose(silent, ProposeOptions::progress()).await.unwrap().reply.unwrap();
    step(&node.cluster, "converge", None, "").await.unwrap();
    assert_eq!(route().await, json!([0, true]));
}

#[tokio::test]
async fn a_service_with_a_fixed_port_and_an_ingress_without_a_proxy_are_outages() {
    let (node, api) = start().await;
    let outages = async || {
        let status = call(&api, "GET", "/cluster/v1/status", Value::Null, 200).await;
        let all = status["diagnosis"]["outages"].as_array().cloned().unwrap_or_default();
        Value::from_iter(all.iter().map(|it| json!([it["process_guid"], it["sites"]])))
    };
    let apply = async |name: &str, mut lrp: Value| {
        lrp["run"] = "x".into();
        lrp["rootfs"] = "preloaded:cflinuxfs2".into();
        lrp["update"] = json!({ "healthy_for": "0s" });
        call(&api, "PUT", &format!("/cluster/v1/lrps/{name}"), lrp, 202).await;
    };
    step(&node.cluster, "announce", None, "").await.unwrap();
    enable(&api).await;
    apply("capstan-ingress", json!({ "everywhere": {} })).await;
    apply("db", json!({ "publish": ["5432:5432"] })).await;
    apply("queue", json!({})).await;
    apply("web", json!({ "ports": [80], "routes": { "hosts": ["a.test"] } })).await;
    assert_eq!(outages().await, json!([]), "they are starting");
    for key in ["capstan-ingress/1", "db/0", "queue/0", "web/0"] {
        for (action, key) in [("place", Some(key)), ("run", Some(key)), ("converge", None)] {
            step(&node.cluster, action, key, "").await.unwrap();
        }
    }
    assert_eq!(outages().await, json!([]));

    for key in ["capstan-ingress/1", "db/0", "queue/0"] {
        step(&node.cluster, "crash", Some(key), "exit 1").await.unwrap();
    }
    assert_eq!(outages().await, json!([["capstan-ingress", ["a.test"]], ["db", []]]));

    let incarnation = node.cluster.incarnation();
    let term = node.cluster.view().state().term();
    let silent = Command::Lrp(LrpCommand::CellSilent { incarnation, term });
    node.cluster.propose(silent, ProposeOptions::progress()).await.unwrap().reply.unwrap();
    step(&node.cluster, "converge", None, "").await.unwrap();
    let status = call(&api, "GET", "/cluster/v1/status", Value::Null, 200).await;
    let reason = status["diagnosis"]["outages"][0]["reason"].as_str().unwrap();
    assert!(reason.starts_with("its machine ") && reason.ends_with(" is down or unreachable"), "{reason}");
}

#[tokio::test]
async fn only_an_enabled_ingress_refuses_a_manifest_for_its_hosts() {
    let (node, api) = start().await;
    let apply = async |name: &str, domain: &str, host: &Value, status: u16| {
        let lrp = json!({ "domain": domain, "run": "x", "ports": [80], "routes": { "hosts": [host] } });
        call(&api, "PUT", &format!("/cluster/v1/lrps/{name}"), lrp, status).await
    };
    let cases = [
        ("other", json!("a.test/b"), "belongs to the LRP first"),
        ("default", json!("a.test"), "leads to the LRP first already"),
        ("default", json!("*.test"), "is a wildcard"),
        ("default", json!({ "host": "b.test", "port": 81 }), "port 81"),
    ];
    apply("first", "default", &json!("a.test"), 202).await;
    for (domain, host, _) in &cases {
        apply("early", domain, host, 202).await;
    }
    enable(&api).await;
    for (domain, host, reason) in &cases {
        let error = apply("late", domain, host, 422).await;
        assert!(error["message"].as_str().unwrap().contains(reason), "{error}");
    }
    apply("late", "default", &json!("a.test/b"), 202).await;
    apply("first", "default", &json!("a.test"), 202).await;
    apply("first", "other", &json!("a.test"), 422).await;
    node.raise_to(V6).await;
    apply("late", "default", &json!("*.test"), 202).await;
    let explained = call(&api, "GET", "/cluster/v1/lrps/late/explain", Value::Null, 200).await;
    assert!(explained["routes"][0]["problem"].as_str().unwrap().contains("wildcard"), "{explained}");
}

#[tokio::test]
async fn hosts_get_the_port_of_the_image_and_a_health_check() {
    let (_node, api) = start().await;
    let plan = async |image: &str, status: u16| {
        let lrp = json!({ "image": image, "routes": { "hosts": ["a.test"] } });
        let plan = call(&api, "PUT", "/cluster/v1/lrps/web?plan", lrp, status).await;
        json!([plan["after"]["ports"][0], plan["after"]["health"]["tcp"]])
    };
    assert_eq!(plan("web-80", 200).await, json!([null, null]));
    enable(&api).await;
    assert_eq!(plan("web-80", 200).await, json!([80, 80]));
    assert_eq!(plan("checked-80", 200).await, json!([80, null]));
    plan("web", 422).await;
    plan("web-80-443", 422).await;
}

#[tokio::test]
async fn the_hosts_return_with_the_good_version() {
    let (node, api) = start().await;
    enable(&api).await;
    let lrp = |host: &str| {
        json!({
            "process_guid": "a", "domain": "x", "rootfs": "preloaded:cflinuxfs2", "instances": 1, "ports": [8080],
            "routes": { "hosts": [host] }, "action": { "run": { "path": host, "user": "u" } },
        })
    };
    let host =
        async || call(&api, "GET", "/cluster/v1/ingress/routes", Value::Null, 200).await[0]["host"].take();
    call(&api, "POST", "/v1/desired_lrps", lrp("good.test"), 201).await;
    for (action, key) in [("announce", None), ("place", Some("a/0")), ("run", Some("a/0"))] {
        step(&node.cluster, action, key, "").await.unwrap();
    }
    for next in ["bad.test", "worse.test"] {
        call(&api, "PUT", "/cluster/v1/lrps/a", lrp(next), 202).await;
        assert_eq!(host().await, next);
    }
    call(&api, "POST", "/cluster/v1/lrps/a/revert", Value::Null, 202).await;
    assert_eq!(host().await, "good.test");
}

#[tokio::test]
async fn a_revert_brings_back_only_options_that_were_in_effect() {
    for (stored_under, expected) in
        [(V5, json!(["bad.test"])), (V6, json!([{ "host": "good.test", "allow": ["::1"] }]))]
    {
        let (node, api) = start().await;
        enable(&api).await;
        let lrp = |path: &str, hosts: Value| {
            json!({
                "process_guid": "a", "domain": "x", "rootfs": "preloaded:cflinuxfs2", "instances": 1, "ports": [8080],
                "routes": { "hosts": hosts }, "action": { "run": { "path": path, "user": "u" } },
            })
        };
        if stored_under == V6 {
            node.raise_to(V6).await;
        }
        let good = lrp("good", json!([{ "host": "good.test", "allow": ["::1"] }]));
        call(&api, "POST", "/v1/desired_lrps", good, 201).await;
        if stored_under == V5 {
            node.raise_to(V6).await;
        }
        for (action, key) in [("announce", None), ("place", Some("a/0")), ("run", Some("a/0"))] {
            step(&node.cluster, action, key, "").await.unwrap();
        }
        call(&api, "PUT", "/cluster/v1/lrps/a", lrp("bad", json!(["bad.test"])), 202).await;
        call(&api, "POST", "/cluster/v1/lrps/a/revert", Value::Null, 202).await;
        let reverted = call(&api, "GET", "/v1/desired_lrps/a", Value::Null, 200).await;
        assert_eq!(reverted["routes"]["hosts"], expected, "stored under version {stored_under}");
    }
}

#[tokio::test]
async fn the_proxy_of_an_unreachable_cell_stays_and_is_reported() {
    let (node, api) = start().await;
    let get = async |path: &str| call(&api, "GET", path, Value::Null, 200).await;
    enable(&api).await;
    step(&node.cluster, "announce", None, "").await.unwrap();
    let lrp = json!({
        "process_guid": "capstan-ingress", "domain": "x", "rootfs": "preloaded:cflinuxfs2", "ports": [8080],
        "everywhere": { "kind": "server" }, "action": { "run": { "path": "p", "user": "u" } },
    });
    call(&api, "PUT", "/cluster/v1/lrps/capstan-ingress", lrp, 202).await;
    for action in ["place", "run"] {
        step(&node.cluster, action, Some("capstan-ingress/1"), "").await.unwrap();
    }
    let running = get("/v1/actual_lrps").await;
    let incarnation = node.cluster.incarnation();
    let term = node.cluster.view().state().term();
    for (command, is_dead) in
        [(LrpCommand::CellSilent { incarnation, term }, true), (LrpCommand::CellHeard { incarnation }, false)]
    {
        node.cluster.propose(Command::Lrp(command), ProposeOptions::progress()).await.unwrap().reply.unwrap();
        step(&node.cluster, "converge", None, "").await.unwrap();
        assert_eq!(get("/v1/actual_lrps").await, running);
        assert_eq!(get("/cluster/v1/status").await["diagnosis"]["dead_proxies"].is_object(), is_dead);
    }
}

#[tokio::test]
async fn options_wait_for_version_6_and_a_list_covers_the_paths_below_it() {
    let (node, api) = start().await;
    enable(&api).await;
    let lrp = |guid: &str, hosts: Value| {
        json!({
            "process_guid": guid, "domain": "x", "rootfs": "preloaded:cflinuxfs2", "instances": 1, "ports": [80],
            "routes": { "hosts": hosts }, "action": { "run": { "path": "p", "user": "u" } },
        })
    };
    let early = lrp("early", json!([{ "host": "early.test", "allow": ["10.0.0.0/8"] }]));
    call(&api, "POST", "/v1/desired_lrps", early, 201).await;
    node.raise_to(V6).await;
    call(&api, "PUT", "/v1/desired_lrps/early", json!({ "instances": 2 }), 204).await;
    let hosts = json!([
        { "host": "a.test", "allow": ["10.0.0.0/8", "::1"] }, "a.test/api", { "host": "a.test/open", "allow": ["0.0.0.0/0"] },
        "a.test/open/x", "a.test/opener", { "host": "www.a.test", "redirect": "A.test" },
    ]);
    call(&api, "PUT", "/cluster/v1/lrps/web", lrp("web", hosts), 202).await;
    for (domain, path) in [("x", "typo"), ("foreign", "blocked")] {
        let mut wrong =
            lrp(path, json!([{ "host": format!("a.test/open/{path}"), "allow": ["10.0.0.1/8"] }]));
        wrong["domain"] = domain.into();
        call(&api, "POST", "/v1/desired_lrps", wrong, 201).await;
    }

    let http = call(&api, "GET", "/cluster/v1/ingress", Value::Null, 200).await["http"].take();
    assert!(http["routers"]["site-early.test"].is_null());
    let allowed = |site: &str| {
        let first = http["routers"][format!("site-{site}")]["middlewares"][0].as_str().unwrap();
        http["middlewares"][first]["ipAllowList"]["sourceRange"].clone()
    };
    let closed = json!(["10.0.0.0/8", "::1/128"]);
    let open = json!(["0.0.0.0/0"]);
    assert_eq!(["a.test", "a.test/api", "a.test/opener"].map(allowed), [(); 3].map(|()| closed.clone()));
    assert_eq!(
        ["a.test/open", "a.test/open/x", "www.a.test"].map(allowed),
        [open.clone(), open, Value::Null]
    );
    assert_eq!(allowed("a.test/open/typo"), json!(["255.255.255.255/32"]));
    assert!(http["routers"]["site-a.test/open/blocked"].is_null());
    let redirect = &http["middlewares"]["site-www.a.test"]["redirectRegex"]["replacement"];
    assert_eq!(redirect, "https://a.test:8443${1}");
}

/// Stores an LRP with these hosts.
async fn add_sites(api: &Api, guid: &str, hosts: Value) {
    let lrp = json!({
        "process_guid": guid, "domain": "x", "rootfs": "preloaded:cflinuxfs2", "instances": 0, "ports": [80],
        "routes": { "hosts": hosts }, "action": { "run": { "path": "p", "user": "u" } },
    });
    call(api, "PUT", &format!("/cluster/v1/lrps/{guid}"), lrp, 202).await;
}

#[tokio::test]
async fn sites_with_the_same_list_share_its_middleware() {
    let (node, api) = start().await;
    node.raise_to(V6).await;
    let config = json!({ "acme_directory": "https://127.0.0.1:1/dir", "trusted_proxies": ["192.0.2.0/24"] });
    call(&api, "PUT", "/cluster/v1/ingress/config", config, 204).await;
    let hosts = json!([
        { "host": "a.test", "allow": ["10.0.0.0/8"] }, "a.test/below", { "host": "b.test", "allow": ["10.0.0.0/8"] },
        { "host": "c.test", "allow": ["10.1.0.0/16"] },
    ]);
    add_sites(&api, "web", hosts).await;

    let http = call(&api, "GET", "/cluster/v1/ingress", Value::Null, 200).await["http"].take();
    assert_eq!(http.to_string().matches("192.0.2.0/24").count(), 2);
    let list = |router: String| {
        let first = http["routers"][router]["middlewares"][0].as_str().unwrap();
        http["middlewares"][first]["ipAllowList"].clone()
    };
    for (site, network) in
        [("a.test/below", "10.0.0.0/8"), ("b.test", "10.0.0.0/8"), ("c.test", "10.1.0.0/16")]
    {
        assert_eq!(list(format!("site-{site}")), json!({ "sourceRange": [network] }));
        let forwarded =
            json!({ "sourceRange": [network], "ipStrategy": { "excludedIPs": ["192.0.2.0/24"] } });
        assert_eq!(list(format!("forwarded-site-{site}")), forwarded);
    }
}

#[tokio::test]
async fn polls_share_one_configuration_until_its_inputs_change() {
    let (_node, api) = start().await;
    let poll = async |path: &str| api.call(Request::get(path).body(Bytes::new()).unwrap()).await.into_body();
    let has = |body: &Bytes, text: &str| str::from_utf8(body).unwrap().contains(text);
    enable(&api).await;
    add_sites(&api, "a", json!(["a.test"])).await;
    let first = poll("/cluster/v1/ingress").await;
    assert!(has(&poll("/cluster/v1/ingress?index=1").await, "has-routes"));
    call(&api, "PUT", "/cluster/v1/variables/other", json!(1), 201).await;
    assert_eq!(poll("/cluster/v1/ingress").await.as_ptr(), first.as_ptr());

    add_sites(&api, "b", json!(["b.test"])).await;
    assert!(has(&poll("/cluster/v1/ingress").await, "b.test"));
    let config = json!({ "acme_directory": "https://127.0.0.1:1/dir", "https_port": 9443 });
    call(&api, "PUT", "/cluster/v1/ingress/config", config, 204).await;
    assert!(has(&poll("/cluster/v1/ingress").await, "9443"));
    call(&api, "DELETE", "/cluster/v1/ingress/config", Value::Null, 204).await;
    assert_eq!(poll("/cluster/v1/ingress").await, "{}\n");
}

#[tokio::test]
async fn unread_lists_refuse_further_ones_but_neither_small_calls_nor_proxies() {
    let (_node, api) = start().await;
    enable(&api).await;
    for number in 0..10 {
        add_sites(&api, &format!("web{number}"), (0..20).map(|it| format!("a.test/{number}/{it}")).collect())
            .await;
        let lrp = json!({
            "process_guid": format!("large{number}"), "domain": "x", "rootfs": "preloaded:x",
            "action": { "run": { "path": "p", "user": "u", "args": ["x".repeat(100_000)] } },
        });
        call(&api, "POST", "/v1/desired_lrps", lrp, 201).await;
    }
    let mut unread = Vec::new();
    let refusal = loop {
        let response = api.open(Request::get("/v1/desired_lrps").body(Bytes::new()).unwrap()).await;
        if response.status() != 200 {
            break response;
        }
        unread.push(response);
        assert!(unread.len() < 200, "the node holds 200 MB of responses");
    };
    assert_eq!(refusal.status(), 429);
    assert!(refusal.headers().contains_key("retry-after"));

    call(&api, "GET", "/cluster/v1/status", Value::Null, 200).await;
    call(&api, "PUT", "/cluster/v1/variables/a", json!(1), 201).await;
    call(&api, "GET", "/v1/desired_lrps?limit=1&after=large9", Value::Null, 200).await;
    let config = call(&api, "GET", "/cluster/v1/ingress?index=1", Value::Null, 200).await;
    assert!(config.to_string().len() > 64 * 1024, "a smaller response never counts");
    drop(unread);
    call(&api, "GET", "/v1/desired_lrps", Value::Null, 200).await;
}

#[tokio::test]
async fn a_wrong_option_of_the_ingress_is_refused_with_its_cause() {
    let (node, api) = start().await;
    node.raise_to(V6).await;
    for (config, cause) in [
        (json!({ "trusted_proxies": ["cdn"] }), "is no address"),
        (json!({ "trusted_proxies": ["::/0"] }), "each visitor"),
        (json!({ "tls_offload": true }), "needs the address"),
        (json!({ "hooks_host": "a`)" }), "is not a host name"),
        (json!({ "ui_host": "a.test" }), "requires tokens"),
    ] {
        let error = call(&api, "PUT", "/cluster/v1/ingress/config", config, 400).await;
        assert!(error["message"].as_str().unwrap().contains(cause), "{error}");
    }
}

#[tokio::test]
async fn a_visitor_of_the_ingress_needs_a_token_although_the_cluster_requires_none() {
    let (_node, api) = start().await;
    for path in ["/cluster/v1/status", "/v1/desired_lrps", "/api/v1/requests"] {
        call(&api, "GET", path, Value::Null, 200).await;
        let request = Request::get(path).header("x-capstan-via-ingress", "true");
        assert_eq!(api.call(request.body(Bytes::new()).unwrap()).await.status(), 401, "{path}");
    }
}
