//! Properties of updates, with versions that fail in every way, while nodes, leaders and owners interfere.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use capstan_model::{
    machine::{apply::ApplyOutput, command::Command, versions},
    processes::lrp::{
        actual::{ActualKey, InstancePhase, Presence, StopCause},
        command::{Apply, LrpCommand, UpdateDesired},
        convergence,
        definition::Update,
        event::LrpEvent,
        rollout::{self, OnFailure, ReplacementOrder, Rollout, RolloutPlan, RolloutStage, Rules},
        validate,
    },
};
use proptest::prelude::*;

use crate::{
    log_invariants,
    rollout_world::{Behaviour, World, of_lrps},
};

const NODES: u64 = 3;

#[derive(Debug, Clone, Copy)]
enum Op {
    Wait { secs: u64 },
    Apply { behaviour: Behaviour, memory_mb: u32, has_canaries: bool },
    Scale { instances: u32 },
    Kill { index: u32 },
    Restart { node: u64 },
    Drain { node: u64, draining: bool },
    Promote,
    Revert,
    RestartAll,
    NewLeader,
}

fn any_behaviour() -> impl Strategy<Value = Behaviour> {
    prop_oneof![
        5 => Just(Behaviour::Good),
        1 => Just(Behaviour::Crashes),
        1 => Just(Behaviour::CrashesLate),
        1 => Just(Behaviour::NeverHealthy),
    ]
}

fn any_op() -> impl Strategy<Value = Op> {
    let node = || 1..=NODES;
    prop_oneof![
        8 => (0..40_u64).prop_map(|secs| Op::Wait { secs }),
        4 => (any_behaviour(), 50..300_u32, any::<bool>()).prop_map(|(behaviour, memory_mb, has_canaries)| {
            Op::Apply { behaviour, memory_mb, has_canaries }
        }),
        2 => (0..6_u32).prop_map(|instances| Op::Scale { instances }),
        2 => (0..6_u32).prop_map(|index| Op::Kill { index }),
        1 => node().prop_map(|node| Op::Restart { node }),
        2 => (node(), any::<bool>()).prop_map(|(node, draining)| Op::Drain { node, draining }),
        1 => Just(Op::Promote),
        1 => Just(Op::Revert),
        1 => Just(Op::RestartAll),
        1 => Just(Op::NewLeader),
    ]
}

fn any_rules() -> impl Strategy<Value = Rules> {
    (any::<bool>(), 1..4_u32, 0..20_u64, any::<bool>()).prop_map(|(stops_first, at_once, secs, stays)| {
        Rules {
            order: if stops_first { ReplacementOrder::StopFirst } else { ReplacementOrder::StartFirst },
            at_once,
            healthy_for_ms: secs * 1_000,
            within_ms: 60_000,
            on_failure: if stays { OnFailure::Stop } else { OnFailure::Revert },
            ..Rules::default()
        }
    })
}

/// The cluster versions whose rules of updates differ.
fn any_version() -> impl Strategy<Value = u32> {
    prop_oneof![1 => Just(versions::UPDATES), 2 => Just(versions::NEWEST)]
}

/// The healthy instances that need not stop, by the random part of their key.
type Healthy = BTreeMap<u128, (ActualKey, u32)>;

fn healthy(world: &World) -> Healthy {
    let instances = world.instances().into_iter();
    let healthy = instances.filter(|(_, _, actual)| actual.is_running() && actual.stopping().is_none());
    healthy.map(|(key, instance, actual)| (instance.instance_guid, (key, actual.version))).collect()
}

/// Watches a world in which the rules of updates stay the same.
struct Watch {
    rules: Rules,
    /// Instances that were on a drained cell. Others replace them.
    drained: BTreeSet<u128>,
    /// Instances that were healthy at any time.
    were_healthy: BTreeSet<u128>,
}

impl Watch {
    fn new(rules: Rules) -> Self {
        Self { rules, drained: BTreeSet::new(), were_healthy: BTreeSet::new() }
    }

