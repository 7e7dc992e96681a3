//! The pause of a trigger that a push removes.

use capstan_model::{
    machine::{
        command::Command,
        rows::Table,
        versions::{V6, V7},
    },
    requests::{spec_store::VERSIONS_KEPT, triggers::TriggerCommand},
};

use crate::steps_world::World;

const TRIGGER: &str = "r/schedule";
const WITH_TRIGGER: &str = "schedule: '0 3 * * *'\nsteps: {a: x}";

fn push(world: &mut World, text: &str) {
    world.push(&[("r.yaml".into(), text.into())].into()).unwrap();
}

/// A cluster in which a push has removed a paused trigger.
fn after_removal(version: u32) -> World {
    let mut world = World::new();
    world.raise(version);
    push(&mut world, WITH_TRIGGER);
    world
        .apply(Command::Trigger(TriggerCommand::Pause { trigger: TRIGGER.into(), by: "ann".into() }))
        .unwrap();
    push(&mut world, "steps: {a: x}");
    assert!(world.state().triggers.is_empty());
    world
}

fn retained_rows(world: &World) -> usize {
    world.replica.rows.keys().filter(|key| Table::of(key) == Some(Table::RetainedPause)).count()
}

fn comes_back_paused(world: &mut World) -> bool {
    push(world, WITH_TRIGGER);
    assert_eq!(retained_rows(world), 0);
    world.state().triggers.get(TRIGGER).unwrap().paused.is_some()
}

#[test]
fn a_removed_trigger_keeps_its_pause_from_version_7_on() {
    for (version, is_kept) in [(V6, false), (V7, true)] {
        let mut world = after_removal(version);
        assert_eq!(retained_rows(&world), usize::from(is_kept), "version {version}");
        assert_eq!(comes_back_paused(&mut world), is_kept, "version {version}");
    }
}

#[test]
fn the_push_that_displaces_the_last_specs_with_the_trigger_still_gets_the_pause() {
    let mut world = after_removal(V7);
    let with_trigger = world.state().specs.versions().next().unwrap().id;
    for number in 2..VERSIONS_KEPT {
        push(&mut world, &format!("steps: {{a: x{number}}}"));
    }
    assert!(world.state().specs.version(with_trigger).is_some());

    push(&mut world, &format!("{WITH_TRIGGER}\n# again"));
    assert!(world.state().specs.version(with_trigger).is_none());
    assert!(world.state().triggers.get(TRIGGER).unwrap().paused.is_some());
}

#[test]
fn the_pause_ends_when_the_cluster_drops_the_last_specs_with_the_trigger() {
    let mut world = after_removal(V7);
    for number in 1..VERSIONS_KEPT {
        assert_eq!(retained_rows(&world), 1, "before push {number}");
        push(&mut world, &format!("steps: {{a: x{number}}}"));
    }
    assert_eq!(retained_rows(&world), 0);
    assert!(!comes_back_paused(&mut world));
}
