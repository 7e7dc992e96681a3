//! The process of `capstan server`: its signals, its exit codes and its files.

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream},
    os::unix::{fs::PermissionsExt, net::UnixDatagram, process::CommandExt},
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    time::{Duration, Instant},
};

use capstan_client::{
    Client, ClientOptions, ReadOptions,
    cluster::{AuthChange, InvitationCreate, SpecText, SpecsContent, SpecsPush, TokenCreate},
};
use capstan_testing::{Right, require, shared_tempdir};
use nix::{
    sys::signal::{Signal, kill},
    unistd::{Pid, geteuid},
};

use crate::{harness, ports::free_address};

/// The time limit of each wait, enough for a busy machine.
const PATIENCE: Duration = Duration::from_secs(60);
/// A user without any rights.
const NOBODY: u32 = 65_534;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// An empty data directory. Dropping it also deletes the work directory beside it.
struct DataDirectory {
    path: PathBuf,
    _above: tempfile::TempDir,
}

impl DataDirectory {
    fn new() -> Self {
        let above = shared_tempdir();
        let path = above.path().join("data");
        std::fs::create_dir(&path).unwrap();
        Self { path, _above: above }
    }

    fn path(&self) -> &Path {
        &self.path
    }
}

/// A cluster with one node.
struct Node {
    process: Child,
    http: SocketAddr,
}

impl Node {
    /// Starts node `id`, the only voter, on this data directory.
    fn start(id: u64, data: &Path, more: &[&str]) -> Self {
        let (mut command, http) = server(id, data, more);
        Self { process: command.stdin(Stdio::piped()).spawn().unwrap(), http }
    }

    fn client(&self) -> Client {
        Client::with_options(vec![self.http.to_string()], ClientOptions::default()).unwrap()
    }

    /// The names of the requests it knows.
    async fn request_names(&self) -> Vec<String> {
        self.client().request_list().await.unwrap().into_iter().map(|entry| entry.name).collect()
    }

