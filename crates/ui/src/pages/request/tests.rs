//! The page in the states that a request can have. `tests/golden` has its markup.

use std::{collections::BTreeMap, io::Write};

use capstan_types::cluster::{EventPage, OutlineItem, PastEvent};
use goldenfile::Mint;
use serde_json::{Map, Value, json};

use super::{
    samples::{at, counts, detail, group, job, outline, tried},
    start::{ArgConstraints, Form, FormArg, PlanPreview},
    *,
};

/// The largest page of a request, without the document around it.
const PAGE_BYTES_MAX: usize = 54_000;

/// The name that an attacker would give to everything.
const EVIL: &str = "</a><script>\" onfocus=\"alert(1)";

fn named(item: OutlineItem, changes: &Value) -> OutlineItem {
    let mut value = serde_json::to_value(&item).unwrap();
    value.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    serde_json::from_value(value).unwrap()
}

/// The upgrade of a host with jobs in these states.
fn host(name: &str, states: [&str; 4]) -> OutlineItem {
    let steps = ["drain", "install", "start-agent", "undrain"].into_iter().zip(states);
    let jobs =
        steps.map(|(step, state)| named(job(&format!("{name}-{step}"), state), &json!({ "name": step })));
    let sequence = group(name, "sequence", jobs.collect());
    named(sequence, &json!({ "element": { "host": name }, "name": "hosts" }))
}

/// A fleet whose release was approved after 47 minutes, and of which one host has failed.
fn fleet() -> Vec<OutlineItem> {
    let image = group("image", "sequence", vec![job("build", "COMPLETE"), job("push", "COMPLETE")]);
    let hosts = vec![
        host("web-01", ["COMPLETE"; 4]),
        host("web-02", ["COMPLETE", "COMPLETE", "RUNNING", "PENDING"]),
        host("web-03", ["COMPLETE", "COMPLETE", "FAIL", "PENDING"]),
    ];
    vec![
        job("check-quorum", "COMPLETE"),
        image,
        named(job("release-it", "COMPLETE"), &json!({ "called": "approval" })),
        group("hosts", "repeat", hosts),
        job("report", "PENDING"),
    ]
}

fn fleet_tries() -> Vec<JobTry> {
    let after = 2_868_000;
    let mut tries = vec![
        tried("check-quorum", 1, "COMPLETE", 0, Some(946)),
        tried("build", 1, "COMPLETE", 946, Some(20_000)),
        tried("push", 1, "COMPLETE", 20_000, Some(30_000)),
        tried("release-it", 1, "COMPLETE", 30_000, Some(after)),
    ];
    for host in ["web-01", "web-02", "web-03"] {
        tries.push(tried(&format!("{host}-drain"), 1, "COMPLETE", after, Some(after + 3_000)));
        tries.push(tried(&format!("{host}-install"), 1, "COMPLETE", after + 3_000, Some(after + 12_000)));
    }
    tries.push(tried("web-01-start-agent", 1, "COMPLETE", after + 12_000, Some(after + 15_000)));
    tries.push(tried("web-01-undrain", 1, "COMPLETE", after + 15_000, Some(after + 16_000)));
    tries.push(tried("web-02-start-agent", 1, "RUNNING", after + 12_000, None));
    for (try_no, from) in [(1, 12_000), (2, 14_000), (3, 17_000), (4, 20_000)] {
        tries.push(tried("web-03-start-agent", try_no, "FAIL", after + from, Some(after + from + 329)));
    }
    tries.sort_by_key(|tried| tried.started_at);
    tries
}

fn line(stream: &str, text: &str) -> JobOutputLine {
    serde_json::from_value(json!({ "at": null, "stream": stream, "text": text })).unwrap()
}

fn shown(state: &str, changes: &Value, items: Vec<OutlineItem>, tries: Vec<JobTry>) -> RequestView {
    RequestView {
        request: detail(state, changes),
        format: SpecFormat::Sequences,
        args: Vec::new(),
        outline: outline(items),
        tries,
        artifacts: Vec::new(),
        statuses: BTreeMap::new(),
        ends: BTreeMap::new(),
        job_args: Map::new(),
        job_output: Ok(Vec::new()),
        outputs: Vec::new(),
        events: EventPage::default(),
        retry_refused: None,
        stopped_by: None,
        start_refusal: None,
        stop_refusal: None,
        now: at(2_900_000),
    }
}

