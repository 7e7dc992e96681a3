//! Keepers serve one job after the other, and come from a fork server.

use std::{
    fs,
    io::{BufRead, BufReader},
    os::unix::fs::PermissionsExt,
    process::{Command, Stdio},
    time::Duration,
};

use capstan_model::requests::command::TryEnd;
use capstan_node::work::executor::{Executor, Limits, StartSpec};
use nix::{sys::signal::Signal, unistd::Pid};

use crate::guardian_world::{World, is_alive, key, parent_of, script, send, until};

async fn output_of(world: &mut World, spec: StartSpec) -> String {
    let outcome = world.run(spec).await;
    assert_eq!(outcome.end, TryEnd::Complete, "{outcome:?}");
    String::from_utf8(outcome.stdout.bytes.clone()).unwrap()
}

async fn keeper_of_a_job(world: &mut World, try_no: u32) -> Pid {
    Pid::from_raw(output_of(world, script(try_no, "printf $PPID")).await.parse().unwrap())
}

fn fork_server(world: &World) -> Pid {
    let children = fs::read_to_string(format!("/proc/{0}/task/{0}/children", world.guardian)).unwrap();
    let is_server =
        |pid: &&str| fs::read(format!("/proc/{pid}/comm")).is_ok_and(|name| name == b"fork-server\n");
    Pid::from_raw(children.split_whitespace().find(is_server).unwrap().parse().unwrap())
}

fn write_program(world: &World, text: &str) -> String {
    let path = world.file("program");
    fs::write(&path, text).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    path.display().to_string()
}

#[tokio::test]
async fn a_keeper_passes_nothing_from_one_job_to_the_next() {
    let mut world = World::new().await;
    let describe = "echo $PPID ${LEFT-} $(ulimit -n) $(umask) $(ls -A); ls /proc/$$/fd; cat";
    let before = output_of(&mut world, script(1, describe)).await;
    assert_eq!(
        fs::read_dir(world.file("jobs")).unwrap().count(),
        0,
        "an empty scratch folder is removed at once"
    );
    // SIGPWR is the order to kill everything. It arrives when the job is over, or ends it.
    let spec = StartSpec {
        env: vec![("LEFT".to_owned(), "x".to_owned())],
        stdin: b"unread".to_vec(),
        limits: Limits { open_files: Some(99), resources: None },
        ..script(2, "umask 777; touch file; setsid sleep 1000 & kill -PWR $PPID")
    };
    world.run(spec).await;
    assert_eq!(output_of(&mut world, script(3, describe)).await, before);

    let args = vec!["^Sig[PB]".to_owned(), "/proc/self/status".to_owned()];
    let signals = output_of(&mut world, StartSpec { args, ..StartSpec::new(key(4), "grep") }).await;
    assert_eq!(signals, "SigPnd:\t0000000000000000\nSigBlk:\t0000000000000000\n");
    assert_eq!(&*world.run(script(5, "kill -PIPE $$")).await.error, "signal: broken pipe");
}

#[tokio::test]
async fn a_job_gets_the_signals_that_its_node_ignores() {
    let mut world = World::started_after(|_| "trap '' HUP INT QUIT".to_owned()).await;
    let text = "for name in HUP INT QUIT; do trap \"echo $name\" $name; kill -$name $$; done";
    assert_eq!(output_of(&mut world, script(1, text)).await, "HUP\nINT\nQUIT\n");
}

#[tokio::test]
async fn a_keeper_that_got_an_order_serves_no_other_job() {
    let mut world = World::new().await;
    world.start(script(1, "echo $$ > ../../pid; exec sleep 1000")).await;
    let keeper = parent_of(world.pid_in("pid").await);
    world.executor.stop(key(1).into(), Duration::from_secs(10));
    assert_eq!(world.next_end().await.end, TryEnd::Stopped);
    assert_ne!(keeper_of_a_job(&mut world, 2).await, keeper);
    until("the end of the keeper", || !is_alive(keeper)).await;
}

#[tokio::test]
async fn jobs_start_after_idle_keepers_and_the_fork_server_were_signalled() {
    let mut world = World::new().await;
    let mut keeper = keeper_of_a_job(&mut world, 1).await;
    assert_eq!(parent_of(keeper), world.guardian);
    send(keeper, Signal::SIGSTOP);
    assert_eq!(keeper_of_a_job(&mut world, 2).await, keeper);
    for (try_no, signal) in [(3, Signal::SIGSTOP), (4, Signal::SIGKILL)] {
        send(fork_server(&world), signal);
        send(keeper, Signal::SIGKILL);
        until("the end of the keeper", || !is_alive(keeper)).await;
        keeper = keeper_of_a_job(&mut world, try_no).await;
    }
}

#[tokio::test]
async fn a_running_job_does_not_need_the_fork_server() {
    let mut world = World::new().await;
    world.start(script(1, "echo $$ > ../../pid; while ! [ -e ../../go ]; do sleep 0.01; done")).await;
    world.pid_in("pid").await;
    let server = fork_server(&world);
    send(server, Signal::SIGKILL);
    until("the end of the fork server", || !is_alive(server)).await;
    keeper_of_a_job(&mut world, 2).await;
    fs::write(world.file("go"), "").unwrap();
    assert_eq!(world.next_end().await.end, TryEnd::Complete);
}

#[tokio::test]
async fn a_job_is_killed_while_its_start_hangs() {
    let mut world = World::new().await;
    let program = write_program(&world, "#!/bin/sh\ntouch ../../ran\n");
    // A write lease (F_SETLEASE, F_WRLCK) blocks `execve` for 45 s, as a dead disk would.
    let lease = "$SIG{IO} = 'IGNORE'; $| = 1; open F, '<', shift; fcntl F, 1024, 1 or die $!; print qq(held\\n); <STDIN>";
    let mut perl = Command::new("perl");
    let mut holder =
        perl.args(["-e", lease, &program]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    assert_eq!(BufReader::new(holder.stdout.take().unwrap()).lines().next().unwrap().unwrap(), "held");

    world.start(StartSpec::new(key(1), program)).await;
    world.executor.stop(key(1).into(), Duration::ZERO);
    assert_eq!(world.next_end().await.end, TryEnd::KilledStopping);
    drop(holder.stdin.take());
    holder.wait().unwrap();
    keeper_of_a_job(&mut world, 2).await;
    assert!(!world.file("ran").exists());
}

#[tokio::test]
async fn a_script_without_an_interpreter_gets_any_number_of_arguments() {
    let mut world = World::new().await;
    write_program(&world, "printf $#");
    let env = vec![("PATH".to_owned(), format!("/no/such:{}", world.directory.path().display()))];
    let spec = StartSpec { env, args: vec!["a".to_owned(); 50_000], ..StartSpec::new(key(1), "program") };
    assert_eq!(output_of(&mut world, spec).await, "50000");
}
