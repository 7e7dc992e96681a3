//! A guardian that runs as a service. Instances outlive their node, and the guardian outlives its program.

use std::{
    cell::Cell,
    fs::{self, File},
    io::{BufRead, BufReader, Write},
    path::Path,
    process::Stdio,
    thread,
    time::{Duration, Instant},
};

use capstan_guardian::{
    Guardian, LOCK_FILE, SOCKET_FILE, ServiceError,
    client::InstanceRefused,
    output::Stream,
    protocol::{
        End, ProcessStage, StartFailure, StartResponse, StartSpec, StartStep, ToGuardian, frame,
        instance::{
            InstanceId, InstanceProcess, InstanceSignal, InstanceSpec, KeptInstance, Output, OwnLines,
            ProcessPlacement, StepId,
        },
    },
};
use capstan_node::work::instance::network::namespace::Namespace;
use capstan_testing::{Right, require};
use nix::{errno::Errno, sys::signal::Signal};
use tokio::{task::spawn_blocking, time::timeout};

use crate::guardian_world::{
    PATIENCE, is_alive, launch, pid_in, pid_of, script as job, send,
    service::{ID, PROGRAM, Service, command, end_of},
    until,
};

fn step(number: u32) -> Option<StepId> {
    Some(StepId::ROOT.child(number))
}

#[tokio::test]
async fn a_restarted_node_finds_its_instances_with_all_their_output() {
    let service = Service::patient();
    let node = service.node(1, true).await;
    assert_eq!(node.instances.kept().await.unwrap(), []);
    node.instances.open(ID, b"note".to_vec());
    let text = "i=0; until [ -e ../../go ]; do i=$((i+1)); echo $i; sleep 0.001; done; echo end";
    let counts = |number| InstanceSpec {
        output: Output::Files(service.output()),
        ..service.script(number, step(1), text)
    };
    node.start(counts(1)).await;
    until("output", || service.lines().len() > 50).await;
    node.leave().await;
    let lines = service.lines().len();
    until("output without a node", || service.lines().len() > lines + 50).await;

    let node = service.node(2, true).await;
    let kept = KeptInstance { id: ID, note: b"note".to_vec(), last_number: 1 };
    assert_eq!(node.instances.kept().await.unwrap(), [kept]);
    let continued = node.start(counts(2)).await;
    fs::write(service.file("go"), "").unwrap();
    assert_eq!(end_of(continued).await.end, End::Exited(0));
    until("the last line", || service.lines().last().is_some_and(|line| line == "end")).await;
    let mut lines = service.lines();
    lines.pop();
    assert!(
        lines.iter().enumerate().all(|(position, line)| *line == (position + 1).to_string()),
        "{lines:?}"
    );
}

#[tokio::test]
async fn a_step_runs_once_and_all_nodes_get_its_result() {
    let service = Service::patient();
    let speaks = |text: &str, once| OwnLines {
        event: None,
        to: service.output(),
        stream: Stream::Stdout,
        text: text.to_owned(),
        once,
    };
    let mut time = Duration::ZERO;
    for (boot, number) in [(1, 1), (2, 3), (3, 5)] {
        let node = service.node(boot, true).await;
        let text = "echo run >> ../../runs; echo held; exit 3";
        let end = node.run(service.script(number, step(1), text)).await;
        assert_eq!((end.end, &*end.held.bytes), (End::Exited(3), &b"held\n"[..]), "node {boot}");
        let missing = InstanceSpec {
            program: service.file("missing").display().to_string(),
            ..service.script(number + 1, step(2), "")
        };
        let failure = StartFailure { step: StartStep::Exec, errno: Errno::ENOENT as i32 };
        assert_eq!(node.run(missing).await.end, End::NotStarted(failure), "node {boot}");
        // Nothing changes if the program appears later.
        fs::copy("/bin/true", service.file("missing")).unwrap();

        node.instances.say(speaks("once\n", Some((ID, StepId::ROOT))));
        let since = node.instances.since(ID, StepId::ROOT).await.unwrap();
        assert!(boot == 1 && since == time || since > time, "node {boot}: {since:?}");
        time = since;
        node.instances.say(speaks(&format!("node {boot}\n"), None));
        node.leave().await;
    }
    assert_eq!(fs::read_to_string(service.file("runs")).unwrap(), "run\n");
    until("all lines", || service.lines().len() >= 4).await;
    assert_eq!(service.lines(), ["once", "node 1", "node 2", "node 3"]);
}

