//! Labels, `per_cell`, system LRPs and rebalancing: their manifests, and their properties under random logs. After
//! each entry, `Replica::apply` also checks the indexes and the counts of system LRPs.

use std::sync::Arc;

use capstan_model::{
    cluster::{
        labels::SetLabels,
        members::{KeyHash, Raise},
        settings::PlainHttp,
        workers::WorkersCommand,
    },
    ids::{ClusterId, NodeId},
    machine::{
        command::{Act, Command, Entry},
        state::State,
        versions,
    },
    placement::auction::{self, Auction, Move, work::work},
    processes::lrp::{
        actual::{ActualKey, InstanceKey, InstancePhase, NetInfo},
        cell::{Announcement, Capacity, RootfsProviders},
        command::{Apply, LrpCommand, OfVersion, Placement},
        convergence,
        guid::Guid,
        rollout, validate,
    },
    time::Timestamp,
};
use proptest::prelude::*;
use serde_json::{Value, json};

use crate::{
    common::{Replica, command_id, entry, incarnation, joined, sealed},
    log_invariants,
};

const NODES: u64 = 4;

/// `None` if nothing has to move. `draw` names the new instances.
pub(crate) fn rebalance_command(
    state: &State,
    only: Option<&Guid>,
    mut draw: impl FnMut() -> u128,
) -> Option<LrpCommand> {
    let placement = |Move { key, tag, to, .. }| Placement {
        key,
        tag,
        instance: InstanceKey { instance_guid: draw(), cell: to },
    };
    let moves: Vec<Placement> = auction::rebalance(state, only).into_iter().map(placement).collect();
    (!moves.is_empty()).then(|| LrpCommand::Rebalance { moves, draw: state.index().into() })
}

/// The command for a manifest with these further fields.
pub(crate) fn apply(fields: &Value) -> Result<Apply, String> {
    let mut body =
        json!({"process_guid": "web", "domain": "d", "action": {"run": {"path": "p", "user": "u"}}});
    body.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    let valid = validate::manifest(&serde_json::from_str(&body.to_string()).unwrap());
    let validate::ValidManifest { process_guid: guid, definition, health, changeable, rules, label } =
        valid.map_err(|faults| faults.to_string())?;
    Ok(Apply {
        guid,
        definition: Arc::new(definition),
        health,
        changeable,
        rules,
        if_version: None,
        by: "".into(),
        draw: 1,
        label,
        request: None,
    })
}

#[test]
fn the_fields_of_placement_are_shown_as_they_were_sent_and_need_version_4() {
    let cases = [
        ("where", json!({"gpu": ["a100", "h100"], "role": "db"})),
        ("per_cell", json!(1)),
        ("everywhere", json!({})),
    ];
    for (field, value) in cases {
        let sent = apply(&json!({ field: value })).unwrap();
        let shown = json!(rollout::manifest_after(&State::default(), &sent));
        assert_eq!((&shown[field], shown["instances"].is_null()), (&value, field == "everywhere"));
        assert_eq!(Command::Lrp(LrpCommand::Apply(Arc::new(sent))).since(), versions::V4, "{field}");
    }
}

#[test]
fn contradictory_fields_of_placement_are_refused() {
    let cases = [
        (json!({"per_cell": 0}), "per_cell must be a number from 1 to 5000 but is 0"),
        (json!({"where": {"role": []}}), "where: the label role needs at least one value"),
        (json!({"everywhere": {"kind": "cell"}}), "everywhere: the label kind is server or worker, not cell"),
        (json!({"everywhere": {}, "instances": 2}), "instances must be left out with everywhere but is set"),
        (json!({"everywhere": {}, "where": {"a": "b"}}), "where must be left out with everywhere but is set"),
        (json!({"everywhere": {}, "per_cell": 1}), "per_cell must be left out with everywhere but is set"),
        (json!({"everywhere": {}, "cell": "cell-1"}), "cell must be left out with everywhere but is set"),
        (
            json!({"everywhere": {}, "volumes": [{"name": "data", "path": "data"}]}),
            "volumes must be a list of host paths with everywhere but is one with a named volume",
        ),
    ];
    for (fields, expected) in cases {
        assert_eq!(apply(&fields).unwrap_err(), expected);
    }
}

