//! Pictures of whole requests. `UPDATE_GOLDENFILES=1` records the files again.

use std::io::Write;

use goldenfile::Mint;
use serde_json::{Value, json};

use super::*;

const START: &str = "2026-11-21T02:14:07Z";

/// A job that is named after its id.
fn job(id: &str, state: &str, after: &[&str]) -> Value {
    json!({ "id": id, "kind": "job", "name": id, "called": "shell-command", "state": state, "after": after })
}

/// A sequence or a list, with the id of its first step.
fn group(kind: &str, name: &str, called: &str, after: &[&str], items: Vec<Value>) -> Value {
    let id = items.first().map_or(name, |first| first["id"].as_str().unwrap()).to_owned();
    let state = if items.is_empty() { "COMPLETE" } else { "RUNNING" };
    json!({
        "id": id, "kind": kind, "name": name, "called": called, "state": state, "after": after,
        "items": items,
    })
}

/// The step with other or more fields.
fn with(mut step: Value, members: &Value) -> Value {
    step.as_object_mut().unwrap().extend(members.as_object().unwrap().clone());
    step
}

/// A list of `upgrade-host` for hosts with these jobs, one after the other.
fn hosts(count: usize, jobs: &[&str], state: &dyn Fn(usize, usize) -> &'static str) -> Value {
    let host = |host: usize| {
        let id = |at: usize| format!("{host}x{at}");
        let steps = jobs.iter().enumerate().map(|(at, name)| {
            let after = at.checked_sub(1).map(id);
            let after: Vec<&str> = after.as_deref().into_iter().collect();
            with(job(&id(at), state(host, at), &after), &json!({ "name": name }))
        });
        let element = group("sequence", "hosts", "upgrade-host", &[], steps.collect());
        with(element, &json!({ "element": { "host": format!("web-{host:02}") } }))
    };
    group("repeat", "hosts", "upgrade-host", &[], (0..count).map(host).collect())
}

fn outline(items: &[Value]) -> RequestOutline {
    serde_json::from_value(json!({ "counts": {}, "items": items })).unwrap()
}

/// The picture 30 s after the start. The jobs of `tries` began then, and took 4.2 s if they do not run.
fn picture(items: &[Value], tries: &[(&str, &str)]) -> Block {
    let start = UtcTime::parse(START).unwrap().unix_nanos();
    let after = |ms: i128| UtcTime::from_unix_nanos(u64::try_from(start + ms * 1_000_000).unwrap());
    let tried = |(job, state): &(&str, &str)| {
        let finished_at = (*state != "RUNNING").then(|| after(4_200));
        serde_json::from_value(json!({
            "job": job, "try": 1, "state": state, "exit": i32::from(*state == "FAIL"), "error": "", "node": 1,
            "started_at": after(0), "finished_at": finished_at,
        }))
        .unwrap()
    };
    let tries: Vec<JobTry> = tries.iter().map(tried).collect();
    block(&outline(items), &tries, after(30_000), &|job| format!("?view=graph&job={job}#job"))
}

fn check(name: &str, block: &Block) {
    let html = &block.markup.0;
    assert!(!html.contains("style=") && !html.contains("<script"), "{html}");
    let mut files = Mint::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden"));
    let mut file = files.new_goldenfile(format!("graph-{name}.html")).unwrap();
    // A line for each row makes differences readable.
    file.write_all((html.replace("<svg ", "\n<svg ") + "\n").as_bytes()).unwrap();
}

/// The names of the nodes, with those inside in brackets.
fn names(graph: &Graph<'_>) -> String {
    let name = |node: &Node<'_>| {
        let times = node.times.map(|times| format!(" × {times}")).unwrap_or_default();
        let inside = names(&node.inside);
        format!("{}{times}{}", node.name, if inside.is_empty() { inside } else { format!(" [{inside}]") })
    };
    graph.nodes.iter().map(name).collect::<Vec<_>>().join(", ")
}

#[test]
fn a_diamond() {
    let steps = [
        job("fetch", "COMPLETE", &[]),
        job("compile", "RUNNING", &["fetch"]),
        job("scan", "FAIL", &["fetch"]),
        job("push", "PENDING", &["compile", "scan"]),
    ];
    check("diamond", &picture(&steps, &[("fetch", "COMPLETE"), ("compile", "RUNNING"), ("scan", "FAIL")]));
}

#[test]
fn nested_groups() {
    let checks = vec![job("scan", "PENDING", &[]), job("sign", "PENDING", &["scan"])];
    let image = vec![
        job("fetch", "COMPLETE", &[]),
        job("compile", "COMPLETE", &["fetch"]),
        group("sequence", "checks", "check-image", &["compile"], checks),
        job("push", "STOPPED", &["compile"]),
    ];
    let steps = [
        job("snapshot-of-the-whole-database", "COMPLETE", &[]),
        group("sequence", "image", "build-image", &[], image),
        group("repeat", "nothing", "sleep", &[], vec![]),
        job("tell-team", "PENDING", &["snapshot-of-the-whole-database", "fetch", "nothing"]),
    ];
    check("nested", &picture(&steps, &[]));
}

#[test]
fn a_list_with_failures() {
    let state = |host: usize, job: usize| match (host, job) {
        (3 | 17, 1) => "FAIL",
        (3 | 17, 2) => "PENDING",
        (0..20, _) | (20, 0) => "COMPLETE",
        (20, 1) => "RUNNING",
        _ => "PENDING",
    };
    let hosts = with(hosts(30, &["drain", "install", "undrain"], &state), &json!({ "parallel": 10 }));
    check("list", &picture(&[hosts], &[]));
}