#[tokio::test]
async fn a_node_controls_a_process_of_an_earlier_one() {
    let service = Service::patient();
    let text = "echo $$ > ../../pid; exec sleep 1000";
    let node = service.node(1, true).await;
    node.start(service.script(1, step(1), text)).await;
    let pid = pid_in(&service.file("pid")).await;
    node.leave().await;

    let node = service.node(2, true).await;
    let used = node.instances.start(service.script(1, step(1), text)).await.unwrap_err();
    assert_eq!(used, InstanceRefused::Over { process: InstanceProcess { instance: ID, number: 1 } });
    let continued = node.start(service.script(2, step(1), text)).await;
    assert!(is_alive(pid));
    node.instances.signal(InstanceProcess { instance: ID, number: 2 }, InstanceSignal::Terminate);
    assert_eq!(end_of(continued).await.end, End::Signalled(15));
    node.instances.end(ID).await.unwrap();
    assert_eq!(node.instances.kept().await.unwrap(), []);
}

#[tokio::test]
async fn a_process_gets_no_second_sigterm_from_a_restarted_node() {
    let service = Service::patient();
    let cleans_up = "trap - TERM; touch ../../stopping";
    let text = format!("trap '{cleans_up}' TERM; echo $$ > ../../pid; while :; do sleep 0.01; done");
    let node = service.node(1, true).await;
    node.start(service.script(1, step(1), &text)).await;
    pid_in(&service.file("pid")).await;
    node.instances.signal(InstanceProcess { instance: ID, number: 1 }, InstanceSignal::Terminate);
    until("the cleanup", || service.file("stopping").exists()).await;
    node.leave().await;

    let node = service.node(2, true).await;
    let continued = node.start(service.script(2, step(1), &text)).await;
    for signal in [InstanceSignal::Terminate, InstanceSignal::Kill] {
        node.instances.signal(InstanceProcess { instance: ID, number: 2 }, signal);
    }
    assert_eq!(end_of(continued).await.end, End::Signalled(9));
}

#[tokio::test]
async fn a_node_can_stop_an_instance_that_it_never_started() {
    let service = Service::patient();
    let waits = |number: u32, on_sigterm: &str| {
        let text =
            format!("trap '{on_sigterm}' TERM; echo $$ > ../../pid-{number}; while :; do sleep 0.01; done");
        service.script(number, step(number), &text)
    };
    let node = service.node(1, true).await;
    node.start(waits(1, "touch ../../ended; exit")).await;
    // A relay serves the instance up to its end.
    node.start(InstanceSpec { place: ProcessPlacement::Beside, ..waits(2, "touch ../../relay-ended") }).await;
    let pids = [pid_in(&service.file("pid-1")).await, pid_in(&service.file("pid-2")).await];
    node.leave().await;
    let node = service.node(2, true).await;
    timeout(PATIENCE, node.instances.stop(ID, 2 * PATIENCE)).await.expect("the instance runs on").unwrap();
    assert!(pids.iter().all(|pid| !is_alive(*pid)));
    assert_eq!(["ended", "relay-ended"].map(|name| service.file(name).exists()), [true, false]);
    assert_eq!(node.instances.kept().await.unwrap(), []);

    let grace = Duration::from_millis(100);
    let other = InstanceId(8);
    let mut deaf = waits(3, "");
    deaf.process.instance = other;
    node.start(deaf).await;
    pid_in(&service.file("pid-3")).await;
    let began = Instant::now();
    timeout(PATIENCE, node.instances.stop(other, grace)).await.expect("the instance runs on").unwrap();
    assert!(began.elapsed() >= grace, "{:?}", began.elapsed());
}

