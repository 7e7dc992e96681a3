//! Outputs within their limit cannot fill the memory of the servers.

use capstan_model::{
    machine::{command::Command, versions},
    requests::{
        command::TryEnd,
        json::{JsonMap, JsonText},
    },
};

use crate::{
    common::incarnation,
    steps_world::{World, request},
};

const OUTPUT_BYTES: u64 = 200_000;
const BUDGET_BYTES: u64 = 40 * OUTPUT_BYTES;

/// Runs steps that each print a large output. Returns how many have run, and the largest size of the state.
fn run(steps: &str) -> (u32, u64) {
    let mut world = World::new();
    world.join(2, 1);
    world.raise(versions::V5);
    world.apply(Command::ReportBudget { incarnation: incarnation(2, 1), bytes_max: BUDGET_BYTES }).unwrap();
    world.push(&[("r.yaml".into(), format!("steps: {{{steps}}}"))].into()).unwrap();
    world.is_unchecked = true;
    world.apply(world.build("r", &JsonMap::new()).unwrap().into_command(request(1), "".into())).unwrap();
    let outputs = [("stdout".into(), JsonText::string(&"x".repeat(OUTPUT_BYTES as usize)))].into();
    let mut count = 0;
    let mut peak = 0;
    loop {
        world.prepare_tries();
        let Some(id) = world.running().next().map(|running| running.id) else { return (count, peak) };
        world.end(id, TryEnd::Complete, &outputs).unwrap();
        count += 1;
        peak = peak.max(world.state().usage().total());
    }
}

#[test]
fn an_output_is_stored_once_for_all_its_readers() {
    let readers = (0..20).map(|n| format!("s{n}: {{run: x, needs: [a], if: steps.a.stdout | length > 0}}"));
    let (count, peak) = run(&format!("a: x, {}", Vec::from_iter(readers).join(", ")));
    assert_eq!(count, 21);
    assert!(peak < 2 * OUTPUT_BYTES, "{peak}");
}

#[test]
fn an_item_fails_before_the_outputs_take_a_quarter_of_the_budget() {
    let (count, peak) = run("a: {each: '${{ range(30) | list }}', run: x}, b: [x, '${{ steps.a.stdout }}']");
    assert!((9..=10).contains(&count), "{count}");
    assert!(peak <= BUDGET_BYTES / 4, "{peak}");
}

#[test]
fn an_output_that_only_its_group_reads_ends_with_the_group() {
    let (count, peak) = run("g: {each: [1, 2, 3], steps: {a: x, b: [x, '${{ steps.a.stdout }}']}}, last: x");
    assert_eq!(count, 7);
    assert!(peak < 2 * OUTPUT_BYTES, "{peak}");
}
