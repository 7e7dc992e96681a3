//! Images without a registry, while the cluster loses a server.

use std::{fs, path::PathBuf};

use capstan_client::{Client, cluster::ImagePush};
use capstan_container::image::go_architecture;
use capstan_model::{ids::hex, machine::sha256};
use serde_json::json;
use tempfile::TempDir;
use tokio::sync::Notify;

use crate::harness::{Cluster, Plan, cli::User, until};

fn layer(path: &str, content: &[u8]) -> Vec<u8> {
    let mut archive = tar::Builder::new(Vec::new());
    let mut header = tar::Header::new_gnu();
    header.set_size(content.len() as u64);
    header.set_mode(0o755);
    header.set_uid(0);
    header.set_gid(0);
    archive.append_data(&mut header, path, content).unwrap();
    archive.into_inner().unwrap()
}

/// An image in the format `dir:` that prints its version, and the file of its last layer.
fn image(version: &str, architecture: &str) -> (TempDir, PathBuf) {
    let dir = TempDir::new().unwrap();
    let command = ["/busybox", "sh", "-c", "/busybox cat /version; exec /busybox sleep 600"];
    let config = json!({"os": "linux", "architecture": architecture, "config": {"Cmd": command}});
    let base = layer("busybox", &capstan_testing::busybox());
    let top = layer("version", format!("I am {version}\n").as_bytes());
    let last = dir.path().join(hex(sha256::of(&top)));
    let [config, base, top] = [config.to_string().into_bytes(), base, top].map(|content| {
        let name = hex(sha256::of(&content));
        fs::write(dir.path().join(&name), &content).unwrap();
        json!({"digest": format!("sha256:{name}"), "size": content.len()})
    });
    let manifest = json!({"config": config, "layers": [base, top]});
    fs::write(dir.path().join(ImagePush::MANIFEST_FILE), manifest.to_string()).unwrap();
    (dir, last)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_a_new_worker_starts_and_reverts_pushed_images_after_the_loss_of_a_server() {
    if !capstan_testing::allow_containers() {
        return;
    }
    let mut cluster = Cluster::start_newest(Plan::default()).await;
    let addresses = cluster.addresses(&[1, 2, 3]);
    let leader = cluster.leader().await;
    let client = Client::new(addresses.iter().map(ToString::to_string).collect()).unwrap();
    let user = User::of(&addresses);

    let (dir, _) = image("one", go_architecture());
    let in_the_middle = Notify::new();
    let push = client.push_image("shop/web", dir.path(), |sent, _| {
        if sent > 100_000 {
            in_the_middle.notify_one();
        }
    });
    let loss = async {
        in_the_middle.notified().await;
        cluster.node(leader).destroy().await;
    };
    let (one, ()) = tokio::join!(async { push.await.unwrap().image }, loss);
    let push = async |dir: &TempDir| {
        let without_base = |_, total| assert!(total < 10_000, "it sends {total} bytes");
        client.push_image("shop/web", dir.path(), without_base).await.map(|entry| entry.image)
    };
    let (damaged, last) = image("two", go_architecture());
    fs::write(last, layer("version", b"damaged")).unwrap();
    let refusal = push(&damaged).await.unwrap_err().to_string();
    assert!(refusal.contains("does not match this digest"), "{refusal}");
    let two = push(&image("two", go_architecture()).0).await.unwrap();
    let foreign = push(&image("three", "s390x").0).await.unwrap();

    let path = cluster.directory.path().join("file.yaml");
    let file = path.to_str().unwrap();
    for image in [&one, &two] {
        fs::write(file, format!("name: web\nimage: {image}\n")).unwrap();
        user.done(&["lrp", "apply", file, "--no-wait"]).await;
    }
    let token = cluster.invite_workers(1).await;
    let worker = cluster.place_worker(", images = true");
    cluster.join_worker(worker, &token).await;
    let prints = async |line: &str| {
        until(line, async || user.run(&["lrp", "logs", "web"]).await.out.contains(line).then_some(())).await;
    };
    prints("I am two").await;
    fs::write(file, format!("image: {foreign}\nsteps: {{a: x}}\n")).unwrap();
    let ran = user.run(&["run", file]).await;
    assert!(ran.code == 1 && ran.out.contains("the image is for linux/s390x"), "{ran:?}");

    for entry in client.images().await.unwrap() {
        assert_eq!(client.remove_image(&entry.image).await.is_ok(), entry.image == foreign, "{entry:?}");
    }
    user.done(&["lrp", "revert", "web", "--to", "1", "--no-wait"]).await;
    prints("I am one").await;
    cluster.end().await;
}
