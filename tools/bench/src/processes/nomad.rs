//! One agent of Nomad, which runs processes with `raw_exec`.

use std::{
    fs,
    net::{Ipv4Addr, SocketAddr, TcpListener},
    os::unix::{fs::chown, process::CommandExt},
    path::Path,
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use bytes::Bytes;
use http::Method;
use nix::{
    sys::signal::{Signal, kill},
    unistd::{Pid, geteuid},
};
use serde_json::{Value, json};

use super::{TIMEOUT, instances::MEMORY_MB};
use crate::{
    http_client::HttpClient,
    process::{Process, descendants},
    scratch::Scratch,
};

const POLL_EVERY: Duration = Duration::from_millis(50);
/// Under root the agent would leave cgroups and mounts on the machine.
const NOBODY: u32 = 65_534;

pub(super) fn is_installed() -> bool {
    Command::new("nomad").arg("version").output().is_ok_and(|output| output.status.success())
}

pub(super) struct Nomad {
    http: HttpClient,
    pub(super) agent: Process,
    _scratch: Scratch,
}

impl Nomad {
    /// Starts an agent on three ports from `port`, as `nobody` under root. Returns after a first job, which warms it
    /// up.
    pub(super) async fn start(data: &Path, port: u16) -> anyhow::Result<Self> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        // Fails if the port is in use, so that the benchmark never sends its load to another server.
        TcpListener::bind(address).with_context(|| format!("cannot use {address}: pass --nomad-port"))?;
        let scratch = Scratch::below(data)?;
        let dir = scratch.path();
        let ports = json!({ "ports": { "http": port, "rpc": port + 1, "serf": port + 2 } });
        fs::write(dir.join("ports.json"), ports.to_string())?;
        fs::write(dir.join("nomad.hcl"), include_str!("nomad.hcl"))?;

        let mut command = Command::new("nomad");
        // Its own process group shields the agent from ctrl-C: it must live until `drop` has killed its tasks.
        command
            .args(["agent", "-config", ".", "-data-dir"])
            .arg(dir.join("data"))
            .current_dir(dir)
            .process_group(0);
        if geteuid().is_root() {
            chown(dir, Some(NOBODY), Some(NOBODY))?;
            command.uid(NOBODY).gid(NOBODY);
        }
        let agent = Process::start(&mut command, &dir.join("log"))?;

        let mut nomad = Self { http: HttpClient::json(address), agent, _scratch: scratch };
        nomad.wait_for("/v1/nodes", "/0/Status", json!("ready")).await?;
        nomad.time_jobs(1).await?;
        Ok(nomad)
    }

    /// The seconds until parallel jobs of `/bin/true` are complete.
    pub(super) async fn time_jobs(&mut self, count: usize) -> anyhow::Result<f64> {
        self.time("batch", &["/bin/true"], count, "Complete").await
    }

    /// The seconds until instances of `sleep` run.
    pub(super) async fn time_instances(&mut self, count: usize) -> anyhow::Result<f64> {
        self.time("service", &["/bin/sleep", "600"], count, "Running").await
    }

    /// Submits a job of the type `kind` with `count` allocations of `command_line`. Returns the seconds until all are
    /// in `state`.
    async fn time(
        &mut self,
        kind: &str,
        command_line: &[&str],
        count: usize,
        state: &str,
    ) -> anyhow::Result<f64> {
        let id = format!("{kind}-{count}");
        let task = json!({
            "Name": "task", "Driver": "raw_exec", "Config": { "command": command_line[0], "args": command_line[1..] },
            "Resources": { "CPU": 1, "MemoryMB": MEMORY_MB }, "LogConfig": { "MaxFiles": 1, "MaxFileSizeMB": 1 },
        });
        let group =
            json!({ "Name": "all", "Count": count, "EphemeralDisk": { "SizeMB": 10 }, "Tasks": [task] });
        let job = json!({ "Job": { "ID": id, "Type": kind, "TaskGroups": [group] } });

        let begun = Instant::now();
        self.http.call_expecting_success(Method::POST, "/v1/jobs", job.to_string().into()).await?;
        self.wait_for(&format!("/v1/job/{id}/summary"), &format!("/Summary/all/{state}"), json!(count))
            .await?;
        Ok(begun.elapsed().as_secs_f64())
    }

    /// Polls until the response has a value at a JSON pointer.
    async fn wait_for(&mut self, path: &str, pointer: &str, wanted: Value) -> anyhow::Result<()> {
        let begun = Instant::now();
        loop {
            let body = self.http.call_expecting_success(Method::GET, path, Bytes::new()).await;
            let last_response = match body.and_then(|body| Ok(serde_json::from_slice::<Value>(&body)?)) {
                Ok(response) if response.pointer(pointer) == Some(&wanted) => return Ok(()),
                Ok(response) => response.to_string(),
                Err(error) => format!("{error:#}"),
            };
            self.agent.check()?;
            ensure!(
                begun.elapsed() < TIMEOUT,
                "Nomad's {path} lacks {wanted} after {TIMEOUT:?}: {last_response}"
            );
            tokio::time::sleep(POLL_EVERY).await;
        }
    }
}

impl Drop for Nomad {
    /// Kills the agent and its tasks, which would otherwise outlive it.
    fn drop(&mut self) {
        // The agent is suspended first, so that it cannot restart the tasks that are killed here.
        if self.agent.check().and_then(|()| self.agent.signal(Signal::SIGSTOP)).is_ok() {
            for pid in descendants(&self.agent.pid().to_string()).iter().filter_map(|pid| pid.parse().ok()) {
                // It may have ended.
                let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
            }
            let _ = self.agent.kill();
        }
    }
}
