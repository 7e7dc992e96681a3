//! The environment, the output and the ends of the processes of an instance.

use std::{fs, os::unix::fs::PermissionsExt, time::Duration};

use capstan_guardian::protocol::instance::InstanceId;
use capstan_model::processes::lrp::{
    action::{ActionKind, EnvVar, ResourceLimits, Run},
    definition::Definition,
    isolation::Limit,
};
use capstan_node::work::instance::observation::Observation;
use capstan_testing::{Right, require};
use tokio::time::{interval, timeout};

use crate::{
    guardian_world::{PATIENCE, World, is_alive, until},
    instances::machine::{ID, Machine, action, script, script_of, unwatched},
};

#[tokio::test]
async fn an_instance_runs_writes_and_exits() {
    let text = "echo one; echo two >&2; printf 'three\\rfour'; exit 17";
    let mut machine = Machine::new(unwatched(script(text))).await;
    machine.running().await;
    assert_eq!(machine.crashed().await, "Exited with status 17");
    assert!(!machine.world.file("instances").join(ID.to_string()).exists());
    let mut output = machine.output().await;
    assert_eq!(output[..2], ["APP Creating container", "APP Successfully created container"]);
    assert_eq!(output.last().unwrap(), "APP Exit status 17");
    // Each stream has its own pipe, so lines of one may overtake those of the other.
    output[2..].sort();
    assert_eq!(output[2..], ["APP Exit status 17", "APP four", "APP one", "APP three", "APP two"]);
}

#[tokio::test]
async fn an_unterminated_line_precedes_the_exit_although_its_pipe_stays_open() {
    let mut machine = Machine::new(unwatched(script("sleep 600 & printf partial; exit 42"))).await;
    machine.running().await;
    machine.crashed().await;
    assert_eq!(machine.output().await[2..], ["APP partial", "APP Exit status 42"]);
}

