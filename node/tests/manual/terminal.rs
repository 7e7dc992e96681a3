//! A shell with an empty home directory, in new namespaces.
//!
//! It has its own network, so the documented ports are free. It is process 1, so every process ends with it.

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    path::PathBuf,
    process::{Child, Command, Stdio},
    sync::mpsc::{self, Receiver},
    thread,
    time::{Duration, Instant},
};

use nix::unistd::geteuid;
use tempfile::TempDir;

use crate::dev_cluster::PATIENCE;

pub(super) const POLL_EVERY: Duration = Duration::from_millis(200);
/// Only the programs of the distribution.
const PATH: &str = "/usr/bin:/bin:/usr/sbin:/sbin";
/// Nodes get no cgroups, because they would leave them behind when the shell ends.
const SETUP: &str = "ip link set lo up && mount -t tmpfs -o ro tmpfs /sys/fs/cgroup";
/// The end of the message of `capstan dev` about a ready cluster.
const READY: &str = "Ctrl-C stops the cluster";

pub(super) struct Terminal {
    unshare: Child,
    /// The shell prints the exit code of each command, and nothing else.
    exit_codes: Receiver<String>,
    /// Has the home directory, and files with commands and their output.
    directory: TempDir,
    patience: Duration,
}

impl Terminal {
    /// Skips the test if this machine allows no namespaces.
    pub(super) fn open() -> Option<Self> {
        if !unshare().args(["sh", "-c", SETUP]).status().is_ok_and(|status| status.success()) {
            capstan_testing::skip("this takes root or user namespaces, and the programs unshare and ip");
            return None;
        }
        Some(Self::start(unshare().args(["sh", "-c", &format!("{SETUP} && exec \"$@\""), "sh"]), PATIENCE))
    }

    /// `namespaces` runs its further arguments. `patience` is the time limit of each command.
    pub(super) fn start(namespaces: &mut Command, patience: Duration) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let home = directory.path().join("home");
        fs::create_dir(&home).unwrap();
        let mut unshare = namespaces
            .args(["env", &format!("HOME={}", home.display()), "bash"])
            .env("FILES", directory.path())
            .current_dir(&home)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let (sender, exit_codes) = mpsc::channel();
        let lines = BufReader::new(unshare.stdout.take().unwrap()).lines();
        thread::spawn(move || lines.map_while(Result::ok).try_for_each(|line| sender.send(line)));
        Self { unshare, exit_codes, directory, patience }
    }

    pub(super) fn home(&self) -> PathBuf {
        self.directory.path().join("home")
    }

    /// Returns the exit code, and both streams of output together.
    pub(super) fn run(&mut self, command: &str) -> (i32, String) {
        fs::write(self.directory.path().join("command"), format!("{command}\n")).unwrap();
        let input = self.unshare.stdin.as_mut().unwrap();
        writeln!(input, r#"source "$FILES/command" </dev/null >"$FILES/output" 2>&1; echo $?"#).unwrap();
        let code = self.exit_codes.recv_timeout(self.patience);
        let output = self.read("output");
        let code = code.unwrap_or_else(|error| panic!("`{command}`: {error}, after this output:\n{output}"));
        (code.parse().unwrap(), output)
    }

    /// Runs commands as if in another terminal, and returns their output once they have a ready cluster.
    pub(super) fn start_cluster(&mut self, commands: &str) -> String {
        self.run(&format!("(set -e\n{commands}\n) >\"$FILES/cluster\" 2>&1 &"));
        let begun = Instant::now();
        loop {
            let output = self.read("cluster");
            if output.contains(READY) {
                return output;
            }
            assert!(self.run("kill -0 $!").0 == 0 && begun.elapsed() < PATIENCE, "the cluster did not start");
            thread::sleep(POLL_EVERY);
        }
    }

    fn read(&self, name: &str) -> String {
        String::from_utf8_lossy(&fs::read(self.directory.path().join(name)).unwrap_or_default()).into_owned()
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        if thread::panicking() {
            println!("the log of the cluster:\n{}", self.read("cluster"));
            // A command may hang.
            let _ = self.unshare.kill();
        }
        // This closes the input of the shell, which then ends.
        let _ = self.unshare.wait();
    }
}

fn unshare() -> Command {
    let mut command = Command::new("unshare");
    command.env_clear().env("PATH", PATH).env("LANG", "C.UTF-8");
    if !geteuid().is_root() {
        command.args(["--map-current-user", "--keep-caps"]);
    }
    command.args(["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]);
    command
}
