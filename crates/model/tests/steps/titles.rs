//! The titles of requests.

use capstan_model::{
    machine::versions::V5,
    requests::{
        archive,
        command::TryEnd,
        json::{JsonMap, JsonText},
        steps::TITLE_CHARS_MAX,
    },
};

use crate::steps_world::{World, request};

#[test]
fn a_title_is_one_short_line_that_the_archive_and_retries_keep() {
    let long = "é".repeat(TITLE_CHARS_MAX + 1);
    let cut = "é".repeat(TITLE_CHARS_MAX - 1) + "…";
    for (arg, expected) in [(" fix\r\n\u{1b}it ", Some("fix it")), ("\n", None), (&*long, Some(&*cut))] {
        let mut world = World::new();
        world.raise(V5);
        world.join(2, 9);
        world
            .push(&[("r.yaml".into(), "title: ${{ args.a }}\nargs: {a: x}\nsteps: {a: x}".into())].into())
            .unwrap();
        let built = world.build("r", &[("a".into(), JsonText::string(arg))].into()).unwrap();
        world.apply(built.into_command(request(1), "".into())).unwrap();
        world.prepare_tries();
        let id = world.running().next().unwrap().id;
        world.end(id, TryEnd::Failed, &JsonMap::new()).unwrap();
        let finished = archive::finished_for_retry(&world.rows(), request(1)).unwrap().unwrap();
        world.apply(finished.retry().unwrap().into_command(request(2), "".into())).unwrap();
        for id in [request(1), request(2)] {
            let found = archive::request(world.state(), &world.rows(), id).unwrap().unwrap();
            assert_eq!(found.summary.title.as_deref(), expected);
        }
    }
}
