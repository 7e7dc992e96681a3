//! Images in the blob store: their manifests, their shared blobs, and what keeps them.

use std::{sync::Arc, time::Duration};

use capstan_model::{
    blobs::{BlobCommand, BlobError, BlobId, ImageId, NewImage, image_users},
    cluster::settings::Setting,
    ids::NodeId,
    machine::{command::Command, encoding, reply::Reply, rows::Table, sha256, versions},
    placement::assignment::Assignment,
    processes::lrp::command::LrpCommand,
    requests::{
        command::TryEnd,
        json::{JsonMap, JsonText},
    },
};
use serde_json::{Value, json};

use crate::{
    containers,
    golden_common::{compare, hex},
    steps_world::{World, request},
};

const MIB: u64 = 1 << 20;
const CONFIG: &str = r#"{"os":"linux","architecture":"amd64"}"#;

fn descriptor(content: &str, size: u64) -> Value {
    json!({"digest": format!("sha256:{}", hex(&sha256::of(content))), "size": size})
}

fn manifest(config: &str, layers: &[Value]) -> String {
    json!({"config": descriptor(config, config.len() as u64), "layers": layers}).to_string()
}

fn read(name: &str, manifest: &str, config: &str) -> Result<NewImage, BlobError> {
    NewImage::of(
        &serde_json::from_value(json!({"name": name, "manifest": manifest, "config": config})).unwrap(),
    )
}

/// A shared base and an own layer, of 1 MiB each.
fn image(top: &str) -> NewImage {
    read("shop/web", &manifest(CONFIG, &[descriptor("base", MIB), descriptor(top, MIB)]), CONFIG).unwrap()
}

fn world() -> World {
    let mut world = World::new();
    world.raise(versions::V5);
    world
}

fn declare(world: &mut World, top: &str) -> Reply {
    world.apply(Command::Blobs(BlobCommand::DeclareImage(Arc::new(image(top)))))
}

/// Returns the blobs that it had to upload.
fn push(world: &mut World, top: &str) -> Vec<BlobId> {
    declare(world, top).unwrap();
    let blobs = &world.state().blobs;
    let missing = Vec::from_iter(blobs.missing(blobs.image(&image(top).id).unwrap()));
    for blob in missing.iter().copied() {
        world.apply(Command::Blobs(BlobCommand::Commit { blob, holders: [NodeId(1)].into() })).unwrap();
    }
    missing
}

fn remove(world: &mut World, top: &str) -> Reply {
    world.apply(Command::Blobs(BlobCommand::RemoveImage(image(top).id)))
}

fn deploy(world: &mut World, top: &str) -> Reply {
    let apply = containers::apply(&json!({"rootfs": format!("docker://{}", image(top).id)})).unwrap();
    world.apply(Command::Lrp(LrpCommand::Apply(Arc::new(apply))))
}

fn left_after(world: &mut World, days: u64) -> Vec<ImageId> {
    world.advance(Duration::from_secs(days * 24 * 3_600));
    world.apply(Command::Blobs(BlobCommand::SweepImages)).unwrap();
    world.apply(Command::Blobs(BlobCommand::Expire)).unwrap();
    let blobs = &world.state().blobs;
    blobs.images().map(|(id, _)| blobs.whole_image(id).map(|_| id.clone()).unwrap()).collect()
}

#[test]
fn an_invalid_image_is_refused_with_its_reason() {
    let layer = |size| descriptor("a", size);
    let windows = CONFIG.replace("linux", "windows");
    let with = |layers: &[Value]| manifest(CONFIG, layers);
    for (name, manifest, config, reason) in [
        ("web:1", with(&[layer(1)]), CONFIG, "without a tag"),
        ("../web", with(&[layer(1)]), CONFIG, "its name"),
        ("web", json!({"manifests": []}).to_string(), "", "of one platform"),
        ("web", with(&[layer(1)]), &windows, "does not match"),
        ("web", manifest(&windows, &[layer(1)]), &windows, "it is for windows/amd64"),
        ("web", with(&[]), CONFIG, "0 layers"),
        ("web", with(&vec![layer(1); 128]), CONFIG, "128 layers"),
        ("web", with(&[layer(u64::MAX)]), CONFIG, "bytes, and may have"),
        ("web", with(&[layer(1), layer(2)]), CONFIG, "two sizes"),
        ("web", with(&[json!({"digest": "sha256:../a", "size": 1})]), CONFIG, "not SHA-256"),
        ("web", with(&[layer(1)]) + &" ".repeat(1 << 19), CONFIG, "exceed 512 KiB"),
    ] {
        let error = read(name, &manifest, config).unwrap_err().to_string();
        assert!(error.contains(reason), "{reason}: {error}");
    }
}

