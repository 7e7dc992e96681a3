//! Names and labels, and the machines that selectors choose.

use capstan_model::cluster::{
    labels::{LABELS_MAX, Selector, SetLabels},
    workers::WorkersCommand,
};

use super::{
    workers::{admit_worker, invite_workers, label, remove_worker},
    *,
};

impl World {
    fn matching(&self, selector: &str) -> Vec<u64> {
        let state = &self.replica.state;
        let selector = selector.parse::<Selector>().unwrap();
        let found: Vec<NodeId> = state.matching(&selector).collect();
        let all = state.records().map(|record| record.incarnation.node);
        assert_eq!(found, all.filter(|node| state.matches(*node, &selector)).collect::<Vec<_>>());
        found.into_iter().map(|node| node.0).collect()
    }

    fn why_unmatched(&self, selector: &str) -> String {
        self.replica.state.why_unmatched(&selector.parse().unwrap())
    }

    fn name(&self, node: u64) -> String {
        self.replica.state.name(NodeId(node)).to_string()
    }
}

fn change(node: u64, name: Option<&str>, is_reserved: Option<bool>) -> WorkersCommand {
    let set = SetLabels { node: NodeId(node), name: name.map(Arc::from), is_reserved, values: [].into() };
    WorkersCommand::SetLabels(Box::new(set))
}

fn name_server(node: u64, name: &str) -> WorkersCommand {
    WorkersCommand::NameServer { node: NodeId(node), name: name.into() }
}

#[test]
fn selectors_choose_machines_and_reserved_workers_need_one_of_their_labels() {
    let mut world = World::for_workers();
    world.work(label(2, "role=db")).unwrap();
    world.add_worker("db-7", "role=db rack=r7", false);
    world.add_worker("web-1", "role=web", false);
    world.add_worker("gpu-1", "gpu=a100", true);
    for (selector, expected) in [
        ("", &[1, 2, 3, 4, 5][..]),
        ("role=db", &[2, 4]),
        ("role=db|web,kind=worker", &[4, 5]),
        ("role=db,rack=r7", &[4]),
        ("kind=server", &[1, 2, 3]),
        ("kind=worker", &[4, 5]),
        ("name=node-1|node-2|db-7|node-4|node-03", &[1, 2, 4]),
        ("name=gpu-1", &[]),
        ("gpu=a100|h100", &[6]),
        ("gpu=a100,name=gpu-1", &[6]),
    ] {
        assert_eq!(world.matching(selector), expected, "{selector}");
    }
    assert_eq!(
        world.why_unmatched("role=bd"),
        "no machine matches role=bd; labels: role=db|web, gpu=a100, rack=r7, kind=server|worker"
    );
    assert_eq!(
        world.why_unmatched("name=gpu-1"),
        "no machine matches name=gpu-1; gpu-1 is reserved for work that names one of its labels"
    );
    world.work(change(6, None, Some(false))).unwrap();
    world.work(label(4, "role- rack=r8")).unwrap();
    assert_eq!(
        [world.matching("name=gpu-1"), world.matching("role=db"), world.matching("rack=r8")],
        [[6], [2], [4]]
    );
}

#[test]
fn the_list_of_existing_labels_is_bounded() {
    let mut world = World::for_workers();
    for number in 0..10 {
        world.add_worker("a", &format!("k{number}=v role=r{number}"), false);
    }
    assert_eq!(
        world.why_unmatched("role=x"),
        "no machine matches role=x; labels: role=r0|r1|r2|r3|r4|r5|r6|r7|…, k0=v, k1=v, k2=v, k3=v, k4=v, k5=v, \
         k6=v, …, kind=server|worker"
    );
}