    /// Applies a command. Panics if the command stops too many instances at once, or the last healthy copy
    /// of an index.
    fn apply(&mut self, world: &mut World, command: Command) {
        let before = healthy(world);
        self.were_healthy.extend(before.keys());
        let ended = match &command {
            Command::Lrp(LrpCommand::Crashed { instance, .. } | LrpCommand::Stopped { instance, .. }) => {
                Some(instance.instance_guid)
            }
            _ => None,
        };
        let killed = match &command {
            Command::Lrp(LrpCommand::Kill { key, .. }) => Some(key.clone()),
            _ => None,
        };
        let cells: BTreeMap<u128, _> = world
            .instances()
            .into_iter()
            .map(|(_, instance, _)| (instance.instance_guid, instance.cell))
            .collect();
        world.apply(command.clone());
        self.note_drained(world);

        let after = healthy(world);
        let lrps = &world.state().lrps;
        let wanted = lrps.rollout("web").map(|rollout| rollout.wanted);
        let is_up = |key: &ActualKey| after.values().any(|(of, _)| of == key);
        for (guid, (key, version)) in &before {
            let is_excused = ended == Some(*guid)
                || killed.as_ref() == Some(key)
                || !lrps.is_desired(key)
                || !lrps.is_present(cells[guid]);
            if is_excused || after.contains_key(guid) {
                continue;
            }
            let instance = lrps.group(key).and_then(|group| group.instance.as_ref());
            let is_renewed = instance.is_some_and(|actual| actual.stopping() == Some(StopCause::Renewed));
            assert!(
                is_up(key) || (is_renewed && self.rules.order == ReplacementOrder::StopFirst),
                "{key} has no healthy copy after {command:?}"
            );
            assert!(
                Some(*version) != wanted || self.drained.contains(guid),
                "{key} loses a healthy copy of the wanted version {version} after {command:?}"
            );
        }
        // Any number of indexes without a healthy copy may stop.
        let renewed = world.instances().into_iter();
        let renewed = renewed.filter(|(_, instance, _)| self.were_healthy.contains(&instance.instance_guid));
        let renewed = renewed.filter(|(_, _, actual)| actual.stopping() == Some(StopCause::Renewed)).count();
        assert!(renewed <= self.rules.at_once as usize, "{renewed} stop at once after {command:?}");
    }

    fn note_drained(&mut self, world: &World) {
        let lrps = &world.state().lrps;
        for (_, instance, _) in world.instances() {
            if lrps.cell_of(instance.cell).is_some_and(|cell| cell.evacuating) {
                self.drained.insert(instance.instance_guid);
            }
        }
    }

    fn settle(&mut self, world: &mut World) {
        world.settle(|world, command| self.apply(world, command));
    }

    fn run(&mut self, world: &mut World, op: Op) {
        let draw = world.draw();
        let guid = World::guid();
        let command = match op {
            Op::Wait { secs } => {
                world.secs += secs;
                return self.settle(world);
            }
            Op::Apply { behaviour, memory_mb, has_canaries } => {
                let rules = Rules { canaries: has_canaries.into(), ..self.rules };
                let apply = Arc::new(world.manifest(behaviour, memory_mb, None, rules));
                self.apply(world, Command::Lrp(LrpCommand::Apply(apply.clone())));
                let wanted = world.rollout().wanted;
                let program = world.state().lrps.program(&guid, wanted).unwrap();
                assert_eq!(program.definition, apply.definition, "the newest manifest wins");
                return;
            }
            Op::Scale { instances } => {
                let update = Update { instances: Some(instances), ..Update::default() };
                let update = UpdateDesired { guid, update, draw, if_tag: None };
                LrpCommand::Update(Box::new(update))
            }
            Op::Kill { index } => LrpCommand::Kill { key: ActualKey { guid, index }, draw },
            Op::Restart { node } => {
                world.restart(node);
                return self.note_drained(world);
            }
            Op::Drain { node, draining } => {
                world.drain(node, draining);
                return self.note_drained(world);
            }
            Op::Promote => LrpCommand::Promote(world.of_version()),
            Op::Revert => LrpCommand::Revert { of: world.of_version(), to: None },
            Op::RestartAll => LrpCommand::RestartAll(world.of_version()),
            Op::NewLeader => return world.begin_term(),
        };
        self.apply(world, Command::Lrp(command));
    }
}

fn settle(world: &mut World) {
    world.settle(|world, command| _ = world.apply(command));
}

