//! Containers from their start to their end.

mod cell;
mod enter;
mod files;
mod filter;
mod hosts;
mod members;
mod network;
mod privacy;
mod way_out;

use std::{fs, net::TcpListener, os::unix::fs::MetadataExt, process::Command};

use capstan_container::{
    request::{Enter, Launch, Port},
    trial,
};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde_json::{from_value, json};

use self::cell::{Cell, NOBODY, ROOT, shell, stdout, until};

#[test]
fn a_container_gets_its_settings_with_and_without_root() {
    for user in [ROOT, NOBODY] {
        let Some(cell) = Cell::new(user) else { return };
        let script = r#"echo $$ $(cat) $(hostname) $(id) $PWD $HOME $PLAIN $SECRET ${OTHER-none} $(ulimit -Sn) >/dev/stdout
            grep -E '^(SigBlk|CapBnd|NoNewPrivs|Seccomp):' /proc/self/status | xargs
            unshare -U true 2>/dev/null || echo no nested namespace
            touch /home/app/new 2>/dev/null || echo read-only
            df -k /dev/shm /scratch | awk 'NR > 1 { print $2 }' | xargs
            cp /bin/busybox /scratch/true && /scratch/true && exit 7"#;
        let container = json!({
            "args": shell(script), "user": "app", "dir": "/new/dir", "read_only": true, "shm_mb": 3,
            "tmpfs": ["/scratch:size=8m,mode=1777,exec"], "cap_drop": ["ALL"], "cap_add": ["KILL"],
            "no_new_privileges": true, "ulimits": {"nofile": {"soft": 99, "hard": -1}},
        });
        let launch = Launch {
            container: from_value(container).unwrap(),
            env: vec![("PLAIN".into(), "plain".into())],
            inherit: vec!["SECRET".into()],
            ..cell.launch("box", script)
        };
        fs::write(cell.at("input"), "input\n").unwrap();
        let mut command = cell.command(launch.invocation());
        command.env("CAPSTAN_CONTAINER_ENV_SECRET", "s").env("OTHER", "o");
        command.stdin(fs::File::open(cell.at("input")).unwrap());
        let output = command.output().unwrap();
        let stderr = String::from_utf8(output.stderr).unwrap();
        let expected = "1 input box uid=1000(app) gid=1000(app) groups=50(staff),1000(app) /new/dir /home/app plain s none 99\n\
                        SigBlk: 0000000000000000 CapBnd: 0000000000000020 NoNewPrivs: 1 Seccomp: 2\n\
                        no nested namespace\nread-only\n3072 8192\n";
        assert_eq!(String::from_utf8(output.stdout).unwrap(), expected, "{stderr}");
        assert_eq!(output.status.code(), Some(7), "{stderr}");
        assert!(stderr.contains("the ulimit nofile is lowered"), "{stderr}");
        assert_eq!(fs::read_dir(cell.at("box")).unwrap().count(), 1, "only the socket stays");
        assert_eq!(fs::metadata(cell.at("input")).unwrap().uid(), 0, "crun took the standard input");
    }
}

#[test]
fn a_stop_sends_the_stop_signal_and_keeps_the_network() {
    let Some(cell) = Cell::new(NOBODY) else { return };
    let script =
        "trap 'ip -o link show eth0 | cut -d: -f2 | cut -d@ -f1; exit 3' USR2; echo ready; read -r never";
    let mut launch = cell.launch("box", script);
    launch.container.stop_signal = "SIGUSR2".into();
    launch.container.stdin = true;
    let mut launcher = cell.start(&launch);
    assert_eq!(launcher.line(), "ready");
    for signal in [Signal::SIGUSR1, Signal::SIGTERM] {
        kill(Pid::from_raw(-launcher.pid().as_raw()), signal).unwrap();
    }
    assert_eq!(launcher.end(), (Some(3), " eth0\n".into()));

    // This image stops with SIGKILL.
    let mut launch = Launch { image: cell.registry.image("web"), ..cell.launch("web", "unused") };
    launch.container.args = None;
    let mut launcher = cell.start(&launch);
    assert_eq!(cell.run("web", "echo $(whoami) $PWD $GREETING"), "app /www hello\n");
    launcher.signal(Signal::SIGTERM);
    assert_eq!(launcher.end().0, Some(137));
}

/// A process and all below it, with their names.
fn tree(pid: Pid) -> Vec<(Pid, String)> {
    let read = |file: &str| fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default();
    let children = read(&format!("task/{pid}/children"));
    let below = children.split_whitespace().flat_map(|child| tree(Pid::from_raw(child.parse().unwrap())));
    [(pid, read("comm").trim().to_owned())].into_iter().chain(below).collect()
}

fn is_alive(pid: Pid) -> bool {
    fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z "))
}

