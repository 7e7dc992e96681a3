//! Three empty machines become a cluster with three commands, and other machines on their network can read
//! none of its data.
//!
//! The machines are network namespaces on one bridge. The test runs itself again as the first process of its
//! own namespaces, so all of this ends with that process.

use std::{
    env,
    fs::{self, File},
    io::Read,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
};

use capstan_testing::{Right, require, require_programs, shared_tempdir};
use nix::sys::socket::{
    AddressFamily, SockFlag, SockProtocol, SockType, setsockopt, socket, sockopt::RcvBufForce,
};
use serde_json::Value;

use crate::harness::{program, until, wire::Wire, without_settings};

/// The variable that passes the directory for the machines to the process that makes them.
const DIRECTORY: &str = "MACHINES_OF_TEST";
const TEST: &str =
    "cluster::machines::three_commands_on_three_empty_machines_make_a_cluster_that_nobody_can_read";
/// The last line of that process.
const DONE: &str = "three machines: done";
/// These texts cross the network, the second in a call without encryption.
const SECRET: &str = "marked-secret-4711";
const EXPOSED: &str = "marked-exposed-4711";

#[test]
fn three_commands_on_three_empty_machines_make_a_cluster_that_nobody_can_read() {
    if let Some(directory) = env::var_os(DIRECTORY) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        return runtime.block_on(in_new_namespaces(Path::new(&directory)));
    }
    let unshare = ["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"];
    if !require(Right::Namespaces) || !require_programs(&["unshare", "ip", "script"]) {
        return;
    }
    let directory = shared_tempdir();
    let mut again = without_settings(Path::new("unshare"));
    again.args(unshare).arg(env::current_exe().unwrap()).args(["--exact", TEST, "--nocapture"]);
    again.env("CAPSTAN_BIN", program());
    let output = again.env(DIRECTORY, directory.path()).output().unwrap();
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    println!("{said}");
    assert!(output.status.success() && said.contains(DONE), "see above");
}

#[expect(clippy::zombie_processes, reason = "the machines end with their namespace")]
async fn in_new_namespaces(directory: &Path) {
    connect_machines();
    let capture = Capture::start();
    let machines = [1, 2, 3].map(|number| Machine::new(number, directory));
    let [first, second, third] = &machines;

    // One command on each machine. The first one prints the others on its terminal.
    let _founder = first.server_on_a_terminal("--found");
    let printed = until("the printed command", async || {
        let text = fs::read_to_string(&first.terminal).ok()?;
        let (_, from_token) = text.split_once("--join ")?;
        from_token.split_once(char::is_whitespace).map(|(token, _)| token.to_owned())
    });
    let token = printed.await;
    let _others = [second, third].map(|machine| machine.server(&["--join", &token]));
    until("three voters", async || {
        let nodes: Value = serde_json::from_str(&first.capstan(&["node", "ls", "-o", "json"]).ok()?).ok()?;
        let votes = nodes.as_array()?.iter().filter(|node| node["votes"] == true).count();
        (votes == 3).then_some(())
    })
    .await;

    // A write at one node, and a read of another from a third machine, by the hash of the authority alone.
    first.capstan(&["variable", "put", "marked", SECRET]).unwrap();
    let authority = first.capstan(&["cluster", "ca"]).unwrap();
    let hash = authority.split_whitespace().find(|word| word.starts_with("sha256:")).expect("a hash");
    let admin = fs::read_to_string(first.data.join("admin-token")).unwrap();
    let call = ["--addr", "https://10.0.0.12:8641", "--ca", hash, "--token", admin.trim()];
    let read = third.capstan(&[&["variable", "get", "marked"][..], &call].concat()).unwrap();
    assert_eq!(read.trim_end(), SECRET);

    // This process is not on one of the machines, so it is no caller on loopback.
    let path = format!("/cluster/v1/variables/{EXPOSED}");
    let refused = Wire::to("10.0.0.11:8641".parse().unwrap()).call("GET", &path, &[], b"").await.unwrap();
    assert_eq!(refused.status, 400, "{}", refused.text());
    let expected = "this node serves plain HTTP only to its own machine; use https://10.0.0.11:8641";
    assert!(refused.text().contains(expected), "{}", refused.text());

    until("the capture of that call", async || (capture.exposed() > 0).then_some(())).await;
    assert_eq!(capture.secret(), 0, "a packet between the machines has the text");
    println!("{} KiB between the machines, without the marked text", capture.bytes() / 1024);
    println!("{DONE}");
}

