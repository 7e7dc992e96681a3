//! A crash loop starts one request.

use std::sync::Arc;

use capstan_model::{
    machine::{command::Command, versions},
    processes::lrp::{command::LrpCommand, rollout::Rules},
};

use crate::{
    rollout_world::{Behaviour, World},
    steps_world,
};

/// Two instances that run, and a trigger for their crashes.
fn watched(version: u32) -> World {
    let mut world = World::new(&[1_000], true);
    let mut pusher = steps_world::World::new();
    world.raise(version);
    let spec = "{triggers: {t: {after: lrp/web, state: [CRASHED]}}, steps: {a: x}}";
    pusher.commands.clear();
    pusher.push(&[("alert.yaml".to_owned(), spec.to_owned())].into()).unwrap();
    let manifest = world.manifest(Behaviour::Good, 100, Some(2), Rules::default());
    for command in pusher.commands.into_iter().chain([Command::Lrp(LrpCommand::Apply(Arc::new(manifest)))]) {
        world.apply(command).replies.remove(0).1.unwrap();
    }
    world.settle(|world, command| drop(world.apply(command)));
    world
}

/// Returns whether the crash fires the trigger.
fn crash(world: &mut World, (after_secs, index, reason): (u64, usize, &str)) -> bool {
    world.secs += after_secs;
    let (key, instance, _) = world.instances().remove(index);
    let draw = world.draw();
    let before = world.state().triggers.pending().count();
    world.apply(Command::Lrp(LrpCommand::Crashed {
        key,
        instance,
        reason: reason.into(),
        draw,
        cause: None,
    }));
    world.settle(|world, command| drop(world.apply(command)));
    world.state().triggers.pending().count() > before
}

#[test]
fn a_crash_fires_only_with_a_new_reason_or_after_a_recovery() {
    let crashes = [
        (60, 0, "exit 1"),
        (1, 0, "exit 1"),
        (1, 1, "exit 1"),
        (1, 1, "exit 2"),
        (301, 0, "exit 1"),
        (301, 0, "exit 1"),
    ];
    for (version, fires) in [
        (versions::V5, [true, false, false, true, true, true]),
        (versions::V4, [true, true, true, true, true, false]),
    ] {
        let mut world = watched(version);
        assert_eq!(crashes.map(|next| crash(&mut world, next)), fires, "version {version}");
    }
}
