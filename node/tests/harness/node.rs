//! One node as a process.

use std::{
    fmt::Write as _,
    fs::{self, File},
    net::SocketAddr,
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
};

use capstan_client::{Client, ClientOptions, cluster::ClusterStatus};
use capstan_testing::{Right, isolation};
use nix::{
    mount::{MntFlags, MsFlags, mount, umount2},
    sys::{
        signal::{Signal, kill},
        wait::{Id, WaitPidFlag, waitid},
    },
    unistd::Pid,
};

use super::{Cables, PATIENCE, Plan, guardian::Guardian, until, wire::Wire};
use crate::ports::{self, free_address};

/// Nodes take only this setting from the environment of a test. A failed test then prints their whole logs.
pub(super) const LOG_LEVEL: &str = "CAPSTAN_LOG_LEVEL";

/// The directory of a cluster with the scripts that its jobs call.
pub(super) const SCRIPTS: &str = "bin";

/// A node: its addresses and files, and its process if it was started.
pub(crate) struct Node {
    pub(crate) id: u64,
    pub(crate) name: String,
    pub(crate) http: SocketAddr,
    pub(crate) peer: SocketAddr,
    pub(crate) data: PathBuf,
    pub(crate) config: PathBuf,
    /// Its next start runs this binary.
    pub(crate) program: PathBuf,
    log: PathBuf,
    process: Option<Child>,
    /// Its guardian service. Without one, the node starts a guardian of its own.
    pub(super) guardian: Option<Guardian>,
    is_mounted: bool,
    /// Whether its work runs as another user, from its next start on.
    pub(crate) is_isolated: bool,
}

/// Writes the configuration of all nodes.
pub(super) fn configure(directory: &Path, nodes: &mut [Node], plan: &Plan, cables: &Cables) {
    let voters = nodes.iter().fold(String::new(), |mut text, node| {
        let Node { id, peer, http, .. } = node;
        write!(text, "\n[[voter]]\nid = {id}\npeer = \"{peer}\"\nhttp = \"{http}\"\n").unwrap();
        text
    });
    let specs = directory.join("specs");
    gather_specs(&specs);
    let log_level = std::env::var(LOG_LEVEL).unwrap_or_else(|_| "info".to_owned());
    let log = plan.log.map_or_else(|| format!("level = {log_level:?}"), str::to_owned);
    for node in nodes {
        fs::create_dir(&node.data).unwrap();
        if let Some(mib) = plan.disk_mib {
            node.mount(mib);
        }
        let dial: Vec<_> =
            cables.of(node.id).iter().map(|(to, there)| format!("{to} = \"{there}\"")).collect();
        let peer = match &dial[..] {
            [] => String::new(),
            dial => format!("peer = {{ dial = {{ {} }} }}\n", dial.join(", ")),
        };
        let text = format!(
            "node = {{ id = {}, data = {:?} }}\nspecs = {{ directory = {:?} }}\n\
             log = {{ color = false, {log} }}\n\
             cell = {{ ports = \"{}\"{} }}\n{peer}{}{voters}\n[timing]\n{}\n",
            node.id,
            node.data,
            specs,
            node.instance_ports(),
            plan.cell,
            plan.tables,
            plan.timing,
        );
        fs::write(&node.config, text).unwrap();
    }
}

/// Copies the request specs of the examples and of these tests to one directory. Older releases load them too,
/// so all are in Spin Cycle's format.
fn gather_specs(specs: &Path) {
    fs::create_dir(specs).unwrap();
    let own = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/cluster");
    let examples_of = ["test.yaml", "pack-logs.yaml"];
    let of_examples = examples_of.map(|name| examples().join("specs").join(name));
    let of_tests = ["hold.yaml", "beat.yaml", "scale.yaml", "control.yaml", "deploy-blue-green.yaml"];
    for file in of_examples.into_iter().chain(of_tests.map(|name| own.join(name))) {
        fs::copy(&file, specs.join(file.file_name().expect("a file has a name"))).unwrap();
    }
}

/// Copies the scripts of the examples and of these tests, because work may have no access to the checkout.
pub(super) fn copy_scripts(directory: &Path) {
    let copy =
        r#"cp -r ../examples/bin "$0" && cp tests/cluster/*.sh tests/ui/*.sh "$0" && chmod -R a+rX "$0""#;
    let mut shell = Command::new("sh");
    shell.args(["-c", copy]).arg(directory.join(SCRIPTS)).current_dir(env!("CARGO_MANIFEST_DIR"));
    assert!(shell.status().unwrap().success());
}