/// Makes a bridge, and three machines on it with one address each. This process gets 10.0.0.1.
pub(super) fn connect_machines() {
    // `ip` keeps the names of namespaces in /run. Only this test sees the new one.
    run("mount -t tmpfs tmpfs /run");
    run("ip link add net type bridge");
    run("ip addr add 10.0.0.1/24 dev net");
    run("ip link set net up");
    for number in 1..=3 {
        run(&format!("ip netns add m{number}"));
        run(&format!("ip link add m{number} type veth peer name eth0 netns m{number}"));
        run(&format!("ip link set m{number} master net up"));
        run(&format!("ip -netns m{number} addr add 10.0.0.1{number}/24 dev eth0"));
        run(&format!("ip -netns m{number} link set eth0 up"));
        run(&format!("ip -netns m{number} link set lo up"));
    }
}

pub(super) fn run(line: &str) {
    let mut words = line.split(' ');
    let status = Command::new(words.next().expect("a program")).args(words).status().unwrap();
    assert!(status.success(), "{line}: {status}");
}

struct Machine {
    name: String,
    data: PathBuf,
    /// Everything that the node wrote on its terminal.
    terminal: PathBuf,
}

impl Machine {
    fn new(number: u64, directory: &Path) -> Self {
        let name = format!("m{number}");
        let data = directory.join(&name);
        let terminal = directory.join(format!("{name}.terminal"));
        Self { name, data, terminal }
    }

    /// A program on this machine.
    fn command(&self, program: &Path) -> Command {
        let mut command = without_settings(Path::new("ip"));
        command.args(["netns", "exec", &self.name]).arg(program).stdin(Stdio::null());
        command
    }

    fn server(&self, arguments: &[&str]) -> Child {
        let mut command = self.command(&program());
        command.arg("server").args(arguments).arg("--data").arg(&self.data).spawn().unwrap()
    }

    /// `script` gives the node a terminal, as long as its own input is open.
    fn server_on_a_terminal(&self, argument: &str) -> Child {
        let line = format!("exec {} server {argument} --data {}", program().display(), self.data.display());
        let mut command = self.command(Path::new("script"));
        command.args(["--quiet", "--flush", "--command", &line]).arg(&self.terminal);
        command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap()
    }

    /// Runs a client command on this machine, with the admin token if the node has one.
    fn capstan(&self, arguments: &[&str]) -> Result<String, String> {
        let mut command = self.command(&program());
        command.args(arguments);
        if let Ok(token) = fs::read_to_string(self.data.join("admin-token")) {
            command.env("CAPSTAN_TOKEN", token.trim());
        }
        let output = command.output().unwrap();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
    }
}

/// Reads all packets between the machines.
struct Capture(Arc<Seen>);

#[derive(Default)]
struct Seen {
    bytes: AtomicUsize,
    secret: AtomicUsize,
    exposed: AtomicUsize,
}

impl Capture {
    /// Without an address, the socket gets the packets of every interface in this namespace, which has the
    /// bridge. It works until the process ends.
    fn start() -> Self {
        let packets =
            socket(AddressFamily::Packet, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::EthAll);
        let packets = packets.unwrap();
        setsockopt(&packets, RcvBufForce, &(64 << 20)).unwrap();
        let seen = Arc::new(Seen::default());
        let of_thread = Arc::clone(&seen);
        thread::spawn(move || of_thread.read(File::from(packets)));
        Self(seen)
    }

    fn bytes(&self) -> usize {
        self.0.bytes.load(Ordering::Relaxed)
    }

    fn secret(&self) -> usize {
        self.0.secret.load(Ordering::Relaxed)
    }

    fn exposed(&self) -> usize {
        self.0.exposed.load(Ordering::Relaxed)
    }
}

impl Seen {
    fn read(&self, mut packets: File) {
        // The kernel may hand over up to 64 KiB as one packet.
        let mut packet = vec![0; 128 * 1024];
        while let Ok(count) = packets.read(&mut packet) {
            self.bytes.fetch_add(count, Ordering::Relaxed);
            for (text, found) in [(SECRET, &self.secret), (EXPOSED, &self.exposed)] {
                let text = text.as_bytes();
                let has_it = packet[..count].windows(text.len()).any(|window| window == text);
                found.fetch_add(usize::from(has_it), Ordering::Relaxed);
            }
        }
    }
}