#[test]
fn every_host_name_becomes_a_valid_and_unique_name() {
    let mut world = World::for_workers();
    world.work(invite_workers(1, 100, "", false)).unwrap();
    let long = "x".repeat(80);
    let cases = [
        ("db", "db"),
        ("db-6", "db-6"),
        ("db", "db-6-2"),
        ("db", "db-7"),
        ("", "node-8"),
        ("12", "node-9"),
        (" Büro/pc\n", "B-ro-pc"),
        (&long, &long[..63]),
        (&long, &format!("{}-12", &long[..60])),
        // Server 1 has not proposed its name yet.
        ("node-1", "node-1"),
    ];
    for (node, (wanted, expected)) in (4..).zip(cases) {
        assert_eq!(world.work(admit_worker(1, node + 20, wanted)), admitted(node.into()));
        assert_eq!(world.name(node.into()), expected);
        assert_eq!(world.replica.state.named(expected), Some(NodeId(node.into())));
    }
    world.work(name_server(1, "node-1")).unwrap();
    assert_eq!(world.name(1), "node-1-1");
}

#[test]
fn a_server_names_itself_once_and_a_removal_frees_the_name() {
    let mut world = World::for_workers();
    world.work(label(2, "rack=r1")).unwrap();
    for (node, name) in [(2, "host"), (3, "host"), (2, "other")] {
        world.work(name_server(node, name)).unwrap();
    }
    assert_eq!([world.name(2), world.name(3)], ["host", "host-3"]);
    assert_eq!(world.matching("rack=r1"), [2]);
    let taken = Rejection::NameTaken { name: "host".into(), node: NodeId(2) };
    assert_eq!(world.work(change(3, Some("host"), None)), Err(taken));

    world.accept(1, [set_role(2, Role::Leaving, None), remove(2, None)].map(Command::Members));
    world.work(change(3, Some("host"), None)).unwrap();
    assert_eq!(world.work(name_server(2, "back")), Err(Rejection::NoSuchNode { node: NodeId(2) }));
    let worker = world.add_worker("db", "", false);
    world.accept(1, [remove_worker(worker, false), WorkersCommand::Forget].map(Command::Workers));
    let next = world.add_worker("db", "", false);
    assert_eq!([world.name(worker), world.name(next)], ["node-4", "db"]);
}

#[test]
fn bad_labels_and_names_are_refused() {
    let mut world = World::for_workers();
    let many = |count| (0..count).map(|number| format!("k{number}=v")).collect::<Vec<_>>().join(" ");
    world.work(label(2, &many(LABELS_MAX))).unwrap();
    for (command, reason) in [
        (label(2, "more=v"), "at most 32 labels"),
        (label(1, "kind=worker"), "kind is built in"),
        (label(1, "name-"), "capstan node label --name"),
        (label(1, "role=a,b"), "the role value \"a,b\" must have"),
        (label(1, &format!("{}=v", "k".repeat(64))), "must have 1 to 63"),
        (change(1, Some("17"), None), "must not be a number"),
        (change(1, Some("a/b"), None), "or contain a /"),
        (change(1, None, Some(true)), "only workers can be reserved"),
        (invite_workers(1, 1, "name=db-7", false), "name is built in"),
        (invite_workers(1, 1, &many(LABELS_MAX + 1), false), "at most 32 labels"),
    ] {
        let refused = world.work(command).unwrap_err();
        assert!(matches!(refused, Rejection::InvalidLabels { .. }), "{refused}");
        assert!(refused.to_string().contains(reason), "{refused}");
    }
    assert_eq!(world.work(label(9, "a=b")), Err(Rejection::NoSuchNode { node: NodeId(9) }));
}

#[test]
fn no_machine_gets_the_id_of_another_cell_as_its_name_from_version_5_on() {
    let mut world = World::for_workers();
    world.work(change(1, Some("cell-9"), None)).unwrap();
    world.raise(raise(versions::V5));
    world.work(change(1, Some("cell-9"), None)).unwrap();
    world.work(change(2, Some("cell-2"), None)).unwrap();
    let refused = world.work(change(2, Some("cell-3"), None));
    assert!(matches!(refused, Err(Rejection::InvalidLabels { .. })), "{refused:?}");
    world.work(name_server(3, "cell-1")).unwrap();
    assert_eq!(world.name(3), "cell-1-3");
}