#[tokio::test]
async fn jobs_and_health_checks_end_with_their_node_and_instances_stay() {
    let service = Service::patient();
    let node = service.node(1, true).await;
    let sleeps = |name| format!("(setsid sleep 1000 &); echo $$ > ../../{name}; sleep 1000");
    let started = node.client.start(job(1, &sleeps("job"))).unwrap().await.unwrap();
    assert_eq!(started, StartResponse::Started);
    node.start(service.script(1, step(1), &sleeps("instance"))).await;
    node.start(service.script(2, None, &sleeps("check"))).await;
    let mut pids = Vec::new();
    for name in ["job", "check", "instance"] {
        pids.push(pid_in(&service.file(name)).await);
    }
    node.leave().await;
    assert_eq!(pids.iter().map(|pid| is_alive(*pid)).collect::<Vec<_>>(), [false, false, true]);

    // The next incarnation has a register of its own.
    let node = service.node(2, true).await;
    let started = node.client.start(job(1, "true")).unwrap().await.unwrap();
    assert_eq!(started, StartResponse::Started);
    assert!(is_alive(pids[2]));
}

#[tokio::test]
async fn a_node_that_dies_in_the_middle_of_a_message_harms_nothing() {
    let service = Service::patient();
    let node = service.node(1, true).await;
    node.start(service.script(1, step(1), "echo $$ > ../../pid; sleep 1000")).await;
    let pid = pid_in(&service.file("pid")).await;
    node.leave().await;
    let program = service.program.clone();
    let data = service.data();
    let reached = spawn_blocking(move || Guardian::reach_as(&program, &data)).await.unwrap();
    let mut socket = reached.unwrap().unwrap().socket;
    let mut messages = Vec::new();
    frame::encode(&ToGuardian::List { id: 1 }, &mut messages).unwrap();
    frame::encode(&ToGuardian::EndInstance { id: 2, instance: ID }, &mut messages).unwrap();
    messages.pop();
    socket.write_all(&messages).unwrap();
    drop(socket);
    assert_eq!(service.node(2, true).await.instances.kept().await.unwrap().len(), 1);
    assert!(is_alive(pid));
}

#[tokio::test]
async fn an_incarnation_can_begin_without_the_instances_of_earlier_ones() {
    let service = Service::patient();
    let node = service.node(1, true).await;
    node.start(service.script(1, step(1), "echo $$ > ../../pid; sleep 1000")).await;
    let pid = pid_in(&service.file("pid")).await;
    node.leave().await;
    assert!(is_alive(pid));
    let node = service.node(2, false).await;
    assert!(!is_alive(pid));
    assert_eq!(node.instances.kept().await.unwrap(), []);
}

#[tokio::test]
async fn a_node_that_stops_for_good_ends_everything() {
    let service = Service::patient();
    let node = service.node(1, true).await;
    node.start(service.script(1, step(1), "echo $$ > ../../pid; sleep 1000")).await;
    let pid = pid_in(&service.file("pid")).await;
    node.client.end_all().await.unwrap();
    assert!(!is_alive(pid));
    assert!(node.instances.start(service.script(2, step(2), "true")).await.is_err());
    node.leave().await;
    assert_eq!(service.node(2, true).await.instances.kept().await.unwrap(), []);
}

#[tokio::test]
async fn instances_end_if_no_node_returns_in_time() {
    let wait = Duration::from_millis(500);
    let service = Service::start(wait);
    let node = service.node(1, true).await;
    node.start(service.script(1, step(1), "echo $$ > ../../pid; sleep 1000")).await;
    let pid = pid_in(&service.file("pid")).await;
    let began = Instant::now();
    until("the limit to pass", || began.elapsed() > wait).await;
    assert!(is_alive(pid), "the limit counts while a node is connected");
    let left = Instant::now();
    node.leave().await;
    until("the instance to end", || !is_alive(pid)).await;
    assert!(left.elapsed() >= wait, "{:?}", left.elapsed());
    assert_eq!(service.node(2, true).await.instances.kept().await.unwrap(), []);
}