/// Applies a manifest, and does everything that is due then.
fn update(world: &mut World, to: Apply) {
    world.apply(Command::Lrp(LrpCommand::Apply(Arc::new(to))));
    settle(world);
}

/// A cluster in which the first version is complete.
fn begun(rules: Rules, instances: u32, cells: &[u32], is_checked: bool) -> World {
    let mut world = World::new(cells, is_checked);
    let first = world.manifest(Behaviour::Good, 100, Some(instances), rules);
    update(&mut world, first);
    for _ in 0..2 {
        world.secs += 60;
        settle(&mut world);
    }
    world.secs += 60;
    assert_eq!((world.rollout().stage, world.rollout().good), (RolloutStage::Complete, Some(1)));
    world
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    /// An update ends a healthy copy only when another one is healthy, or ends at most `at_once` copies
    /// first. It never ends a healthy copy of the version to which it leads. When nothing else happens any
    /// more, it is over, waits for a person, or shows a reason.
    #[test]
    fn updates_keep_healthy_copies_and_come_to_an_end(
        (rules, version) in (any_rules(), any_version()),
        ops in prop::collection::vec(any_op(), 1..40),
    ) {
        let mut world = begun(rules, 4, &[1_000; NODES as usize], true);
        world.raise(version);
        let mut watch = Watch::new(rules);
        for op in ops {
            watch.run(&mut world, op);
        }
        for node in world.nodes() {
            watch.run(&mut world, Op::Drain { node, draining: false });
        }
        world.is_checked = false;
        // A crashed instance waits for up to 16 minutes.
        for _ in 0..200 {
            watch.settle(&mut world);
            let Some(due) = world.next_due() else { break };
            world.secs = due;
        }
        watch.settle(&mut world);
        let state = world.state();
        let now = world.now();
        prop_assert_eq!(convergence::steps(state, now).next(), None);
        let desired = state.lrps.desired("web").unwrap();
        let status = rollout::status(state, desired, now).unwrap();
        let is_over = match world.rollout().stage {
            RolloutStage::Complete => true,
            RolloutStage::Halted | RolloutStage::Canaries | RolloutStage::Rolling => !status.waits_for.is_empty(),
        };
        prop_assert!(is_over, "{:?}: {:?}", world.rollout(), status);
    }

    /// A log with updates keeps the invariants of every log.
    #[test]
    fn the_log_of_updates_keeps_its_invariants(
        (rules, version) in (any_rules(), any_version()),
        ops in prop::collection::vec(any_op(), 1..30),
    ) {
        let mut world = begun(rules, 3, &[1_000; NODES as usize], false);
        world.raise(version);
        let mut watch = Watch::new(rules);
        for op in ops.into_iter().filter(|op| !matches!(op, Op::NewLeader)) {
            watch.run(&mut world, op);
        }
        log_invariants::check(&world.log);
    }
}

/// The course of a real update, in the form of a plan.
struct Course {
    plan: RolloutPlan,
    memory_before_mb: u64,
    began: u64,
}

impl Course {
    fn memory_mb(world: &World) -> u64 {
        world.instances().iter().map(|(_, _, actual)| u64::from(actual.needs.memory_mb)).sum()
    }

    fn note(&mut self, world: &World, applied: &ApplyOutput) {
        for event in of_lrps(applied) {
            match event {
                LrpEvent::ActualCreated { key, presence: Presence::Ordinary, actual }
                    if actual.instance().is_none() =>
                {
                    self.plan.replaced.push(key.index);
                }
                LrpEvent::ActualChanged { key, before, after, .. } => match &after.phase {
                    InstancePhase::Unclaimed { .. } if before.version != after.version => {
                        self.plan.replaced.push(key.index);
                    }
                    InstancePhase::Claimed { instance, stopping: None } => {
                        self.plan.cells.push(instance.cell);
                    }
                    _ => {}
                },
                _ => {}
            }
        }
        let more = Self::memory_mb(world).saturating_sub(self.memory_before_mb);
        self.plan.more_memory_mb = self.plan.more_memory_mb.max(more);
        if of_lrps(applied).next().is_some() {
            self.plan.lasts = Duration::from_secs(world.secs - self.began);
        }
    }
}

