//! The cells of volumes and fixed ports.

use std::collections::BTreeMap;

use capstan_client::cluster::{CellStatus, VolumeEntry, VolumeState};
use serde_json::{Value, json};

use super::{Findings, sample};
use crate::{
    deployed::{DeployedLrp, Marker},
    place::place,
    survey::Survey,
};

const FILE: &str = "services:
  db: {image: i, volumes: ['data:/d']}
  edge: {image: i, ports: ['80:80']}
  many: {image: i, ports: ['81:81'], deploy: {replicas: 2}}
  roams: {image: i, ports: ['82:82'], x-capstan: {cell: any}}
  worker: {image: i}
volumes: {data: , one: , two: }
";

/// `cell-2` is the emptiest of those that can take a container. Machine 5 is down.
fn cluster() -> Survey {
    let cell = |node: u64, state: &str, scheme: &str, memory_mb: u64| -> CellStatus {
        let capacity = |memory_mb: u64| json!({ "memory_mb": memory_mb, "disk_mb": 0, "containers": 0 });
        let cell = json!({
            "cell_id": format!("cell-{node}"), "node": node, "zone": "", "state": state, "capacity": capacity(memory_mb),
            "used": capacity(0), "instances": 0, "tasks": 0, "rootfs_providers": { scheme: [] },
        });
        serde_json::from_value(cell).unwrap()
    };
    let cells = vec![
        cell(1, "open", "docker", 1),
        cell(2, "open", "docker", 2),
        cell(3, "evacuating", "docker", 9),
        cell(4, "open", "preloaded", 9),
    ];
    let machines = (1..=5).map(|id| {
        let state = if id == 5 { "lost" } else { "up" };
        let machine = json!({
            "id": id, "name": format!("s{id}"), "kind": "server", "state": state, "reserved": false, "labels": {},
            "requests": 0, "jobs": 0, "instances": 0, "tasks": 0,
        });
        serde_json::from_value(machine).unwrap()
    });
    Survey { cells, machines: machines.collect(), ..Survey::default() }
}

fn with_volume(cell: &str, state: VolumeState) -> Survey {
    let volume = VolumeEntry {
        name: "shop-data".to_owned(),
        cell: cell.to_owned(),
        cell_name: None,
        state,
        lrps: vec![],
        tasks: vec![],
        requests: vec![],
        transfer: None,
        imported: None,
    };
    Survey { volumes: vec![volume], ..cluster() }
}

/// The cells of the pinned services, or the first error.
fn cells(later: &str, survey: &Survey) -> Value {
    let mut project = sample(FILE, &[("compose.override.yaml", later)]).project;
    let findings = Findings::default();
    let placement = place(&mut project, survey, &findings);
    let cells =
        project.services.iter().filter_map(|service| Some((&service.name, placement.cell_of(service)?)));
    let error = findings.into_lines().into_iter().find(|line| line.starts_with("error"));
    error.map_or_else(|| json!(cells.collect::<BTreeMap<_, _>>()), Value::from)
}

#[test]
fn volumes_and_single_fixed_ports_share_a_home_that_never_moves() {
    assert_eq!(cells("", &cluster()), json!({ "db": "cell-2", "edge": "cell-2" }));
    assert_eq!(cells("x-capstan: {cell: cell-1}", &cluster()), json!({ "db": "cell-1", "edge": "cell-1" }));
    let mut survey = with_volume("cell-3", VolumeState::Used);
    assert_eq!(cells("", &survey), json!({ "db": "cell-3", "edge": "cell-3" }));

    let mut lrp = sample(FILE, &[]).project.services.swap_remove(1).manifest.base.lrp;
    lrp.cell = "cell-1".to_owned();
    survey.lrps.push(DeployedLrp {
        marker: Marker::default(),
        lrp,
        extras: Default::default(),
        is_classic: false,
    });
    assert_eq!(cells("", &survey), json!({ "db": "cell-3", "edge": "cell-1" }));
}

#[test]
fn new_volumes_follow_a_pinned_service_through_all_that_share_them() {
    let later = "services:
  a: {image: i, volumes: ['two:/2', 'one:/1']}
  b: {image: i, volumes: ['one:/1'], x-capstan: {cell: cell-1}}
  db: {volumes: ['two:/2']}";
    assert_eq!(
        cells(later, &cluster()),
        json!({ "a": "cell-1", "b": "cell-1", "db": "cell-1", "edge": "cell-1" })
    );
}

#[test]
fn a_written_host_path_pins_its_writer_and_its_readers() {
    let later = "services:
  a: {image: i, volumes: ['/srv/a:/a']}
  b: {image: i, volumes: ['/srv/a/b:/b:ro']}
  c: {image: i, volumes: ['/srv/c:/c:ro', '/etc/localtime:/etc/localtime']}";
    assert_eq!(
        cells(later, &cluster()),
        json!({ "a": "cell-2", "b": "cell-2", "db": "cell-2", "edge": "cell-2" })
    );
}

#[test]
fn impossible_cells_are_errors() {
    let cases = [
        (
            "services: {db: {x-capstan: {cell: cell-1}}}",
            with_volume("cell-2", VolumeState::Used),
            "must run on s1, but its volume shop-data is on s2",
        ),
        ("", with_volume("cell-7", VolumeState::Lost), "the volume shop-data was lost with cell-7"),
        ("volumes: {data: {external: true}}", cluster(), "the volume data is external, but does not exist"),
        ("x-capstan: {cell: cell-4}", cluster(), "x-capstan.cell: s4 is not a node that runs images"),
        ("x-capstan: {node: s5}", cluster(), "s5 is not running, so it takes nothing new"),
        ("", Survey { cells: vec![], ..cluster() }, "no open node runs images"),
    ];
    for (later, survey, expected) in cases {
        let found = cells(later, &survey);
        assert!(found.as_str().is_some_and(|error| error.ends_with(expected)), "{found}");
    }
}

#[test]
fn a_cell_is_chosen_by_its_name_or_either_id() {
    let survey = cluster();
    for form in ["s1", "1", "cell-1"] {
        let pin = format!("x-capstan: {{cell: {form}}}");
        assert_eq!(cells(&pin, &survey), json!({ "db": "cell-1", "edge": "cell-1" }));
        assert_eq!(cells(&format!("services: {{db: {{{pin}}}}}"), &survey)["db"], "cell-1");
    }
    let unknown = cells("services: {db: {x-capstan: {cell: s9}}}", &survey).to_string();
    assert!(unknown.contains("there is no machine s9"), "{unknown}");
}

#[test]
fn a_home_that_is_down_stays_the_home() {
    let survey = with_volume("cell-5", VolumeState::Used);
    for later in ["", "x-capstan: {cell: s5}", "x-capstan: {cell: cell-5}"] {
        assert_eq!(cells(later, &survey), json!({ "db": "cell-5", "edge": "cell-5" }));
    }
}