#[derive(Debug, Clone, Copy)]
enum Op {
    /// LRP 0 is a system LRP, and so is LRP 1 with fewer than two instances.
    Apply {
        lrp: u8,
        role: Option<u8>,
        instances: u32,
        per_cell: Option<u32>,
        canaries: u32,
        stops_first: bool,
    },
    Revert {
        lrp: u8,
    },
    Remove {
        lrp: u8,
    },
    Label {
        node: u64,
        role: u8,
    },
    Restart {
        node: u64,
    },
    Away {
        node: u64,
    },
    Silent {
        node: u64,
        is_silent: bool,
    },
    Lose {
        node: u64,
    },
    Drain {
        node: u64,
        draining: bool,
    },
    Kill {
        pick: usize,
    },
    Crash {
        pick: usize,
    },
    /// Plans an auction, and applies the plan before it. So plans are often stale.
    Auction,
    /// The cells start and stop their instances.
    Obey,
    Converge,
    Rebalance,
    Settle,
}

fn any_op() -> impl Strategy<Value = Op> {
    let node = || 1..=NODES;
    let lrp = || 0..3_u8;
    let manifest =
        (lrp(), prop::option::of(0..2_u8), 0..7_u32, prop::option::of(1..3_u32), 0..2_u32, any::<bool>());
    prop_oneof![
        5 => manifest.prop_map(|(lrp, role, instances, per_cell, canaries, stops_first)| {
            Op::Apply { lrp, role, instances, per_cell, canaries, stops_first }
        }),
        1 => lrp().prop_map(|lrp| Op::Revert { lrp }),
        1 => lrp().prop_map(|lrp| Op::Remove { lrp }),
        4 => (node(), 0..2_u8).prop_map(|(node, role)| Op::Label { node, role }),
        2 => node().prop_map(|node| Op::Restart { node }),
        1 => node().prop_map(|node| Op::Away { node }),
        2 => (node(), any::<bool>()).prop_map(|(node, is_silent)| Op::Silent { node, is_silent }),
        1 => node().prop_map(|node| Op::Lose { node }),
        2 => (node(), any::<bool>()).prop_map(|(node, draining)| Op::Drain { node, draining }),
        1 => any::<usize>().prop_map(|pick| Op::Kill { pick }),
        1 => any::<usize>().prop_map(|pick| Op::Crash { pick }),
        6 => Just(Op::Auction),
        4 => Just(Op::Obey),
        4 => Just(Op::Converge),
        1 => Just(Op::Rebalance),
        2 => Just(Op::Settle),
    ]
}

#[derive(Default)]
struct World {
    replica: Replica,
    log: Vec<Entry>,
    secs: u64,
    drawn: u128,
    boots: [u64; NODES as usize + 1],
    /// It follows the state through the whole run.
    auction: Auction,
    planned: Vec<Command>,
}

impl World {
    fn new() -> Self {
        let mut world = Self::default();
        world.apply(Command::NodeJoined(joined(9, 1)));
        for node in 1..=NODES {
            world.restart(node);
        }
        world.apply(Command::FoundCluster { cluster: ClusterId(1) });
        let keys = [1, 2, 3, 4, 9].map(|node: u8| (NodeId(node.into()), KeyHash([node; 32]))).to_vec();
        let raise = Raise { to: versions::V4, keys, authority: None, plain_http: PlainHttp::Loopback };
        world.append(Entry::V2 { time: world.state().log_time(), act: Act::Raise(Box::new(raise)) });
        for node in 1..=NODES {
            world.run(Op::Label { node, role: u8::from(node > 2) });
        }
        world
    }

    fn state(&self) -> &State {
        &self.replica.state
    }

    fn append(&mut self, entry: Entry) {
        self.replica.apply(self.state().index() + 1, &entry);
        self.log.push(entry);
    }

    fn apply(&mut self, command: Command) {
        self.secs += 1;
        self.append(entry(self.secs, vec![], vec![sealed(command_id(9, 1, self.secs), None, command)]));
    }

    fn lrp(&mut self, command: LrpCommand) {
        self.apply(Command::Lrp(command));
    }