fn examples() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples").canonicalize().unwrap()
}

/// The program under test: `CAPSTAN_BIN`, or the one that was built with this test.
pub(crate) fn program() -> PathBuf {
    let given = std::env::var_os("CAPSTAN_BIN").map(PathBuf::from);
    // Tests run in the directory of their crate, but the path is relative to that of the workspace.
    let from_root = |path: PathBuf| Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path);
    given.map_or_else(|| env!("CARGO_BIN_EXE_capstan").into(), from_root)
}

/// `capstan server` with this configuration, without the settings in the environment of the test.
pub(crate) fn server(config: &Path) -> Command {
    server_of(&program(), config)
}

/// As [`server`], with this binary.
fn server_of(program: &Path, config: &Path) -> Command {
    let mut command = without_settings(program);
    command.arg("server").arg("--config").arg(config).env("PATH", path(config));
    // Unlike a key, older binaries ignore the variable.
    command.envs([isolation()]);
    command
}

/// The `PATH` of this process, and the scripts beside a configuration file.
pub(super) fn path(config: &Path) -> String {
    let path = std::env::var("PATH").unwrap_or_default();
    format!("{}:{path}", config.with_file_name(SCRIPTS).display())
}

/// The program under test, without the settings in the environment of the test.
pub(crate) fn capstan() -> Command {
    without_settings(&program())
}

/// A program without the settings and the proxies in the environment of the test.
pub(crate) fn without_settings(program: &Path) -> Command {
    let mut command = Command::new(program);
    let is_setting = |name: &str| name.starts_with("CAPSTAN_") || name.to_lowercase().ends_with("_proxy");
    for (name, _) in std::env::vars_os().filter(|(name, _)| is_setting(&name.to_string_lossy())) {
        command.env_remove(name);
    }
    // Nor with the contexts of the developer.
    command.env("XDG_CONFIG_HOME", "/dev/null");
    command
}

impl Node {
    /// A node with its own directory and addresses. It is neither configured nor started.
    pub(super) fn place(directory: &Path, id: u64) -> Self {
        Self {
            id,
            name: format!("n{id}"),
            http: free_address(),
            peer: free_address(),
            data: directory.join(format!("n{id}")),
            config: directory.join(format!("n{id}.toml")),
            program: program(),
            log: directory.join(format!("n{id}.log")),
            process: None,
            guardian: None,
            is_mounted: false,
            is_isolated: Right::SwitchUsers.is_held(),
        }
    }

    /// The directory in which its work runs.
    pub(crate) fn work_directory(&self) -> PathBuf {
        format!("{}{}", self.data.display(), if self.is_isolated { "-work" } else { "" }).into()
    }

    /// Puts a copy of this binary at the node's own path, as a package does. Running processes keep theirs.
    pub(crate) fn install(&mut self, binary: &Path) {
        self.program = self.config.with_extension("bin");
        let new = self.config.with_extension("new");
        // If this process wrote the file, a concurrent fork could keep it open and make its start fail.
        assert!(Command::new("cp").args([binary, &new]).status().unwrap().success());
        fs::rename(new, &self.program).unwrap();
    }

    /// The host ports for its instances, as the setting `cell.ports` has them.
    pub(crate) fn instance_ports(&self) -> String {
        let ports = ports::of_instances(self.id);
        format!("{}-{}", ports.start(), ports.end())
    }

    /// Starts the process. It ends with this one, even if this one is killed.
    pub(crate) fn start(&mut self) {
        self.start_with(&[]);
    }

    /// As [`Node::start`], with more arguments.
    pub(crate) fn start_with(&mut self, arguments: &[&str]) {
        assert!(!self.is_running(), "node {} runs already", self.id);
        let log = self.open_log();
        let child = server_of(&self.program, &self.config)
            .env("CAPSTAN_WORK_ISOLATE", self.is_isolated.to_string())
            .env("CAPSTAN_NODE_NAME", &self.name)
            .arg("--supervised")
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap();
        self.process = Some(child);
    }

    pub(super) fn open_log(&self) -> File {
        File::options().create(true).append(true).open(&self.log).unwrap()
    }

    /// Whether it was started and has not ended.
    pub(crate) fn is_running(&mut self) -> bool {
        self.process.as_mut().is_some_and(|process| process.try_wait().unwrap().is_none())
    }