fn running() -> RequestView {
    let reason = "cannot listen on 0.0.0.0:7070: address already in use";
    RequestView {
        statuses: BTreeMap::from([("web-02-start-agent".to_owned(), "waits for port 7070".to_owned())]),
        ends: BTreeMap::from([("web-03-start-agent".to_owned(), vec![line("stderr", reason)])]),
        ..shown("RUNNING", &json!({}), fleet(), fleet_tries())
    }
}

fn opened(mut shown: RequestView) -> RequestView {
    shown.job_args = json!({ "host": "web-03", "port": 7070 }).as_object().unwrap().clone();
    shown.job_output = Ok(vec![line("stdout", "starting agentd 4.2.1"), line("stderr", "cannot listen")]);
    shown
}

fn past_events(events: &Value) -> Vec<PastEvent> {
    serde_json::from_value(events.clone()).unwrap()
}

fn at_address(query: &str) -> Address {
    let pairs = query.split('&').filter_map(|pair| pair.split_once('='));
    Address::read(pairs.map(|(name, value)| (name.into(), value.into())))
}

/// Compares a page with its file, which has a line for each element.
fn check(files: &mut Mint, name: &str, page: &Page) {
    let markup = page.content().into_string();
    assert!(!markup.contains("<script") && !markup.contains("style="), "{name}: {markup}");
    let mut file = files.new_goldenfile(format!("request-{name}.html")).unwrap();
    writeln!(file, "{}\n{}", page.title, markup.replace("><", ">\n<")).unwrap();
}

fn golden() -> Mint {
    Mint::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden"))
}

#[test]
fn a_request_in_each_of_its_states() {
    let awaited = json!({ "awaiting": [{
        "job_id": "release-it", "name": "release-it", "try": 1, "message": "The build is ready. Release it?",
        "since": at(30_000), "deadline": at(5_000_000),
    }] });
    let asking = json!({ "called": "approval", "waits": { "reason": "approval" } });
    let awaiting = vec![named(job("release-it", "RUNNING"), &asking), job("report", "PENDING")];
    let question = || vec![tried("release-it", 1, "RUNNING", 30_000, None)];
    let ended = |more: &Value| {
        let mut changes = json!({ "finished_at": at(2_890_000), "deadline": null });
        changes.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        changes
    };
    let retried = json!({
        "retry_of": "dc05ckj8di16o61bq711",
        "jobs": [{ "id": "build", "name": "build", "type": "shell-command", "state": "COMPLETE", "try": 0,
            "timeout": null, "kept": true }],
    });
    let paused = json!({ "paused": { "by": "bob", "since": at(60_000) } });
    let waiting = json!({ "node": null, "deadline": null });
    let two = || vec![job("build", "COMPLETE"), job("push", "PENDING")];
    let built = || vec![tried("build", 1, "COMPLETE", 0, Some(20_000))];
    let cases = [
        ("running", running()),
        ("approval", shown("RUNNING", &awaited, awaiting, question())),
        ("paused", shown("RUNNING", &paused, two(), built())),
        ("without-node", shown("SUSPENDED", &waiting, two(), built())),
        ("pending", shown("PENDING", &json!({ "node": null, "started_at": null }), two(), Vec::new())),
        (
            "failed",
            RequestView { ends: running().ends, ..shown("FAIL", &ended(&json!({})), fleet(), fleet_tries()) },
        ),
        ("timed-out", shown("FAIL", &ended(&json!({ "timed_out_at": at(2_880_000) })), two(), built())),
        (
            "stopped",
            RequestView {
                stopped_by: Some("bob".to_owned()),
                ..shown("STOPPED", &ended(&json!({})), two(), built())
            },
        ),
        ("retry-of", shown("RUNNING", &retried, two(), Vec::new())),
    ];
    let mut files = golden();
    for (name, shown) in cases {
        check(&mut files, name, &page(&shown, &Address::default()));
    }
}

#[test]
fn only_a_stored_artifact_has_a_link() {
    let mut shown = running();
    for (name, available) in [("build", true), ("old", false), (EVIL, true)] {
        let mut artifact = ArtifactEntry::default();
        artifact.name = name.to_owned();
        artifact.available = available;
        shown.artifacts.push(artifact);
    }
    let markup = page(&shown, &at_address("")).content().into_string();
    assert!(markup.contains("/artifacts/build\">build.tar.gz</a>") && markup.contains("no longer stored"));
    assert!(!markup.contains("/artifacts/old") && !markup.contains(EVIL));
}

