//! A guardian of the real program, the executor in front of it, and ways to look at real processes.
//! [`service`] has a guardian that outlives its nodes.

pub(crate) mod service;

use std::{
    fs,
    io::{Read, Write},
    os::unix::{fs::PermissionsExt, net::UnixStream},
    path::{Path, PathBuf},
    process::Child,
    sync::Arc,
    time::Duration,
};

use capstan_guardian::{
    BootTime, Guardian,
    protocol::{ToGuardian, frame},
};
use capstan_model::ids::{Epoch, Incarnation, JobId, NodeId, RequestId, TryNo};
use capstan_node::work::executor::{
    ExecEvent, Executor, Outcome, StartOutcome, StartRefused, StartSpec, TryKey, local::HostExecutor,
};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use tempfile::TempDir;
use tokio::{sync::broadcast, time::timeout};

/// Longer than anything here takes on a loaded machine.
pub(crate) const PATIENCE: Duration = Duration::from_secs(20);

/// The incarnation that all tests begin with.
pub(crate) const FIRST_INCARNATION: Incarnation = Incarnation { node: NodeId(7), boot: 1, nonce: 0xfeed };

/// The part of a node that runs processes.
pub(crate) struct World {
    pub(crate) directory: TempDir,
    pub(crate) executor: Arc<HostExecutor>,
    pub(crate) guardian: Pid,
    events: broadcast::Receiver<ExecEvent>,
}

/// Starts a guardian of the program under test.
pub(crate) fn launch(data: &Path) -> Guardian {
    Guardian::launch_program(Path::new(env!("CARGO_BIN_EXE_capstan")), data).unwrap()
}

pub(crate) fn pid_of(process: &Child) -> Pid {
    Pid::from_raw(i32::try_from(process.id()).unwrap())
}

/// The key of a try; different numbers are different tries of one job.
pub(crate) fn key(try_no: u32) -> TryKey {
    TryKey { request: RequestId([9; 12]), job: JobId(*b"jobA"), try_no: TryNo(try_no), epoch: Epoch(3) }
}

/// A try that is a script for /bin/sh.
pub(crate) fn script(try_no: u32, text: &str) -> StartSpec {
    StartSpec { args: vec!["-c".into(), text.into()], ..StartSpec::new(key(try_no), "/bin/sh") }
}

impl World {
    /// A node whose first incarnation has begun.
    pub(crate) async fn new() -> Self {
        let world = Self::unbegun();
        world.executor.begin(FIRST_INCARNATION).await.unwrap();
        world
    }

    pub(crate) fn unbegun() -> Self {
        Self::with_guardian(launch)
    }

    /// A node that was started with this `HOME`, relative to its data directory.
    pub(crate) async fn with_home(home: &str) -> Self {
        Self::started_after(|data| format!("export HOME={:?}", data.join(home))).await
    }

    /// A node that a shell has started after a command, which may name the data directory.
    pub(crate) async fn started_after(command: impl FnOnce(&Path) -> String) -> Self {
        let world = Self::with_guardian(|data| {
            let program = data.join("capstan-from-a-shell");
            let text =
                format!("#!/bin/sh\n{}\nexec {:?} \"$@\"\n", command(data), env!("CARGO_BIN_EXE_capstan"));
            fs::write(&program, text).unwrap();
            fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
            Guardian::launch_program(&program, data).unwrap()
        });
        world.executor.begin(FIRST_INCARNATION).await.unwrap();
        world
    }