/// Applies a manifest, and follows the update until it is complete, waits, or finds no cell.
fn follow(world: &mut World, apply: Apply) -> RolloutPlan {
    let plan = RolloutPlan {
        replaces: Some(world.rollout().wanted),
        version: 0,
        replaced: vec![],
        more_memory_mb: 0,
        cells: vec![],
        unplaced: None,
        waits_for_promotion: false,
        lasts: Duration::ZERO,
    };
    let mut course = Course { plan, memory_before_mb: Course::memory_mb(world), began: world.secs };
    let mut next = Some(Command::Lrp(LrpCommand::Apply(Arc::new(apply))));
    while world.unplaced().is_none() {
        let rollout = world.rollout();
        let is_over = !rollout.is_active() || rollout.waits_since.is_some();
        match next {
            // The cells still do the work that the last step has caused.
            Some(Command::Lrp(LrpCommand::Converge { .. })) | None if is_over => break,
            Some(command) => {
                let applied = world.apply(command);
                course.note(world, &applied);
            }
            None => world.secs = world.next_due().unwrap(),
        }
        next = world.next_command();
    }
    let rollout = world.rollout();
    course.plan.version = rollout.wanted;
    course.plan.unplaced = world.unplaced();
    course.plan.waits_for_promotion = rollout.waits_since.is_some();
    course.plan.cells.sort();
    course.plan.cells.dedup();
    course.plan
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1_000))]

    #[test]
    fn a_plan_is_what_the_update_then_does(
        cells in prop::collection::vec(500..1_500_u32, 1..5),
        (instances, scaled) in (1..5_u32, prop::option::of(0..7_u32)),
        memory_mb in 50..400_u32,
        (rules, canaries, version) in (any_rules(), 0..3_u32, any_version()),
    ) {
        let mut world = begun(Rules::default(), instances, &cells, false);
        world.raise(version);
        let rules = Rules { canaries, ..rules };
        let apply = world.manifest(Behaviour::Good, memory_mb, scaled, rules);
        let mut planned = rollout::plan(world.state(), world.now(), &apply).unwrap();
        let mut followed = follow(&mut world, apply);
        if rules.at_once > 1 {
            // The cells decide which of several instances ends first.
            planned.replaced.sort_unstable();
            followed.replaced.sort_unstable();
        }
        prop_assert_eq!(planned, followed);
    }
}

#[test]
fn a_fix_reaches_all_indexes_at_once_that_do_not_run() {
    for behaviour in [Behaviour::Crashes, Behaviour::NeverHealthy] {
        let mut world = World::new(&[1_000], true);
        let first = world.manifest(behaviour, 50, Some(4), Rules::default());
        update(&mut world, first);
        let fix = world.manifest(Behaviour::Good, 60, None, Rules::default());
        update(&mut world, fix);
        assert_eq!(healthy(&world).len(), 4, "{behaviour:?}");
    }

    // The same for a good version that can run no longer.
    let mut world = begun(Rules::default(), 4, &[1_000], true);
    for _ in 0..3 {
        for (key, instance, _) in world.instances() {
            let reason = "exit status 1".into();
            let draw = world.draw();
            world.apply(Command::Lrp(LrpCommand::Crashed { key, instance, reason, draw, cause: None }));
        }
        settle(&mut world);
    }
    assert_eq!(healthy(&world).len(), 0);
    let fix = world.manifest(Behaviour::Good, 60, None, Rules::default());
    update(&mut world, fix);
    assert_eq!(healthy(&world).len(), 4);
}

#[test]
fn an_index_that_loses_its_cell_waits_for_its_turn() {
    let mut world = begun(Rules::default(), 4, &[1_000; 2], true);
    let next = world.manifest(Behaviour::NeverHealthy, 60, None, Rules::default());
    update(&mut world, next);
    world.restart(1);
    for _ in 0..2 {
        let draw = world.draw();
        world.apply(Command::Lrp(LrpCommand::Converge { draw }));
    }
    let groups = world.state().lrps.groups();
    let versions = groups.filter_map(|(_, group)| Some(group.instance.as_ref()?.version));
    assert_eq!(versions.collect::<Vec<_>>(), [1, 1, 1, 2]);
}