#[test]
fn steps_show_why_they_did_not_run_or_did_not_stop_the_request() {
    let locked = json!({ "waits": { "reason": "lock", "lock": EVIL, "holders": ["dc05ckj8di16o61bq711"] } });
    let items = vec![
        job("build", "COMPLETE"),
        named(job("confirm", "COMPLETE"), &json!({ "skipped": true, "try": 0 })),
        named(job("lint", "FAIL"), &json!({ "continued": true })),
        named(job("migrate", "PENDING"), &locked),
    ];
    let mut tries =
        vec![tried("build", 1, "COMPLETE", 0, Some(900)), tried("lint", 1, "FAIL", 900, Some(999))];
    tries[0].outputs.insert("image".to_owned(), EVIL.into());
    let changes = json!({ "user": format!("trigger {EVIL}"), "trigger": EVIL, "priority": 7 });
    let shown = RequestView { format: SpecFormat::Steps, ..shown("RUNNING", &changes, items, tries) };
    let page = page(&shown, &at_address("job=build"));
    let markup = page.content().into_string();
    for part in
        [" · skipped", "failed, continued", "and the request continued", "held by <a", "<dt>image</dt>"]
    {
        assert!(markup.contains(part), "{part} in {markup}");
    }
    check(&mut golden(), "steps", &page);
}

#[test]
fn a_failure_that_ended_the_request_comes_before_tolerated_ones() {
    let tolerated =
        named(group("checks", "sequence", vec![job("lint", "FAIL")]), &json!({ "continued": true }));
    let outline = outline(vec![tolerated, job("deploy", "FAIL")]);
    assert_eq!(failed_jobs_with_output(&outline), ["deploy", "lint"]);
}

#[test]
fn a_queued_request_says_what_it_waits_for() {
    for (waits, words) in [
        (json!({ "reason": "limit", "lock": "release", "holders": ["a"] }), "waits for the limit of "),
        (json!({ "reason": "start", "until": at(9_000_000) }), "waits for its start time"),
    ] {
        let changes = json!({ "node": null, "started_at": null, "waits": waits });
        let page = page(&shown("PENDING", &changes, Vec::new(), Vec::new()), &Address::default());
        let markup = page.content().into_string();
        assert!(markup.contains(words) && !markup.contains("No node runs"), "{markup}");
    }
}

#[test]
fn a_failed_deploy_shows_the_lines_of_its_instance_and_links_to_them() {
    let copied = [
        "the end of `capstan lrp logs web --index 1 --version 2`:",
        "  no config",
        "  Exit status 3",
        "  up",
    ];
    let ends =
        BTreeMap::from([("web-03-start-agent".to_owned(), copied.map(|text| line("stdout", text)).into())]);
    let failed = RequestView { ends, ..running() };
    let html = page(&failed, &Address::default()).content().0;
    for part in ["<pre>no config</pre>", "href=\"/ui/processes/web?index=1&amp;version=2#output\""] {
        assert_eq!(html.matches(part).count(), 1, "{part} in {html}");
    }
}

#[test]
fn only_a_forced_stop_ends_finally() {
    let is_forced = |closing: bool, try_no: u32| {
        let last =
            named(group("finally", "sequence", vec![job("notify", "PENDING")]), &json!({ "try": try_no }));
        let shown = shown("RUNNING", &json!({ "closing": closing }), vec![last], Vec::new());
        let shown = RequestView { format: SpecFormat::Steps, ..shown };
        page(&shown, &Address::default()).content().into_string().contains("/force-stop")
    };
    assert_eq!([is_forced(false, 0), is_forced(true, 0), is_forced(false, 1)], [false, true, true]);
}

#[test]
fn an_ad_hoc_run_has_no_form_to_start_it_again() {
    let failed = shown("FAIL", &json!({ "finished_at": at(9), "specs": null }), Vec::new(), Vec::new());
    let shown = RequestView { format: SpecFormat::AdHoc, ..failed };
    let markup = page(&shown, &at_address("view=spec")).content().into_string();
    assert!(markup.contains("ad hoc run") && !markup.contains("/ui/start/"), "{markup}");
}

/// Below cluster version 2, requests have neither the elements of lists nor the nodes of tries.
#[test]
fn an_old_request_shows_what_is_known() {
    let hosts = (1..4).map(|at| named(host(&format!("h{at}"), ["COMPLETE"; 4]), &json!({ "element": {} })));
    let mut tries = vec![tried("h1-drain", 1, "COMPLETE", 0, Some(3_000))];
    tries[0].node = None;
    let items = vec![group("hosts", "repeat", hosts.collect())];
    let shown = shown("COMPLETE", &json!({ "finished_at": at(9_000), "specs": null }), items, tries);
    let page = page(&shown, &at_address("job=h1-drain"));
    let markup = page.content().into_string();
    assert!(markup.contains("<b>hosts 1</b>"), "{markup}");
    check(&mut golden(), "old", &page);
}