#[test]
fn images_share_their_blobs_within_the_quota() {
    let mut world = world();
    world.apply(Command::SetSetting(Setting::BlobQuotaMb(4))).unwrap();
    let first = push(&mut world, "a");
    assert_eq!([first.len(), push(&mut world, "b").len(), push(&mut world, "b").len()], [4, 2, 0]);
    assert!(declare(&mut world, "c").unwrap_err().to_string().contains("its quota is 4 MiB"));
    remove(&mut world, "a").unwrap();
    assert_eq!(left_after(&mut world, 2), [image("b").id]);
    assert_eq!((left_after(&mut world, 1), world.state().blobs.count()), (vec![], 0));
    assert!(push(&mut world, "a").iter().all(|blob| !first.contains(blob)), "no id returns");
}

#[test]
fn an_lrp_needs_a_whole_image_and_keeps_those_of_its_versions() {
    let mut world = world();
    let name = image("a").id.to_string();
    assert_eq!(deploy(&mut world, "a"), Err(BlobError::NoSuchImage(name.clone()).into()));
    declare(&mut world, "a").unwrap();
    assert_eq!(deploy(&mut world, "a"), Err(BlobError::ImageIncomplete(name).into()));
    for top in ["a", "b"] {
        push(&mut world, top);
        deploy(&mut world, top).unwrap();
    }
    push(&mut world, "unused");
    assert_eq!(left_after(&mut world, 30).len(), 2);
    assert_eq!(remove(&mut world, "a"), Err(BlobError::ImageInUse("lrp db".into()).into()));
}

#[test]
fn another_push_heals_a_lost_image_or_a_user_gives_it_up() {
    let mut world = world();
    let missing = push(&mut world, "a").split_off(3);
    deploy(&mut world, "a").unwrap();
    let lost = BlobCommand::Report { node: NodeId(1), held: vec![], missing: missing.clone() };
    world.apply(Command::Blobs(lost.clone())).unwrap();
    assert_eq!(world.state().blobs.lost_images().count(), 1);
    deploy(&mut world, "a").expect("its cells may have it");
    assert_eq!(push(&mut world, "a"), missing);
    assert_eq!(world.state().blobs.lost_images().count(), 0);
    world.apply(Command::Blobs(lost)).unwrap();
    remove(&mut world, "a").unwrap();
}

#[test]
fn specs_and_outputs_keep_an_image_and_only_its_steps_may_read_it() {
    let mut world = world();
    let [of_spec, built] = ["a", "b"].map(|top| image(top).id);
    let files = [
        ("job.yaml".into(), "steps: {a: x, b: {run: x, env: {A: '${{ steps.a.image }}'}}}".into()),
        ("other.yaml".into(), format!("image: {of_spec}\nsteps: {{a: x}}")),
    ];
    world.push(&files.into()).unwrap();
    world.join(2, 1);
    push(&mut world, "a");
    push(&mut world, "b");
    world.apply(world.build("job", &JsonMap::new()).unwrap().into_command(request(1), "".into())).unwrap();
    world.prepare_tries();
    let first = world.running().next().unwrap().id;
    assert!(!Assignment::of(world.state(), first.incarnation).has_image(&built));
    world
        .end(first, TryEnd::Complete, &[("image".into(), JsonText::string(&built.to_string()))].into())
        .unwrap();
    world.prepare_tries();
    let second = world.running().next().unwrap().id;
    assert!(Assignment::of(world.state(), second.incarnation).has_image(&built));
    assert_eq!(image_users::all(world.state())[&built], [format!("request {}", request(1))]);
    assert_eq!(left_after(&mut world, 30).len(), 2);
    world.end(second, TryEnd::Complete, &JsonMap::new()).unwrap();
    assert_eq!([0, 2].map(|days| left_after(&mut world, days).len()), [2, 2], "a retry may follow");
    assert_eq!(left_after(&mut world, 1), [of_spec]);
}

#[test]
fn stored_bytes_of_images_are_as_shipped() {
    let mut world = world();
    push(&mut world, "a");
    let commands = [
        BlobCommand::DeclareImage(Arc::new(image("a"))),
        BlobCommand::RemoveImage(image("a").id),
        BlobCommand::SweepImages,
    ];
    let commands =
        commands.map(|command| format!("command {}\n", hex(&encoding::encode(&Command::Blobs(command)))));
    let rows = world.replica.rows.iter().filter(|(key, _)| Table::of(key) == Some(Table::Image));
    let rows = rows.map(|(key, value)| format!("row Image {} = {}\n", hex(key), hex(value)));
    compare("images.txt", &commands.into_iter().chain(rows).collect::<String>());
}