#[test]
fn a_lost_old_copy_returns_before_the_update_continues() {
    // With one cell, both copies are lost.
    for (version, cells, canaries, behaviour, serving, last) in [
        (versions::V4, 2, 0, Behaviour::NeverHealthy, vec![], 1),
        (versions::V5, 2, 0, Behaviour::NeverHealthy, vec![1], 1),
        (versions::V5, 1, 0, Behaviour::NeverHealthy, vec![1], 1),
        (versions::V5, 2, 1, Behaviour::NeverHealthy, vec![1], 1),
        (versions::V5, 2, 0, Behaviour::Good, vec![2], 2),
    ] {
        let rules = Rules { canaries, ..Rules::default() };
        let mut world = begun(rules, 1, &vec![1_000; cells], true);
        world.raise(version);
        let (_, old, _) = world.instances().remove(0);
        let next = world.manifest(behaviour, 50, None, rules);
        update(&mut world, next);
        world.restart(old.cell.node.0);
        settle(&mut world);
        assert_eq!(healthy_versions(&world), serving, "{version}, {cells} cells, {behaviour:?}");
        assert!(world.instances().iter().any(|(_, _, actual)| actual.version == 2), "the update continues");
        finish(&mut world, &mut Watch::new(rules));
        assert_eq!(healthy_versions(&world), [last]);
    }
}

#[test]
fn a_plan_may_find_a_cell_for_an_index_that_had_none() {
    let mut world = World::new(&[210], true);
    let first = world.manifest(Behaviour::Good, 100, Some(3), Rules::default());
    update(&mut world, first);
    let smaller = world.manifest(Behaviour::Good, 5, None, Rules::default());
    let planned = rollout::plan(world.state(), world.now(), &smaller).unwrap();
    assert_eq!((planned.unplaced, planned.replaced), (None, vec![2, 1, 0]));
}

#[test]
fn a_drain_ends_no_old_copy_on_another_cell() {
    let mut world = begun(Rules::default(), 1, &[1_000; 3], true);
    let (_, old, _) = world.instances().remove(0);
    let next = world.manifest(Behaviour::Good, 50, None, Rules::default());
    update(&mut world, next);
    let mut copies = world.instances().into_iter().map(|(_, instance, _)| instance);
    let new = copies.find(|instance| *instance != old).unwrap();
    world.drain(new.cell.node.0, true);
    settle(&mut world);
    let current = healthy(&world);
    let has = [old, new].map(|instance| current.contains_key(&instance.instance_guid));
    assert_eq!((has, current.len()), ([true, false], 2), "{current:?}");

    // The version of the old copy is wanted again while its own cell is drained.
    let of = world.of_version();
    world.apply(Command::Lrp(LrpCommand::Revert { of, to: None }));
    world.drain(new.cell.node.0, false);
    world.drain(old.cell.node.0, true);
    settle(&mut world);
    let versions: Vec<u32> = healthy(&world).into_values().map(|(_, version)| version).collect();
    assert_eq!(versions, [1]);
}

#[test]
fn a_version_that_has_failed_may_be_tried_again() {
    let mut world = begun(Rules::default(), 1, &[1_000], true);
    for behaviour in [Behaviour::Good, Behaviour::Crashes] {
        let next = world.manifest(behaviour, 50, None, Rules::default());
        update(&mut world, next);
        world.secs += 60;
        settle(&mut world);
    }
    // The LRP has returned to version 2 already, so a revert leads there too, and not to version 1.
    for (to, expected) in [(None, (2, Some(3))), (Some(3), (3, None))] {
        let of = world.of_version();
        world.apply(Command::Lrp(LrpCommand::Revert { of, to }));
        let Rollout { wanted, failed, .. } = world.rollout();
        assert_eq!((*wanted, failed.as_ref().map(|failed| failed.version)), expected);
    }
}

/// As [`begun`], with the rules of the newest cluster version.
fn begun_newest(rules: Rules, instances: u32) -> World {
    let mut world = begun(rules, instances, &[1_000], true);
    world.raise(versions::NEWEST);
    world
}

/// Lets time pass until the update is over, or waits for a promotion.
fn finish(world: &mut World, watch: &mut Watch) {
    watch.settle(world);
    while world.rollout().is_active() && world.rollout().waits_since.is_none() {
        world.secs = world.next_due().unwrap();
        watch.settle(world);
    }
}