    /// The cluster's specs, once there are any.
    async fn seeded(&self) -> SpecsContent {
        let client = self.client();
        let start = Instant::now();
        loop {
            match client.specs_version("current", ReadOptions::default()).await {
                Ok(content) => return content,
                Err(error) => assert!(error.is_not_found() && start.elapsed() < PATIENCE, "{error}"),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn ready(&mut self) {
        let client = self.client();
        let start = Instant::now();
        while !client.ready().await.is_ok_and(|response| response.ready) {
            assert_eq!(self.process.try_wait().unwrap(), None, "it ended");
            assert!(start.elapsed() < PATIENCE, "waited too long for the node");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.process.id().try_into().unwrap()), signal).unwrap();
    }

    /// Waits for the end of the process.
    async fn ended(&mut self) -> ExitStatus {
        let start = Instant::now();
        loop {
            if let Some(status) = self.process.try_wait().unwrap() {
                return status;
            }
            assert!(start.elapsed() < PATIENCE, "waited too long for the node's end");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// The command `capstan server` for node `id`, the only voter, on this data directory; and the address of its
/// API.
fn server(id: u64, data: &Path, more: &[&str]) -> (Command, SocketAddr) {
    server_at(Path::new(env!("CARGO_BIN_EXE_capstan")), id, data, more)
}

/// As [`server`], with this binary.
fn server_at(program: &Path, id: u64, data: &Path, more: &[&str]) -> (Command, SocketAddr) {
    let http = free_address();
    let peer = free_address();
    let mut command = Command::new(program);
    command
        .args(["server", "--node-id", &id.to_string(), "--voter", &format!("{id}={peer},{http}")])
        .arg("--data")
        .arg(data)
        .args(more);
    (command, http)
}

/// A directory with all rights for all users, and a copy of the program in it. Other users may have no access to
/// the directory of the build.
fn open_directory() -> (tempfile::TempDir, PathBuf) {
    let directory = shared_tempdir();
    let program = directory.path().join("capstan");
    std::fs::copy(env!("CARGO_BIN_EXE_capstan"), &program).unwrap();
    (directory, program)
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn guardian_of(data: &Path) -> Option<Pid> {
    let name = data.to_str().unwrap();
    std::fs::read_dir("/proc").unwrap().find_map(|entry| {
        let pid: i32 = entry.ok()?.file_name().to_str()?.parse().ok()?;
        let command = std::fs::read(format!("/proc/{pid}/cmdline")).ok()?;
        let command = String::from_utf8_lossy(&command);
        (command.contains("__guardian") && command.contains(name)).then_some(Pid::from_raw(pid))
    })
}

#[tokio::test]
async fn other_machines_can_call_once_auth_is_required() {
    let data = DataDirectory::new();
    let everywhere = |port: u16| format!("0.0.0.0:{port}");
    let address = free_address();
    let flags = ["--http-listen", &everywhere(address.port())];
    let (mut command, _) = server(1, data.path(), &flags);
    let refused = command.stdin(Stdio::null()).output().unwrap();
    let said = String::from_utf8_lossy(&[refused.stdout, refused.stderr].concat()).into_owned();
    assert_eq!(refused.status.code(), Some(78), "{said}");
    assert!(said.contains("auth is not required"), "{said}");

    let mut node = Node::start(1, data.path(), &[]);
    node.ready().await;
    let client = node.client();
    let root =
        TokenCreate { name: "root".to_owned(), roles: vec!["admin".to_owned()], expires_in_seconds: None };
    let root = client.create_token(&root).await.unwrap().token;
    let require = AuthChange { required: Some(true), ..AuthChange::default() };
    assert!(client.with_token(&root).unwrap().change_auth(&require).await.unwrap().required);
    node.signal(Signal::SIGTERM);
    assert!(node.ended().await.success());

    let (mut command, _) = server(1, data.path(), &flags);
    let mut node = Node { process: command.stdin(Stdio::piped()).spawn().unwrap(), http: address };
    node.ready().await;
    assert_eq!(node.client().auth().await.unwrap_err().status(), Some(401));
    let known = node.client().with_token(&root).unwrap();
    assert_eq!(known.auth().await.unwrap().caller.name, "root");
    assert_eq!(known.cluster_status().await.unwrap().alarms, Vec::<String>::new());
    let open = AuthChange { required: Some(false), ..AuthChange::default() };
    known.change_auth(&open).await.unwrap();
    let alarms = known.cluster_status().await.unwrap().alarms;
    assert!(alarms.iter().any(|alarm| alarm.contains("auth is no longer required")), "{alarms:?}");
}

#[tokio::test]
async fn the_owner_of_the_data_directory_can_get_a_new_token() {
    let data = DataDirectory::new();
    let mut node = Node::start(1, data.path(), &[]);
    node.ready().await;
    let client = node.client();
    let root =
        TokenCreate { name: "root".to_owned(), roles: vec!["ops".to_owned()], expires_in_seconds: None };
    let root = client.create_token(&root).await.unwrap().token;
    let require = AuthChange {
        required: Some(true),
        admin_roles: Some(vec!["ops".to_owned()]),
        ..AuthChange::default()
    };
    client.with_token(&root).unwrap().change_auth(&require).await.unwrap();
    node.signal(Signal::SIGTERM);
    assert!(node.ended().await.success());

    // The token is lost.
    drop(root);
    let wanted = data.path().join("admin-token.wanted");
    let told = data.path().join("admin-token");
    std::fs::write(&wanted, "").unwrap();
    let mut node = Node::start(1, data.path(), &[]);
    node.ready().await;
    let start = Instant::now();
    while wanted.exists() {
        assert!(start.elapsed() < PATIENCE, "no token is made");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    assert_eq!(std::fs::metadata(&told).unwrap().permissions().mode() & 0o777, 0o600);
    let token = std::fs::read_to_string(&told).unwrap();
    let back = node.client().with_token(token.trim()).unwrap();
    let me = back.auth().await.unwrap().caller;
    assert_eq!((me.name.as_str(), me.roles), ("recovered", vec!["ops".to_owned()]));
    let listed = back.tokens().await.unwrap();
    let made = listed.iter().find(|made| Some(&made.id) == me.token.as_ref()).unwrap();
    assert_eq!((made.created_by.as_str(), &made.expires_at), ("data directory of node 1", &None));
    node.signal(Signal::SIGTERM);
    assert!(node.ended().await.success());

    // The next start creates no further token.
    let mut node = Node::start(1, data.path(), &[]);
    node.ready().await;
    let back = node.client().with_token(token.trim()).unwrap();
    let tokens = back.tokens().await.unwrap();
    assert_eq!(tokens.iter().filter(|token| token.name == "recovered").count(), 1);
}

#[tokio::test]
async fn a_cluster_is_founded_with_one_flag_and_requires_tokens() {
    let data = DataDirectory::new();
    let http = free_address();
    let peer = free_address();
    let start = |more: &[&str]| {
        let mut command = harness::capstan();
        command.args(["server", "--http-listen", &http.to_string(), "--peer-listen", &peer.to_string()]);
        command.arg("--data").arg(data.path()).args(more).stdin(Stdio::piped()).stdout(Stdio::piped());
        Node { process: command.spawn().unwrap(), http }
    };
    assert_eq!(start(&[]).ended().await.code(), Some(78), "an empty directory founds nothing by itself");

    let mut node = start(&["--found"]);
    node.ready().await;
    assert_eq!(node.client().auth().await.unwrap_err().status(), Some(401));
    let file = data.path().join("admin-token");
    assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    let token = std::fs::read_to_string(&file).unwrap();
    let admin = node.client().with_token(token.trim()).unwrap();
    assert_eq!(admin.auth().await.unwrap().caller.name, "admin");
    let founded = admin.cluster_status().await.unwrap().cluster_id;
    node.signal(Signal::SIGTERM);
    assert!(node.ended().await.success());
    let mut said = String::new();
    node.process.stdout.take().unwrap().read_to_string(&mut said).unwrap();
    assert!(
        said.starts_with("bootstrapped cluster ") && said.contains("next: run capstan node invite"),
        "{said}"
    );
    assert!(!said.contains("cap1-"), "only a terminal gets a secret: {said}");

    // The flag has no effect any more.
    for more in [&[][..], &["--found"]] {
        let mut node = start(more);
        node.ready().await;
        let admin = node.client().with_token(token.trim()).unwrap();
        assert_eq!(admin.cluster_status().await.unwrap().cluster_id, founded);
        assert_eq!(std::fs::read_to_string(&file).unwrap(), token);
        node.signal(Signal::SIGTERM);
        assert!(node.ended().await.success());
    }
}

#[tokio::test]
async fn a_signal_stops_a_node_and_it_can_start_again() {
    let data = DataDirectory::new();
    for signal in [Signal::SIGTERM, Signal::SIGINT, Signal::SIGUSR1] {
        let mut node = Node::start(1, data.path(), &[]);
        node.ready().await;
        node.signal(signal);
        let status = node.ended().await;
        assert!(status.success(), "{signal}: {status}");
        assert_eq!(guardian_of(data.path()), None, "its guardian ends before it");
    }
}

#[tokio::test]
async fn systemd_learns_that_a_node_serves_and_makes_progress() {
    let data = DataDirectory::new();
    let path = data.path().join("notify");
    let systemd = UnixDatagram::bind(&path).unwrap();
    systemd.set_read_timeout(Some(PATIENCE)).unwrap();
    let (mut command, http) = server(1, &data.path().join("data"), &[]);
    command.env("NOTIFY_SOCKET", &path).env("WATCHDOG_USEC", "300000").stdin(Stdio::piped());
    let mut node = Node { process: command.spawn().unwrap(), http };
    let wait_for = |wanted: &str| {
        let mut buffer = [0; 64];
        while systemd.recv(&mut buffer).map(|length| &buffer[..length] != wanted.as_bytes()).unwrap() {}
    };
    wait_for("READY=1");
    node.client().health().await.expect("a ready node answers");
    // The parts of the node have responded at least once between these.
    for _ in 0..3 {
        wait_for("WATCHDOG=1");
    }
    drop(systemd);
    node.signal(Signal::SIGTERM);
    assert!(node.ended().await.success());
}

#[tokio::test]
async fn a_supervised_node_ends_with_its_standard_input() {
    let data = DataDirectory::new();
    let mut node = Node::start(1, data.path(), &["--supervised"]);
    node.ready().await;
    drop(node.process.stdin.take());
    let status = node.ended().await;
    assert!(status.success(), "{status}");
}

#[tokio::test]
async fn a_guardian_service_needs_a_data_directory() {
    let directory = shared_tempdir();
    let file = directory.path().join("file");
    std::fs::write(&file, "").unwrap();
    let run = |flags: &[&str]| {
        let output = harness::capstan().arg("guardian").args(flags).output().unwrap();
        (output.status.code(), String::from_utf8(output.stderr).unwrap())
    };
    let (code, said) = run(&[]);
    assert_eq!(code, Some(78), "{said}");
    assert!(said.starts_with("capstan: no data directory: name it with --data"), "{said}");
    let (code, said) = run(&["--data", file.to_str().unwrap()]);
    assert_eq!(code, Some(78), "{said}");
    assert!(said.starts_with("capstan: cannot use the data directory "), "{said}");
}

#[tokio::test]
async fn without_its_guardian_it_exits_with_70() {
    let data = DataDirectory::new();
    let mut node = Node::start(1, data.path(), &[]);
    node.ready().await;
    kill(guardian_of(data.path()).unwrap(), Signal::SIGKILL).unwrap();
    assert_eq!(node.ended().await.code(), Some(70));
}

#[tokio::test]
async fn on_another_nodes_directory_it_exits_with_78() {
    let data = DataDirectory::new();
    let mut first = Node::start(1, data.path(), &[]);
    first.ready().await;
    first.signal(Signal::SIGTERM);
    first.ended().await;
    assert_eq!(Node::start(2, data.path(), &[]).ended().await.code(), Some(78));
}

#[tokio::test]
async fn on_a_directory_in_use_it_exits_with_74_and_the_first_node_runs_on() {
    let data = DataDirectory::new();
    let mut first = Node::start(1, data.path(), &[]);
    first.ready().await;
    assert_eq!(Node::start(1, data.path(), &[]).ended().await.code(), Some(74));
    assert_eq!(first.process.try_wait().unwrap(), None);
    first.ready().await;
}

#[tokio::test]
async fn a_taken_address_exits_with_78_before_the_data_is_touched() {
    let data = DataDirectory::new();
    let taken = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let mut node = Node::start(1, &data.path().join("data"), &["--http-listen", &address]);
    assert_eq!(node.ended().await.code(), Some(78));
    assert_eq!(std::fs::read_dir(data.path().join("data")).unwrap().count(), 0);
}

#[tokio::test]
async fn data_of_another_user_is_named_and_ends_the_node_with_78() {
    if !require(Right::SwitchUsers) {
        return;
    }
    let (directory, program) = open_directory();
    let data = directory.path().join("data");
    let mut first = Node::start(1, &data, &[]);
    first.ready().await;
    first.signal(Signal::SIGTERM);
    first.ended().await;
    // Only the directory gets another owner, not the files in it.
    std::os::unix::fs::chown(&data, Some(NOBODY), Some(NOBODY)).unwrap();
    let (mut command, _) = server_at(&program, 1, &data, &[]);
    let output = command.uid(NOBODY).gid(NOBODY).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(78), "{said}");
    assert!(said.contains(" belongs to user root and this node runs as "), "{said}");
}

/// Sends a call, and returns the status line of the response. Keeps the connection open.
fn call(mut connection: &TcpStream, method_and_path: &str, body: &[u8]) -> String {
    let head = format!("{method_and_path} HTTP/1.1\r\nHost: a\r\nContent-Length: {}\r\n\r\n", body.len());
    connection.write_all(&[head.as_bytes(), body].concat()).unwrap();
    let mut reader = BufReader::new(connection);
    let mut lines = Vec::new();
    while lines.last().is_none_or(|line| line != "\r\n") {
        let mut line = String::new();
        assert!(reader.read_line(&mut line).unwrap() > 0, "the node closed the connection after {lines:?}");
        lines.push(line.to_ascii_lowercase());
    }
    let length = lines.iter().find_map(|line| line.strip_prefix("content-length: ")?.trim_end().parse().ok());
    reader.take(length.unwrap_or(0)).read_to_end(&mut Vec::new()).unwrap();
    lines.swap_remove(0)
}

#[tokio::test]
async fn callers_beyond_the_limit_of_open_files_are_refused_and_writes_succeed() {
    let data = DataDirectory::new();
    let (server, http) = server(1, data.path(), &[]);
    let mut command = Command::new("sh");
    command.args(["-c", "ulimit -Sn 256 && ulimit -Hn 512 && exec \"$@\"", "sh"]);
    command.arg(server.get_program()).args(server.get_args()).stdin(Stdio::piped());
    let mut node = Node { process: command.spawn().unwrap(), http };
    node.ready().await;
    let mut served = Vec::new();
    let refused = loop {
        let connection = TcpStream::connect(http).unwrap();
        connection.set_read_timeout(Some(PATIENCE)).unwrap();
        let status = call(&connection, "GET /health", b"");
        if !status.contains(" 200 ") {
            break status;
        }
        served.push(connection);
        assert!(served.len() < 512, "the node refused no caller");
    };
    assert!(refused.contains(" 503 "), "{refused}");
    assert!(served.len() >= 100, "{} callers were served", served.len());
    // So many bytes need new files for the log and the state.
    for number in 0..400 {
        let status =
            call(&served[0], &format!("PUT /cluster/v1/variables/v{}", number % 40), &[b'v'; 60_000]);
        assert!(status.contains(" 20"), "{status}");
    }
    assert_eq!(node.process.try_wait().unwrap(), None, "it ended");
}

#[tokio::test]
async fn a_node_that_cannot_make_the_configured_networks_exits_with_78() {
    let (directory, program) = open_directory();
    let (mut command, _) = server_at(&program, 1, &directory.path().join("data"), &["--cell-netns", "true"]);
    if geteuid().is_root() {
        command.uid(NOBODY).gid(NOBODY);
    }
    let output = command.output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(78), "{said}");
    assert!(said.contains("capstan: cell.netns = true, but this node cannot make networks: "), "{said}");
    assert!(!directory.path().join("data").exists(), "the data directory was created");
}

#[tokio::test]
async fn a_node_that_cannot_limit_instances_logs_it_once_and_its_cell_shows_it() {
    if !require(Right::SwitchUsers) {
        return;
    }
    let (directory, program) = open_directory();
    let log = std::fs::File::create(directory.path().join("log")).unwrap();
    let (mut command, http) = server_at(&program, 1, &directory.path().join("data"), &[]);
    command.uid(NOBODY).gid(NOBODY).stdin(Stdio::piped()).stderr(log.try_clone().unwrap()).stdout(log);
    let mut node = Node { process: command.spawn().unwrap(), http };
    node.ready().await;
    let start = Instant::now();
    let cell = loop {
        if let Some(cell) = node.client().cell_statuses().await.unwrap().pop() {
            break cell;
        }
        assert!(start.elapsed() < PATIENCE, "waited in vain for the cell");
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    assert!(!cell.isolation.own_network);
    let unlimited: Vec<_> = cell.isolation.unlimited.iter().map(|it| &*it.limit).collect();
    assert_eq!(unlimited, ["memory", "cpu"]);
    node.signal(Signal::SIGTERM);
    node.ended().await;
    let log = std::fs::read_to_string(directory.path().join("log")).unwrap();
    for unlimited in cell.isolation.unlimited {
        let words = format!("limit={} reason={}", unlimited.limit, unlimited.reason);
        let said = log.lines().filter(|line| line.contains("WARN") && line.contains(&words));
        assert_eq!(said.count(), 1, "{words} in {log}");
    }
}

const SPEC: &str = "sequences:\n  NAME:\n    request: true\n    args: {}\n    nodes:\n      one:\n        category: job\n        type: noop\n        args: []\n        sets: []\n        deps: []\n";

#[tokio::test]
async fn the_first_specs_are_those_of_the_directory_and_later_ones_are_pushed() {
    let data = DataDirectory::new();
    let specs = tempfile::tempdir().unwrap();
    let put = |name: &str, text: &str| std::fs::write(specs.path().join(name), text).unwrap();
    put("a.yaml", &SPEC.replace("NAME", "first"));
    let flags = ["--specs", specs.path().to_str().unwrap()];
    let mut node = Node::start(1, data.path(), &flags);
    node.ready().await;
    let client = node.client();
    let first = node.seeded().await;
    assert_eq!((first.version.number, &*first.version.pushed_by), (1, "specs.directory"));
    assert_eq!(node.request_names().await, ["first"]);
    assert_eq!(client.cluster_status().await.unwrap().specs.as_ref(), Some(&first.version.version));

    // Changes in the directory have no effect, neither at a signal nor at a start.
    put("a.yaml", &SPEC.replace("NAME", "other"));
    node.signal(Signal::SIGHUP);
    let mut files = first.files;
    files.push(SpecText { path: "b.yaml".to_owned(), text: SPEC.replace("NAME", "second") });
    let pushed = client.push_specs(&SpecsPush { files }, Some(&first.version.version)).await.unwrap();
    assert!(pushed.changed);
    assert_eq!(node.request_names().await, ["first", "second"]);
    node.signal(Signal::SIGTERM);
    node.ended().await;
    let mut node = Node::start(1, data.path(), &flags);
    node.ready().await;
    assert_eq!(node.request_names().await, ["first", "second"]);
    assert_eq!(node.client().specs(ReadOptions::default()).await.unwrap().versions.len(), 2);
}

/// A node without configured voters, which keeps its addresses and its data across starts.
struct Machine {
    directory: tempfile::TempDir,
    http: SocketAddr,
    peer: SocketAddr,
}

impl Machine {
    fn new() -> Self {
        Self { directory: shared_tempdir(), http: free_address(), peer: free_address() }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn start(&self, more: &[&str]) -> Node {
        let log = std::fs::File::create(self.path("log")).unwrap();
        let mut command = harness::capstan();
        command.args(["server", "--cell-enabled", "false", "--http-listen", &self.http.to_string()]);
        command.args(["--peer-listen", &self.peer.to_string()]).arg("--data").arg(self.path("data"));
        command.args(more).stdin(Stdio::piped()).stdout(log.try_clone().unwrap()).stderr(log);
        Node { process: command.spawn().unwrap(), http: self.http }
    }

    /// Starts the node, waits until it is ready, and stops it.
    async fn run(&self, more: &[&str]) {
        let mut node = self.start(more);
        node.ready().await;
        node.signal(Signal::SIGTERM);
        assert!(node.ended().await.success(), "{}", self.log());
    }

    /// The output of the last start.
    fn log(&self) -> String {
        std::fs::read_to_string(self.path("log")).unwrap()
    }

    fn admin(&self, node: &Node) -> Client {
        node.client()
            .with_token(std::fs::read_to_string(self.path("data/admin-token")).unwrap().trim())
            .unwrap()
    }
}

#[tokio::test]
async fn a_join_token_may_stay_but_one_of_another_cluster_ends_the_node() {
    let first = Machine::new();
    let member = Machine::new();
    let image = Machine::new();
    let mut founder = first.start(&["--found"]);
    founder.ready().await;
    let invite = async || first.admin(&founder).invite(&InvitationCreate::default()).await.unwrap().token;

    let used = invite().await;
    member.run(&["--join", &used]).await;
    member.run(&["--join", &used]).await;
    assert!(member.log().contains("not joining"), "{}", member.log());

    image.run(&["--found"]).await;
    let token = invite().await;
    std::fs::write(image.path("data/join.wanted"), &token).unwrap();
    for flags in [&[][..], &["--join", &token]] {
        assert_eq!(image.start(flags).ended().await.code(), Some(78), "{}", image.log());
        assert!(image.log().contains("next: to join, empty the data directory"), "{}", image.log());
    }

    // Nobody can tell the node whose token this is.
    drop(founder);
    image.run(&["--join", &token]).await;
    assert!(image.log().contains("if the join token is of another cluster"), "{}", image.log());
}

#[tokio::test]
async fn a_restore_reads_a_pipe_and_says_what_it_has_not_done() {
    let old = Machine::new();
    let piped = Machine::new();
    let late = Machine::new();
    let backups = old.path("backups");
    std::fs::create_dir(&backups).unwrap();
    let directory = backups.to_str().unwrap();
    let _node = old.start(&["--found", "--backup-directory", directory, "--backup-log", "true"]);
    let backup = until("a backup", || newest(&backups, "backup")).await;
    until("a log", || newest(&backups, "log")).await;

    let mut node = piped.start(&["--restore", "-"]);
    node.process.stdin.take().unwrap().write_all(&std::fs::read(backup).unwrap()).unwrap();
    until("the restore", || piped.log().find("restored the state of")).await;
    node.signal(Signal::SIGTERM);
    node.ended().await;
    let _again = piped.start(&["--restore", "-"]);
    until("the start", || piped.log().find("opened the store")).await;
    assert!(piped.log().contains("the backup is NOT restored"), "{}", piped.log());

    let _late = late.start(&["--restore", directory, "--until", "2100-01-01T00:00:00Z"]);
    until("the restore", || late.log().find("restored the state of")).await;
    assert!(late.log().contains("before --until 2100-01-01T00:00:00Z"), "{}", late.log());
}

#[tokio::test]
async fn a_node_whose_backup_log_is_deleted_makes_a_new_backup() {
    let machine = Machine::new();
    let backups = machine.path("backups");
    std::fs::create_dir(&backups).unwrap();
    let mut node =
        machine.start(&["--found", "--backup-directory", backups.to_str().unwrap(), "--backup-log", "true"]);
    node.ready().await;
    let first = until("a backup", || newest(&backups, "backup")).await;
    std::fs::remove_file(first).unwrap();
    std::fs::remove_file(until("a log", || newest(&backups, "log")).await).unwrap();
    until("the warning", || machine.log().find("the backup log was taken away")).await;
    until("another backup", || newest(&backups, "backup")).await;
}

/// The last file by name with this extension.
fn newest(directory: &Path, extension: &str) -> Option<PathBuf> {
    let files = std::fs::read_dir(directory).unwrap().map(|file| file.unwrap().path());
    files.filter(|path| path.extension().is_some_and(|found| found == extension)).max()
}

async fn until<T>(what: &str, found: impl Fn() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(found) = found() {
            return found;
        }
        assert!(start.elapsed() < PATIENCE, "waited too long for {what}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[tokio::test]
async fn an_address_that_the_machine_does_not_have_yet_exits_with_1() {
    // RFC 5737 reserves this network for documentation.
    for flag in ["--http-listen", "--endpoints-dns"] {
        let data = DataDirectory::new();
        let mut node = Node::start(1, data.path(), &[flag, "203.0.113.77:8641"]);
        assert_eq!(node.ended().await.code(), Some(1), "{flag}");
    }
}

#[tokio::test]
async fn secret_flags_take_effect_and_are_hidden_from_other_users() {
    let data = DataDirectory::new();
    let flags =
        ["--peer-secret", "marked-0123456789", "--receptor-username=ann", "--receptor-password=marked"];
    let mut node = Node::start(1, data.path(), &flags);
    node.ready().await;
    let read = |name| std::fs::read_to_string(format!("/proc/{}/{name}", node.process.id())).unwrap();
    assert!(!read("cmdline").contains("marked"), "{}", read("cmdline"));
    assert_eq!(read("comm"), "capstan\n");
    let refused = node.client().with_credentials("ann", "marked").desired_lrp("none").await.unwrap_err();
    assert_eq!(refused.status(), Some(404));
}
