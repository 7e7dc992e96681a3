//! Launchers that are forks of their keepers, and serve several tries.

use std::{collections::BTreeSet, fs, os::unix::fs::MetadataExt};

use capstan_guardian::captured::STREAM_BYTES_MAX;
use capstan_model::ids::RequestId;
use capstan_node::work::{
    executor::{Executor, StartSpec, TryKey},
    launch::{JobLaunch, SecretValues},
};
use capstan_testing::Right;
use nix::{sys::signal::Signal, unistd::Pid};

use crate::guardian_world::{FIRST_INCARNATION, World, is_alive, key, parent_of, script, send, until};

/// A script with the secret `$WORD`, followed by its number.
fn with_secret(try_no: u32, text: &str) -> StartSpec {
    let variables = [(format!("WORD{try_no}").into(), format!("secret-of-{try_no}"))].into();
    let secrets = SecretValues { variables, ..SecretValues::default() };
    JobLaunch { secrets, ..JobLaunch::default() }.around(script(try_no, text))
}

async fn output(world: &mut World, spec: StartSpec) -> String {
    let outcome = world.run(spec).await;
    assert_eq!(outcome.exit, 0, "{outcome:?}");
    outcome.to_report(STREAM_BYTES_MAX).stdout.text()
}

async fn printed_pid(world: &mut World, spec: StartSpec) -> Pid {
    Pid::from_raw(output(world, spec).await.trim().parse().unwrap())
}

#[tokio::test]
async fn a_launcher_serves_only_one_request_and_passes_nothing_on() {
    let mut world = World::new().await;
    let launcher = printed_pid(&mut world, with_secret(1, "echo $PPID; touch left")).await;
    let text = "echo $PPID $CAPSTAN_TRY ${WORD1-no} $WORD2 ${CAPSTAN_KEEPER-no} $(ls); ls /proc/$$/fd; :";
    assert_eq!(output(&mut world, with_secret(2, text)).await, format!("{launcher} 2 no *** no\n0\n1\n2\n"));
    let key = TryKey { request: RequestId([8; 12]), ..key(3) }.into();
    assert_ne!(printed_pid(&mut world, StartSpec { key, ..with_secret(3, "echo $PPID") }).await, launcher);
    assert!(!is_alive(launcher));
}

#[tokio::test]
async fn a_daemon_ends_with_its_try() {
    let mut world = World::new().await;
    let daemon = printed_pid(&mut world, with_secret(1, "setsid sleep 600 >/dev/null 2>&1 & echo $!")).await;
    assert!(!is_alive(daemon));
}

#[tokio::test]
async fn a_signal_to_an_idle_launcher_does_not_reach_the_next_try() {
    let mut world = World::new().await;
    let first = printed_pid(&mut world, with_secret(1, "echo $PPID")).await;
    send(first, Signal::SIGSTOP);
    assert_eq!(printed_pid(&mut world, with_secret(2, "echo $PPID")).await, first);
    send(first, Signal::SIGTERM);
    until("the end of the launcher", || !is_alive(first)).await;
    let second = printed_pid(&mut world, with_secret(3, "echo $PPID")).await;
    send(parent_of(second), Signal::SIGKILL);
    until("the end of the launcher with its keeper", || !is_alive(second)).await;
}

#[tokio::test]
async fn a_launcher_has_the_rights_of_work_and_is_closed_to_it() {
    if !capstan_testing::require(Right::SwitchUsers) {
        return;
    }
    let mut world = World::unbegun();
    let work = capstan_testing::shared_tempdir();
    world.executor.isolate("nobody".into(), Some(work.path().join("work"))).await.unwrap().unwrap();
    world.executor.begin(FIRST_INCARNATION).await.unwrap();
    let rights = |of| format!("grep -E '^(Uid|Gid|Groups|Cap|NoNewPrivs)' /proc/{of}/status >/dev/stdout");
    let of_work = output(&mut world, script(1, &rights("$$"))).await;
    assert_eq!(output(&mut world, with_secret(2, &rights("$PPID"))).await, of_work);

    let launcher = printed_pid(&mut world, with_secret(3, "echo $PPID")).await;
    assert_eq!(fs::metadata(format!("/proc/{launcher}/mem")).unwrap().uid(), 0, "it is dumpable");
    let files = |pid: Pid| -> BTreeSet<_> {
        let entries = fs::read_dir(format!("/proc/{pid}/fd")).unwrap();
        entries.filter_map(|entry| fs::read_link(entry.ok()?.path()).ok()).collect()
    };
    assert_eq!(&files(launcher) & &files(parent_of(launcher)), BTreeSet::from(["/dev/null".into()]));
}
