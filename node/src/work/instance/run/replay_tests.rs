//! Runs that a restarted node continues, on a scripted machine in virtual time.

use std::sync::Arc;

use capstan_model::processes::lrp::{
    action::{Action, ActionKind, Download, EmitProgress, Timeout},
    definition::Definition,
};
use tokio::time::sleep;

use super::{
    InstanceRun,
    tests::{Running, SEC, checks, crashed, exits, start, start_as, unwatched, watched},
};
use crate::work::instance::{
    driver::Signal,
    fake::{Fake, Program, action, boxed, list, machine, runs},
    observation::Observation,
};

/// Continues an instance, as the next incarnation of its node does.
fn continue_it(fake: &Arc<Fake>, definition: Definition, was_healthy: bool) -> Running {
    start_as(fake, definition, |run| InstanceRun { continues: true, was_healthy, ..run })
}

fn timeout(secs: i64, inner: Action) -> Action {
    let timeout_ns = secs * 1_000_000_000;
    action(ActionKind::Timeout(Timeout { action: boxed(inner), timeout_ns, log_source: "".into() }))
}

fn serial(actions: impl IntoIterator<Item = Action>) -> Action {
    action(ActionKind::Serial(list(actions)))
}

fn signals(fake: &Fake) -> Vec<Signal> {
    fake.signals().into_iter().map(|(_, signal, _)| signal).collect()
}

