//! A cluster of `capstan dev` for tests.

use std::{
    io::{BufRead, BufReader},
    net::{Ipv4Addr, TcpListener},
    path::{Path, PathBuf},
    process::{Child, Stdio},
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use capstan_client::{Client, ClientOptions};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde::Deserialize;

use crate::harness;

/// The time limit of each wait, enough for a busy machine.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

/// The file that a cluster writes once it is ready.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct ReadyFile {
    pub(crate) nodes: Vec<ReadyNode>,
    pub(crate) workers: Vec<ReadyWorker>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct ReadyWorker {
    pub(crate) id: u64,
    pub(crate) name: String,
    pub(crate) pid: i32,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct ReadyNode {
    pub(crate) id: usize,
    pub(crate) url: String,
    pub(crate) pid: i32,
    pub(crate) data_dir: PathBuf,
}

/// A cluster. It ends when this value is dropped.
pub(crate) struct Dev<'a> {
    pub(crate) process: Child,
    pub(crate) directory: &'a Path,
    /// The lines of its log. They end when it has exited.
    pub(crate) log: mpsc::Receiver<String>,
}

impl<'a> Dev<'a> {
    /// Starts a cluster whose data and ready file are in `directory`.
    pub(crate) fn start(directory: &'a Path, nodes: usize, more: &[&str]) -> Self {
        Self::start_with(directory, nodes, more, &[])
    }

    /// The same, with variables in its environment.
    pub(crate) fn start_with(
        directory: &'a Path,
        nodes: usize,
        more: &[&str],
        variables: &[(&str, &str)],
    ) -> Self {
        let mut process = harness::capstan()
            .args(["dev", "--nodes", &nodes.to_string(), "--base-port", &free_base_port(nodes).to_string()])
            .arg("--data")
            .arg(directory.join("data"))
            .arg("--ready-file")
            .arg(directory.join("ready.json"))
            .args(more)
            .env("XDG_CONFIG_HOME", directory)
            .envs([capstan_testing::isolation()])
            .envs(variables.iter().copied())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        // `cargo test` captures only what the test itself prints, and shows that if the test fails.
        let lines = BufReader::new(process.stderr.take().unwrap()).lines().map_while(Result::ok);
        let (sender, log) = mpsc::channel();
        thread::spawn(move || {
            for line in lines {
                eprintln!("{line}");
                // The test may have ended.
                let _ = sender.send(line);
            }
        });
        Self { process, directory, log }
    }

    pub(crate) fn ready_file(&self) -> Option<ReadyFile> {
        let text = std::fs::read(self.directory.join("ready.json")).ok()?;
        Some(serde_json::from_slice(&text).expect("the file is replaced as a whole"))
    }

    /// Waits until the ready file fulfils a condition.
    pub(crate) async fn ready(&self, wanted: impl Fn(&ReadyFile) -> bool) -> ReadyFile {
        until("the ready file", || self.ready_file().filter(&wanted)).await
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.process.id().try_into().unwrap()), signal).unwrap();
    }
}

impl Drop for Dev<'_> {
    fn drop(&mut self) {
        // The nodes end with it.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

pub(crate) async fn until<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(start.elapsed() < PATIENCE, "waited too long for {what}");
        harness::back_off(start).await;
    }
}

/// A free port. The ports after it and the ports from 100 above it, one for each node, are free too.
fn free_base_port(nodes: usize) -> u16 {
    let is_free = |port: u16| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok();
    loop {
        let drawn = crate::ports::free_address().port();
        let ports = (0..nodes as u16).flat_map(|i| [drawn.checked_add(i), drawn.checked_add(100 + i)]);
        if ports.clone().all(|port| port.is_some_and(is_free)) {
            return drawn;
        }
    }
}

/// A client that knows only this node.
pub(crate) fn client(node: &ReadyNode) -> Client {
    let address = node.url.trim_start_matches("http://").to_owned();
    let options = ClientOptions { timeout: PATIENCE, ..ClientOptions::default() };
    Client::with_options(vec![address], options).unwrap()
}