#[tokio::test]
async fn a_try_outlives_its_node_for_its_grace_period_and_starts_once() {
    let service = Service::start(Duration::ZERO);
    let spec =
        |number, grace| StartSpec { grace, ..job(number, "echo $$ > ../../pid-$CAPSTAN_TRY; sleep 1000") };
    let specs = [spec(1, Duration::from_millis(1)), spec(2, PATIENCE * 9), spec(3, PATIENCE * 9)];
    let node = service.node(1, true).await;
    let mut pids = Vec::new();
    for (number, spec) in (1..).zip(&specs) {
        node.client.start(spec.clone()).unwrap().await.unwrap();
        pids.push(pid_in(&service.file(&format!("pid-{number}"))).await);
    }
    node.leave().await;
    until("the end of the short grace period", || !is_alive(pids[0])).await;

    service.replace_program(Path::new(PROGRAM));
    let node = service.node(2, false).await;
    for (spec, stage) in specs.iter().zip([ProcessStage::Ended, ProcessStage::Running, ProcessStage::Running])
    {
        assert_eq!(node.client.start(spec.clone()).unwrap().await.unwrap(), StartResponse::Registered(stage));
    }
    node.client.adopt(vec![specs[2].key]);
    until("the end of the try that is not adopted", || !is_alive(pids[1])).await;
    assert!(is_alive(pids[2]));
    node.client.end_all().await.unwrap();
    assert!(!is_alive(pids[2]));
}

#[tokio::test]
async fn the_next_node_waits_until_the_first_one_is_gone() {
    let service = Service::patient();
    let first = service.node(1, true).await;
    let is_gone = Cell::new(false);
    let next = async {
        service.node(2, true).await;
        assert!(is_gone.get(), "the guardian served two nodes at once");
    };
    let leaves = async {
        for _ in 0..100 {
            first.instances.kept().await.unwrap();
        }
        is_gone.set(true);
        first.leave().await;
    };
    tokio::join!(next, leaves);
}

#[tokio::test]
async fn a_guardian_continues_with_the_program_of_its_node() {
    let service = Service::patient();
    let program_of_guardian = || fs::read_link(format!("/proc/{}/exe", service.pid())).unwrap();
    let node = service.node(1, true).await;
    node.instances.open(ID, b"note".to_vec());
    let text = "printf 'half a '; echo $$ > ../../pid; until [ -e ../../go ]; do sleep 0.01; done; echo line";
    let writes = |number| InstanceSpec {
        output: Output::Files(service.output()),
        ..service.script(number, step(1), text)
    };
    node.start(writes(1)).await;
    let held = |number| service.script(number, step(2), "echo run >> ../../runs; echo held");
    node.run(held(2)).await;
    // This process ends while no node is connected, just before or after the change of the program.
    let brief = |number| service.script(number, step(3), "until [ -e ../../brief ]; do :; done; exit 5");
    node.start(brief(3)).await;
    let pid = pid_in(&service.file("pid")).await;
    node.leave().await;
    assert_eq!(program_of_guardian(), fs::canonicalize(PROGRAM).unwrap());

    service.replace_program(Path::new(PROGRAM));
    fs::write(service.file("brief"), "").unwrap();
    let node = service.node(2, true).await;
    assert_eq!(program_of_guardian(), fs::canonicalize(&service.program).unwrap());
    assert!(is_alive(pid), "an instance ended with the old program");
    let kept = KeptInstance { id: ID, note: b"note".to_vec(), last_number: 3 };
    assert_eq!(node.instances.kept().await.unwrap(), [kept]);
    assert_eq!(node.run(brief(4)).await.end, End::Exited(5));
    assert_eq!(node.run(held(5)).await.held.bytes, b"held\n");
    assert_eq!(fs::read_to_string(service.file("runs")).unwrap(), "run\n");
    let continued = node.start(writes(6)).await;
    fs::write(service.file("go"), "").unwrap();
    assert_eq!(end_of(continued).await.end, End::Exited(0));
    until("the line", || !service.lines().is_empty()).await;
    assert_eq!(service.lines(), ["half a line"]);

    // The new program can start processes, with the limits from before.
    let limits = node.run(service.script(7, step(4), "ulimit -Sn")).await;
    let (soft, _) = nix::sys::resource::getrlimit(nix::sys::resource::Resource::RLIMIT_NOFILE).unwrap();
    assert_eq!(String::from_utf8(limits.held.bytes).unwrap().trim(), soft.to_string());
    // These processes inherit only the standard descriptors. `ls` opens one more for the directory.
    let open = node.run(service.script(8, step(5), "ls /proc/self/fd")).await;
    assert_eq!(open.held.bytes, b"0\n1\n2\n3\n");
}

