//! The default command: one plan.

use std::{path::PathBuf, time::Duration};

use capstan_sim_tests::{
    determinism,
    mutants::{self, Mutant},
    plan::{Area, AreaSeed, Plan},
    report,
    run::{self, Options},
    shrink::shrink,
};
use indicatif::ProgressBar;

use crate::output::say;

#[derive(clap::Args)]
pub(crate) struct Args {
    /// The seed of the run
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Generates a plan of this area from the seed [default: the seed's own area]
    #[arg(long)]
    area: Option<Area>,
    /// Runs the plan in this file instead
    #[arg(long, value_name = "FILE", conflicts_with_all = ["seed", "area"])]
    schedule: Option<PathBuf>,
    /// Writes the plan to this file, which you can edit and run with --schedule
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
    /// Prints the whole timeline: faults, leaders, commands, processes and storage
    #[arg(long)]
    timeline: bool,
    /// Writes every event to this file, one line of JSON each
    #[arg(long, value_name = "FILE")]
    trace: Option<PathBuf>,
    /// If the run fails, finds the smallest plan that fails in the same way, and saves it
    #[arg(long)]
    shrink: bool,
    /// The most real time for --shrink
    #[arg(long, value_parser = humantime::parse_duration, default_value = "180s")]
    shrink_for: Duration,
    /// Runs the plan twice; fails if the events differ, and names the first one
    #[arg(long)]
    check_determinism: bool,
    /// Plants a bug; `sim mutants --list` names them
    #[arg(long, value_parser = mutants::find)]
    mutant: Option<Mutant>,
    /// Prints only the hash of all events
    #[arg(long, hide = true)]
    print_hash: bool,
}

/// Runs one plan, and prints its report. Returns whether it passed.
pub(crate) fn run(args: &Args) -> anyhow::Result<bool> {
    mutants::plant(args.mutant);
    let seed = AreaSeed { area: args.area.unwrap_or(Area::of(args.seed)), seed: args.seed };
    let plan = match &args.schedule {
        Some(file) => Plan::read(file)?,
        None => seed.plan(),
    };
    if args.print_hash {
        say!("{:016x}", run::run(&plan).trace.hash);
        return Ok(true);
    }
    if let Some(file) = &args.save {
        plan.write(file)?;
    }

    let options = Options { trace: args.trace.clone(), keeps_timeline: args.timeline, ..Options::default() };
    let report = run::run_as(&plan, &options);
    if args.timeline {
        say!("{}", report.timeline);
    }
    let is_deterministic = !args.check_determinism || check_determinism(&plan);
    let Some(violation) = report.violations.first() else {
        say!("{}\n{report}", report::summary(&plan));
        return Ok(is_deterministic);
    };

    let mutant = args.mutant.map(|mutant| mutant.name);
    let replay = match &args.schedule {
        Some(file) => report::replay_of(file, mutant),
        None => report::replay_of_seed(seed, mutant),
    };
    if args.shrink {
        shrink_and_save(&plan, &replay, &violation.invariant, args.shrink_for, mutant)?;
    } else if args.timeline {
        say!("{}\n{replay}", report::violation(violation));
    } else {
        say!("{}", report::failure(&plan, &replay));
    }
    Ok(false)
}

/// Finds the smallest plan that fails in the same way, saves it, and reports it.
pub(crate) fn shrink_and_save(
    plan: &Plan,
    replay: &str,
    invariant: &str,
    budget: Duration,
    mutant: Option<&str>,
) -> anyhow::Result<()> {
    let progress = ProgressBar::new_spinner();
    progress.enable_steady_tick(Duration::from_millis(200));
    let shrunk = shrink(plan, invariant, budget, |smaller| {
        progress.set_message(format!(
            "shrinking: {} faults in {:?}, {} nodes, {} + {} clients",
            smaller.schedule.len(),
            smaller.safety,
            smaller.nodes,
            smaller.load.clients,
            smaller.requests.clients
        ));
    });
    progress.finish_and_clear();
    let Some(shrunk) = shrunk else {
        say!("not shrunk: the plan violates another invariant first");
        say!("{}", report::failure(plan, replay));
        return Ok(());
    };
    let file = PathBuf::from(format!("sim-failure-{}.ron", plan.seed));
    shrunk.plan.write(&file)?;
    say!(
        "shrunk from {} faults to {} in {} runs\n",
        plan.schedule.len(),
        shrunk.plan.schedule.len(),
        shrunk.runs
    );
    say!("{}", report::failure(&shrunk.plan, &report::replay_of(&file, mutant)));
    Ok(())
}

/// Runs the plan twice, and prints and returns whether both runs had the same events.
fn check_determinism(plan: &Plan) -> bool {
    match determinism::run_twice(plan) {
        Ok(trace) => {
            say!("deterministic: both runs had the same {} events", trace.events);
            true
        }
        Err(difference) => {
            say!("not deterministic: the runs differ after {} events:", difference.same);
            for event in [difference.first, difference.second] {
                say!("  {}", event.map_or_else(|| "(ended)".to_owned(), |event| event.to_string()));
            }
            false
        }
    }
}
