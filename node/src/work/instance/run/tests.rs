//! Whole runs on a scripted machine, in virtual time.

use std::{sync::Arc, time::Duration};

use capstan_model::processes::lrp::{
    action::{Action, ActionKind, Try},
    definition::Definition,
    version::Health,
};
use tokio::{
    sync::mpsc,
    task::JoinHandle,
    time::{Instant, timeout},
};
use tokio_util::sync::CancellationToken;

use super::InstanceRun;
use crate::work::instance::{
    driver::{OpenError, ProcessEnd, Signal},
    fake::{Fake, Program, action, boxed, cleared, list, machine, runs},
    monitor::check_permits,
    observation::Observation,
    stop::StopRules,
};

pub(super) const SEC: Duration = Duration::from_secs(1);

pub(super) struct Running {
    pub(super) stop: CancellationToken,
    observations: mpsc::UnboundedReceiver<Observation>,
    begun: Instant,
    task: JoinHandle<()>,
}

pub(super) fn start(fake: &Arc<Fake>, definition: Definition) -> Running {
    start_as(fake, definition, |run| run)
}

/// Starts a run with other fields than the usual ones.
pub(super) fn start_as(
    fake: &Arc<Fake>,
    definition: Definition,
    change: impl FnOnce(InstanceRun) -> InstanceRun,
) -> Running {
    let (sender, observations) = mpsc::unbounded_channel();
    let stop = CancellationToken::new();
    let driver = Arc::clone(fake);
    let run = change(InstanceRun {
        definition: Arc::new(definition),
        health: None,
        version: None,
        driver,
        continues: false,
        was_healthy: false,
        checks: check_permits(),
        pauses: Default::default(),
        stop: stop.clone(),
        stop_rules: StopRules::default(),
        observations: sender,
    });
    let task = tokio::spawn(run.finish(cleared()));
    Running { stop, observations, begun: Instant::now(), task }
}

impl Running {
    /// The next observation, and its time since the start in half seconds.
    pub(super) async fn next(&mut self) -> (Observation, u64) {
        let observation = self.observations.recv().await.expect("the last observation was made");
        (observation, u64::try_from(self.begun.elapsed().as_millis() / 500).unwrap())
    }

    pub(super) async fn nothing_for(&mut self, wait: Duration) {
        let seen = timeout(wait, self.observations.recv()).await;
        assert!(seen.is_err(), "{seen:?}");
    }

    /// Drops the run, as a node does when it restarts.
    pub(super) async fn drop_it(self) {
        self.task.abort();
        assert!(self.task.await.unwrap_err().is_cancelled());
    }

    async fn nothing_more(&mut self) {
        assert_eq!(self.observations.recv().await, None);
    }
}

pub(super) fn crashed(reason: &str) -> Observation {
    Observation::Crashed { reason: Some(reason.to_owned()) }
}

pub(super) fn unwatched(path: &str) -> Definition {
    Definition { action: runs(path), log_source: "APP".into(), ..Definition::default() }
}

pub(super) fn watched(path: &str, check: &str, start_timeout_secs: u32) -> Definition {
    Definition { monitor: Some(runs(check)), start_timeout_secs, ..unwatched(path) }
}

pub(super) fn exits(status: i32) -> Program {
    Program::exits(status, 2 * SEC)
}

/// A check takes no time.
pub(super) fn checks(status: i32) -> Program {
    Program::exits(status, Duration::ZERO)
}

