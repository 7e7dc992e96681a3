//! The removal of requests that have children.

use capstan_model::{
    machine::{command::Command, versions::V5},
    requests::{archive, json::JsonMap},
};

use crate::steps_world::{World, request};

/// A retry that found a request without its children would run their complete steps again.
#[test]
#[ignore = "slow"]
fn a_request_is_removed_together_with_its_children() {
    let mut world = World::new();
    world.raise(V5);
    world.join(2, 9);
    let file = "steps: {g: {each: '${{ range(50) }}', steps: {a: {if: false, run: x}}}}";
    world.push(&[("r.yaml".into(), file.into())].into()).unwrap();
    let ids = [1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12].map(request);
    for id in ids {
        world.apply(world.build("r", &JsonMap::new()).unwrap().into_command(id, "".into())).unwrap();
        world.prepare_tries();
    }
    let children = |world: &World, id| archive::descendants(&world.rows(), id).unwrap().len();
    let all = children(&world, ids[0]);
    let mut commands = 0;
    while let Some(trim) = archive::trim_requests_to(world.state(), &world.rows(), world.now(), 0).unwrap() {
        world.apply(Command::TrimRequests(Box::new(trim))).unwrap();
        commands += 1;
        for id in ids {
            let is_kept = archive::finished_for_retry(&world.rows(), id).unwrap().is_some();
            assert_eq!(children(&world, id), if is_kept { all } else { 0 }, "after command {commands}");
        }
    }
    assert!(all > 50 && commands > 1, "{all} children and {commands} commands do not reach the limit");
}
