//! `capstan exec`, through a node that does not have the instance.

use std::{
    fs::File,
    io::{Read, Write},
    process::{Output, Stdio},
};

use capstan_testing::Registry;
use capstan_types::Image;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use rustix::{
    pty::{self, OpenptFlags},
    termios::{LocalModes, Winsize, tcgetattr, tcsetwinsize},
};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    process::{Child, Command},
    time::timeout,
};

use crate::harness::{
    Cluster, PATIENCE, Plan,
    cli::User,
    lrps::{GUID, all_dead, call, desire, node_of, running, script},
    until,
};

/// Leaves a daemon that ignores SIGHUP, and prints its process id and its own.
const LINGERS: &str = "trap '' HUP; setsid sleep 600 & echo $! $$; exec sleep 600";

/// A user of a cluster that runs one instance.
struct Stage {
    cluster: Cluster,
    user: User,
    cell: u64,
}

/// A client on a terminal.
struct Terminal {
    master: File,
    slave: File,
    client: Child,
    shown: String,
}

impl Stage {
    async fn start(plan: Plan, mut lrp: Value) -> Self {
        let mut cluster = Cluster::start_newest(plan).await;
        call(&mut cluster, "PUT", "/cluster/v1/secrets/db", &json!(12_345_678), 200).await;
        lrp["process_guid"] = json!(GUID);
        lrp["domain"] = json!("tests");
        lrp["instances"] = json!(1);
        lrp["env"] = json!([{ "name": "COLOR", "value": "red" }]);
        lrp["secrets"] = json!({ "DB": "db" });
        desire(&mut cluster, &lrp).await;
        let cell = node_of(&running(&mut cluster, 1, |_| true).await[0]);
        let user = User::of(&cluster.addresses(&cluster.others(cell)));
        Self { cluster, user, cell }
    }

    async fn on_the_host() -> Self {
        Self::start(
            Plan::default(),
            json!({ "rootfs": "preloaded:host", "action": script("exec sleep 600") }),
        )
        .await
    }

    fn exec(&self, options: &[&str], script: &str) -> Command {
        let mut command =
            self.user.command(&[&["exec", GUID], options, &["--", "sh", "-c", script]].concat());
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        command
    }

    async fn run(&self, options: &[&str], script: &str, input: &[u8]) -> Output {
        let mut client = self.exec(options, script).spawn().unwrap();
        let mut stdin = client.stdin.take().unwrap();
        // The command may end before its input does.
        let (_, output) = tokio::join!(async move { stdin.write_all(input).await }, finish(client));
        output
    }

    /// Starts [`LINGERS`], and returns the ids of its processes.
    async fn linger(&self) -> (Child, Vec<i32>) {
        let mut client = self.exec(&[], LINGERS).spawn().unwrap();
        let mut line = String::new();
        let mut stdout = BufReader::new(client.stdout.as_mut().unwrap());
        timeout(PATIENCE, stdout.read_line(&mut line)).await.unwrap().unwrap();
        let pids: Vec<i32> = line.split_whitespace().map(|pid| pid.parse().unwrap()).collect();
        assert_eq!(pids.len(), 2, "{line}");
        (client, pids)
    }

    async fn streams_and_exit_codes_pass_unchanged(&self) {
        let ran = self.run(&[], "read name; echo $name $COLOR $DB; echo bad >&2; exit 7", b"ann\n").await;
        assert_eq!(shown(&ran), (Some(7), "ann red 12345678\n".into(), "bad\n".into()));

        let large: Vec<u8> =
            (0..2_000_000_u32).flat_map(|n| n.wrapping_mul(2_654_435_761).to_le_bytes()).collect();
        let ran = self.run(&[], "cat", &large).await;
        assert!(ran.status.success() && ran.stdout == large, "{} bytes, {:?}", ran.stdout.len(), ran.status);
        let ran = self.run(&[], "head -c 5", &large).await;
        assert_eq!((ran.status.code(), &ran.stdout[..]), (Some(0), &large[..5]));

        assert_eq!(self.run(&[], "kill -KILL $$", b"").await.status.code(), Some(137));
        let missing = self.user.run(&["exec", GUID, "--", "no-such-program"]).await;
        assert!(missing.code == 127 && missing.err.contains("no-such-program"), "{missing:?}");

        let mut client = self.exec(&[], "yes").spawn().unwrap();
        drop(client.stdout.take());
        assert_eq!(finish(client).await.status.code(), Some(141), "the reader has left");
    }

    async fn a_terminal_passes_keys_and_sizes(&self) {
        let script = "trap 'stty size' WINCH; trap 'exit 3' INT; stty size; read word; echo got $word $TERM; \
                      while :; do sleep 0.1; done";
        let mut terminal = Terminal::start(self.exec(&[], script));
        terminal.shows("30 100").await;
        assert!(!terminal.echoes(), "it is in raw mode");
        terminal.master.write_all(b"hi\r").unwrap();
        terminal.shows("got hi vt100\r\n").await;
        terminal.resize(40, 120);
        signal(&terminal.client, Signal::SIGWINCH);
        terminal.shows("40 120").await;
        terminal.master.write_all(b"\x03").unwrap();
        terminal.ends_restored(3).await;

        let mut terminal = Terminal::start(self.exec(&[], "echo up; exec sleep 600"));
        terminal.shows("up").await;
        signal(&terminal.client, Signal::SIGTERM);
        terminal.ends_restored(143).await;

        let (code, out, _) = shown(&self.run(&["-t"], "test -t 0 && wc -c", b"abcde").await);
        assert!(code == Some(0) && out.ends_with("5\r\n"), "{code:?} {out:?}");
    }
}

