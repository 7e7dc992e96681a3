//! A guardian service keeps steps and workspaces while their node is away, for their grace period.

use std::{fs, path::PathBuf};

use nix::{sys::signal::Signal, unistd::Pid};
use tokio::task::JoinHandle;

use crate::{
    guardian_world::{is_alive, parent_of, send},
    harness::{
        Cluster, Node, Plan,
        cli::{Ran, User},
        program, until,
    },
};

const TIMING: &str = "lease = \"3s\"\nowner_lost_after = \"6s\"";
const SERVER: u64 = 2;

/// `capstan run` of a file.
struct Run {
    name: String,
    /// The prefix of its files.
    files: PathBuf,
    user: User,
    ran: JoinHandle<Ran>,
    /// The process that has reached `HOLD`.
    pid: Pid,
}

impl Run {
    /// Returns when a script has reached `HOLD`, where it waits for [`Self::release`]. It fails if it gets there twice.
    async fn start(cluster: &mut Cluster, id: u64, name: &str, text: &str) -> Self {
        let name = format!("{name}{id}");
        let files = cluster.directory.path().join(&name);
        let hold = "set -C; echo $$ >$FILES.pid; until test -e $FILES.go; do sleep 0.1; done";
        let head =
            format!("where: {{name: {}}}\nenv: {{FILES: {}}}\n", machine(cluster, id).name, files.display());
        let file = files.with_extension("yaml");
        fs::write(&file, head + &text.replace("HOLD", hold)).unwrap();
        let [user, caller] = [(); 2].map(|()| User::of(&cluster.addresses(&[1, 3])));
        let mut ran = tokio::spawn(async move { caller.run(&["run", file.to_str().unwrap()]).await });
        let pid = until("the step", async || {
            assert!(!ran.is_finished(), "{:?}", (&mut ran).await);
            fs::read_to_string(files.with_extension("pid")).ok()?.trim().parse().ok().map(Pid::from_raw)
        })
        .await;
        Self { name, files, user, ran, pid }
    }

    async fn request(&self, command: &str) -> Ran {
        let found = self.user.json(&["request", "ls", "--type", &format!("run:{}", self.name)]).await;
        self.user.run(&["request", command, found[0]["id"].as_str().unwrap()]).await
    }

    async fn shows(&self, text: &str) {
        until(text, async || self.request("show").await.out.contains(text).then_some(())).await;
    }

    async fn release(&self) {
        fs::write(self.files.with_extension("go"), "").unwrap();
        self.dies().await;
    }

    async fn dies(&self) {
        until("the end of the step", async || (!is_alive(self.pid)).then_some(())).await;
    }

    /// Returns all that the command has printed.
    async fn ends(self, is_complete: bool, text: &str) -> String {
        let Ran { code, out, err } = self.ran.await.unwrap();
        let all = out + &err;
        assert!((code == 0) == is_complete && all.contains(text), "{} exited with {code}: {all}", self.name);
        all
    }
}

fn machine(cluster: &mut Cluster, id: u64) -> &mut Node {
    if id <= 3 { cluster.node(id) } else { cluster.worker(id) }
}

async fn guarded() -> Cluster {
    Cluster::start_newest(Plan { guardians: true, cables: true, timing: TIMING, ..Plan::default() }).await
}

