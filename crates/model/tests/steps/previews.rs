//! A preview names the steps as their file does.

use capstan_model::requests::{build::preview, json::JsonMap};

use crate::steps_world::World;

#[test]
fn a_step_is_skipped_only_if_the_args_decide_that() {
    let file = "
args: {live: false}
steps:
  a: {run: x, if: args.live}
  b: {run: x, if: not args.live}
  c: {approve: go, if: steps.b.stdout | default('') == 'x'}
  d: {if: args.live, steps: {e: x}}
";
    let mut world = World::new();
    world.join(2, 1);
    world.push(&[("r.yaml".into(), file.into())].into()).unwrap();
    let jobs = preview::of_built(&world.build("r", &JsonMap::new()).unwrap());
    let steps = jobs.iter().filter(|job| !job.added).map(|job| job.steps.first().unwrap_or(job));
    assert_eq!(
        Vec::from_iter(steps.map(|job| (&*job.name, &*job.kind, job.skipped))),
        [
            ("a", "step/run", true),
            ("b", "step/run", false),
            ("c", "approval", false),
            ("e", "step/run", true)
        ]
    );
}