#[test]
fn a_request_in_each_view() {
    let mut files = golden();
    let mut running = opened(running());
    running.outputs = vec![Ok(vec![line("stdout", "done")]); running.tries.len()];
    running.args = vec![
        serde_json::from_value(json!({
            "Pos": 0, "Name": "hosts", "Desc": "The hosts to upgrade", "Type": "required", "Given": true,
            "Default": null, "Value": ["web-01", "web-02", "web-03"],
        }))
        .unwrap(),
    ];
    let job = json!({
        "at": at(2_880_329), "request_id": "dc05ckj8di16o61bq710", "id": "web-03-start-agent",
        "name": "start-agent", "try": 2, "state": "FAIL",
    });
    let created = json!({ "at": at(0), "id": "dc05ckj8di16o61bq710", "state": "PENDING" });
    running.events.events = past_events(&json!([
        { "id": "9-0", "event": "job_ended", "data": job },
        { "id": "1-0", "event": "request_created", "data": created, "by": "ann" },
    ]));
    for (name, query) in [
        ("job", "job=web-03-start-agent"),
        ("job-try", "job=web-03-start-agent&try=2&stream=stderr"),
        ("output", "view=output"),
        ("events", "view=events"),
        ("spec", "view=spec"),
    ] {
        check(&mut files, name, &page(&running, &at_address(query)));
    }
    let mut failed = shown("FAIL", &json!({ "finished_at": at(2_890_000) }), fleet(), fleet_tries());
    check(&mut files, "retry", &page(&failed, &at_address("view=retry")));
    failed.start_refusal = Some("needs the role deploy or admin".to_owned());
    failed.retry_refused = Some("the data of the jobs is not kept".to_owned());
    check(&mut files, "retry-refused", &page(&failed, &at_address("view=retry")));
}

#[test]
fn a_request_that_is_gone() {
    let old = RemovedRequest {
        id: "dc05ckj8di16o61bq710".to_owned(),
        created_at: Some(at(0)),
        kept_days: 30,
        is_old: true,
        request_type: Some("upgrade-fleet".to_owned()),
    };
    let unknown = RemovedRequest { is_old: false, request_type: None, ..old.clone() };
    let no_id = RemovedRequest { id: EVIL.to_owned(), created_at: None, ..unknown.clone() };
    let mut files = golden();
    for (name, of) in [("gone", old), ("unknown", unknown), ("no-id", no_id)] {
        check(&mut files, name, &gone(&of));
    }
}

#[test]
fn a_new_request() {
    let arg = |name: &str, kind: &str, default: Value, value: Option<Value>| FormArg {
        declared: serde_json::from_value(json!({
            "Pos": 0, "Name": name, "Desc": format!("The {name}"), "Type": kind, "Given": false,
            "Default": default, "Value": null,
        }))
        .unwrap(),
        is_list: name == "hosts",
        accepts: ArgConstraints::default(),
        value,
        wrong: None,
    };
    let mut form = Form {
        request_type: "upgrade-fleet".to_owned(),
        description: String::new(),
        args: vec![
            arg("hosts", "required", Value::Null, Some(json!(["web-01", "web-02"]))),
            arg("version", "optional", json!("4.2.1"), None),
        ],
        from: Some("dc05ckj8di16o61bq710".to_owned()),
        plan: None,
        start_refusal: None,
    };
    let mut files = golden();
    check(&mut files, "form", &start::page(&form, &Address::default()));
    let items =
        vec![group("hosts", "repeat", vec![host("web-01", ["PENDING"; 4]), host("web-02", ["PENDING"; 4])])];
    let args = json!({ "host": "web-01" }).as_object().unwrap().clone();
    let jobs = [("web-01-drain".to_owned(), args)].into();
    form.plan = Some(Ok(PlanPreview { outline: outline(items), jobs }));
    check(&mut files, "plan", &start::page(&form, &Address::default()));
    form.plan = Some(Err("the request has no arg host".to_owned()));
    check(&mut files, "plan-refused", &start::page(&form, &Address::default()));
    check(&mut files, "unknown-type", &start::unknown(EVIL, Some(EVIL)));
}

