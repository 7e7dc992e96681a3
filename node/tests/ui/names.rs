//! Names and texts that look like HTML stay text.

use capstan_client::{Precondition, ReadOptions};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use crate::{
    harness::{
        lrps::{desire, script},
        until,
    },
    ui::{
        reader::Reader,
        world::{World, start, token},
    },
};

/// As HTML, this name would end a link, run a script, and add an attribute.
const ODD: &str = r#"</a><script>document.title='odd'</script>" onfocus="odd"#;
/// Whether [`ODD`] has added no script and no attribute to the page.
const IS_INTACT: &str = r#"
document.querySelectorAll("script").length === 1 && document.title !== "odd"
  && !document.querySelector("[onfocus]")"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn names_that_look_like_html_stay_text_on_every_page() {
    let Some(readers) = Reader::both().await else { return };
    let mut world = World::start().await;
    let pages = make(&mut world).await;
    for mut reader in readers {
        reader.checks_accessibility = false;
        for (name, path, has_text) in &pages {
            reader.open(&world.page(1, path)).await;
            reader.sees("#live.good", "live").await;
            if *has_text {
                reader.sees("main", "</a><script>").await;
            }
            assert_eq!(reader.run(IS_INTACT).await, true, "{name}: a text became HTML");
            reader.looks_right(&format!("odd-names-{name}")).await;
        }
    }
    world.cluster.end().await;
}

/// Makes objects with the name [`ODD`], or with this text elsewhere if their names allow only some
/// characters. Returns all pages: a name for pictures, the path, and whether the page must show the text.
async fn make(world: &mut World) -> Vec<(&'static str, String, bool)> {
    let file = world.cluster.directory.path().join("odd.sh");
    let prints = format!("cat <<'END'\n{ODD}\nEND\nexit 3\n");
    std::fs::write(&file, &prints).unwrap();
    // JSON is YAML too.
    world.push_specs(&format!("{ODD}.yaml"), &specs(file.to_str().unwrap()).to_string()).await;
    let anyone = world.client();
    let user = world.client().with_token(&token(&anyone, ODD, ODD).await.token).unwrap();
    let id = start(&user, ODD, json!({ ODD: ODD, "hosts": [ODD, "b"] })).await;
    anyone.put_variable("odd", ODD, Precondition::None).await.unwrap();
    let lrp = json!({
        "process_guid": "odd", "domain": ODD, "annotation": ODD, "rootfs": "preloaded:host", "instances": 1,
        "memory_mb": 64, "action": script(&prints),
    });
    desire(&mut world.cluster, &lrp).await;
    let outline = until("a failed job", async || {
        let outline = anyone.request_outline(&id, ReadOptions::default()).await.unwrap();
        outline.counts.contains_key("FAIL").then_some(outline)
    })
    .await;
    let job = &outline.items.iter().find(|step| step.name == ODD).expect("the request has this job").id;
    let request = format!("requests/{id}");
    let form = format!("start/{}?from={id}&plan", utf8_percent_encode(ODD, NON_ALPHANUMERIC));
    vec![
        ("now", String::new(), true),
        ("requests", "requests".to_owned(), true),
        ("startable", "requests?start".to_owned(), true),
        ("timeline", request.clone(), true),
        ("job", format!("{request}?job={job}"), true),
        ("graph", format!("{request}?view=graph"), true),
        ("output", format!("{request}?view=output"), true),
        ("request-events", format!("{request}?view=events"), true),
        ("args", format!("{request}?view=spec"), true),
        ("form", form, true),
        ("processes", "processes".to_owned(), true),
        ("process", "processes/odd".to_owned(), true),
        ("cluster", "cluster".to_owned(), false),
        ("node", "nodes/1".to_owned(), false),
        ("events", "events".to_owned(), true),
        ("specs", "specs".to_owned(), true),
        ("specs-files", "specs?version=current".to_owned(), true),
        // This page shows values only on demand.
        ("variables", "variables".to_owned(), false),
        ("tokens", "access?view=tokens".to_owned(), true),
        ("audit", "access?view=audit".to_owned(), true),
    ]
}

/// A request with a job that runs this script and fails, an approval, and a job for each element of a list.
fn specs(script: &str) -> Value {
    let pass = |expected: &str, given: &str| json!({ "expected": expected, "given": given });
    let job =
        |kind: &str, args: &[Value]| json!({ "category": "job", "type": kind, "deps": [], "args": args });
    let mut repeated = job("sleep", &[pass("duration", "pause")]);
    repeated["each"] = json!(["hosts:host"]);
    let statics = [("shell", "sh"), ("script", script), ("question", ODD), ("pause", "5")];
    let request = json!({
        "request": true,
        "args": {
            "required": [{ "name": ODD, "desc": ODD }, { "name": "hosts", "desc": ODD }],
            "static": statics.map(|(name, default)| json!({ "name": name, "default": default })),
        },
        "nodes": {
            ODD: job("shell-command", &[pass("cmd", "shell"), pass("args", "script")]),
            "ask": job("approval", &[pass("message", "question")]),
            "each": repeated,
        },
    });
    json!({ "sequences": { ODD: request } })
}
