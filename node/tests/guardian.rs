//! The processes that the guardian starts, seen through the executor.

use std::{fs, os::unix::fs::PermissionsExt, sync::Arc, time::Duration};

use capstan_guardian::{
    captured::STREAM_BYTES_MAX,
    output::Stream,
    protocol::{frame::FRAME_BYTES_MAX, instance::Resources},
};
use capstan_model::{
    ids::Epoch,
    requests::{command::TryEnd, json::JsonText},
};
use capstan_node::work::executor::{
    Executor, Limits, Outcome, OutputPlace, ProcessKey, ProcessStatus, StartOutcome, StartRefused, StartSpec,
    TryKey,
};
use nix::sys::signal::Signal;
use tokio::time::timeout;

use crate::guardian_world::{PATIENCE, World, is_alive, key, parent_of, peak_memory, script, send, until};

const GRACE: Duration = Duration::from_secs(10);

fn stdout(outcome: &Arc<Outcome>) -> String {
    outcome.to_report(STREAM_BYTES_MAX).stdout.text()
}

#[tokio::test]
async fn the_exit_status_is_reported() {
    let mut world = World::new().await;
    let cases = [
        ("true", TryEnd::Complete, 0, ""),
        ("exit 7", TryEnd::Failed, 7, "exit status 7"),
        ("exit 127", TryEnd::Failed, 127, "exit status 127"),
        ("kill -KILL $$", TryEnd::Failed, 137, "signal: killed"),
        ("kill -TERM $$", TryEnd::Failed, 143, "signal: terminated"),
        // nix has no name for this real-time signal.
        ("kill -40 $$", TryEnd::Failed, 168, "signal: signal 40"),
    ];
    for (number, (text, verdict, exit, error)) in (1..).zip(cases) {
        let outcome = world.run(script(number, text)).await;
        assert_eq!((outcome.end, outcome.exit, &*outcome.error), (verdict, exit, error), "{text}");
        assert!(outcome.started_at.0 > 0 && outcome.started_at <= outcome.finished_at);
    }
}

#[tokio::test]
async fn a_program_that_cannot_be_executed_fails_with_the_reason() {
    let mut world = World::new().await;
    let plain = world.file("plain");
    fs::write(&plain, "#!/bin/sh\n").unwrap();
    fs::set_permissions(&plain, fs::Permissions::from_mode(0o644)).unwrap();
    let plain = plain.display().to_string();
    let cases = [
        ("/no/such".to_owned(), "fork/exec /no/such: no such file or directory".to_owned()),
        (
            "no-such-program".to_owned(),
            "exec: \"no-such-program\": executable file not found in $PATH".to_owned(),
        ),
        (
            plain.clone(),
            format!("fork/exec {plain}: permission denied: {plain} is not executable; run chmod +x on it"),
        ),
        ("/tmp".to_owned(), "fork/exec /tmp: permission denied".to_owned()),
    ];
    for (number, (program, error)) in (1..).zip(cases) {
        let outcome = world.run(StartSpec::new(key(number), &*program)).await;
        assert_eq!((outcome.end, outcome.exit, &*outcome.error), (TryEnd::Failed, 1, &*error));
    }
    let elsewhere = StartSpec { directory: Some("/no/such".into()), ..StartSpec::new(key(9), "true") };
    assert_eq!(&*world.run(elsewhere).await.error, "chdir /no/such: no such file or directory");
}

#[tokio::test]
async fn a_job_fails_beyond_its_memory_and_never_runs_without_its_limit() {
    let mut world = World::new().await;
    let resources = Some(Resources { memory_bytes: 32 << 20, cpu_weight: 0, cpu_millis: 900 });
    let is_enforced = world.executor.instances().unlimited().await.unwrap().is_empty();
    for (number, (size, error)) in (1..).zip([("100M", "ran out of memory; raise its memory_mb"), ("1M", "")])
    {
        let spec = script(number, &format!("dd if=/dev/zero of=/dev/null bs={size} count=1 || true"));
        let outcome = world.run(StartSpec { limits: Limits { open_files: None, resources }, ..spec }).await;
        assert!(
            if is_enforced { *outcome.error == *error } else { outcome.error.starts_with("limiting ") },
            "{outcome:?}"
        );
    }
}