/// The versions of the healthy instances, by index.
fn healthy_versions(world: &World) -> Vec<u32> {
    let sorted: BTreeSet<(ActualKey, u32)> = healthy(world).into_values().collect();
    sorted.into_iter().map(|(_, version)| version).collect()
}

#[test]
fn a_version_is_good_only_after_it_has_run() {
    let rules = Rules::default();
    for (behaviour, expected) in [(Behaviour::Good, 2), (Behaviour::Crashes, 1), (Behaviour::NeverHealthy, 1)]
    {
        let mut world = begun_newest(rules, 2);
        let mut watch = Watch::new(rules);
        let next = world.manifest(behaviour, 50, Some(0), rules);
        update(&mut world, next);
        assert_eq!((world.rollout().stage, world.rollout().good), (RolloutStage::Complete, Some(1)));
        world.secs += 3_600;
        watch.run(&mut world, Op::Scale { instances: 2 });
        finish(&mut world, &mut watch);
        assert_eq!(world.rollout().good, Some(expected), "{behaviour:?}");
        assert_eq!(healthy_versions(&world), [expected; 2], "{behaviour:?}");
    }
}

#[test]
fn a_revert_skips_a_version_that_never_ran() {
    let rules = Rules::default();
    let mut world = begun_newest(rules, 1);
    let mut watch = Watch::new(rules);
    for (memory_mb, instances) in [(50, 0), (60, 1)] {
        let next = world.manifest(Behaviour::Good, memory_mb, Some(instances), rules);
        update(&mut world, next);
        finish(&mut world, &mut watch);
    }
    assert_eq!(world.rollout().good, Some(3));
    watch.run(&mut world, Op::Revert);
    assert_eq!(world.rollout().wanted, 1);
}

#[test]
fn no_abandoned_version_runs_when_canaries_wait() {
    // The canaries of version 2, the instances of version 3, and the versions that run then.
    let cases: [(u32, u32, &[u32]); 3] = [(1, 4, &[1, 1, 1, 3]), (2, 3, &[1, 1, 3]), (3, 4, &[1, 1, 1, 3])];
    for order in [ReplacementOrder::StartFirst, ReplacementOrder::StopFirst] {
        for (canaries, instances, expected) in cases {
            let rules = Rules { order, canaries: 1, ..Rules::default() };
            let mut world = begun_newest(rules, 3);
            let mut watch = Watch::new(rules);
            let rejected = world.manifest(Behaviour::Good, 50, None, Rules { canaries, ..rules });
            update(&mut world, rejected);
            finish(&mut world, &mut watch);
            let fix = world.manifest(Behaviour::Good, 60, Some(instances), rules);
            let planned = rollout::plan(world.state(), world.now(), &fix).unwrap();
            assert_eq!(planned.replaced.len(), (canaries + instances - 3) as usize, "{planned:?}");
            world.apply(Command::Lrp(LrpCommand::Apply(Arc::new(fix))));
            while world.rollout().waits_since.is_none() {
                match world.next_command() {
                    Some(command) => watch.apply(&mut world, command),
                    None => world.secs = world.next_due().unwrap(),
                }
                assert!(healthy(&world).len() >= 2, "{order:?} replaces one instance at a time");
            }
            settle(&mut world);
            assert_eq!(healthy_versions(&world), expected, "{order:?}, {canaries} canaries before");
        }
    }
}

#[test]
fn the_same_manifest_starts_crashed_instances_again() {
    // A first version, and one that crashes after it was complete.
    let mut first = World::new(&[1_000], true);
    first.raise(versions::NEWEST);
    for mut world in [first, begun_newest(Rules::default(), 1)] {
        let same = Arc::new(world.manifest(Behaviour::Good, 100, Some(1), Rules::default()));
        world.apply(Command::Lrp(LrpCommand::Apply(same.clone())));
        for _ in 0..3 {
            settle(&mut world);
            let (key, instance, _) = world.instances().remove(0);
            let reason = "exit status 1".into();
            let draw = world.draw();
            world.apply(Command::Lrp(LrpCommand::Crashed { key, instance, reason, draw, cause: None }));
        }
        settle(&mut world);
        assert!(healthy(&world).is_empty());
        let again = Apply { draw: world.draw(), ..(*same).clone() };
        update(&mut world, again);
        assert_eq!(healthy_versions(&world), [1]);
    }
}

