//! The command `mutants`: planted bugs.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    num::NonZeroUsize,
    path::PathBuf,
};

use anyhow::Context;
use capstan_sim_tests::{
    mutants::{
        self, Mutant, catches,
        hunt::{Hunt, Hunted, News, hunt},
    },
    plan::{Area, AreaSeed},
};
use indicatif::{ProgressBar, ProgressStyle};

use crate::{output::say, tables};

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Lists the bugs, and hunts none
    #[arg(long)]
    list: bool,
    /// Only the bugs with these names, separated by commas [default: all but the masked ones]
    #[arg(long, value_delimiter = ',', value_parser = mutants::find)]
    only: Vec<Mutant>,
    /// Only the bugs of these areas, separated by commas
    #[arg(long, value_delimiter = ',')]
    area: Vec<Area>,
    /// Only the bugs chosen for this date, such as 2026-11-20
    #[arg(long, value_name = "DATE", conflicts_with_all = ["only", "area"])]
    of_the_day: Option<String>,
    /// The number of bugs chosen for a date
    #[arg(long, default_value_t = 5)]
    pick: usize,
    /// The first seed
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// The most seeds for each bug
    #[arg(long, default_value_t = 100)]
    count: usize,
    /// Stops hunting a bug once this many seeds have caught it
    #[arg(long, default_value_t = 3)]
    until_caught: usize,
    /// The number of bugs hunted at a time
    #[arg(long, default_value = "2")]
    jobs: NonZeroUsize,
    /// Writes the result to this file as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Writes the first catch of each bug to catches.ron, so that the tests repeat it
    #[arg(long)]
    record: bool,
    /// Hunts the bugs in catches.ron until their first catch, beginning with the recorded seed, and records the result
    #[arg(long, conflicts_with_all = ["until_caught", "of_the_day"])]
    refresh: bool,
}

/// Hunts the chosen bugs. Returns whether each was caught, and no seed also fails without a planted bug.
pub(crate) fn run(args: &Args) -> anyhow::Result<bool> {
    let limits = args.limits()?;
    let mut chosen = args.chosen();
    if args.refresh {
        chosen.retain(|mutant| limits.favourites.contains_key(mutant.name));
    }
    anyhow::ensure!(!chosen.is_empty(), "no bug has one of these names and one of these areas");
    if args.list {
        say!("{}", list(&chosen));
        return Ok(true);
    }

    let progress = ProgressBar::new(chosen.len() as u64);
    let style = ProgressStyle::with_template("{bar:30} {pos} of {len} bugs, {elapsed}, {msg}");
    progress.set_style(style.expect("the template is legal"));
    let width = chosen.iter().map(|mutant| mutant.name.len()).max().unwrap_or(0);
    say!("{}", line(width, ["bug", "caught", "seed", "seconds", "caught by"]));
    let hunted = hunt(&limits, &chosen, |news| match news {
        News::Tries { mutant, seed } => progress.set_message(format!("{}: seed {seed}", mutant.name)),
        News::Done(hunted) => {
            progress.inc(1);
            progress.suspend(|| say!("{}", row(width, hunted)));
        }
    });
    progress.finish_and_clear();

    say!("{}", summary(&hunted));
    if let Some(path) = &args.json {
        let json = serde_json::to_vec_pretty(&serde_json::json!({ "mutants": hunted })).context("encode")?;
        fs::write(path, json).with_context(|| format!("write {}", path.display()))?;
    }
    if args.record || args.refresh {
        catches::record(&hunted)?;
    }
    let failing_seeds: BTreeSet<_> = hunted.iter().flat_map(|bug| &bug.failing).collect();
    for seed in &failing_seeds {
        say!("this also fails without a planted bug: script/sim {seed}");
    }
    let all_are_caught = hunted.iter().all(|bug| !bug.catches.is_empty());
    Ok(failing_seeds.is_empty() && all_are_caught)
}

impl Args {
    /// Returns the limits of the hunt. With `--refresh`, it tries each bug's recorded seed first, and stops at a catch.
    fn limits(&self) -> anyhow::Result<Hunt> {
        let Self { from, count, until_caught, .. } = *self;
        let jobs = self.jobs.get();
        if !self.refresh {
            return Ok(Hunt { from, count, until_caught, jobs, favourites: BTreeMap::new() });
        }
        let favourites: BTreeMap<String, AreaSeed> =
            catches::read()?.into_iter().map(|(name, (seed, _))| (name, seed)).collect();
        Ok(Hunt { from, count, until_caught: 1, jobs, favourites })
    }

    /// Returns the bugs that the flags select. Masked bugs, which no simulation can catch, are included only by name or
    /// for `--list`.
    fn chosen(&self) -> Vec<Mutant> {
        if let Some(date) = &self.of_the_day {
            return mutants::of_the_day(date, self.pick);
        }
        let is_named = |mutant: &Mutant| {
            let is_default = self.only.is_empty() && (self.list || !mutant.is_masked());
            is_default || self.only.contains(mutant)
        };
        let is_of_area = |mutant: &Mutant| {
            self.area.is_empty() || self.area.iter().any(|area| mutant.areas.contains(area))
        };
        mutants::all().filter(is_named).filter(is_of_area).collect()
    }
}

fn list(mutants: &[Mutant]) -> String {
    let mut table = tables::new(&["bug", "areas", "what is wrong"]);
    for Mutant { name, areas, wrong } in mutants {
        let areas: Vec<_> = areas.iter().map(Area::to_string).collect();
        table.add_row([(*name).to_owned(), areas.join(", "), (*wrong).to_owned()]);
    }
    table.to_string()
}

fn row(width: usize, hunted: &Hunted) -> String {
    let first = hunted.catches.first();
    line(
        width,
        [
            hunted.name,
            &format!("{} of {}", hunted.catches.len(), hunted.tried),
            &first.map_or("-".to_owned(), |first| first.seed.seed.to_string()),
            &format!("{:.1}", hunted.seconds),
            first.map_or("not caught", |first| &first.invariant),
        ],
    )
}

fn line(width: usize, [name, caught, seed, seconds, by]: [&str; 5]) -> String {
    format!("{name:<width$}  {caught:>9} {seed:>6} {seconds:>7}  {by}")
}

fn summary(hunted: &[Hunted]) -> String {
    let mut seeds_until_caught: Vec<usize> =
        hunted.iter().filter_map(|bug| Some(bug.catches.first()?.tried)).collect();
    seeds_until_caught.sort_unstable();
    let caught = seeds_until_caught.len();
    let total = hunted.len();
    let percent = 100.0 * caught as f64 / total.max(1) as f64;
    let median = seeds_until_caught.get(caught / 2).copied().unwrap_or(0);
    let worst = seeds_until_caught.last().copied().unwrap_or(0);
    let missed: Vec<&str> = hunted.iter().filter(|bug| bug.catches.is_empty()).map(|bug| bug.name).collect();
    let missed = if missed.is_empty() { String::new() } else { format!("; missed: {}", missed.join(", ")) };
    format!(
        "caught {caught} of {total} bugs ({percent:.1} %); seeds until caught: \
         median {median}, at worst {worst}{missed}"
    )
}
