use std::collections::BTreeMap;

use capstan_types::{
    cluster::{
        CellIsolation, CellState, CellVerdict, ExplainedDesire, ExplainedRecord, InstanceLine, InstanceUse,
        OneMore, Verdict,
    },
    receptor::{
        CellCapacity, DesiredLrpCreate, ModificationTag, OutputLine, OutputStream, PortMapping, Routes,
    },
};
use serde_json::{json, value::RawValue};

use super::*;
use crate::{
    changes::SentPage,
    pages::requests::samples::{ODD, at, compare},
};

/// This many seconds after 02:00, in Unix nanoseconds.
fn nanos(seconds: u64) -> i64 {
    i64::try_from(at(seconds).unix_nanos()).unwrap()
}

/// A record without problems.
pub(super) fn record(index: u32, state: ActualLrpState) -> ExplainedRecord {
    let has_cell = matches!(state, ActualLrpState::Claimed | ActualLrpState::Running);
    let record = json!({
        "index": index,
        "state": state,
        "cell_id": has_cell.then_some("cell-1"),
        "zone": has_cell.then_some("a"),
        "since": nanos(600),
        "crash_count": 0,
        "crash_reason": "",
        "placement_error": "",
        "restart_at": null,
        "evacuating": false,
        "stopping": false,
    });
    serde_json::from_value(record).unwrap()
}

fn cell(node: u64, zone: &str, used_mb: u64) -> CellStatus {
    CellStatus {
        cell_id: format!("cell-{node}"),
        node,
        zone: zone.to_owned(),
        state: CellState::Open,
        capacity: CellCapacity { memory_mb: 1_024, disk_mb: 10_240, containers: 250 },
        used: CellCapacity { memory_mb: used_mb, disk_mb: 0, containers: 3 },
        instances: 3,
        tasks: 0,
        rootfs_providers: BTreeMap::new(),
        isolation: CellIsolation::default(),
        restarted: None,
        name: Some(format!("host-{node}")),
        kind: None,
        reserved: false,
        labels: BTreeMap::new(),
    }
}

fn verdict(node: u64, zone: &str, verdict: Verdict) -> CellVerdict {
    CellVerdict {
        cell_id: format!("cell-{node}"),
        cell_name: Some(format!("host-{node}")),
        zone: zone.to_owned(),
        zone_instances: 1,
        instances: 1,
        verdict,
        score: (verdict == Verdict::Fits).then_some(1),
        lacks: if verdict == Verdict::Full { vec!["memory".to_owned()] } else { vec![] },
        isolation: CellIsolation::default(),
    }
}

/// `web` with these records, of which all are desired.
pub(super) fn process(guid: &str, records: Vec<ExplainedRecord>) -> Process {
    let instances = records.iter().filter(|record| !record.evacuating).count();
    let route = r#"[{"hostnames":["web.example.com"],"port":8080}]"#;
    let manifest = DesiredLrpCreate {
        process_guid: guid.to_owned(),
        domain: "shop".to_owned(),
        rootfs: "preloaded:host".to_owned(),
        instances: i64::try_from(instances).unwrap(),
        memory_mb: 64,
        ports: vec![8080],
        routes: Routes::from([("cf-router".to_owned(), RawValue::from_string(route.to_owned()).unwrap())]),
        ..DesiredLrpCreate::default()
    };
    let explanation = LrpExplanation {
        not_enforced: vec![],
        now: None,
        process_guid: guid.to_owned(),
        desired: Some(ExplainedDesire {
            instances: u32::try_from(instances).unwrap(),
            rootfs: "preloaded:host".to_owned(),
            memory_mb: 64,
            ..ExplainedDesire::default()
        }),
        records,
        one_more: Some(OneMore {
            more_cells: 0,
            cell_id: Some("cell-2".to_owned()),
            placement_error: String::new(),
            cells: vec![verdict(1, "a", Verdict::Fits), verdict(2, "b", Verdict::Fits)],
        }),
        update: None,
        only_http: vec![],
        routes: vec![],
    };
    Process {
        explanation,
        service: None,
        desired: Some(DesiredLrp {
            manifest,
            extras: Default::default(),
            modification_tag: ModificationTag::default(),
        }),
        index: 0,
        reachable: vec![],
        usage: None,
        cells: vec![cell(1, "a", 200), cell(2, "b", 984)],
        names: [1, 2].map(|node| (node, format!("host-{node}"))).into(),
        past: InstanceHistory { news: vec![], known_since: at(0) },
        crashing: vec![],
        crashing_count: 0,
        failed_lines: String::new(),
        output: Output::default(),
        again_after: Duration::from_secs(30),
        versions: vec![],
        can_restart: false,
        refused: None,
        now: at(660),
    }
}