    fn with_guardian(launch: impl FnOnce(&Path) -> Guardian) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let guardian = launch(directory.path());
        let pid = pid_of(guardian.process.as_ref().unwrap());
        let executor = Arc::new(HostExecutor::connect(guardian).unwrap());
        let events = executor.events();
        Self { directory, executor, guardian: pid, events }
    }

    /// A file for tests and jobs to share.
    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Starts a try that must not have been started before.
    pub(crate) async fn start(&self, spec: StartSpec) {
        let started = self.executor.start(spec).await.unwrap();
        assert!(matches!(started, StartOutcome::Now), "{started:?}");
    }

    /// Renews a lease that has ended, and runs a try to its end. Nothing starts until the guardian has reaped all that
    /// it killed, so this repeats the start, as a node does.
    pub(crate) async fn run_with_new_lease(&mut self, spec: StartSpec) -> Arc<Outcome> {
        self.executor.renew_lease(BootTime::now().after(PATIENCE));
        let start = async {
            while let Err(refused) = self.executor.start(spec.clone()).await {
                assert_eq!(refused, StartRefused::LeaseOver);
            }
        };
        timeout(PATIENCE, start).await.expect("the new lease has no effect");
        self.next_end().await
    }

    /// Runs a try to its end.
    pub(crate) async fn run(&mut self, spec: StartSpec) -> Arc<Outcome> {
        self.start(spec).await;
        self.next_end().await
    }

    /// Waits for the next try to end.
    pub(crate) async fn next_end(&mut self) -> Arc<Outcome> {
        match self.next_event().await {
            ExecEvent::Ended { outcome, .. } => outcome,
            ExecEvent::Gone => panic!("the guardian is gone"),
        }
    }

    pub(crate) async fn next_event(&mut self) -> ExecEvent {
        timeout(PATIENCE, self.events.recv()).await.expect("nothing happened").unwrap()
    }

    /// Waits until a job has written a process id to a file.
    pub(crate) async fn pid_in(&self, name: &str) -> Pid {
        pid_in(&self.file(name)).await
    }
}

/// A node that cannot end its processes: it has only the socket of a guardian, which runs one script. Returns
/// the guardian too. It lacks the mark of this process, so a cleanup takes it for one that a crash left.
pub(crate) fn helpless_node(data: &Path, text: &str) -> (UnixStream, Child) {
    let program = data.join("capstan-of-another-node");
    let wrapper =
        format!("#!/bin/sh\nexec env -u CAPSTAN_GUARDIAN_OF {:?} \"$@\"\n", env!("CARGO_BIN_EXE_capstan"));
    fs::write(&program, wrapper).unwrap();
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
    let mut guardian = Guardian::launch_program(&program, data).unwrap();
    let tell = |mut socket: &UnixStream, message: &ToGuardian| {
        let mut bytes = Vec::new();
        frame::encode(message, &mut bytes).unwrap();
        socket.write_all(&bytes).unwrap();
    };
    tell(&guardian.socket, &ToGuardian::Begin { id: 1, incarnation: FIRST_INCARNATION, keeps: false });
    // The guardian refuses starts before the incarnation has begun, and answers `Begin` only then.
    guardian.socket.read_exact(&mut [0]).unwrap();
    tell(&guardian.socket, &ToGuardian::Start { id: 2, spec: script(1, text) });
    (guardian.socket, guardian.process.unwrap())
}

/// Waits until a process id and a line end are in a file.
pub(crate) async fn pid_in(path: &Path) -> Pid {
    let mut pid = None;
    until(&format!("a process id in {}", path.display()), || {
        let text = fs::read_to_string(path).unwrap_or_default();
        pid = text.strip_suffix('\n').and_then(|text| text.trim().parse().ok());
        pid.is_some()
    })
    .await;
    Pid::from_raw(pid.unwrap())
}

/// Waits until a condition holds.
pub(crate) async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let mut ticks = tokio::time::interval(Duration::from_millis(2));
    let looking = async {
        while !holds() {
            ticks.tick().await;
        }
    };
    timeout(PATIENCE, looking).await.unwrap_or_else(|_| panic!("waited in vain for {what}"));
}

/// Whether a process runs. A zombie does not.
pub(crate) fn is_alive(pid: Pid) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit_once(") ").is_some_and(|(_, fields)| !fields.starts_with(['Z', 'X']))
}

/// The parent of a process. That of a program is its keeper.
pub(crate) fn parent_of(pid: Pid) -> Pid {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("PPid:")).unwrap();
    Pid::from_raw(line.trim().parse().unwrap())
}

/// The highest resident memory of a process so far, in bytes.
pub(crate) fn peak_memory(pid: Pid) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() * 1_024
}

pub(crate) fn send(pid: Pid, signal: Signal) {
    kill(pid, signal).unwrap();
}
