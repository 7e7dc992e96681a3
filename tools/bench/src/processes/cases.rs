//! What each case measures, with Capstan and with the other subjects.

use std::{process::Command, time::Instant};

use anyhow::{Context, ensure};
use capstan_client::Client;
use clap::ValueEnum;
use serde::Serialize;

use super::{
    ProcessesArgs, clients, instances, memory,
    nomad::Nomad,
    specs::{self, Format, SCRIPT, SECRET},
    temporal::Temporal,
};
use crate::{cluster::Cluster, report::median, scratch::Scratch};

const PARALLEL_JOBS: usize = 1_000;
pub(super) const SEQUENCE_JOBS: usize = 40;
const PARALLEL_STEPS: usize = 500;
pub(super) const SEQUENCE_SCRIPTS: usize = 100;
/// The jobs or the instances beside Nomad.
const ALLOCATIONS: usize = 100;
const CLIENTS: usize = 64;
/// The requests of each client. Temporal gets fewer workflows, because they take much longer.
const REQUESTS_EACH: usize = 32;
const WORKFLOWS_EACH: usize = 4;
const SECRET_VALUE: &str = "long-enough-to-be-masked";

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Case {
    /// One request of 1,000 parallel jobs, beside xargs -P8
    Parallel,
    /// One request of 40 jobs in sequence, beside a shell and Temporal
    Sequence,
    /// Requests of one job from 64 clients, beside Temporal
    Requests,
    /// The PSS that Capstan adds to each running process, beside that of sleep
    Memory,
    /// 500 parallel steps of /bin/true, beside xargs -P8
    Steps,
    /// 500 parallel scripts with a secret and an output, beside xargs -P8
    Scripts,
    /// 100 such scripts in sequence, beside a shell loop
    ScriptSequence,
    /// 100 parallel jobs, beside Nomad
    Jobs,
    /// The start of 100 instances, beside Nomad
    Instances,
    /// The PSS that each of 100 instances adds to nodes and helpers, beside Nomad
    InstanceMemory,
}

/// The optional subjects that are installed.
#[derive(Debug, Clone, Copy)]
pub(super) struct Competitors {
    pub(super) temporal: bool,
    pub(super) nomad: bool,
}