#[test]
fn the_graphs_link_to_those_of_the_other_instances() {
    let records = [0, 1, 1, 50].map(|index| record(index, ActualLrpState::Running));
    let usage = Some(crate::pages::usage::tests::history(&[Some(40)]));
    let html = page(&Process { index: 1, usage, ..process("web", records.into()) }).content().into_string();
    let tabs = r##"<a href="?index=0#usage">0</a><a href="?index=1#usage" aria-current="page">1</a></nav>"##;
    assert!(html.contains(tabs) && html.contains("now 40 MiB, peak 40 MiB, limit 64 MiB"), "{html}");
}

fn news(index: u32, seconds: u64, step: InstanceStep) -> InstanceNews {
    InstanceNews { index, version: record(index, ActualLrpState::Running).version, at: at(seconds), step }
}

fn line(seconds: u64, text: &str) -> InstanceLine {
    let at = at(seconds);
    let stream = OutputStream::Stdout;
    InstanceLine {
        index: 0,
        node: 1,
        line: OutputLine {
            at,
            stream,
            source: "APP".to_owned(),
            text: text.to_owned(),
            version: None,
            event: None,
        },
    }
}

#[test]
fn a_healthy_process_shows_where_it_runs_and_what_it_uses() {
    let mut shown =
        process("web", vec![record(0, ActualLrpState::Running), record(1, ActualLrpState::Running)]);
    shown.reachable = vec![ActualLrp {
        process_guid: "web".to_owned(),
        instance_guid: "g".to_owned(),
        cell_id: "cell-1".to_owned(),
        domain: "shop".to_owned(),
        index: 0,
        address: "10.0.0.11".to_owned(),
        ports: vec![PortMapping { container_port: 8080, host_port: 61_001 }],
        state: ActualLrpState::Running,
        crash_count: 0,
        crash_reason: String::new(),
        placement_error: String::new(),
        since: nanos(600),
        evacuating: false,
        modification_tag: ModificationTag::default(),
    }];
    shown.explanation.records[0].usage = Some(InstanceUse { memory_bytes: 40 << 20, cpu_ms: 12_345 });
    shown.output.lines = vec![line(601, "listening on 8080")];
    compare(&page(&shown), "process.html");
}

#[test]
fn problems_come_first_with_their_reasons_and_the_next_step() {
    let unplaced = ExplainedRecord {
        placement_error: "insufficient resources: memory".to_owned(),
        since: nanos(648),
        ..record(2, ActualLrpState::Unclaimed)
    };
    let crashed = ExplainedRecord {
        crash_count: 5,
        crash_reason: "exit 137".to_owned(),
        since: nanos(640),
        restart_at: Some(nanos(701)),
        ..record(1, ActualLrpState::Crashed)
    };
    let mut shown = process("web", vec![record(0, ActualLrpState::Running), crashed, unplaced]);
    shown.explanation.one_more = Some(OneMore {
        more_cells: 0,
        cell_id: None,
        placement_error: "insufficient resources: memory".to_owned(),
        cells: vec![verdict(1, "a", Verdict::Evacuating), verdict(2, "b", Verdict::Full)],
    });
    let crash = || InstanceStep::Crashed { reason: "exit 137".to_owned() };
    shown.index = 1;
    shown.past.news = vec![
        news(1, 300, InstanceStep::Healthy),
        news(1, 600, crash()),
        news(1, 601, InstanceStep::Placed { node: 1 }),
        news(1, 640, crash()),
    ];
    shown.output.lines = vec![line(599, "out of memory"), line(602, "starting"), line(639, "out of memory")];
    let last_lines = "starting\nout of memory".to_owned();
    shown.crashing = vec![CrashingInstance { index: 1, last_lines }];
    shown.crashing_count = 2;
    compare(&page(&shown), "process-problems.html");
}