    fn restart(&mut self, node: u64) {
        self.boots[node as usize] += 1;
        let boot = self.boots[node as usize];
        self.apply(Command::NodeJoined(joined(node, boot)));
        self.lrp(LrpCommand::AnnounceCell(Box::new(Announcement {
            incarnation: incarnation(node, boot),
            zone: format!("z{}", node % 2).into(),
            capacity: Capacity { memory_mb: 0, disk_mb: 0, containers: 20 + u32::try_from(node).unwrap() },
            rootfs: RootfsProviders { preloaded: vec!["host".into()], schemes: vec![] },
            isolation: Default::default(),
            network: None,
        })));
    }

    /// The instances of all records, with their phases.
    fn instances(&self) -> Vec<(ActualKey, InstanceKey, InstancePhase)> {
        let records = self
            .state()
            .lrps
            .groups()
            .flat_map(|(key, group)| group.records().map(move |(_, actual)| (key, actual)));
        records
            .filter_map(|(key, actual)| Some((key.clone(), actual.instance()?, actual.phase.clone())))
            .collect()
    }

    fn plan(&mut self, failed_before: Timestamp) -> Vec<Command> {
        let state = &self.replica.state;
        let work = work(state, failed_before, 100);
        self.auction.follow(state, false);
        let outcomes = auction::plan(&mut self.auction, work.clone());
        assert_eq!(
            outcomes,
            auction::plan(&mut Auction::of(state), work),
            "a kept auction plans as a new one"
        );
        auction::commands(outcomes, || draw(&mut self.drawn))
    }

    fn rebalance(&mut self) -> bool {
        let command = rebalance_command(&self.replica.state, None, || draw(&mut self.drawn));
        command.map(|command| self.lrp(command)).is_some()
    }

    fn run(&mut self, op: Op) {
        let boots = self.boots;
        let draw = draw(&mut self.drawn);
        let cell = |node: u64| incarnation(node, boots[node as usize]);
        let guid = |lrp: u8| format!("lrp-{lrp}").parse::<Guid>().unwrap();
        match op {
            Op::Apply { lrp, role, instances, per_cell, canaries, stops_first } => {
                let selector = role.map_or_else(|| json!({}), |role| json!({"role": format!("r{role}")}));
                let mut fields = match lrp == 0 || (lrp == 1 && instances < 2) {
                    true => json!({"everywhere": selector, "cpu_weight": instances}),
                    false => json!({"where": selector, "instances": instances, "per_cell": per_cell}),
                };
                let order = if stops_first { "stop-first" } else { "start-first" };
                fields["update"] =
                    json!({"canaries": canaries, "promote_after": "1s", "healthy_for": "1s", "order": order});
                self.lrp(LrpCommand::Apply(Arc::new(Apply {
                    guid: guid(lrp),
                    draw,
                    ..apply(&fields).unwrap()
                })));
            }
            Op::Revert { lrp } => {
                let of = OfVersion { guid: guid(lrp), if_version: None, by: "".into(), draw };
                self.lrp(LrpCommand::Revert { of, to: None });
            }
            Op::Remove { lrp } => self.lrp(LrpCommand::Remove { guid: guid(lrp), if_tag: None }),
            Op::Label { node, role } => {
                let values = [("role".into(), Some(format!("r{role}").into()))].into();
                let set = SetLabels { node: NodeId(node), name: None, is_reserved: None, values };
                self.apply(Command::Workers(WorkersCommand::SetLabels(Box::new(set))));
            }
            Op::Restart { node } => self.restart(node),
            Op::Away { node } => self.lrp(LrpCommand::CellAway { incarnation: cell(node) }),
            Op::Silent { node, is_silent: true } => {
                self.lrp(LrpCommand::CellSilent { incarnation: cell(node), term: 0 });
            }
            Op::Silent { node, is_silent: false } => {
                self.lrp(LrpCommand::CellHeard { incarnation: cell(node) });
            }
            Op::Lose { node } => self.apply(Command::NodeLost { incarnation: cell(node), term: 0 }),
            Op::Drain { node, draining: true } => {
                self.apply(Command::DrainNode { node: NodeId(node), hold_alerts_secs: None });
            }
            Op::Drain { node, draining: false } => self.apply(Command::UndrainNode { node: NodeId(node) }),
            Op::Kill { pick } | Op::Crash { pick } => {
                let instances = self.instances();
                let Some((key, instance, _)) = instances.get(pick % instances.len().max(1)).cloned() else {
                    return;
                };
                self.lrp(match op {
                    Op::Kill { .. } => LrpCommand::Kill { key, draw },
                    _ => LrpCommand::Crashed { key, instance, reason: "x".into(), draw, cause: None },
                });
            }
            Op::Auction => {
                for command in std::mem::take(&mut self.planned) {
                    self.apply(command);
                }
                self.planned = self.plan(Timestamp(u64::MAX));
            }
            Op::Obey => {
                for (key, instance, phase) in self.instances() {
                    match phase {
                        InstancePhase::Claimed { stopping: None, .. } => {
                            self.lrp(LrpCommand::Running {
                                key,
                                instance,
                                net: Arc::new(NetInfo::default()),
                            });
                        }
                        InstancePhase::Running { stopping: None, .. } => {}
                        _ => self.lrp(LrpCommand::Stopped { key, instance, draw }),
                    }
                }
            }
            Op::Converge => self.lrp(LrpCommand::Converge { draw }),
            Op::Rebalance => _ = self.rebalance(),
            Op::Settle => self.settle(),
        }
    }

