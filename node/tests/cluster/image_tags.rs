//! A node without images resolves tags through a cell that has them.

use serde_json::{Value, json};

use crate::harness::{Cluster, Plan, until, wire::Wire};

#[tokio::test]
async fn any_node_resolves_a_tag_or_says_why_it_cannot() {
    if !capstan_testing::allow_containers() {
        return;
    }
    let registry = capstan_testing::Registry::start();
    let image = registry.image("busybox");
    let digest = registry.digest(&image);
    let mut cluster = Cluster::start_newest(Plan::default()).await;
    let http = cluster.node(1).http;
    let plan = async |image: &str| {
        let body = json!({ "name": "web", "image": image }).to_string();
        let response = Wire::to(http).call("PUT", "/cluster/v1/lrps/web?plan", &[], body.as_bytes()).await;
        serde_json::from_slice::<Value>(&response.unwrap().body).unwrap()
    };
    let without_cell = plan(&image).await;
    let rootfs = without_cell["after"]["rootfs"].as_str();
    assert!(rootfs.is_some_and(|rootfs| rootfs.ends_with("/busybox#latest")), "{without_cell}");

    cluster.node(2).stop().await;
    cluster.node(2).start_with(&["--cell-images", "true"]);
    until("the digest", async || plan(&image).await.to_string().contains(&digest).then_some(())).await;
    assert_eq!(plan(&image.replace("busybox", "missing")).await["code"], "no_such_image");
    drop(registry);
    assert_eq!(plan(&image).await["code"], "registry_unreachable");
    cluster.end().await;
}
