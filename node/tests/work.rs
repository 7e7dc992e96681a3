//! Work runs as another user than its node, on nodes that are started as root and as the package starts them.
//! The examples give their callers no more than they mean to.

use std::{
    fs::{self, Permissions},
    net::SocketAddr,
    os::unix::fs::{MetadataExt, PermissionsExt, chown},
    path::PathBuf,
    process::{Child, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use capstan_testing::{Right, require};
use nix::{
    sys::signal::{Signal, kill},
    unistd::{Pid, User},
};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::ports;

const PATIENCE: Duration = Duration::from_secs(60);
/// The user of a node that is not root.
const NODE: u32 = 54_321;
/// As in `capstan-guardian.service`.
const CAPABILITIES: &str = "+setuid,+setgid,+chown,+kill,+dac_override,+fowner,+sys_ptrace";

const SPEC: &str = "\
sequences:
  run:
    request: true
    args: {required: [{name: cmd}]}
    nodes:
      run: {category: job, type: shell-command, args: [{expected: cmd}], deps: []}
";
/// Prints its user and capabilities, and what it may do with the node. Leaves files that only it can remove.
const PROBE: &str = r#"#!/bin/sh
top=$(dirname "$0"); node=$(cat "$top/pid")
may() { name=$1; shift; if "$@" >/dev/null 2>&1; then printf ' %s' "$name"; fi; }
umask 077; mkdir -p private/below; ln -s "$top/data" private/link
{
  printf 'uid=%s caps=%s may:' "$(id -u)" "$(sed -n 's/^CapPrm:\t*0*//p' /proc/self/status)"
  may read cat "$top/data/admin-token"
  may list ls "$top/data"
  may write touch "$top/data/planted"
  may environment cat "/proc/$node/environ"
  may signal kill -0 "$node"
  may keeper kill -0 "$PPID"
  may socket test -w "$top/data/guardian.sock"
  echo .
} | tee out >/dev/stderr || exit 1
[ -n "$CAPSTAN_RESULT" ] || exit 0
# Only the private result makes this job complete.
echo '{"state":"COMPLETE"}' >"$CAPSTAN_RESULT"; exit 3
"#;

#[derive(Clone, Copy, PartialEq)]
enum Setup {
    Root,
    /// The guardian is a service with capabilities, and the node has none.
    Package,
    Unprivileged,
}

struct Machine {
    top: TempDir,
    setup: Setup,
    addresses: [SocketAddr; 2],
    /// The node comes last.
    processes: Vec<Child>,
}

fn until<T>(what: &str, mut found: impl FnMut() -> Option<T>) -> T {
    let begun = Instant::now();
    loop {
        if let Some(found) = found() {
            return found;
        }
        assert!(begun.elapsed() < PATIENCE, "waited too long for {what}");
        thread::sleep(Duration::from_millis(20));
    }
}

fn isolated() -> String {
    let user = |name| User::from_name(name).unwrap();
    format!("uid={} caps= may:.", user("capstan-work").or_else(|| user("nobody")).unwrap().uid)
}

impl Machine {
    fn new(setup: Setup) -> Option<Self> {
        if !require(Right::SwitchUsers) || setup != Setup::Root && !require(Right::Trace) {
            return None;
        }
        let addresses = [ports::free_address(), ports::free_address()];
        let machine = Self { top: tempfile::tempdir().unwrap(), setup, addresses, processes: vec![] };
        for directory in ["specs", "data"] {
            fs::create_dir(machine.at(directory)).unwrap();
        }
        fs::write(machine.at("specs/run.yaml"), SPEC).unwrap();
        machine.write_script("probe", PROBE);
        // Other users may have no access to the directory of the build.
        fs::copy(env!("CARGO_BIN_EXE_capstan"), machine.at("capstan")).unwrap();
        fs::set_permissions(machine.at(""), Permissions::from_mode(0o755)).unwrap();
        if setup != Setup::Root {
            chown(machine.at("data"), Some(NODE), Some(NODE)).unwrap();
        }
        Some(machine)
    }

    fn at(&self, name: &str) -> PathBuf {
        self.top.path().join(name)
    }

    fn write_script(&self, name: &str, text: &str) {
        fs::write(self.at(name), text).unwrap();
        fs::set_permissions(self.at(name), Permissions::from_mode(0o755)).unwrap();
    }

    /// `capstan guardian` or `capstan server`, with the rights that this setup gives it.
    fn daemon(&self, name: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", "umask 027; exec setpriv --pdeathsig=TERM \"$@\"", "sh"]);
        if self.setup != Setup::Root {
            command.args([format!("--reuid={NODE}"), format!("--regid={NODE}"), "--clear-groups".into()]);
        }
        if self.setup == Setup::Package && name == "guardian" {
            command.args(["inh", "ambient"].map(|set| format!("--{set}-caps={CAPABILITIES}")));
        }
        command.arg(self.at("capstan")).args([name, "--data", "data"]).current_dir(self.at(""));
        if name == "server" {
            let [http, peer] = self.addresses.map(|address| address.to_string());
            command.args(["--specs", "specs", "--address", "127.0.0.1"]);
            command.args(["--http-listen", &http, "--peer-listen", &peer]);
        }
        command.stdin(Stdio::null());
        command
    }

    fn start(&mut self, flags: &[&str]) {
        if self.setup == Setup::Package {
            self.processes.push(self.daemon("guardian").spawn().unwrap());
            until("the guardian", || self.at("data/guardian.sock").exists().then_some(()));
        }
        let node = self.daemon("server").args(flags).spawn().unwrap();
        fs::write(self.at("pid"), node.id().to_string()).unwrap();
        self.processes.push(node);
        until("the specs", || self.run(&["request", "start", "run", "cmd=true", "--dry-run"]).ok());
    }

    fn stop(&mut self) {
        while let Some(mut process) = self.processes.pop() {
            // After a failure, a process may not react to SIGTERM.
            let signal = if thread::panicking() { Signal::SIGKILL } else { Signal::SIGTERM };
            kill(Pid::from_raw(process.id().cast_signed()), signal).unwrap();
            process.wait().unwrap();
        }
    }

    /// Runs a command as root. Returns its standard output, or both streams if it fails.
    fn run(&self, args: &[&str]) -> Result<String, String> {
        let mut command = Command::new(self.at("capstan"));
        command.args(args).current_dir(self.at("")).env("CAPSTAN_ADDR", self.addresses[0].to_string());
        command.env("XDG_CONFIG_HOME", "/dev/null");
        let output = command.env("CAPSTAN_TOKEN_FILE", "data/admin-token").output().unwrap();
        let [stdout, stderr] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
        if output.status.success() { Ok(stdout) } else { Err(stdout + &stderr) }
    }

    fn start_job(&self, script: &str) -> String {
        let cmd = format!("cmd={}", self.at(script).display());
        let started = self.run(&["request", "start", "run", &cmd, "-o", "json"]).unwrap();
        serde_json::from_str::<Value>(&started).unwrap()["id"].as_str().unwrap().to_owned()
    }

    /// The line that the probe prints as a job.
    fn probe_job(&self) -> String {
        let id = self.start_job("probe");
        let ended = self.run(&["request", "wait", &id]);
        let log = self.run(&["request", "log", &id]).unwrap();
        assert!(ended.is_ok(), "{log}");
        log.lines().find_map(|line| Some(line[line.find("uid=")?..].to_owned())).expect(&log)
    }

    /// Runs the probe as a task of this user, in this working directory.
    fn probe_task(&self, guid: &str, user: &str, dir: &str) -> Result<String, String> {
        let run = json!({ "path": self.at("probe"), "user": user, "dir": dir });
        let task = json!({
            "task_guid": guid, "domain": "d", "rootfs": "preloaded:host", "result_file": "out",
            "action": { "run": run },
        });
        fs::write(self.at("task.json"), task.to_string()).unwrap();
        self.run(&["task", "create", "task.json", "--wait"])
    }

    fn work_is_admin(&self) -> bool {
        let status = self.run(&["cluster", "status", "-o", "json"]).unwrap_or_else(|status| status);
        assert!(status.contains("work_is_admin"), "{status}");
        status.replace(' ', "").contains(r#""work_is_admin":true"#)
    }

    /// Makes the work directory, as the package does.
    fn with_work_directory(self) -> Self {
        fs::create_dir(self.at("data-work")).unwrap();
        fs::set_permissions(self.at("data-work"), Permissions::from_mode(0o700)).unwrap();
        chown(self.at("data-work"), Some(NODE), Some(NODE)).unwrap();
        self
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.stop();
    }
}

fn work_reaches_nothing_of_its_node(mut machine: Machine, user_of_manifests: &str) {
    machine.start(&["--found"]);
    assert!(!machine.work_is_admin());
    assert_eq!(machine.probe_job(), isolated());
    let result = machine.probe_task("probe", user_of_manifests, "").unwrap();
    assert!(result.contains(" caps= may:."), "{result}");
    let inside = machine.at("data").display().to_string();
    let refused = machine.probe_task("inside", user_of_manifests, &inside).unwrap_err();
    assert!(refused.contains("permission denied"), "{refused}");

    let directories = ["data-work/jobs", "data-work/instances"].map(|directory| machine.at(directory));
    let is_empty = |directory: &PathBuf| fs::read_dir(directory).unwrap().next().is_none();
    until("the removal of private files", || directories.iter().all(is_empty).then_some(()));
    assert!(machine.at("data/admin-token").exists(), "no symlink was followed");

    machine.write_script(
        "waits",
        "#!/bin/sh\numask 077; echo half-way >>\"$CAPSTAN_STATUS\"; exec sleep 1000\n",
    );
    let id = machine.start_job("waits");
    until("the status", || {
        machine.run(&["request", "show", &id]).ok().filter(|shown| shown.contains("half-way"))
    });
    machine.run(&["request", "stop", &id]).unwrap();
    until("the end of a stopped job", || is_empty(&directories[0]).then_some(()));
}

#[test]
fn the_work_of_a_root_node_reaches_nothing_of_it() {
    let Some(machine) = Machine::new(Setup::Root) else { return };
    // A manifest may name the user who owned the directory before.
    chown(machine.at("data"), Some(User::from_name("daemon").unwrap().unwrap().uid.as_raw()), None).unwrap();
    work_reaches_nothing_of_its_node(machine, "daemon");
}

#[test]
fn the_work_of_a_packaged_node_reaches_nothing_of_it() {
    let Some(machine) = Machine::new(Setup::Package) else { return };
    work_reaches_nothing_of_its_node(machine.with_work_directory(), "root");
}

#[test]
fn an_existing_node_keeps_its_user_until_one_command_moves_its_work() {
    let Some(machine) = Machine::new(Setup::Unprivileged) else { return };
    let mut machine = machine.with_work_directory();
    machine.start(&["--found"]);
    assert!(machine.work_is_admin());
    machine.stop();

    machine.setup = Setup::Package;
    machine.start(&[]);
    let probed = machine.probe_job();
    assert!(probed.starts_with(&format!("uid={NODE} caps= may: read")), "no capability passes on: {probed}");
    assert!(machine.work_is_admin());
    machine.stop();

    fs::create_dir(machine.at("logs")).unwrap();
    chown(machine.at("logs"), Some(NODE), Some(NODE)).unwrap();
    std::os::unix::fs::symlink(machine.at("data/admin-token"), machine.at("logs/link")).unwrap();
    assert!(machine.run(&["isolate", "--data", "data", "."]).unwrap_err().contains("overlaps"));
    machine.run(&["isolate", "--data", "data", "logs"]).unwrap();
    let owner = |name| fs::metadata(machine.at(name)).unwrap().uid();
    assert!(isolated().starts_with(&format!("uid={} ", owner("logs"))));
    assert_eq!(owner("data/admin-token"), NODE);
    machine.start(&[]);
    assert_eq!(machine.probe_job(), isolated());
    assert!(!machine.work_is_admin());
    machine.stop();

    machine.setup = Setup::Unprivileged;
    let output = machine.daemon("server").output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(78), "it must not fall back to its own user: {said}");
    assert!(said.contains("lacks the capabilities"), "{said}");
}