#[tokio::test]
async fn both_streams_are_captured() {
    let mut world = World::new().await;
    let outcome = world.run(script(1, r"echo out; echo err >&2; printf 'bad \377 byte'")).await;
    assert_eq!(stdout(&outcome), "out\nbad \u{fffd} byte");
    assert_eq!(outcome.to_report(STREAM_BYTES_MAX).stderr.text(), "err\n");
}

/// Waits until the first try has written this to its two streams after a place.
async fn written(world: &World, after: OutputPlace, expected: [&str; 2]) {
    let read = async {
        loop {
            let pieces = world.executor.output(key(1).into(), after).await;
            let texts = [Stream::Stdout, Stream::Stderr].map(|stream| {
                let of_stream = pieces.iter().filter(|piece| piece.stream == stream);
                let bytes: Vec<u8> = of_stream.flat_map(|piece| piece.bytes.clone()).collect();
                String::from_utf8_lossy(&bytes).into_owned()
            });
            if texts == expected {
                return;
            }
        }
    };
    timeout(PATIENCE, read).await.unwrap_or_else(|_| panic!("{after:?}: not {expected:?}"));
}

#[tokio::test]
async fn output_is_read_until_its_end_is_acknowledged() {
    let mut world = World::new().await;
    let place = |stdout, stderr| OutputPlace { stdout, stderr };
    written(&world, place(0, 0), ["", ""]).await;
    let text = "echo one; echo oh >&2; while ! [ -e ../../go ]; do sleep 0.01; done; printf two";
    world.start(script(1, text)).await;
    written(&world, place(0, 0), ["one\n", "oh\n"]).await;
    written(&world, place(2, 3), ["e\n", ""]).await;
    fs::write(world.file("go"), "").unwrap();
    assert_eq!(world.next_end().await.end, TryEnd::Complete);
    written(&world, place(0, 0), ["one\ntwo", "oh\n"]).await;
    written(&world, place(4, 3), ["two", ""]).await;
    world.executor.forget(key(1).into());
    written(&world, place(0, 0), ["", ""]).await;
}

#[tokio::test]
async fn a_flood_of_output_costs_no_memory() {
    let mut world = World::new().await;
    let outcome = world.run(script(1, "head -c 104857600 /dev/zero | tr '\\0' 'x'; echo end")).await;
    assert_eq!(outcome.end, TryEnd::Complete);
    let text = stdout(&outcome);
    let (mark, kept) = text.split_once('\n').unwrap();
    assert_eq!(mark, format!("[{} bytes were cut here]", 104_857_600 + 4 - STREAM_BYTES_MAX));
    assert_eq!(kept.len(), STREAM_BYTES_MAX);
    assert!(kept.starts_with('x') && kept.ends_with("xend\n"));
    let peak = peak_memory(world.guardian);
    assert!(peak < 64 * 1024 * 1024, "the guardian took {peak} bytes");
}

#[tokio::test]
async fn input_is_given_or_empty() {
    let mut world = World::new().await;
    let mut echo = StartSpec::new(key(1), "cat");
    assert_eq!(stdout(&world.run(echo.clone()).await), "");
    echo.key = key(2).into();
    echo.stdin = "line\n".repeat(100_000).into_bytes();
    let outcome = world.run(echo).await;
    assert!(stdout(&outcome).ends_with("line\nline\n"));
    assert_eq!(outcome.end, TryEnd::Complete);
    // More than a pipe holds, for a program that never reads.
    let deaf = StartSpec { stdin: vec![0; 1024 * 1024], ..script(3, "echo done") };
    assert_eq!(stdout(&world.run(deaf).await), "done\n");
}