    pub(crate) fn pid(&self) -> u32 {
        self.process.as_ref().expect("it was started").id()
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.pid().try_into().unwrap()), signal).unwrap();
    }

    /// Pauses the process. No thread of it runs when this returns. `SIGCONT` lets it continue.
    pub(crate) fn pause(&self) {
        self.signal(Signal::SIGSTOP);
        // A signal takes a moment to reach the last thread.
        let pid = Pid::from_raw(self.pid().try_into().unwrap());
        waitid(Id::Pid(pid), WaitPidFlag::WSTOPPED).unwrap();
    }

    /// Kills the process, and waits for its end.
    pub(crate) fn kill(&mut self) {
        let process = self.process.as_mut().expect("it was started");
        process.kill().unwrap();
        process.wait().unwrap();
    }

    /// Kills the process, and deletes its data.
    pub(crate) async fn destroy(&mut self) {
        self.kill();
        if self.is_mounted {
            umount2(&self.data, MntFlags::MNT_DETACH).unwrap();
            self.is_mounted = false;
        }
        // The guardian may still write for a moment.
        until("the loss of a disk", async || fs::remove_dir_all(&self.data).ok()).await;
    }

    /// Stops the process as a supervisor does, and waits for its end.
    pub(crate) async fn stop(&mut self) {
        self.end_by(Signal::SIGTERM).await;
    }

    /// Restarts the process as a supervisor does, and waits until the node is ready again.
    pub(crate) async fn restart(&mut self) {
        self.stop_to_restart().await;
        self.start();
        self.ready().await;
    }

    /// Stops the process as a supervisor does before it starts the node again.
    pub(crate) async fn stop_to_restart(&mut self) {
        self.end_by(Signal::SIGUSR1).await;
    }

    async fn end_by(&mut self, signal: Signal) {
        self.signal(signal);
        let status = self.exit().await;
        assert!(status.success(), "node {} ended with {status} after {signal}", self.id);
    }

    /// Waits for the end of the process.
    pub(crate) async fn exit(&mut self) -> ExitStatus {
        let process = self.process.as_mut().expect("it was started");
        until("the end of a node", async || process.try_wait().unwrap()).await
    }

    /// Waits until the node is ready for calls.
    pub(crate) async fn ready(&mut self) {
        let client = self.client();
        let begun = std::time::Instant::now();
        while !client.ready().await.is_ok_and(|response| response.ready) {
            assert!(
                self.is_running(),
                "node {} has ended instead of becoming ready:\n{}",
                self.id,
                self.end_of_log()
            );
            assert!(begun.elapsed() < PATIENCE, "node {} is not ready after {PATIENCE:?}", self.id);
            super::back_off(begun).await;
        }
    }

    /// The last lines of its log.
    fn end_of_log(&self) -> String {
        let log = fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(20)..].join("\n")
    }

    /// Its own status; `None` without a response.
    pub(crate) async fn status(&self) -> Option<ClusterStatus> {
        let mut wire = Wire::to(self.http);
        let response = wire.call("GET", "/cluster/v1/status", &[], b"").await.ok()?;
        serde_json::from_slice(&response.body).ok()
    }

    /// A client that knows only this node.
    pub(crate) fn client(&self) -> Client {
        let options = ClientOptions { timeout: PATIENCE, ..ClientOptions::default() };
        Client::with_options(vec![self.http.to_string()], options).unwrap()
    }

    /// Its log since the first start.
    pub(crate) fn log(&self) -> String {
        let bytes = fs::read(&self.log).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// The number of lines in its log that contain this text.
    pub(crate) fn logged(&self, text: &str) -> usize {
        self.log().lines().filter(|line| line.contains(text)).count()
    }

    /// Gives the data directory, which must exist, a file system of its own.
    pub(super) fn mount(&mut self, mib: u64) {
        let size = format!("size={mib}m");
        mount(Some("capstan-test"), &self.data, Some("tmpfs"), MsFlags::empty(), Some(size.as_str()))
            .unwrap();
        self.is_mounted = true;
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(process) = &mut self.process {
            // It may have ended already.
            let _ = process.kill();
            let _ = process.wait();
        }
        if self.is_mounted {
            // The guardian may still use the file system for a moment.
            let _ = umount2(&self.data, MntFlags::MNT_DETACH);
        }
    }
}