#[test]
fn instances_that_crash_with_the_same_lines_show_them_once() {
    let crashed = |index| ExplainedRecord { crash_count: 3, ..record(index, ActualLrpState::Crashed) };
    let mut shown = process("web", (0..3).map(crashed).collect());
    let crashing = (0..).zip(["no config", "no config", "no disk"]);
    shown.crashing =
        crashing.map(|(index, lines)| CrashingInstance { index, last_lines: lines.to_owned() }).collect();
    let html = page(&shown).content().into_string();
    let counts = ["crashed 3 times", "no config", "no disk"].map(|part| html.matches(part).count());
    assert_eq!(counts, [3, 1, 1], "{html}");
}

#[test]
fn an_instance_has_only_the_crashes_of_its_version() {
    let shows_a_crash = |version: u32| {
        let running = ExplainedRecord { version: 7, ..record(0, ActualLrpState::Running) };
        let mut shown = process("web", vec![running]);
        let crash = news(0, 300, InstanceStep::Crashed { reason: "exit 1".to_owned() });
        shown.past.news = vec![InstanceNews { version, ..crash }];
        let html = instances::block(&shown).markup.0;
        [html.contains("1 crash in the last"), html.contains("<rect class=\"bad\"")]
    };
    assert_eq!([7, 8].map(shows_a_crash), [[true; 2], [false; 2]]);
}

#[test]
fn crashes_keep_their_reasons_after_an_update() {
    let mut shown =
        process("web", vec![ExplainedRecord { version: 8, ..record(0, ActualLrpState::Running) }]);
    let crash = news(0, 300, InstanceStep::Crashed { reason: "<out of memory>".to_owned() });
    shown.past.news = vec![InstanceNews { version: 7, ..crash }; 12];
    let html = page(&shown).content().into_string();
    let parts =
        ["changes\">&lt;out of memory&gt;", "&amp;version=7#output", "+12 in other versions", ">2 more in"];
    assert_eq!(parts.map(|part| html.matches(part).count()), [10, 10, 1, 1], "{html}");
}

#[test]
fn an_evacuated_index_has_two_rows() {
    let old = ExplainedRecord { evacuating: true, ..record(0, ActualLrpState::Running) };
    let shown = process("web", vec![record(0, ActualLrpState::Claimed), old]);
    compare(&page(&shown), "process-moves.html");
}

#[test]
fn an_instance_that_cannot_leave_its_cell_still_runs() {
    let old = ExplainedRecord { evacuating: true, ..record(0, ActualLrpState::Running) };
    let replacement = ExplainedRecord {
        placement_error: "insufficient resources: memory".to_owned(),
        ..record(0, ActualLrpState::Unclaimed)
    };
    let html = page(&process("web", vec![replacement, old])).content().into_string();
    for part in [
        "1 of 1 running",
        "<b>web/0</b> cannot leave its drained node: insufficient resources: memory.",
        "finds no other node",
    ] {
        assert!(html.contains(part), "{part} in {html}");
    }
    assert!(!html.contains("has no node"), "{html}");
}

#[test]
fn a_deleted_process_shows_its_last_instances() {
    let stopping = ExplainedRecord { stopping: true, ..record(0, ActualLrpState::Running) };
    let mut shown = process("web", vec![stopping]);
    shown.desired = None;
    shown.explanation.desired = None;
    shown.explanation.one_more = None;
    compare(&page(&shown), "process-deleted.html");
}

#[test]
fn a_reader_without_the_role_sees_why_nothing_can_be_changed() {
    let mut shown = process("web", vec![record(0, ActualLrpState::Running)]);
    shown.refused = Some("it takes one of operator, lrps:write".to_owned());
    shown.output.problems = vec!["the output is on node 1, which does not respond: timed out".to_owned()];
    compare(&page(&shown), "process-read-only.html");
}