#[tokio::test(start_paused = true)]
async fn nothing_is_started_or_said_twice() {
    let mut fake = Fake::new([("prepare", exits(0)), ("app", Program::serves()), ("sidecar", exits(0))]);
    fake.fetch = Some((3 * SEC, Ok(7)));
    let fake = Arc::new(fake);
    let download = Download { artifact: "droplet".into(), ..Download::default() };
    let progress = EmitProgress {
        action: boxed(runs("sidecar")),
        start_message: "sidecar begins".into(),
        success_message: "sidecar ends".into(),
        ..EmitProgress::default()
    };
    let both = [runs("app"), action(ActionKind::EmitProgress(progress))];
    let definition = Definition {
        setup: Some(serial([action(ActionKind::Download(download)), runs("prepare")])),
        action: action(ActionKind::Parallel(list(both))),
        ..unwatched("")
    };
    let mut first = start(&fake, definition.clone());
    assert_eq!(first.next().await, (Observation::Running, 10));
    sleep(60 * SEC).await;
    first.drop_it().await;
    assert_eq!((signals(&fake), fake.closed()), (vec![], 0), "the end of a node ends no instance");
    let output = fake.output();
    assert!(output.contains(&"out APP sidecar ends".to_owned()), "{output:?}");

    for _ in 0..2 {
        sleep(20 * SEC).await;
        let mut next = continue_it(&fake, definition.clone(), true);
        next.nothing_for(60 * SEC).await;
        assert_eq!((fake.started().len(), fake.fetched()), (3, 1));
        assert_eq!(fake.output(), output);
        next.drop_it().await;
    }

    let mut last = continue_it(&fake, definition, true);
    last.stop.cancel();
    assert_eq!(last.next().await.0, Observation::Stopped);
    assert_eq!((signals(&fake), fake.closed()), (vec![Signal::Terminate], 1), "SIGTERM comes first");
    assert_eq!(fake.started().len(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_setup_continues_where_it_was() {
    let fake = machine([("one", exits(0)), ("two", exits(0)), ("app", Program::serves())]);
    let definition = Definition { setup: Some(serial([runs("one"), runs("two")])), ..unwatched("app") };
    let first = start(&fake, definition.clone());
    sleep(SEC).await;
    first.drop_it().await;
    // The first program ends meanwhile, and no node starts the second one.
    sleep(10 * SEC).await;
    assert_eq!(fake.started().len(), 1);
    let mut next = continue_it(&fake, definition, false);
    assert_eq!(next.next().await, (Observation::Running, 4));
    let started = fake.started().into_iter().map(|(process, _)| process.path.to_string());
    assert_eq!(started.collect::<Vec<_>>(), ["one", "two", "app"]);
}

#[tokio::test(start_paused = true)]
async fn an_instance_that_ended_meanwhile_has_crashed() {
    let fake = machine([("app", exits(3))]);
    let mut first = start(&fake, unwatched("app"));
    assert_eq!(first.next().await, (Observation::Running, 0));
    first.drop_it().await;
    sleep(10 * SEC).await;
    let mut next = continue_it(&fake, unwatched("app"), true);
    assert_eq!(next.next().await, (crashed("Exited with status 3"), 0));
    assert_eq!(fake.closed(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_timeout_counts_from_the_first_start() {
    let fake = machine([("app", Program::serves())]);
    let definition = Definition { action: timeout(60, runs("app")), ..unwatched("") };
    let first = start(&fake, definition.clone());
    sleep(40 * SEC).await;
    first.drop_it().await;
    sleep(10 * SEC).await;
    let mut next = continue_it(&fake, definition.clone(), true);
    assert_eq!(next.next().await, (crashed("exceeded 1m0s timeout"), 20));

    // The time is over before the next incarnation begins.
    let second = start(&fake, definition.clone());
    sleep(SEC).await;
    second.drop_it().await;
    sleep(100 * SEC).await;
    let mut next = continue_it(&fake, definition, true);
    assert_eq!(next.next().await, (crashed("exceeded 1m0s timeout"), 0));
    assert_eq!(signals(&fake), [Signal::Terminate; 2], "SIGTERM comes first");
}

#[tokio::test(start_paused = true)]
async fn a_timeout_spares_steps_that_ended_in_time() {
    let fake = machine([("prepare", exits(0)), ("app", Program::serves())]);
    let setup = timeout(5, serial([runs("prepare"), runs("prepare")]));
    let definition = Definition { setup: Some(setup), ..unwatched("app") };
    let mut first = start(&fake, definition.clone());
    assert_eq!(first.next().await, (Observation::Running, 8));
    sleep(100 * SEC).await;
    first.drop_it().await;
    let mut next = continue_it(&fake, definition, true);
    next.nothing_for(100 * SEC).await;
    assert_eq!(fake.started().len(), 3);
}

#[tokio::test(start_paused = true)]
async fn an_instance_that_became_unhealthy_is_noticed_at_once() {
    let fake = machine([("app", Program::serves()), ("check", checks(0)), ("check", checks(1))]);
    let mut first = start(&fake, watched("app", "check", 60));
    assert_eq!(first.next().await, (Observation::Running, 1));
    first.drop_it().await;
    let mut next = continue_it(&fake, watched("app", "check", 60), true);
    let reason = "2 error(s) occurred:\n\n* Exited with status 1\n* cancelled";
    assert_eq!(next.next().await, (crashed(reason), 0));
    assert_eq!(signals(&fake), [Signal::Terminate]);
}

#[tokio::test(start_paused = true)]
async fn an_instance_that_stays_healthy_is_checked_as_before() {
    let fake = machine([("app", Program::serves()), ("check", checks(0))]);
    let mut first = start(&fake, watched("app", "check", 60));
    assert_eq!(first.next().await, (Observation::Running, 1));
    first.drop_it().await;
    let mut next = continue_it(&fake, watched("app", "check", 60), true);
    next.nothing_for(50 * SEC).await;
    // The first one, one at once, and one after 30 s.
    assert_eq!(fake.started().len(), 1 + 1 + 2);
}

#[tokio::test(start_paused = true)]
async fn the_time_to_become_healthy_counts_from_the_first_start() {
    let fake = machine([("app", Program::serves()), ("check", checks(1))]);
    let first = start(&fake, watched("app", "check", 60));
    sleep(40 * SEC).await;
    first.drop_it().await;
    let mut next = continue_it(&fake, watched("app", "check", 60), false);
    let reason = "2 error(s) occurred:\n\n* Exited with status 1\n* cancelled";
    assert_eq!(next.next().await, (crashed(reason), 40));
}

#[tokio::test(start_paused = true)]
async fn a_daemon_can_be_stopped_after_a_restart() {
    let fake = machine([("app", exits(0)), ("check", checks(0))]);
    let mut first = start(&fake, watched("app", "check", 0));
    assert_eq!(first.next().await, (Observation::Running, 1));
    sleep(10 * SEC).await;
    first.drop_it().await;
    let mut next = continue_it(&fake, watched("app", "check", 0), true);
    next.stop.cancel();
    assert_eq!(next.next().await, (Observation::Stopped, 0));
    assert_eq!(fake.closed(), 1);
}
