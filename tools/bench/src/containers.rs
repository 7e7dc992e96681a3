//! `bench containers` starts the same shell as a host process, in a container of Capstan, and with `podman run`.
//!
//! The time runs until the shell's first line of output. The memory is the anonymous memory of all processes
//! that stay for it. That leaves out podman's client, which a detached container would not have. No node takes
//! part: it adds the same to a host process and to a container.

use std::{
    fs,
    io::{BufRead, BufReader},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Instant,
};

use anyhow::{Context, ensure};
use capstan_container::request::{Egress, ImageRequest, Invocation, Launch, PulledImage, Store};
use nix::sys::prctl;
use serde::Serialize;

use crate::{
    cluster::default_capstan_binary,
    process::{Memory, descendants},
    report::{median, ms, render_table, table, write_json},
    scratch::Scratch,
};

/// A shell that prints one line, and exits when its stdin closes.
const SHELL: [&str; 3] = ["sh", "-c", "echo ready; read -r _ || true"];

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct ContainersArgs {
    /// An image with sh; it is pulled before the measurement
    image: String,
    /// Starts of each kind
    #[arg(long, default_value_t = 21)]
    rounds: usize,
    /// The binary that runs containers [default: the capstan beside this binary]
    #[arg(long, value_name = "FILE")]
    capstan: Option<PathBuf>,
    /// Directory for temporary data
    #[arg(long, value_name = "DIR", default_value = "/tmp")]
    data: PathBuf,
    /// Also write the figures to this file, as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Options for podman run
    #[arg(last = true)]
    podman: Vec<String>,
}

/// The medians of one kind.
#[derive(Debug, Serialize)]
struct Started {
    kind: &'static str,
    start_ms: f64,
    anonymous_mib: f64,
}

pub(crate) fn run(args: &ContainersArgs) -> anyhow::Result<()> {
    // podman orphans its helpers. A subreaper adopts them, so `descendants` finds them and their memory counts.
    prctl::set_child_subreaper(true)?;
    let program = args.capstan.clone().map_or_else(default_capstan_binary, Ok)?;
    let scratch = Scratch::below(&args.data)?;
    let figures = compare(args, &program, scratch.path());
    // Remove the images even if the comparison has failed.
    capstan_command(&program, ImageRequest::Remove { dir: scratch.path().join("images") }.invocation())
        .status()?;
    let figures = figures?;

    let mut rows = table(&["", "start ms", "anonymous MiB"]);
    for Started { kind, start_ms, anonymous_mib } in &figures {
        rows.add_row([(*kind).to_owned(), format!("{start_ms:.1}"), format!("{anonymous_mib:.1}")]);
    }
    println!("{}", render_table(rows));
    write_json(args.json.as_deref(), &figures)
}

/// Starts the shell `--rounds` times as a host process, in a container and with podman. Returns the median start time
/// and memory of each kind.
fn compare(args: &ContainersArgs, program: &Path, dir: &Path) -> anyhow::Result<Vec<Started>> {
    let mut host = Command::new(SHELL[0]);
    host.args(&SHELL[1..]);
    let mut podman = Command::new("podman");
    podman.args(["run", "--rm", "--interactive", "--entrypoint", SHELL[0]]);
    podman.args(&args.podman).arg(&args.image).args(&SHELL[1..]);
    let container = launcher_command(program, dir, &args.image)?;

    let mut kinds = [("host process", host), ("container", container), ("podman run", podman)]
        .map(|(kind, command)| (kind, command, Vec::new()));
    // The kinds take turns, so that other load slows all alike. In round 0, podman pulls the image.
    for round in 0..=args.rounds {
        for (kind, command, starts) in &mut kinds {
            let start = measure_start(command).with_context(|| format!("cannot measure a {kind}"))?;
            if round > 0 {
                starts.push(start);
            }
        }
    }

    let medians = kinds.map(|(kind, _, starts)| {
        let (times, memories) = starts.into_iter().unzip();
        Started { kind, start_ms: median(times), anonymous_mib: median(memories) }
    });
    Ok(medians.into())
}

/// Pulls the image, and returns the command that runs the shell in it.
fn launcher_command(program: &Path, dir: &Path, image: &str) -> anyhow::Result<Command> {
    let store = Store {
        dir: dir.join("images"),
        bytes_max: u64::MAX,
        insecure_registries: vec![],
        auth_file: None,
        socket: None,
    };
    let pull = ImageRequest::Pull { store: store.clone(), image: image.to_owned(), progress: None };
    let output = capstan_command(program, pull.invocation()).stderr(Stdio::inherit()).output()?;
    let pulled: PulledImage = serde_json::from_slice(&output.stdout).context("the pull has failed")?;

    let image_name = image.split_once('@').map_or(image, |(name, _)| name);
    let launch = Launch {
        guid: String::new(),
        store,
        image: format!("{image_name}@{}", pulled.digest),
        dir: dir.join("container"),
        name: "bench".to_owned(),
        container: serde_json::from_value(serde_json::json!({"entrypoint": SHELL}))?,
        extras: Default::default(),
        idle: false,
        is_of_job: false,
        step: Default::default(),
        env: Vec::new(),
        inherit: Vec::new(),
        mounts: Vec::new(),
        files: Vec::new(),
        ports: Vec::new(),
        sockets: None,
        network: None,
        cluster_dns: None,
        link_local: false,
        range: Default::default(),
        egress: Egress::default(),
        proxy_port: None,
    };
    Ok(capstan_command(program, launch.invocation()))
}

fn capstan_command(program: &Path, invocation: Invocation) -> Command {
    let mut command = Command::new(program);
    command.args(invocation.args).envs(invocation.env);
    command
}

/// Runs the command once. Returns the milliseconds until its first line of output, and the anonymous memory in MiB of
/// the processes that it has started, except podman's client.
fn measure_start(command: &mut Command) -> anyhow::Result<(f64, f64)> {
    let earlier_pids = descendants("self");
    let begun = Instant::now();
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let mut line = String::new();
    BufReader::new(child.stdout.as_mut().context("it has no output")?).read_line(&mut line)?;
    let took = begun.elapsed();

    let is_podman =
        |pid: &str| fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name == "podman\n");
    let new_pids =
        descendants("self").into_iter().filter(|pid| !earlier_pids.contains(pid) && !is_podman(pid));
    // A process that has ended meanwhile has no memory.
    let memories = new_pids.filter_map(|pid| Memory::largest([pid]).ok());
    let mib = memories.map(|memory| memory.anonymous_mib).sum();

    // `wait` closes stdin, which makes the shell exit.
    let status = child.wait()?;
    ensure!(line == "ready\n" && status.success(), "it has failed: {status}");
    Ok((ms(took), mib))
}