    /// Runs until only waits of more than a few seconds are left.
    fn settle(&mut self) {
        for _ in 0..200 {
            let before = self.instances();
            for command in self.plan(Timestamp(u64::MAX)) {
                self.apply(command);
            }
            self.run(Op::Obey);
            self.secs += 2;
            let is_due =
                convergence::steps(self.state(), Timestamp(self.secs * 1_000_000_000)).next().is_some();
            if is_due {
                self.run(Op::Converge);
            } else if self.instances() == before {
                return;
            }
        }
        panic!("convergence does not end");
    }

    /// Brings all cells back.
    fn heal(&mut self) {
        self.secs += 3_600;
        for node in 1..=NODES {
            self.run(Op::Drain { node, draining: false });
            if self.state().lrps.cells().all(|(open, cell)| open.0 != node || !cell.is_available()) {
                self.restart(node);
            }
        }
        self.settle();
    }
}

/// Numbers that differ in all their bits, as random ones do.
fn draw(drawn: &mut u128) -> u128 {
    *drawn += 1;
    drawn.wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(30))]

    #[test]
    fn every_matching_cell_ends_with_one_healthy_system_instance(ops in prop::collection::vec(any_op(), 1..50)) {
        let mut world = World::new();
        ops.into_iter().for_each(|op| world.run(op));
        world.heal();
        let state = world.state();
        for desired in state.lrps.all_desired().filter(|desired| desired.is_system()) {
            let own = world.instances().into_iter().filter(|(key, ..)| key.guid == desired.guid);
            let running: Vec<_> = own.map(|(_, at, phase)| (at.cell.node, matches!(phase, InstancePhase::Running { .. }))).collect();
            let matching = state.matching(desired.definition.selector()).filter(|node| node.0 <= NODES);
            prop_assert_eq!(running, matching.map(|node| (node, true)).collect::<Vec<_>>());
        }
        log_invariants::check(&world.log);
    }

    #[test]
    fn a_rebalance_ends_and_keeps_every_index_healthy(ops in prop::collection::vec(any_op(), 1..30)) {
        let mut world = World::new();
        world.run(Op::Lose { node: 1 });
        world.run(Op::Apply { lrp: 2, role: None, instances: 6, per_cell: None, canaries: 0, stops_first: false });
        ops.into_iter().for_each(|op| world.run(op));
        world.settle();
        world.heal();
        let healthy = |world: &World| {
            let groups = world.state().lrps.groups();
            groups.filter(|(_, group)| group.resolved(None).unwrap().1.is_running()).count()
        };
        let before = healthy(&world);
        let mut rounds = 0;
        while world.rebalance() {
            prop_assert_eq!(healthy(&world), before);
            world.run(Op::Obey);
            prop_assert_eq!(healthy(&world), before);
            rounds += 1;
            prop_assert!(rounds < 10);
        }
        log_invariants::check(&world.log);
    }
}