#[tokio::test]
async fn the_environment_is_small_and_identifies_the_try() {
    let mut world = World::new().await;
    let env =
        vec![("GREETING".to_owned(), "hi there".to_owned()), ("CAPSTAN_TRY".to_owned(), "99".to_owned())];
    let outcome = world.run(StartSpec { env, ..StartSpec::new(key(4), "env") }).await;
    let text = stdout(&outcome);
    let mut names: Vec<_> = text.lines().filter_map(|line| line.split_once('=')).collect();
    names.sort_unstable();
    let data = world.directory.path().canonicalize().unwrap();
    let directory = data.join("jobs").join(format!("{}-jobA-4-3", key(4).request));
    let result = directory.join("result");
    let status = directory.join("status");
    let value = |name| names.iter().find(|(found, _)| *found == name).map(|(_, value)| *value);
    let expected = [
        ("CAPSTAN_REQUEST_ID", &*key(4).request.to_string()),
        ("CAPSTAN_JOB_ID", "jobA"),
        ("CAPSTAN_TRY", "4"),
        ("CAPSTAN_EPOCH", "3"),
        ("CAPSTAN_NODE_ID", "7"),
        ("CAPSTAN_INCARNATION", "7.1.000000000000feed"),
        ("CAPSTAN_RESULT", result.to_str().unwrap()),
        ("CAPSTAN_STATUS", status.to_str().unwrap()),
        ("GREETING", "hi there"),
    ];
    for (name, expected) in expected {
        assert_eq!(value(name), Some(expected), "{name}");
    }
    let usual = ["CAPSTAN_KEY", "CAPSTAN_NODE_DIR", "HOME", "LANG", "PATH", "PWD", "TZ"];
    let unexpected = names
        .iter()
        .find(|(name, _)| !usual.contains(name) && expected.iter().all(|(expected, _)| expected != name));
    assert_eq!(unexpected, None);
}

#[tokio::test]
async fn a_job_has_the_home_of_its_node_but_never_the_data_directory() {
    for (home, is_handed_on) in [("/usr", true), ("../", true), (".", false), ("no-such-folder", false)] {
        let mut world = World::with_home(home).await;
        let outcome = world.run(script(1, "echo $HOME; pwd")).await;
        let text = stdout(&outcome);
        let [found, own] = text.lines().collect::<Vec<_>>()[..] else { panic!("{outcome:?}") };
        let expected = world.file(home).display().to_string();
        assert_eq!(found, if is_handed_on { &*expected } else { own }, "{home}");
    }
}

#[tokio::test]
async fn nothing_of_the_guardian_is_inherited() {
    let mut world = World::new().await;
    let outcome =
        world.run(script(1, "grep SigBlk /proc/self/status; ls /proc/self/fd; ulimit -n; pwd")).await;
    let text = stdout(&outcome);
    let mut lines = text.lines();
    assert_eq!(lines.next(), Some("SigBlk:\t0000000000000000"));
    // The fourth is the directory that `ls` reads.
    assert_eq!(lines.by_ref().take(4).collect::<Vec<_>>(), ["0", "1", "2", "3"]);
    let (soft, _) = nix::sys::resource::getrlimit(nix::sys::resource::Resource::RLIMIT_NOFILE).unwrap();
    assert_eq!(lines.next(), Some(&*soft.to_string()));
    assert!(lines.next().is_some_and(|directory| directory.ends_with("-jobA-1-3")), "{outcome:?}");

    let limited = StartSpec {
        limits: Limits { open_files: Some(77), resources: None },
        ..script(2, "ulimit -n; ulimit -Hn")
    };
    assert_eq!(stdout(&world.run(limited).await), "77\n77\n");
}