async fn start_and_adopt(node: &mut Node) {
    let before = node.logged("adopted");
    node.start();
    until("the adoption", async || (node.logged("adopted") > before).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_step_outlasts_an_upgrade_crashes_and_the_loss_of_the_majority() {
    let mut cluster = guarded().await;
    let token = cluster.invite_workers(1).await;
    let worker = cluster.place_worker("");
    cluster.worker(worker).install(&program());
    cluster.join_worker(worker, &token).await;
    let file = "workspace: true
steps:
  a:
    run: echo file >kept; echo o=output >>$CAPSTAN_OUTPUT; seq 20000; HOLD; seq 20001 40000
    grace: 10m
    artifacts: [kept]
  b: {run: 'echo $O $(cat kept)', env: {O: '${{ steps.a.o }}'}}";
    let mut runs = Vec::new();
    for id in [SERVER, worker] {
        let run = Run::start(&mut cluster, id, "long", file).await;
        let node = machine(&mut cluster, id);
        node.stop_to_restart().await;
        if id == worker {
            node.install(&program());
        }
        start_and_adopt(node).await;
        node.kill();
        start_and_adopt(node).await;
        node.kill();
        run.shows("may still run the step").await;
        start_and_adopt(node).await;
        runs.push(run);
    }
    assert_eq!(cluster.worker(worker).logged("continuing with a new binary"), 1);

    // A worker has the longer lease.
    let canary = Run::start(&mut cluster, worker, "canary", "steps: {a: {run: 'HOLD', grace: 0}}").await;
    for id in 1..=3 {
        cluster.cables.set_whole(id, false);
    }
    canary.dies().await;
    for id in 1..=3 {
        cluster.cables.set_whole(id, true);
    }
    canary.ends(false, "FAIL").await;
    for run in runs {
        run.release().await;
        let printed = run.ends(true, "b | output file").await;
        let numbers = printed.lines().filter_map(|line| line.strip_prefix("a | ")?.parse::<u32>().ok());
        assert!(numbers.eq(1..=40_000), "the output has a gap or a repeat");
    }
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ends_and_stops_without_a_node_take_effect_at_the_adoption() {
    let mut cluster = guarded().await;
    let fails = Run::start(&mut cluster, SERVER, "fails", "steps: {a: 'HOLD; exit 3'}").await;
    let stopped = Run::start(&mut cluster, SERVER, "stopped", "steps: {a: 'HOLD'}").await;
    let file = "workspace: true\nsteps: {a: 'echo kept >file; HOLD', b: {approve: Go}, c: cat file}";
    let between = Run::start(&mut cluster, SERVER, "between", file).await;
    between.release().await;
    between.shows("approv").await;

    cluster.node(SERVER).stop_to_restart().await;
    fails.release().await;
    assert_eq!(between.request("approve").await.code, 0);
    between.shows("has the workspace").await;
    stopped.request("stop").await;
    assert!(is_alive(stopped.pid));

    start_and_adopt(cluster.node(SERVER)).await;
    fails.ends(false, "exit status 3").await;
    stopped.dies().await;
    stopped.ends(false, "STOPPED").await;
    between.ends(true, "c | kept").await;
    let jobs = cluster.node(SERVER).work_directory().join("jobs");
    until("no directory", async || (fs::read_dir(&jobs).unwrap().count() == 0).then_some(())).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_step_is_dead_before_its_successor_starts_and_never_starts_again() {
    let mut cluster = guarded().await;
    let file = format!(
        "steps: {{a: {{run: 'HOLD', grace: 6s}}}}
finally: {{b: {{run: 'kill -0 $(cat $FILES.pid) || echo dead', where: {{name: {}}}}}}}",
        cluster.node(1).name
    );
    let partitioned = Run::start(&mut cluster, SERVER, "partitioned", &file).await;
    cluster.cables.set_whole(SERVER, false);
    let printed = partitioned.ends(false, "b | dead").await;
    assert!(printed.contains("may still run the step"), "{printed}");
    cluster.cables.set_whole(SERVER, true);

    let orphan = Run::start(&mut cluster, SERVER, "orphan", "steps: {a: {run: 'HOLD', grace: 1h}}").await;
    let node = cluster.node(SERVER);
    let keeper = parent_of(orphan.pid);
    send(parent_of(keeper), Signal::SIGKILL);
    node.exit().await;
    node.stop_guardian();
    node.start_guardian().await;
    node.start();
    orphan.ends(false, "was lost while the job ran").await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_guardian_services_an_explicit_grace_warns() {
    let mut cluster = Cluster::start_newest(Plan::default()).await;
    let file = "steps: {a: {run: 'HOLD', grace: 5m}, b: {run: 'true', grace: 0}, c: 'true'}";
    let run = Run::start(&mut cluster, SERVER, "laptop", file).await;
    run.release().await;
    let printed = run.ends(true, "warning: 'grace' needs a guardian service").await;
    assert_eq!(printed.matches("'grace'").count(), 1, "{printed}");
    cluster.end().await;
}