#[test]
fn nothing_is_left_whichever_process_is_killed() {
    let Some(cell) = Cell::new(NOBODY) else { return };
    let mounts = || fs::read_to_string("/proc/thread-self/mountinfo").unwrap();
    let before = mounts();
    let victims = [
        ("capstan-launch", None),
        ("capstan-init", Some(137)),
        ("slirp4netns", Some(125)),
        ("sh", Some(137)),
    ];
    for (victim, code) in victims {
        let uses_slirp = victim == "slirp4netns";
        // Each launcher finds the files and the port of the one before it.
        let mut launch = cell.launch("box", "setsid sleep 600 & mkdir /used; echo $?; wait");
        launch.ports = vec![Port { listen: "127.0.0.1:8000".parse().unwrap(), inside: 80, udp: false }];
        launch.egress.uses_slirp = uses_slirp;
        let mut launcher = cell.spawn(launch.invocation());
        assert_eq!(launcher.line(), "0");
        let mut entered = cell.spawn(cell.enter("box", "echo in; exec sleep 600").invocation());
        assert_eq!(entered.line(), "in");
        let count = 5 + usize::from(uses_slirp);
        let processes =
            until("the end of crun", || Some(tree(launcher.pid())).filter(|all| all.len() == count));
        kill(processes.iter().find(|(_, name)| name == victim).unwrap().0, Signal::SIGKILL).unwrap();
        assert_eq!(launcher.end().0, code, "{victim}");
        assert_ne!(entered.end().0, Some(0), "{victim}");
        until("the end of all processes", || processes.iter().all(|(pid, _)| !is_alive(*pid)).then_some(()));
        // The mounts of other tests leave this namespace when their directories are removed.
        let after = mounts();
        let added: Vec<&str> =
            after.lines().filter(|mount| before.lines().all(|old| old != *mount)).collect();
        assert!(added.is_empty(), "{victim} left {added:?}");
    }
}

#[test]
fn max_pids_counts_the_processes_of_all_users_in_one_container() {
    let Some(cell) = Cell::new(NOBODY) else { return };
    let limited = |name| {
        let mut launch = cell.launch(name, "");
        launch.extras.max_pids = 20;
        cell.start(&launch)
    };
    // Returns how many processes it could leave behind.
    let fill = |name, user: &str, most| {
        let script = format!("for n in $(seq {most}); do sleep 600 >/dev/null 2>&1 & echo $n; done");
        let enter = Enter { user: user.into(), ..cell.enter(name, &script) };
        let output = cell.command(enter.invocation()).output().unwrap();
        String::from_utf8(output.stdout).unwrap().lines().count()
    };
    let _launchers = ["one", "other"].map(limited);
    assert_eq!(fill("one", "root", 10), 10);
    let of_second_user = fill("one", "app", 30);
    assert!((5..10).contains(&of_second_user), "{of_second_user}");
    assert_eq!(fill("other", "app", 15), 15);
}

#[test]
fn a_failed_start_names_its_reason() {
    let Some(cell) = Cell::new(NOBODY) else { return };
    let taken = TcpListener::bind("127.0.0.1:8000").unwrap();
    let with = |container| Launch { container: from_value(container).unwrap(), ..cell.launch("box", "true") };
    let port = Port { listen: taken.local_addr().unwrap(), inside: 80, udp: false };
    let extras = from_value(json!({"sysctls": {"net.core.missing": "1"}})).unwrap();
    let unknown_sysctl = Launch { extras, ..with(json!({})) };
    let cases = [
        (unknown_sysctl.clone(), 125, "net/core/missing"),
        (unknown_sysctl, 125, "next: remove it from sysctls"),
        (with(json!({"entrypoint": ["missing"]})), 127, "`missing` not found"),
        (with(json!({"entrypoint": ["/etc/passwd"]})), 126, "executable"),
        (with(json!({"user": "missing"})), 125, "the container has no user missing"),
        (with(json!({"tmpfs": ["/t:size=much"]})), 125, "mount `tmpfs`"),
        (Launch { ports: vec![port], ..with(json!({})) }, 125, "cannot listen on 127.0.0.1:8000"),
        (
            Launch { inherit: vec!["GONE".into()], ..with(json!({})) },
            125,
            "the variable CAPSTAN_CONTAINER_ENV_GONE is not set",
        ),
    ];
    for (launch, code, reason) in cases {
        let failure = cell.failure(launch.invocation());
        assert!(failure.0 == code && failure.1.contains(reason), "{reason}: {failure:?}");
    }
    let failure = cell.failure(cell.enter("box", "true").invocation());
    assert_eq!(failure, (125, "the container is not running\n".into()));
}

#[test]
fn the_trial_names_what_the_machine_lacks() {
    let Some(cell) = Cell::new(NOBODY) else { return };
    let attempt = || cell.command(trial(cell.at("trial"), false)).output().unwrap();
    stdout(attempt());
    // These changes are in the mount namespace of the test.
    let damages = [
        ("chmod 600 /dev/net/tun", "next: give /dev/net/tun the mode 0666"),
        ("mount --bind /dev/null /etc/subgid", "next: usermod --add-subgids 1900000000-1900065535 nobody"),
        ("mount --bind /dev/null $(command -v newuidmap)", "newuidmap is not installed\nnext: install"),
    ];
    for (damage, remedy) in damages {
        assert!(Command::new("sh").args(["-c", damage]).status().unwrap().success());
        let (code, reason) = cell.failure(trial(cell.at("trial"), false));
        assert!(code == 125 && reason.contains(remedy), "{reason}");
    }
}

#[test]
fn root_needs_no_range_of_its_own() {
    let Some(cell) = Cell::new(ROOT) else { return };
    assert!(Command::new("mount").args(["--bind", "/dev/null", "/etc/subuid"]).status().unwrap().success());
    stdout(cell.command(trial(cell.at("trial"), false)).output().unwrap());
}
