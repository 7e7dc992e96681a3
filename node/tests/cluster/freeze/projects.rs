//! Makes a project with a pipeline, an artifact, a stored image and a site, and an issuer that grants its roles.

use capstan_model::{ids::hex, machine::sha256};
use serde_json::json;

use super::{
    content::{start, token},
    pipelines::waits_for_approval,
    updates::reaches,
};
use crate::{cluster::compat::Caller, harness::until};

pub(super) const GUID: &str = "mall-web";

/// Returns a request that has kept an artifact, and waits for an approval.
pub(super) async fn mall(admin: &Caller) -> String {
    let project = json!({ "name": "mall", "allow_host": true, "hosts": ["*.mall.internal"] });
    admin.done("POST", "/cluster/v1/projects", project).await;
    let grants = json!([{ "claims": { "groups": "mall" }, "roles": ["operator@mall"] }]);
    let issuer = json!({ "issuer": "https://id.invalid", "audience": "capstan", "grants": grants });
    admin.done("PUT", "/cluster/v1/auth/issuers", json!({ "company": issuer })).await;
    let (_, token) = token(admin, "dev", &["operator@mall", "specs:write@mall"]).await;
    let developer = Caller { token, ..admin.clone() };

    let ingress =
        json!({ "acme_directory": "https://ca.invalid/dir", "internal_domains": ["corp.example.com"] });
    admin.done("PUT", "/cluster/v1/ingress/config", ingress).await;
    // Without instances, no cell pulls the image.
    let manifest = json!({
        "instances": 0, "image": push_image(&developer).await, "ports": [80], "domain": "mall",
        "routes": { "hosts": ["www.mall.internal"] }, "sysctls": { "net.core.somaxconn": "1024" },
    });
    developer.done("PUT", &format!("/cluster/v1/lrps/{GUID}"), manifest).await;
    reaches(admin, GUID, "complete", 1).await;
    until("a certificate", async || {
        let all = admin.get("/cluster/v1/ingress/certificates").await;
        all.as_array()?
            .iter()
            .any(|it| it["host"] == "www.mall.internal" && !it["expires_at"].is_null())
            .then_some(())
    })
    .await;

    let files =
        json!({ "files": [{ "path": "release.yaml", "text": include_str!("project/release.yaml") }] });
    // A string of JSON has the quotes of an ETag.
    let current = admin.get("/cluster/v1/specs").await["current"].to_string();
    let headers = [("X-Capstan-Project", "mall"), ("If-Match", &current)];
    developer.done_with("PUT", "/cluster/v1/specs", &headers, files).await;
    let request = start(&developer, "mall-release", json!({})).await;
    waits_for_approval(admin, &request).await;
    request
}

/// Returns its reference.
async fn push_image(caller: &Caller) -> String {
    let digest = |blob: &str| format!("sha256:{}", hex(sha256::of(blob)));
    let described = |blob: &str| json!({ "digest": digest(blob), "size": blob.len() });
    let config = r#"{"os":"linux","architecture":"amd64"}"#;
    let layer = "not a real layer";
    let manifest = json!({ "config": described(config), "layers": [described(layer)] }).to_string();
    let declared = json!({ "name": GUID, "manifest": manifest, "config": config });
    let declared = caller.done("POST", "/cluster/v1/images", declared).await;
    let image = declared["image"].as_str().expect("a reference");
    for blob in [layer, config, &manifest] {
        let path = format!("/cluster/v1/images/{}/blobs/{}", image.replace('/', "%2F"), digest(blob));
        caller.done("PUT", &path, blob).await;
    }
    image.to_owned()
}
