use std::collections::BTreeMap;

use proptest::{collection::vec, option, prelude::*};

use super::*;
use crate::{
    ids::Incarnation,
    processes::lrp::{
        actual::{ActualRecord, InstanceKey, ResourceNeeds, StopCause},
        bindings::Bindings,
        cell::{Capacity, Cell, RootfsProviders},
        definition::MutableFields,
        isolation::Isolation,
        tag::ModificationTag,
        version,
    },
    time::Timestamp,
};

const LRPS: [&str; 3] = ["a", "B", "c"];
/// Enough for maps with several nodes, which the comparison can skip.
const INDEXES: u32 = 40;
/// Values of `routes.names`, and the names that they give. `None` stands for the guid.
const ROUTES: &[(&str, Option<&[&str]>)] = &[
    ("", None),
    (r#"["x"]"#, Some(&["x"])),
    (r#"["X","y","x"]"#, Some(&["x", "y"])),
    (r#"["a","x"]"#, Some(&["a", "x"])),
    ("[]", Some(&[])),
    (r#"{"x":1}"#, None),
];

/// The LRPs of a name, and the host ports of its instances by guid and index.
type Shown = BTreeMap<String, (u32, Vec<(String, u32, u16)>)>;

#[derive(Debug, Clone, Copy)]
enum Kind {
    Waiting,
    Starting,
    Healthy { port: u16 },
    WithoutPorts,
    Stopping,
}

#[derive(Debug, Clone)]
enum Op {
    Desire { lrp: usize, routes: usize, instances: u32 },
    Remove { lrp: usize },
    Records { lrp: usize, index: u32, ordinary: Option<Kind>, evacuating: Option<Kind> },
}

fn any_op() -> impl Strategy<Value = Op> {
    let kind = || {
        prop_oneof![
            Just(Kind::Waiting),
            Just(Kind::Starting),
            (1..4_u16).prop_map(|port| Kind::Healthy { port }),
            Just(Kind::WithoutPorts),
            Just(Kind::Stopping),
        ]
    };
    let lrp = || 0..LRPS.len();
    prop_oneof![
        3 => (lrp(), 0..ROUTES.len(), 0..=INDEXES)
            .prop_map(|(lrp, routes, instances)| Op::Desire { lrp, routes, instances }),
        1 => lrp().prop_map(|lrp| Op::Remove { lrp }),
        6 => (lrp(), 0..INDEXES, option::of(kind()), option::of(kind())).prop_map(
            |(lrp, index, ordinary, evacuating)| Op::Records { lrp, index, ordinary, evacuating }
        ),
    ]
}

fn guid(lrp: usize) -> ProcessGuid {
    LRPS[lrp].parse().unwrap()
}

fn record(kind: Kind) -> Arc<ActualRecord> {
    let cell = Incarnation { node: NodeId(1), boot: 1, nonce: 0 };
    let instance = InstanceKey { instance_guid: 1, cell };
    let running = |ports: &[u16], stopping| {
        let port = |port: &u16| PortMapping { container_port: 8080, host_port: *port };
        let net = NetInfo {
            address: "10.0.0.1".into(),
            ports: ports.iter().map(port).collect(),
            ..NetInfo::default()
        };
        InstancePhase::Running { instance, net: Arc::new(net), stopping }
    };
    let phase = match kind {
        Kind::Waiting => InstancePhase::unclaimed(),
        Kind::Starting => InstancePhase::Claimed { instance, stopping: None },
        Kind::Healthy { port } => running(&[port], None),
        Kind::WithoutPorts => running(&[], None),
        Kind::Stopping => running(&[9], Some(StopCause::Killed)),
    };
    Arc::new(ActualRecord {
        domain: "d".into(),
        needs: ResourceNeeds::default(),
        phase,
        crash_count: 0,
        crash_reason: "".into(),
        crash_cause: None,
        placement_cause: None,
        prepared: None,
        since: Timestamp(1),
        tag: ModificationTag { epoch: 1, index: 0 },
        version: version::FIRST,
        bindings: None,
        attachment: None,
    })
}

fn desired(lrp: usize, routes: usize, instances: u32) -> Arc<DesiredRecord> {
    let (names, _) = ROUTES[routes];
    let routes = if names.is_empty() { None } else { Some((NAMES.into(), names.into())) };
    Arc::new(DesiredRecord {
        guid: guid(lrp),
        definition: Arc::default(),
        changeable: MutableFields {
            instances,
            routes: routes.into_iter().collect(),
            ..MutableFields::default()
        },
        tag: ModificationTag { epoch: 1, index: 0 },
    })
}

fn change(lrps: &mut Lrps, op: &Op) {
    match op {
        Op::Desire { lrp, routes, instances } => {
            lrps.desired.insert(guid(*lrp), desired(*lrp, *routes, *instances));
        }
        Op::Remove { lrp } => {
            lrps.desired.remove(&guid(*lrp));
        }
        Op::Records { lrp, index, ordinary, evacuating } => {
            let key = ActualKey::new(&guid(*lrp), *index);
            if ordinary.is_none() && evacuating.is_none() {
                lrps.actual.remove(&key);
            } else {
                let group = lrps.actual.entry(key).or_default();
                group.instance = ordinary.map(record);
                group.evacuating = evacuating.map(record);
            }
        }
    }
}

/// Reads every LRP and every record.
fn computed(lrps: &Lrps) -> Shown {
    let mut shown = Shown::new();
    for desired in lrps.desired.values() {
        let given = desired.changeable.routes.get(NAMES).map_or("", |names| &**names);
        let (_, names) = ROUTES.iter().find(|(text, _)| *text == given).unwrap();
        let own = desired.guid.as_str().to_lowercase();
        let names = names.map_or(vec![own], |names| names.iter().map(|name| (*name).to_owned()).collect());
        let mut ports = vec![];
        for index in 0..desired.instances() {
            let Some(group) = lrps.actual.get(&ActualKey::new(&desired.guid, index)) else { continue };
            let is_healthy = |actual: &ActualRecord| actual.is_running() && actual.stopping().is_none();
            let visible = match (&group.instance, &group.evacuating) {
                (Some(ordinary), Some(_)) if is_healthy(ordinary) => ordinary,
                (_, Some(evacuating)) => evacuating,
                (Some(ordinary), None) => ordinary,
                (None, None) => panic!("a group has a record"),
            };
            if let InstancePhase::Running { net, stopping: None, .. } = &visible.phase {
                ports.extend(net.ports.iter().map(|p| (desired.guid.to_string(), index, p.host_port)));
            }
        }
        for name in names {
            let (count, all) = shown.entry(name).or_default();
            *count += 1;
            all.extend(ports.clone());
        }
    }
    shown
}

fn shown(table: &EndpointTable) -> Shown {
    let lists = table.lists().map(|(name, list)| {
        let port = |endpoint: Endpoint<'_>| {
            (endpoint.key.guid.to_string(), endpoint.key.index, endpoint.port.host_port)
        };
        (name.to_owned(), (list.lrps, table.endpoints(list).map(port).collect()))
    });
    lists.collect()
}

proptest! {
    #[test]
    fn a_table_that_follows_changes_equals_one_computed_from_everything(
        steps in vec(vec(any_op(), 1..6), 1..20),
    ) {
        let mut state = State::default();
        let mut endpoints = Endpoints::default();
        for lrp in 0..LRPS.len() {
            change(&mut state.lrps, &Op::Desire { lrp, routes: lrp, instances: INDEXES / 2 });
            for index in 0..INDEXES {
                let ordinary = Some(Kind::Healthy { port: 1 });
                change(&mut state.lrps, &Op::Records { lrp, index, ordinary, evacuating: None });
            }
        }
        for ops in steps {
            state.index += 1;
            ops.iter().for_each(|op| change(&mut state.lrps, op));
            let before = shown(endpoints.table());
            let has_changed = endpoints.follow(&state);
            let table = endpoints.table();
            let after = shown(table);
            prop_assert_eq!(&after, &computed(&state.lrps));
            prop_assert_eq!(has_changed, table.index() == state.index);
            prop_assert!(has_changed || before == after);
            for (name, list) in table.lists() {
                // A list with another content has the index of this state. Others may keep theirs.
                let keeps = before.get(name) == after.get(name);
                prop_assert!(keeps || list.index() == state.index, "{}", name);
            }
            let listed: usize = after.values().map(|(_, ports)| ports.len()).sum();
            prop_assert_eq!(table.instances.len(), listed, "an instance is on no list");
        }
    }
}

#[test]
fn the_zone_is_that_of_the_last_cell_of_the_node() {
    let mut state = State::default();
    let mut endpoints = Endpoints::default();
    let cell = |zone: &str| {
        Arc::new(Cell {
            incarnation: Incarnation { node: NodeId(1), boot: 1, nonce: 0 },
            zone: zone.into(),
            capacity: Capacity::default(),
            rootfs: RootfsProviders::default(),
            isolation: Isolation::default(),
            silent: false,
            evacuating: false,
            network: None,
        })
    };
    state.lrps.cells.insert(NodeId(1), cell("z1"));
    change(&mut state.lrps, &Op::Desire { lrp: 0, routes: 0, instances: 1 });
    let healthy = Some(Kind::Healthy { port: 61_001 });
    change(&mut state.lrps, &Op::Records { lrp: 0, index: 0, ordinary: healthy, evacuating: None });
    let zone = |endpoints: &Endpoints| {
        let table = endpoints.table();
        let list = table.list("A").expect("names are found in any case");
        let endpoint = table.endpoints(list).next().unwrap();
        assert_eq!((endpoint.address, endpoint.is_first), ("10.0.0.1", true));
        endpoint.zone.to_owned()
    };
    state.index = 5;
    assert!(endpoints.follow(&state));
    assert_eq!(zone(&endpoints), "z1");

    // While the node restarts, its instances run.
    state.lrps.cells.remove(&NodeId(1));
    state.index = 6;
    assert!(endpoints.may_differ(&state) && !endpoints.follow(&state));
    assert!(!endpoints.may_differ(&state));
    assert_eq!((zone(&endpoints), endpoints.table().index()), ("z1".to_owned(), 5));
    state.lrps.cells.insert(NodeId(1), cell("z2"));
    assert!(!endpoints.follow(&state));
    assert_eq!(zone(&endpoints), "z2");
}

#[test]
fn fixed_tcp_ports_are_listed_if_the_address_of_the_cell_has_them() {
    let cases: [(Kind, &[&str], &[u16]); 5] = [
        (Kind::WithoutPorts, &["80:8080", "0.0.0.0:443:8443"], &[80, 443]),
        (Kind::WithoutPorts, &["53:53/udp", "127.0.0.1:80:8080"], &[]),
        (Kind::Healthy { port: 61_000 }, &["80:8080", "443:8443"], &[61_000, 443]),
        (Kind::Starting, &["80:8080"], &[]),
        (Kind::Stopping, &["80:80"], &[]),
    ];
    for (kind, fixed, expected) in cases {
        let mut state = State::default();
        let mut endpoints = Endpoints::default();
        change(&mut state.lrps, &Op::Desire { lrp: 0, routes: 0, instances: 1 });
        let ports = fixed.iter().map(|port| port.parse().unwrap()).collect();
        let bindings = Some(Arc::new(Bindings { ports, ..Bindings::default() }));
        let actual = Arc::new(ActualRecord { bindings, ..ActualRecord::clone(&record(kind)) });
        state.lrps.actual.entry(ActualKey::new(&guid(0), 0)).or_default().instance = Some(actual);
        state.index = 1;
        endpoints.follow(&state);
        let listed: Vec<u16> = shown(endpoints.table())["a"].1.iter().map(|(_, _, port)| *port).collect();
        assert_eq!(listed, expected, "{kind:?} {fixed:?}");
    }
}

#[test]
fn dns_takes_short_names_without_dots() {
    let longest = "a".repeat(63);
    let too_long = "a".repeat(64);
    for name in ["web", "Web_2-b", &longest] {
        assert!(is_label(name), "{name}");
    }
    for name in ["", "web.shop", "a b", "é", &too_long] {
        assert!(!is_label(name), "{name}");
    }
}

#[test]
fn windows_are_bounded_and_spread_evenly_over_all_lrps_of_a_name() {
    let mut state = State::default();
    let mut endpoints = Endpoints::default();
    // The first two LRPs are named `x`. The last one has its guid as its name.
    for (lrp, routes) in [(0, 1), (1, 1), (2, 0)] {
        change(&mut state.lrps, &Op::Desire { lrp, routes, instances: INDEXES });
        for index in 10..INDEXES {
            let ordinary = Some(Kind::Healthy { port: 1 });
            change(&mut state.lrps, &Op::Records { lrp, index, ordinary, evacuating: None });
        }
    }
    endpoints.follow(&state);
    let table = endpoints.table();
    let mut counts = BTreeMap::new();
    for seed in 0..60 {
        let window = shown(&table.window("X", seed, 7));
        assert_eq!(window.keys().collect::<Vec<_>>(), ["x"]);
        for endpoint in &window["x"].1 {
            *counts.entry(endpoint.clone()).or_insert(0) += 1;
        }
    }
    assert_eq!(counts, shown(table)["x"].1.iter().map(|endpoint| (endpoint.clone(), 7)).collect());
    assert_eq!(shown(&table.window("c", 5, 100))["c"], shown(table)["c"]);
    assert!(shown(&table.window("none", 5, 100)).is_empty());
}