#[tokio::test]
async fn a_job_stops_on_sigterm() {
    let mut world = World::new().await;
    world.start(script(1, &format!("echo $$ > {}; exec sleep 100", world.file("pid").display()))).await;
    let pid = world.pid_in("pid").await;
    world.executor.stop(key(1).into(), GRACE);
    let outcome = world.next_end().await;
    assert_eq!((outcome.end, outcome.exit), (TryEnd::Stopped, 143));
    assert!(!is_alive(pid));
}

#[tokio::test]
async fn a_stopped_job_is_complete_only_if_its_result_says_so() {
    let complete = r#"printf "{\"state\":\"COMPLETE\"}" > $CAPSTAN_RESULT;"#;
    for (says, end) in [("", TryEnd::Stopped), (complete, TryEnd::Complete)] {
        let mut world = World::new().await;
        let text = format!(
            "trap '{says} echo saved; exit 0' TERM; echo $$ > ../../pid; while :; do sleep 0.01; done"
        );
        world.start(script(1, &text)).await;
        world.pid_in("pid").await;
        world.executor.stop(key(1).into(), GRACE);
        let outcome = world.next_end().await;
        assert_eq!((outcome.end, outcome.exit, &*stdout(&outcome)), (end, 0, "saved\n"));
    }
}

#[tokio::test]
async fn a_job_that_ignores_sigterm_is_killed_after_its_grace_and_fails() {
    let mut world = World::new().await;
    let text = "trap '' TERM; setsid sh -c 'echo $$ > ../../child; exec sleep 100' & \
                echo $$ > ../../pid; while :; do sleep 100; done";
    world.start(script(1, text)).await;
    let pid = world.pid_in("pid").await;
    let child = world.pid_in("child").await;
    world.executor.stop(key(1).into(), GRACE);
    // A second, shorter grace counts; a longer one would not.
    world.executor.stop(key(1).into(), Duration::from_millis(50));
    world.executor.stop(key(1).into(), GRACE);
    let outcome = world.next_end().await;
    assert_eq!((outcome.end, outcome.exit), (TryEnd::KilledStopping, 137));
    assert_eq!(&*outcome.error, "did not stop in time and was killed");
    assert!(outcome.finished_at.since(outcome.started_at) < GRACE / 2);
    assert!(!is_alive(pid) && !is_alive(child));
}

#[tokio::test]
async fn processes_that_a_job_leaves_behind_end_with_it() {
    let mut world = World::new().await;
    // One process holds the output of its job open, and the other one is a daemon.
    let text = "sleep 100 & echo $! > ../../kept; \
                (setsid sh -c 'sh -c \"echo \\$\\$ > ../../daemon; exec sleep 100\" &' &); \
                while ! [ -s ../../daemon ]; do sleep 0.01; done; echo done";
    let outcome = world.run(script(1, text)).await;
    assert_eq!((outcome.end, &*stdout(&outcome)), (TryEnd::Complete, "done\n"));
    assert!(!is_alive(world.pid_in("kept").await));
    assert!(!is_alive(world.pid_in("daemon").await));
}

/// Two daemons. Each has left its parents, its session and its streams, and does not show its job: the first
/// one has overwritten its arguments and its environment, and the second one began with an empty environment.
const DAEMONS: &str = r#"
perl -MPOSIX -e 'exit if fork; POSIX::setsid(); exit if fork; $0 = "busy " x 999;
    open STDIN, "/dev/null"; open STDOUT, ">/dev/null"; open STDERR, ">/dev/null";
    open F, ">../../renamed"; print F "$$\n"; close F; sleep 1000'
(setsid env -i sh -c 'sh -c "echo \$\$ >../../bare; exec sleep 1000" &' </dev/null >/dev/null 2>&1 &)
until [ -s ../../renamed ] && [ -s ../../bare ]; do sleep 0.01; done
"#;