#[tokio::test]
async fn instances_end_if_the_new_program_cannot_continue_them() {
    let mut service = Service::patient();
    let node = service.node(1, true).await;
    node.start(service.script(1, step(1), "echo $$ > ../../pid; sleep 1000")).await;
    let pid = pid_in(&service.file("pid")).await;
    node.leave().await;
    service.replace_program(Path::new("/bin/false"));
    let program = service.program.clone();
    let data = service.data();
    // This call waits for a response of the guardian, which never comes.
    thread::spawn(move || drop(Guardian::reach_as(&program, &data)));
    until("the guardian to end", || service.guardian.try_wait().unwrap().is_some()).await;
    let status = service.guardian.wait().unwrap();
    assert!(!is_alive(pid), "the new program began before the instances had ended");
    assert_eq!(status.code(), Some(1), "the guardian did not become /bin/false");
}

#[tokio::test]
async fn a_node_of_a_foreign_program_is_refused() {
    let service = Service::patient();
    let data = service.data();
    let reached = spawn_blocking(move || Guardian::reach_as(Path::new("/bin/sh"), &data)).await.unwrap();
    let Err(ServiceError::Refused { reason, .. }) = reached else { panic!("{reached:?}") };
    assert!(reason.contains(&*service.program.display().to_string()), "{reason}");
    assert!(reason.contains(&*std::env::current_exe().unwrap().display().to_string()), "{reason}");
    assert!(reason.ends_with("run systemctl restart capstan-guardian"), "{reason}");
    service.node(1, true).await;
}

#[tokio::test]
async fn an_instance_cannot_be_the_node_of_its_guardian() {
    let service = Service::patient();
    let node = service.node(1, true).await;
    let text = r#"socket(S, PF_UNIX, SOCK_STREAM, 0) or die;
        connect(S, sockaddr_un("../../guardian.sock")) or die "$!";
        syswrite(S, "x" x 40);
        open(F, ">../../connected"); print F "$$\n"; close(F);
        sysread(S, $answer, 999);
        print substr($answer, 3);"#;
    let calls = |number| InstanceSpec {
        program: "perl".to_owned(),
        args: ["-MSocket", "-e", text].map(str::to_owned).to_vec(),
        ..service.script(number, step(1), "")
    };
    node.start(calls(1)).await;
    pid_in(&service.file("connected")).await;
    node.leave().await;
    let node = service.node(2, true).await;
    let response = node.run(calls(2)).await.held.bytes;
    let response = String::from_utf8_lossy(&response);
    assert_eq!(response, "a job or an instance cannot be the node of its own guardian");
}

