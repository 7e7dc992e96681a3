//! TCP routes, egress rules and Diego's later fields. The installed cluster gives them their effect.

use capstan_api::Api;
use capstan_model::machine::versions::{V6, V7};
use http::Request;
use serde_json::{Value, json};

use crate::ingress::{call, start};

/// An LRP with these further fields.
fn lrp(guid: &str, fields: Value) -> Value {
    let mut lrp = json!({
        "process_guid": guid, "domain": guid, "rootfs": "docker:///a", "instances": 1, "ports": [8080],
        "action": { "run": { "path": "/bin/true", "user": "u" } },
    });
    let Value::Object(fields) = fields else { unreachable!() };
    lrp.as_object_mut().unwrap().extend(fields);
    lrp
}

async fn get(api: &Api, path: &str) -> Value {
    call(api, "GET", path, Value::Null, 200).await
}

/// The fields of an LRP that have no effect.
async fn unenforced(api: &Api, guid: &str) -> Vec<Value> {
    let explained = get(api, &format!("/cluster/v1/lrps/{guid}/explain")).await;
    explained["not_enforced"].as_array().into_iter().flatten().map(|it| it["field"].clone()).collect()
}

#[tokio::test]
async fn a_tcp_port_stays_with_its_first_domain_and_then_passes_to_the_next() {
    let (node, api) = start().await;
    node.raise_to(V7).await;
    let config = json!({ "acme_directory": "https://127.0.0.1:1/dir", "tcp_ports": [7000] });
    call(&api, "PUT", "/cluster/v1/ingress/config", config, 204).await;
    for guid in ["c", "b", "a"] {
        let routes = json!({ "tcp-router": [{ "external_port": 7000, "container_port": 8080 }] });
        call(&api, "POST", "/v1/desired_lrps", lrp(guid, json!({ "routes": routes })), 201).await;
    }
    let manifest = lrp("d", json!({ "routes": { "hosts": [{ "tcp": 7000, "port": 8080 }] } }));
    let refusal = call(&api, "PUT", "/cluster/v1/lrps/d", manifest, 422).await;
    assert!(refusal.to_string().contains("the TCP port 7000 belongs to the LRP c"), "{refusal}");

    for owner in ["c", "b", "a"] {
        let routes = get(&api, "/cluster/v1/ingress/routes").await;
        let served = routes.as_array().unwrap().iter().filter(|route| route["problem"].is_null());
        assert_eq!(Vec::from_iter(served.map(|route| &route["process_guid"])), [owner], "{routes}");
        call(&api, "DELETE", &format!("/v1/desired_lrps/{owner}"), Value::Null, 204).await;
    }
}

#[tokio::test]
async fn later_fields_are_named_until_the_setting_gives_them_an_effect() {
    let (node, api) = start().await;
    node.raise_to(V7).await;
    let fields = json!({
        "disk_mb": 10, "max_pids": 10, "privileged": true, "volume_mounts": [{ "driver": "nfs" }],
        "egress_rules": [{ "protocol": "all", "destinations": ["10.0.0.0/8"] }],
        "check_definition": { "checks": [{ "tcp_check": { "port": 8080 } }] },
    });
    call(&api, "POST", "/v1/desired_lrps", lrp("early", fields.clone()), 201).await;
    let all = ["disk_mb", "egress_rules", "privileged", "check_definition", "max_pids", "volume_mounts"];
    assert_eq!(unenforced(&api, "early").await, all);

    let enforce = Request::put("/cluster/v1/settings/diego_fields").body("enforce".into()).unwrap();
    assert_eq!(api.call(enforce).await.status(), 200);
    call(&api, "POST", "/v1/desired_lrps", lrp("late", fields), 201).await;
    assert_eq!(unenforced(&api, "early").await, all[2..]);
    assert_eq!(unenforced(&api, "late").await, ["privileged", "volume_mounts"]);
}

#[tokio::test]
async fn rules_are_refused_where_they_would_have_no_effect() {
    let (node, api) = start().await;
    node.raise_to(V6).await;
    let refusal = async |fields: Value, status| {
        call(&api, "PUT", "/cluster/v1/lrps/a", lrp("a", fields), status).await.to_string()
    };
    for fields in [json!({ "egress": [] }), json!({ "routes": { "hosts": [{ "tcp": 1, "port": 8080 }] } })] {
        assert!(refusal(fields, 409).await.contains("version_held"));
    }
    node.raise_to(V7).await;
    for (fields, cause) in [
        (json!({ "egress": ["10.0.0.1", "10.0.0.1:0"] }), "egress[1]"),
        (json!({ "egress": [], "rootfs": "preloaded:cflinuxfs2" }), "egress"),
        (json!({ "egress": [], "publish": ["80:80"], "sockets": { "web": 80 } }), "sockets"),
    ] {
        let refused = refusal(fields, 400).await;
        assert!(refused.contains(cause), "{refused}");
    }
}

#[tokio::test]
async fn egress_without_a_value_denies_all_in_a_manifest_and_is_unset_for_go() {
    let (node, api) = start().await;
    node.raise_to(V7).await;
    call(&api, "PUT", "/cluster/v1/lrps/a", lrp("a", json!({ "egress": null })), 202).await;
    call(&api, "POST", "/v1/desired_lrps", lrp("b", json!({ "egress": null })), 201).await;
    assert_eq!(get(&api, "/v1/desired_lrps/a").await["egress"], json!([]));
    assert_eq!(get(&api, "/v1/desired_lrps/b").await["egress"], Value::Null);
}
