//! `bench processes` measures what a job costs beside its process, in both formats of specs.
//!
//! Each figure of Capstan comes from a new cluster with default settings. Within a round the subjects take
//! turns, so that other load slows all alike.

mod cases;
mod clients;
mod instances;
mod memory;
mod nomad;
mod specs;
mod temporal;

use std::{path::PathBuf, time::Duration};

use anyhow::{Context, ensure};
use capstan_testing::Right;
use clap::ValueEnum;
use serde::Serialize;

use self::cases::{Case, Competitors, Round};
use crate::{
    cluster::ClusterArgs,
    report::{median, render_table, table, write_json},
};

/// The limit for one measurement.
const TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct ProcessesArgs {
    /// The cases to measure
    #[arg(long, value_delimiter = ',', value_enum, default_values_t = Case::value_variants().to_vec())]
    only: Vec<Case>,
    /// Rounds of each case; the report has the medians
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// The port of Temporal's development server
    #[arg(long, value_name = "PORT", default_value_t = 19_941)]
    temporal_port: u16,
    /// The first of the three ports of Nomad's agent
    #[arg(long, value_name = "PORT", default_value_t = 19_951)]
    nomad_port: u16,
    /// Also write the figures to this file
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// The figures of one subject in one case.
#[derive(Debug, Serialize)]
struct Row {
    case: Case,
    subject: &'static str,
    unit: &'static str,
    median: f64,
    rounds: Vec<f64>,
    /// The medians of Capstan, divided by this one. Only the other subjects have them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    ratios: Vec<f64>,
}

/// Says which competitors are missing, runs `--rounds` rounds of each chosen case, and prints the medians.
pub(crate) async fn run(args: &ProcessesArgs) -> anyhow::Result<()> {
    ensure!(args.rounds > 0, "--rounds must be positive");
    let mut with_temporal = args.only.iter().any(|case| matches!(case, Case::Sequence | Case::Requests));
    if with_temporal && let Some(missing) = temporal::missing() {
        println!("Temporal is not installed: {missing}");
        with_temporal = false;
    }
    let competitors = Competitors { temporal: with_temporal, nomad: nomad::is_installed() };
    if !competitors.nomad {
        println!("Nomad is not installed: put `nomad` on the PATH, where all users can run it");
    }
    if !Right::SwitchUsers.is_held() {
        println!("the nodes do not isolate their work: run this as root");
    }

    let mut rows = Vec::new();
    for &case in &args.only {
        let mut rounds = Vec::new();
        for round in 1..=args.rounds {
            eprintln!("{}: round {round} of {}", case.title(), args.rounds);
            rounds.push(case.round(args, competitors).await.context(case.title())?);
        }
        rows.extend(case.rows(&rounds));
    }
    print(&rows);
    write_json(args.json.as_deref(), &rows)
}

impl Case {
    /// Makes a row for each measured system, with its median over all `rounds`. The rows of other systems also get the
    /// ratios of Capstan's medians to theirs. There must be at least one round.
    fn rows(self, rounds: &[Round]) -> Vec<Row> {
        let mut rows: Vec<Row> = Vec::new();
        for (subject_index, &(subject, _)) in rounds[0].iter().enumerate() {
            let figures: Vec<f64> =
                rounds.iter().map(|round| round[subject_index]).map(|(_, figure)| figure).collect();
            let median = median(figures.clone());
            // Capstan's own rows come first, so this is empty for them.
            let capstan_rows = rows.get(..self.formats().len()).unwrap_or_default();
            let ratios = capstan_rows.iter().map(|row| row.median / median).collect();
            let (unit, _) = self.unit();
            rows.push(Row { case: self, subject, unit, median, rounds: figures, ratios });
        }
        rows
    }
}

fn print(rows: &[Row]) {
    let mut table = table(&["case", "subject", "median", "unit", "rounds", "Capstan / it"]);
    for row in rows {
        let (unit, digits) = row.case.unit();
        let figure = |figure: &f64| format!("{figure:.digits$}");
        let rounds: Vec<String> = row.rounds.iter().map(figure).collect();
        let ratios: Vec<String> = row.ratios.iter().map(|ratio| format!("{ratio:.3}")).collect();
        table.add_row([
            row.case.title().to_owned(),
            row.subject.to_owned(),
            figure(&row.median),
            unit.to_owned(),
            rounds.join(" "),
            ratios.join(" "),
        ]);
    }
    println!("{}", render_table(table));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratios_compare_the_medians_of_both_formats_with_each_other_subject() {
        let round = |ours: f64, theirs| vec![("a", ours), ("b", ours * 2.0), ("c", theirs), ("d", 12.0)];
        let rows = Case::Sequence.rows(&[round(90.0, 2.0), round(6.0, 1.0), round(5.0, 3.0)]);
        let ratios: Vec<_> = rows.into_iter().map(|row| row.ratios).collect();
        assert_eq!(ratios, [vec![], vec![], vec![3.0, 6.0], vec![0.5, 1.0]]);
    }
}