#[tokio::test]
async fn an_instance_keeps_its_network_when_the_node_is_gone() {
    if !require(Right::Namespaces) {
        return;
    }
    let service = Service::patient();
    let prints = |number, network| InstanceSpec {
        place: ProcessPlacement::Inside { network: Some(network) },
        ..service.script(number, step(number), "readlink /proc/self/ns/net")
    };
    let node = service.node(1, true).await;
    let network = Namespace::make().unwrap();
    let first = node.run(prints(1, network.path())).await.held.bytes;
    node.leave().await;
    drop(network);
    service.replace_program(Path::new(PROGRAM));
    let node = service.node(2, true).await;
    let next = node.run(prints(2, "/missing".into())).await;
    assert_eq!((next.end, &next.held.bytes), (End::Exited(0), &first));
    let outside = fs::read_link("/proc/self/ns/net").unwrap().display().to_string();
    assert_ne!(String::from_utf8(first).unwrap().trim(), outside);
}

#[tokio::test]
async fn a_stopped_service_ends_everything() {
    let mut service = Service::patient();
    let node = service.node(1, true).await;
    node.start(service.script(1, step(1), "echo $$ > ../../pid; sleep 1000")).await;
    let pid = pid_in(&service.file("pid")).await;
    let status = service.stop();
    assert!(status.success(), "{status}");
    assert!(!is_alive(pid));
    assert!(!service.file(SOCKET_FILE).exists());
    assert!(Guardian::reach(&service.data()).unwrap().is_none());
}

#[tokio::test]
async fn a_service_waits_for_the_end_of_an_earlier_guardian() {
    let directory = tempfile::tempdir().unwrap();
    let earlier = File::create(directory.path().join(LOCK_FILE)).unwrap();
    earlier.lock().unwrap();
    let mut command = command(Path::new(PROGRAM), directory.path(), Duration::ZERO);
    let mut guardian = command.stderr(Stdio::piped()).spawn().unwrap();
    let mut log = BufReader::new(guardian.stderr.take().unwrap());
    let mut line = String::new();
    log.read_line(&mut line).unwrap();
    assert!(line.contains("waiting: an earlier guardian still holds guardian.lock"), "{line}");
    drop(earlier);
    until("the service to listen", || directory.path().join(SOCKET_FILE).exists()).await;
    send(pid_of(&guardian), Signal::SIGTERM);
    assert!(guardian.wait().unwrap().success());
}

#[test]
fn a_service_stops_in_order_from_the_moment_that_its_socket_appears() {
    for _ in 0..50 {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join(SOCKET_FILE);
        let mut guardian = command(Path::new(PROGRAM), directory.path(), Duration::ZERO).spawn().unwrap();
        let deadline = Instant::now() + PATIENCE;
        // A pause between the polls would miss the first microseconds.
        while !socket.exists() {
            assert!(Instant::now() < deadline, "the service does not listen");
        }
        send(pid_of(&guardian), Signal::SIGTERM);
        let status = guardian.wait().unwrap();
        assert!(status.success(), "{status}");
        assert!(!socket.exists());
    }
}

#[tokio::test]
async fn a_directory_has_one_guardian() {
    let service = Service::patient();
    let node = service.node(1, true).await;
    node.start(service.script(1, step(1), "echo $$ > ../../pid; sleep 1000")).await;
    let refused = |data: &Path| {
        let output = command(Path::new(PROGRAM), data, Duration::ZERO).output().unwrap();
        (output.status.code(), String::from_utf8(output.stderr).unwrap())
    };
    let (code, text) = refused(&service.data());
    assert!(code == Some(70) && text.contains("another guardian serves this directory"), "{text}");
    assert!(is_alive(pid_in(&service.file("pid")).await));

    let directory = tempfile::tempdir().unwrap();
    let guardian = launch(directory.path());
    let (code, text) = refused(directory.path());
    let expected = format!("node process {} has its own guardian here", std::process::id());
    assert!(code == Some(70) && text.contains(&expected), "{text}");
    drop(guardian.socket);
    assert!(guardian.process.unwrap().wait().unwrap().success());
}
