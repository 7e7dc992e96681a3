//! Processes end with their node, with its lease, with the guardian, and before the next incarnation.

use std::{
    fs,
    path::Path,
    time::{Duration, Instant},
};

use capstan_guardian::{BootTime, clean_up};
use capstan_model::{ids::Incarnation, requests::command::TryEnd};
use capstan_node::work::executor::{ExecEvent, Executor, StartRefused, StartSpec};
use nix::{
    sys::{
        signal::Signal,
        wait::{Id, WaitPidFlag, waitid},
    },
    unistd::Pid,
};

use crate::guardian_world::{
    FIRST_INCARNATION, PATIENCE, World, helpless_node, is_alive, key, launch, parent_of, pid_in, pid_of,
    script, send, until,
};

/// The most time from the end of a lease to the death of the last process.
const KILL_MAX: Duration = Duration::from_secs(1);

/// A job with a child in its group, and with a daemon that has left its session, parents and environment.
const FAMILY: &str = "sleep 100 & echo $! > ../../child; \
    (setsid env -i sh -c 'trap \"\" TERM HUP; sh -c \"echo \\$\\$ > ../../daemon; exec sleep 100\" &' &); \
    trap '' TERM; echo $$ > ../../main; while :; do sleep 100; done";
const MEMBERS: [&str; 3] = ["main", "child", "daemon"];

async fn family(directory: &Path) -> Vec<Pid> {
    let mut pids = Vec::new();
    for name in MEMBERS {
        let pid = pid_in(&directory.join(name)).await;
        assert!(is_alive(pid), "{name}");
        pids.push(pid);
    }
    pids
}

async fn all_dead(pids: &[Pid]) {
    until("the family to die", || pids.iter().all(|pid| !is_alive(*pid))).await;
}

#[tokio::test]
async fn everything_dies_with_the_node() {
    let world = World::new().await;
    world.start(script(1, FAMILY)).await;
    let pids = family(world.directory.path()).await;
    let began = Instant::now();
    let status = world.executor.shut_down().await.unwrap().unwrap();
    assert!(began.elapsed() < KILL_MAX, "took {:?}", began.elapsed());
    assert!(status.success(), "{status}");
    assert!(pids.iter().all(|pid| !is_alive(*pid)), "the guardian left before its processes");
}

#[tokio::test]
async fn a_node_that_fails_to_start_spares_the_one_that_has_its_directory() {
    let mut second = World::unbegun();
    let (socket, mut guardian) = helpless_node(second.directory.path(), FAMILY);
    let pids = family(second.directory.path()).await;
    second.executor.shut_down().await.unwrap();
    assert!(matches!(second.next_event().await, ExecEvent::Gone));
    assert!(pids.iter().all(|pid| is_alive(*pid)));
    drop(socket);
    assert!(guardian.wait().unwrap().success());
}

#[tokio::test]
async fn everything_dies_with_the_lease() {
    let mut world = World::new().await;
    world.start(script(1, FAMILY)).await;
    let pids = family(world.directory.path()).await;
    let end = BootTime::now().after(Duration::from_millis(300));
    world.executor.renew_lease(end);
    let outcome = world.next_end().await;
    assert_eq!(outcome.end, TryEnd::CutOff);
    assert_eq!(&*outcome.error, "node 7 was cut off while the job ran");
    assert!(BootTime::now() >= end, "killed before the lease was over");
    all_dead(&pids).await;
    assert!(BootTime::now() < end.after(KILL_MAX));
    assert_eq!(world.executor.start(script(2, "true")).await.unwrap_err(), StartRefused::LeaseOver);
    assert_eq!(world.run_with_new_lease(script(3, "true")).await.end, TryEnd::Complete);
}

#[tokio::test]
async fn a_renewed_lease_kills_nothing() {
    let mut world = World::new().await;
    world.start(script(1, "while ! [ -e ../../go ]; do sleep 0.01; done")).await;
    let first_end = BootTime::now().after(Duration::from_millis(300));
    world.executor.renew_lease(first_end);
    world.executor.renew_lease(BootTime::now().after(PATIENCE));
    // An older lease that arrives late has no effect.
    world.executor.renew_lease(first_end);
    until("the first lease to end", || BootTime::now() > first_end.after(Duration::from_millis(50))).await;
    fs::write(world.file("go"), "").unwrap();
    assert_eq!(world.next_end().await.end, TryEnd::Complete);
}

