//! `bench members` bootstraps a cluster, grows and shrinks it under load, and recovers it from a single node.

use std::{
    cell::Cell,
    fs,
    path::PathBuf,
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use capstan_client::{Client, Precondition, cluster::InvitationCreate};
use futures::future::join_all;
use tokio::time::sleep;

use crate::{
    cluster::{ClusterArgs, PEER_PORTS_AFTER},
    process::Process,
    report::check_budgets,
    scratch::Scratch,
};

const BOOTSTRAP_BUDGET: Duration = Duration::from_secs(30);
const PAUSE_BUDGET: Duration = Duration::from_millis(1_500);
const RECOVERY_BUDGET: Duration = Duration::from_secs(15);

/// This many further servers join, and leave again.
const ADDED_NODES: usize = 4;
const WRITERS: usize = 16;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const TIMEOUT: Duration = Duration::from_secs(120);

/// Times the bootstrap of a cluster, the longest pause of writes while it grows and shrinks, and its recovery from one
/// node. Fails if one exceeds its budget.
pub(crate) async fn run(args: &ClusterArgs) -> anyhow::Result<()> {
    let mut servers = Servers { args, running: Vec::new(), scratch: Scratch::below(&args.data)? };
    let begun = Instant::now();
    let client = servers.bootstrap().await?;
    servers.resize(&client, args.nodes).await?;
    let bootstrap = begun.elapsed();

    let pause = longest_pause(&client, async {
        servers.resize(&client, args.nodes + ADDED_NODES).await?;
        servers.resize(&client, args.nodes).await
    })
    .await?;

    let recovery = servers.recover(&client).await?;
    check_budgets(&[
        ("from the first command until all servers vote", bootstrap, BOOTSTRAP_BUDGET),
        ("the longest pause of writes while servers join and leave", pause, PAUSE_BUDGET),
        ("from capstan recover until the next write", recovery, RECOVERY_BUDGET),
    ])
}

struct Servers<'a> {
    args: &'a ClusterArgs,
    /// In the order of their node ids, from 1.
    running: Vec<Process>,
    scratch: Scratch,
}

impl Servers<'_> {
    fn data(&self, index: usize) -> PathBuf {
        self.scratch.path().join(index.to_string())
    }

    /// Starts one more server, on the next ports and data directory, with these extra options.
    fn start_next(&mut self, options: &[&str]) -> anyhow::Result<()> {
        let index = self.running.len();
        let address = |first_port: u16| format!("127.0.0.1:{}", usize::from(first_port) + index);
        let mut command = Command::new(self.args.program()?);
        command.args(["server", "--node-name", &format!("s{index}"), "--data"]).arg(self.data(index));
        command.args(["--http-listen", &address(self.args.base_port)]);
        command.args(["--peer-listen", &address(self.args.base_port + PEER_PORTS_AFTER)]);
        command.args(options).envs([capstan_testing::isolation()]);
        self.running.push(Process::start(&mut command, &self.data(index).with_extension("log"))?);
        Ok(())
    }

    /// Starts the first server, and returns a client that calls it as the admin.
    async fn bootstrap(&mut self) -> anyhow::Result<Client> {
        self.start_next(&["--bootstrap"])?;
        let file = self.data(0).join("admin-token");
        let read = async || fs::read_to_string(&file).ok().filter(|token| token.ends_with('\n'));
        let token = self.poll_until("the admin token", read).await?;
        let client =
            Client::new(vec![format!("127.0.0.1:{}", self.args.base_port)])?.with_token(token.trim())?;
        self.poll_until("the first server", async || client.ready().await.ok()?.ready.then_some(())).await?;
        Ok(client)
    }

    /// Adds or removes one server after the other, and waits until all of them vote.
    async fn resize(&mut self, client: &Client, count: usize) -> anyhow::Result<()> {
        while self.running.len() > count {
            let last_node = self.running.len() as u64;
            let is_lost = false;
            let any_revision = None;
            client.remove_node(last_node, is_lost, any_revision).await?;
            self.running.pop().context("a server runs")?.wait_for_exit(TIMEOUT).await?;
        }

        client.put_setting("voters", &count.to_string()).await?;
        while self.running.len() < count {
            let invitation = client.invite(&InvitationCreate::default()).await?;
            self.start_next(&["--join", &invitation.token])?;
            let started = self.running.len();
            let has_joined = async || {
                let status = client.cluster_status().await.ok()?;
                (status.members.len() == started).then_some(())
            };
            self.poll_until("a new member", has_joined).await?;
        }

        let all_vote = async || {
            let status = client.cluster_status().await.ok()?;
            (status.voters.len() == count).then_some(())
        };
        self.poll_until("all voters", all_vote).await
    }

    /// Kills all servers, and makes a new cluster of the first. Returns the time until it accepts a write.
    async fn recover(&mut self, client: &Client) -> anyhow::Result<Duration> {
        self.running.drain(..).try_for_each(|mut server| server.kill())?;
        let begun = Instant::now();
        // `recover` asks for the index of the last entry as a confirmation. The script takes it from the plan.
        let script = r#""$0" recover --plan | awk '/^LAST ENTRY/ { print $3 }' | "$0" recover"#;
        let mut shell = Command::new("sh");
        shell.args(["-c", script]).arg(self.args.program()?).env("CAPSTAN_NODE_DATA", self.data(0));
        let output = shell.output()?;
        ensure!(
            output.status.success(),
            "capstan recover failed: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        self.start_next(&[])?;
        self.poll_until("a write", async || try_write(client).await.then_some(())).await?;
        Ok(begun.elapsed())
    }

    /// Polls until there is a value. Fails if a server ends meanwhile.
    async fn poll_until<T>(&mut self, what: &str, poll: impl AsyncFn() -> Option<T>) -> anyhow::Result<T> {
        let begun = Instant::now();
        loop {
            if let Some(value) = poll().await {
                return Ok(value);
            }
            self.running.iter_mut().try_for_each(Process::check)?;
            ensure!(begun.elapsed() < TIMEOUT, "timed out waiting for {what}");
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Writes during `change`, and returns the longest time in which no write succeeded.
async fn longest_pause(
    client: &Client,
    change: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<Duration> {
    let last_success = Cell::new(Instant::now());
    let longest = Cell::new(Duration::ZERO);
    let writers = (0..WRITERS).map(async |_| {
        loop {
            if try_write(client).await {
                let previous_success = last_success.replace(Instant::now());
                longest.set(longest.get().max(previous_success.elapsed()));
            } else {
                sleep(POLL_INTERVAL).await;
            }
        }
    });
    tokio::select! {
        result = change => result?,
        _ = join_all(writers) => unreachable!("the writers never end"),
    }
    // A pause that still lasts counts too.
    Ok(longest.get().max(last_success.get().elapsed()))
}

async fn try_write(client: &Client) -> bool {
    client.put_variable("members", "value", Precondition::None).await.is_ok()
}