/// The figure of each subject. Those of Capstan come first, in the order of [`Case::formats`].
pub(super) type Round = Vec<(&'static str, f64)>;

impl Case {
    pub(super) fn title(self) -> &'static str {
        match self {
            Self::Parallel => "1,000 parallel jobs",
            Self::Sequence => "40 jobs in sequence",
            Self::Requests => "one job, 64 clients",
            Self::Memory => "PSS for each process",
            Self::Steps => "500 parallel steps",
            Self::Scripts => "500 parallel scripts",
            Self::ScriptSequence => "100 scripts in sequence",
            Self::Jobs => "100 parallel jobs",
            Self::Instances => "100 instances",
            Self::InstanceMemory => "PSS for each instance",
        }
    }

    /// The unit of the figures, and their digits after the point.
    pub(super) fn unit(self) -> (&'static str, usize) {
        match self {
            Self::Requests => ("requests/s", 1),
            Self::Memory | Self::InstanceMemory => ("MiB", 3),
            _ => ("s", 3),
        }
    }

    pub(super) fn formats(self) -> &'static [Format] {
        match self {
            Self::Parallel | Self::Sequence | Self::Requests | Self::Memory => &Format::ALL,
            _ => &[Format::Run],
        }
    }

    /// Measures this case once for each subject: Capstan in each spec format on a new cluster, then the baseline
    /// without an orchestrator, and then a competitor.
    pub(super) async fn round(self, args: &ProcessesArgs, competitors: Competitors) -> anyhow::Result<Round> {
        let mut round = Round::new();
        let mut sleep_mib = Vec::new();
        for &format in self.formats() {
            let mut cluster = Cluster::start_with_spec_files(&args.cluster, &specs::files()).await?;
            let figure = self.measure_capstan(&cluster, format, &mut sleep_mib).await?;
            cluster.check()?;
            let subject = if self.formats().len() > 1 { format.name() } else { "Capstan" };
            round.push((subject, figure));
        }

        if self == Self::Memory {
            round.push(("sleep", median(sleep_mib)));
        }
        if let Some((subject, script)) = self.shell_baseline() {
            round.push((subject, time_shell(&script, &Scratch::below(&args.cluster.data)?)?));
        }
        round.extend(self.measure_competitor(args, competitors).await?);
        Ok(round)
    }

    /// Returns Capstan's figure for this case, in its [unit](Self::unit). `Memory` also adds the PSS of one `sleep` to
    /// `sleep_mib`.
    async fn measure_capstan(
        self,
        cluster: &Cluster,
        format: Format,
        sleep_mib: &mut Vec<f64>,
    ) -> anyhow::Result<f64> {
        if matches!(self, Self::Scripts | Self::ScriptSequence) {
            Client::new(vec![cluster.addresses[0].to_string()])?.put_secret(SECRET, SECRET_VALUE).await?;
        }
        let time = async |body, clients, each| {
            // Warms up with one request for each node. Temporal and Nomad get a warm-up too.
            clients::time(&cluster.addresses, format.one(), cluster.addresses.len(), 1).await?;
            clients::time(&cluster.addresses, body, clients, each).await
        };
        let time_one_request = async |body| time(body, 1, 1).await;
        match self {
            Self::Parallel => time_one_request(format.parallel(PARALLEL_JOBS)).await,
            Self::Steps => time_one_request(format.parallel(PARALLEL_STEPS)).await,
            Self::Jobs => time_one_request(format.parallel(ALLOCATIONS)).await,
            Self::Sequence => time_one_request(format.sequence()).await,
            Self::Scripts => time_one_request(specs::parallel_scripts(PARALLEL_STEPS)).await,
            Self::ScriptSequence => time_one_request(specs::script_sequence()).await,
            Self::Requests => {
                let seconds = time(format.one(), CLIENTS, REQUESTS_EACH).await?;
                Ok(per_second(REQUESTS_EACH, seconds))
            }
            Self::Memory => {
                let each = memory::for_each_process(cluster, format).await?;
                sleep_mib.push(each.sleep_mib);
                Ok(each.helpers_mib)
            }
            Self::Instances => instances::time(cluster, ALLOCATIONS).await,
            Self::InstanceMemory => {
                let nodes: Vec<_> = cluster.processes()?.iter().map(|node| node.pid.to_string()).collect();
                instances::mib_each(&nodes, ALLOCATIONS, instances::time(cluster, ALLOCATIONS)).await
            }
        }
    }

    /// Returns a shell script that runs the same processes without an orchestrator, and its name in the report. Returns
    /// `None` if this case has no such baseline.
    fn shell_baseline(self) -> Option<(&'static str, String)> {
        let xargs =
            |count: usize, command: &str| ("xargs -P8", format!("seq {count} | xargs -P8 -n1 {command}"));
        let bash = format!("bash -euo pipefail -c '{SCRIPT}'");
        Some(match self {
            Self::Parallel => xargs(PARALLEL_JOBS, "/bin/true"),
            Self::Steps => xargs(PARALLEL_STEPS, "/bin/true"),
            Self::Scripts => xargs(PARALLEL_STEPS, &bash),
            Self::Sequence => ("/bin/sh", "/bin/true\n".repeat(SEQUENCE_JOBS)),
            Self::ScriptSequence => {
                ("/bin/sh", format!("for _ in $(seq {SEQUENCE_SCRIPTS}); do {bash}; done"))
            }
            _ => return None,
        })
    }

    /// Starts Temporal or Nomad, and returns its name and its figure for this case. Returns `None` if the case has no
    /// competitor, or that is not installed.
    async fn measure_competitor(
        self,
        args: &ProcessesArgs,
        competitors: Competitors,
    ) -> anyhow::Result<Option<(&'static str, f64)>> {
        let temporal = || Temporal::start(&args.cluster.data, args.temporal_port);
        let nomad = || Nomad::start(&args.cluster.data, args.nomad_port);
        Ok(Some(match self {
            Self::Sequence if competitors.temporal => {
                let clients = 1;
                let workflows_each = 1;
                ("Temporal", temporal().await?.time(SEQUENCE_JOBS, clients, workflows_each).await?)
            }
            Self::Requests if competitors.temporal => {
                let jobs = 1;
                let seconds = temporal().await?.time(jobs, CLIENTS, WORKFLOWS_EACH).await?;
                ("Temporal", per_second(WORKFLOWS_EACH, seconds))
            }
            Self::Jobs if competitors.nomad => ("Nomad", nomad().await?.time_jobs(ALLOCATIONS).await?),
            Self::Instances if competitors.nomad => {
                ("Nomad", nomad().await?.time_instances(ALLOCATIONS).await?)
            }
            Self::InstanceMemory if competitors.nomad => {
                let mut nomad = nomad().await?;
                let agent = [nomad.agent.pid().to_string()];
                ("Nomad", instances::mib_each(&agent, ALLOCATIONS, nomad.time_instances(ALLOCATIONS)).await?)
            }
            _ => return Ok(None),
        }))
    }
}

fn per_second(each_client: usize, seconds: f64) -> f64 {
    (CLIENTS * each_client) as f64 / seconds
}

/// Returns the seconds that `/bin/sh` takes for a script.
fn time_shell(script: &str, scratch: &Scratch) -> anyhow::Result<f64> {
    let mut shell = Command::new("/bin/sh");
    shell
        .args(["-ec", script])
        .env("TOKEN", SECRET_VALUE)
        .env("CAPSTAN_OUTPUT", scratch.path().join("output"));
    let begun = Instant::now();
    let status = shell.status().context("cannot start /bin/sh")?;
    ensure!(status.success(), "/bin/sh has failed: {status}");
    Ok(begun.elapsed().as_secs_f64())
}