#[tokio::test(start_paused = true)]
async fn an_unwatched_action_that_exits_has_crashed_whatever_its_status() {
    for (status, reason) in [(17, Some("Exited with status 17".to_owned())), (0, None)] {
        let fake = machine([("app", exits(status))]);
        let mut run = start(&fake, unwatched("app"));
        assert_eq!(run.next().await, (Observation::Running, 0));
        assert_eq!(run.next().await, (Observation::Crashed { reason }, 4));
        run.nothing_more().await;
        assert_eq!(fake.closed(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn an_instance_whose_program_is_never_executed_never_runs() {
    let missing = Program { end: ProcessEnd::Failed("no such file".to_owned()), ..exits(0) };
    let fake = || machine([("app", missing.clone()), ("check", checks(0)), ("first", checks(0))]);
    let mut run = start(&fake(), unwatched("app"));
    assert_eq!(run.next().await, (crashed("no such file"), 4));
    // A successful check is not enough: another program may respond to it.
    let mut run = start(&fake(), watched("app", "check", 0));
    let reason = "2 error(s) occurred:\n\n* no such file\n* cancelled";
    assert_eq!(run.next().await, (crashed(reason), 4));
    // The first program of the action counts, but not those of the setup.
    let both = action(ActionKind::Serial(list([runs("first"), runs("app")])));
    let mut run = start(&fake(), Definition { action: both, ..unwatched("") });
    assert_eq!(run.next().await, (Observation::Running, 0));
    let mut run = start(&fake(), Definition { setup: Some(runs("first")), ..unwatched("app") });
    assert_eq!(run.next().await, (crashed("no such file"), 4));
}

#[tokio::test(start_paused = true)]
async fn an_instance_runs_once_its_setup_has_succeeded() {
    let fake = machine([("setup", exits(0)), ("app", Program::serves())]);
    let definition = Definition { setup: Some(runs("setup")), ..unwatched("app") };
    let mut run = start(&fake, definition);
    assert_eq!(run.next().await, (Observation::Running, 4));
    run.nothing_for(1_000 * SEC).await;
    assert_eq!(
        fake.output(),
        ["out APP Creating container", "out APP Successfully created container", "out APP Exit status 0"]
    );
}

#[tokio::test(start_paused = true)]
async fn a_setup_that_fails_is_a_crash() {
    let fake = machine([("setup", exits(3)), ("app", Program::serves())]);
    let mut run = start(&fake, Definition { setup: Some(runs("setup")), ..unwatched("app") });
    assert_eq!(run.next().await, (crashed("Exited with status 3"), 4));
    run.nothing_more().await;
    assert_eq!(fake.started().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_watched_instance_runs_once_a_check_succeeds() {
    let fake = machine([
        ("app", Program::serves()),
        ("check", checks(1)),
        ("check", checks(1)),
        ("check", checks(0)),
    ]);
    let mut run = start(&fake, watched("app", "check", 60));
    assert_eq!(run.next().await, (Observation::Running, 3));
    run.nothing_for(100 * SEC).await;
    // Three until it was healthy, then one every 30 s.
    assert_eq!(fake.started().len(), 1 + 3 + 3);
}

#[tokio::test(start_paused = true)]
async fn a_healthy_instance_whose_check_fails_has_crashed() {
    let fake = machine([("app", Program::serves()), ("check", checks(0)), ("check", checks(4))]);
    let mut run = start(&fake, watched("app", "check", 0));
    assert_eq!(run.next().await, (Observation::Running, 1));
    let reason = "2 error(s) occurred:\n\n* Exited with status 4\n* cancelled";
    assert_eq!(run.next().await, (crashed(reason), 61));
    // Only the output of the last check is shown.
    let output = fake.output();
    assert_eq!(output.iter().filter(|line| line.contains("written")).count(), 1, "{output:?}");
    assert!(output.contains(&"out APP Container became unhealthy".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn a_watched_action_that_exits_well_has_become_a_daemon() {
    let fake = machine([("app", exits(0)), ("check", checks(0)), ("check", checks(0)), ("check", checks(1))]);
    let mut run = start(&fake, watched("app", "check", 0));
    assert_eq!(run.next().await, (Observation::Running, 1));
    assert_eq!(run.next().await, (crashed("1 error(s) occurred:\n\n* Exited with status 1"), 121));
}

#[tokio::test(start_paused = true)]
async fn a_watched_action_that_fails_has_crashed_at_once() {
    let fake = machine([("app", exits(9)), ("check", checks(0))]);
    let mut run = start(&fake, watched("app", "check", 0));
    assert_eq!(run.next().await, (Observation::Running, 1));
    let reason = "2 error(s) occurred:\n\n* Exited with status 9\n* cancelled";
    assert_eq!(run.next().await, (crashed(reason), 4));
}

#[tokio::test(start_paused = true)]
async fn an_instance_that_is_not_healthy_in_time_has_crashed() {
    let fake = machine([("setup", exits(0)), ("app", Program::serves()), ("check", checks(1))]);
    let definition = Definition { setup: Some(runs("setup")), ..watched("app", "check", 5) };
    let mut run = start(&fake, definition);
    let reason = "2 error(s) occurred:\n\n* Exited with status 1\n* cancelled";
    // Two seconds of setup do not count.
    assert_eq!(run.next().await, (crashed(reason), 14));
    assert!(fake.output().contains(&"err APP Timed out after 5s: health check never passed.".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn without_a_start_timeout_an_instance_may_be_unhealthy_for_ever() {
    let fake = machine([("app", Program::serves()), ("check", checks(1))]);
    let mut run = start(&fake, watched("app", "check", 0));
    run.nothing_for(1_000 * SEC).await;
}

#[tokio::test(start_paused = true)]
async fn a_check_that_hangs_holds_up_the_next() {
    let fake = machine([("app", Program::serves()), ("check", Program::serves())]);
    let mut run = start(&fake, watched("app", "check", 5));
    run.nothing_for(1_000 * SEC).await;
    assert_eq!(fake.started().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn codependent_steps_crash_together_and_parallel_ones_wait() {
    let fake = machine([("loop", Program::serves()), ("app", exits(0))]);
    let both = || list([runs("loop"), runs("app")]);
    let mut run =
        start(&fake, Definition { action: action(ActionKind::Codependent(both())), ..unwatched("") });
    assert_eq!(run.next().await, (Observation::Running, 0));
    let reason = "2 error(s) occurred:\n\n* Codependent step exited\n* cancelled";
    assert_eq!(run.next().await, (crashed(reason), 4));

    let fake = machine([("loop", Program::serves()), ("app", exits(2))]);
    let mut run = start(&fake, Definition { action: action(ActionKind::Parallel(both())), ..unwatched("") });
    assert_eq!(run.next().await, (Observation::Running, 0));
    run.nothing_for(1_000 * SEC).await;
}

#[tokio::test(start_paused = true)]
async fn a_stop_is_never_a_crash() {
    let attempt =
        |inner: Action| action(ActionKind::Try(Try { action: boxed(inner), log_source: "".into() }));
    let deaf = Program { after_term: None, ..Program::serves() };
    let programs = || {
        machine([
            ("serves", Program::serves()),
            ("deaf", deaf.clone()),
            ("well", checks(0)),
            ("ill", checks(1)),
            ("hangs", Program::serves()),
        ])
    };
    let cases = [
        (unwatched("serves"), 40),
        (unwatched("deaf"), 60),
        (Definition { action: attempt(runs("serves")), ..unwatched("") }, 40),
        (Definition { setup: Some(attempt(runs("serves"))), ..unwatched("serves") }, 40),
        (watched("serves", "well", 0), 40),
        (watched("serves", "ill", 0), 40),
        (watched("deaf", "hangs", 0), 60),
    ];
    for (definition, ended_at) in cases {
        let fake = programs();
        let mut run = start(&fake, definition.clone());
        tokio::time::sleep(20 * SEC).await;
        run.stop.cancel();
        let mut seen = run.next().await;
        if seen.0 == Observation::Running {
            seen = run.next().await;
        }
        assert_eq!(seen, (Observation::Stopped, ended_at), "{definition:?}");
        run.nothing_more().await;
        assert_eq!(fake.closed(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_replaces_the_monitor_and_may_fail_twice_in_a_row() {
    let good = Ok(());
    let bad = Err("status 503".to_owned());
    let results = [&bad, &good, &bad, &bad, &good, &bad, &bad, &bad];
    let mut fake = Fake::new([("app", Program::serves())]);
    fake.health = results.into_iter().cloned().collect();
    let fake = Arc::new(fake);
    let health = Some(Health::Http { port: 8080, path: "/ready".into() });
    let definition = watched("app", "no such check", 60);
    let mut run = start_as(&fake, definition, |run| InstanceRun { health, ..run });
    assert_eq!(run.next().await, (Observation::Running, 2));
    // One every 10 s.
    assert_eq!(run.next().await, (crashed("unhealthy: status 503"), 122));
    assert_eq!(fake.checked().len(), 8);
    assert!(fake.output().contains(&"err APP unhealthy: status 503".to_owned()), "{:?}", fake.output());
}

#[tokio::test(start_paused = true)]
async fn the_output_shows_why_a_new_instance_is_not_healthy() {
    let failures = [("refused", 3), ("status 503", 9), ("status 401", 2)];
    let results = failures.into_iter().flat_map(|(reason, count)| vec![Err(reason.to_owned()); count]);
    let mut fake = Fake::new([("app", Program::serves())]);
    fake.health = results.chain([Ok(())]).collect();
    let fake = Arc::new(fake);
    let health = Some(Health::Http { port: 8080, path: "/ready".into() });
    let mut run = start_as(&fake, unwatched("app"), |run| InstanceRun { health, ..run });
    assert_eq!(run.next().await.0, Observation::Running);
    let shown: Vec<String> = fake.output().into_iter().filter(|line| line.starts_with("err ")).collect();
    let expected = [503, 401].map(|status| format!("err APP Health check fails: unhealthy: status {status}"));
    assert_eq!(shown, expected);
}

#[tokio::test(start_paused = true)]
async fn an_instance_that_callers_use_gets_sigterm_later() {
    let deaf = Program { after_term: None, ..Program::serves() };
    let ports = vec![8080];
    let unlisted = Definition { ports: ports.clone(), ..watched("deaf", "ill", 0) };
    // The times of SIGTERM and SIGKILL after the request to stop.
    let cases = [
        (Definition { ports, ..unwatched("deaf") }, [5, 35]),
        (unwatched("deaf"), [0, 30]),
        (unlisted, [0, 30]),
    ];
    for (definition, times) in cases {
        let fake = machine([("deaf", deaf.clone()), ("ill", checks(1))]);
        let stop_rules = StopRules { after: 5 * SEC, within: 30 * SEC };
        let run = start_as(&fake, definition.clone(), |run| InstanceRun { stop_rules, ..run });
        tokio::time::sleep(20 * SEC).await;
        let asked_at = Instant::now();
        run.stop.cancel();
        run.task.await.unwrap();
        let signals = fake.signals().into_iter().map(|(_, signal, at)| (signal, (at - asked_at).as_secs()));
        let expected = [Signal::Terminate, Signal::Kill].into_iter().zip(times);
        assert_eq!(signals.collect::<Vec<_>>(), expected.collect::<Vec<_>>(), "{definition:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_exit_after_a_stop_names_the_version() {
    for (version, end) in [(Some(7), " (version 7, stopped by Capstan)"), (None, "")] {
        let fake = machine([("setup", exits(0)), ("app", Program::serves())]);
        let definition = Definition { setup: Some(runs("setup")), ..unwatched("app") };
        let mut run = start_as(&fake, definition, |run| InstanceRun { version, ..run });
        assert_eq!(run.next().await.0, Observation::Running);
        run.stop.cancel();
        run.task.await.unwrap();
        assert_eq!(
            fake.output()[2..],
            ["out APP Exit status 0".to_owned(), format!("out APP Exit status 143{end}")]
        );
    }
}

#[tokio::test(start_paused = true)]
async fn an_instance_that_is_stopped_at_once_starts_nothing() {
    let fake = machine([("app", Program::serves())]);
    let mut run = start(&fake, unwatched("app"));
    run.stop.cancel();
    assert_eq!(run.next().await.0, Observation::Stopped);
    assert!(fake.started().is_empty());
}

#[tokio::test(start_paused = true)]
async fn an_instance_that_cannot_open_is_refused_or_has_crashed() {
    let fake = machine([]);
    fake.refuse(OpenError::Refused("the guardian is gone".into()));
    let mut run = start(&fake, unwatched("app"));
    assert_eq!(run.next().await.0, Observation::Refused { reason: "the guardian is gone".into() });
    run.nothing_more().await;

    fake.refuse(OpenError::Failed("no host port is free".into()));
    let mut run = start(&fake, unwatched("app"));
    assert_eq!(run.next().await.0, crashed("failed to initialize container: no host port is free"));
    assert_eq!(fake.output().last().unwrap(), "err APP Failed to create container");
}

#[tokio::test(start_paused = true)]
async fn long_reasons_are_cut_between_characters() {
    let fake = Arc::new(Fake::default());
    fake.refuse(OpenError::Failed("é".repeat(1_000)));
    let (observation, _) = start(&fake, unwatched("app")).next().await;
    let Observation::Crashed { reason: Some(reason) } = observation else { panic!("{observation:?}") };
    assert_eq!(reason.len(), super::REASON_BYTES_MAX);
}