impl Terminal {
    fn start(mut command: Command) -> Self {
        let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
        let master = File::from(pty::openpt(flags).unwrap());
        pty::unlockpt(&master).unwrap();
        rustix::io::ioctl_fionbio(&master, true).unwrap();
        let slave = File::from(pty::ioctl_tiocgptpeer(&master, flags).unwrap());
        tcsetwinsize(&master, Winsize { ws_row: 30, ws_col: 100, ws_xpixel: 0, ws_ypixel: 0 }).unwrap();
        let stream = || slave.try_clone().unwrap();
        let client = command.env("TERM", "vt100").stdin(stream()).stdout(stream()).stderr(stream()).spawn();
        Self { master, slave, client: client.unwrap(), shown: String::new() }
    }

    fn resize(&self, rows: u16, columns: u16) {
        tcsetwinsize(&self.master, Winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 })
            .unwrap();
    }

    fn echoes(&self) -> bool {
        tcgetattr(&self.slave).unwrap().local_modes.contains(LocalModes::ECHO)
    }

    async fn shows(&mut self, text: &str) {
        until(text, async || {
            let before = self.shown.len();
            // It fails when there is nothing more to read.
            let _ = self.master.read_to_string(&mut self.shown);
            eprint!("{}", self.shown[before..].escape_debug());
            let is_shown = self.shown.contains(text);
            assert!(is_shown || self.client.try_wait().unwrap().is_none(), "{}", self.shown);
            is_shown.then_some(())
        })
        .await;
    }

    async fn ends_restored(mut self, code: i32) {
        let status = timeout(PATIENCE, self.client.wait()).await.unwrap().unwrap();
        assert_eq!((status.code(), self.echoes()), (Some(code), true), "{}", self.shown);
    }
}

async fn finish(client: Child) -> Output {
    timeout(PATIENCE, client.wait_with_output()).await.expect("the client ends").unwrap()
}

fn shown(output: &Output) -> (Option<i32>, String, String) {
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    (output.status.code(), text(&output.stdout), text(&output.stderr))
}

fn signal(client: &Child, signal: Signal) {
    kill(Pid::from_raw(client.id().unwrap().cast_signed()), signal).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_runs_beside_a_host_process_and_leaves_nothing_behind() {
    let mut stage = Stage::on_the_host().await;
    // The cell notices a killed client only after a while, so the other cases run meanwhile.
    let (mut killed, of_killed) = stage.linger().await;
    killed.kill().await.unwrap();
    let (patient, of_patient) = stage.linger().await;

    stage.streams_and_exit_codes_pass_unchanged().await;
    stage.a_terminal_passes_keys_and_sizes().await;
    let (code, _, error) = shown(&stage.run(&["--user", "no-such-user"], "true", b"").await);
    assert!(code == Some(125) && error.contains("no-such-user"), "{code:?} {error}");
    let (_, daemon, _) = shown(&stage.run(&[], "setsid sleep 600 & echo $!", b"").await);
    all_dead(&[daemon.trim().parse().unwrap()]).await;
    let (interrupted, pids) = stage.linger().await;
    signal(&interrupted, Signal::SIGINT);
    assert_eq!(finish(interrupted).await.status.code(), Some(130));
    all_dead(&pids).await;
    all_dead(&of_killed).await;

    // A session continues through another node, and ends with its instance.
    let entry = stage.cluster.others(stage.cell)[0];
    stage.cluster.node(entry).restart().await;
    kill(Pid::from_raw(of_patient[1]), None).expect("an idle command still runs");
    stage.user.done(&["lrp", "kill", GUID, "0"]).await;
    let (code, _, error) = shown(&finish(patient).await);
    assert!(code == Some(125) && error.contains("its instance has ended"), "{code:?} {error}");
    all_dead(&of_patient).await;

    let cell = until("another instance", async || {
        let cell = node_of(&running(&mut stage.cluster, 1, |_| true).await[0]);
        stage.run(&[], "true", b"").await.status.success().then_some(cell)
    })
    .await;
    let (orphan, pids) = stage.linger().await;
    stage.cluster.node(cell).kill();
    all_dead(&pids).await;
    stage.cluster.node(cell).start();
    let (code, _, error) = shown(&finish(orphan).await);
    assert!(code == Some(125) && error.contains("lost the command"), "{code:?} {error}");
    stage.cluster.all_ready().await;
    stage.cluster.end().await;
}

#[tokio::test]
async fn a_command_runs_in_a_container_and_leaves_nothing_behind() {
    if !capstan_testing::allow_containers() {
        return;
    }
    let registry = Registry::start();
    let image: Image = registry.image("busybox").parse().unwrap();
    let container = json!({ "args": ["sleep", "600"], "user": "app", "stop_signal": "SIGKILL" });
    let plan = Plan { cell: ", images = true", ..Plan::default() };
    let stage = Stage::start(plan, json!({ "rootfs": image.rootfs(), "container": container })).await;

    let inside = "id -un; cat /www/index.html";
    assert_eq!(shown(&stage.run(&[], inside, b"").await), (Some(0), "app\nhello\n".into(), String::new()));
    assert_eq!(shown(&stage.run(&["--user", "root"], inside, b"").await).1, "root\nhello\n");
    stage.streams_and_exit_codes_pass_unchanged().await;
    stage.a_terminal_passes_keys_and_sizes().await;

    let count = async || shown(&stage.run(&[], "ps | grep -c 'slee[p] 77'", b"").await).1;
    let client = stage.exec(&[], "trap '' HUP; n=77; sleep $n & sleep $n").spawn().unwrap();
    until("both processes", async || (count().await == "2\n").then_some(())).await;
    signal(&client, Signal::SIGINT);
    assert_eq!(finish(client).await.status.code(), Some(130));
    until("their end", async || (count().await == "0\n").then_some(())).await;
    stage.cluster.end().await;
}