#[test]
fn a_revert_does_not_wait_for_copies_that_were_healthy_all_along() {
    let rules = Rules { healthy_for_ms: 20_000, ..Rules::default() };
    // With two instances, one has the new version alone. Only its replacement has to prove itself.
    for (instances, updated_secs, expected_secs) in [(1, 0, 0), (2, 20, 20)] {
        let mut world = begun_newest(rules, instances);
        let mut watch = Watch::new(rules);
        let next = world.manifest(Behaviour::Good, 50, None, rules);
        update(&mut world, next);
        watch.run(&mut world, Op::Wait { secs: updated_secs });
        let began = world.secs;
        watch.run(&mut world, Op::Revert);
        finish(&mut world, &mut watch);
        assert_eq!((world.rollout().wanted, world.secs - began), (1, expected_secs));
    }
}

#[test]
fn an_instance_leaves_running_when_its_stop_begins() {
    let rules = Rules { order: ReplacementOrder::StopFirst, ..Rules::default() };
    let stops: [fn(&mut World) -> LrpCommand; 4] = [
        |world| LrpCommand::RestartAll(world.of_version()),
        |_| LrpCommand::Kill { key: ActualKey::new(&World::guid(), 0), draw: 1 },
        |_| LrpCommand::Remove { guid: World::guid(), if_tag: None },
        |_| {
            let update = Update { instances: Some(0), ..Update::default() };
            LrpCommand::Update(Box::new(UpdateDesired { guid: World::guid(), update, draw: 1, if_tag: None }))
        },
    ];
    // Nodes of the last release keep it RUNNING.
    for (version, is_withdrawn) in [(versions::UPDATES, false), (versions::NEWEST, true)] {
        for stop in stops {
            let mut world = begun(rules, 1, &[1_000], true);
            world.raise(version);
            let commands = [stop(&mut world), LrpCommand::Converge { draw: world.draw() }];
            let applied = commands.clone().map(|command| world.apply(Command::Lrp(command)));
            let is_published = applied.iter().flat_map(of_lrps).any(|event| {
                matches!(event, LrpEvent::ActualChanged { before, after, .. }
                    if before.is_running() && !after.is_running())
            });
            let (_, _, actual) = world.instances().remove(0);
            assert!(actual.stopping().is_some(), "{commands:?}");
            assert_eq!([!actual.is_running(), is_published], [is_withdrawn; 2], "{commands:?}");
            log_invariants::check(&world.log);
        }
    }
}

#[test]
fn a_manifest_comes_back_as_it_was_applied() {
    let text = r#"{
        "process_guid": "web", "domain": "shop", "ports": [8080, 9090], "memory_mb": 256, "instances": 2,
        "action": {"run": {"path": "/web", "user": "web"}},
        "routes": {"names": ["web"], "router": [1.50]}, "annotation": "a",
        "health": {"http": "/ready", "port": 9090}, "stop": {"after": "0s"},
        "update": {"order": "stop-first", "at_once": 2, "canaries": 1, "promote_after": "1h30m"}
    }"#;
    let valid = validate::manifest(&serde_json::from_str(text).unwrap()).unwrap();
    let apply = Apply {
        guid: valid.process_guid.clone(),
        definition: Arc::new(valid.definition.clone()),
        health: valid.health.clone(),
        changeable: valid.changeable.clone(),
        rules: valid.rules,
        if_version: None,
        by: "".into(),
        draw: 1,
        label: valid.label.clone(),
        request: None,
    };
    let mut world = World::new(&[1_000], true);
    let after = rollout::manifest_after(world.state(), &apply);
    world.apply(Command::Lrp(LrpCommand::Apply(Arc::new(apply))));
    let shown = rollout::manifest(world.state(), &World::guid(), 1).unwrap();
    assert_eq!(validate::manifest(&shown).unwrap(), valid);
    assert_eq!(serde_json::to_string(&after).unwrap(), serde_json::to_string(&shown).unwrap());
    assert!(rollout::manifest(world.state(), &World::guid(), 2).is_none());
}
