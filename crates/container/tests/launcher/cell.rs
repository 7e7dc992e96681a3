//! A machine for one test: its own network, a registry, and a user who runs containers.

use std::{
    fs::{self, Permissions},
    io::{BufRead, BufReader, Read},
    os::unix::{
        fs::{PermissionsExt, chown},
        process::CommandExt,
    },
    path::PathBuf,
    process::{Child, ChildStdout, Command, Output, Stdio},
    thread,
    time::{Duration, Instant},
};

use capstan_container::request::{Bind, BindSource, Enter, Invocation, Launch, Store};
use capstan_fixtures::{Registry, allow_containers};
use capstan_types::Container;
use nix::{
    sched::{CloneFlags, unshare},
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use tempfile::TempDir;

pub(super) const ROOT: u32 = 0;
pub(super) const NOBODY: u32 = 65_534;
/// Addresses of the cell beside its loopback.
pub(super) const ADDRESS: &str = "10.9.0.1";
pub(super) const LINK_LOCAL: &str = "169.254.77.1";
pub(super) const PATIENCE: Duration = Duration::from_secs(60);

pub(super) struct Cell {
    top: TempDir,
    user: u32,
    image: String,
    pub(super) registry: Registry,
}

impl Cell {
    /// Moves this thread into a network without a route to any other. `None` if the test is skipped.
    pub(super) fn new(user: u32) -> Option<Self> {
        if !allow_containers() {
            return None;
        }
        unshare(CloneFlags::CLONE_NEWNET).unwrap();
        let top = tempfile::tempdir().unwrap();
        fs::set_permissions(top.path(), Permissions::from_mode(0o700)).unwrap();
        chown(top.path(), Some(user), Some(user)).unwrap();
        // Other users may have no access to the directory of the build.
        let script = format!(
            "ip link set lo up && ip address add {ADDRESS} dev lo && ip address add {LINK_LOCAL} dev lo &&
            echo nameserver 127.0.0.1 >resolv.conf && mount --bind resolv.conf /etc/resolv.conf &&
            touch capstan && mount --bind \"$0\" capstan"
        );
        let mut shell = Command::new("sh");
        shell.args(["-c", &script, env!("CARGO_BIN_EXE_container-stand-in")]).current_dir(&top);
        assert!(shell.status().unwrap().success());
        let registry = Registry::start();
        let image = registry.image("busybox");
        Some(Self { top, user, image: format!("{image}@{}", registry.digest(&image)), registry })
    }

    pub(super) fn at(&self, name: &str) -> PathBuf {
        self.top.path().join(name)
    }

    /// Makes a private directory of the user.
    pub(super) fn dir(&self, name: &str) -> PathBuf {
        fs::create_dir(self.at(name)).unwrap();
        fs::set_permissions(self.at(name), Permissions::from_mode(0o700)).unwrap();
        chown(self.at(name), Some(self.user), Some(self.user)).unwrap();
        self.at(name)
    }

    /// A container of busybox that runs a script. Without one, it is idle.
    pub(super) fn launch(&self, name: &str, script: &str) -> Launch {
        Launch {
            store: Store {
                dir: self.at("images"),
                bytes_max: 1 << 30,
                insecure_registries: vec![],
                auth_file: None,
                socket: None,
            },
            image: self.image.clone(),
            dir: self.at(name),
            name: name.into(),
            container: Container { args: Some(shell(script)), ..Container::default() },
            extras: Default::default(),
            idle: script.is_empty(),
            is_of_job: false,
            step: Default::default(),
            guid: String::new(),
            env: vec![],
            inherit: vec![],
            mounts: vec![],
            files: vec![],
            ports: vec![],
            sockets: None,
            network: None,
            cluster_dns: None,
            link_local: false,
            range: Default::default(),
            egress: Default::default(),
            proxy_port: None,
        }
    }

    pub(super) fn enter(&self, name: &str, script: &str) -> Enter {
        Enter {
            dir: self.at(name),
            command: if script.is_empty() { vec![] } else { shell(script) },
            user: String::new(),
            workdir: String::new(),
            env: vec![],
            open_files: None,
            terminal: false,
        }
    }

    /// Prepares a process as a keeper would.
    pub(super) fn command(&self, invocation: Invocation) -> Command {
        let mut command = Command::new("sh");
        command
            .args(["-c", "umask 027; exec setsid \"$@\"", "sh"])
            .arg(self.at("capstan"))
            .args(invocation.args);
        command.env_clear().env("PATH", "/usr/bin:/bin").env("HOME", self.at("")).envs(invocation.env);
        command.uid(self.user).gid(self.user).current_dir(&self.top).stdin(Stdio::null());
        command
    }

    pub(super) fn spawn(&self, invocation: Invocation) -> Process {
        Process::spawn(&mut self.command(invocation))
    }

    /// Returns once the container runs.
    pub(super) fn start(&self, launch: &Launch) -> Process {
        let launcher = self.spawn(launch.invocation());
        self.run(&launch.name, "");
        launcher
    }

    /// The output of a script that succeeds in a running container.
    pub(super) fn run(&self, name: &str, script: &str) -> String {
        stdout(self.command(self.enter(name, script).invocation()).output().unwrap())
    }

    /// The exit code and the standard error of a process.
    pub(super) fn failure(&self, invocation: Invocation) -> (i32, String) {
        let output = self.command(invocation).output().unwrap();
        (output.status.code().unwrap(), String::from_utf8(output.stderr).unwrap())
    }
}

impl Drop for Cell {
    fn drop(&mut self) {
        let _ = Command::new("umount").args(["--lazy", "/etc/resolv.conf"]).arg(self.at("capstan")).status();
    }
}

/// Killed when it is dropped.
pub(super) struct Process {
    pub(super) child: Child,
    stdout: BufReader<ChildStdout>,
}

impl Process {
    pub(super) fn spawn(command: &mut Command) -> Self {
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        Self { stdout: BufReader::new(child.stdout.take().unwrap()), child }
    }

    pub(super) fn line(&mut self) -> String {
        let mut line = String::new();
        self.stdout.read_line(&mut line).unwrap();
        line.trim_end().to_owned()
    }

    pub(super) fn pid(&self) -> Pid {
        Pid::from_raw(self.child.id().cast_signed())
    }

    pub(super) fn signal(&self, signal: Signal) {
        kill(self.pid(), signal).unwrap();
    }

    /// Its exit code, and the rest of its output.
    pub(super) fn end(&mut self) -> (Option<i32>, String) {
        let status = until("the end of a process", || self.child.try_wait().unwrap());
        let mut rest = String::new();
        self.stdout.read_to_string(&mut rest).unwrap();
        (status.code(), rest)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

pub(super) fn shell(script: &str) -> Vec<String> {
    ["sh", "-c", script].map(String::from).to_vec()
}

pub(super) fn bind(source: BindSource, path: &str) -> Bind {
    Bind { source, path: path.into(), read_only: false }
}

/// The output of a process that succeeded.
#[track_caller]
pub(super) fn stdout(output: Output) -> String {
    let [stdout, stderr] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    assert!(output.status.success(), "{}\n{stdout}\n{stderr}", output.status);
    stdout
}

#[track_caller]
pub(super) fn until<T>(what: &str, mut found: impl FnMut() -> Option<T>) -> T {
    let begun = Instant::now();
    loop {
        if let Some(found) = found() {
            return found;
        }
        assert!(begun.elapsed() < PATIENCE, "waited too long for {what}");
        thread::sleep(Duration::from_millis(10));
    }
}