#[tokio::test]
async fn daemons_end_with_the_job_that_started_them_and_with_no_other() {
    let mut world = World::new().await;
    world.start(script(1, &format!("{DAEMONS} while ! [ -e ../../go ]; do sleep 0.01; done"))).await;
    let daemons = [world.pid_in("renamed").await, world.pid_in("bare").await];
    assert_eq!(world.run(script(2, "setsid sleep 1000 & exit 0")).await.end, TryEnd::Complete);
    assert!(daemons.iter().all(|pid| is_alive(*pid)), "they belong to a job that runs");
    fs::write(world.file("go"), "").unwrap();
    assert_eq!(world.next_end().await.end, TryEnd::Complete);
    assert!(!daemons.iter().any(|pid| is_alive(*pid)), "reported before they were dead");
}

#[tokio::test]
async fn a_keeper_ignores_signals_and_does_not_look_like_its_job() {
    let mut world = World::new().await;
    // A job may signal its parent, and an operator may signal all processes of this name. The program must
    // run on.
    let text = "for signal in TERM INT QUIT HUP USR1 USR2 ALRM TSTP; do kill -$signal $PPID; done; \
                grep -qa CAPSTAN_KEEPER= /proc/$PPID/environ || exit 1; \
                ! grep -qa SECRET= /proc/$PPID/environ || exit 2; \
                tr '\\0' ' ' </proc/$PPID/cmdline";
    let env = vec![("SECRET".to_owned(), "x".to_owned())];
    let outcome = world.run(StartSpec { env, ..script(1, text) }).await;
    assert_eq!(outcome.end, TryEnd::Complete, "{outcome:?}");
    assert_eq!(stdout(&outcome), "capstan __keep ");
}

#[tokio::test]
async fn a_job_whose_keeper_is_killed_fails_and_leaves_nothing() {
    let mut world = World::new().await;
    world.start(script(1, &format!("{DAEMONS} echo $$ > ../../pid; sleep 1000"))).await;
    let pids = [world.pid_in("pid").await, world.pid_in("renamed").await, world.pid_in("bare").await];
    send(parent_of(pids[0]), Signal::SIGKILL);
    let outcome = world.next_end().await;
    assert_eq!((outcome.end, &*outcome.error), (TryEnd::Failed, "signal: killed"));
    assert!(!pids.iter().any(|pid| is_alive(*pid)));
}

#[tokio::test]
async fn a_key_is_started_once() {
    let mut world = World::new().await;
    let text = "touch file; echo run >> ../../runs; while ! [ -e ../../go ]; do sleep 0.01; done";
    world.start(script(1, text)).await;
    let again = world.executor.start(script(1, text)).await.unwrap();
    assert!(matches!(again, StartOutcome::Before(ProcessStatus::Running)), "{again:?}");
    let listed = world.executor.register().await.unwrap();
    assert!(
        matches!(&*listed, [one] if one.key == key(1).into() && matches!(one.status, ProcessStatus::Running))
    );

    // Running processes are not forgotten.
    world.executor.forget(key(1).into());
    fs::write(world.file("go"), "").unwrap();
    let outcome = world.next_end().await;
    let again = world.executor.start(script(1, text)).await.unwrap();
    let StartOutcome::Before(ProcessStatus::Ended(known)) = again else { panic!("{again:?}") };
    assert!(Arc::ptr_eq(&known, &outcome));
    let listed = world.executor.register().await.unwrap();
    assert!(matches!(&listed[0].status, ProcessStatus::Ended(known) if Arc::ptr_eq(known, &outcome)));

    let directory = world.file("jobs").join(ProcessKey::from(key(1)).to_string());
    assert!(directory.is_dir());
    world.executor.forget(key(1).into());
    assert!(world.executor.register().await.unwrap().is_empty());
    let refused = world.executor.start(script(1, text)).await.unwrap_err();
    assert_eq!(refused, StartRefused::Settled { key: key(1).into() });
    until("the scratch folder to go", || !directory.exists()).await;
    assert_eq!(fs::read_to_string(world.file("runs")).unwrap(), "run\n");

    // Another epoch is another start.
    let mut later = script(1, text);
    later.key = ProcessKey::Try(TryKey { epoch: Epoch(4), ..key(1) });
    assert_eq!(world.run(later).await.end, TryEnd::Complete);
}