#[test]
fn names_stay_text_in_every_view() {
    let evil = |id: &str, state: &str| {
        let called = json!({ "name": EVIL, "called": EVIL, "waits": { "reason": "jobs", "jobs": [EVIL] } });
        named(job(id, state), &called)
    };
    let items = vec![named(
        group("g", "repeat", vec![evil("a", "FAIL"), evil("b", "PENDING")]),
        &json!({ "name": EVIL, "called": EVIL, "element": { "x": EVIL } }),
    )];
    let changes = json!({
        "type": EVIL, "user": EVIL, "timeout": EVIL, "paused": { "by": EVIL, "since": at(0) },
        "awaiting": [{
            "job_id": "a", "name": EVIL, "try": 1, "message": EVIL, "since": at(0), "deadline": null,
        }],
        "decisions": [{
            "job_id": "a", "try": 1, "approved": true, "by": EVIL, "comment": EVIL, "at": at(0),
        }],
    });
    let mut evil = shown("RUNNING", &changes, items, vec![tried("a", 1, "FAIL", 0, Some(5))]);
    evil.tries[0].error = EVIL.to_owned();
    evil.ends.insert("a".to_owned(), vec![line("stderr", EVIL)]);
    evil.statuses.insert("b".to_owned(), EVIL.to_owned());
    evil.job_args = Map::from_iter([(EVIL.to_owned(), EVIL.into())]);
    evil.job_output = Ok(vec![line("stdout", EVIL)]);
    evil.outputs = vec![Err(EVIL.to_owned())];
    let decided = json!({
        "at": at(0), "request_id": "r", "id": "a", "name": EVIL, "try": 1, "state": "RUNNING",
        "decision": { "approved": true, "by": EVIL, "comment": EVIL },
    });
    evil.events.events =
        past_events(&json!([{ "id": "1-0", "event": "job_decided", "data": decided, "by": EVIL }]));
    evil.start_refusal = Some(EVIL.to_owned());
    evil.stop_refusal = Some(EVIL.to_owned());
    evil.retry_refused = Some(EVIL.to_owned());
    for query in ["job=a", "view=graph&job=a", "view=output", "view=events", "view=spec", "view=retry"] {
        let markup = page(&evil, &at_address(query)).content().into_string();
        assert!(!markup.contains("<script"), "{query}: {markup}");
        assert!(!markup.contains("\" onfocus"), "{query}: {markup}");
    }
}

/// Gives the steps ids of the usual length.
fn shorten_ids(items: &mut [OutlineItem], next: &mut u32) {
    for item in items {
        item.id = format!("{next:04x}");
        *next += 1;
        shorten_ids(&mut item.items, next);
    }
}

#[test]
fn a_page_of_ten_thousand_jobs_stays_small() {
    let hosts = |list: usize| {
        let element = |at: usize| {
            let last = if at.is_multiple_of(7) { "FAIL" } else { "RUNNING" };
            host(&format!("host-{list}-{at}"), ["COMPLETE", "COMPLETE", last, "PENDING"])
        };
        group(&format!("list-{list}"), "repeat", (0..500).map(element).collect())
    };
    let mut items: Vec<OutlineItem> = (0..5).map(hosts).collect();
    shorten_ids(&mut items, &mut 0);
    assert_eq!(counts(&items).values().sum::<u32>(), 10_000);
    let mut tries = Vec::new();
    for (at, host) in items.iter().flat_map(|list| &list.items).enumerate() {
        for (step, job) in (0..).zip(host.items.iter().filter(|job| job.state != "PENDING")) {
            let from = at as u64 * 40 + step * 2_000;
            let ended = (job.state != "RUNNING").then_some(from + 1_500);
            tries.push(tried(&job.id, 1, &job.state, from, ended));
        }
    }
    tries.sort_by_key(|tried| tried.started_at);
    let job = format!("job={}", items[3].items[77].items[2].id);
    let groups = items.iter().chain(&items[0].items[..12]).map(|group| &*group.id);
    let open = format!("open={}", groups.collect::<Vec<_>>().join(","));
    let part = format!("in={}&from=50", items[0].id);
    let mut large = shown("RUNNING", &json!({}), items, tries);
    let text = "a line of output that is about as long as others are, with a time and a word for its level";
    let lines = vec![line("stdout", text); 2_000];
    large.ends =
        failed_jobs_with_output(&large.outline).into_iter().map(|job| (job, lines[..4].to_vec())).collect();
    large.job_output = Ok(lines.clone());
    large.outputs = vec![Ok(lines); 20];
    let queries =
        ["", &job, &part, &format!("{part}&{job}"), &format!("{open}&{job}"), "view=output", "view=retry"];
    for query in queries {
        let bytes = page(&large, &at_address(query)).content().into_string().len();
        assert!(bytes <= PAGE_BYTES_MAX, "{bytes} bytes at ?{query}");
    }
}