#[test]
fn a_process_without_instances_says_how_to_start_one() {
    compare(&page(&process("web", vec![])), "process-none.html");
}

#[test]
fn names_and_reasons_stay_text() {
    let odd = ExplainedRecord {
        cell_id: Some(ODD.to_owned()),
        zone: Some(ODD.to_owned()),
        crash_reason: ODD.to_owned(),
        placement_error: ODD.to_owned(),
        ..record(0, ActualLrpState::Unclaimed)
    };
    let mut shown = process(ODD, vec![odd]);
    let desired = shown.desired.as_mut().unwrap();
    desired.manifest.domain = ODD.to_owned();
    desired.manifest.rootfs = ODD.to_owned();
    shown.output.lines = vec![line(1, ODD)];
    shown.crashing = vec![CrashingInstance { index: 0, last_lines: ODD.to_owned() }];
    shown.crashing_count = 1;
    compare(&page(&shown), "process-odd.html");
}

#[test]
fn many_instances_are_on_several_pages() {
    let records = (0..120).map(|index| record(index, ActualLrpState::Running)).collect();
    let shown = Process { index: 60, ..process("web", records) };
    let html = page(&shown).content().into_string();
    assert!(html.contains("Instances 50 to 99, the last is 119"), "{html}");
    assert!(html.contains("id=\"i-50\"") && html.contains("id=\"i-99\""), "{html}");
    assert!(!html.contains("id=\"i-49\"") && !html.contains("id=\"i-100\""), "{html}");
}

#[test]
fn merged_lines_name_their_instance_and_a_search_keeps_the_selection() {
    let mut shown = process("web", (0..2).map(|index| record(index, ActualLrpState::Running)).collect());
    shown.output.lines = vec![line(601, "first"), InstanceLine { index: 1, ..line(603, "second") }];
    shown.past.news = vec![news(1, 602, InstanceStep::Ended)];
    let one = page(&shown).content().0;
    assert!(
        one.contains("All instances") && !one.contains("class=\"instance\"") && !one.contains("── stopped")
    );
    shown.output.is_merged = true;
    let all = page(&shown).content().0;
    for expected in ["web/0</b><span>first", "web/1</b><span>── stopped", "web/1</b><span>second"] {
        assert!(all.contains(expected), "{expected} in {all}");
    }
    shown.output.grep = "a|b".to_owned();
    shown.output.lines = Vec::new();
    let searched = page(&shown).content().0;
    for expected in [r#"name="all" value="true""#, r#"name="grep" value="a|b""#, "No line matches."] {
        assert!(searched.contains(expected), "{expected} in {searched}");
    }
}

#[test]
fn a_restart_adds_a_line_and_replaces_none() {
    let mut shown = process("web", vec![record(0, ActualLrpState::Running)]);
    shown.output.lines = vec![line(601, "first"), line(602, "last")];
    let before = page(&shown);
    shown.past.news = vec![news(0, 603, InstanceStep::Crashed { reason: "exit 1".to_owned() })];
    shown.output.lines.push(line(605, "first"));
    let steps = SentPage::of(&before).steps_to(&page(&shown)).unwrap();
    let of_output = |step: &&Value| step[1].as_str().is_some_and(|id| id.starts_with("out-0"));
    let changed: Vec<&Value> = steps.as_array().unwrap().iter().filter(of_output).collect();
    assert!(matches!(&changed[..], [added] if added[0] == "add"), "{steps}");
}

#[test]
fn a_process_on_every_cell_has_node_ids_as_indices() {
    let records = [4, 9, 700].map(|node| record(node, ActualLrpState::Running));
    let mut shown = Process { index: 4, ..process("exporter", records.into()) };
    let desired = shown.explanation.desired.as_mut().unwrap();
    desired.everywhere = true;
    desired.selector = "kind=worker".parse().unwrap();
    let html = page(&shown).content().into_string();
    for expected in ["3 of 3 running", "one on each node with ", r#"href="?index=700">Later"#] {
        assert!(html.contains(expected), "{expected} in {html}");
    }
    assert!(!html.contains("Scale") && !html.contains("lrp scale"), "{html}");
}