#[tokio::test]
async fn a_result_file_says_more_than_the_exit_status() {
    let mut world = World::new().await;
    let text = r#"printf '{"state":"FAIL","exit":5,"error":"no quota"}' > $CAPSTAN_RESULT"#;
    let outcome = world.run(script(1, text)).await;
    assert_eq!((outcome.end, outcome.exit, &*outcome.error), (TryEnd::Failed, 5, "no quota"));
    let text = r#"printf '{"state":"COMPLETE","jobData":{"vm":"db7"}}' > $CAPSTAN_RESULT; exit 3"#;
    let outcome = world.run(script(2, text)).await;
    assert_eq!((outcome.end, outcome.exit), (TryEnd::Complete, 3));
    assert_eq!(outcome.job_data["vm"], JsonText::string("db7"));
    let outcome = world.run(script(3, "echo '{' > $CAPSTAN_RESULT")).await;
    assert_eq!(outcome.end, TryEnd::Failed);
    assert!(outcome.error.contains("result file"), "{}", outcome.error);
}

#[tokio::test]
async fn the_real_time_status_is_the_last_line() {
    let mut world = World::new().await;
    let text = "echo one >> $CAPSTAN_STATUS; echo two >> $CAPSTAN_STATUS; \
                echo $$ > ../../pid; while ! [ -e ../../go ]; do sleep 0.01; done";
    assert_eq!(world.executor.status(key(1).into()).await, None);
    world.start(script(1, text)).await;
    world.pid_in("pid").await;
    assert_eq!(world.executor.status(key(1).into()).await.as_deref(), Some("two"));
    fs::write(world.file("go"), "").unwrap();
    world.next_end().await;
}

#[tokio::test]
async fn a_call_has_an_answer_a_deadline_and_no_place_in_the_register() {
    let world = World::new().await;
    let text = r#"printf '{"args":{"host":"db7"},"bytes":"aGk="}' > $CAPSTAN_RESULT"#;
    let outcome = world.executor.call(script(1, text), GRACE).await.unwrap();
    assert_eq!((outcome.end, &*outcome.created.bytes), (TryEnd::Complete, &b"hi"[..]));
    assert_eq!(outcome.created.args["host"], JsonText::string("db7"));
    let outcome = world.executor.call(script(1, "sleep 100"), Duration::from_millis(50)).await.unwrap();
    assert_eq!((outcome.end, &*outcome.error), (TryEnd::Failed, "ran out of time and was killed"));
    assert!(world.executor.register().await.unwrap().is_empty());
    until("the scratch folders to go", || fs::read_dir(world.file("jobs")).unwrap().next().is_none()).await;
}

#[tokio::test]
async fn a_start_that_is_too_early_or_too_large_is_refused() {
    let world = World::unbegun();
    assert_eq!(world.executor.start(script(1, "true")).await.unwrap_err(), StartRefused::NotBegun);
    let huge = StartSpec { stdin: vec![0; FRAME_BYTES_MAX], ..script(2, "true") };
    let refused = world.executor.start(huge).await.unwrap_err();
    assert!(matches!(refused, StartRefused::TooLarge { .. }), "{refused}");
}

#[tokio::test]
async fn many_jobs_run_at_once() {
    let mut world = World::new().await;
    for number in 1..=200 {
        world.start(script(number, "cat /proc/self/stat > /dev/null; echo $CAPSTAN_TRY")).await;
    }
    let mut seen = Vec::new();
    for _ in 1..=200 {
        seen.push(stdout(&world.next_end().await).trim().parse::<u32>().unwrap());
    }
    seen.sort_unstable();
    assert_eq!(seen, (1..=200).collect::<Vec<_>>());
}