#[test]
fn a_conditional_in_a_list() {
    let host = |host: usize| {
        let (called, program) =
            if host.is_multiple_of(3) { ("install-alpine", "apk") } else { ("install-debian", "apt") };
        let [drain, install, undrain] = ["a", "b", "c"].map(|step| format!("{host}{step}"));
        let program = with(job(&install, "PENDING", &[]), &json!({ "name": program }));
        let steps = vec![
            with(job(&drain, "COMPLETE", &[]), &json!({ "name": "drain" })),
            group("sequence", "install", called, &[&drain], vec![program]),
            with(job(&undrain, "PENDING", &[&install]), &json!({ "name": "undrain" })),
        ];
        group("sequence", "hosts", "upgrade-host", &[], steps)
    };
    let steps = [group("repeat", "hosts", "upgrade-host", &[], (0..9).map(host).collect())];
    let outline = outline(&steps);
    let expected = "hosts × 9 [drain, install [install-alpine × 3 [apk], install-debian × 6 [apt]], undrain]";
    assert_eq!(names(&Graph::of(&outline)), expected);
    check("conditional", &picture(&steps, &[]));
}

#[test]
fn jobs_that_wait() {
    let wait = |id: &str, wait: Value| with(job(id, "RUNNING", &[]), &json!({ "waits": wait }));
    let steps = [
        wait("release-it", json!({ "reason": "approval" })),
        wait("start", json!({ "reason": "retry", "until": "2026-11-21T02:15:00Z" })),
        with(job("stop", "PENDING", &[]), &json!({ "waits": { "reason": "slot" } })),
    ];
    check("waits", &picture(&steps, &[("release-it", "RUNNING")]));
}

#[test]
fn names_stay_text() {
    let name = "</a><script>\" onfocus=\"alert(1)";
    let hostile = json!({ "name": name, "called": name, "element": { "host": name } });
    let list = group(
        "repeat",
        name,
        name,
        &[],
        vec![with(job("a", "FAIL", &[]), &hostile), with(job("b", "FAIL", &[]), &hostile)],
    );
    let block = picture(&[list, with(job("c", "COMPLETE", &[]), &hostile)], &[]);
    assert!(!block.markup.0.contains("\" onfocus="), "{}", block.markup.0);
    check("names", &block);
}

#[test]
fn a_request_without_jobs_says_so() {
    assert!(picture(&[], &[]).markup.0.contains("no jobs"));
}

const STEPS: [&str; 6] = ["drain", "stop-agent", "install", "start-agent", "healthy", "undrain"];

/// The states of a large list that is half done: its next elements run, and some have failed.
fn half_done(host: usize, job: usize) -> &'static str {
    match host {
        0..800 if host.is_multiple_of(53) && job == 3 => "FAIL",
        0..800 if host.is_multiple_of(53) && job > 3 => "PENDING",
        0..800 => "COMPLETE",
        800..840 if job == host % 6 => "RUNNING",
        800..840 if job < host % 6 => "COMPLETE",
        _ => "PENDING",
    }
}

#[test]
fn ten_thousand_jobs_make_a_small_picture() {
    let flat: Vec<Value> =
        (0..9_998).map(|at| job(&format!("job-{at}"), half_done(at / 6, at % 6), &[])).collect();
    let chain: Vec<Value> = (0..9_998_usize)
        .map(|at| {
            let before = at.checked_sub(1).map(|before| format!("job-{before}"));
            job(&format!("job-{at}"), "COMPLETE", &before.as_deref().into_iter().collect::<Vec<_>>())
        })
        .collect();
    let groups: Vec<Value> = flat
        .chunks(100)
        .enumerate()
        .map(|(at, steps)| group("sequence", &format!("part-{at}"), "part", &[], steps.to_vec()))
        .collect();
    let list = vec![hosts(1_661, &STEPS, &half_done)];
    for (name, steps, kib_max) in
        [("list", list, 30), ("flat", flat, 30), ("groups", groups, 30), ("chain", chain, 60)]
    {
        let block = picture(&steps, &[]);
        let bytes = block.markup.0.len();
        let rows = block.list.unwrap().rows.len();
        assert!(bytes < kib_max * 1024, "{name}: {bytes} bytes in {rows} rows");
    }
}

/// So nothing moves while a request runs, and the node sends little.
#[test]
fn states_change_only_rows() {
    let list = |state: &dyn Fn(usize, usize) -> &'static str| {
        let steps = [hosts(1_661, &STEPS, state), job("last", state(0, 0), &["0x0"])];
        picture(&steps, &[]).list.unwrap()
    };
    let idle = list(&|_, _| "PENDING");
    let busy = list(&half_done);
    assert_eq!(idle.empty.0, busy.empty.0);
    let one_more = list(&|host, job| if (host, job) == (900, 0) { "RUNNING" } else { half_done(host, job) });
    let ids = |list: &crate::page::List| list.rows.iter().map(|row| row.id.clone()).collect::<Vec<_>>();
    assert_eq!(ids(&idle), ids(&busy));
    let changed = busy.rows.iter().zip(&one_more.rows).filter(|(old, new)| old.markup.0 != new.markup.0);
    let bytes: usize = changed.map(|(_, new)| new.markup.0.len()).sum();
    assert!((1..8_000).contains(&bytes), "{bytes} bytes");
}
