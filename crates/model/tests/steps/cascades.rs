//! One end starts a bounded number of requests, however triggers fire each other.

use capstan_model::{
    machine::{event::Event, versions},
    requests::{command::TryEnd, json::JsonMap, triggers::TriggerEvent},
};

use crate::steps_world::{World, request};

/// Ends a request beside this many specs that start after every end. Returns the starts, and the missed ones.
fn starts_after_one_end(specs: usize) -> (usize, usize) {
    let mut world = World::new();
    world.raise(versions::V5);
    world.join(2, 9);
    let follower = |number| (format!("f{number}.yaml"), "{triggers: {t: {after: request/*}}, steps: {a: x}}");
    let files = (0..specs).map(follower).chain([("r.yaml".to_owned(), "steps: {a: x}")]);
    world.push(&files.map(|(path, text)| (path, text.to_owned())).collect()).unwrap();
    world.apply(world.build("r", &JsonMap::new()).unwrap().into_command(request(1), "".into())).unwrap();
    loop {
        world.fire_due();
        world.prepare_tries();
        let Some(id) = world.running().next().map(|running| running.id) else { break };
        world.end(id, TryEnd::Complete, &JsonMap::new()).unwrap();
    }
    let count = |is_wanted: fn(&Event) -> bool| world.events.iter().filter(|event| is_wanted(event)).count();
    (
        count(|event| matches!(event, Event::Trigger(TriggerEvent::Fired { .. }))),
        count(|event| matches!(event, Event::Trigger(TriggerEvent::Missed { .. }))),
    )
}

#[test]
fn a_few_triggers_follow_all_their_paths() {
    assert_eq!(starts_after_one_end(3), (3 + 3 * 2 + 3 * 2, 0));
}

#[test]
fn six_triggers_that_fire_each_other_stop_at_the_budget() {
    let (started, missed) = starts_after_one_end(6);
    assert_eq!(started, 6 + 6 * 10);
    assert!(missed > 0);
}