#[tokio::test]
async fn its_environment_is_that_of_the_reference() {
    let text = "echo $INSTANCE_INDEX $CF_INSTANCE_INDEX $INSTANCE_GUID $A $B $CF_INSTANCE_IP; \
                echo $CF_INSTANCE_PORTS $CF_INSTANCE_ADDR; \
                [ $CAPSTAN_PORT_8080 = $CF_INSTANCE_PORT ] && [ $PWD = $HOME ] && echo same; ulimit -n";
    let run = Run {
        env: vec![EnvVar { name: "B".into(), value: "own".into() }],
        resource_limits: ResourceLimits { nofile: Some(77) },
        ..match script(text).kinds.remove(0) {
            ActionKind::Run(run) => run,
            other => panic!("{other:?}"),
        }
    };
    let env = vec![EnvVar { name: "A".into(), value: "desired".into() }];
    let mut machine = Machine::new(Definition { env, ..unwatched(action(ActionKind::Run(run))) }).await;
    machine.running().await;
    machine.crashed().await;
    let output = machine.output().await;
    assert_eq!(output[2], "APP 3 3 01234567-89ab-4def-8123-456789abcdef desired own 127.0.0.1");
    let port: u16 = output[3].rsplit(':').next().unwrap().parse().unwrap();
    assert_eq!(output[3], format!(r#"APP [{{"external":{port},"internal":8080}}] 127.0.0.1:{port}"#));
    assert_eq!(output[4..6], ["APP same", "APP 77"]);
}

#[tokio::test]
async fn an_instance_that_cannot_start_crashes_with_the_reason() {
    let world = World::new().await;
    let file = |name: &str, text: &str, mode| {
        let path = world.file(name);
        fs::write(&path, text).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        path.to_str().unwrap().to_owned()
    };
    let plain = file("plain", "#!/bin/sh\n", 0o644);
    let orphan = file("orphan", "#!/no/such/interpreter\n", 0o755);
    let from_windows = file("from-windows", "#!/bin/sh\r\n", 0o755);
    let no_interpreter = |path: &str, name: &str| {
        format!("fork/exec {path}: no such file or directory: its interpreter \"{name}\" is missing")
    };
    let line_endings = ": the script has Windows line endings (CR LF); save it with LF";
    let missing = |run: Run| unwatched(action(ActionKind::Run(run)));
    let ActionKind::Run(run) = script("true").kinds.remove(0) else { panic!("no run") };
    let cases = [
        (
            missing(Run { path: "/no/such/program".into(), ..run.clone() }),
            "fork/exec /no/such/program: no such file or directory".to_owned(),
        ),
        (
            missing(Run { path: (&*plain).into(), ..run.clone() }),
            format!("fork/exec {plain}: permission denied: {plain} is not executable; run chmod +x on it"),
        ),
        (
            missing(Run { path: (&*orphan).into(), ..run.clone() }),
            no_interpreter(&orphan, "/no/such/interpreter"),
        ),
        (
            missing(Run { path: (&*from_windows).into(), ..run.clone() }),
            no_interpreter(&from_windows, "/bin/sh\\r") + line_endings,
        ),
        (
            missing(Run { path: "no-such-program".into(), ..run.clone() }),
            "exec: \"no-such-program\": executable file not found in $PATH".to_owned(),
        ),
        (
            missing(Run { dir: "/no/such/folder".into(), ..run }),
            "chdir /no/such/folder: no such file or directory".to_owned(),
        ),
    ];
    for (definition, reason) in cases {
        assert_eq!(Machine::new(definition).await.crashed().await, reason);
    }
}

#[tokio::test]
async fn a_process_runs_as_its_user() {
    if !require(Right::SwitchUsers) {
        return;
    }
    let mut machine = Machine::new(unwatched(script_of("nobody", "id -un; pwd > mine; cat mine"))).await;
    machine.running().await;
    machine.crashed().await;
    let output = machine.output().await;
    assert_eq!(output[2], "APP nobody");
    assert!(output[3].ends_with(&ID.to_string()), "{output:?}");

    let mut machine = Machine::new(unwatched(script_of("no-such-user", "true"))).await;
    assert_eq!(machine.crashed().await, "unable to find user no-such-user");
}

#[tokio::test]
async fn a_stop_lets_the_program_finish_and_kills_the_rest() {
    let cases = [
        ("trap 'echo bye; exit 0' TERM; echo $$ > ../../pid; while :; do sleep 0.01; done", true),
        // This one leaves a child with its own session and environment.
        ("setsid env -i sleep 1000 & echo $! > ../../child; echo $$ > ../../pid; wait", false),
    ];
    for (text, says_bye) in cases {
        let mut machine = Machine::new(unwatched(script(text))).await;
        machine.running().await;
        let pid = machine.world.pid_in("pid").await;
        machine.stop.cancel();
        assert_eq!(machine.next().await, Observation::Stopped);
        assert!(!is_alive(pid));
        if !says_bye {
            let child = machine.world.pid_in("child").await;
            assert!(!is_alive(child), "all processes end with the instance");
        }
        assert_eq!(machine.output().await.contains(&"APP bye".to_owned()), says_bye);
    }
}

#[tokio::test]
async fn a_run_continues_without_a_new_process() {
    let text = "trap 'echo bye; exit 0' TERM; echo $$ >> ../../pid; while :; do sleep 0.01; done";
    let setup = Some(script("echo prepared"));
    let mut first = Machine::new(Definition { setup, ..unwatched(script(text)) }).await;
    first.running().await;
    let pid = first.world.pid_in("pid").await;
    let mut next = first.restart().await;
    next.running().await;
    assert!(is_alive(pid));
    next.stop.cancel();
    assert_eq!(next.next().await, Observation::Stopped);
    assert_eq!(next.world.pid_in("pid").await, pid, "only one process wrote its number");
    let mut output = next.output().await;
    // The shell reports its `sleep`, if that got the signal too.
    output.retain(|line| line != "APP Terminated");
    output.sort();
    let expected = [
        "APP Creating container",
        "APP Exit status 0",
        "APP Exit status 0",
        "APP Successfully created container",
        "APP bye",
        "APP prepared",
    ];
    assert_eq!(output, expected);
}

#[tokio::test]
async fn an_end_while_the_node_leaves_is_reported_by_its_next_incarnation() {
    let text = "echo $$ >> ../../pid; until [ -e ../../end ]; do sleep 0.01; done; exit 3";
    let mut first = Machine::new(unwatched(script(text))).await;
    first.running().await;
    let pid = first.world.pid_in("pid").await;
    first.cell.leave().await;
    fs::write(first.world.file("end"), "").unwrap();
    until("the process to end", || !is_alive(pid)).await;
    let mut next = first.restart().await;
    next.running().await;
    assert_eq!(next.crashed().await, "Exited with status 3");
    assert_eq!(next.world.pid_in("pid").await, pid, "only one process wrote its number");
}

#[tokio::test]
async fn a_watched_daemon_outlives_the_process_that_made_it() {
    let daemon = "(setsid sh -c 'echo $$ > ../../daemon; echo up; exec sleep 1000' &); exit 0";
    let check = "kill -0 $(cat ../../daemon) && echo checked";
    let definition = Definition { monitor: Some(script(check)), ..unwatched(script(daemon)) };
    let mut machine = Machine::new(definition).await;
    machine.running().await;
    let daemon = machine.world.pid_in("daemon").await;
    assert!(is_alive(daemon));
    machine.stop.cancel();
    assert_eq!(machine.next().await, Observation::Stopped);
    assert!(!is_alive(daemon));
    let output = machine.output().await;
    assert!(output.contains(&"APP up".to_owned()), "{output:?}");
    assert!(output.contains(&"APP Container became healthy".to_owned()), "{output:?}");
    assert!(!output.contains(&"APP checked".to_owned()), "a check that succeeds is quiet: {output:?}");
}

#[tokio::test]
async fn an_instance_beyond_its_memory_limit_crashes_with_that_reason() {
    let text = "tail -c 200000000 /dev/zero | tail > /dev/null; cat /proc/self/cgroup >&2; exit 9";
    let definition = Definition { memory_mb: 32, ..unwatched(script(text)) };
    let mut machine = Machine::new(definition).await;
    machine.running().await;
    let reason = machine.crashed().await;
    let unlimited = machine.world.executor.instances().unlimited().await.unwrap();
    let output = machine.output().await;
    let is_limited = output.iter().any(|line| line.contains(&ID.to_string()));
    let reasons = ["Exited with status 9", "Exited with status 9 (out of memory)"];
    assert_eq!(reason, reasons[usize::from(is_limited)], "{output:?}");
    let says_so = unlimited.iter().any(|unlimited| unlimited.limit == Limit::Memory);
    assert_eq!(says_so, !is_limited, "{unlimited:?}");
}

#[tokio::test]
async fn the_memory_and_processor_time_of_an_instance_are_measured() {
    const HELD: u64 = 64 << 20;
    let count = "i=0; while [ $i -lt 200000 ]; do i=$((i+1)); done";
    // Fills its buffer, and then waits for a reader.
    let hold = "dd if=/dev/zero bs=64M count=1 2> /dev/null | sleep 1000";
    let definition = Definition { setup: Some(script(count)), ..unwatched(script(hold)) };
    let mut machine = Machine::new(definition).await;
    machine.running().await;
    let instances = machine.world.executor.instances();
    let measured = async {
        let mut ticks = interval(Duration::from_millis(20));
        loop {
            ticks.tick().await;
            let found = instances.measure(vec![InstanceId(7), ID]).await.unwrap();
            if let [(ID, usage)] = found[..]
                && usage.memory_bytes >= HELD
            {
                return usage;
            }
        }
    };
    let usage = timeout(PATIENCE, measured).await.expect("the memory was not measured in time");
    assert!(usage.memory_bytes < 4 * HELD, "{usage:?}");
    assert!((30..60_000).contains(&usage.cpu_ms), "the process that counted has ended: {usage:?}");
    machine.stop.cancel();
    assert_eq!(machine.next().await, Observation::Stopped);
    assert!(instances.measure(vec![ID]).await.unwrap().is_empty());
}

#[tokio::test]
async fn output_is_followed_while_it_is_written() {
    let text = "echo first; while ! [ -e ../../go ]; do sleep 0.01; done; echo second; sleep 1000";
    let mut machine = Machine::new(unwatched(script(text))).await;
    machine.running().await;
    let directory = crate::instances::machine::output_directory(&machine.world);
    let read = || {
        let records =
            capstan_guardian::output::read_from(&directory, Default::default(), u64::MAX).unwrap().records;
        records.last().map(|record| record.text.clone())
    };
    until("the first line", || read().as_deref() == Some("first")).await;
    fs::write(machine.world.file("go"), "").unwrap();
    until("the second line", || read().as_deref() == Some("second")).await;
    machine.stop.cancel();
    assert_eq!(machine.next().await, Observation::Stopped);
}