#[test]
fn a_node_that_is_process_1_reaps_orphans_and_stops_on_a_signal() {
    if !require(Right::Namespaces) {
        return;
    }
    let Some(mut machine) = Machine::new(Setup::Root) else { return };
    let server = machine.daemon("server");
    // The orphan is a child of process 1 before that becomes the node, and ends when the test opens the FIFO.
    let script = "mkfifo gate; cat gate & exec \"$@\"";
    let mut command = Command::new("unshare");
    command.args(["--pid", "--kill-child", "--mount-proc", "sh", "-c", script, "sh"]);
    command.arg(server.get_program()).args(server.get_args()).arg("--found").current_dir(machine.at(""));
    let unshare = command.spawn().unwrap();
    let children = |pid: &str| fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap();
    let outer = unshare.id().to_string();
    machine.processes.push(unshare);
    until("the node", || machine.run(&["cluster", "status"]).ok());
    let first = children(&outer).trim().to_owned();
    let orphan = children(&first).split(' ').next().unwrap().to_owned();
    fs::write(machine.at("gate"), "").unwrap();
    until("the orphan to be reaped", || (!fs::exists(format!("/proc/{orphan}")).unwrap()).then_some(()));
    kill(Pid::from_raw(first.parse().unwrap()), Signal::SIGTERM).unwrap();
    assert!(machine.processes.pop().unwrap().wait().unwrap().success());
}

/// `shell-command` splits `args` at whitespace, so the caller of a request chooses every word.
#[test]
fn no_program_of_the_examples_takes_an_option_from_its_caller() {
    let examples = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../examples");
    let mut programs = Vec::new();
    for spec in fs::read_dir(examples.join("specs")).unwrap() {
        let text = fs::read_to_string(spec.unwrap().path()).unwrap();
        let value_after = |line: &str| {
            let (_, rest) = text.split_once(line).unwrap();
            rest.split_whitespace().nth(1).unwrap().to_owned()
        };
        for job in text.split("- expected: cmd").skip(1) {
            let arg = job.split_whitespace().nth(1).unwrap();
            programs.push(value_after(&format!("- name: {arg}\n")));
        }
    }
    assert!(programs.len() >= 4, "{programs:?}");
    // A step of `rotate-logs` calls it.
    programs.push("drop-packed-logs".to_owned());
    for program in programs {
        for args in [&["--version"][..], &["/tmp", "--version"]] {
            let output =
                Command::new(examples.join("bin").join(&program)).args(args).output().expect(&program);
            let said = String::from_utf8_lossy(&output.stderr);
            assert!(!output.status.success() && said.contains("expected"), "{program} {args:?}: {said}");
        }
    }
}
