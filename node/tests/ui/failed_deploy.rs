//! A failed deploy and a failed task, from the page Now to their output. A reader dismisses the card.

use capstan_client::cluster::{LrpManifest, UpdateStage};
use serde_json::json;

use crate::{
    harness::{lrps::script, until},
    ui::{
        reader::Reader,
        world::{World, start},
    },
};

/// The text of the scripts does not contain this line, so only an output does.
const ERROR: &str = "error 42";
const FAILS: &str = "echo error $((6 * 7)) >&2; exit 3";

async fn fail_to_deploy(world: &World) {
    let request = start(&world.client(), "ship", json!({})).await;
    assert_eq!(world.ended(&request).await.state, "FAIL");
}

/// Runs a good version of `web`, and a task that fails.
async fn prepare(world: &World) {
    world.cluster.every_status("version 4 on every node", |status| status.version >= Some(4)).await;
    let manifest = |text: &str| {
        json!({
            "process_guid": "web", "domain": "shop", "rootfs": "preloaded:host", "instances": 1,
            "memory_mb": 32, "action": script(text), "update": { "healthy_for": "1s" },
        })
    };
    let steps = json!({ "steps": { "deploy": { "apply": manifest(FAILS) } } });
    world.push_specs("ship.yaml", &steps.to_string()).await;
    let client = world.client();
    let good: LrpManifest = serde_json::from_str(&manifest("exec sleep 3600").to_string()).unwrap();
    client.apply_lrp(&good, None).await.unwrap();
    let task = json!({
        "task_guid": "migrate", "domain": "shop", "rootfs": "preloaded:host", "action": script(FAILS),
    });
    client.create_task(&serde_json::from_value(task).unwrap()).await.unwrap();
    until("the good version", async || {
        let update = client.lrp_versions("web", Some(1)).await.unwrap().update;
        (update.stage == UpdateStage::Complete).then_some(())
    })
    .await;
}

/// Waits until the title counts the visible cards.
async fn counts_its_cards(reader: &mut Reader) {
    let script = r#"(() => {
  const visible = [...document.querySelectorAll(".problem")].filter((card) => card.checkVisibility()).length;
  return document.title.startsWith(visible ? `(${visible}) Now` : "Now");
})()"#;
    reader.until("a title with the number of cards", script).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_deploy_has_one_card_that_leads_to_the_output_and_can_be_dismissed() {
    let Some(mut readers) = Reader::both().await else { return };
    let world = World::start().await;
    prepare(&world).await;
    fail_to_deploy(&world).await;
    for reader in &mut readers {
        reader.open(&world.page(1, "tasks")).await;
        reader.sees("#tasks-rows", "failed").await;
        reader.looks_right("tasks").await;
        reader.tap("#tasks-rows a", "migrate").await;
        reader.sees("[data-output]", ERROR).await;
        reader.looks_right("task-failed").await;

        reader.press("/").await;
        reader.write("WE").await;
        reader.press("Enter").await;
        reader.sees("#names", "process").await;
        reader.looks_right("search-with-names").await;
        reader.tap("#names a", "web").await;
        reader.sees("#problems pre", ERROR).await;
        reader.looks_right("process-failed-deploy").await;
        reader.tap("#versions a", "Version 2").await;
        reader.sees("#manifest", "6 * 7").await;
        reader.looks_right("manifest").await;

        reader.open(&world.page(1, "")).await;
        reader.sees("#updates pre", ERROR).await;
        reader.no_longer_sees("#failed", "ship").await;
        reader.looks_right("now-failed-deploy").await;
        reader.tap("#updates a", "Output of web/0").await;
        reader.sees("[data-output]", ERROR).await;
        reader.open(&world.page(1, "")).await;
        reader.tap("#updates a", "ship").await;
        reader.sees("#problems pre", ERROR).await;
        reader.sees("#problems a", "Output of web/0").await;
        reader.looks_right("request-failed-deploy").await;

        reader.open(&world.page(1, "")).await;
        reader.tap("#updates button", "Dismiss").await;
        reader.no_longer_sees("#updates", "web").await;
        counts_its_cards(reader).await;
        reader.tap("button", "Show 1 dismissed").await;
        reader.sees("#updates", "web").await;
        counts_its_cards(reader).await;
        // The focus is on the card again.
        reader.press("x").await;
        reader.no_longer_sees("#updates", "web").await;
        reader.open(&world.page(1, "")).await;
        reader.sees("button", "Show 1 dismissed").await;
        reader.looks_right("now-dismissed").await;
    }
    // The open pages show a new failure of the same version.
    fail_to_deploy(&world).await;
    for reader in &mut readers {
        reader.sees("#updates pre", ERROR).await;
        counts_its_cards(reader).await;
    }
    world.cluster.end().await;
}
