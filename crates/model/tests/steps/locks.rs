//! A lock has exactly one holder as long as any request wants it, however its holders end.

use capstan_model::{
    ids::RequestId,
    machine::command::Command,
    requests::{
        command::{StopRequest, TryEnd},
        json::JsonMap,
        steps,
    },
};

use crate::{common::joined, steps_world::World};

const CONTENDERS: u32 = 4;

/// `CAPSTAN_ROUNDS=100000` is the full proof.
#[test]
#[expect(clippy::disallowed_methods, reason = "the test reads the variable, not the model")]
fn handovers_leak_no_lock() {
    let handovers = std::env::var("CAPSTAN_ROUNDS").map_or(2_000, |rounds| rounds.parse().unwrap());
    let mut world = World::new();
    world.push(&[("job.yaml".into(), "steps: {a: {run: x, lock: db}}".into())].into()).unwrap();
    world.join(2, 9);
    world.join(3, 9);
    world.is_unchecked = true;
    let built = world.build("job", &JsonMap::new()).unwrap();
    let id = |number: u32| {
        let mut id = [2; 12];
        id[8..].copy_from_slice(&number.to_be_bytes());
        RequestId(id)
    };
    for number in 0..CONTENDERS {
        world.apply(built.clone().into_command(id(number), "".into())).unwrap();
    }
    for number in 0..handovers {
        world.place_parts();
        let holders: Vec<_> = world.running().map(|running| running.id).collect();
        let [holder] = holders[..] else { panic!("{holders:?} hold the lock after {number} handovers") };
        assert_eq!(holder.request, id(number), "the oldest request goes first");
        let end = |world: &mut World, end| world.end(holder, end, &JsonMap::new()).unwrap();
        match number % 7 {
            0 => drop(end(&mut world, TryEnd::Failed)),
            1 => {
                world
                    .apply(Command::StopRequest(StopRequest { request: holder.request, force: false }))
                    .unwrap();
                end(&mut world, TryEnd::Stopped);
            }
            2 => {
                let mut restarted = joined(holder.incarnation.node.0, holder.incarnation.boot + 1);
                restarted.job_types = vec![steps::RUN.into()];
                world.apply(Command::NodeJoined(restarted)).unwrap();
                world.apply(Command::TakeOver).unwrap();
            }
            _ => drop(end(&mut world, TryEnd::Complete)),
        }
        if number + CONTENDERS < handovers {
            world.apply(built.clone().into_command(id(number + CONTENDERS), "".into())).unwrap();
        }
    }
    assert_eq!(world.running().count(), 0);
    assert!(
        (handovers - CONTENDERS..handovers).all(|number| world.state().requests.get(&id(number)).is_none())
    );
}
