//! Pulls, health commands and restart policies, on a scripted machine in virtual time.

use std::sync::Arc;

use capstan_model::processes::lrp::{
    definition::{Definition, RestartPolicy},
    version::Health,
};

use super::{
    InstanceRun,
    tests::{SEC, checks, crashed, exits, start, start_as, unwatched, watched},
};
use crate::work::instance::{
    driver::Signal,
    fake::{Fake, Program, machine},
    observation::Observation,
};

/// The path of the image's command.
const IMAGE: &str = "";

fn command(words: &[&str]) -> Option<Health> {
    let command = words.iter().map(|word| (*word).into()).collect();
    Some(Health::Command { command, every_ms: 5_000, timeout_ms: 2_000, retries: 2 })
}

/// A machine whose pull takes 100 s.
fn pulling<const N: usize>(
    pulled: Result<Option<Health>, String>,
    programs: [(&'static str, Program); N],
) -> Arc<Fake> {
    let mut fake = Fake::new(programs);
    fake.pull = Some((100 * SEC, pulled));
    Arc::new(fake)
}

#[tokio::test(start_paused = true)]
async fn a_pull_does_not_count_against_the_start_timeout() {
    let programs = [(IMAGE, Program::serves()), ("probe", checks(1)), ("probe", checks(0))];
    let fake = pulling(Ok(command(&["probe"])), programs);
    let mut run = start(&fake, Definition { start_timeout_secs: 10, ..unwatched(IMAGE) });
    assert_eq!(run.next().await, (Observation::Running, 202));
}

#[tokio::test(start_paused = true)]
async fn a_failed_pull_is_a_crash_and_a_stop_ends_a_pull() {
    let fake = pulling(Err("manifest unknown".to_owned()), []);
    assert_eq!(start(&fake, unwatched(IMAGE)).next().await, (crashed("manifest unknown"), 200));
    let mut run = start(&fake, unwatched(IMAGE));
    run.nothing_for(SEC).await;
    run.stop.cancel();
    assert_eq!(run.next().await, (Observation::Stopped, 2));
    assert_eq!((fake.started().len(), fake.closed()), (0, 2));
}

#[tokio::test(start_paused = true)]
async fn the_check_of_the_image_counts_only_if_the_manifest_has_none() {
    let cases = [
        (unwatched(IMAGE), None, Some("of-image")),
        (unwatched(IMAGE), command(&["own"]), Some("own")),
        (unwatched(IMAGE), command(&[]), None),
        (watched(IMAGE, "own", 0), None, Some("own")),
    ];
    for (definition, health, expected) in cases {
        let programs = [(IMAGE, Program::serves()), ("of-image", checks(0)), ("own", checks(0))];
        let fake = pulling(Ok(command(&["of-image"])), programs);
        let mut run = start_as(&fake, definition, |run| InstanceRun { health, ..run });
        assert_eq!(run.next().await.0, Observation::Running);
        assert_eq!(fake.started().get(1).map(|(process, _)| &*process.path), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_health_command_is_killed_at_its_time_limit_and_may_fail_less_often_than_its_retries() {
    let probes =
        [checks(0), checks(1), checks(0), checks(1), Program::serves()].map(|probe| ("probe", probe));
    let fake = machine([("app", Program::serves())].into_iter().chain(probes));
    let health = command(&["probe", "-q"]);
    let mut run = start_as(&fake, unwatched("app"), |run| InstanceRun { health, ..run });
    assert_eq!(run.next().await, (Observation::Running, 1));
    // Four intervals and the time limit.
    assert_eq!(run.next().await, (crashed("unhealthy: probe timed out after 2s"), 45));
    let signals: Vec<_> =
        fake.signals().into_iter().map(|(process, signal, _)| (process.0, signal)).collect();
    assert_eq!(signals, [(6, Signal::Kill), (1, Signal::Terminate)]);
    let (probe, _) = fake.started().pop().unwrap();
    assert_eq!((&*probe.user, &*probe.args[0], probe.step), ("vcap", "-q", None));
}

#[tokio::test(start_paused = true)]
async fn the_policy_decides_what_follows_an_exit_with_0() {
    let cases = [
        (IMAGE, 0, RestartPolicy::Always, Observation::Crashed { reason: None }),
        (IMAGE, 0, RestartPolicy::OnFailure, Observation::Idle),
        ("app", 0, RestartPolicy::OnFailure, Observation::Idle),
        ("app", 3, RestartPolicy::OnFailure, crashed("Exited with status 3")),
    ];
    for (path, status, restart, expected) in cases {
        for health in [None, command(&["probe"])] {
            let fake = machine([(path, exits(status)), ("probe", checks(0))]);
            let definition = Definition { restart, ..unwatched(path) };
            let mut run = start_as(&fake, definition, |run| InstanceRun { health, ..run });
            assert_eq!(run.next().await.0, Observation::Running);
            assert_eq!((run.next().await, fake.closed()), ((expected.clone(), 4), 1));
        }
    }
}