#[tokio::test]
async fn a_new_incarnation_begins_with_nothing() {
    let mut world = World::new().await;
    world.start(script(1, FAMILY)).await;
    let pids = family(world.directory.path()).await;
    world.executor.begin(Incarnation { boot: 2, ..FIRST_INCARNATION }).await.unwrap();
    assert!(pids.iter().all(|pid| !is_alive(*pid)), "it began before the old processes had ended");
    assert!(world.executor.register().await.unwrap().is_empty());
    // The same key may start once in each incarnation.
    world.start(script(1, "echo $CAPSTAN_INCARNATION > ../../incarnation")).await;
    until("the second run", || world.file("incarnation").exists()).await;
    // The failure of the first run may be reported first.
    while world.next_end().await.end != TryEnd::Complete {}
    assert_eq!(fs::read_to_string(world.file("incarnation")).unwrap(), "7.2.000000000000feed\n");
}

#[tokio::test]
async fn jobs_die_with_their_guardian() {
    let mut world = World::new().await;
    world.start(script(1, FAMILY)).await;
    let pids = family(world.directory.path()).await;
    send(world.guardian, Signal::SIGKILL);
    let event = world.next_event().await;
    assert!(matches!(event, ExecEvent::Gone), "{event:?}");
    all_dead(&pids).await;
    assert!(matches!(world.executor.start(script(2, "true")).await, Err(StartRefused::Gone(_))));
    assert!(world.executor.register().await.is_err());
    assert!(world.executor.call(StartSpec::new(key(3), "true"), PATIENCE).await.is_err());
}

#[tokio::test]
async fn a_guardian_ignores_the_signals_for_its_node() {
    let mut world = World::new().await;
    for signal in [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP, Signal::SIGQUIT, Signal::SIGUSR1] {
        send(world.guardian, signal);
    }
    assert_eq!(world.run(script(1, "true")).await.end, TryEnd::Complete);
}

#[tokio::test]
async fn everything_dies_with_the_guardian_without_help_of_the_node() {
    let directory = tempfile::tempdir().unwrap();
    let (_socket, mut guardian) = helpless_node(directory.path(), FAMILY);
    let pids = family(directory.path()).await;
    send(pid_of(&guardian), Signal::SIGKILL);
    guardian.wait().unwrap();
    all_dead(&pids).await;
}

#[tokio::test]
async fn a_new_incarnation_ends_the_processes_of_a_killed_guardian() {
    let directory = tempfile::tempdir().unwrap();
    let (_socket, mut guardian) = helpless_node(directory.path(), "sleep 100 & echo $! > ../../child; wait");
    let child = pid_in(&directory.path().join("child")).await;
    // A stopped guardian cannot end the processes that its keeper leaves.
    send(pid_of(&guardian), Signal::SIGSTOP);
    send(parent_of(parent_of(child)), Signal::SIGKILL);
    send(pid_of(&guardian), Signal::SIGKILL);
    guardian.wait().unwrap();
    assert!(is_alive(child));

    // The cleanup must spare the next guardian, which may run already.
    let next = launch(directory.path());
    let mut process = next.process.unwrap();
    let cleared = clean_up(directory.path()).unwrap();
    assert!(cleared.killed >= 1, "{cleared:?}");
    all_dead(&[child]).await;
    assert!(!directory.path().join("jobs").exists());
    assert_eq!(process.try_wait().unwrap(), None, "the new guardian was taken for a leftover");
    let again = clean_up(directory.path()).unwrap();
    assert_eq!((again.killed, again.waited), (0, false));
    drop(next.socket);
    assert!(process.wait().unwrap().success());
}

#[tokio::test]
async fn a_new_incarnation_waits_for_a_running_guardian_and_ends_a_stopped_one() {
    let directory = tempfile::tempdir().unwrap();
    let (socket, mut guardian) = helpless_node(directory.path(), FAMILY);
    let pids = family(directory.path()).await;
    drop(socket);
    let cleared = clean_up(directory.path()).unwrap();
    assert!(pids.iter().all(|pid| !is_alive(*pid)), "{cleared:?}");
    guardian.wait().unwrap();

    for name in &MEMBERS {
        fs::remove_file(directory.path().join(name)).unwrap();
    }
    let (socket, mut guardian) = helpless_node(directory.path(), FAMILY);
    let pids = family(directory.path()).await;
    let stopped = pid_of(&guardian);
    send(stopped, Signal::SIGSTOP);
    waitid(Id::Pid(stopped), WaitPidFlag::WSTOPPED).unwrap();
    drop(socket);
    let cleared = clean_up(directory.path()).unwrap();
    assert!(cleared.waited, "{cleared:?}");
    all_dead(&pids).await;
    assert!(!guardian.wait().unwrap().success());
}
