//! The command `sweep`: many seeds.

use std::{collections::BTreeMap, fs, num::NonZeroUsize, path::PathBuf, time::Duration};

use anyhow::Context;
use capstan_sim_tests::{
    coverage::JUDGED_FROM,
    oracle::Violation,
    plan::{Area, AreaSeed, Plan, ROUND},
    report,
    sweep::{Summary, Sweep, sweep},
};
use indicatif::{ProgressBar, ProgressStyle};

use crate::{one, output::say, tables};

#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    seeds: Seeds,
    /// The most real time for shrinking the first failure
    #[arg(long, value_parser = humantime::parse_duration, default_value = "60s")]
    shrink_for: Duration,
    /// Prints how often each fault and each rare place was reached
    #[arg(long)]
    coverage: bool,
    /// Prints the cases that each invariant has judged, and the totals of all runs
    #[arg(long)]
    counts: bool,
}

/// The seeds to run, and how.
#[derive(clap::Args)]
pub(crate) struct Seeds {
    /// The first seed
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// Only the seeds of these areas, separated by commas
    #[arg(long, value_delimiter = ',')]
    area: Vec<Area>,
    /// The number of seeds; the default includes every area
    #[arg(long, default_value_t = ROUND as usize)]
    count: usize,
    /// The number of seeds run at a time
    #[arg(long, default_value = "2")]
    jobs: NonZeroUsize,
    /// Begins no more seeds after this much real time
    #[arg(long, value_parser = humantime::parse_duration)]
    budget: Option<Duration>,
    /// Writes the summary to this file as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

impl Seeds {
    pub(crate) fn sweep(&self) -> Sweep {
        let Self { from, count, jobs, budget, .. } = *self;
        Sweep { from, areas: self.area.clone(), count, jobs: jobs.get(), budget }
    }

    pub(crate) fn write_json(&self, what: &impl serde::Serialize) -> anyhow::Result<()> {
        let Some(path) = &self.json else { return Ok(()) };
        let json = serde_json::to_vec_pretty(what).context("encode the summary")?;
        fs::write(path, json).with_context(|| format!("write {}", path.display()))
    }
}

/// Runs the seeds, and prints the coverage and the failures. Returns whether all passed with enough coverage.
pub(crate) fn run(args: &Args) -> anyhow::Result<bool> {
    let seeds = &args.seeds;
    anyhow::ensure!(seeds.count > 0, "a sweep needs a --count of at least 1");
    let progress = progress(seeds.count as u64);
    let mut failed = BTreeMap::new();
    let summary = sweep(&seeds.sweep(), |report| {
        progress.inc(1);
        if let Some(first) = report.violations.first() {
            failed.insert(report.seed, first.clone());
            progress.set_message(format!("{} failed", failed.len()));
        }
    });
    progress.finish_and_clear();
    seeds.write_json(&summary)?;
    if args.counts {
        say!("{}\n{}", tables::verdicts(&summary), tables::sweep(&summary));
    }
    let is_covered = print_coverage(&summary, args);
    print_failures(&failed, args.shrink_for)?;
    let gaps = if is_covered { "" } else { "; the coverage has the gaps above" };
    say!("{} seeds, {} failed{gaps}", summary.seeds, failed.len());
    Ok(failed.is_empty() && is_covered)
}

/// Prints the timeline of the first failure, and the violation of each other one.
fn print_failures(failed: &BTreeMap<u64, Violation>, shrink_for: Duration) -> anyhow::Result<()> {
    let Some((seed, first)) = failed.first_key_value() else { return Ok(()) };
    let plan = Plan::from_seed(*seed);
    let replay = report::replay_of_seed(AreaSeed::of(*seed), None);
    if shrink_for.is_zero() {
        say!("{}", report::failure(&plan, &replay));
    } else {
        one::shrink_and_save(&plan, &replay, &first.invariant, shrink_for, None)?;
    }
    for (seed, violation) in failed.iter().skip(1) {
        say!("\n{}\n{}", report::violation(violation), report::replay_of_seed(AreaSeed::of(*seed), None));
    }
    say!("");
    Ok(())
}

/// Prints the gaps in the coverage, and with `--coverage` the whole table. Returns whether the coverage is enough: a
/// large sweep of all areas must reach every place, and no sweep may reach a place that is not listed.
fn print_coverage(summary: &Summary, args: &Args) -> bool {
    let coverage = &summary.coverage;
    if args.coverage {
        say!("{}", tables::coverage(coverage));
    }
    let mut missed = coverage.missed(summary.seeds);
    let unexpected = coverage.unexpected();
    // An invariant that has judged no case counts as a gap too.
    missed.extend(summary.verdicts.iter().filter(|(_, counted)| counted.judged == 0).map(|(name, _)| name));
    let must_reach_all = summary.seeds >= JUDGED_FROM && args.seeds.area.is_empty();
    let gaps_that_fail =
        if must_reach_all { missed.clone() } else { coverage.missed_in(&args.seeds.area, summary.seeds) };
    for name in &gaps_that_fail {
        say!("never reached: {name}");
    }
    for name in &unexpected {
        say!("reached, but missing in the list in coverage.rs: {name}");
    }
    if args.coverage && !must_reach_all && !missed.is_empty() {
        say!(
            "{} places were not reached, which fails a sweep of {JUDGED_FROM} seeds of all areas",
            missed.len()
        );
    }
    unexpected.is_empty() && gaps_that_fail.is_empty()
}

fn progress(count: u64) -> ProgressBar {
    let style = ProgressStyle::with_template("{bar:30} {pos} of {len} seeds, {per_sec}, {eta} left {msg}");
    ProgressBar::new(count).with_style(style.expect("the template is legal"))
}
