//! `bench processes` measures what a job costs beside its process, in both formats of specs.
//!
//! Each figure of Capstan comes from a new cluster with default settings. Within a round the subjects take
//! turns, so that other load slows all alike.

mod clients;
mod memory;
mod specs;
mod temporal;

use std::{
    path::PathBuf,
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use clap::ValueEnum;
use serde::Serialize;

use self::{specs::Format, temporal::Temporal};
use crate::{
    cluster::{Cluster, ClusterArgs},
    report::{finish, median, table, write_json},
};

const PARALLEL_JOBS: usize = 1_000;
const SEQUENCE_JOBS: usize = 40;
const CLIENTS: usize = 64;
/// The requests of each client. Temporal gets fewer workflows, because they take much longer.
const REQUESTS_EACH: usize = 32;
const WORKFLOWS_EACH: usize = 4;
/// The limit for one measurement.
const TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct ProcessesArgs {
    /// The cases to measure
    #[arg(long, value_delimiter = ',', default_value = "parallel,sequence,requests,memory")]
    only: Vec<Case>,
    /// Rounds of each case; the report has the medians
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// The port of Temporal's development server
    #[arg(long, value_name = "PORT", default_value_t = 19_941)]
    temporal_port: u16,
    /// Also write the figures to this file
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
enum Case {
    /// One request of 1,000 parallel jobs, beside xargs -P8
    Parallel,
    /// One request of 40 jobs in sequence, beside a shell and Temporal
    Sequence,
    /// Requests of one job from 64 clients, beside Temporal
    Requests,
    /// The PSS that Capstan adds to each running process, beside that of sleep
    Memory,
}

/// The figures of one subject in one case.
#[derive(Debug, Serialize)]
struct Row {
    case: Case,
    subject: &'static str,
    unit: &'static str,
    median: f64,
    rounds: Vec<f64>,
    /// The medians of Capstan in both formats, divided by this one. Only the other subjects have them.
    #[serde(skip_serializing_if = "Option::is_none")]
    ratios: Option<Ratios>,
}

#[derive(Debug, PartialEq, Serialize)]
struct Ratios {
    shell_command: f64,
    run: f64,
}

/// The figure of each subject. The formats come first, in the order of [`Format::ALL`].
type Round = Vec<(&'static str, f64)>;

pub(crate) async fn run(args: &ProcessesArgs) -> anyhow::Result<()> {
    ensure!(args.rounds > 0, "--rounds must be positive");
    let mut with_temporal = args.only.iter().any(|case| matches!(case, Case::Sequence | Case::Requests));
    if with_temporal && let Some(missing) = temporal::missing() {
        println!("Temporal is not installed: {missing}");
        with_temporal = false;
    }
    let mut rows = Vec::new();
    for &case in &args.only {
        let mut rounds = Vec::new();
        for round in 1..=args.rounds {
            eprintln!("{}: round {round} of {}", case.title(), args.rounds);
            rounds.push(case.round(args, with_temporal).await.context(case.title())?);
        }
        rows.extend(case.rows(&rounds));
    }
    print(&rows);
    write_json(args.json.as_deref(), &rows)
}

impl Case {
    fn title(self) -> &'static str {
        match self {
            Self::Parallel => "1,000 parallel jobs",
            Self::Sequence => "40 jobs in sequence",
            Self::Requests => "one job, 64 clients",
            Self::Memory => "PSS for each process",
        }
    }

    /// The unit of the figures, and their digits after the point.
    fn unit(self) -> (&'static str, usize) {
        match self {
            Self::Parallel | Self::Sequence => ("s", 3),
            Self::Requests => ("requests/s", 1),
            Self::Memory => ("MiB", 3),
        }
    }

    async fn round(self, args: &ProcessesArgs, with_temporal: bool) -> anyhow::Result<Round> {
        let (mut round, mut sleep_mib) = (Round::new(), Vec::new());
        for format in Format::ALL {
            let mut cluster = Cluster::start_with_spec_files(&args.cluster, &specs::files()).await?;
            let time = async |body, clients, each| {
                // The first jobs of a cluster are not measured, as with Temporal.
                clients::time(&cluster.addresses, format.one(), cluster.addresses.len(), 1).await?;
                clients::time(&cluster.addresses, body, clients, each).await
            };
            let figure = match self {
                Self::Parallel => time(format.parallel(), 1, 1).await?,
                Self::Sequence => time(format.sequence(), 1, 1).await?,
                Self::Requests => {
                    per_second(REQUESTS_EACH, time(format.one(), CLIENTS, REQUESTS_EACH).await?)
                }
                Self::Memory => {
                    let each = memory::for_each_process(&cluster, format).await?;
                    sleep_mib.push(each.sleep_mib);
                    each.helpers_mib
                }
            };
            cluster.check()?;
            round.push((format.name(), figure));
        }
        round.extend(match self {
            Self::Parallel => {
                Some(("xargs -P8", time_shell(&format!("seq {PARALLEL_JOBS} | xargs -P8 -n1 /bin/true"))?))
            }
            Self::Sequence => Some(("/bin/sh", time_shell(&"/bin/true\n".repeat(SEQUENCE_JOBS))?)),
            Self::Requests => None,
            Self::Memory => Some(("sleep", median(sleep_mib))),
        });
        if with_temporal && matches!(self, Self::Sequence | Self::Requests) {
            let mut temporal = Temporal::start(&args.cluster.data, args.temporal_port).await?;
            let figure = if self == Self::Sequence {
                temporal.time(SEQUENCE_JOBS, 1, 1).await?
            } else {
                per_second(WORKFLOWS_EACH, temporal.time(1, CLIENTS, WORKFLOWS_EACH).await?)
            };
            round.push(("Temporal", figure));
        }
        Ok(round)
    }

    /// There must be at least one round.
    fn rows(self, rounds: &[Round]) -> Vec<Row> {
        let mut rows: Vec<Row> = Vec::new();
        for (place, &(subject, _)) in rounds[0].iter().enumerate() {
            let rounds: Vec<f64> = rounds.iter().map(|round| round[place].1).collect();
            let median = median(rounds.clone());
            let ratios = (place >= Format::ALL.len())
                .then(|| Ratios { shell_command: rows[0].median / median, run: rows[1].median / median });
            rows.push(Row { case: self, subject, unit: self.unit().0, median, rounds, ratios });
        }
        rows
    }
}

fn per_second(each_client: usize, seconds: f64) -> f64 {
    (CLIENTS * each_client) as f64 / seconds
}

/// Returns the seconds that `/bin/sh` takes for a script.
fn time_shell(script: &str) -> anyhow::Result<f64> {
    let begun = Instant::now();
    let status = Command::new("/bin/sh").args(["-ec", script]).status().context("cannot start /bin/sh")?;
    ensure!(status.success(), "/bin/sh has failed: {status}");
    Ok(begun.elapsed().as_secs_f64())
}

fn print(rows: &[Row]) {
    let mut table = table(&["case", "subject", "median", "unit", "rounds", "shell-command / it", "run / it"]);
    for row in rows {
        let (unit, digits) = row.case.unit();
        let figure = |figure: &f64| format!("{figure:.digits$}");
        let rounds: Vec<String> = row.rounds.iter().map(figure).collect();
        let mut cells = vec![
            row.case.title().to_owned(),
            row.subject.to_owned(),
            figure(&row.median),
            unit.to_owned(),
            rounds.join(" "),
        ];
        let ratios = row.ratios.iter().flat_map(|ratios| [ratios.shell_command, ratios.run]);
        cells.extend(ratios.map(|ratio| format!("{ratio:.2}")));
        table.add_row(cells);
    }
    println!("{}", finish(table));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratios_compare_the_medians_of_both_formats_with_each_other_subject() {
        let round = |ours: f64, theirs| vec![("a", ours), ("b", ours * 2.0), ("c", theirs), ("d", 12.0)];
        let rows = Case::Sequence.rows(&[round(90.0, 2.0), round(6.0, 1.0), round(5.0, 3.0)]);
        let ratios: Vec<_> = rows.into_iter().map(|row| row.ratios).collect();
        let both = |shell_command, run| Some(Ratios { shell_command, run });
        assert_eq!(ratios, [None, None, both(3.0, 6.0), both(0.5, 1.0)]);
    }
}
