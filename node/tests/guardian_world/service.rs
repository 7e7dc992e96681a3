//! A guardian that runs as a service, and the nodes that it serves one after the other.

use std::{
    fs,
    os::unix::{fs::symlink, net::UnixDatagram},
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    time::Duration,
};

use capstan_guardian::{
    Guardian,
    client::{Client, InstanceClient, InstanceStarted, Reports},
    output::{Cursor, read_from},
    protocol::instance::{
        Destination, InstanceEnd, InstanceId, InstanceProcess, InstanceSpec, Output, ProcessPlacement,
        Resources, StepId,
    },
};
use capstan_model::ids::Incarnation;
use nix::{sys::signal::Signal, unistd::Pid};
use tempfile::TempDir;
use tokio::{
    task::{JoinHandle, spawn_blocking},
    time::timeout,
};

use super::{FIRST_INCARNATION, PATIENCE, pid_of, send};

/// The program under test.
pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_capstan");
/// The instance of all tests.
pub(crate) const ID: InstanceId = InstanceId(7);

pub(crate) struct Service {
    directory: TempDir,
    /// The path from which the guardian was started, a link at first.
    pub(crate) program: PathBuf,
    pub(crate) guardian: Child,
    /// Gets the messages for the supervisor of the guardian.
    supervisor: UnixDatagram,
}

/// A node that has begun an incarnation.
pub(crate) struct Node {
    pub(crate) client: Client,
    pub(crate) instances: InstanceClient,
    /// Ends when the guardian has closed the connection.
    reports: JoinHandle<()>,
}

/// The command that runs a service for a data directory.
pub(crate) fn command(program: &Path, data: &Path, node_wait: Duration) -> Command {
    let mut command = Command::new(program);
    command.args(["__guardian", "--serve"]).arg(data).arg(node_wait.as_millis().to_string());
    command.stdin(Stdio::null()).stdout(Stdio::null());
    command
}

impl Service {
    /// A service whose instances wait longer for the next node than any test takes.
    pub(crate) fn patient() -> Self {
        Self::start(Duration::from_secs(3_600))
    }

    /// Returns when the service listens.
    pub(crate) fn start(node_wait: Duration) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let [program, data, notify] = ["capstan", "data", "notify"].map(|name| directory.path().join(name));
        fs::create_dir(&data).unwrap();
        symlink(PROGRAM, &program).unwrap();
        let supervisor = UnixDatagram::bind(&notify).unwrap();
        supervisor.set_read_timeout(Some(PATIENCE)).unwrap();
        let guardian = command(&program, &data, node_wait).env("NOTIFY_SOCKET", &notify).spawn().unwrap();
        let service = Self { directory, program, guardian, supervisor };
        let mut message = [0; 100];
        let length = service.supervisor.recv(&mut message).expect("the service does not start");
        assert_eq!(&message[..length], b"READY=1");
        service
    }

    pub(crate) fn data(&self) -> PathBuf {
        self.directory.path().join("data")
    }

    /// A file for tests and processes to share. A process finds it in `../..`.
    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.data().join(name)
    }

    pub(crate) fn pid(&self) -> Pid {
        pid_of(&self.guardian)
    }

    /// Puts another program file at the path from which the guardian was started, as a package does.
    pub(crate) fn replace_program(&self, by: &Path) {
        let next = self.directory.path().join("next");
        fs::copy(by, &next).unwrap();
        fs::rename(next, &self.program).unwrap();
    }

    /// Starts a node from the present program. Returns when its incarnation has begun.
    pub(crate) async fn node(&self, boot: u64, keeps: bool) -> Node {
        let program = self.program.clone();
        let data = self.data();
        let reached = spawn_blocking(move || Guardian::reach_as(&program, &data)).await.unwrap();
        let guardian = reached.unwrap_or_else(|error| panic!("{error}")).expect("a service listens");
        let (client, reports) = Client::connect(guardian.socket).unwrap();
        let reports = tokio::spawn(follow(reports));
        let begun = client.begin(Incarnation { boot, ..FIRST_INCARNATION }, keeps);
        timeout(PATIENCE, begun).await.expect("the incarnation does not begin").unwrap();
        Node { instances: client.instances(), client, reports }
    }

    /// A script of the instance, whose output is part of its end.
    pub(crate) fn script(&self, number: u32, step: Option<StepId>, text: &str) -> InstanceSpec {
        InstanceSpec {
            process: InstanceProcess { instance: ID, number },
            program: "/bin/sh".to_owned(),
            args: vec!["-c".to_owned(), text.to_owned()],
            env: Vec::new(),
            home: self.file("instances").join(ID.to_string()),
            directory: None,
            user: None,
            open_files: None,
            resources: Resources::default(),
            output: Output::Held,
            place: ProcessPlacement::Inside { network: None },
            step,
            serves_containers: false,
            launch: None,
        }
    }

    /// The output of the instance, which [`Service::lines`] reads.
    pub(crate) fn output(&self) -> Destination {
        Destination { directory: self.file("output"), source: "APP".to_owned(), version: None }
    }

    pub(crate) fn lines(&self) -> Vec<String> {
        let page = read_from(&self.output().directory, Cursor::default(), u64::MAX).unwrap();
        page.records.into_iter().map(|record| record.text).collect()
    }

    /// Stops the guardian as a supervisor does.
    pub(crate) fn stop(&mut self) -> ExitStatus {
        send(self.pid(), Signal::SIGTERM);
        self.guardian.wait().unwrap()
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        if self.guardian.try_wait().is_ok_and(|ended| ended.is_none()) {
            self.stop();
        }
    }
}

async fn follow(mut reports: Reports) {
    while let Ok(Some(_)) = reports.next().await {}
    reports.close();
}

impl Node {
    /// Starts a process, and waits until its program was executed.
    pub(crate) async fn start(&self, spec: InstanceSpec) -> InstanceStarted {
        let mut started = self.instances.start(spec).await.unwrap();
        timeout(PATIENCE, &mut started.executed).await.unwrap().expect("the program was not executed");
        started
    }

    /// Waits for the end of a process that this node starts or continues.
    pub(crate) async fn run(&self, spec: InstanceSpec) -> InstanceEnd {
        end_of(self.instances.start(spec).await.unwrap()).await
    }

    /// Closes the connection, as the end of the process does. Returns when the guardian has ended the jobs.
    pub(crate) async fn leave(self) {
        self.client.hang_up();
        timeout(PATIENCE, self.reports).await.expect("the guardian keeps the connection").unwrap();
    }
}

pub(crate) async fn end_of(started: InstanceStarted) -> InstanceEnd {
    timeout(PATIENCE, started.end).await.expect("the process does not end").unwrap()
}
